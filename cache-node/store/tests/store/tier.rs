//! The operations that all tiers and the store have in common.

use std::fmt::Debug;

use async_trait::async_trait;
use millpond_proto::BlockId;
use millpond_proto::wire::frame::Tier;
use millpond_store::{Admission, Block, BlockStore, DiskTier, Hit, InsertOutcome, MemoryTier};

/// A cache of blocks. `conformance.rs` tests the rules for every implementation.
#[async_trait]
pub(crate) trait BlockTier: Debug + Send + Sync {
    /// Stores a block if possible. Returns the outcome as far as it is known without waiting.
    async fn insert(&self, id: BlockId, block: Block) -> Admission;

    /// Returns `len` verified bytes from `offset` of a block. Returns `None` if the block is not here or the range
    /// exceeds it.
    async fn read(&self, id: &BlockId, offset: u32, len: u32) -> Option<Hit>;

    /// Removes a block.
    async fn remove(&self, id: &BlockId);

    /// Waits until all accepted blocks are in their final place.
    async fn flush(&self);

    /// Reports whether the used bytes are within the limits.
    fn is_within_limits(&self) -> bool;
}

#[async_trait]
impl BlockTier for MemoryTier {
    async fn insert(&self, id: BlockId, block: Block) -> Admission {
        Self::insert(self, id, block)
    }

    async fn read(&self, id: &BlockId, offset: u32, len: u32) -> Option<Hit> {
        self.get(id)?.range(offset, len, Tier::Memory)
    }

    async fn remove(&self, id: &BlockId) {
        Self::remove(self, id);
    }

    async fn flush(&self) {}

    fn is_within_limits(&self) -> bool {
        self.used() <= self.capacity()
    }
}

#[async_trait]
impl BlockTier for DiskTier {
    async fn insert(&self, id: BlockId, block: Block) -> Admission {
        self.write(id, block).await
    }

    async fn read(&self, id: &BlockId, offset: u32, len: u32) -> Option<Hit> {
        Self::read(self, id, offset, len).await
    }

    async fn remove(&self, id: &BlockId) {
        let (tier, id) = (self.clone(), *id);
        // Fails only if the task panics.
        let _ = tokio::task::spawn_blocking(move || Self::remove(&tier, &id)).await;
    }

    async fn flush(&self) {}

    fn is_within_limits(&self) -> bool {
        self.used() <= self.capacity()
    }
}

#[async_trait]
impl BlockTier for BlockStore {
    async fn insert(&self, id: BlockId, block: Block) -> Admission {
        match Self::insert(self, id, block).await {
            InsertOutcome::Known(disk) => disk.expect("the store has a disk"),
            InsertOutcome::Pending(_) => Admission::Accepted,
        }
    }

    async fn read(&self, id: &BlockId, offset: u32, len: u32) -> Option<Hit> {
        Self::read(self, id, offset, len).await
    }

    async fn remove(&self, id: &BlockId) {
        Self::remove(self, id).await;
    }

    async fn flush(&self) {
        Self::flush(self).await;
    }

    fn is_within_limits(&self) -> bool {
        let stats = self.stats();
        stats.memory_used <= stats.memory_capacity && stats.disk_used <= stats.disk_capacity
    }
}
