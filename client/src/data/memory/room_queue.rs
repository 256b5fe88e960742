//! The read-ahead that waits for memory, in the order of its arrival.

use std::sync::atomic::{AtomicBool, Ordering};

use tokio::sync::{Mutex, Notify};

#[derive(Debug, Default)]
pub(super) struct RoomQueue {
    /// Locked by the first in the queue, which alone is woken.
    front: Mutex<()>,
    /// The lock of the tier orders this flag with the memory that is freed.
    is_waiting: AtomicBool,
    freed: Notify,
}

impl RoomQueue {
    /// Repeats `attempt` after each [`wake`](Self::wake), until it succeeds.
    pub(super) async fn until<T>(&self, mut attempt: impl FnMut() -> Option<T>) -> T {
        if let Some(done) = attempt() {
            return done;
        }
        let _front = self.front.lock().await;
        loop {
            self.is_waiting.store(true, Ordering::Relaxed);
            match attempt() {
                Some(done) => return done,
                None => self.freed.notified().await,
            }
        }
    }

    /// Says that memory may have become free. Costs one atomic load while nobody waits.
    pub(super) fn wake(&self) {
        if self.is_waiting.load(Ordering::Relaxed) && self.is_waiting.swap(false, Ordering::Relaxed)
        {
            self.freed.notify_one();
        }
    }
}
