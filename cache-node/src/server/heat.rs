//! Finds the blocks that are read so much that several of their owners should serve them.

use std::collections::HashMap;
use std::time::{Duration, Instant};

use millpond_proto::BlockId;
use parking_lot::Mutex;

/// Recent reads of each block, counted in reads of the whole block. Half of that is forgotten every four seconds.
///
/// Only the first owner of a block counts. It tells clients in its answers how many owners serve the block. The reads
/// from the other owners are estimated: each is assumed to serve as many as the first one.
#[derive(Debug, Default)]
pub struct Heat {
    table: Mutex<HeatTable>,
}

/// The tracked blocks.
#[derive(Debug, Default)]
struct HeatTable {
    blocks: HashMap<BlockId, BlockHeat>,
    /// Earliest time of the next search for blocks to forget. `None` if it may come at once.
    next_search: Option<Instant>,
}

/// The recent reads of one block. `reads` was correct at the time `at`.
#[derive(Debug, Clone, Copy)]
struct BlockHeat {
    reads: f64,
    at: Instant,
    /// Number of owners that serve the block.
    owners: u8,
}

/// Time after which half of the reads are forgotten.
const HALF_LIFE: Duration = Duration::from_secs(4);

/// Recent reads of the whole block at which a second owner serves it. Each further owner needs twice as many. Most
/// groups of clients that read a dataset in parallel, each block once, stay below this. Another copy would not help
/// them.
const HOT_READS: f64 = 32.0;

/// Largest number of owners that serve one block.
const MAX_OWNERS: u8 = 4;

/// Smallest cost of a request, as a number of bytes. Measured as CPU time of requests for 4 KiB and for 1 MiB.
const MIN_REQUEST_COST: u32 = 64 << 10;

/// Largest number of blocks that are tracked. Beyond it, blocks with few recent reads are forgotten.
const MAX_TRACKED: usize = 4096;

/// Time until the next search for blocks to forget, after one that has found few.
// Many clients that read many small files keep all tracked blocks in use. Without this pause, each read of another
// block would search the whole table.
const SEARCH_PAUSE: Duration = Duration::from_millis(500);

impl Heat {
    /// Counts a read of `len` bytes of `block`, which has `block_len` bytes. Returns the number of owners that should
    /// serve it.
    pub(crate) fn record_read(&self, block: BlockId, len: u32, block_len: u32, now: Instant) -> u8 {
        let mut table = self.table.lock();
        if !table.has_room_for(&block, now) {
            // All tracked blocks are in use. This one has to wait until others are read less.
            return 1;
        }
        let new = BlockHeat {
            reads: 0.0,
            at: now,
            owners: 1,
        };
        let heat = table.blocks.entry(block).or_insert(new);
        let read =
            f64::from(len.max(MIN_REQUEST_COST)) / f64::from(block_len.max(MIN_REQUEST_COST));
        heat.reads = heat.reads_at(now) + read;
        heat.at = now;
        // The other owners are assumed to serve as many reads as this one.
        let all_reads = heat.reads * f64::from(heat.owners);
        // The limit for fewer owners is much lower than the one for more. So the number does not change with every
        // read.
        if all_reads >= HOT_READS * f64::from(1_u32 << (heat.owners - 1))
            && heat.owners < MAX_OWNERS
        {
            heat.owners += 1;
        } else if heat.owners > 1
            && all_reads < HOT_READS / 4.0 * f64::from(1_u32 << (heat.owners - 2))
        {
            heat.owners -= 1;
        }
        // From now on this node serves its share among the new number of owners.
        heat.reads = all_reads / f64::from(heat.owners);
        heat.owners
    }

    /// Returns the tracked blocks, the most read ones first.
    pub(crate) fn hottest(&self, now: Instant) -> Vec<BlockId> {
        let table = self.table.lock();
        let mut known: Vec<_> = table
            .blocks
            .iter()
            .map(|(id, heat)| (heat.reads_at(now) * f64::from(heat.owners), *id))
            .collect();
        known.sort_unstable_by(|a, b| b.0.total_cmp(&a.0));
        known.into_iter().map(|(_, id)| id).collect()
    }
}

impl HeatTable {
    /// Reports whether `block` is tracked or can be. Forgets blocks with few recent reads if the table is full.
    fn has_room_for(&mut self, block: &BlockId, now: Instant) -> bool {
        if self.blocks.len() < MAX_TRACKED || self.blocks.contains_key(block) {
            return true;
        }
        if self.next_search.is_some_and(|next| now < next) {
            return false;
        }
        self.blocks.retain(|_, heat| heat.reads_at(now) >= 1.0);
        let few_found = self.blocks.len() > MAX_TRACKED / 2;
        self.next_search = few_found.then(|| now + SEARCH_PAUSE);
        self.blocks.len() < MAX_TRACKED
    }
}

impl BlockHeat {
    /// Returns the number of reads, without those that are forgotten by `now`.
    fn reads_at(&self, now: Instant) -> f64 {
        let age = now.saturating_duration_since(self.at);
        self.reads * (-age.div_duration_f64(HALF_LIFE)).exp2()
    }
}

#[cfg(test)]
mod tests {
    use millpond_proto::FileId;

    use super::*;

    const BLOCK: u32 = 4 << 20;

    fn block(n: u64) -> BlockId {
        BlockId::new(FileId([1; 16]), n)
    }

    /// Simulates `rate` reads per second of one whole block for `seconds`, and counts the share that its first owner
    /// serves. Returns the final number of owners.
    fn read(heat: &Heat, from: Instant, rate: u32, seconds: u32) -> u8 {
        let (mut owners, mut left) = (1, 0);
        for n in 0..rate * seconds {
            if left > 0 {
                left -= 1;
                continue;
            }
            let now = from + Duration::from_secs(1) * n / rate;
            owners = heat.record_read(block(0), BLOCK, BLOCK, now);
            left = owners - 1;
        }
        owners
    }

    #[test]
    fn a_block_that_is_read_much_gets_more_owners_until_it_is_read_less() {
        let (heat, start) = (Heat::default(), Instant::now());
        assert_eq!(read(&heat, start, 2, 60), 1, "few reads need one owner");
        let at = |seconds| start + Duration::from_secs(seconds);
        assert_eq!(read(&heat, at(100), 10, 20), 2);
        assert_eq!(read(&heat, at(200), 100, 10), MAX_OWNERS);
        let mut later = Vec::new();
        for turn in 0..12 {
            later.push(heat.record_read(block(0), BLOCK, BLOCK, at(210 + turn * 5)));
        }
        assert!(later.is_sorted_by(|a, b| a >= b), "{later:?}");
        assert_eq!(later[11], 1, "{later:?}");
    }

    #[test]
    fn reading_a_data_set_once_makes_no_block_hot() {
        let (heat, start) = (Heat::default(), Instant::now());
        for n in 0..10_000 {
            for client in 0..16 {
                let now = start + Duration::from_millis(n * 10 + client);
                assert_eq!(heat.record_read(block(n), BLOCK, BLOCK, now), 1);
            }
        }
        assert!(heat.table.lock().blocks.len() <= MAX_TRACKED);
    }

    #[test]
    fn a_full_table_is_not_searched_at_every_read() {
        let (heat, start) = (Heat::default(), Instant::now());
        let at = |ms| start + Duration::from_millis(ms);
        let read = |n, ms| heat.record_read(block(n), BLOCK, BLOCK, at(ms));
        for n in 0..MAX_TRACKED as u64 {
            read(n, 0);
            read(n, 0);
        }
        let is_tracked = |n| heat.table.lock().blocks.contains_key(&block(n));
        let (new, later) = (MAX_TRACKED as u64, 8000);
        read(new, 0);
        assert!(!is_tracked(new), "all others are in use");
        let next = heat.table.lock().next_search;
        read(new, 1);
        assert_eq!(heat.table.lock().next_search, next, "no other search yet");
        read(new, later);
        assert!(is_tracked(new), "the others are read no more");
        assert_eq!(heat.table.lock().next_search, None);
    }

    #[test]
    fn the_hottest_blocks_come_first() {
        let (heat, now) = (Heat::default(), Instant::now());
        for (n, reads) in [(0, 1), (1, 9), (2, 3)] {
            for _ in 0..reads {
                heat.record_read(block(n), BLOCK, BLOCK, now);
            }
        }
        assert_eq!(heat.hottest(now), [block(1), block(2), block(0)]);
    }

    #[test]
    fn small_reads_count_by_their_cost() {
        let (heat, start) = (Heat::default(), Instant::now());
        let reads = (0..10_000).map(|_| heat.record_read(block(0), 1, BLOCK, start));
        let first = reads.clone().position(|owners| owners > 1);
        assert_eq!(first, Some(64 * 32 - 1));
    }
}
