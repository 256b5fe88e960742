//! The index of a block directory: which blocks it has, and which are evicted next. Pure.

mod fifo;

use std::num::NonZeroU64;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use millpond_disk::Room;
use millpond_proto::BlockId;

use self::fifo::S3Fifo;
use super::format::ALLOCATION_UNIT;
use crate::hold::{CapacitySplit, HeldBlocks, unheld_reserve};
use crate::name_pages::is_name_page;
use crate::policy::{Demand, MAX_COUNTED_USES, Policy};

/// Held blocks leave this part of the most blocks to others, as they do of the bytes.
const UNHELD_DIVISOR: u64 = 64;

/// A block's entry in the index. It answers look-ups without opening the file.
#[derive(Debug, Clone, Copy)]
pub(super) struct BlockEntry {
    /// Tells this file from an earlier or later one of the same block.
    pub(super) number: u32,
    /// Length of the file in bytes, with its footer.
    pub(super) file_len: u32,
    /// Space that the file takes, in allocation units.
    units: u32,
    pub(super) policy: Policy,
    /// False while the file is incomplete and lies under `tmp/`.
    pub(super) is_ready: bool,
    /// The uses that S3-FIFO has counted.
    uses: u8,
    expires_ns: Option<NonZeroU64>,
}

// A node has millions of them.
const _: () = assert!(size_of::<BlockEntry>() == 24);

impl BlockEntry {
    /// Returns the entry of an incomplete file that will take `size` bytes.
    pub(super) fn new(
        number: u32,
        file_len: u32,
        size: u64,
        policy: Policy,
        expires_at: Option<SystemTime>,
    ) -> Self {
        let unix_ns = |at: SystemTime| {
            let nanos = at.duration_since(UNIX_EPOCH).unwrap_or_default().as_nanos();
            NonZeroU64::new(nanos.clamp(1, u64::MAX.into()) as u64)
        };
        Self {
            number,
            file_len,
            units: size.div_ceil(ALLOCATION_UNIT) as u32,
            policy,
            is_ready: false,
            uses: 0,
            expires_ns: expires_at.and_then(unix_ns),
        }
    }

    /// Returns the space that the file takes on disk in bytes.
    pub(super) const fn size(&self) -> u64 {
        self.units as u64 * ALLOCATION_UNIT
    }

    /// Returns the time at which the block is dropped, even if there is room.
    pub(super) fn expires_at(&self) -> Option<SystemTime> {
        Some(UNIX_EPOCH + Duration::from_nanos(self.expires_ns?.get()))
    }
}

/// Entries that have left the index. Their files still have to be removed.
pub(super) type EvictedBlocks = Vec<(BlockId, BlockEntry)>;

/// The index of one directory, limited in bytes on disk and in the number of blocks.
#[derive(Debug)]
pub(crate) struct BlockIndex {
    /// The blocks with [`Policy::Hold`] or [`Policy::Pin`].
    held: HeldBlocks<BlockEntry>,
    /// All others. They have the room that `held` leaves.
    unheld: S3Fifo,
    capacity: u64,
    /// The capacity while the file system has room.
    full_capacity: u64,
    /// Most blocks for which the file system has inodes.
    inode_limit: u64,
    /// The number of blocks from which on a new one must replace another, for lack of memory.
    memory_limit: u64,
    /// Disk space of the largest block so far, in bytes.
    largest: u64,
}

impl BlockIndex {
    pub(super) fn new(capacity: u64) -> Self {
        Self {
            held: HeldBlocks::new(),
            unheld: S3Fifo::default(),
            capacity,
            full_capacity: capacity,
            inode_limit: u64::MAX,
            memory_limit: u32::MAX.into(),
            largest: 0,
        }
    }

    /// Returns the entry of a complete block and counts that as a use.
    pub(super) fn get_ready(&mut self, id: &BlockId) -> Option<BlockEntry> {
        let entry = match self.unheld.get_mut(id) {
            Some(entry) => {
                entry.uses = (entry.uses + 1).min(MAX_COUNTED_USES as u8);
                *entry
            }
            None => *self.held.get(id)?,
        };
        entry.is_ready.then_some(entry)
    }

    /// Returns the entry of a block, complete or not. Does not count as a use.
    pub(super) fn peek(&mut self, id: &BlockId) -> Option<&mut BlockEntry> {
        self.unheld.get_mut(id).or_else(|| self.held.peek_mut(id))
    }

    /// Reports whether `entry` still describes the block's file.
    pub(super) fn is_current(&mut self, id: &BlockId, entry: &BlockEntry) -> bool {
        self.peek(id).is_some_and(|it| it.number == entry.number)
    }

    /// Reports whether the block's file is complete. Does not count as a use.
    pub(super) fn is_ready(&mut self, id: &BlockId) -> bool {
        self.peek(id).is_some_and(|entry| entry.is_ready)
    }

    /// Reports whether the block is pinned. Does not count as a use.
    pub(crate) fn is_pinned(&self, id: &BlockId) -> bool {
        self.held.is_pinned(id)
    }

    /// Counts a block as loaded just now.
    pub(crate) fn renew(&mut self, id: &BlockId) {
        match self.unheld.get_mut(id) {
            Some(entry) => entry.uses = MAX_COUNTED_USES as u8,
            None => self.held.renew(id),
        }
    }

    /// Lets loaded blocks take the room of held ones that are not used from now on.
    pub(super) const fn begin_load(&mut self) {
        self.held.begin_load();
    }

    /// Counts a reader's miss of a block that is not fetched.
    pub(crate) fn count_miss(&mut self, id: &BlockId) {
        self.held.record_miss(id, Demand::Read);
    }

    /// Reports whether a block of `len` bytes would be held.
    pub(crate) fn would_hold(&self, len: u32) -> bool {
        self.held.admits(len.into(), self.room(), Demand::Read)
    }

    /// Reports whether the pinned blocks leave no room for one more that takes `size` bytes.
    pub(super) fn is_full_of_pins(&self, size: u64) -> bool {
        let pinned = self.pinned();
        pinned.bytes + size > self.pin_room() || pinned.files >= self.max_blocks()
    }

    /// Adds a block that has no entry yet, and appends those that give way to `evicted`. Returns
    /// `false` if held blocks leave no room for it.
    pub(super) fn insert(
        &mut self,
        id: BlockId,
        mut entry: BlockEntry,
        demand: Demand,
        evicted: &mut EvictedBlocks,
    ) -> bool {
        let count = self.len();
        self.largest = self.largest.max(entry.size());
        self.held.record_miss(&id, demand);
        evicted.extend(self.trim());
        if entry.policy == Policy::ScanResistant && self.is_tight(entry.size()) {
            let bytes = entry.size() + CapacitySplit::slack(self.capacity);
            evicted.extend(self.held.evict_idle(bytes, demand));
        }
        if !self.admits(&id, &entry, demand) {
            return false;
        }
        if count >= self.max_blocks() && self.len() == count {
            evicted.extend(self.free_slot(&id, entry.policy, demand));
            if self.len() == count {
                return false;
            }
            // A surplus, as after a start with less memory, goes gradually and spares held blocks.
            if count > self.max_blocks() && self.exceeds_unheld_slots() {
                evicted.extend(self.unheld.pop());
            }
        }
        // At once, or the other fills of the load could evict it while it is written.
        if demand == Demand::Load {
            entry.uses = MAX_COUNTED_USES as u8;
        }
        evicted.extend(self.place(id, entry));
        true
    }

    /// Gives a complete block another policy. Returns its new entry and the blocks that give way,
    /// or `None` if nothing changes.
    pub(super) fn set_policy(
        &mut self,
        id: &BlockId,
        policy: Policy,
    ) -> Option<(BlockEntry, EvictedBlocks)> {
        self.peek(id)
            .filter(|it| it.is_ready && it.policy != policy)?;
        let mut entry = BlockEntry {
            policy,
            uses: 0,
            ..self.remove(id)?
        };
        // Held blocks may leave no room. It is then treated like any other instead of being lost.
        if !self.admits(id, &entry, Demand::Continuation) {
            entry.policy = Policy::ScanResistant;
        }
        Some((entry, self.place(*id, entry)))
    }

    /// Reports whether the held blocks leave enough bytes for a block.
    fn admits(&self, id: &BlockId, entry: &BlockEntry, demand: Demand) -> bool {
        match entry.policy {
            Policy::ScanResistant => true,
            Policy::Hold => self.held.admits(entry.size(), self.room(), demand),
            Policy::Pin => self.held.admits_pin(id, entry.size(), self.pin_room()),
        }
    }

    /// Adds an admitted block, and returns those whose bytes it takes.
    fn place(&mut self, id: BlockId, entry: BlockEntry) -> EvictedBlocks {
        let mut evicted = match entry.policy {
            Policy::ScanResistant => {
                let evicted = self.evict_unheld_down_to(self.capacity.saturating_sub(entry.size()));
                self.unheld.push(id, entry);
                return evicted;
            }
            Policy::Hold => self.held.insert(id, entry.size(), entry, self.room()),
            Policy::Pin => self.held.pin(id, entry.size(), entry, self.pin_room()),
        };
        evicted.extend(self.evict_unheld_down_to(self.capacity));
        evicted
    }

    /// Evicts one block, if any gives way to the block `id` with `policy`. The order is that for
    /// bytes: a held or pinned block takes the room of unheld ones first, any other that of idle ones.
    fn free_slot(&mut self, id: &BlockId, policy: Policy, demand: Demand) -> EvictedBlocks {
        if policy == Policy::ScanResistant || !self.exceeds_unheld_slots() {
            let idle = self.held.evict_idle(1, demand);
            if !idle.is_empty() {
                return idle;
            }
        }
        let has_held = self.held.len() as u64 > self.pinned().files;
        let takes_held = match policy {
            _ if self.exceeds_unheld_slots() => false,
            Policy::Hold => return Vec::new(),
            Policy::Pin if self.unheld.len() == 0 && !is_name_page(id) => true,
            Policy::Pin | Policy::ScanResistant => has_held,
        };
        match takes_held {
            true => self.evict_one_held(),
            false => Vec::from_iter(self.unheld.pop()),
        }
    }

    /// Reports whether more blocks are not held than the held ones must leave room for.
    fn exceeds_unheld_slots(&self) -> bool {
        self.unheld.len() as u64 > self.max_blocks() / UNHELD_DIVISOR
    }

    fn evict_one_held(&mut self) -> EvictedBlocks {
        self.held.evict_down_to(self.held.bytes().saturating_sub(1))
    }

    /// Evicts blocks until all take at most `bytes`, or only held ones are left.
    fn evict_unheld_down_to(&mut self, bytes: u64) -> EvictedBlocks {
        std::iter::from_fn(|| (self.bytes() > bytes).then(|| self.unheld.pop())?).collect()
    }

    /// Adds a block that is on the disk already, and evicts nothing: older ones may still be found.
    pub(super) fn add_found(&mut self, id: BlockId, entry: BlockEntry) {
        self.largest = self.largest.max(entry.size());
        match entry.policy {
            Policy::ScanResistant => self.unheld.push(id, entry),
            Policy::Hold => drop(self.held.insert(id, entry.size(), entry, u64::MAX)),
            Policy::Pin => drop(self.held.pin(id, entry.size(), entry, u64::MAX)),
        }
    }

    /// Makes a found block the newest of its kind, which does not count as a use.
    pub(super) fn move_to_back(&mut self, id: &BlockId) {
        self.unheld.move_to_back(id);
        if !is_name_page(id) {
            self.held.renew(id);
        }
    }

    /// Evicts the blocks that exceed the capacity. Held and pinned blocks go last.
    pub(super) fn trim(&mut self) -> EvictedBlocks {
        let mut evicted = self.held.evict_unpinned_down_to(self.room());
        evicted.extend(self.held.evict_down_to(self.pin_room()));
        evicted.extend(self.evict_unheld_down_to(self.capacity));
        evicted
    }

    /// Evicts all but `count` blocks. Held and pinned blocks go last.
    pub(super) fn truncate(&mut self, count: u64) -> EvictedBlocks {
        let mut evicted = Vec::new();
        for _ in count..self.len() {
            match self.unheld.pop() {
                Some(block) => evicted.push(block),
                None => evicted.extend(self.evict_one_held()),
            }
        }
        evicted
    }

    /// Changes the capacity, and returns the entries that do not fit any more.
    pub(super) fn set_capacity(&mut self, capacity: u64) -> EvictedBlocks {
        self.capacity = capacity;
        self.trim()
    }

    /// Limits the number of blocks for lack of inodes, and returns the entries beyond it.
    pub(super) fn set_inode_limit(&mut self, blocks: u64) -> EvictedBlocks {
        self.inode_limit = blocks;
        self.truncate(blocks)
    }

    /// Keeps the number of blocks from growing beyond `blocks`.
    pub(crate) fn set_memory_limit(&mut self, blocks: u64) {
        self.memory_limit = blocks.min(u32::MAX.into());
    }

    pub(crate) const fn memory_limit(&self) -> u64 {
        self.memory_limit
    }

    /// Evicts about `bytes` of unpinned blocks, for a block that the file system has refused.
    pub(super) fn evict_for(
        &mut self,
        bytes: u64,
        policy: Policy,
        demand: Demand,
    ) -> EvictedBlocks {
        let rest = self.bytes().saturating_sub(bytes);
        match policy {
            _ if self.unheld.len() > 0 => self.evict_unheld_down_to(rest),
            Policy::Hold => self.held.evict_idle(bytes, demand),
            Policy::ScanResistant | Policy::Pin => self.held.evict_unpinned_down_to(rest),
        }
    }

    /// Reports whether an insert of `bytes` may evict a block.
    pub(crate) fn lacks_room(&self, bytes: u64) -> bool {
        self.is_tight(bytes) || self.len() >= self.max_blocks()
    }

    const fn is_tight(&self, bytes: u64) -> bool {
        self.bytes() + bytes + CapacitySplit::slack(self.capacity) > self.capacity
    }

    /// Reports whether the blocks take about all that the file system leaves them.
    pub(super) fn is_cramped(&self) -> bool {
        self.inode_limit.saturating_sub(self.len()) <= self.inode_limit / 16
            || self.capacity < self.full_capacity
                && self.is_tight(self.capacity - self.room() + self.largest + 1)
    }

    fn max_blocks(&self) -> u64 {
        self.inode_limit.min(self.memory_limit)
    }

    /// Returns the disk space and the number of the pinned blocks.
    pub(super) fn pinned(&self) -> Room {
        self.held.pinned()
    }

    /// Removes a block and returns its entry.
    pub(super) fn remove(&mut self, id: &BlockId) -> Option<BlockEntry> {
        self.unheld.remove(id).or_else(|| self.held.remove(id))
    }

    /// Removes the block if `entry` still describes its file.
    pub(super) fn remove_exactly(
        &mut self,
        id: &BlockId,
        entry: &BlockEntry,
    ) -> Option<BlockEntry> {
        self.is_current(id, entry).then(|| self.remove(id))?
    }

    /// Returns all blocks, in no order.
    pub(crate) fn ids(&self) -> impl Iterator<Item = BlockId> {
        self.held.ids().chain(self.unheld.ids())
    }

    /// Returns the disk space of held and pinned blocks in bytes.
    pub(super) const fn held_bytes(&self) -> u64 {
        self.held.bytes()
    }

    const fn bytes(&self) -> u64 {
        self.held.bytes() + self.unheld.bytes()
    }

    /// Returns the number of blocks, including those being written.
    pub(super) fn len(&self) -> u64 {
        (self.held.len() + self.unheld.len()) as u64
    }

    /// Returns the bytes that held and pinned blocks may take.
    fn room(&self) -> u64 {
        self.capacity - unheld_reserve(self.capacity, self.largest)
    }

    /// Returns the bytes that pinned blocks may take. On a full disk they leave nothing to others.
    fn pin_room(&self) -> u64 {
        self.capacity
            .min(self.full_capacity - unheld_reserve(self.full_capacity, self.largest))
    }
}

#[cfg(test)]
mod tests {
    use std::ops::Range;

    use millpond_proto::FileId;

    use super::*;

    fn id(index: u64) -> BlockId {
        BlockId::new(FileId([1; 16]), index)
    }

    /// Returns an index with bytes in plenty, and memory for 640 blocks.
    fn small_index() -> BlockIndex {
        let mut index = BlockIndex::new(1 << 40);
        index.set_memory_limit(640);
        index
    }

    /// Reads blocks, and offers the missing ones. Returns the number of hits.
    fn read(index: &mut BlockIndex, blocks: Range<u64>, policy: Policy) -> usize {
        let mut entry = BlockEntry::new(0, 1, 1, policy, None);
        entry.is_ready = true;
        let hits = blocks.map(id).filter(|id| {
            let is_hit = index.get_ready(id).is_some();
            if !is_hit {
                index.insert(*id, entry, Demand::Read, &mut Vec::new());
            }
            is_hit
        });
        hits.count()
    }

    #[test]
    fn eviction_by_count_spares_pinned_held_and_much_read_blocks() {
        let mut index = small_index();
        let kept = |index: &mut BlockIndex| {
            read(index, 0..100, Policy::Pin)
                + read(index, 100..200, Policy::Hold)
                + read(index, 200..300, Policy::ScanResistant)
        };
        assert_eq!([kept(&mut index), kept(&mut index)], [0, 300]);
        read(&mut index, 1000..9000, Policy::ScanResistant);
        assert_eq!((index.len(), kept(&mut index)), (640, 300));
        assert!(!index.is_cramped(), "the disk is not full");
    }

    #[test]
    fn a_data_set_with_too_many_files_is_held_in_part_and_leaves_room_for_others() {
        let mut index = small_index();
        let epochs = [(); 4].map(|()| read(&mut index, 0..1000, Policy::Hold));
        assert_eq!(epochs, [0, 640, 640, 640]);
        read(&mut index, 2000..2010, Policy::ScanResistant);
        assert_eq!(read(&mut index, 0..1000, Policy::Hold), 630);
        assert_eq!(read(&mut index, 2000..2010, Policy::ScanResistant), 10);
    }

    #[test]
    fn loads_evict_in_the_same_order_whether_bytes_or_the_count_are_the_limit() {
        for mut index in [small_index(), BlockIndex::new(640 * ALLOCATION_UNIT)] {
            let load = |index: &mut BlockIndex, blocks: Range<u64>| {
                index.begin_load();
                let mut entry = BlockEntry::new(0, 1, 1, Policy::Hold, None);
                entry.is_ready = true;
                for block in blocks {
                    index.insert(id(block), entry, Demand::Load, &mut Vec::new());
                }
            };
            let kept = |index: &mut BlockIndex, blocks: Range<u64>| {
                blocks.filter(|block| index.is_ready(&id(*block))).count()
            };
            read(&mut index, 0..640, Policy::ScanResistant);
            load(&mut index, 1000..1200);
            load(&mut index, 2000..2200);
            assert_eq!(kept(&mut index, 1000..2200), 400);
            // Only now does an idle dataset give way, and other mounts keep their sixty-fourth.
            load(&mut index, 3000..3430);
            let left = [0..640, 1000..1200, 2000..2200, 3000..3430];
            assert_eq!(
                left.map(|blocks| kept(&mut index, blocks)),
                [10, 0, 200, 430]
            );
        }
    }

    #[test]
    fn a_surplus_of_blocks_shrinks_but_costs_no_pin() {
        let mut index = small_index();
        read(&mut index, 0..640, Policy::ScanResistant);
        index.set_memory_limit(64);
        for block in 0..300 {
            let (_, evicted) = index.set_policy(&id(block), Policy::Pin).unwrap();
            assert!(evicted.is_empty());
        }
        read(&mut index, 1000..2000, Policy::ScanResistant);
        assert_eq!((index.len(), index.pinned().files), (302, 300));
    }
}
