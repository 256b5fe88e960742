//! Removes blocks whose expiry time has passed, even if nobody reads them.

use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use millpond_proto::BlockId;
use parking_lot::Mutex;
use tokio::task::spawn_blocking;
use tokio::time::sleep;

use crate::disks::Disks;
use crate::memory::MemoryTier;

/// The blocks with an expiry time. Cheap to clone.
#[derive(Debug, Default, Clone)]
pub(super) struct Expiries(Arc<Mutex<ExpiryHeap>>);

/// A heap with the earliest expiry time on top.
type ExpiryHeap = BinaryHeap<Reverse<(SystemTime, BlockId)>>;

/// Interval between two checks. Reads never return an expired block, so a late removal costs only room.
const CHECK_INTERVAL: Duration = Duration::from_secs(2);

/// Largest number of blocks that are removed in one step.
const MAX_BATCH: usize = 1000;

/// Entries above twice their number after the last pruning at which evicted blocks are forgotten.
const PRUNE_SLACK: usize = 4096;

impl Expiries {
    /// Adds a block that expires at `expires_at`.
    pub(super) fn add(&self, expires_at: SystemTime, id: BlockId) {
        self.0.lock().push(Reverse((expires_at, id)));
    }

    /// Removes blocks from memory and from the disks when they expire. Never returns.
    pub(super) async fn remove_expired_blocks(&self, memory: &MemoryTier, disks: &Arc<Disks>) {
        let mut pruned_to = 0;
        loop {
            for disk in disks.iter() {
                self.0
                    .lock()
                    .extend(disk.take_expiries().into_iter().map(Reverse));
            }
            if self.0.lock().len() > 2 * pruned_to + PRUNE_SLACK {
                pruned_to = self.prune(memory.clone(), Arc::clone(disks)).await;
            }
            let expired = self.take_expired(SystemTime::now());
            if expired.is_empty() {
                sleep(CHECK_INTERVAL).await;
                continue;
            }
            for id in &expired {
                // The look-up itself removes an expired block.
                let _ = memory.get(id);
            }
            let disks = Arc::clone(disks);
            let removed = spawn_blocking(move || {
                for disk in disks.iter() {
                    expired.iter().for_each(|id| disk.remove_expired(id));
                }
            });
            // Fails only if the task panics.
            let _ = removed.await;
        }
    }

    /// Forgets the blocks that were evicted before their time. Returns the number of the others.
    async fn prune(&self, memory: MemoryTier, disks: Arc<Disks>) -> usize {
        let heap = Arc::clone(&self.0);
        let pruned = spawn_blocking(move || {
            let mut kept = std::mem::take(&mut *heap.lock());
            kept.retain(|Reverse((_, id))| {
                memory.contains(id) || disks.iter().any(|disk| disk.has_entry(id))
            });
            let mut heap = heap.lock();
            heap.append(&mut kept);
            heap.len()
        });
        // Fails only if the task panics.
        pruned.await.unwrap_or_default()
    }

    /// Takes the blocks that have expired by `now`, at most [`MAX_BATCH`].
    fn take_expired(&self, now: SystemTime) -> Vec<BlockId> {
        let mut heap = self.0.lock();
        let mut expired = Vec::new();
        while expired.len() < MAX_BATCH
            && let Some(Reverse((expires_at, id))) = heap.peek()
            && *expires_at <= now
        {
            expired.push(*id);
            heap.pop();
        }
        expired
    }
}
