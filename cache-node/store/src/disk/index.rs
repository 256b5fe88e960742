//! The index of a block directory: which blocks it has, and which are evicted next.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU8, Ordering};
use std::time::SystemTime;

use foyer_common::event::{Event, EventListener};
use foyer_memory::{Cache, CacheBuilder, S3FifoConfig};
use millpond_disk::Room;
use millpond_proto::BlockId;
use parking_lot::Mutex;
use tracing::warn;

use crate::hold::{CapacitySplit, HeldBlocks, unheld_reserve};
use crate::policy::{Demand, MAX_COUNTED_USES, Policy};

/// Most bytes that are evicted at a time to free one inode.
const MAX_EVICTION_BATCH: u64 = 4 << 20;

/// A block's entry in the index. It answers look-ups without opening the file.
#[derive(Debug)]
pub(super) struct BlockEntry {
    /// Length of the block in bytes.
    pub(super) len: u32,
    /// Space that the file takes on disk in bytes.
    pub(super) size: u64,
    pub(super) policy: Policy,
    /// Time at which the block is dropped, even if there is room.
    pub(super) expires_at: Option<SystemTime>,
    state: AtomicU8,
}

/// The life cycle of a block's file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[repr(u8)]
pub(super) enum BlockFileState {
    /// The file is incomplete and lies under `tmp/`.
    Writing = 0,
    /// The file is complete and has the block's name.
    Ready = 1,
    /// The entry has left the index.
    Gone = 2,
}

impl BlockEntry {
    pub(super) const fn new(
        len: u32,
        size: u64,
        policy: Policy,
        expires_at: Option<SystemTime>,
        state: BlockFileState,
    ) -> Self {
        Self {
            len,
            size,
            policy,
            expires_at,
            state: AtomicU8::new(state as u8),
        }
    }

    /// Returns the state of the block's file.
    pub(super) fn state(&self) -> BlockFileState {
        BlockFileState::from_byte(self.state.load(Ordering::Acquire))
    }

    pub(super) fn set_state(&self, state: BlockFileState) {
        self.state.store(state as u8, Ordering::Release);
    }

    /// Sets the state to `Gone` and returns the previous one. Of several callers, only one gets `Ready` and removes the
    /// file.
    pub(super) fn mark_gone(&self) -> BlockFileState {
        BlockFileState::from_byte(
            self.state
                .swap(BlockFileState::Gone as u8, Ordering::AcqRel),
        )
    }
}

impl BlockFileState {
    /// Returns the state that `byte` stands for.
    const fn from_byte(byte: u8) -> Self {
        match byte {
            0 => Self::Writing,
            1 => Self::Ready,
            _ => Self::Gone,
        }
    }
}

/// Entries that have left the index. Their files still have to be removed.
pub(super) type EvictedBlocks = Vec<(BlockId, Arc<BlockEntry>)>;

/// The index of one directory, weighed in bytes on disk.
///
/// - Blocks with [`Policy::Hold`] or [`Policy::Pin`] are in `held`. All others are in `cache`, which evicts them by
///   S3-FIFO when the capacity that `held` leaves is used up.
/// - The caller locks the names of the block files for changes. Look-ups need no lock.
#[derive(Debug)]
pub(super) struct BlockIndex {
    cache: Cache<BlockId, Arc<BlockEntry>>,
    held: Mutex<HeldPartition>,
    evicted: Arc<Mutex<EvictedBlocks>>,
    /// Blocks whose files are incomplete. They are listed here too, because a look-up in `cache` would count as a use.
    writing: Mutex<HashMap<BlockId, Arc<BlockEntry>>>,
}

impl BlockIndex {
    pub(super) fn new(capacity: u64) -> Self {
        let evicted = Arc::new(Mutex::new(Vec::new()));
        let listener = EvictionCollector(Arc::clone(&evicted));
        let cache = CacheBuilder::new(usize::try_from(capacity).unwrap_or(usize::MAX))
            .with_name("disk")
            // Each shard has a limit of its own. With one shard the limit is exact.
            .with_shards(1)
            .with_eviction_config(S3FifoConfig::default())
            .with_weighter(|_: &BlockId, entry: &Arc<BlockEntry>| entry.size as usize)
            .with_event_listener(Arc::new(listener))
            .build();
        Self {
            cache,
            held: Mutex::new(HeldPartition {
                blocks: HeldBlocks::new(),
                capacity,
                full_capacity: capacity,
                max_blocks: u64::MAX,
                split: CapacitySplit::new(capacity),
                largest: 0,
            }),
            evicted,
            writing: Mutex::default(),
        }
    }

    /// Returns the entry of a complete block and counts that as a use.
    pub(super) fn get_ready(&self, id: &BlockId) -> Option<Arc<BlockEntry>> {
        let held = self.held.lock().blocks.get(id).map(Arc::clone);
        let entry = match held {
            Some(entry) => entry,
            None => Arc::clone(self.cache.get(id)?.value()),
        };
        (entry.state() == BlockFileState::Ready).then_some(entry)
    }

    /// Does the same as [`get_ready`](Self::get_ready), but a held block does not count as read.
    pub(super) fn peek_ready(&self, id: &BlockId) -> Option<Arc<BlockEntry>> {
        let held = self.held.lock().blocks.peek(id).map(Arc::clone);
        held.or_else(|| self.get_ready(id))
            .filter(|entry| entry.state() == BlockFileState::Ready)
    }

    /// Counts a block as loaded just now.
    pub(super) fn renew(&self, id: &BlockId) {
        self.held.lock().blocks.renew(id);
        (0..MAX_COUNTED_USES).for_each(|_| drop(self.cache.get(id)));
    }

    /// Lets loaded blocks take the room of held ones that are not used from now on.
    pub(super) fn begin_load(&self) {
        self.held.lock().blocks.begin_load();
    }

    /// Reports whether the block has an entry and its file is complete. Does not count as a use.
    pub(super) fn is_ready(&self, id: &BlockId) -> bool {
        self.contains(id) && !self.writing.lock().contains_key(id)
    }

    /// Reports whether the block has an entry, complete or not. Does not count as a use.
    pub(super) fn contains(&self, id: &BlockId) -> bool {
        self.held.lock().blocks.peek(id).is_some() || self.cache.contains(id)
    }

    /// Reports whether the block is pinned. Does not count as a use.
    pub(super) fn is_pinned(&self, id: &BlockId) -> bool {
        self.held.lock().blocks.is_pinned(id)
    }

    /// Adds a block that has no entry yet, and evicts others if necessary. Returns `false` if the block was not added,
    /// because held blocks leave no room for it. Also returns the evicted entries, whose files the caller must remove.
    pub(super) fn insert(
        &self,
        id: BlockId,
        entry: &Arc<BlockEntry>,
        demand: Demand,
    ) -> (bool, EvictedBlocks) {
        let (admitted, mut evicted) = self.insert_held(&id, entry, demand);
        if !admitted {
            evicted.append(&mut self.evicted.lock());
            return (false, evicted);
        }
        if entry.state() == BlockFileState::Writing {
            self.writing.lock().insert(id, Arc::clone(entry));
        }
        if entry.policy == Policy::ScanResistant {
            self.cache.insert(id, Arc::clone(entry));
            // At once, or the other fills of the load could evict it while it is written.
            if demand == Demand::Load {
                self.renew(&id);
            }
        }
        evicted.append(&mut self.evicted.lock());
        (true, evicted)
    }

    /// Adds the block to `held` if its policy says so, and leaves enough capacity to `cache` for the largest block so
    /// far. Returns `false` if `held` has no room for the block, and the entries that it has evicted.
    fn insert_held(
        &self,
        id: &BlockId,
        entry: &Arc<BlockEntry>,
        demand: Demand,
    ) -> (bool, EvictedBlocks) {
        let mut held = self.held.lock();
        held.largest = held.largest.max(entry.size);
        held.blocks.record_miss(id, demand);
        let (room, pin_room) = (held.room(), held.pin_room());
        let mut evicted = held.trim();
        if entry.policy == Policy::ScanResistant && self.is_tight(&held, entry.size) {
            let bytes = entry.size + CapacitySplit::slack(held.capacity);
            evicted.extend(held.blocks.evict_idle(bytes, demand));
        }
        let fits = match entry.policy {
            Policy::ScanResistant => true,
            Policy::Hold => held.blocks.admits(entry.size, room, demand),
            Policy::Pin => held.blocks.admits_pin(id, entry.size, pin_room),
        };
        if fits && self.free_slots(&held) == 0 {
            evicted.extend(self.evict_some(&mut held, 1, entry.policy, demand));
        }
        let admitted = fits && self.free_slots(&held) > 0;
        let (id, size, entry) = (*id, entry.size, Arc::clone(entry));
        match entry.policy {
            Policy::Hold if admitted => evicted.extend(held.blocks.insert(id, size, entry, room)),
            Policy::Pin if admitted => evicted.extend(held.blocks.pin(id, size, entry, pin_room)),
            _ => {}
        }
        self.fit_cache(&mut held);
        (admitted, evicted)
    }

    /// Changes the capacity, and returns the entries that do not fit any more. Held and pinned blocks go last.
    pub(super) fn set_capacity(&self, capacity: u64) -> EvictedBlocks {
        let mut held = self.held.lock();
        held.capacity = capacity;
        held.split = CapacitySplit::new(capacity);
        let partition = &mut *held;
        let mut evicted = partition.trim();
        let left = partition.split.set_held(partition.blocks.bytes());
        self.resize_cache(left.unwrap_or(capacity));
        evicted.append(&mut self.evicted.lock());
        evicted
    }

    /// Limits the number of blocks, and returns the entries beyond it. Held and pinned blocks go last.
    pub(super) fn set_max_blocks(&self, max_blocks: u64) -> EvictedBlocks {
        let (mut held, mut evicted) = (self.held.lock(), Vec::new());
        held.max_blocks = max_blocks;
        while self.count(&held) > max_blocks {
            let some = self.evict_some(&mut held, 1, Policy::Pin, Demand::Read);
            if some.is_empty() {
                break;
            }
            evicted.extend(some);
        }
        evicted
    }

    /// Evicts about `bytes` of unpinned blocks, for a block that the file system has refused.
    pub(super) fn evict_for(&self, bytes: u64, policy: Policy, demand: Demand) -> EvictedBlocks {
        let policy = if policy == Policy::Pin {
            Policy::ScanResistant
        } else {
            policy
        };
        self.evict_some(&mut self.held.lock(), bytes, policy, demand)
    }

    /// Evicts `bytes` of the blocks that give way first, as far as they do to a block with `policy`.
    fn evict_some(
        &self,
        held: &mut HeldPartition,
        bytes: u64,
        policy: Policy,
        demand: Demand,
    ) -> EvictedBlocks {
        let cached = self.cache.usage() as u64;
        if cached > 0 {
            // foyer evicts only by a resize, which starts a thread. So several blocks go at a time.
            let batch = (cached / 256).min(MAX_EVICTION_BATCH);
            self.resize_cache(cached.saturating_sub(bytes.max(batch)));
            self.resize_cache(held.split.unheld());
            return std::mem::take(&mut self.evicted.lock());
        }
        let rest = held.blocks.bytes().saturating_sub(bytes);
        let evicted = match policy {
            Policy::Hold => held.blocks.evict_idle(bytes, demand),
            Policy::ScanResistant => held.blocks.evict_unpinned_down_to(rest),
            Policy::Pin => held.blocks.evict_down_to(rest),
        };
        self.fit_cache(held);
        evicted
    }

    /// Reports whether an insert of `bytes` may evict a block.
    pub(super) fn lacks_room(&self, bytes: u64) -> bool {
        self.is_tight(&self.held.lock(), bytes)
    }

    fn is_tight(&self, held: &HeldPartition, bytes: u64) -> bool {
        let used = held.blocks.bytes() + self.cache.usage() as u64;
        used + bytes + CapacitySplit::slack(held.capacity) > held.capacity
            || self.free_slots(held) == 0
    }

    /// Reports whether the blocks take about all that the file system leaves them.
    pub(super) fn is_cramped(&self) -> bool {
        let held = self.held.lock();
        self.free_slots(&held) <= held.max_blocks / 16
            || held.capacity < held.full_capacity
                && self.is_tight(&held, held.capacity - held.room() + held.largest + 1)
    }

    /// Returns the number of blocks that may be added.
    fn free_slots(&self, held: &HeldPartition) -> u64 {
        held.max_blocks.saturating_sub(self.count(held))
    }

    fn count(&self, held: &HeldPartition) -> u64 {
        (self.cache.entries() + held.blocks.len()) as u64
    }

    /// Returns the disk space and the number of the pinned blocks.
    pub(super) fn pinned(&self) -> Room {
        self.held.lock().blocks.pinned()
    }

    /// Resizes `cache` to the capacity that held blocks leave.
    fn fit_cache(&self, held: &mut HeldPartition) {
        if let Some(left) = held.split.set_held(held.blocks.bytes()) {
            self.resize_cache(left);
        }
    }

    /// Sets the capacity of `cache` in bytes.
    fn resize_cache(&self, bytes: u64) {
        let bytes = usize::try_from(bytes).unwrap_or(usize::MAX);
        if let Err(error) = self.cache.resize(bytes) {
            warn!(%error, bytes, "the index of the disk tier cannot be resized");
        }
    }

    /// Removes `entry` from the list of incomplete blocks, after its file was completed or given up. A newer entry of
    /// the same block stays listed. What the index contains does not change.
    pub(super) fn remove_from_writing(&self, id: &BlockId, entry: &Arc<BlockEntry>) {
        let mut writing = self.writing.lock();
        // After an eviction another thread may already write the same block again.
        if writing.get(id).is_some_and(|e| Arc::ptr_eq(e, entry)) {
            writing.remove(id);
        }
    }

    /// Removes a block and returns its entry.
    pub(super) fn remove(&self, id: &BlockId) -> Option<Arc<BlockEntry>> {
        let mut held = self.held.lock();
        if let Some(entry) = held.blocks.remove(id) {
            self.fit_cache(&mut held);
            return Some(entry);
        }
        drop(held);
        self.cache.remove(id).map(|e| Arc::clone(e.value()))
    }

    /// Removes the block if `entry` is still its entry. Reports whether it was.
    pub(super) fn remove_exactly(&self, id: &BlockId, entry: &Arc<BlockEntry>) -> bool {
        let held = self.held.lock().blocks.peek(id).map(Arc::clone);
        let found = held.or_else(|| self.cache.get(id).map(|e| Arc::clone(e.value())));
        let same = found.is_some_and(|found| Arc::ptr_eq(&found, entry));
        if same {
            self.remove(id);
        }
        same
    }

    /// Removes all blocks and returns their entries.
    pub(super) fn drain(&self) -> EvictedBlocks {
        let mut held = self.held.lock();
        let mut removed = held.blocks.evict_down_to(0);
        // The cache's own `clear` would not reset the weight that it has accounted for.
        self.resize_cache(0);
        held.split = CapacitySplit::new(held.capacity);
        self.resize_cache(held.capacity);
        removed.append(&mut self.evicted.lock());
        removed
    }

    /// Returns the disk space of held and pinned blocks in bytes.
    pub(super) fn held_bytes(&self) -> u64 {
        self.held.lock().blocks.bytes()
    }

    /// Returns the number of blocks, including those being written.
    pub(super) fn len(&self) -> u64 {
        self.count(&self.held.lock())
    }
}

impl HeldPartition {
    /// Returns the bytes that held and pinned blocks may take.
    fn room(&self) -> u64 {
        self.capacity - unheld_reserve(self.capacity, self.largest)
    }

    /// Returns the bytes that pinned blocks may take. On a full disk they leave nothing to others.
    fn pin_room(&self) -> u64 {
        self.capacity
            .min(self.full_capacity - unheld_reserve(self.full_capacity, self.largest))
    }

    /// Evicts the blocks that exceed their room.
    fn trim(&mut self) -> EvictedBlocks {
        let mut evicted = self.blocks.evict_unpinned_down_to(self.room());
        evicted.extend(self.blocks.evict_down_to(self.pin_room()));
        evicted
    }
}

/// The blocks with [`Policy::Hold`] or [`Policy::Pin`], and their part of the capacity.
#[derive(Debug)]
struct HeldPartition {
    /// The capacity of the whole index in bytes.
    capacity: u64,
    /// The same while the file system has room.
    full_capacity: u64,
    /// Most blocks of the whole index, for lack of inodes.
    max_blocks: u64,
    blocks: HeldBlocks<Arc<BlockEntry>>,
    split: CapacitySplit,
    /// Disk space of the largest block so far, in bytes.
    largest: u64,
}

/// Collects the entries that the cache evicts. foyer calls it on the inserting thread, after it has released its own
/// lock.
struct EvictionCollector(Arc<Mutex<EvictedBlocks>>);

impl EventListener for EvictionCollector {
    type Key = BlockId;
    type Value = Arc<BlockEntry>;

    fn on_leave(&self, reason: Event, id: &BlockId, entry: &Arc<BlockEntry>) {
        // The caller already knows which blocks it removes itself. Closing the index must not delete any files.
        if reason == Event::Evict {
            self.0.lock().push((*id, Arc::clone(entry)));
        }
    }
}
