//! Admit, then hold: decides which blocks to keep of a dataset that is larger than the cache. Pure, without I/O.
//!
//! Training reads every sample once per epoch, in a new order each time. A cache that evicts old blocks for new ones
//! throws away what is read next. This one keeps the blocks that came first and refuses the others. It hits all of them
//! in every epoch, and Belady's MIN, the optimum, has no more hits.
//!
//! Held blocks are evicted when nobody reads them any more, because datasets are replaced and files get new versions.
//! [`idle`] has the rule.

mod idle;

use millpond_disk::Room;
use millpond_proto::BlockId;

use self::idle::IdleRule;
use crate::name_pages::is_name_page;
use crate::policy::Demand;
use crate::queue::BlockQueue;

/// The held and the pinned blocks of one cache, each with a value of type `V`.
///
/// Invariant: `bytes` is the sum of all weights. It never exceeds the `room` of the latest call.
#[derive(Debug)]
pub(crate) struct HeldBlocks<V> {
    /// Held blocks, least recently used first.
    blocks: BlockQueue<HeldBlock<V>>,
    /// Pinned blocks: pages of names, and then the least recently used first.
    /// They are evicted only when no held block is left.
    pinned: BlockQueue<HeldBlock<V>>,
    bytes: u64,
    /// The part of `bytes` that is pinned.
    pinned_bytes: u64,
    idle: IdleRule,
}

/// A held or pinned block. `last_used` is the clock at its latest use.
#[derive(Debug)]
struct HeldBlock<V> {
    value: V,
    weight: u64,
    last_used: u64,
}

impl<V> HeldBlocks<V> {
    pub(crate) fn new() -> Self {
        Self {
            blocks: BlockQueue::default(),
            pinned: BlockQueue::default(),
            bytes: 0,
            pinned_bytes: 0,
            idle: IdleRule::default(),
        }
    }

    /// Returns the block's value and counts that as a use. Returns `None` if the block is neither held nor pinned.
    pub(crate) fn get(&mut self, id: &BlockId) -> Option<&V> {
        if is_name_page(id) {
            return self.peek(id);
        }
        // Pinned blocks have no part in the reuse distances, because they are never idle.
        if let Some(pinned) = self.pinned.move_to_back(id) {
            return Some(&pinned.value);
        }
        let held = self.blocks.move_to_back(id)?;
        held.last_used = match held.last_used {
            IdleRule::NEVER => self.idle.tick(),
            last_used => self.idle.record_hit(last_used),
        };
        Some(&held.value)
    }

    /// Makes a block the most recently used one. Unlike a read, that says nothing about others.
    pub(crate) fn renew(&mut self, id: &BlockId) {
        if let Some(held) = self
            .blocks
            .move_to_back(id)
            .or_else(|| self.pinned.move_to_back(id))
        {
            held.last_used = self.idle.tick();
        }
    }

    /// Ends the pin or the hold of a block, and makes it the next to be evicted.
    pub(crate) fn release(&mut self, id: &BlockId) {
        self.set_pinned(id, false);
        if let Some(held) = self.blocks.move_to_front(id) {
            held.last_used = IdleRule::NEVER;
        }
    }

    /// Lets loaded blocks take the room of those that are not used from now on.
    pub(crate) const fn begin_load(&mut self) {
        self.idle.begin_load();
    }

    /// Returns the block's value without counting a use. Returns `None` if the block is neither held nor pinned.
    pub(crate) fn peek(&self, id: &BlockId) -> Option<&V> {
        let held = self.blocks.get(id).or_else(|| self.pinned.get(id));
        held.map(|held| &held.value)
    }

    /// Does the same as [`peek`](Self::peek) for a change of the value.
    pub(crate) fn peek_mut(&mut self, id: &BlockId) -> Option<&mut V> {
        let held = self.blocks.get_mut(id).or_else(|| self.pinned.get_mut(id));
        held.map(|held| &mut held.value)
    }

    /// Counts the request of a block that the cache lacks.
    pub(crate) fn record_miss(&mut self, id: &BlockId, demand: Demand) {
        if demand == Demand::Read && !self.blocks.is_empty() {
            self.idle.record_miss(id);
        }
    }

    /// Reports whether a block of `weight` bytes may be held, if all held blocks together may take
    /// `room` bytes: the free room and that of idle blocks must suffice.
    pub(crate) fn admits(&self, weight: u64, room: u64, demand: Demand) -> bool {
        let is_idle = |held: &&HeldBlock<V>| self.idle.is_idle(held.last_used, demand);
        // The blocks are ordered by their latest use, so the idle ones come first.
        let mut idle = self.blocks.iter().map(|(_, held)| held).take_while(is_idle);
        let mut bytes = self.bytes;
        while bytes.saturating_add(weight) > room {
            match idle.next() {
                Some(held) => bytes -= held.weight,
                None => return false,
            }
        }
        true
    }

    /// Holds a block that [`admits`](Self::admits) has admitted. Returns the blocks that were evicted for it.
    pub(crate) fn insert(
        &mut self,
        id: BlockId,
        weight: u64,
        value: V,
        room: u64,
    ) -> Vec<(BlockId, V)> {
        self.insert_into(id, weight, value, room, false)
    }

    /// Reports whether the block `id` of `weight` bytes may be pinned within `room`.
    pub(crate) fn admits_pin(&self, id: &BlockId, weight: u64, room: u64) -> bool {
        match is_name_page(id) {
            true => self.fits_beside_pinned(weight, room),
            false => weight <= room,
        }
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
        self.remove(&id);
        // Evicted first, so that the blocks never exceed the room, not even for a moment.
        let evicted = self.evict_down_to(room.saturating_sub(weight));
        let last_used = self.idle.tick();
        let held = HeldBlock {
            value,
            weight,
            last_used,
        };
        let blocks = match pin {
            true => &mut self.pinned,
            false => &mut self.blocks,
        };
        blocks.push_back(id, held);
        if is_name_page(&id) {
            blocks.move_to_front(&id);
        }
        self.pinned_bytes += if pin { weight } else { 0 };
        self.bytes += weight;
        evicted
    }

    /// Evicts blocks until the others take at most `room` bytes, and returns them: the least recently used first,
    /// pinned ones last.
    pub(crate) fn evict_down_to(&mut self, room: u64) -> Vec<(BlockId, V)> {
        let mut evicted = Vec::new();
        while self.bytes > room
            && let Some(id) = self.blocks.front().or_else(|| self.pinned.front())
        {
            evicted.extend(self.remove(&id).map(|value| (id, value)));
        }
        evicted
    }

    /// Evicts idle blocks until `bytes` are free or none is left, and returns them.
    pub(crate) fn evict_idle(&mut self, bytes: u64, demand: Demand) -> Vec<(BlockId, V)> {
        let mut freed = 0;
        for (_, held) in self.blocks.iter() {
            if freed >= bytes || !self.idle.is_idle(held.last_used, demand) {
                break;
            }
            freed += held.weight;
        }
        self.evict_down_to(self.bytes - freed)
    }

    /// Evicts blocks until all take at most `room` bytes or are pinned, and returns them.
    pub(crate) fn evict_unpinned_down_to(&mut self, room: u64) -> Vec<(BlockId, V)> {
        self.evict_down_to(room.max(self.pinned_bytes))
    }

    /// Reports whether the block is pinned.
    pub(crate) fn is_pinned(&self, id: &BlockId) -> bool {
        self.pinned.get(id).is_some()
    }

    /// Makes a held block a pinned one, or the other way round. Does nothing if the block is neither.
    pub(crate) fn set_pinned(&mut self, id: &BlockId, pin: bool) {
        let from = if pin { &self.blocks } else { &self.pinned };
        if let Some(weight) = from.get(id).map(|held| held.weight)
            && let Some(value) = self.remove(id)
        {
            self.insert_into(*id, weight, value, u64::MAX, pin);
        }
    }

    /// Reports whether a block of `weight` bytes fits into `room` without the eviction of a pinned block.
    pub(crate) fn fits_beside_pinned(&self, weight: u64, room: u64) -> bool {
        self.pinned_bytes.saturating_add(weight) <= room
    }

    /// Removes a block and returns its value.
    pub(crate) fn remove(&mut self, id: &BlockId) -> Option<V> {
        let held = self.blocks.remove(id).or_else(|| {
            self.pinned
                .remove(id)
                .inspect(|held| self.pinned_bytes -= held.weight)
        })?;
        self.bytes -= held.weight;
        Some(held.value)
    }

    /// Removes the blocks for which `keep` returns `false`.
    pub(crate) fn retain(&mut self, keep: impl Fn(&BlockId) -> bool) {
        for id in Vec::from_iter(self.ids().filter(|id| !keep(id))) {
            self.remove(&id);
        }
    }

    /// Returns all blocks, in no order.
    pub(crate) fn ids(&self) -> impl Iterator<Item = BlockId> {
        self.blocks.ids().chain(self.pinned.ids())
    }

    /// Returns all blocks with their weights, least recently used first, pinned ones last.
    pub(crate) fn iter(&self) -> impl Iterator<Item = (&BlockId, u64)> {
        let all = self.blocks.iter().chain(self.pinned.iter());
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

    /// Returns the weight and the number of the pinned blocks.
    pub(crate) fn pinned(&self) -> Room {
        Room {
            bytes: self.pinned_bytes,
            files: self.pinned.len() as u64,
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

    /// Returns the most of `capacity` that the steps leave to neither part.
    pub(crate) const fn slack(capacity: u64) -> u64 {
        capacity / 128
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
    use rand::SeedableRng;
    use rand::rngs::StdRng;
    use rand::seq::SliceRandom;

    use super::*;

    fn id(index: u64) -> BlockId {
        BlockId::new(FileId([1; 16]), index)
    }

    /// Holds a missed block of weight 1 if it is admitted.
    fn offer(hold: &mut HeldBlocks<u64>, index: u64, room: u64, demand: Demand) {
        hold.record_miss(&id(index), demand);
        if hold.admits(1, room, demand) {
            hold.insert(id(index), 1, index, room);
        }
    }

    /// Requests blocks of weight 1 in this order, and holds those that are admitted to `room`. Returns the number of
    /// hits.
    fn read(hold: &mut HeldBlocks<u64>, room: u64, order: impl Iterator<Item = u64>) -> u64 {
        let mut hits = 0;
        for index in order {
            if let Some(value) = hold.get(&id(index)) {
                assert_eq!(*value, index);
                hits += 1;
            } else {
                offer(hold, index, room, Demand::Read);
            }
            assert!(hold.bytes() <= room && hold.bytes() == hold.len() as u64);
        }
        hits
    }

    /// Returns the numbers below `count`, in an order that follows from `seed`.
    fn shuffled(count: u64, seed: u64) -> Vec<u64> {
        let mut order: Vec<u64> = (0..count).collect();
        order.shuffle(&mut StdRng::seed_from_u64(seed));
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
        for index in (0..6).flat_map(|_| 0..1000) {
            if read(&mut hold, 300, index..=index) == 0 && index >= 300 {
                (0..3).for_each(|_| offer(&mut hold, index, 300, Demand::Continuation));
            }
        }
        assert_eq!(read(&mut hold, 300, 0..300), 300);
    }

    #[test]
    fn another_data_set_of_any_size_replaces_the_held_one_within_three_epochs() {
        for (old_epochs, new) in [(1, 8), (5, 80), (1, 250), (5, 1000), (2, 30_000)] {
            let mut hold = HeldBlocks::new();
            read(
                &mut hold,
                250,
                (0..old_epochs).flat_map(|epoch| shuffled(1000, epoch)),
            );
            let next = |epoch| shuffled(new, epoch).into_iter().map(|n| n + 1000);
            read(&mut hold, 250, (0..3).flat_map(next));
            assert_eq!(read(&mut hold, 250, next(3)), new.min(250), "{new} blocks");
        }
    }

    #[test]
    fn two_jobs_with_their_own_orders_keep_their_hits() {
        let mut hold = HeldBlocks::new();
        read(&mut hold, 500, 0..1000);
        let job = |seed| (seed..seed + 10).flat_map(|epoch| shuffled(1000, epoch));
        let both = job(0).zip(job(100)).flat_map(<[u64; 2]>::from);
        let hits = read(&mut hold, 500, both);
        assert!(hits >= 9500, "{hits} of 10000");
    }

    #[test]
    fn a_load_takes_the_room_of_unread_blocks_only() {
        let mut hold = HeldBlocks::new();
        read(&mut hold, 400, 0..400);
        hold.begin_load();
        for n in 0..1000 {
            offer(&mut hold, 1000 + n, 400, Demand::Load);
            assert!(hold.get(&id(300 + n % 100)).is_some());
        }
        assert_eq!(read(&mut hold, 400, 1000..1300), 300);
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
            assert!(hold.admits(1, 100, Demand::Read));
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
                        if held.is_none() && hold.admits(weight, room, Demand::Read) {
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
