//! Lets read-ahead from the nodes cross the link in order, and only as much at a time as fills it.
//!
//! More would not arrive sooner. It would delay the bytes that a reader waits for, overflow the
//! queues of switches, and need TCP connections that are new and slow.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use millpond_proto::NodeId;
use parking_lot::Mutex;
use tokio::sync::{Notify, oneshot};
use tokio::time::Instant;

use crate::pieces::TRANSFER;

/// Fewest pieces in flight. Hosts with more CPUs get one for each two of them.
const MIN_PIECES: u64 = 4;

/// Multiple of the bandwidth-delay product that is in flight, so that the rate can grow.
const GAIN: f64 = 1.5;

/// Time after which the shortest time of a node is measured anew.
const SHORTEST_TIME_LIFE: Duration = Duration::from_secs(60);

/// Time after a block that its node lacked, for which others are expected to be missing too.
const COLD_FOR: Duration = Duration::from_secs(1);

/// The read-ahead of one client that waits for the link.
#[derive(Debug)]
pub(crate) struct AheadQueue {
    state: Mutex<QueueState>,
    next_place: AtomicU64,
    /// The lowest limit, in bytes.
    min_limit: u64,
    turned_cold: Notify,
}

#[derive(Debug, Default)]
struct QueueState {
    /// Bytes in flight, and the most that may be.
    in_flight: u64,
    limit: u64,
    /// The lengths of the waiting requests, by their places.
    waiting: BTreeMap<u64, (u64, oneshot::Sender<LinkShare>)>,
    /// The shortest time in which a piece has come from each node, and when that was.
    shortest: HashMap<NodeId, (Duration, Instant)>,
    /// The average time that a piece would take if it were alone on the link.
    unloaded_time: Duration,
    cold_until: Option<Instant>,
}

/// Bytes that count as in flight until this is dropped.
#[derive(Debug)]
pub(super) struct LinkShare {
    queue: Arc<AheadQueue>,
    len: u64,
}

impl AheadQueue {
    pub(crate) fn new() -> Arc<Self> {
        let cpus = std::thread::available_parallelism().map_or(1, usize::from) as u64;
        Arc::new(Self {
            state: Mutex::default(),
            next_place: AtomicU64::new(0),
            min_limit: MIN_PIECES.max(cpus / 2) * TRANSFER,
            turned_cold: Notify::new(),
        })
    }

    /// Returns a place behind all that were given out.
    pub(super) fn next_place(&self) -> u64 {
        self.next_place.fetch_add(1, Ordering::Relaxed)
    }

    /// Counts `len` bytes as in flight, whatever the limit.
    pub(super) fn take_now(self: &Arc<Self>, len: u64) -> LinkShare {
        self.state.lock().in_flight += len;
        let queue = Arc::clone(self);
        LinkShare { queue, len }
    }

    /// Waits until `len` bytes fit, and nobody waits at an earlier `place`.
    ///
    /// # Cancel safety
    /// Safe. The place may be used again.
    pub(super) async fn take_in_turn(self: &Arc<Self>, place: u64, len: u64) -> LinkShare {
        let (sender, share) = oneshot::channel();
        self.state.lock().waiting.insert(place, (len, sender));
        self.admit(0);
        share.await.unwrap_or_else(|_| self.take_now(len))
    }

    /// Takes `freed` bytes off those in flight, and lets the first requests go that fit.
    fn admit(self: &Arc<Self>, freed: u64) {
        let state = &mut *self.state.lock();
        state.in_flight -= freed;
        while let Some(first) = state.waiting.first_entry()
            && state.in_flight + first.get().0 <= state.limit.max(self.min_limit)
        {
            let (len, sender) = first.remove();
            let queue = Arc::clone(self);
            match sender.send(LinkShare { queue, len }) {
                Ok(()) => state.in_flight += len,
                Err(mut unused) => unused.len = 0,
            }
        }
    }

    /// Adapts the limit to a whole piece that `took` so long, of which `node` was `busy` with its
    /// disk. `rate` is the best recent one of all nodes, in bytes per second.
    pub(super) fn record_piece(&self, node: NodeId, took: Duration, busy: Duration, rate: f64) {
        let state = &mut *self.state.lock();
        let now = Instant::now();
        let sample = (took.saturating_sub(busy), now);
        let shortest = state.shortest.entry(node).or_insert(sample);
        if sample.0 < shortest.0 || now > shortest.1 + SHORTEST_TIME_LIFE {
            *shortest = sample;
        }
        // Time behind other answers does not count: with it, a high limit would justify itself.
        state.unloaded_time = (state.unloaded_time * 7 + shortest.0 + busy) / 8;
        state.limit = (GAIN * rate * state.unloaded_time.as_secs_f64()) as u64;
    }

    /// Records that a node had to fetch a block.
    pub(super) fn note_cold_block(&self) {
        self.state.lock().cold_until = Some(Instant::now() + COLD_FOR);
        self.turned_cold.notify_waiters();
    }

    /// Reports whether a node has lately had to fetch a block.
    pub(crate) fn is_cold(&self) -> bool {
        self.state
            .lock()
            .cold_until
            .is_some_and(|until| Instant::now() < until)
    }

    /// Waits until [`is_cold`](Self::is_cold) holds.
    pub(super) async fn wait_for_cold_block(&self) {
        let turned_cold = self.turned_cold.notified();
        if !self.is_cold() {
            turned_cold.await;
        }
    }
}

impl Drop for LinkShare {
    fn drop(&mut self) {
        // An unused share is dropped with the queue locked.
        if self.len > 0 {
            self.queue.admit(self.len);
        }
    }
}

#[cfg(test)]
mod tests {
    use futures::{FutureExt as _, poll};

    use super::*;

    #[tokio::test]
    async fn requests_go_in_the_order_of_their_places_and_a_cancelled_one_takes_nothing() {
        let queue = AheadQueue::new();
        let _others = queue.take_now(queue.min_limit - TRANSFER);
        let running = queue.take_now(TRANSFER);
        let mut later = queue.take_in_turn(3, TRANSFER).boxed();
        let mut sooner = queue.take_in_turn(2, TRANSFER).boxed();
        assert!(queue.take_in_turn(1, TRANSFER).now_or_never().is_none());
        assert!(poll!(&mut later).is_pending() && poll!(&mut sooner).is_pending());
        drop(running);
        assert!(poll!(&mut later).is_pending());
        drop(sooner.await);
        later.await;
    }

    #[test]
    fn distance_and_slow_disks_raise_the_limit_but_queueing_does_not() {
        let limit_mb = |first_ms, later_ms, busy_ms| {
            let queue = AheadQueue::new();
            for took in [first_ms].into_iter().chain([later_ms; 100]) {
                let [took, busy] = [took, busy_ms].map(Duration::from_millis);
                queue.record_piece(NodeId(1), took, busy, 1e9);
            }
            (queue.state.lock().limit as f64 / GAIN / 1e6).round() as u64
        };
        assert_eq!(
            [
                limit_mb(2, 50, 0),
                limit_mb(50, 50, 0),
                limit_mb(22, 50, 20)
            ],
            [2, 50, 22]
        );
    }
}
