//! Single-flight: concurrent calls with the same key share one piece of work and its answer.

use std::collections::HashMap;
use std::fmt;
use std::hash::Hash;
use std::sync::Arc;

use futures::FutureExt as _;
use futures::future::Shared;
use parking_lot::Mutex;
use tokio::sync::oneshot;

use crate::tasks::Tasks;

/// The future answer of a call; `None` if the task that computes it was stopped.
pub(crate) type SharedCall<V> = Shared<futures::future::Map<oneshot::Receiver<V>, Landed<V>>>;

/// Converts the end of the channel into the answer; `None` if it was closed without one.
type Landed<V> = fn(Result<V, oneshot::error::RecvError>) -> Option<V>;

/// The calls in flight, by key.
pub(crate) struct SharedCalls<K, V: Clone> {
    under_way: Mutex<HashMap<K, SharedCall<V>>>,
}

impl<K, V> SharedCalls<K, V>
where
    K: Hash + Eq + Clone + Send + 'static,
    V: Clone + Send + Sync + 'static,
{
    /// Returns an empty set.
    pub(crate) fn new() -> Arc<Self> {
        Arc::new(Self {
            under_way: Mutex::new(HashMap::new()),
        })
    }

    /// Joins the call in flight for `key`, or starts `make()` as one. The work runs as a task of its own, and goes on
    /// when all waiting callers are gone. It begins on this thread, so the caller must hold no lock.
    ///
    /// The future of `make` must look for a finished answer first: a call may have ended between the caller's look and
    /// this one.
    pub(crate) fn join<F>(
        self: &Arc<Self>,
        key: K,
        tasks: &Tasks,
        make: impl FnOnce() -> F,
    ) -> SharedCall<V>
    where
        F: Future<Output = V> + Send + 'static,
    {
        let mut under_way = self.under_way.lock();
        if let Some(flight) = under_way.get(&key) {
            return flight.clone();
        }
        let (done, landed) = oneshot::channel();
        let flight = landed.map(Result::ok as Landed<V>).shared();
        under_way.insert(key.clone(), flight.clone());
        // After the runtime has shut down, a new task is dropped at once. Its entry then takes the same lock.
        drop(under_way);
        let entry = FlightEntry {
            flights: Arc::clone(self),
            key,
        };
        let work = make();
        tasks.start_here(async move {
            let answer = work.await;
            // Later callers find the answer where the work stored it.
            drop(entry);
            let _ = done.send(answer);
        });
        flight
    }

    /// Reports whether a call for `key` is in flight.
    #[cfg(test)]
    fn contains(&self, key: &K) -> bool {
        self.under_way.lock().contains_key(key)
    }
}

impl<K, V: Clone> fmt::Debug for SharedCalls<K, V> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SharedCalls")
            .field("under_way", &self.under_way.lock().len())
            .finish()
    }
}

/// Removes the call from the ones in flight when its task ends, even if that is stopped.
struct FlightEntry<K: Hash + Eq, V: Clone> {
    flights: Arc<SharedCalls<K, V>>,
    key: K,
}

impl<K: Hash + Eq, V: Clone> Drop for FlightEntry<K, V> {
    fn drop(&mut self) {
        self.flights.under_way.lock().remove(&self.key);
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicU32, Ordering};
    use std::time::Duration;

    use super::*;

    #[tokio::test]
    async fn concurrent_callers_share_one_piece_of_work() {
        let tasks = Tasks::new();
        let flights = SharedCalls::<u32, u32>::new();
        let runs = Arc::new(AtomicU32::new(0));
        let (go, gate) = tokio::sync::watch::channel(false);
        let join = || {
            let (runs, mut gate) = (Arc::clone(&runs), gate.clone());
            flights.join(1, &tasks, move || async move {
                let _ = gate.wait_for(|open| *open).await;
                runs.fetch_add(1, Ordering::SeqCst) + 41
            })
        };
        let waiting: Vec<_> = (0..10).map(|_| join()).collect();
        drop(join());
        go.send(true).unwrap();
        for flight in waiting {
            assert_eq!(flight.await, Some(41));
        }
        assert_eq!(runs.load(Ordering::SeqCst), 1);
        assert!(!flights.contains(&1));
        assert_eq!(join().await, Some(42));
    }

    #[tokio::test]
    async fn calls_of_a_stopped_client_end_without_an_answer() {
        let tasks = Tasks::new();
        let flights = SharedCalls::<u32, u32>::new();
        let flight = flights.join(1, &tasks, std::future::pending);
        tasks.stop(Duration::from_secs(5)).await;
        assert_eq!(flight.await, None);
        assert!(!flights.contains(&1));
        assert_eq!(flights.join(2, &tasks, || async { 5 }).await, None);
        assert!(!flights.contains(&2));
    }
}
