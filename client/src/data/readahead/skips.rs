//! Follows a reader that skips forward in short steps, as from header to header of an archive.
//!
//! Its reads make the nodes fill one block after the other, each while it waits. So they may as well
//! fill the next ones ahead of it. The client fetches nothing for it.

use std::ops::Range;

/// Fewest reads for each block: as many as make a node fill it.
const READS_PER_BLOCK: u64 = 3;

/// Most blocks that are filled ahead.
const MAX_BLOCKS_AHEAD: u64 = 32;

/// The latest jumps of one handle, as long as each went forward by less than a block.
#[derive(Debug, Default)]
pub(super) struct SkipRun {
    first: u64,
    last: u64,
    jumps: u64,
    /// End of the blocks that were asked for.
    filled: u64,
}

impl SkipRun {
    /// Records a jump to `offset`. Returns the bytes whose blocks are to be filled now.
    pub(super) fn note(&mut self, offset: u64, block_len: u64) -> Option<Range<u64>> {
        if self.jumps == 0 || offset < self.last || offset - self.last >= block_len {
            *self = Self {
                first: offset,
                ..Self::default()
            };
        }
        self.last = offset;
        self.jumps += 1;
        let blocks = (offset - self.first) / block_len;
        if blocks == 0 || self.jumps < READS_PER_BLOCK * (blocks + 1) {
            return None;
        }
        // As many blocks ahead as it has passed.
        let next_block = (offset / block_len + 1).saturating_mul(block_len);
        let start = self.filled.max(next_block);
        self.filled = next_block.saturating_add(blocks.min(MAX_BLOCKS_AHEAD) * block_len);
        (start < self.filled).then_some(start..self.filled)
    }
}
