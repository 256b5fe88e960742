//! The limits of a mount on bytes and requests per second.

use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore};
use tokio::time::{Instant, timeout_at};

use super::token_bucket::TokenBucket;

/// The options `ufs_bandwidth` and `ufs_requests` of a mount. `None` means no limit.
// Each process has a budget of its own. A common one would need an agreement before a byte is read.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Rates {
    /// Bytes per second of all reads and writes together, above 0.
    pub(crate) bytes: Option<u64>,
    /// Requests per second, above 0.
    pub(crate) requests: Option<u32>,
}

/// A token bucket with a queue, which serves callers in order of arrival.
#[derive(Debug)]
pub(super) struct RateBudget {
    bucket: Mutex<TokenBucket>,
    /// Held by the first caller in the queue.
    queue: Arc<Semaphore>,
    /// Signals that an unused amount came back.
    returned: Notify,
}

/// The exclusive right to take from a budget without debt.
#[derive(Debug)]
pub(super) struct BudgetTurn {
    budget: Arc<RateBudget>,
    _queue: OwnedSemaphorePermit,
}

impl RateBudget {
    /// Creates a full budget of `rate` units per second.
    pub(super) fn new(rate: f64, now: Instant) -> Arc<Self> {
        Arc::new(Self {
            bucket: Mutex::new(TokenBucket::new(rate, 1.0, now)),
            queue: Arc::new(Semaphore::new(1)),
            returned: Notify::new(),
        })
    }

    /// Waits in the queue, and then until a unit is available.
    ///
    /// # Cancel safety
    /// Dropping the future takes nothing.
    pub(super) async fn wait_turn(self: &Arc<Self>) -> BudgetTurn {
        let queue = Arc::clone(&self.queue).acquire_owned().await;
        let queue = queue.expect("the semaphore of the queue is never closed");
        loop {
            let due = self.bucket.lock().ready_at(Instant::now(), 1.0);
            let Some(due) = due else {
                break;
            };
            let _ = timeout_at(due, self.returned.notified()).await;
        }
        BudgetTurn {
            budget: Arc::clone(self),
            _queue: queue,
        }
    }
}

impl BudgetTurn {
    /// Takes `amount` from the budget. What is not spent comes back when the result is dropped.
    pub(super) fn charge(self, amount: u64) -> BudgetCharge {
        let budget = Arc::clone(&self.budget);
        budget.bucket.lock().take(Instant::now(), amount as f64);
        BudgetCharge {
            budget,
            unused: amount,
        }
    }
}

/// An amount that was taken from a budget.
#[derive(Debug)]
pub(super) struct BudgetCharge {
    budget: Arc<RateBudget>,
    unused: u64,
}

impl BudgetCharge {
    /// Uses `amount` of the charge. Returns the part of it that the charge does not cover.
    pub(super) fn spend(&mut self, amount: u64) -> u64 {
        let covered = amount.min(self.unused);
        self.unused -= covered;
        amount - covered
    }

    /// Returns the budget from which the charge was taken.
    pub(super) fn budget(&self) -> Arc<RateBudget> {
        Arc::clone(&self.budget)
    }
}

impl Drop for BudgetCharge {
    fn drop(&mut self) {
        if self.unused > 0 {
            self.budget.bucket.lock().give_back(self.unused as f64);
            self.budget.returned.notify_one();
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[tokio::test]
    async fn callers_are_served_at_the_rate() {
        let start = Instant::now();
        let budget = RateBudget::new(1000.0, start);
        // Each caller waits until the debt of the one before is paid.
        for n in 0..4 {
            let mut charge = budget.wait_turn().await.charge(200);
            assert_eq!(charge.spend(200), 0);
            assert!(start.elapsed() + BURST >= Duration::from_millis(200) * n);
        }
    }

    #[tokio::test]
    async fn unused_amounts_come_back_and_a_cancelled_wait_takes_nothing() {
        // At this rate it takes years to pay a debt that is not given back.
        let budget = RateBudget::new(0.001, Instant::now());
        let mut charge = budget.wait_turn().await.charge(60_000);
        assert_eq!(charge.spend(0), 0);
        {
            let mut gone = std::pin::pin!(budget.wait_turn());
            assert!(futures::poll!(gone.as_mut()).is_pending());
        }
        let mut waits = std::pin::pin!(budget.wait_turn());
        assert!(futures::poll!(waits.as_mut()).is_pending());
        drop(charge);
        drop(waits.await);
    }

    /// The burst of a bucket, and the resolution of timers.
    const BURST: Duration = Duration::from_millis(101);
}
