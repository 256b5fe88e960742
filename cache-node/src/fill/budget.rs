//! Limits the memory that fills use at the same time.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::timeout;

/// A limit in bytes, from which callers reserve parts. The reserved bytes return when the permit is dropped.
///
/// Callers are served in order of arrival, so small requests cannot starve a large one.
#[derive(Debug, Clone)]
pub(super) struct FillBudget {
    /// One permit for each free byte.
    permits: Arc<Semaphore>,
    total: usize,
}

impl FillBudget {
    /// Creates a budget of `total` bytes.
    pub(super) fn new(total: u64) -> Self {
        let total = usize::try_from(total).unwrap_or(usize::MAX);
        // tokio panics if a semaphore gets more permits than this.
        let total = total.min(Semaphore::MAX_PERMITS);
        Self {
            permits: Arc::new(Semaphore::new(total)),
            total,
        }
    }

    /// Reserves `bytes` and returns their permit. Returns `None` if they are not free within `patience`. A request for
    /// more than the whole budget reserves all of it.
    ///
    /// # Cancel safety
    /// Safe. A cancelled call reserves nothing.
    pub(super) async fn reserve(
        &self,
        bytes: u32,
        patience: Duration,
    ) -> Option<OwnedSemaphorePermit> {
        // tokio's semaphore serves its waiters in order of arrival.
        let permit = Arc::clone(&self.permits).acquire_many_owned(self.wanted(bytes));
        timeout(patience, permit).await.ok()?.ok()
    }

    /// Does the same as [`reserve`](Self::reserve) if the bytes are free at once.
    pub(super) fn try_reserve(&self, bytes: u32) -> Option<OwnedSemaphorePermit> {
        let permits = Arc::clone(&self.permits);
        permits.try_acquire_many_owned(self.wanted(bytes)).ok()
    }

    /// Reports whether `bytes` are free.
    pub(super) fn has_room(&self, bytes: u32) -> bool {
        self.permits.available_permits() >= self.wanted(bytes) as usize
    }

    /// Returns the number of permits for `bytes`.
    fn wanted(&self, bytes: u32) -> u32 {
        bytes.min(u32::try_from(self.total).unwrap_or(u32::MAX))
    }

    /// Returns the number of reserved bytes.
    pub(super) fn used(&self) -> u64 {
        (self.total - self.permits.available_permits()) as u64
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn reservations_never_exceed_the_budget() {
        let budget = FillBudget::new(10);
        let first = budget.reserve(7, Duration::ZERO).await.unwrap();
        assert!(budget.reserve(4, Duration::from_millis(5)).await.is_none());
        assert_eq!(budget.used(), 7);
        drop(first);
        assert!(budget.reserve(10, Duration::ZERO).await.is_some());
    }

    #[tokio::test]
    async fn a_request_above_the_whole_budget_reserves_all_of_it() {
        let budget = FillBudget::new(10);
        let _all = budget.reserve(11, Duration::ZERO).await.unwrap();
        assert_eq!(budget.used(), 10);
    }
}
