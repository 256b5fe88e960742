//! Counts the blocks that clients peek at and that this node does not have, and what their
//! fills may cost.

use std::collections::HashMap;
use std::ops::Range;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

use millpond_proto::BlockId;
use parking_lot::Mutex;

/// The number of failed peeks of each recently requested block.
///
/// Old blocks are forgotten. So scattered reads all over a large file never make the node fill its blocks.
#[derive(Debug, Default)]
pub struct PeekMisses {
    generations: Mutex<Generations>,
    /// Bytes that a full node has filled for peeks, and that peeks have not yet paid for.
    debt: AtomicU64,
}

/// Two tables. When the newer one is full, it replaces the older one.
#[derive(Debug, Default)]
struct Generations {
    newer: HashMap<BlockId, BlockMisses>,
    older: HashMap<BlockId, BlockMisses>,
}

#[derive(Debug, Default)]
struct BlockMisses {
    count: u8,
    /// The bytes of the latest peeks, as long as each lay next to those before it.
    run: Range<u32>,
}

/// Largest number of blocks in each table.
const TABLE_SIZE: usize = 16 << 10;

/// Number of failed peeks at which a block is filled. Further requests for it are likely.
const FILL_AFTER: u8 = 3;

impl PeekMisses {
    /// Counts a failed peek of `range` in `block`. Returns `true` if the block is worth filling now; the count then
    /// starts again. Adjacent ranges count once, because a long read arrives in several requests.
    /// But it is enough that they add up to `enough` bytes.
    pub(crate) fn record_miss(&self, block: BlockId, range: Range<u32>, enough: u32) -> bool {
        let mut tables = self.generations.lock();
        // Removed from either table and inserted into the newer one, so that a block that is asked for again keeps its
        // count for longer.
        let before = tables
            .newer
            .remove(&block)
            .or_else(|| tables.older.remove(&block));
        let BlockMisses { count, run } = before.unwrap_or_default();
        let misses = match count > 0 && (range.start == run.end || range.end == run.start) {
            true => BlockMisses {
                count,
                run: run.start.min(range.start)..run.end.max(range.end),
            },
            false => BlockMisses {
                count: count + 1,
                run: range,
            },
        };
        let is_long_run = misses.count == count && misses.run.end - misses.run.start >= enough;
        if misses.count >= FILL_AFTER || is_long_run {
            return true;
        }
        if tables.newer.len() >= TABLE_SIZE {
            tables.older = std::mem::take(&mut tables.newer);
        }
        tables.newer.insert(block, misses);
        false
    }

    /// Counts a peek of `len` bytes. A full node may cost the store one and a half times what is peeked
    /// at. A miss takes two thirds of that itself, and the rest pays for fills.
    pub(crate) fn earn(&self, len: u32, is_hit: bool) {
        let earned = u64::from(len) * if is_hit { 3 } else { 1 } / 2;
        let less = |debt: u64| (debt > 0).then(|| debt.saturating_sub(earned));
        let _ = self.debt.try_update(Relaxed, Relaxed, less);
    }

    /// Pays for the fill of a block of `len` bytes that evicts others. Returns `false` while half
    /// as many bytes of earlier fills are unpaid.
    pub(crate) fn try_pay(&self, len: u32) -> bool {
        let more = |debt: u64| (debt <= u64::from(len / 2)).then(|| debt + u64::from(len));
        self.debt.try_update(Relaxed, Relaxed, more).is_ok()
    }
}

#[cfg(test)]
mod tests {
    use millpond_proto::FileId;

    use super::*;

    #[test]
    fn a_block_is_filled_after_three_peeks_and_the_tables_are_bounded() {
        let misses = PeekMisses::default();
        let block = |n| BlockId::new(FileId([1; 16]), n);
        assert!(!misses.record_miss(block(0), 0..10, 100));
        assert!(!misses.record_miss(block(0), 0..10, 100));
        assert!(misses.record_miss(block(0), 0..10, 100));
        assert!(
            !misses.record_miss(block(0), 0..10, 100),
            "the count starts again"
        );
        for n in 1..100_000 {
            assert!(!misses.record_miss(block(n), 0..10, 100));
        }
        let tables = misses.generations.lock();
        assert!(tables.newer.len() <= TABLE_SIZE && tables.older.len() <= TABLE_SIZE);
    }

    #[test]
    fn the_requests_of_one_long_read_are_one_miss() {
        let misses = PeekMisses::default();
        let miss = |range| misses.record_miss(BlockId::new(FileId([1; 16]), 0), range, 100);
        let requests = [10..20, 20..30, 0..10, 30..40, 70..80, 80..90];
        assert!(!requests.into_iter().any(miss));
        assert!(miss(50..60));
    }

    #[test]
    fn adjacent_reads_that_add_up_to_enough_have_their_block_filled() {
        let misses = PeekMisses::default();
        let miss = |range| misses.record_miss(BlockId::new(FileId([1; 16]), 0), range, 100);
        assert_eq!([0..40, 40..80, 80..120].map(miss), [false, false, true]);
    }

    #[test]
    fn a_full_node_fills_half_as_much_as_peeks_miss() {
        let misses = PeekMisses::default();
        let peek_and_fill = |_: &u32| {
            misses.earn(64 << 10, false);
            misses.try_pay(4 << 20)
        };
        let fills = (0..12_800).filter(peek_and_fill).count();
        assert_eq!(fills, 100 + 1);
    }
}
