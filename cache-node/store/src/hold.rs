//! Admit, then hold: decides which blocks to keep of a data set that is larger than the cache. Pure, without I/O.
//!
//! Training reads every sample once per epoch, in a new order each time. A cache that evicts old blocks for new ones
//! throws away what is read next. This one keeps the blocks that came first and refuses the others. It hits all of them
//! in every epoch, and Belady's MIN, the optimum, has no more hits.
//!
//! Held blocks are evicted when nobody reads them any more, because data sets are replaced and files get new versions.
//! Time is counted in requested blocks. A block is evicted when it has been idle for much longer than the longest
//! recent reuse distance.

use std::mem;

use hashlink::LinkedHashMap;
use millpond_proto::BlockId;

/// A held block may be evicted after it was idle for this many times the longest recent reuse distance. In shuffled
/// epochs that distance is close to two epochs.
const IDLE_FACTOR: u64 = 4;

/// Idle limit per held block while no reuse distance is known yet, in requested blocks. A tier that holds less than
/// 1/256 of its data set is of no use anyway.
const FIRST_IDLE_FACTOR: u64 = 256;

/// Smallest idle limit, in requested blocks.
const MIN_IDLE_LIMIT: u64 = 256;

/// Reads of the same block count as one use while at most this many other blocks are requested. A block is often read
/// in pieces.
const BURST: u64 = 64;

/// The held and the pinned blocks of one cache, each with a value of type `V`.
///
/// Invariant: `bytes` is the sum of all weights. It never exceeds the `room` of the latest call.
#[derive(Debug)]
pub(crate) struct HeldBlocks<V> {
    /// Held blocks, least recently used first.
    blocks: LinkedHashMap<BlockId, HeldBlock<V>>,
    /// Pinned blocks, least recently used first. They are evicted only when no held block is left.
    pinned: LinkedHashMap<BlockId, HeldBlock<V>>,
    bytes: u64,
    /// Number of blocks requested so far.
    clock: u64,
    reuse: ReuseDistances,
}

/// A held or pinned block. `last_used` is the clock at its latest use.
#[derive(Debug)]
struct HeldBlock<V> {
    value: V,
    weight: u64,
    last_used: u64,
}

/// The longest recent reuse distances: how many blocks are requested between two uses of the same block.
#[derive(Debug, Default)]
struct ReuseDistances {
    /// Number of distances that were recorded in this round. A round has as many as there are held blocks.
    recorded: u64,
    /// The longest distance of this round, 0 if none was recorded.
    longest_so_far: u64,
    /// The longest distance of the previous round, 0 if there was none.
    longest_before: u64,
}

impl<V> HeldBlocks<V> {
    pub(crate) fn new() -> Self {
        Self {
            blocks: LinkedHashMap::new(),
            pinned: LinkedHashMap::new(),
            bytes: 0,
            clock: 0,
            reuse: ReuseDistances::default(),
        }
    }

    /// Returns the block's value and counts that as a use. Returns `None` if the block is neither held nor pinned.
    pub(crate) fn get(&mut self, id: &BlockId) -> Option<&V> {
        // Pinned blocks have no part in the reuse distances, because no idle limit applies to them.
        if self.pinned.to_back(id).is_some() {
            return self.pinned.back().map(|(_, held)| &held.value);
        }
        self.blocks.to_back(id)?;
        let len = self.blocks.len() as u64;
        let held = self.blocks.get_mut(id)?;
        // A reader returns soon to a small set of blocks. With `BURST` alone, its returns would never count as uses.
        if self.clock - held.last_used >= (len / 4).min(BURST) {
            self.clock += 1;
            let distance = self.clock - mem::replace(&mut held.last_used, self.clock);
            self.reuse.record(distance, len);
        }
        self.blocks.back().map(|(_, held)| &held.value)
    }

    /// Returns the block's value without counting a use. Returns `None` if the block is neither held nor pinned.
    pub(crate) fn peek(&self, id: &BlockId) -> Option<&V> {
        let held = self.blocks.get(id).or_else(|| self.pinned.get(id));
        held.map(|held| &held.value)
    }

    /// Counts the request of a block that is not held. Reports whether a block of `weight` bytes may be held, if all
    /// held blocks together may take `room` bytes: the free room and that of idle blocks must suffice.
    pub(crate) fn record_miss(&mut self, weight: u64, room: u64) -> bool {
        self.clock += 1;
        let idle_limit = self.idle_limit();
        let is_idle = |held: &&HeldBlock<V>| self.clock - held.last_used > idle_limit;
        // The blocks are ordered by their latest use, so the idle ones come first.
        let mut idle = self.blocks.values().take_while(is_idle);
        let mut bytes = self.bytes;
        while bytes.saturating_add(weight) > room {
            match idle.next() {
                Some(held) => bytes -= held.weight,
                None => return false,
            }
        }
        true
    }

    /// Holds a block that [`record_miss`](Self::record_miss) has admitted. Returns the blocks that were evicted for it.
    pub(crate) fn insert(
        &mut self,
        id: BlockId,
        weight: u64,
        value: V,
        room: u64,
    ) -> Vec<(BlockId, V)> {
        self.insert_into(id, weight, value, room, false)
    }

    /// Pins a block of at most `room` bytes. Returns the blocks that were evicted for it.
    pub(crate) fn pin(
        &mut self,
        id: BlockId,
        weight: u64,
        value: V,
        room: u64,
    ) -> Vec<(BlockId, V)> {
        self.insert_into(id, weight, value, room, true)
    }

    /// Adds the block to the pinned blocks if `pin` is set, else to the held ones. Returns the blocks that were evicted
    /// for it.
    fn insert_into(
        &mut self,
        id: BlockId,
        weight: u64,
        value: V,
        room: u64,
        pin: bool,
    ) -> Vec<(BlockId, V)> {
        // Evicted first, so that the blocks never exceed the room, not even for a moment.
        let evicted = self.evict_down_to(room.saturating_sub(weight));
        let last_used = self.clock;
        let held = HeldBlock {
            value,
            weight,
            last_used,
        };
        let blocks = match pin {
            true => &mut self.pinned,
            false => &mut self.blocks,
        };
        if let Some(before) = blocks.insert(id, held) {
            self.bytes -= before.weight;
        }
        self.bytes += weight;
        evicted
    }

    /// Evicts blocks until the others take at most `room` bytes, and returns them: the least recently used first,
    /// pinned ones last.
    pub(crate) fn evict_down_to(&mut self, room: u64) -> Vec<(BlockId, V)> {
        let mut evicted = Vec::new();
        while self.bytes > room
            && let Some((id, held)) = self.blocks.pop_front().or_else(|| self.pinned.pop_front())
        {
            self.bytes -= held.weight;
            evicted.push((id, held.value));
        }
        evicted
    }

    /// Reports whether the block is pinned.
    pub(crate) fn is_pinned(&self, id: &BlockId) -> bool {
        self.pinned.contains_key(id)
    }

    /// Makes a held block a pinned one, or the other way round. Does nothing if the block is neither.
    pub(crate) fn set_pinned(&mut self, id: &BlockId, pin: bool) {
        let (from, to) = match pin {
            true => (&mut self.blocks, &mut self.pinned),
            false => (&mut self.pinned, &mut self.blocks),
        };
        if let Some(mut held) = from.remove(id) {
            held.last_used = self.clock;
            to.insert(*id, held);
        }
    }

    /// Reports whether a block of `weight` bytes fits into `room` without the eviction of a pinned block.
    pub(crate) fn fits_beside_pinned(&self, weight: u64, room: u64) -> bool {
        let mut excess = self.bytes.saturating_add(weight).saturating_sub(room);
        let mut evictable = self.blocks.values();
        while excess > 0 {
            match evictable.next() {
                Some(held) => excess = excess.saturating_sub(held.weight),
                None => return false,
            }
        }
        true
    }

    /// Removes a block and returns its value.
    pub(crate) fn remove(&mut self, id: &BlockId) -> Option<V> {
        let held = self.blocks.remove(id).or_else(|| self.pinned.remove(id))?;
        self.bytes -= held.weight;
        Some(held.value)
    }

    /// Removes the blocks for which `keep` returns `false`.
    pub(crate) fn retain(&mut self, keep: impl Fn(&BlockId) -> bool) {
        let bytes = &mut self.bytes;
        for blocks in [&mut self.blocks, &mut self.pinned] {
            blocks.retain(|id, held| {
                let kept = keep(id);
                *bytes -= if kept { 0 } else { held.weight };
                kept
            });
        }
    }

    /// Returns all blocks with their weights, least recently used first, pinned ones last.
    pub(crate) fn iter(&self) -> impl Iterator<Item = (&BlockId, u64)> {
        let all = self.blocks.iter().chain(&self.pinned);
        all.map(|(id, held)| (id, held.weight))
    }

    /// Returns the total weight of all blocks in bytes.
    pub(crate) const fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Returns the number of held and pinned blocks.
    pub(crate) fn len(&self) -> usize {
        self.blocks.len() + self.pinned.len()
    }

    /// Returns the number of requests after which an unused block may be evicted.
    fn idle_limit(&self) -> u64 {
        match self.reuse.longest_before {
            0 => FIRST_IDLE_FACTOR * self.blocks.len() as u64,
            before => (IDLE_FACTOR * before.max(self.reuse.longest_so_far)).max(MIN_IDLE_LIMIT),
        }
    }
}

impl ReuseDistances {
    /// Records a reuse distance, and begins the next round after `round` distances. `round` is the number of held
    /// blocks.
    fn record(&mut self, distance: u64, round: u64) {
        // A reader that loops over the held blocks alone returns after so many on average. That says nothing about the
        // data set.
        if distance < round {
            return;
        }
        self.longest_so_far = self.longest_so_far.max(distance);
        self.recorded += 1;
        if self.recorded >= round {
            self.longest_before = mem::take(&mut self.longest_so_far);
            self.recorded = 0;
        }
    }
}

/// Splits a capacity between held blocks and the cache for all others.
///
/// Invariant: `held_part` is at least what held blocks take. It changes in steps, because resizing the cache costs more
/// than an insert.
#[derive(Debug)]
pub(crate) struct CapacitySplit {
    capacity: u64,
    step: u64,
    held_part: u64,
}

impl CapacitySplit {
    pub(crate) const fn new(capacity: u64) -> Self {
        Self {
            capacity,
            step: if capacity < 256 { 1 } else { capacity / 256 },
            held_part: 0,
        }
    }

    /// Sets the bytes that held blocks take or are about to take. Returns the capacity that the cache must be resized
    /// to, or `None` if it stays the same.
    pub(crate) fn set_held(&mut self, bytes: u64) -> Option<u64> {
        let enough = bytes.next_multiple_of(self.step).min(self.capacity);
        // One step too much is tolerated. Otherwise a block that comes and goes at the limit of a step would resize the
        // cache each time.
        if bytes <= self.held_part && self.held_part <= enough + self.step {
            return None;
        }
        self.held_part = enough;
        Some(self.capacity - enough)
    }
}

/// Returns the part of a capacity in bytes that held blocks must leave free. Blocks of other mounts use it, and blocks
/// that are still being read in pieces. `largest` is the weight of the largest block.
pub(crate) fn unheld_reserve(capacity: u64, largest: u64) -> u64 {
    let wanted = (capacity / 64).max(4 * largest).min(capacity / 2);
    // With less capacity than its largest block the cache would exceed it.
    let least = largest + capacity / 256 + 1;
    wanted.max(least).min(capacity)
}

#[cfg(test)]
mod tests {
    use millpond_proto::FileId;
    use proptest::prelude::*;

    use super::*;

    fn id(index: u64) -> BlockId {
        BlockId::new(FileId([1; 16]), index)
    }

    /// Requests blocks of weight 1 in this order, and holds those that are admitted to `room`. Returns the number of
    /// hits.
    fn read(hold: &mut HeldBlocks<u64>, room: u64, order: impl Iterator<Item = u64>) -> u64 {
        let mut hits = 0;
        for index in order {
            if let Some(value) = hold.get(&id(index)) {
                assert_eq!(*value, index);
                hits += 1;
            } else if hold.record_miss(1, room) {
                hold.insert(id(index), 1, index, room);
            }
            assert!(hold.bytes() <= room && hold.bytes() == hold.len() as u64);
        }
        hits
    }

    /// Returns the numbers below `count`, in an order that follows from `seed`.
    fn shuffled(count: u64, seed: u64) -> Vec<u64> {
        let mut order: Vec<u64> = (0..count).collect();
        order.sort_by_key(|n| {
            millpond_proto::checksum::crc32c(&(n * 31 + seed * 7919).to_le_bytes())
        });
        order
    }

    #[test]
    fn a_full_room_of_blocks_is_hit_in_every_epoch() {
        for room in [50, 250, 500, 750, 900] {
            let mut hold = HeldBlocks::new();
            assert_eq!(read(&mut hold, room, 0..1000), 0);
            for epoch in 1..20 {
                let order = shuffled(1000, epoch);
                assert_eq!(read(&mut hold, room, order.into_iter()), room);
            }
        }
    }

    #[test]
    fn reads_of_one_block_in_pieces_count_as_one_use() {
        let mut hold = HeldBlocks::new();
        for epoch in 0..6 {
            for eight in shuffled(1000, epoch).chunks(8) {
                // Eight readers take turns, and each reads a block of its own in 32 pieces.
                let misses: Vec<bool> = eight.iter().map(|n| hold.get(&id(*n)).is_none()).collect();
                for (n, miss) in eight.iter().zip(&misses) {
                    if *miss && hold.record_miss(1, 300) {
                        hold.insert(id(*n), 1, *n, 300);
                    }
                }
                for _ in 0..31 {
                    eight
                        .iter()
                        .for_each(|n| assert!(hold.get(&id(*n)).is_none_or(|v| v == n)));
                }
            }
        }
        assert_eq!(read(&mut hold, 300, shuffled(1000, 9).into_iter()), 300);
        // Another data set replaces this one as fast as without pieces.
        for epoch in 0..12 {
            read(
                &mut hold,
                300,
                shuffled(1000, epoch).into_iter().map(|n| n + 1000),
            );
        }
        assert_eq!(read(&mut hold, 300, 1000..2000), 300);
    }

    #[test]
    fn another_data_set_replaces_the_held_one_after_a_few_epochs() {
        let mut hold = HeldBlocks::new();
        for epoch in 0..5 {
            read(&mut hold, 250, shuffled(1000, epoch).into_iter());
        }
        let next = |epoch| shuffled(1000, epoch).into_iter().map(|n| n + 1000);
        for epoch in 0..12 {
            read(&mut hold, 250, next(epoch));
        }
        assert_eq!(read(&mut hold, 250, next(12)), 250);
    }

    #[test]
    fn a_data_set_that_fits_is_held_whole_even_after_new_versions() {
        let mut hold = HeldBlocks::new();
        for epoch in 0..5 {
            read(&mut hold, 1000, shuffled(600, epoch).into_iter());
        }
        assert_eq!(hold.len(), 600);
        // 300 of the 600 files get new versions. There is room for 700.
        let versions = |epoch| {
            let new = |n| if n < 300 { n + 10_000 } else { n };
            shuffled(600, epoch).into_iter().map(new)
        };
        for epoch in 0..20 {
            read(&mut hold, 700, versions(epoch));
        }
        assert_eq!(read(&mut hold, 700, versions(20)), 600);
    }

    #[test]
    fn pinned_blocks_are_evicted_only_for_pinned_blocks() {
        let mut hold = HeldBlocks::new();
        for index in 0..60 {
            assert!(hold.record_miss(1, 100));
            hold.insert(id(index), 1, index, 100);
        }
        let gone: Vec<u64> = (100..160)
            .flat_map(|index| hold.pin(id(index), 1, index, 100))
            .map(|(_, value)| value)
            .collect();
        assert_eq!(gone, (0..20).collect::<Vec<_>>());
        for epoch in 0..20 {
            read(
                &mut hold,
                100,
                shuffled(1000, epoch).into_iter().map(|n| n + 1000),
            );
        }
        assert!((100..160).all(|index| hold.get(&id(index)) == Some(&index)));
        let gone = hold.pin(id(500), 90, 500, 100);
        let pinned = gone.iter().filter(|(_, value)| (100..160).contains(value));
        assert_eq!(pinned.count(), 50, "the least recently used are evicted");
        assert!(hold.peek(&id(159)).is_some() && hold.peek(&id(100)).is_none());
        assert_eq!((hold.remove(&id(500)), hold.bytes()), (Some(500), 10));
    }

    #[test]
    fn the_cache_is_resized_in_steps() {
        let mut split = CapacitySplit::new(256_000);
        assert_eq!(split.set_held(1), Some(255_000));
        assert_eq!(split.set_held(1000), None);
        assert_eq!(split.set_held(1001), Some(254_000));
        assert_eq!(split.set_held(900), None, "less than one step");
        assert_eq!(split.set_held(0), Some(256_000));
        assert_eq!(split.set_held(256_000), Some(0));
    }

    proptest! {
        /// After any requests, inserts and removals, the same blocks are held as in a map.
        #[test]
        fn held_blocks_match_a_map_and_never_exceed_their_room(
            ops in proptest::collection::vec((0u64..30, 1u64..20, 0u8..8), 0..400),
            room in 0u64..100,
        ) {
            let mut hold = HeldBlocks::new();
            let mut model = std::collections::BTreeMap::new();
            for (index, weight, op) in ops {
                match op {
                    0 => prop_assert_eq!(hold.remove(&id(index)), model.remove(&index).map(|_| index)),
                    1 => {
                        for (gone, value) in hold.evict_down_to(room / 2) {
                            prop_assert_eq!(gone, id(value));
                            model.remove(&value);
                        }
                        prop_assert!(hold.bytes() <= room / 2);
                    }
                    _ => {
                        let held = hold.get(&id(index)).copied();
                        prop_assert_eq!(held, model.get(&index).map(|_| index));
                        if held.is_none() && hold.record_miss(weight, room) {
                            for (_, value) in hold.insert(id(index), weight, index, room) {
                                prop_assert!(model.remove(&value).is_some());
                            }
                            model.insert(index, weight);
                        }
                    }
                }
                prop_assert!(hold.bytes() <= room);
                prop_assert_eq!(hold.bytes(), model.values().sum::<u64>());
                prop_assert_eq!(hold.len(), model.len());
            }
        }

        #[test]
        fn the_cache_and_the_held_blocks_never_exceed_the_capacity(
            capacity in 0u64..10_000, taken in proptest::collection::vec(0u64..10_000, 0..50),
        ) {
            let mut split = CapacitySplit::new(capacity);
            let mut left = capacity;
            for bytes in taken {
                let bytes = bytes.min(capacity);
                left = split.set_held(bytes).unwrap_or(left);
                prop_assert!(left + bytes <= capacity);
                prop_assert!(capacity - left <= bytes + 3 * (capacity / 256).max(1));
            }
        }
    }
}
