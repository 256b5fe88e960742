//! Recognises that a program reads the tensors of a file, and not its header or rows of one table.

use std::ops::Range;

use bytes::Bytes;

use super::read_map::ReadMap;
use super::tensor_starts::TensorStarts;
use crate::data::readahead::model_names::{ShardNames, has_tensors, has_weights};
use crate::data::readahead::record::LoanKind;
use crate::pieces::TRANSFER;

/// Fewest reads, and fewest bytes, at either end of a tensor that show that it is being copied. The
/// kernel's read-ahead behind a header or a row is shorter.
const COPY_READS: u64 = 3;
const COPY_BYTES: u64 = 768 << 10;

/// The same once the model is known to be loading. A mere visit reads fewer.
const NEXT_COPY_BYTES: u64 = 256 << 10;

/// Pieces in long runs that show a load, wherever they lie. The header of a GGUF file is shorter.
const LOADED_PIECES: u64 = 16;

/// The last read at which the table of a file's tensors is looked for.
const MAX_TABLE_SEARCHES: u32 = 64;

/// The detector for one file of a plan.
#[derive(Debug)]
pub(super) struct TensorReads {
    /// The file's place among the bytes of the plan.
    pub(super) place: Range<u64>,
    /// True if files with its name have tensors.
    pub(super) is_named_so: bool,
    is_shard: bool,
    is_weights: bool,
    has_long_header: bool,
    /// True if it was opened again after a read, as libraries do to map it once they have its header.
    is_reopened: bool,
    /// The pieces of this file in long runs, and the first and the last byte that added to them.
    in_long_runs: u64,
    long_runs: Option<(u64, u64)>,
    table: Option<TensorStarts>,
    reads: u32,
    longest_read: u64,
    /// The bytes of the latest reads, as long as each lay next to those before it.
    run: Range<u64>,
}

/// The meaning of one read.
#[derive(Debug, Default)]
pub(super) struct TensorRead {
    /// True if it may only look at the header or the start of a tensor, and so tells no position.
    pub(super) is_visit: bool,
    /// The bytes of the file that the next visits will read.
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
            has_long_header: path.ends_with(".gguf"),
            is_reopened: false,
            in_long_runs: 0,
            long_runs: None,
            table: None,
            reads: 0,
            longest_read: 0,
            run: 0..0,
        }
    }

    /// Reports whether it is named like weights, or its table was or may still be found.
    pub(super) const fn may_have_tensors(&self) -> bool {
        self.is_weights || self.table.is_some() || self.reads < MAX_TABLE_SEARCHES
    }

    pub(super) const fn loan_kind(&self) -> LoanKind {
        match self.is_weights {
            true => LoanKind::Weights,
            false => LoanKind::Tensors,
        }
    }

    pub(super) const fn note_open(&mut self) {
        self.is_reopened = self.reads > 0;
    }

    pub(super) const fn forget_runs(&mut self) {
        self.in_long_runs = 0;
        self.long_runs = None;
    }

    /// Records that the read at `offset` has added so many `pieces` to the long runs.
    pub(super) fn note_long_run(&mut self, offset: u64, pieces: u64) {
        if pieces > 0 {
            let (first, last) = self.long_runs.unwrap_or((offset, offset));
            self.long_runs = Some((first.min(offset), last.max(offset)));
            self.in_long_runs += pieces;
        }
    }

    /// Records a read of these `bytes` of the file, which `map` has already. `peek` returns bytes of
    /// the file if they are at hand.
    pub(super) fn note(
        &mut self,
        bytes: &Range<u64>,
        map: &ReadMap,
        is_loading: bool,
        peek: impl Fn(Range<u64>) -> Option<Bytes>,
    ) -> TensorRead {
        let base = self.place.start;
        let size = self.place.end - base;
        self.reads = self.reads.saturating_add(1);
        self.longest_read = self.longest_read.max(bytes.end - bytes.start).min(TRANSFER);
        if self.table.is_none() && self.reads <= MAX_TABLE_SEARCHES && bytes.start > 0 {
            self.table = TensorStarts::parse(size, peek);
        }
        let long_runs = self
            .long_runs
            .filter(|_| self.in_long_runs >= LOADED_PIECES);
        let copy_len = match is_loading {
            true => NEXT_COPY_BYTES,
            false => COPY_BYTES.max(COPY_READS * self.longest_read),
        };
        let Some(table) = &mut self.table else {
            let adjoins = bytes.start <= self.run.end && self.run.start <= bytes.end;
            self.run = match adjoins {
                true => self.run.start.min(bytes.start)..self.run.end.max(bytes.end),
                false => bytes.clone(),
            };
            // The kernel's requests overtake each other, so the last MiB before a run may come later.
            let before = self
                .run
                .start
                .saturating_sub(TRANSFER)
                .min(LOADED_PIECES * TRANSFER);
            let is_copy = self.is_weights
                && (!self.has_long_header || before == LOADED_PIECES * TRANSFER)
                && self.run.end - self.run.start >= copy_len
                && !map.covers(&(base..base + before));
            return TensorRead {
                is_visit: bytes.start == 0,
                shows_load: is_copy || (self.is_weights && long_runs.is_some()),
                ..TensorRead::default()
            };
        };
        let Some(tensor) = table.tensor_at(bytes.end - 1, size) else {
            return TensorRead {
                is_visit: true,
                ..TensorRead::default()
            };
        };
        let tensor = base + tensor.start..base + tensor.end;
        let mut next_visits = table.note(bytes);
        next_visits
            .iter_mut()
            .for_each(|it| it.end = it.end.min(size));
        let has_tensors = self.is_named_so || !table.is_zip;
        // On some processors, `memcpy` goes backwards.
        let ends = [
            tensor.start,
            tensor.end.saturating_sub(copy_len).max(tensor.start),
        ];
        // Scans read beyond a header.
        let header_len = if self.is_reopened {
            0
        } else {
            LOADED_PIECES * TRANSFER
        };
        let counts = |at: &u64| is_loading || *at >= base + header_len;
        let is_copied = has_tensors
            && ends
                .iter()
                .any(|at| counts(at) && map.covers(&(*at..at + copy_len)));
        let is_beyond_one_tensor = long_runs.is_some_and(|(first, last)| {
            table.tensor_at(first, size) != table.tensor_at(last, size)
        });
        // A single file is also mapped whole by those who want a few rows of it.
        let maps_model = self.is_shard && table.is_walking();
        // In a dataset, one tensor is one sample.
        let begins_copies = is_copied && self.is_weights;
        TensorRead {
            is_visit: !is_copied && table.visited_by(bytes).is_some(),
            next_visits,
            copied: is_copied.then_some(tensor),
            shows_load: begins_copies || maps_model || (has_tensors && is_beyond_one_tensor),
        }
    }
}
