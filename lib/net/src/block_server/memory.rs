//! Limits the memory of responses that callers have not received yet.

use std::sync::Arc;

use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use crate::metrics::BlockServerMetrics;

/// Bytes that one semaphore permit stands for.
// Permits are counted in 32 bits, so with one per byte no server could have more than 4 GiB in flight.
const PERMIT_BYTES: u64 = 1024;

/// The memory that all responses of a server may take together.
#[derive(Debug)]
pub(super) struct ResponseMemory {
    permits: Arc<Semaphore>,
    /// The number of permits while no response takes any.
    all: u32,
    metrics: Arc<BlockServerMetrics>,
}

/// The memory that one response takes. It is free again when this value is dropped.
#[derive(Debug)]
pub(super) struct ReservedMemory {
    _permit: OwnedSemaphorePermit,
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
            metrics,
        }
    }

    /// Waits until `bytes` are free, and reserves them.
    pub(super) async fn reserve(&self, bytes: u32) -> ReservedMemory {
        let permits = Arc::clone(&self.permits);
        let permit = permits.acquire_many_owned(self.wanted(bytes)).await;
        self.reserved(permit.expect("the semaphore is never closed"), bytes)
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
            _permit: permit,
            bytes,
            metrics: Arc::clone(&self.metrics),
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
