//! Divides the client's memory limit, and issues permits for data in flight.

use std::sync::Arc;

use millpond_proto::sizing::Limits;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use crate::pieces::TRANSFER;

/// A part of the memory limit that one transfer or copy may use until this is dropped.
pub(crate) type MemoryPermit = OwnedSemaphorePermit;

/// The memory for one purpose.
#[derive(Debug)]
pub(crate) struct Pool {
    free: Arc<Semaphore>,
    all: usize,
}

/// Most bytes that the memory tier lends to written data.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct WriteBudget {
    /// For short files that are being written and stay in memory.
    pub(crate) drafts: u64,
    /// For parts of files that are being uploaded.
    pub(crate) sending: u64,
}

/// The client's memory limit, divided by purpose.
#[derive(Debug)]
pub(crate) struct MemoryBudget {
    /// Bytes of the local memory tier.
    pub(crate) tier: u64,
    /// The part of them that the tier lends to written data.
    pub(crate) writes: WriteBudget,
    /// For transfers that a reader waits for.
    // Read-ahead needs no share here: it reserves its memory in the tier.
    pub(crate) demand: Pool,
    /// For second transfers beside slow ones.
    pub(crate) hedge: Pool,
    /// For data that waits to be written to the local disk tier.
    pub(crate) spill: Pool,
    /// The most that the tier lends to reads that join several pieces in a buffer of their own.
    pub(crate) joining: Pool,
}

/// Most memory for data that waits for the disk.
// If more is waiting, the disk cannot keep up anyway.
const MOST_SPILLED: u64 = 64 << 20;

/// Most memory for short files that are being written.
// Beyond this they are staged on disk, which is as fast.
const MOST_DRAFTED: u64 = 64 << 20;

/// Longest read whose result counts as the client's memory. A mount or gateway makes no longer ones,
/// and a program that does gets a buffer of its own.
pub(crate) const MOST_JOINED: u64 = 2 * TRANSFER;

impl MemoryBudget {
    /// Divides `memory` bytes. `disk` says whether there is a disk tier.
    ///
    /// Transfers get what [`Limits`] allows (at least 4 MiB), data that waits for the disk an eighth
    /// (at most 64 MiB), and the rest is the memory tier. The tier lends an eighth of `memory` (at
    /// most 64 MiB) to short files that are being written, and more to the parts of uploads.
    ///
    /// `memory` must be at least [`MIN_MEMORY`](crate::ClientConfig::MIN_MEMORY).
    pub(crate) fn divide(memory: u64, disk: bool) -> Self {
        let limits = Limits::for_memory(memory);
        let in_flight = limits.fetching.max(4 * TRANSFER);
        let spill = if disk {
            (memory / 8).clamp(TRANSFER, MOST_SPILLED)
        } else {
            0
        };
        // When a source is slow, waiting readers hold all of their own share. Second transfers are needed just then, so
        // they have another.
        let hedge = in_flight / 4;
        let demand = in_flight - hedge;
        Self {
            tier: memory - in_flight - spill,
            writes: WriteBudget {
                drafts: (memory / 8).min(MOST_DRAFTED),
                sending: limits.sending,
            },
            demand: Pool::new(demand),
            hedge: Pool::new(hedge),
            spill: Pool::new(spill),
            joining: Pool::new(in_flight),
        }
    }

    /// Returns the bytes in use for transfers that readers wait for.
    pub(crate) fn fetching(&self) -> u64 {
        self.demand.used() + self.hedge.used()
    }
}

impl Pool {
    /// Returns a pool of `bytes`.
    fn new(bytes: u64) -> Self {
        let all = bytes.min(Semaphore::MAX_PERMITS as u64) as usize;
        Self {
            free: Arc::new(Semaphore::new(all)),
            all,
        }
    }

    /// Takes `bytes` of the pool; `None` if not as many are free.
    pub(crate) fn try_now(&self, bytes: u32) -> Option<MemoryPermit> {
        Arc::clone(&self.free).try_acquire_many_owned(bytes).ok()
    }

    /// Waits until `bytes` of the pool are free, and takes them. They must be at most a piece, or
    /// [`MOST_JOINED`] for a read that joins several.
    pub(crate) async fn wait(&self, bytes: u32) -> MemoryPermit {
        let held = Arc::clone(&self.free).acquire_many_owned(bytes).await;
        held.expect("the semaphores of a budget are never closed")
    }

    /// Returns the bytes in use.
    pub(crate) fn used(&self) -> u64 {
        self.all.saturating_sub(self.free.available_permits()) as u64
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        /// The parts add up to the whole, each has room for what it is meant for, and the tier gets at least a quarter.
        #[test]
        fn the_whole_limit_is_divided(mib in 8u64..4096, disk in any::<bool>()) {
            let memory = mib << 20;
            let budget = MemoryBudget::divide(memory, disk);
            let free = |pool: &Pool| pool.free.available_permits() as u64;
            let parts = budget.tier
                + free(&budget.demand)
                + free(&budget.hedge)
                + free(&budget.spill);
            prop_assert_eq!(parts, memory);
            prop_assert!(budget.tier >= memory / 4);
            prop_assert!(budget.tier >= budget.writes.drafts + budget.writes.sending);
            prop_assert!(free(&budget.demand) >= TRANSFER);
            prop_assert!(free(&budget.hedge) >= TRANSFER);
            prop_assert!(free(&budget.spill) >= u64::from(disk) * TRANSFER);
        }
    }

    #[tokio::test]
    async fn a_second_transfer_needs_memory_of_its_own() {
        let budget = MemoryBudget::divide(8 << 20, false);
        let mib = TRANSFER as u32;
        let hedge = budget.hedge.try_now(mib);
        assert!(hedge.is_some());
        assert_eq!((budget.fetching(), budget.spill.used()), (TRANSFER, 0));
        assert!(budget.hedge.try_now(mib).is_none());
        let readers = [budget.demand.wait(mib).await, budget.demand.wait(mib).await];
        drop(hedge);
        assert!(budget.hedge.try_now(mib).is_some());
        drop(readers);
    }
}
