//! The index of a block directory: which blocks it has, and which are evicted next.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU8, Ordering};
use std::time::SystemTime;

use foyer_common::event::{Event, EventListener};
use foyer_memory::{Cache, CacheBuilder, S3FifoConfig};
use millpond_proto::BlockId;
use parking_lot::Mutex;
use tracing::warn;

use crate::hold::{CapacitySplit, HeldBlocks, unheld_reserve};
use crate::policy::Policy;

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
    pub(super) fn insert(&self, id: BlockId, entry: &Arc<BlockEntry>) -> (bool, EvictedBlocks) {
        let (admitted, mut evicted) = self.insert_held(&id, entry);
        if !admitted {
            return (false, evicted);
        }
        if entry.state() == BlockFileState::Writing {
            self.writing.lock().insert(id, Arc::clone(entry));
        }
        if entry.policy == Policy::ScanResistant {
            self.cache.insert(id, Arc::clone(entry));
        }
        evicted.append(&mut self.evicted.lock());
        (true, evicted)
    }

    /// Adds the block to `held` if its policy says so, and leaves enough capacity to `cache` for the largest block so
    /// far. Returns `false` if `held` has no room for the block, and the entries that it has evicted.
    fn insert_held(&self, id: &BlockId, entry: &Arc<BlockEntry>) -> (bool, EvictedBlocks) {
        let mut held = self.held.lock();
        held.largest = held.largest.max(entry.size);
        let room = held.room();
        let mut evicted = held.blocks.evict_down_to(room);
        let admitted = match entry.policy {
            Policy::ScanResistant => true,
            Policy::Hold => held.blocks.record_miss(entry.size, room),
            Policy::Pin => entry.size <= room,
        };
        let (id, size, entry) = (*id, entry.size, Arc::clone(entry));
        match entry.policy {
            Policy::Hold if admitted => evicted.extend(held.blocks.insert(id, size, entry, room)),
            Policy::Pin if admitted => evicted.extend(held.blocks.pin(id, size, entry, room)),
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
        let (room, partition) = (held.room(), &mut *held);
        let mut evicted = partition.blocks.evict_down_to(room);
        let left = partition.split.set_held(partition.blocks.bytes());
        self.resize_cache(left.unwrap_or(capacity));
        evicted.append(&mut self.evicted.lock());
        evicted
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
        (self.cache.entries() + self.held.lock().blocks.len()) as u64
    }
}

impl HeldPartition {
    /// Returns the bytes that held and pinned blocks may take.
    fn room(&self) -> u64 {
        self.capacity - unheld_reserve(self.capacity, self.largest)
    }
}

/// The blocks with [`Policy::Hold`] or [`Policy::Pin`], and their part of the capacity.
#[derive(Debug)]
struct HeldPartition {
    /// The capacity of the whole index in bytes.
    capacity: u64,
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
