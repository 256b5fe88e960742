//! The account of one plan. All that the plan fetches or fills ahead is paid for here.
//!
//! The plan spends its own savings first, so that a window can always double. Then it borrows from
//! the [record](super::record) of its directory if the guess may, or else spends the credit there.

use std::ops::Range;
use std::sync::Arc;

use rangemap::RangeSet;

use super::record::{DirectoryRecord, LoanKind};
use crate::pieces::TRANSFER;

/// Most bytes that a plan saves. Beyond them, no window has to grow.
const MAX_SAVINGS: u64 = 1 << 30;

/// Most ranges whose reader is awaited. Beyond them, the first ones count as wasted.
const MAX_RANGES: usize = 4096;

#[derive(Debug)]
pub(super) struct Ledger {
    pub(super) record: Arc<DirectoryRecord>,
    /// The size of the client's memory tier, which limits the loans of streams.
    memory: u64,
    /// The bytes of the plan that were paid for and not read.
    unread: RangeSet<u64>,
    /// Bytes that reads have earned and guesses have not spent.
    savings: u64,
    /// The savings that stay here. The others go to the directory.
    kept_savings: u64,
    loan_kind: LoanKind,
    borrowed: u64,
}

impl Ledger {
    pub(super) fn new(record: Arc<DirectoryRecord>, memory: u64) -> Self {
        Self {
            record,
            memory,
            unread: RangeSet::new(),
            savings: 0,
            kept_savings: TRANSFER,
            loan_kind: LoanKind::Stream,
            borrowed: 0,
        }
    }

    /// Records a read of `bytes`. Returns true if the first of them was paid for.
    pub(super) fn note_read(&mut self, bytes: &Range<u64>) -> bool {
        let is_foreseen = self.unread.contains(&bytes.start);
        self.savings += len(bytes) + self.remove(bytes);
        if self.savings > 2 * self.kept_savings {
            self.pay_out(self.savings - self.kept_savings);
        }
        is_foreseen
    }

    /// Keeps enough of the savings for the next window of a stream that has `len` bytes.
    pub(super) fn save_for(&mut self, len: u64) {
        self.kept_savings = self.kept_savings.max(len.min(MAX_SAVINGS));
    }

    /// Returns the bytes that a guess can spend.
    pub(super) fn funds(&self, may_borrow: bool) -> u64 {
        self.savings + self.lendable(may_borrow) + self.record.credit()
    }

    /// Returns the position up to which `range` can be paid for.
    pub(super) fn affordable_end(&self, range: &Range<u64>, may_borrow: bool) -> u64 {
        if len(range) <= self.savings {
            return range.end;
        }
        let mut funds = self.funds(may_borrow);
        for gap in self.unread.gaps(range) {
            match funds.checked_sub(len(&gap)) {
                Some(left) => funds = left,
                None => return gap.start + funds,
            }
        }
        range.end
    }

    /// Pays for the bytes of `range` that are not paid for yet.
    pub(super) fn pay(&mut self, range: Range<u64>, may_borrow: bool) {
        if range.is_empty() {
            return;
        }
        let cost: u64 = self.unread.gaps(&range).map(|gap| len(&gap)).sum();
        self.unread.insert(range);
        if self.unread.len() > MAX_RANGES
            && let Some(first) = self.unread.first().cloned()
        {
            self.unread.remove(first);
        }
        let lacking = cost.saturating_sub(self.savings);
        self.savings = self.savings.saturating_sub(cost);
        if lacking > 0 {
            let loan = lacking.min(self.lendable(may_borrow));
            self.record.lend(self.loan_kind, loan);
            self.borrowed += loan;
            self.record.spend(lacking - loan);
        }
    }

    /// Gives up `range`, which was evicted or cancelled. Fetching it again costs again.
    pub(super) fn write_off(&mut self, range: &Range<u64>) {
        self.remove(range);
    }

    /// Reports whether the directory gives a loan of this `kind`.
    pub(super) fn can_borrow_for(&self, kind: LoanKind) -> bool {
        self.record.lendable(kind, self.memory) > 0
    }

    /// Makes the present and further loans of this `kind`.
    pub(super) fn borrow_for(&mut self, kind: LoanKind) {
        self.record.take_back(self.loan_kind, self.borrowed);
        self.record.lend(kind, self.borrowed);
        self.loan_kind = kind;
    }

    /// Gives up the savings, because a reader has come to the end of its file, which may stay open.
    pub(super) fn pay_out_savings(&mut self) {
        self.pay_out(self.savings);
    }

    /// Settles with the directory, because the last handle is closed.
    pub(super) fn close(&mut self) {
        self.pay_out_savings();
        if self.borrowed > 0 {
            self.record.note_wrong_start(self.loan_kind, self.borrowed);
        }
    }

    /// Takes up the loan again that was left at [`close`](Self::close).
    pub(super) fn reopen(&self) {
        self.record.reopen_loan(self.loan_kind, self.borrowed);
    }

    /// Returns a ledger for the same directory, without entries.
    pub(super) fn blank(&self) -> Self {
        Self::new(Arc::clone(&self.record), self.memory)
    }

    fn lendable(&self, may_borrow: bool) -> u64 {
        match may_borrow {
            true => self.record.lendable(self.loan_kind, self.memory),
            false => 0,
        }
    }

    /// Gives `bytes` of the savings to the directory, first for the loan.
    fn pay_out(&mut self, bytes: u64) {
        let repaid = bytes.min(self.borrowed);
        self.savings -= bytes;
        self.borrowed -= repaid;
        if repaid > 0 {
            self.record.repay(self.loan_kind, repaid);
        }
        self.record.earn(bytes - repaid);
    }

    /// Takes `range` off the unread bytes, and returns how many of them it had.
    fn remove(&mut self, range: &Range<u64>) -> u64 {
        let overlap = |it: &Range<u64>| it.end.min(range.end) - it.start.max(range.start);
        let removed = self.unread.overlapping(range).map(overlap).sum();
        if removed > 0 {
            self.unread.remove(range.clone());
        }
        removed
    }
}

const fn len(range: &Range<u64>) -> u64 {
    range.end.saturating_sub(range.start)
}
