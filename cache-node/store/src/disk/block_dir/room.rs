//! Keeps a block directory within the bytes and inodes that its file system has left.

use std::io;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use millpond_disk::{CacheLimit, Room, wait_for_room};
use millpond_proto::BlockId;
use tracing::warn;

use super::BlockDir;
use crate::admission::{Admission, RefusalReason};
use crate::block::Block;
use crate::disk::WriteRoute;
use crate::policy::Policy;

/// Inodes that a block usually takes: its file, and at first a directory of its own.
const INODES_PER_BLOCK: u64 = 2;
/// Time for which writes neither wait nor evict for room after that has failed. Otherwise a disk
/// that frees nothing would lose a block to each of them.
const FULL_BACKOFF: Duration = Duration::from_secs(10);

const FULL: Admission = Admission::Refused(RefusalReason::Full);

/// The part of a file system that a disk tier leaves to other programs.
#[derive(Debug, Clone, Copy)]
pub struct DiskReserve {
    /// The share that stays free.
    pub percent: u8,
    /// True if the tier is meant to take all the rest, however much that is at the moment.
    pub takes_rest: bool,
}

impl BlockDir {
    /// Returns the capacity that operators and the cluster go by.
    pub(in crate::disk) fn reported_capacity(&self) -> u64 {
        match self.takes_rest() {
            true => self.limit.load(Ordering::Relaxed),
            false => self.capacity,
        }
    }

    fn takes_rest(&self) -> bool {
        self.reserve.get().is_some_and(|it| it.takes_rest)
    }

    /// Reports whether other programs leave a tier that takes the rest of its file system nothing.
    fn lacks_reserve(&self) -> bool {
        self.takes_rest() && self.limit.load(Ordering::Relaxed) == 0
    }

    /// Measures the file system, and evicts the blocks for which it has no room.
    pub(in crate::disk) fn follow_limit(&self, limit: &mut CacheLimit) {
        let room = |bytes, blocks| Room {
            bytes,
            files: blocks * INODES_PER_BLOCK,
        };
        let pinned = self.index().pinned();
        let count = self.index().len();
        let Room { bytes, files } =
            limit.check(room(self.used(), count), room(pinned.bytes, pinned.files));
        self.set_limit(bytes);
        self.evict(|index| index.set_inode_limit(files / INODES_PER_BLOCK));
    }

    /// Lets the files take `bytes` of the capacity, and evicts blocks that do not fit.
    pub(super) fn set_limit(&self, bytes: u64) {
        let before = self.limit.swap(bytes, Ordering::Relaxed);
        if before == bytes {
            return;
        }
        let dir = self.monitor.dir().display();
        if self.lacks_reserve() {
            warn!(%dir, "the file system has less free space than --disk-reserve, so the disk tier keeps no blocks");
        } else if before == self.capacity && !self.takes_rest() {
            warn!(%dir, bytes, "the file system has no room for the capacity of the disk tier, which keeps fewer blocks");
        }
        self.evict(|index| index.set_capacity(bytes));
    }

    /// Reports whether the file system, and not the capacity, keeps further blocks out. Never waits.
    pub(in crate::disk) fn is_full(&self) -> bool {
        self.backs_off() || self.lacks_reserve() || !self.takes_rest() && self.index().is_cramped()
    }

    /// Writes a block. If the file system refuses it, evicts others and tries once more: a quota
    /// does not show in the free space.
    pub(super) fn write_making_room(
        &self,
        id: BlockId,
        block: &Block,
        route: WriteRoute,
    ) -> Admission {
        let size = self.codec.footprint(block.len());
        if block.policy == Policy::Pin && !self.backs_off() {
            self.wait_for_pin_room(size);
        }
        let mut admission = self.try_write(id, block, route);
        if admission == FULL && !self.backs_off() && size <= self.limit.load(Ordering::Relaxed) {
            // Twice as much leaves room for the block's directory.
            self.evict(|index| index.evict_for(2 * size, block.policy, block.demand));
            admission = self.try_write(id, block, route);
            if admission == FULL {
                self.back_off();
            }
        }
        admission
    }

    /// Gives other caches on the disk the time to shrink, before one pinned block evicts another.
    fn wait_for_pin_room(&self, size: u64) {
        let waited = wait_for_room(|| {
            let limit = self.limit.load(Ordering::Relaxed);
            match limit < self.capacity && self.index().pinned().bytes + size > limit {
                true => Err(io::ErrorKind::StorageFull.into()),
                false => Ok(()),
            }
        });
        if waited.is_err() {
            self.back_off();
        }
    }

    fn back_off(&self) {
        *self.found_full.lock() = Some(Instant::now());
    }

    fn backs_off(&self) -> bool {
        self.found_full
            .lock()
            .is_some_and(|at| at.elapsed() < FULL_BACKOFF)
    }
}
