//! Recognises that a program reads the tensors of a file, and not its header or rows of one table.

use std::ops::Range;

use bytes::Bytes;

use super::read_map::ReadMap;
use super::tensor_starts::TensorStarts;
use crate::data::readahead::model_names::{ShardNames, has_tensors, has_weights};
use crate::pieces::TRANSFER;

/// Fewest reads, and fewest bytes, at either end of a tensor that show that it is being copied. The
/// kernel's read-ahead behind a header or a row is shorter.
const COPY_READS: u64 = 3;
const COPY_BYTES: u64 = 768 << 10;

/// The same once the model is known to be loading. A mere visit reads fewer.
const NEXT_COPY_BYTES: u64 = 256 << 10;

/// Pieces that a scan of headers stays below, even in a GGUF file. Most samples of a dataset do, too.
const SCANNED_PIECES: u64 = 16;

/// The last read at which the table of a file's tensors is looked for.
const MAX_TABLE_SEARCHES: u32 = 64;

/// The detector for one file of a plan.
#[derive(Debug)]
pub(super) struct TensorReads {
    /// The file's place among the bytes of the plan.
    pub(super) place: Range<u64>,
    /// True if files with its name have tensors.
    is_named_so: bool,
    is_shard: bool,
    is_weights: bool,
    /// True if a further handle has read it, as libraries do to map it once they have its header.
    is_reopened: bool,
    table: Option<TensorStarts>,
    reads: u32,
    longest_read: u64,
}

/// The meaning of one read.
#[derive(Debug, Default)]
pub(super) struct TensorRead {
    /// True if it may only look at the header or the start of a tensor, and so tells no position.
    pub(super) is_visit: bool,
    /// The bytes of the plan that the next visits will read.
    pub(super) next_visits: Vec<Range<u64>>,
    /// The bytes of the plan that have its tensor, if that is being copied.
    pub(super) copied: Option<Range<u64>>,
    pub(super) shows_load: bool,
}

impl TensorReads {
    pub(super) fn new(path: &str, place: Range<u64>) -> Self {
        Self {
            place,
            is_named_so: has_tensors(path),
            is_shard: ShardNames::of(path).is_some(),
            is_weights: has_weights(path),
            is_reopened: false,
            table: None,
            reads: 0,
            longest_read: 0,
        }
    }

    /// Reports whether it is named like weights, or its table was or may still be found.
    pub(super) const fn may_have_tensors(&self) -> bool {
        self.is_weights || self.table.is_some() || self.reads < MAX_TABLE_SEARCHES
    }

    /// Records a read of these `bytes` of the file, which `map` has already. `peek` returns bytes of
    /// the file if they are at hand.
    pub(super) fn note(
        &mut self,
        bytes: &Range<u64>,
        map: &ReadMap,
        is_new_handle: bool,
        is_loading: bool,
        peek: impl Fn(Range<u64>) -> Option<Bytes>,
    ) -> TensorRead {
        let base = self.place.start;
        let size = self.place.end - base;
        self.is_reopened |= is_new_handle && self.reads > 0;
        self.reads = self.reads.saturating_add(1);
        self.longest_read = self.longest_read.max(bytes.end - bytes.start).min(TRANSFER);
        if self.table.is_none() && self.reads <= MAX_TABLE_SEARCHES && bytes.start > 0 {
            self.table = TensorStarts::parse(size, peek);
        }
        // A copy counts once more was read than a scan does. In weights, it counts where no scan reads.
        let has_read_on = is_loading || map.whole_pieces() >= SCANNED_PIECES;
        let is_unscanned = |at: u64| self.is_reopened || at >= SCANNED_PIECES * TRANSFER;
        let counts = |at: u64| has_read_on || (self.is_weights && is_unscanned(at));
        let copy_len = match is_loading {
            true => NEXT_COPY_BYTES,
            false => COPY_BYTES.max(COPY_READS * self.longest_read),
        };
        let Some(table) = &mut self.table else {
            // Without a table, a tensor may begin anywhere.
            let ends = [bytes.start, bytes.end.saturating_sub(copy_len)];
            let is_copy_at = |at: u64| {
                at >= SCANNED_PIECES * TRANSFER && map.covers(&(base + at..base + at + copy_len))
            };
            return TensorRead {
                is_visit: bytes.start == 0,
                shows_load: self.is_weights && (has_read_on || ends.into_iter().any(is_copy_at)),
                ..TensorRead::default()
            };
        };
        let Some(tensor) = table.tensor_at(bytes.end - 1, size) else {
            return TensorRead {
                is_visit: true,
                ..TensorRead::default()
            };
        };
        let in_plan = |it: Range<u64>| base + it.start..base + it.end.min(size);
        let next_visits = table.note(bytes).into_iter().map(in_plan).collect();
        let tensor = in_plan(tensor);
        let has_tensors = self.is_named_so || !table.is_zip;
        // On some processors, `memcpy` goes backwards.
        let ends = [
            tensor.start,
            tensor.end.saturating_sub(copy_len).max(tensor.start),
        ];
        let is_copy_at = |at: u64| counts(at - base) && map.covers(&(at..at + copy_len));
        let is_copied = has_tensors && ends.into_iter().any(is_copy_at);
        // A single file is also mapped whole by those who want a few rows of it.
        let maps_model = self.is_shard && table.is_walking();
        TensorRead {
            is_visit: !is_copied && table.visited_by(bytes).is_some(),
            next_visits,
            copied: is_copied.then_some(tensor),
            shows_load: is_copied || maps_model,
        }
    }
}
