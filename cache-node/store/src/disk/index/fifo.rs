//! The order in which blocks that are not held leave a disk: S3-FIFO (Yang et al., SOSP 2023). Pure.

use std::collections::{HashSet, VecDeque};
use std::hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher};

use millpond_proto::BlockId;

use super::BlockEntry;
use crate::queue::BlockQueue;

/// New blocks are evicted first while they take more than this part of all bytes.
const SMALL_DIVISOR: u64 = 10;

/// The queues of S3-FIFO. Their owner decides when a block is evicted.
#[derive(Debug, Default)]
pub(super) struct S3Fifo {
    /// New blocks.
    small: BlockQueue<BlockEntry>,
    /// Blocks that were used while they were new, or came back soon.
    main: BlockQueue<BlockEntry>,
    small_bytes: u64,
    bytes: u64,
    /// Fingerprints of the blocks that left `small` unused: at most as many as there are blocks.
    ghosts: HashSet<u32>,
    ghost_order: VecDeque<u32>,
}

impl S3Fifo {
    pub(super) fn len(&self) -> usize {
        self.small.len() + self.main.len()
    }

    pub(super) const fn bytes(&self) -> u64 {
        self.bytes
    }

    pub(super) fn ids(&self) -> impl Iterator<Item = BlockId> {
        self.small.ids().chain(self.main.ids())
    }

    pub(super) fn get_mut(&mut self, id: &BlockId) -> Option<&mut BlockEntry> {
        self.main.get_mut(id).or_else(|| self.small.get_mut(id))
    }

    /// Adds a block that has no entry yet.
    pub(super) fn push(&mut self, id: BlockId, entry: BlockEntry) {
        self.bytes += entry.size();
        if self.ghosts.contains(&fingerprint(&id)) {
            self.main.push_back(id, entry);
        } else {
            self.small_bytes += entry.size();
            self.small.push_back(id, entry);
        }
    }

    /// Makes a new block the newest one.
    pub(super) fn move_to_back(&mut self, id: &BlockId) {
        self.small.move_to_back(id);
    }

    pub(super) fn remove(&mut self, id: &BlockId) -> Option<BlockEntry> {
        let new = self.small.remove(id);
        self.small_bytes -= new.map_or(0, |entry| entry.size());
        let entry = new.or_else(|| self.main.remove(id))?;
        self.bytes -= entry.size();
        Some(entry)
    }

    /// Evicts one block.
    pub(super) fn pop(&mut self) -> Option<(BlockId, BlockEntry)> {
        if self.small_bytes > self.bytes / SMALL_DIVISOR {
            while let Some(id) = self.small.front() {
                let entry = self.remove(&id)?;
                if entry.uses == 0 {
                    self.add_ghost(&id);
                    return Some((id, entry));
                }
                self.bytes += entry.size();
                self.main.push_back(id, entry);
            }
        }
        loop {
            let id = self.main.front()?;
            let entry = self.main.move_to_back(&id)?;
            if entry.uses == 0 {
                return Some((id, self.remove(&id)?));
            }
            entry.uses -= 1;
        }
    }

    fn add_ghost(&mut self, id: &BlockId) {
        while self.ghost_order.len() > self.len()
            && let Some(oldest) = self.ghost_order.pop_front()
        {
            self.ghosts.remove(&oldest);
        }
        let ghost = fingerprint(id);
        if self.ghosts.insert(ghost) {
            self.ghost_order.push_back(ghost);
        }
    }
}

/// Returns a short hash. A collision only lets a block stay longer.
fn fingerprint(id: &BlockId) -> u32 {
    BuildHasherDefault::<DefaultHasher>::default().hash_one(id) as u32
}
