//! The account of one plan. All that the plan fetches or fills ahead is paid for here.
//!
//! The plan has savings of its own, so that a window can double although the [pool](super::pool) is empty.

use std::ops::Range;
use std::sync::Arc;

use rangemap::RangeSet;

use super::record::DirectoryRecord;
use crate::pieces::TRANSFER;

/// Most bytes that a plan saves. Beyond them, no window has to grow.
const MAX_SAVINGS: u64 = 1 << 30;

/// Most ranges whose reader is awaited. Beyond them, the first ones count as wasted.
const MAX_RANGES: usize = 4096;

#[derive(Debug)]
pub(super) struct Ledger {
    pub(super) record: Arc<DirectoryRecord>,
    /// The bytes of the plan that were paid for and not read.
    unread: RangeSet<u64>,
    /// Bytes that reads have earned and guesses have not spent.
    savings: u64,
    /// The savings that stay here. The others go to the pool.
    kept_savings: u64,
}

impl Ledger {
    pub(super) fn new(record: Arc<DirectoryRecord>) -> Self {
        Self {
            record,
            unread: RangeSet::new(),
            savings: 0,
            kept_savings: TRANSFER,
        }
    }

    /// Records a read of `bytes`. Returns true if the first of them was paid for.
    pub(super) fn note_read(&mut self, bytes: &Range<u64>) -> bool {
        let is_foreseen = self.unread.contains(&bytes.start);
        self.savings += len(bytes) + self.write_off(bytes);
        if self.savings > 2 * self.kept_savings {
            self.record.pool.earn(self.savings - self.kept_savings);
            self.savings = self.kept_savings;
        }
        is_foreseen
    }

    /// Keeps enough of the savings for the next window of a stream that has `len` bytes.
    pub(super) fn save_for(&mut self, len: u64) {
        self.kept_savings = self.kept_savings.max(len.min(MAX_SAVINGS));
    }

    /// Returns the bytes that a guess would get now.
    pub(super) fn funds(&self) -> u64 {
        self.savings + self.record.pool.balance()
    }

    /// Returns the position up to which `range` could be paid for now.
    pub(super) fn affordable_end(&self, range: &Range<u64>) -> u64 {
        match len(range) <= self.savings {
            true => range.end,
            false => self.end_for(range, self.funds()),
        }
    }

    /// Pays for as much of `range` as it can, and passes that to `fetch`. Returns the position at
    /// which `fetch` has stopped. The bytes beyond it cost nothing.
    pub(super) fn pay(&mut self, range: Range<u64>, fetch: impl FnOnce(Range<u64>) -> u64) -> u64 {
        let cost = self.cost(&range);
        let paid = self.record.pool.charge(&mut self.savings, cost);
        let offered = range.start..self.end_for(&range, paid);
        let reached = match offered.is_empty() {
            true => range.start,
            false => fetch(offered),
        };
        let fetched = range.start..reached;
        let change = paid.checked_sub(self.cost(&fetched));
        self.savings += change.expect("a guess fetches only what is paid for");
        if !fetched.is_empty() {
            self.unread.insert(fetched);
        }
        if self.unread.len() > MAX_RANGES
            && let Some(first) = self.unread.first().cloned()
        {
            self.unread.remove(first);
        }
        reached
    }

    /// Pays for all of `range`. Returns false if it has paid for none of it.
    pub(super) fn try_pay(&mut self, range: Range<u64>) -> bool {
        let end = range.end;
        self.pay(range, |it| if it.end == end { end } else { it.start }) == end
    }

    /// Reports whether at most `limit` bytes behind `start` are unread once `range` is paid for.
    pub(super) fn stays_within(&self, range: &Range<u64>, start: u64, limit: u64) -> bool {
        let unread = self.unread.overlapping(start..u64::MAX).map(len);
        let cost = self.cost(range);
        limit > 0 && (cost == 0 || unread.sum::<u64>() + cost <= limit)
    }

    /// Stops waiting for the reader of `range`, so that fetching it again costs again. Returns the
    /// bytes of it that were paid for.
    pub(super) fn write_off(&mut self, range: &Range<u64>) -> u64 {
        let overlap = |it: &Range<u64>| it.end.min(range.end) - it.start.max(range.start);
        let paid = self.unread.overlapping(range).map(overlap).sum();
        if paid > 0 {
            self.unread.remove(range.clone());
        }
        paid
    }

    /// Gives the savings to the pool, because the reader may be done.
    pub(super) fn pay_out_savings(&mut self) {
        self.record.pool.earn(std::mem::take(&mut self.savings));
    }

    /// Returns the bytes of `range` that are not paid for.
    fn cost(&self, range: &Range<u64>) -> u64 {
        self.unread.gaps(range).map(|gap| len(&gap)).sum()
    }

    /// Returns the position up to which `funds` pay for `range`.
    fn end_for(&self, range: &Range<u64>, mut funds: u64) -> u64 {
        for gap in self.unread.gaps(range) {
            match funds.checked_sub(len(&gap)) {
                Some(left) => funds = left,
                None => return gap.start + funds,
            }
        }
        range.end
    }
}

const fn len(range: &Range<u64>) -> u64 {
    range.end.saturating_sub(range.start)
}
