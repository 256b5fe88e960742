//! Looks ahead of a library that visits the start of each tensor before it reads any. Pure.
//!
//! Each visit costs a round trip, and their distances follow no pattern. But the library has just
//! read the table that lists them: the header of a safetensors file, or the directory of a ZIP
//! archive, which `torch.save` writes. A wrong table costs only some useless read-ahead.

use std::collections::HashMap;
use std::ops::Range;

use bytes::Bytes;
use serde::Deserialize;
use serde::de::IgnoredAny;

use crate::data::readahead::PAGE;

/// Longest table in bytes: about 15,000 tensors.
const MAX_TABLE_LEN: u64 = 2 << 20;

/// Starts that lie closer than this many bytes count as one, since one read brings both.
const MIN_DISTANCE: u64 = 64 << 10;

/// Longest read in bytes that counts as a visit.
const MAX_VISIT_LEN: u64 = 1 << 20;

/// Most starts that a walk may leave out from one visit to the next.
const MAX_SKIPPED: usize = 2;

/// Visits in a row, after the first, that make a walk.
const MIN_STEPS: usize = 2;

/// Factor by which each step of a walk raises the starts that are fetched ahead, and their limit.
const RAMP: usize = 4;
const MAX_AHEAD: usize = 128;

/// The starts of a file's tensors, and a walk over them.
#[derive(Debug, Default)]
pub(super) struct TensorStarts {
    /// Sorted.
    starts: Vec<u64>,
    /// Index of the start that was visited last.
    last: usize,
    steps: usize,
    /// The end of the last read.
    read_end: u64,
    /// True once more than the first bytes of the file were read.
    has_reads: bool,
    /// Index of the first start that was not fetched ahead.
    ahead: usize,
    /// True if the table is the directory of a ZIP archive, which may hold anything.
    pub(super) is_zip: bool,
}

impl TensorStarts {
    /// Parses the table of a file of `size` bytes. `peek` returns bytes of it if they are at hand.
    pub(super) fn parse(size: u64, peek: impl Fn(Range<u64>) -> Option<Bytes>) -> Option<Self> {
        let read = |start: u64, len: u64| {
            let end = start
                .checked_add(len)
                .filter(|end| *end <= size && len <= MAX_TABLE_LEN)?;
            peek(start..end)
        };
        let header = safetensors_starts(read);
        let is_zip = header.is_none();
        let mut starts = header.or_else(|| zip_starts(size, read))?;
        starts.retain(|start| *start < size);
        starts.sort_unstable();
        starts.dedup_by(|next, kept| *next - *kept < MIN_DISTANCE);
        Some(Self {
            starts,
            is_zip,
            ..Self::default()
        })
    }

    /// Records a read of `bytes`, and returns the ranges to fetch ahead. They may exceed the file.
    pub(super) fn note(&mut self, bytes: &Range<u64>) -> Vec<Range<u64>> {
        let is_first_read = !self.has_reads;
        self.has_reads |= bytes.end > MAX_VISIT_LEN || self.visited_by(bytes).is_some();
        let len = bytes.end - bytes.start;
        let is_continued = std::mem::replace(&mut self.read_end, bytes.end) == bytes.start;
        let Some(index) = self.visited_by(bytes) else {
            self.steps = 0;
            return Vec::new();
        };
        // One long read covers several starts, too, and arrives in several requests.
        if is_continued && !is_first_read {
            self.last = index;
            return Vec::new();
        }
        let start = self.starts[index];
        if (self.last + 1..=self.last + 1 + MAX_SKIPPED).contains(&index) {
            // Straight from the table to the first tensors, a library hardly goes for another reason.
            self.steps += if is_first_read { MIN_STEPS } else { 1 };
        } else {
            self.steps = 0;
            self.ahead = 0;
        }
        self.last = index;
        if self.steps < MIN_STEPS {
            return Vec::new();
        }
        let end = self
            .starts
            .len()
            .min(index + 1 + MAX_AHEAD.min(RAMP.saturating_pow(self.steps as u32)));
        let first = self.ahead.clamp(index + 1, end);
        self.ahead = self.ahead.max(end);
        // The next visits read as much around their starts as this one, give or take some pages.
        let around = |next: &u64| {
            let from = (next - (start - bytes.start)) / PAGE * PAGE;
            from.saturating_sub(PAGE)..from + len + 4 * PAGE
        };
        self.starts[first..end].iter().map(around).collect()
    }

    /// Returns the bytes of the tensor at `offset`, in a file of `size` bytes.
    pub(super) fn tensor_at(&self, offset: u64, size: u64) -> Option<Range<u64>> {
        let (before, after) = self
            .starts
            .split_at(self.starts.partition_point(|it| *it <= offset));
        Some(*before.last()?..after.first().copied().unwrap_or(size))
    }

    /// Reports whether the last read was a step of a walk.
    pub(super) const fn is_walking(&self) -> bool {
        self.steps >= MIN_STEPS
    }

    /// Returns the index of the first start in `bytes`, if they are few enough for a visit.
    pub(super) fn visited_by(&self, bytes: &Range<u64>) -> Option<usize> {
        let index = self.starts.partition_point(|start| *start < bytes.start);
        let is_short = bytes.end - bytes.start <= MAX_VISIT_LEN;
        (is_short && bytes.contains(self.starts.get(index)?)).then_some(index)
    }
}

/// Reads the header of <https://github.com/huggingface/safetensors>: its length, then JSON.
fn safetensors_starts(read: impl Fn(u64, u64) -> Option<Bytes>) -> Option<Vec<u64>> {
    #[derive(Deserialize)]
    struct Entry {
        data_offsets: Option<(u64, IgnoredAny)>,
    }

    let len = number(&read(0, 8)?, 0, 8)?;
    let entries: HashMap<String, Entry> = serde_json::from_slice(&read(8, len)?).ok()?;
    let start = |entry: Entry| entry.data_offsets?.0.checked_add(8 + len);
    Some(entries.into_values().filter_map(start).collect())
}

/// Reads the central directory of a ZIP archive without a comment.
fn zip_starts(size: u64, read: impl Fn(u64, u64) -> Option<Bytes>) -> Option<Vec<u64>> {
    // The archive ends with a record of 22 bytes. ZIP64 puts two of 56 and 20 bytes before that.
    let tail = read(size.checked_sub(98)?, 98)?;
    let end = tail
        .get(76..)
        .filter(|end| end.starts_with(b"PK\x05\x06"))?;
    let directory = match tail.starts_with(b"PK\x06\x06") {
        true => read(number(&tail, 48, 8)?, number(&tail, 40, 8)?)?,
        false => read(number(end, 16, 4)?, number(end, 12, 4)?)?,
    };
    let mut starts = Vec::new();
    let mut entry = &directory[..];
    while entry.starts_with(b"PK\x01\x02") {
        let [name_len, extra_len, comment_len] = [28, 30, 32].map(|at| number(entry, at, 2));
        let extra = 46 + name_len? as usize;
        // Fields that overflow follow each other in the first extra field: two sizes, then the start.
        let overflows = |at: &usize| number(entry, *at, 4) == Some(u32::MAX.into());
        let long_sizes = [20, 24].into_iter().filter(overflows).count();
        starts.push(match overflows(&42) {
            true => number(entry, extra + 4 + 8 * long_sizes, 8)?,
            false => number(entry, 42, 4)?,
        });
        entry = entry.get(extra + (extra_len? + comment_len?) as usize..)?;
    }
    Some(starts)
}

/// Returns the little-endian number in the `len` bytes at `at`.
fn number(bytes: &[u8], at: usize, len: usize) -> Option<u64> {
    let digits = bytes.get(at..at + len)?.iter().rev();
    Some(digits.fold(0, |number, digit| number << 8 | u64::from(*digit)))
}

#[cfg(test)]
mod tests;
