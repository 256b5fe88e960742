//! The concurrency limit of one mount.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use millpond_proto::ErrorKind;
use millpond_proto::health::StoreState;
use parking_lot::Mutex;
use tokio::time::Instant;

use super::controller::{FIRST, LimitController};
use super::slot_pool::{RequestClass, RequestSlot, SlotOffer, SlotPool};
use crate::context::InFlightLimit;
use crate::metrics::UfsMetrics;
use crate::usage::{RequestKind, SentRequest};

/// The slots for the requests of one mount. A [`LimitController`] sets their number.
// The layer `Limited` reports how requests ended. Drivers of stores over the network repeat refused
// requests by themselves, so they report each refused attempt too.
#[derive(Debug)]
pub(crate) struct RequestLimiter {
    pool: Arc<SlotPool>,
    process: InFlightLimit,
    controller: Mutex<LimitController>,
    /// Total work of the store: transferred bytes, and [`REQUEST_WORK`] for each request.
    work: AtomicU64,
    metrics: Arc<UfsMetrics>,
}

/// Work of a request beside its bytes, in bytes.
// Questions about paths have no bytes, but they count too.
const REQUEST_WORK: u64 = 64 << 10;

impl RequestLimiter {
    /// Creates the slots of a mount, at most `most`. The limit `process` applies to all mounts
    /// together.
    pub(crate) fn new(most: u32, process: &InFlightLimit, metrics: Arc<UfsMetrics>) -> Arc<Self> {
        let controller = LimitController::new(most, rand::random(), Instant::now());
        let limit = controller.limit();
        metrics.calls.limit.inc_by(i64::from(limit));
        Arc::new(Self {
            pool: SlotPool::new(limit),
            process: process.clone(),
            controller: Mutex::new(controller),
            work: AtomicU64::new(0),
            metrics,
        })
    }

    /// Allows `limit` requests from the start, if the mount may have as many.
    pub(crate) fn start_at(&self, limit: u32) {
        self.update(|controller| controller.start_at(limit));
    }

    /// Reports whether the HTTP client number `client` may keep the connection of the request that
    /// it is about to send.
    pub(crate) fn may_keep_connection(&self, client: usize) -> bool {
        self.process
            .may_keep_connection(client, || self.pool.held())
    }

    /// Notes that the store refused an attempt that was sent at `sent` (429, 503), or did not
    /// answer it.
    pub(crate) fn attempt_refused(&self, sent: Instant) {
        self.metrics.calls.refused_attempts.inc();
        self.refused(sent);
    }

    /// Counts an attempt for the store's bill, once the result is dropped.
    pub(crate) fn begin_attempt(&self, kind: RequestKind) -> SentRequest<'_> {
        self.metrics.store.begin_request(kind)
    }

    /// Notes for the store's health that an attempt at `host` got the answer `status`, or none.
    /// `asks_to_wait` tells a 503 that throttles from one of a store that is down.
    // A call reports its error only after all retries, if its caller waits that long.
    pub(crate) fn attempt_ended(&self, host: &str, status: Option<u16>, asks_to_wait: bool) {
        let fault = match status {
            Some(429) => StoreState::Throttling,
            Some(503) if asks_to_wait => StoreState::Throttling,
            None | Some(500 | 502..=504) => StoreState::Failing,
            Some(_) => return,
        };
        let why = match status {
            Some(status) => format!("{host} answered with status {status}"),
            None => format!("{host} cannot be reached, or does not answer"),
        };
        self.metrics.store.count_failed_attempt(fault, why);
    }

    /// Waits for a slot. Returns `None` if there is none within `patience`.
    ///
    /// # Cancel safety
    /// Dropping the future takes nothing.
    pub(super) async fn admit(
        self: &Arc<Self>,
        class: RequestClass,
        patience: Duration,
    ) -> Option<RequestPermit> {
        let give_up = Instant::now() + patience;
        // The mount's slot comes first. Otherwise calls that wait for a slow store would hold slots
        // of the process that other mounts could use.
        let offer = self.pool.request(class);
        if matches!(offer, SlotOffer::Queued(_)) {
            self.controller.lock().note_waiter();
        }
        let slot = offer.wait_until(give_up).await?;
        // The wait for the mount's slot and for that of the process have one limit together.
        let offer = self.process.pool().request(class);
        let of_process = offer.wait_until(give_up).await?;
        self.metrics.calls.in_flight.inc_by(1);
        Some(RequestPermit {
            limiter: Arc::clone(self),
            sent: Instant::now(),
            in_flight: self.pool.held(),
            _slots: [slot, of_process],
        })
    }

    /// Reports a refusal to the controller.
    fn refused(&self, sent: Instant) {
        // Until a reduction has taken effect, refusals say nothing about the new limit.
        if self.pool.held() > self.controller.lock().limit().max(FIRST) {
            return;
        }
        let work = self.work.load(Ordering::Relaxed);
        self.update(|controller| {
            let before = controller.limit();
            if controller.refused(Instant::now(), sent, work) {
                self.metrics.calls.backoffs.inc();
                tracing::debug!(
                    from = before,
                    to = controller.limit(),
                    "a store refused requests, so fewer are sent at once"
                );
            }
        });
    }

    /// Passes an event to the controller and applies the limit that it sets.
    fn update(&self, event: impl FnOnce(&mut LimitController)) {
        let mut controller = self.controller.lock();
        let before = controller.limit();
        event(&mut controller);
        let after = controller.limit();
        if after != before {
            // Set under the lock, so that the pool never ends up with the older of two limits.
            self.pool.set_limit(after);
            let change = i64::from(after) - i64::from(before);
            self.metrics.calls.limit.inc_by(change);
        }
    }
}

impl Drop for RequestLimiter {
    fn drop(&mut self) {
        // The metric is the sum over all mounts, so the part of a mount that ends has to be
        // subtracted.
        let limit = self.controller.get_mut().limit();
        self.metrics.calls.limit.inc_by(-i64::from(limit));
    }
}

/// The right to have one request at the store. Dropping it frees its slots, one of the mount and
/// one of the process.
#[derive(Debug)]
pub(super) struct RequestPermit {
    limiter: Arc<RequestLimiter>,
    sent: Instant,
    /// The mount's requests in flight when this one was admitted.
    in_flight: u32,
    _slots: [RequestSlot; 2],
}

impl RequestPermit {
    /// Reports whether the request went beyond the number that every store gets at first.
    pub(super) const fn was_excess(&self) -> bool {
        self.in_flight > FIRST
    }

    /// Notes that the request is sent now.
    pub(super) fn mark_sent(&mut self) {
        self.sent = Instant::now();
    }

    /// Counts bytes that were transferred.
    pub(super) fn add_work(&self, bytes: u64) {
        self.limiter.work.fetch_add(bytes, Ordering::Relaxed);
    }

    /// Notes that the request succeeded.
    pub(super) fn served(&self) {
        self.add_work(REQUEST_WORK);
        let took = self.sent.elapsed();
        self.limiter.controller.lock().served(took);
    }

    /// Notes that the request failed with `kind`.
    pub(super) fn failed(&self, kind: ErrorKind) {
        if matches!(kind, ErrorKind::Busy | ErrorKind::Timeout) {
            self.limiter.refused(self.sent);
        }
    }

    /// Notes the result of the request.
    pub(super) fn finish<T>(&self, result: &Result<T, crate::error::UfsError>) {
        match result {
            Ok(_) => self.served(),
            Err(error) => self.failed(error.kind()),
        }
    }
}

impl Drop for RequestPermit {
    fn drop(&mut self) {
        let limiter = &self.limiter;
        limiter.metrics.calls.in_flight.inc_by(-1);
        let work = limiter.work.load(Ordering::Relaxed);
        let someone_waits = limiter.pool.has_waiters();
        limiter.update(|controller| {
            if someone_waits {
                controller.note_waiter();
            }
            controller.tick(Instant::now(), work);
        });
    }
}
