//! Limits the memory of responses that callers have not received yet.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::{Instant, sleep};

use crate::metrics::BlockServerMetrics;

/// Bytes that one semaphore permit stands for.
// Permits are counted in 32 bits, so with one per byte no server could have more than 4 GiB in flight.
const PERMIT_BYTES: u64 = 1024;

/// Time without memory for any waiting response, after which their queue counts as stuck.
// Far below the time after which a caller that accepts nothing loses its responses.
const STUCK_AFTER: Duration = Duration::from_millis(500);

/// The memory that all responses of a server may take together.
#[derive(Debug)]
pub(super) struct ResponseMemory {
    permits: Arc<Semaphore>,
    /// The number of permits while no response takes any.
    all: u32,
    /// A time since which no waiting response has got memory.
    unmoved_since: Mutex<Option<Instant>>,
    metrics: Arc<BlockServerMetrics>,
}

/// The memory that one response takes. It is free again when this value is dropped.
#[derive(Debug)]
pub(super) struct ReservedMemory {
    permit: OwnedSemaphorePermit,
    bytes: u32,
    metrics: Arc<BlockServerMetrics>,
}

impl ResponseMemory {
    /// Returns the memory of a server whose responses may take `limit` bytes.
    pub(super) fn new(limit: u64, metrics: Arc<BlockServerMetrics>) -> Self {
        let all = permits(limit);
        Self {
            permits: Arc::new(Semaphore::new(all as usize)),
            all,
            unmoved_since: Mutex::default(),
            metrics,
        }
    }

    /// Waits until `bytes` are free, and reserves them.
    pub(super) async fn reserve(&self, bytes: u32) -> ReservedMemory {
        if let Some(reserved) = self.try_reserve(bytes) {
            return reserved;
        }
        let permits = Arc::clone(&self.permits);
        let permit = permits.acquire_many_owned(self.wanted(bytes)).await;
        *self.unmoved_since.lock() = None;
        self.reserved(permit.expect("the semaphore is never closed"), bytes)
    }

    /// Returns once the queue of waiting responses is stuck and `matters` is true. The caller must
    /// be in that queue.
    pub(super) async fn wait_until_stuck(&self, matters: impl Fn() -> bool) {
        loop {
            let since = *self.unmoved_since.lock().get_or_insert_with(Instant::now);
            if since.elapsed() >= STUCK_AFTER && matters() {
                return;
            }
            sleep(STUCK_AFTER / 4).await;
        }
    }

    /// Reports whether `bytes` are free.
    pub(super) fn has_room(&self, bytes: u32) -> bool {
        self.permits.available_permits() >= self.wanted(bytes) as usize
    }

    /// Reserves `bytes` if they are free at once.
    pub(super) fn try_reserve(&self, bytes: u32) -> Option<ReservedMemory> {
        let permits = Arc::clone(&self.permits);
        let permit = permits.try_acquire_many_owned(self.wanted(bytes)).ok()?;
        Some(self.reserved(permit, bytes))
    }

    /// Returns the number of permits for a response of `bytes`.
    fn wanted(&self, bytes: u32) -> u32 {
        // A response larger than the whole limit takes all permits, and so passes alone.
        permits(u64::from(bytes)).min(self.all)
    }

    /// Counts `bytes` as in flight for as long as the returned value holds `permit`.
    fn reserved(&self, permit: OwnedSemaphorePermit, bytes: u32) -> ReservedMemory {
        self.metrics.in_flight_bytes.inc_by(i64::from(bytes));
        ReservedMemory {
            permit,
            bytes,
            metrics: Arc::clone(&self.metrics),
        }
    }
}

impl ReservedMemory {
    /// Frees all but `bytes`.
    pub(super) fn shrink_to(&mut self, bytes: u32) {
        if bytes < self.bytes {
            let kept = permits(bytes.into()) as usize;
            let surplus = self.permit.num_permits().saturating_sub(kept);
            drop(self.permit.split(surplus));
            (self.metrics.in_flight_bytes).dec_by(i64::from(self.bytes - bytes));
            self.bytes = bytes;
        }
    }
}

impl Drop for ReservedMemory {
    fn drop(&mut self) {
        self.metrics.in_flight_bytes.dec_by(i64::from(self.bytes));
    }
}

/// Returns the number of permits that stand for `bytes`; at least one.
fn permits(bytes: u64) -> u32 {
    let permits = bytes.div_ceil(PERMIT_BYTES);
    u32::try_from(permits).unwrap_or(u32::MAX).max(1)
}

#[cfg(test)]
mod tests {
    use futures::future::join_all;
    use tokio::time::timeout;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_slow_queue_is_not_stuck_until_it_stands_still() {
        let memory = ResponseMemory::new(1024, Arc::default());
        let send_slowly = |_| async {
            let _reserved = memory.reserve(1024).await;
            sleep(STUCK_AFTER / 2).await;
        };
        tokio::select! {
            _ = join_all((0..20).map(send_slowly)) => {}
            () = memory.wait_until_stuck(|| true) => panic!("the queue moves"),
        }
        let stuck = |matters| timeout(2 * STUCK_AFTER, memory.wait_until_stuck(move || matters));
        assert!(stuck(false).await.is_err() && stuck(true).await.is_ok());
    }

    #[test]
    fn a_short_response_frees_what_was_reserved_beyond_it() {
        let memory = ResponseMemory::new(8192, Arc::default());
        let mut reserved = memory.try_reserve(1 << 20).unwrap();
        reserved.shrink_to(2000);
        assert!(memory.has_room(6144) && !memory.has_room(6145));
        assert_eq!(memory.metrics.in_flight_bytes.get(), 2000);
    }
}
