//! Expects a stream to end where those before it have.
//!
//! A long read arrives as several requests, and looks like any stream until it ends. Its length
//! tells records, columns and headers from files that are read whole.

use std::collections::VecDeque;

use crate::data::memory::StreamId;

/// The length of a stream that has gone from the start of its file to the end.
pub(crate) const WHOLE_FILE: u64 = u64::MAX;

/// Number of lengths that are remembered.
const REMEMBERED: usize = 16;

/// The reads whose length is meant. Programs read the start of a file for other reasons than its middle.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum LengthKind {
    /// A stream from the start of a file.
    FileStart,
    /// A stream from any other place.
    Elsewhere,
    /// All reads of a plan together, if they follow no order.
    AllReads,
    /// The first byte of a file, for each handle: 1 if that has left it out, and else 0.
    SkippedStart,
}

/// The lengths of the latest streams that have ended, the oldest first.
#[derive(Debug, Default)]
pub(super) struct RecentLengths(VecDeque<(StreamId, u64)>);

/// The future of a stream, judged by those before it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Forecast {
    /// Two thirds of those that came as far have reached this length.
    Reaches(u64),
    /// None came as far. This is the length of the longest, or 0 without any.
    Exceeds(u64),
}

/// Returns the length to remember for `len` bytes of a file of `size`. Readers of whole files skip their padding.
pub(crate) const fn length_in_file(len: u64, size: u64) -> u64 {
    if len >= size / 8 * 7 { WHOLE_FILE } else { len }
}

impl Forecast {
    /// Returns the bytes that are worth fetching ahead after `len`; `u64::MAX` if no end is in sight.
    pub(super) fn ahead_of(self, len: u64) -> u64 {
        match self {
            Self::Reaches(expected) => expected - len,
            // It may be only a little longer than the others.
            Self::Exceeds(longest) if len <= 2 * longest => len.min(2 * (len - longest)),
            Self::Exceeds(_) => u64::MAX,
        }
    }
}

impl RecentLengths {
    /// Reports whether it is full, and each entry is `len`.
    pub(super) fn has_only(&self, len: u64) -> bool {
        self.0.len() == REMEMBERED && self.0.iter().all(|(_, it)| *it == len)
    }

    pub(super) fn add(&mut self, stream: StreamId, len: u64) {
        if self.0.len() == REMEMBERED {
            self.0.pop_front();
        }
        self.0.push_back((stream, len));
    }

    pub(super) fn remove(&mut self, stream: StreamId) {
        self.0.retain(|(id, _)| *id != stream);
    }

    /// Returns the forecast for a stream that has `len` bytes so far; `None` if none has ended yet.
    pub(super) fn forecast(&self, len: u64) -> Option<Forecast> {
        let mut lengths = [0; REMEMBERED];
        let lengths = &mut lengths[..self.0.len()];
        for (slot, (_, len)) in lengths.iter_mut().zip(&self.0) {
            *slot = *len;
        }
        lengths.sort_unstable();
        let longest = *lengths.last()?;
        let as_far = &lengths[lengths.partition_point(|it| *it < len)..];
        Some(match as_far.get(as_far.len() / 3) {
            Some(usual) => Forecast::Reaches(*usual),
            None => Forecast::Exceeds(longest),
        })
    }
}
