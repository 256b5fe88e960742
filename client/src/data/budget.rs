//! Divides the client's memory limit, and issues permits for data in flight.

use std::sync::Arc;

use millpond_proto::sizing::Limits;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use crate::pieces::TRANSFER;

/// A part of the memory limit that one transfer or copy may use until this is dropped.
pub(crate) type MemoryPermit = OwnedSemaphorePermit;

/// The memory for one purpose.
#[derive(Debug)]
struct Pool {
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
    demand: Pool,
    /// For second transfers beside slow ones.
    hedge: Pool,
    /// For data that waits to be written to the local disk tier.
    spill: Pool,
    /// The most that the tier lends to reads that join several pieces in a buffer of their own.
    joining: Pool,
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
    /// # Errors
    /// The least memory that would do, if `memory` is less.
    pub(crate) fn divide(memory: u64, disk: bool) -> Result<Self, u64> {
        let limits = Limits::for_memory(memory);
        let in_flight = limits.fetching.max(4 * TRANSFER);
        let spill = if disk {
            (memory / 8).clamp(TRANSFER, MOST_SPILLED)
        } else {
            0
        };
        let least = 8 * TRANSFER;
        if memory < least {
            return Err(least);
        }
        // When a source is slow, waiting readers hold all of their own share. Second transfers are needed just then, so
        // they have another.
        let hedge = in_flight / 4;
        let demand = in_flight - hedge;
        Ok(Self {
            tier: memory - in_flight - spill,
            writes: WriteBudget {
                drafts: (memory / 8).min(MOST_DRAFTED),
                sending: limits.sending,
            },
            demand: Pool::new(demand),
            hedge: Pool::new(hedge),
            spill: Pool::new(spill),
            joining: Pool::new(in_flight),
        })
    }

    /// Waits for memory for a transfer of `bytes`, at most a piece, that a reader waits for.
    pub(crate) async fn take_demand(&self, bytes: u32) -> MemoryPermit {
        self.demand.wait(bytes).await
    }

    /// Waits until the tier may lend `bytes`, at most [`MOST_JOINED`], to a read of several pieces.
    pub(crate) async fn take_joining(&self, bytes: u32) -> MemoryPermit {
        self.joining.wait(bytes).await
    }

    /// Returns memory for a second transfer of `bytes`; `None` if there is none at present.
    pub(crate) fn try_hedge(&self, bytes: u32) -> Option<MemoryPermit> {
        self.hedge.try_now(bytes)
    }

    /// Returns memory for `bytes`, at most a piece, that are to be written to disk; `None` if there is none at present.
    pub(crate) fn try_spill(&self, bytes: u32) -> Option<MemoryPermit> {
        self.spill.try_now(bytes)
    }

    /// Waits for memory for `bytes`, at most a piece, that are to be written to disk.
    pub(crate) async fn take_spill(&self, bytes: u32) -> MemoryPermit {
        self.spill.wait(bytes).await
    }

    /// Returns the bytes in use for transfers that readers wait for.
    pub(crate) fn fetching(&self) -> u64 {
        self.demand.used() + self.hedge.used()
    }

    /// Returns the bytes that wait to be written to the local disk tier.
    pub(crate) fn spilling(&self) -> u64 {
        self.spill.used()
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
    fn try_now(&self, bytes: u32) -> Option<MemoryPermit> {
        Arc::clone(&self.free).try_acquire_many_owned(bytes).ok()
    }

    /// Waits until `bytes` of the pool are free, and takes them.
    async fn wait(&self, bytes: u32) -> MemoryPermit {
        let held = Arc::clone(&self.free).acquire_many_owned(bytes).await;
        held.expect("the semaphores of a budget are never closed")
    }

    /// Returns the bytes in use.
    fn used(&self) -> u64 {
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
        fn the_whole_limit_is_divided(mib in 1u64..4096, disk in any::<bool>()) {
            let memory = mib << 20;
            match MemoryBudget::divide(memory, disk) {
                Ok(budget) => {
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
                Err(least) => prop_assert!(least > memory),
            }
        }
    }

    #[tokio::test]
    async fn a_second_transfer_needs_memory_of_its_own() {
        let budget = MemoryBudget::divide(8 << 20, false).unwrap();
        let mib = TRANSFER as u32;
        let hedge = budget.try_hedge(mib);
        assert!(hedge.is_some());
        assert_eq!((budget.fetching(), budget.spilling()), (TRANSFER, 0));
        assert!(budget.try_hedge(mib).is_none());
        let readers = [budget.take_demand(mib).await, budget.take_demand(mib).await];
        drop(hedge);
        assert!(budget.try_hedge(mib).is_some());
        drop(readers);
    }
}
