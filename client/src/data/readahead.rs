//! Recognises patterns in the reads of a file, and says what to fetch ahead. Pure.
//!
//! Several readers may share one handle of the kernel, and the kernel's own read-ahead arrives out of order on several
//! threads. So a handle follows several streams at once:
//!
//! - **forward** streams, in which each read continues the last one, or soon will;
//! - **strided** streams, with the same distance from read to read, in either direction. Reading backwards is a stride
//!   of minus the length of a read.
//!
//! All other reads are **isolated**. Nothing is fetched ahead of them.
//!
//! Readahead is earned. A long read arrives as several requests, and looks like a stream until it ends. So a forward
//! stream is expected to end where those before it have, and gets a wide window only by going further.
//!
//! A model is read in many short streams. [`file_plan`] looks ahead for all of them, and [`allowance`] limits
//! what streams and plans may fetch.

pub(crate) mod allowance;
pub(crate) mod file_plan;
mod forward;
pub(crate) mod model_names;
mod strided;
mod tensor_starts;

use std::ops::Range;

use crate::pieces::TRANSFER;
use forward::ForwardStream;
use strided::{RecentReads, StridedStream};

/// Most streams of each kind that one handle follows.
// Several readers may share a handle, and the kernel sends the reads of one program from several threads.
const STREAMS: usize = 8;

/// Smallest unit that is fetched: a page of the kernel.
pub(crate) const PAGE: u64 = 4096;

/// The streams of one handle.
#[derive(Debug)]
pub(crate) struct Streams {
    forward: Vec<ForwardStream>,
    strided: Vec<StridedStream>,
    recent: RecentReads,
    clock: u64,
    /// Nothing is fetched ahead beyond this offset.
    end: u64,
    /// The serial number of the next stream.
    serial: u64,
    /// The length that the first stream is expected to have; 0 if nothing is known.
    expected: u64,
    /// The window that a stream from the start of the file has at once.
    head_start: u64,
    bytes_read: u64,
}

/// Limits for the read-ahead of one stream.
#[derive(Debug, Clone, Copy)]
pub(crate) struct WindowLimits {
    /// Bytes per request, once the window is wide.
    pub(crate) request_len: u64,
    /// Most bytes that are fetched ahead. Less than a page means none.
    pub(crate) window: u64,
}

/// The size of the file, and a function that returns the limits of a stream.
struct FileLimits<F> {
    size: u64,
    bounds: F,
}

/// The stream that a read belongs to, and what to fetch ahead.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct ReadAdvice {
    /// The serial number of the stream; `None` for an isolated read.
    pub(crate) stream: Option<u64>,
    /// True if the bytes around those of the stream will probably not be read.
    pub(crate) sparse: bool,
    /// Ranges to fetch ahead, the most urgent first. They lie within the file, are not empty, and do not repeat unless
    /// they were declined.
    pub(crate) ahead: Vec<Range<u64>>,
    /// A stream that ended, or was replaced by a new one.
    pub(crate) ended: Option<u64>,
}

impl Streams {
    /// Returns an empty set. The streams will be numbered from `serial` on.
    pub(crate) fn new(serial: u64) -> Self {
        Self {
            forward: Vec::new(),
            strided: Vec::new(),
            recent: RecentReads::default(),
            clock: 0,
            end: u64::MAX,
            serial,
            expected: 0,
            head_start: 0,
            bytes_read: 0,
        }
    }

    /// Records that the reader will probably stop after `bytes`.
    pub(crate) const fn expect(&mut self, bytes: u64) {
        self.expected = bytes;
    }

    /// Lets a stream from the start of the file begin with a window of `bytes`, which the reader of
    /// the last file has earned.
    pub(crate) const fn give_head_start(&mut self, bytes: u64) {
        self.head_start = bytes;
    }

    /// Reports whether the reader has said that it stops before the end of a file of `size` bytes.
    pub(crate) const fn ends_before(&self, size: u64) -> bool {
        self.end < size
    }

    /// Returns the length of all reads so far.
    pub(crate) const fn bytes_read(&self) -> u64 {
        self.bytes_read
    }

    /// Reports whether the reader of a file of `size` bytes has read more than a scan of headers does.
    pub(crate) fn seems_to_read_all(&self, size: u64) -> bool {
        size <= TRANSFER || self.bytes_read > self.expected.max(TRANSFER)
    }

    /// Records that `range` will be read in order, and nothing beyond it.
    pub(crate) fn announce(&mut self, range: Range<u64>) {
        self.end = range.end;
        // A short range stays an isolated read.
        if range.end.saturating_sub(range.start) > TRANSFER && self.forward.len() < STREAMS {
            let mut stream = ForwardStream::new(self.take_serial(), range, self.clock, 0);
            stream.is_announced = true;
            self.forward.push(stream);
        }
    }

    /// Records a read of `[offset, offset + len)` of a file of `size` bytes, and returns what to fetch ahead of it.
    /// `bounds` returns the limits for the stream with a given serial number.
    pub(crate) fn note(
        &mut self,
        offset: u64,
        len: u64,
        size: u64,
        bounds: impl Fn(u64) -> WindowLimits,
    ) -> ReadAdvice {
        let is_whole_file = offset == 0 && len >= size;
        let size = size.min(self.end);
        let bounds = &FileLimits { size, bounds };
        let end = offset.saturating_add(len).min(size);
        if offset >= end {
            return ReadAdvice::default();
        }
        self.clock += 1;
        self.bytes_read += end - offset;
        // Each stream takes a share of the memory for read-ahead, and nothing follows this read.
        if is_whole_file && self.forward.is_empty() {
            return ReadAdvice::default();
        }
        let read = offset..end;
        if let Some(noted) = self.continue_forward(&read, bounds) {
            return noted;
        }
        // Reads out of order can look like a stride, which would then leave holes in their stream.
        if let Some(noted) = self.take_early(&read, ForwardStream::has_readahead) {
            return noted;
        }
        if let Some(noted) = self.continue_strided(&read, bounds) {
            return noted;
        }
        if let Some(stride) = self.recent.progression(&read) {
            return self.begin_strided(&read, stride, bounds);
        }
        if let Some(noted) = self.take_early(&read, |stream| !stream.has_readahead()) {
            return noted;
        }
        self.begin_forward(read, bounds)
    }

    /// Records that everything of `stream` from `from` on was not fetched. It is suggested again when the reader comes
    /// closer.
    pub(crate) fn decline(&mut self, stream: u64, from: u64) {
        if let Some(stream) = self.forward.iter_mut().find(|s| s.serial == stream) {
            stream.decline(from);
        }
        // A strided stream does without the declined ranges.
    }

    /// Returns the serial numbers of all streams for which data is fetched ahead.
    pub(crate) fn serials(&self) -> impl Iterator<Item = u64> {
        let forward = self.forward.iter().filter(|s| s.has_readahead());
        let strided = self.strided.iter().map(|s| s.serial);
        forward.map(|s| s.serial).chain(strided)
    }

    /// Records the read if it continues a forward stream.
    fn continue_forward<F: Fn(u64) -> WindowLimits>(
        &mut self,
        read: &Range<u64>,
        bounds: &FileLimits<F>,
    ) -> Option<ReadAdvice> {
        let index = self.forward.iter().position(|s| s.is_continued(read))?;
        let stream = &mut self.forward[index];
        stream.used = self.clock;
        let ahead = stream.advance(read, bounds);
        let (has_readahead, serial) = (stream.has_readahead(), stream.serial);
        let (sparse, ended) = (stream.is_ending(), stream.is_at_end(bounds.size));
        if ended {
            self.forward.swap_remove(index);
        }
        if !has_readahead {
            self.recent.add(read);
        }
        Some(ReadAdvice {
            stream: has_readahead.then_some(serial),
            sparse,
            ahead: ahead.into_iter().collect(),
            ended: (ended && has_readahead).then_some(serial),
        })
    }

    /// Records the read if it is a little ahead of a forward stream that `qualifies`.
    fn take_early(
        &mut self,
        read: &Range<u64>,
        qualifies: impl Fn(&ForwardStream) -> bool,
    ) -> Option<ReadAdvice> {
        let mut streams = self.forward.iter_mut();
        let stream = streams.find_map(|s| (qualifies(s) && s.take_early(read)).then_some(s))?;
        stream.used = self.clock;
        let stream = stream.has_readahead().then_some(stream.serial);
        if stream.is_none() {
            self.recent.add(read);
        }
        Some(ReadAdvice {
            stream,
            ..ReadAdvice::default()
        })
    }

    /// Records the read if it continues a strided stream.
    fn continue_strided<F: Fn(u64) -> WindowLimits>(
        &mut self,
        read: &Range<u64>,
        bounds: &FileLimits<F>,
    ) -> Option<ReadAdvice> {
        let stream = self.strided.iter_mut().find(|s| s.is_continued(read))?;
        stream.used = self.clock;
        Some(ReadAdvice {
            stream: Some(stream.serial),
            sparse: true,
            ahead: stream.advance(read, bounds),
            ended: None,
        })
    }

    /// Starts a strided stream. Replaces the idlest one if there are too many.
    fn begin_strided<F: Fn(u64) -> WindowLimits>(
        &mut self,
        read: &Range<u64>,
        stride: i64,
        bounds: &FileLimits<F>,
    ) -> ReadAdvice {
        let serial = self.take_serial();
        let mut stream = StridedStream::new(serial, read, stride, self.clock);
        let ahead = stream.advance(read, bounds);
        let mut ended = None;
        if self.strided.len() == STREAMS {
            let idle = (0..STREAMS).min_by_key(|&i| self.strided[i].used);
            ended = idle.map(|index| self.strided.swap_remove(index).serial);
        }
        self.strided.push(stream);
        self.recent.clear();
        ReadAdvice {
            stream: Some(serial),
            sparse: true,
            ahead,
            ended,
        }
    }

    /// Starts a forward stream. Replaces the idlest one if there are too many.
    fn begin_forward<F: Fn(u64) -> WindowLimits>(
        &mut self,
        read: Range<u64>,
        bounds: &FileLimits<F>,
    ) -> ReadAdvice {
        self.recent.add(&read);
        let longest = self.forward.iter().map(ForwardStream::len).max();
        let expected = longest.unwrap_or(self.expected);
        let mut ended = None;
        if self.forward.len() == STREAMS {
            // Streams without read-ahead are replaced first, so that random reads do not end a real stream beside them.
            let worth = |s: &ForwardStream| (s.has_readahead() && s.used + 64 > self.clock, s.used);
            let idle = (0..STREAMS).min_by_key(|&i| worth(&self.forward[i]));
            if let Some(index) = idle {
                let gone = self.forward.swap_remove(index);
                ended = gone.has_readahead().then_some(gone.serial);
            }
        }
        let serial = self.take_serial();
        let mut stream = ForwardStream::new(serial, read.clone(), self.clock, expected);
        if read.start == 0 {
            stream.head_start = std::mem::take(&mut self.head_start);
        }
        let ahead = stream.advance(&read, bounds);
        let noted = ReadAdvice {
            stream: stream.has_readahead().then_some(serial),
            sparse: false,
            ahead: ahead.into_iter().collect(),
            ended,
        };
        if !stream.is_at_end(bounds.size) {
            self.forward.push(stream);
        }
        noted
    }

    /// Returns a new serial number.
    const fn take_serial(&mut self) -> u64 {
        self.serial += 1;
        self.serial - 1
    }
}

#[cfg(test)]
mod tests;
