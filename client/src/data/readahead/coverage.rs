//! Expects a file to be read whole although its reads follow no order, as with a shuffled shard.

use std::collections::BTreeMap;

use super::ShardRange;
use super::lengths::{Forecast, LengthKind, WHOLE_FILE, length_in_file};
use super::record::DirectoryRecord;
use crate::data::memory::StreamId;

/// Jumps that no guess has foreseen, from which on reads follow no order. A stride needs fewer.
const MIN_JUMPS: u64 = 8;

/// Fewest bytes that such a jump counts for. A request costs at least as much as they do.
const JUMP_COST: u64 = 64 << 10;

/// The share of its files that a plan has read.
#[derive(Debug, Default)]
pub(super) struct Coverage {
    /// The sizes of the shards that were read.
    sizes: BTreeMap<u64, u64>,
    len: u64,
    jumps: u64,
    /// The bytes that the jumps count for, beyond their own.
    jump_costs: u64,
    /// True if its jumps have begun a load.
    is_shuffled: bool,
}

impl Coverage {
    /// Records a `read` in a file of `size` bytes.
    pub(super) fn note_read(&mut self, read: &ShardRange, size: u64) {
        self.sizes.insert(read.shard, size);
        self.len += read.bytes.end - read.bytes.start;
    }

    /// Records that no guess has foreseen the jump to the last read, of `len` bytes. Returns true if
    /// the file of `size` bytes is now expected to be read whole: because the last ones of about
    /// its size were, or because half of it has cost as much as the rest would.
    pub(super) fn note_jump(&mut self, len: u64, size: u64, record: &DirectoryRecord) -> bool {
        self.jumps += 1;
        self.jump_costs += JUMP_COST.saturating_sub(len);
        if self.jumps < MIN_JUMPS {
            return false;
        }
        let forecast = record.forecast(LengthKind::AllReads, self.len);
        self.is_shuffled = matches!(forecast, Forecast::Reaches(it) if (size..WHOLE_FILE).contains(&it))
            || (self.len + self.jump_costs >= size / 2
                && forecast.ahead_of(self.len) >= size.saturating_sub(self.len));
        self.is_shuffled
    }

    /// Returns the bytes that a load may have unread: as many as the last plans have gone on to read.
    pub(super) fn expected(&self, record: &DirectoryRecord) -> u64 {
        (record.forecast(LengthKind::AllReads, self.len)).ahead_of(self.len)
    }

    /// Enters its length in `record` as `id`, if it `is_loading` or its reads have followed no order.
    pub(super) fn close(&self, id: StreamId, is_loading: bool, record: &DirectoryRecord) {
        let size: u64 = self.sizes.values().sum();
        let len = length_in_file(self.len, size);
        if is_loading && !self.is_shuffled {
            record.note_end(LengthKind::AllReads, id, len);
        } else if self.jumps >= MIN_JUMPS {
            // A shuffled file speaks only for those of up to twice its size.
            record.note_end(LengthKind::AllReads, id, len.min(size.saturating_mul(2)));
        }
        // The load has taken over from the first stream, whose successors would get too wide a window.
        if is_loading && len < WHOLE_FILE {
            record.note_end(LengthKind::FileStart, id, len);
        }
    }

    /// Undoes [`close`](Self::close).
    pub(super) fn reopen(id: StreamId, record: &DirectoryRecord) {
        record.forget_end(LengthKind::AllReads, id);
        record.forget_end(LengthKind::FileStart, id);
    }
}
