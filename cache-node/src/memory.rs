//! Divides `--memory` among its uses, and uses less while the host is short of memory.

use std::sync::Arc;

use millpond_process::memory::{ShrinkableCache, watch};
use millpond_process::{Size, UsageError};
use millpond_proto::BlockSize;
use millpond_proto::sizing::Limits;
use millpond_store::{BlockStore, TierStats};

use crate::metadata::NodeMetadata;

/// Smallest value of `--memory`.
pub const MIN_MEMORY: Size = Size::mib(64);

/// Number of blocks of the cluster's size that `--memory` must have room for.
pub const MIN_BLOCKS: u64 = 16;

/// Bytes that the index of the disk tier takes for a block.
const DISK_ENTRY: u64 = 200;

/// Bytes that the catalog takes for a file with a usual path and version.
const CATALOG_ENTRY: u64 = 400;

/// Bytes of these entries that count as part of the program, beside `--memory`.
const FREE_INDEX: u64 = 8 << 20;

/// The parts of `--memory`. Every byte of block data and metadata belongs to one of them.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct MemoryPlan {
    /// Bytes for the memory tier.
    pub tier: u64,
    /// Bytes for blocks that are being filled.
    pub fills: u64,
    /// Bytes for blocks that wait to be written to disk.
    pub writes: u64,
    /// Bytes for replies that are being sent.
    pub replies: u64,
    /// Bytes for attributes and listings. They can borrow half of `tier`, too.
    pub metadata: u64,
}

impl MemoryPlan {
    /// Divides `memory`: up to a quarter for fills, a sixteenth each for writes and replies, a thirty-second for metadata,
    /// and the rest for the memory tier.
    pub fn new(memory: Size) -> Self {
        // The upper bounds are what keeps a fast network and a fast disk busy. More would be lost to the memory tier.
        let fills = Limits::for_memory(memory.0).fills;
        let writes = (memory.0 / 16).min(128 << 20);
        let replies = (memory.0 / 16).min(256 << 20);
        let metadata = (memory.0 / 32).min(128 << 20);
        Self {
            tier: memory.0 - fills - writes - replies - metadata,
            fills,
            writes,
            replies,
            metadata,
        }
    }

    /// Checks that `memory` is enough for blocks of `block_size`, so that they fit into each part.
    ///
    /// # Errors
    /// [`UsageError`] that names the smallest sufficient memory.
    pub fn check_block_size(memory: Size, block_size: BlockSize) -> Result<(), UsageError> {
        let least = Size(block_size.bytes() * MIN_BLOCKS).max(MIN_MEMORY);
        if memory >= least {
            return Ok(());
        }
        Err(UsageError::new(format!(
            "memory of {memory} is too little for blocks of {block_size}: it must be at least \
             {least}; raise --memory"
        )))
    }
}

/// Shrinks the memory tier of `store` while the host or a control group is short of memory, and lets it grow to `most`
/// bytes afterwards. Leaves room for the indexes of many blocks. Runs until it is dropped.
pub async fn shrink_under_pressure(store: BlockStore, most: u64) {
    watch(ShrinkableStore(store, None), most / 4, most).await;
}

/// Does the same as [`shrink_under_pressure`], and also leaves room for the names that `metadata` keeps beyond its own
/// part of the memory.
pub(crate) async fn share_memory(store: BlockStore, metadata: Arc<NodeMetadata>, most: u64) {
    watch(ShrinkableStore(store, Some(metadata)), most / 4, most).await;
}

/// The memory tier as a cache that can be shrunk, and the names that borrow its memory.
struct ShrinkableStore(BlockStore, Option<Arc<NodeMetadata>>);

impl ShrinkableCache for ShrinkableStore {
    fn used(&self) -> u64 {
        self.0.memory_used()
    }

    fn limit(&self, bytes: u64) {
        self.0.limit_memory(bytes);
    }

    fn lent(&self) -> u64 {
        let names = self.1.as_deref().map_or(0, NodeMetadata::borrowed_memory);
        names + borrowed_by_indexes(&self.0.stats())
    }
}

/// Returns the bytes that the disk tier's index and the catalog take from the memory tier.
// Each block counts as a file. That is too much only for large files, where it does not matter.
fn borrowed_by_indexes(stats: &TierStats) -> u64 {
    let files = stats.disk_blocks.max(stats.memory_blocks);
    (stats.disk_blocks * DISK_ENTRY + files * CATALOG_ENTRY).saturating_sub(FREE_INDEX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_parts_add_up_to_the_limit() {
        for memory in [MIN_MEMORY, Size::gib(1), Size(123_456_789)] {
            let plan = MemoryPlan::new(memory);
            let sum = plan.tier + plan.fills + plan.writes + plan.replies + plan.metadata;
            assert_eq!(sum, memory.0);
            assert!(plan.tier >= memory.0 / 2);
        }
    }

    #[test]
    fn the_indexes_of_many_blocks_borrow_from_the_memory_tier() {
        let borrowed_mib = |disk_blocks, memory_blocks| {
            let stats = TierStats {
                memory_blocks,
                disk_blocks,
                ..TierStats::default()
            };
            borrowed_by_indexes(&stats) >> 20
        };
        assert_eq!(borrowed_mib(10_000, 10_000), 0);
        assert_eq!(borrowed_mib(1_000_000, 10_000), 564);
        assert_eq!(borrowed_mib(0, 100_000), 30);
    }

    #[test]
    fn a_block_of_every_accepted_size_fits_into_every_part() {
        for bits in 16..=26 {
            let block_size = BlockSize::new(1 << bits).unwrap();
            let least = Size(block_size.bytes() * MIN_BLOCKS).max(MIN_MEMORY);
            assert!(MemoryPlan::check_block_size(least, block_size).is_ok());
            let plan = MemoryPlan::new(least);
            assert!(plan.replies.min(plan.writes) >= block_size.bytes());
            let error = MemoryPlan::check_block_size(Size(least.0 - 1), block_size).unwrap_err();
            assert!(error.to_string().contains(&least.to_string()), "{error}");
        }
    }
}
