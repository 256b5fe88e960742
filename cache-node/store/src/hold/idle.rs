//! Decides which held blocks nobody reads any more. Pure: time is a count of requests.
//!
//! In any order of reading, a whole epoch lies between the first and the third request of a block.
//! So a block that is missed three times shows that its dataset includes no block that was unused
//! meanwhile. A load says the same of the time since its start. These blocks are idle, unless
//! readers have just returned to others of their age: a slower job may still be on its way to them.

use hashlink::LinkedHashMap;
use millpond_proto::BlockId;
use millpond_proto::checksum::crc32c;

use crate::policy::Demand;

/// Number of samples of the missed blocks. Each takes a quarter as many as the one before, and so
/// looks four times as far back: the last one 33 million misses.
const SAMPLES: usize = 8;
/// Most blocks in a sample.
const MAX_SAMPLE_LEN: usize = 2048;

/// The recent requests of one cache.
#[derive(Debug, Default)]
pub(super) struct IdleRule {
    clock: u64,
    /// The times of the last two misses of blocks, the earlier first; 0 for none.
    missed: [LinkedHashMap<BlockId, [u64; 2]>; SAMPLES],
    /// The latest time since which a dataset was read completely.
    epoch_start: u64,
    load_start: u64,
    /// The hits after which none had a longer reuse distance, oldest first.
    longest_reuses: Vec<Reuse>,
}

/// A hit at the time `at`, of a block that was unused for `distance`.
#[derive(Debug, Clone, Copy)]
struct Reuse {
    at: u64,
    distance: u64,
}

impl IdleRule {
    /// The time of the last use for a block that is idle in any case.
    pub(super) const NEVER: u64 = 0;

    /// Advances the time, and returns it.
    pub(super) const fn tick(&mut self) -> u64 {
        self.clock += 1;
        self.clock
    }

    /// Counts the hit of a block, and returns the time.
    pub(super) fn record_hit(&mut self, last_used: u64) -> u64 {
        let at = self.tick();
        let mut distance = at - last_used;
        // Similar distances share an entry, which keeps the list short.
        let similar = distance + distance / 32;
        while let Some(earlier) = self.longest_reuses.pop_if(|it| it.distance <= similar) {
            distance = distance.max(earlier.distance);
        }
        self.longest_reuses.push(Reuse { at, distance });
        at
    }

    /// Counts the miss of a block.
    pub(super) fn record_miss(&mut self, id: &BlockId) {
        let now = self.tick();
        let hash = crc32c(&id.file.0) ^ crc32c(&id.index.to_le_bytes());
        let sample = &mut self.missed[(hash.trailing_zeros() as usize / 2).min(SAMPLES - 1)];
        let [first, second] = sample.remove(id).unwrap_or_default();
        sample.insert(*id, [second, now]);
        if sample.len() > MAX_SAMPLE_LEN {
            sample.pop_front();
        }
        self.epoch_start = self.epoch_start.max(first);
    }

    /// Records the start of a load.
    pub(super) const fn begin_load(&mut self) {
        self.load_start = self.tick();
    }

    /// Reports whether a block gives way to one that comes by `demand`.
    pub(super) fn is_idle(&self, last_used: u64, demand: Demand) -> bool {
        let since = match demand {
            Demand::Load => self.load_start,
            Demand::Read | Demand::Continuation => self.epoch_start,
        };
        let first = self
            .longest_reuses
            .partition_point(|reuse| reuse.at < since);
        let longest = self
            .longest_reuses
            .get(first)
            .map_or(0, |reuse| reuse.distance);
        last_used == Self::NEVER
            || last_used < since && self.clock - last_used > longest + longest / 8
    }
}
