//! Limits the memory of responses that callers have not received yet.
//!
//! A caller never takes more than it leaves free for the others. So one that is slow or has stopped
//! holds at most half of the memory, and a second one half of the rest.

use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use tokio::sync::{Mutex, Notify, OwnedSemaphorePermit, Semaphore};
use tokio::time::timeout;

use crate::metrics::BlockServerMetrics;

/// Bytes that one semaphore permit stands for.
// Permits are counted in 32 bits, so with one per byte no server could have more than 4 GiB in flight.
const PERMIT_BYTES: u64 = 1024;

/// Time for which a response waits for memory before its caller counts as lagging.
// Far below the time after which a caller that accepts nothing loses its responses.
pub(super) const LAGGING_AFTER: Duration = Duration::from_millis(500);

/// The memory that all responses of a server may take together.
#[derive(Debug)]
pub(super) struct ResponseMemory {
    permits: Arc<Semaphore>,
    /// The number of permits while no response takes any.
    all: u32,
    metrics: Arc<BlockServerMetrics>,
}

/// One caller's share of a [`ResponseMemory`].
#[derive(Debug)]
pub(super) struct MemoryShare {
    memory: Arc<ResponseMemory>,
    /// The number of permits that the caller's responses have.
    held: AtomicUsize,
    /// Locked by the response that has waited longest.
    queue: Mutex<()>,
    /// The number of responses that wait.
    waiting: AtomicUsize,
    /// Wakes the first of them when another response of the caller has freed memory.
    freed: Notify,
    is_lagging: AtomicBool,
}

/// The memory that one response takes. It is free again when this value is dropped.
#[derive(Debug)]
pub(super) struct ReservedMemory {
    permit: OwnedSemaphorePermit,
    bytes: u32,
    share: Arc<MemoryShare>,
}

impl ResponseMemory {
    /// Returns the memory of a server whose responses may take `limit` bytes.
    pub(super) fn new(limit: u64, metrics: Arc<BlockServerMetrics>) -> Arc<Self> {
        let all = permits(limit);
        Arc::new(Self {
            permits: Arc::new(Semaphore::new(all as usize)),
            all,
            metrics,
        })
    }

    /// Returns the share of a new caller.
    pub(super) fn share(self: &Arc<Self>) -> Arc<MemoryShare> {
        Arc::new(MemoryShare {
            memory: Arc::clone(self),
            held: AtomicUsize::new(0),
            queue: Mutex::default(),
            waiting: AtomicUsize::new(0),
            freed: Notify::new(),
            is_lagging: AtomicBool::new(false),
        })
    }

    /// Returns the number of permits for a response of `bytes`.
    fn wanted(&self, bytes: u32) -> u32 {
        // A response larger than the whole limit takes all permits, and so passes alone.
        permits(u64::from(bytes)).min(self.all)
    }

    /// Reports whether a caller that has `held` permits may ask for `wanted` more.
    fn allows(&self, held: usize, wanted: u32) -> bool {
        held == 0 || held + 2 * wanted as usize <= self.permits.available_permits()
    }
}

impl MemoryShare {
    /// Waits until the caller may have `bytes` more, and reserves them.
    pub(super) async fn reserve(self: &Arc<Self>, bytes: u32) -> ReservedMemory {
        let mut reserving = pin!(self.reserve_in_turn(bytes));
        let early = match self.try_reserve(bytes) {
            Some(reserved) => Some(reserved),
            None => timeout(LAGGING_AFTER, &mut reserving).await.ok(),
        };
        self.is_lagging.store(early.is_none(), Ordering::Relaxed);
        match early {
            Some(reserved) => reserved,
            None => reserving.await,
        }
    }

    /// Reserves `bytes` behind the caller's responses that are waiting.
    async fn reserve_in_turn(self: &Arc<Self>, bytes: u32) -> ReservedMemory {
        let _waiting = Waiting::begin(&self.waiting);
        let _first = self.queue.lock().await;
        let wanted = self.memory.wanted(bytes);
        while !self
            .memory
            .allows(self.held.load(Ordering::Acquire), wanted)
        {
            self.freed.notified().await;
        }
        let permits = Arc::clone(&self.memory.permits);
        let permit = permits.acquire_many_owned(wanted).await;
        self.reserved(permit.expect("the semaphore is never closed"), bytes)
    }

    /// Reports whether the caller's responses have had to wait for [`LAGGING_AFTER`] of late.
    pub(super) fn is_lagging(&self) -> bool {
        self.is_lagging.load(Ordering::Relaxed)
    }

    /// Reports whether the caller can have `bytes` at once.
    pub(super) fn has_room(&self, bytes: u32) -> bool {
        let wanted = self.memory.wanted(bytes);
        self.waiting.load(Ordering::Relaxed) == 0
            && self
                .memory
                .allows(self.held.load(Ordering::Acquire), wanted)
            && self.memory.permits.available_permits() >= wanted as usize
    }

    /// Reserves `bytes` if the caller can have them at once.
    pub(super) fn try_reserve(self: &Arc<Self>, bytes: u32) -> Option<ReservedMemory> {
        if !self.has_room(bytes) {
            return None;
        }
        let permits = Arc::clone(&self.memory.permits);
        let permit = permits.try_acquire_many_owned(self.memory.wanted(bytes));
        Some(self.reserved(permit.ok()?, bytes))
    }

    /// Counts `bytes` as in flight for as long as the returned value holds `permit`.
    fn reserved(self: &Arc<Self>, permit: OwnedSemaphorePermit, bytes: u32) -> ReservedMemory {
        self.held.fetch_add(permit.num_permits(), Ordering::AcqRel);
        self.memory.metrics.in_flight_bytes.inc_by(i64::from(bytes));
        ReservedMemory {
            permit,
            bytes,
            share: Arc::clone(self),
        }
    }
}

/// Counts a response as waiting until it is dropped.
struct Waiting<'a>(&'a AtomicUsize);

impl<'a> Waiting<'a> {
    fn begin(count: &'a AtomicUsize) -> Self {
        count.fetch_add(1, Ordering::Relaxed);
        Self(count)
    }
}

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}

impl ReservedMemory {
    /// Frees all but `bytes`.
    pub(super) fn shrink_to(&mut self, bytes: u32) {
        if bytes < self.bytes {
            self.keep_only(bytes, permits(bytes.into()) as usize);
        }
    }

    /// Frees all but `bytes`, for which it keeps at most `permits`.
    fn keep_only(&mut self, bytes: u32, permits: usize) {
        let surplus = self.permit.num_permits().saturating_sub(permits);
        drop(self.permit.split(surplus));
        self.share.held.fetch_sub(surplus, Ordering::AcqRel);
        self.share.freed.notify_one();
        let in_flight = &self.share.memory.metrics.in_flight_bytes;
        in_flight.dec_by(i64::from(self.bytes - bytes));
        self.bytes = bytes;
    }
}

impl Drop for ReservedMemory {
    fn drop(&mut self) {
        self.keep_only(0, 0);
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
    use tokio::time::sleep;

    use super::*;

    const PIECE: u32 = 1024;

    fn memory_for(pieces: u32) -> Arc<ResponseMemory> {
        ResponseMemory::new((pieces * PIECE).into(), Arc::default())
    }

    #[test]
    fn each_caller_that_stops_leaves_half_of_the_free_memory() {
        let memory = memory_for(64);
        let take_all = |_| {
            let share = memory.share();
            std::iter::from_fn(|| share.try_reserve(PIECE)).collect::<Vec<_>>()
        };
        let held: Vec<_> = (0..8).map(take_all).collect();
        let counts: Vec<_> = held.iter().map(Vec::len).collect();
        assert_eq!(counts, [32, 16, 8, 4, 2, 1, 1, 0]);
    }

    #[tokio::test(start_paused = true)]
    async fn only_the_slow_caller_lags_and_only_while_it_is_slow() {
        let memory = memory_for(4);
        let (slow, fast) = (memory.share(), memory.share());
        let send = async |share: &Arc<MemoryShare>, time: Duration| {
            let _reserved = share.reserve(PIECE).await;
            sleep(time).await;
        };
        let beside = async {
            sleep(2 * LAGGING_AFTER).await;
            let sent = join_all((0..20).map(|_| send(&fast, LAGGING_AFTER / 100)));
            timeout(LAGGING_AFTER / 2, sent).await.unwrap();
            assert!(slow.is_lagging() && !fast.is_lagging());
        };
        let slowly = join_all((0..20).map(|_| send(&slow, LAGGING_AFTER)));
        tokio::join!(slowly, beside);
        send(&slow, Duration::ZERO).await;
        assert!(!slow.is_lagging());
    }

    #[tokio::test(start_paused = true)]
    async fn many_callers_use_all_memory_and_all_are_served() {
        let memory = memory_for(4);
        let send_all = async |share: Arc<MemoryShare>| {
            let send = async |_| {
                let _reserved = share.reserve(PIECE).await;
                sleep(Duration::from_secs(1)).await;
            };
            join_all((0..10).map(send)).await;
        };
        let all = join_all((0..8).map(|_| send_all(memory.share())));
        timeout(Duration::from_secs(24), all).await.unwrap();
    }

    #[test]
    fn a_short_response_frees_what_was_reserved_beyond_it() {
        let memory = memory_for(8);
        let mut reserved = memory.share().try_reserve(1 << 20).unwrap();
        reserved.shrink_to(2000);
        assert!(memory.share().has_room(6144) && !memory.share().has_room(6145));
        assert_eq!(memory.metrics.in_flight_bytes.get(), 2000);
    }
}
