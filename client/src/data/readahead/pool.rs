//! The bytes that guesses may fetch before reads have paid for them.
//!
//! [`Pool::charge`] is the only function that lets a guess fetch anything. It gives out no byte that
//! a read has not earned, apart from those with which the pool begins, and is refilled.

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use tokio::time::Instant;

/// Time after which a pool has its first balance again.
pub(crate) const REFILL_INTERVAL: Duration = Duration::from_secs(600);

/// Most bytes that reads can add to the first balance.
const MAX_SURPLUS: u64 = 16 << 20;

#[derive(Debug)]
pub(crate) struct Pool {
    first_balance: u64,
    balance: AtomicU64,
    created: Instant,
    /// Seconds after `created` at which the next refill is due.
    refill_at: AtomicU64,
}

impl Pool {
    pub(crate) fn new(first_balance: u64) -> Self {
        Self {
            first_balance,
            balance: AtomicU64::new(first_balance),
            created: Instant::now(),
            refill_at: AtomicU64::new(REFILL_INTERVAL.as_secs()),
        }
    }

    /// Takes up to `bytes` from the `savings` of a plan, and then from the pool. Returns how many.
    pub(super) fn charge(&self, savings: &mut u64, bytes: u64) -> u64 {
        let from_savings = bytes.min(*savings);
        *savings -= from_savings;
        let lacking = bytes - from_savings;
        if lacking == 0 || self.balance() == 0 {
            return from_savings;
        }
        let take = |balance: u64| Some(balance.saturating_sub(lacking));
        let before = self.balance.try_update(Relaxed, Relaxed, take);
        from_savings + before.map_or(0, |before| before.min(lacking))
    }

    /// Pays for all `bytes` of a guess that has no plan. Returns false if it has paid for none.
    pub(crate) fn try_pay(&self, bytes: u64) -> bool {
        let paid = self.charge(&mut 0, bytes);
        if paid < bytes {
            self.earn(paid);
        }
        paid == bytes
    }

    /// Adds `bytes` that reads have earned, or that were paid for and then read.
    pub(crate) fn earn(&self, bytes: u64) {
        let most = self.first_balance + MAX_SURPLUS;
        // A full pool is not written to, which would take its cache line from other threads.
        let add = |it: u64| (it < most && bytes > 0).then(|| it.saturating_add(bytes).min(most));
        let _ = self.balance.try_update(Relaxed, Relaxed, add);
    }

    /// Returns the bytes that a guess would get now.
    pub(crate) fn balance(&self) -> u64 {
        let now = (Instant::now() - self.created).as_secs();
        let postpone = |due: u64| (due <= now).then(|| now + REFILL_INTERVAL.as_secs());
        if (self.refill_at.try_update(Relaxed, Relaxed, postpone)).is_ok() {
            self.balance.fetch_max(self.first_balance, Relaxed);
        }
        self.balance.load(Relaxed)
    }

    /// Reports whether reads have earned `bytes` that are not spent. A guess that asks this costs
    /// nothing while programs only look at attributes.
    pub(crate) fn has_earned(&self, bytes: u64) -> bool {
        self.balance() >= self.first_balance + bytes
    }
}
