//! Coalesces equal requests: callers with the same key share one. The request runs only while somebody waits for it.

use std::collections::HashMap;
use std::hash::Hash;
use std::sync::Arc;

use futures::FutureExt as _;
use futures::future::{BoxFuture, Shared, WeakShared};
use parking_lot::Mutex;

/// Smallest number of entries at which abandoned requests are removed from the table.
const MIN_SWEEP_AT: usize = 1024;

/// A running request that several callers can await.
type CoalescedRequest<V> = Shared<BoxFuture<'static, V>>;

/// The running requests by key.
pub(super) struct RequestCoalescer<K, V: Clone> {
    running: Mutex<RunningRequests<K, V>>,
}

/// The table of running requests, and of some that were abandoned.
struct RunningRequests<K, V: Clone> {
    by_key: HashMap<K, WeakShared<BoxFuture<'static, V>>>,
    /// Number of entries at which abandoned requests are removed.
    sweep_at: usize,
}

impl<K, V> RequestCoalescer<K, V>
where
    K: Hash + Eq + Clone + Send + Sync + 'static,
    V: Clone + Send + Sync + 'static,
{
    pub(super) fn new() -> Arc<Self> {
        Arc::new(Self {
            running: Mutex::new(RunningRequests {
                by_key: HashMap::new(),
                sweep_at: MIN_SWEEP_AT,
            }),
        })
    }

    /// Returns the running request with this key, or starts the one that `make` returns.
    pub(super) fn join<F>(self: &Arc<Self>, key: K, make: impl FnOnce() -> F) -> CoalescedRequest<V>
    where
        F: Future<Output = V> + Send + 'static,
    {
        let mut running = self.running.lock();
        if let Some(request) = running.by_key.get(&key).and_then(WeakShared::upgrade) {
            return request;
        }
        running.drop_abandoned();
        let (requests, own_key, work) = (Arc::clone(self), key.clone(), make());
        let request = async move {
            let answer = work.await;
            // This cannot remove a newer request: none starts while this one has callers, and without callers it does
            // not run.
            requests.running.lock().by_key.remove(&own_key);
            answer
        };
        let request = request.boxed().shared();
        // The table holds a weak reference, so that the request is cancelled when all of its callers have gone.
        if let Some(weak) = request.downgrade() {
            running.by_key.insert(key, weak);
        }
        request
    }
}

impl<K: Hash + Eq, V: Clone> RunningRequests<K, V> {
    /// Removes abandoned requests if there are many entries.
    // Only a request that completes removes its own entry. A cancelled one leaves it behind.
    fn drop_abandoned(&mut self) {
        if self.by_key.len() >= self.sweep_at {
            self.by_key.retain(|_, request| request.upgrade().is_some());
            // Next time there are twice as many, so that each request costs the same however many are running.
            self.sweep_at = MIN_SWEEP_AT.max(2 * self.by_key.len());
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicU32, Ordering};

    use super::*;

    #[tokio::test]
    async fn simultaneous_callers_share_one_request() {
        let requests = RequestCoalescer::<u32, u32>::new();
        let runs = Arc::new(AtomicU32::new(0));
        let join = || {
            let runs = Arc::clone(&runs);
            requests.join(1, move || async move {
                tokio::task::yield_now().await;
                runs.fetch_add(1, Ordering::SeqCst) + 41
            })
        };
        // A cancelled caller does not cancel the request for the others.
        drop(join());
        let first = join();
        let others: Vec<_> = (0..10).map(|_| join()).collect();
        drop(first);
        assert_eq!(futures::future::join_all(others).await, [41; 10]);
        assert_eq!(join().await, 42, "a completed request is not joined");
        assert!(requests.running.lock().by_key.is_empty());
    }

    #[tokio::test]
    async fn abandoned_requests_are_removed_in_the_end() {
        let requests = RequestCoalescer::<usize, ()>::new();
        let waiting: Vec<_> = (0..2 * MIN_SWEEP_AT)
            .map(|key| requests.join(key, std::future::pending))
            .collect();
        assert_eq!(requests.running.lock().by_key.len(), waiting.len());
        drop(waiting);
        for key in 0..4 * MIN_SWEEP_AT {
            drop(requests.join(key, std::future::pending));
        }
        assert!(requests.running.lock().by_key.len() <= 2 * MIN_SWEEP_AT);
    }
}
