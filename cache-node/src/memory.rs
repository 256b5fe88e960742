//! Divides `--memory` among its uses, and uses less while the host is short of memory.

use std::sync::Arc;
use std::time::Duration;

use millpond_process::memory::{ShrinkableCache, SystemMemory, watch};
use millpond_process::{Size, UsageError};
use millpond_proto::sizing::Limits;
use millpond_proto::{BlockSize, NodeStats};
use millpond_store::BlockStore;

use crate::quotas::Quotas;

/// Bytes of a node's margin that it may use for good. The rest is for its code and for peaks.
pub(crate) const BESIDE_MEMORY: u64 = 32 << 20;

/// Smallest value of `--memory`.
pub const MIN_MEMORY: Size = Size::mib(64);

/// Number of blocks of the cluster's size that `--memory` must have room for.
pub(crate) const MIN_BLOCKS: u64 = 16;

/// Bytes that the index of the disk tier takes for a block.
const DISK_ENTRY: u64 = 82;

/// Bytes that the account of a quota takes for a block.
const QUOTA_ENTRY: u64 = 58;

/// Bytes of the memory tier for each block that the disks may have. The tier keeps a quarter of
/// them, and passes over all files need some beside [`MAX_USUAL_ENTRIES`].
const TIER_PER_BLOCK: u64 = 400;

/// Most bytes that all entries of a small file may take before fewer blocks are allowed.
const MAX_USUAL_ENTRIES: u64 = 240;

/// Bytes of these entries that count as part of the program, beside `--memory`.
const FREE_INDEX: u64 = 8 << 20;

/// Pause between two adjustments of the most blocks to the size of their entries.
const LIMIT_INTERVAL: Duration = Duration::from_secs(1);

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
    pub(crate) fn check_block_size(memory: Size, block_size: BlockSize) -> Result<(), UsageError> {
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

/// Returns the most blocks on the disks of a node whose memory tier has `tier` bytes.
pub const fn max_blocks(tier: u64) -> u64 {
    tier / TIER_PER_BLOCK
}

/// Reports whether the memory of a node, and not its disks, keeps it from caching more.
pub const fn limits_disks(stats: &NodeStats) -> bool {
    // Disks do not reach their limits at quite the same time.
    stats.disk_blocks > max_blocks(stats.memory_capacity) / 32 * 31
        && stats.disk_used < stats.disk_capacity / 32 * 31
}

/// Returns the most blocks and bytes of the catalog that a start takes over. Only the host or the
/// container limits them, so that neither an upgrade nor a smaller `--memory` costs pinned blocks.
pub(crate) fn limits_at_start() -> (u64, u64) {
    let machine = SystemMemory::detect().limit().unwrap_or(u64::MAX);
    (max_blocks(machine).min(u32::MAX.into()), machine / 2)
}

/// Returns the part of the memory tier's `capacity` that counts for [`max_blocks`]: all of it,
/// unless long paths or quotas make entries larger than usual.
pub(crate) fn usable_tier(quotas: &Quotas, capacity: u64) -> u64 {
    let (catalog, files) = quotas.catalog.memory();
    let accounts = quotas.block_count().min(files) * QUOTA_ENTRY;
    scale_to_entries(capacity, files * DISK_ENTRY + catalog + accounts, files)
}

/// Lowers `capacity` by the factor by which the entries of `files`, with `bytes`, are too large.
fn scale_to_entries(capacity: u64, bytes: u64, files: u64) -> u64 {
    match bytes.checked_div(files) {
        Some(each) if each > MAX_USUAL_ENTRIES && bytes > FREE_INDEX => {
            capacity / each * MAX_USUAL_ENTRIES
        }
        _ => capacity,
    }
}

/// Shrinks the memory tier of `store` while the host or a control group is short of memory, and lets it grow to `most`
/// bytes afterwards. Leaves room for the indexes of many blocks, for the catalog, for `quotas`, and
/// for the bytes that `names` have beyond their own part of the memory. Runs until it is dropped.
pub(crate) async fn share_memory(
    store: BlockStore,
    quotas: Arc<Quotas>,
    names: impl Fn() -> u64 + Send + Sync + 'static,
    most: u64,
) {
    let store = ShrinkableStore {
        store,
        quotas,
        names,
    };
    watch(store, most / 4, most).await;
}

/// Keeps the number of blocks on disk within what a memory tier of `tier` bytes allows. Never returns.
pub(crate) async fn limit_blocks(store: &BlockStore, quotas: &Quotas, tier: u64) {
    loop {
        store.limit_disk_blocks(max_blocks(usable_tier(quotas, tier)));
        tokio::time::sleep(LIMIT_INTERVAL).await;
    }
}

/// The memory tier as a cache that can be shrunk, and the parts that borrow its memory.
struct ShrinkableStore<N> {
    store: BlockStore,
    quotas: Arc<Quotas>,
    names: N,
}

impl<N: Fn() -> u64 + Send + Sync + 'static> ShrinkableCache for ShrinkableStore<N> {
    fn used(&self) -> u64 {
        self.store.memory_used()
    }

    fn limit(&self, bytes: u64) {
        self.store.limit_memory(bytes);
    }

    fn lent(&self) -> u64 {
        let entries = self.store.stats().disk_blocks * DISK_ENTRY
            + self.quotas.catalog.memory().0
            + self.quotas.block_count() * QUOTA_ENTRY;
        // A quarter more is for the passes over all files.
        (self.names)() + (entries + entries / 4).saturating_sub(FREE_INDEX)
    }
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
    fn the_entries_of_the_most_files_fit_into_the_tier_whatever_their_paths() {
        let tier = MemoryPlan::new(Size::gib(1)).tier;
        let most = |each: u64| max_blocks(scale_to_entries(tier, each * 100_000, 100_000));
        assert_eq!(most(200), 1_593_835);
        for each in [200, 240, 300, 1200] {
            assert!(most(each) * each <= tier * 3 / 5);
        }
        assert_eq!(
            scale_to_entries(tier, 5000, 1),
            tier,
            "one long path says little"
        );
    }

    #[test]
    fn memory_is_the_limit_only_while_the_disks_have_room() {
        let is_limit = |disk_blocks, disk_used| {
            limits_disks(&NodeStats {
                memory_capacity: 400_000,
                disk_capacity: 1 << 30,
                disk_blocks,
                disk_used,
                ..NodeStats::default()
            })
        };
        assert!(is_limit(995, 1 << 25));
        assert!(!is_limit(900, 1 << 25) && !is_limit(1000, 1 << 30));
        assert!(!limits_disks(&NodeStats::default()));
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
