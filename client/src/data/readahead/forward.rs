//! A stream of reads in which each continues the last one.

use std::ops::Range;

use super::allowance::{CONVINCING, Evidence, allowance};
use super::{FileLimits, PAGE, WindowLimits};

/// A first read of this length, at the start of a file, counts as the beginning of a stream.
const PROMISING: u64 = 64 << 10;

/// Most bytes by which the kernel's own readahead exceeds the end of a read: one request.
const OVERSHOOT: u64 = 1 << 20;

/// Most bytes before the expected position at which a read still continues the stream.
const BACK: u64 = 1 << 20;

/// A read this many times its own length beyond the expected position may still belong to the stream, up to
/// [`FURTHEST`].
// The reads of the kernel arrive out of order.
const DISORDER: u64 = 4;

/// Most bytes beyond the expected position at which a read may still belong to the stream.
const FURTHEST: u64 = 4 << 20;

/// Most bytes that are read before read-ahead is considered again.
const OFTEN: u64 = 256 << 10;

/// Most reads that came too early and wait for the ones before them.
const EARLY: usize = 8;

/// A forward stream.
///
/// Invariants: `start <= next`, and `early` lies beyond `next`.
#[derive(Debug)]
pub(super) struct ForwardStream {
    pub(super) serial: u64,
    /// The handle's read counter at the last read.
    pub(super) used: u64,
    /// True if the reader has said that it will read on.
    pub(super) is_announced: bool,
    /// The window that it has without earning it.
    pub(super) head_start: u64,
    /// Start of the first read.
    start: u64,
    /// End of the contiguous range that was read, from `start` on.
    next: u64,
    early: Vec<Range<u64>>,
    /// The length at which the stream is expected to end.
    expected: u64,
    /// Number of reads that extended this range.
    reads: u32,
    /// End of the range that was read, fetched or requested.
    ahead: u64,
    /// Position of the reader at which read-ahead is considered again.
    due: u64,
}

impl ForwardStream {
    /// Returns a stream that begins with the read `first`, which is not recorded yet, and is `expected` to have so many
    /// bytes.
    pub(super) fn new(serial: u64, first: Range<u64>, used: u64, expected: u64) -> Self {
        Self {
            serial,
            used,
            is_announced: false,
            head_start: 0,
            start: first.start,
            next: first.start,
            early: Vec::new(),
            expected,
            reads: 0,
            ahead: first.start,
            due: first.start,
        }
    }

    /// Returns the bytes that were read.
    pub(super) const fn len(&self) -> u64 {
        self.next - self.start
    }

    /// Reports whether data is fetched ahead: from the second read on, or from a first one that looks like the
    /// beginning of a whole file. A stream that is expected to be short first has to exceed that.
    pub(super) const fn has_readahead(&self) -> bool {
        let has_begun = self.reads >= 2 || (self.start == 0 && self.next >= PROMISING);
        let may_be_long = self.len() > self.expected || self.expected > CONVINCING;
        self.is_announced || self.head_start > 0 || (has_begun && may_be_long)
    }

    /// Reports whether a long stream is about to end as expected. Its last bytes may be the kernel's guess, and lie in a
    /// block of their own, which is not worth filling.
    pub(super) const fn is_ending(&self) -> bool {
        self.expected > CONVINCING
            && self.len() + OVERSHOOT > self.expected
            && self.len() <= self.expected
    }

    /// Reports whether the reader has reached the end of a file of `size` bytes.
    pub(super) const fn is_at_end(&self, size: u64) -> bool {
        self.next >= size
    }

    /// Reports whether `read` starts at the expected position or repeats the end of the last read.
    pub(super) const fn is_continued(&self, read: &Range<u64>) -> bool {
        read.start >= self.start && read.start <= self.next && self.next - read.start <= BACK
    }

    /// Records `read` if it is a little ahead of the expected position, since the reads in between probably come later.
    /// Returns whether it is.
    pub(super) fn take_early(&mut self, read: &Range<u64>) -> bool {
        let reach = (DISORDER * (read.end - read.start)).min(FURTHEST);
        if read.start <= self.next || read.start - self.next > reach {
            return false;
        }
        // The kernel neither repeats its reads nor lets them overlap.
        if self
            .early
            .iter()
            .any(|e| e.start < read.end && read.start < e.end)
        {
            return self.early.contains(read);
        }
        if self.early.len() == EARLY {
            return false;
        }
        self.early.push(read.clone());
        true
    }

    /// Records a read that continues the stream. Returns the range to fetch ahead.
    pub(super) fn advance<F: Fn(u64) -> WindowLimits>(
        &mut self,
        read: &Range<u64>,
        limits: &FileLimits<F>,
    ) -> Option<Range<u64>> {
        if read.end <= self.next {
            return None;
        }
        self.next = read.end;
        self.reads = self.reads.saturating_add(1);
        while let Some(at) = self.early.iter().position(|e| e.start <= self.next) {
            let early = self.early.swap_remove(at);
            self.next = self.next.max(early.end);
            self.reads = self.reads.saturating_add(1);
        }
        // The read itself fetches whole pages.
        self.ahead = self.ahead.max(self.next.next_multiple_of(PAGE));
        if !self.has_readahead() || self.next < self.due {
            return None;
        }
        let (size, bounds) = (limits.size, (limits.bounds)(self.serial));
        let window = bounds.window.min(self.earned_window().max(self.head_start));
        // With a wide window, it would be too much work to consider this at every read.
        self.due = self.next + (window / 64).min(OFTEN);
        let to = aligned(self.next + window, window, size, bounds.request_len);
        if to <= self.ahead {
            return None;
        }
        // Read-ahead grows by a good part of the window at a time, and not with every read.
        let worth = bounds.request_len.min(window / 2).max(1);
        if to - self.ahead < worth && to < size {
            return None;
        }
        let range = self.ahead..to;
        self.ahead = to;
        Some(range)
    }

    /// Returns the most bytes that may be fetched ahead, by what was read.
    fn earned_window(&self) -> u64 {
        let reads = self.reads;
        let beyond = self.len().checked_sub(self.expected);
        let evidence = match beyond {
            _ if self.start == 0 || self.is_announced => Evidence::FromStart { reads },
            Some(_) => Evidence::InOrder { reads },
            None => Evidence::ShorterThanUsual { reads },
        };
        if let Some(beyond) = beyond {
            return allowance(evidence, beyond);
        }
        // If it ends earlier, a quarter of the usual length is wasted at most.
        let rest = self.expected.saturating_sub(self.len() + OVERSHOOT);
        rest.min(self.expected / 4)
            .min(allowance(evidence, self.len()))
    }

    /// Records that everything from `from` on was not fetched.
    pub(super) fn decline(&mut self, from: u64) {
        self.ahead = self.ahead.min(from).max(self.next);
        self.due = self.next;
    }
}

/// Returns the end of a window that would end at `end`, moved back to a request boundary if the window has room for
/// several requests.
fn aligned(end: u64, window: u64, size: u64, request_len: u64) -> u64 {
    if end >= size {
        return size;
    }
    let unit = if window >= 2 * request_len {
        request_len
    } else {
        PAGE
    };
    end - end % unit
}
