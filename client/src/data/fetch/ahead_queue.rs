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

use super::link_limit::{LinkLimit, PieceSample};

/// Multiple of the link's limit that a reader has requested. It takes the pieces in order, and
/// those behind a late one must keep the link busy.
const WINDOW_GAIN: u64 = 5;

/// Time without read-ahead from a node after which its connections have been closed.
const IDLE_AFTER: Duration = Duration::from_secs(10);

/// The first place of requests to nodes that are in use. All others come before it.
const FIRST_USUAL_PLACE: u64 = 1 << 63;

/// Time after a block that its node lacked, for which others are expected to be missing too.
const COLD_FOR: Duration = Duration::from_secs(1);

/// The read-ahead of one client that waits for the link.
#[derive(Debug)]
pub(crate) struct AheadQueue {
    state: Mutex<QueueState>,
    next_place: AtomicU64,
    /// The limit of the link in bytes, readable without the lock.
    limit: AtomicU64,
    turned_cold: Notify,
}

#[derive(Debug)]
struct QueueState {
    /// Bytes in flight.
    in_flight: u64,
    /// The lengths of the waiting requests, by their places.
    waiting: BTreeMap<u64, (u64, oneshot::Sender<LinkShare>)>,
    link: LinkLimit,
    /// The time of the last block that was read ahead from each node.
    last_used: HashMap<NodeId, Instant>,
    cold_until: Option<Instant>,
    /// True while a request has its share, but its task has not woken yet. The next one waits for
    /// that, because tasks that are woken together run in any order.
    is_waking: bool,
}

/// Bytes that count as in flight until this is dropped.
#[derive(Debug)]
pub(super) struct LinkShare {
    queue: Arc<AheadQueue>,
    len: u64,
    /// The time after which its piece is overdue, and must no longer hold up the others.
    pub(super) lasts: Duration,
    /// True until the task that waits for it has woken.
    is_waking: bool,
}

/// A request in the queue. Dropping it withdraws the request.
#[derive(Debug)]
pub(super) struct Turn {
    pub(super) place: u64,
    share: oneshot::Receiver<LinkShare>,
}

impl Turn {
    /// Waits until the request's bytes fit, and nobody waits at an earlier place.
    pub(super) async fn wait(self) -> Option<LinkShare> {
        let mut share = self.share.await.ok()?;
        share.is_waking = false;
        share.queue.admit(0, true);
        Some(share)
    }
}

impl AheadQueue {
    pub(crate) fn new() -> Arc<Self> {
        let cpus = std::thread::available_parallelism().map_or(1, usize::from) as u64;
        let link = LinkLimit::new(cpus / 2);
        Arc::new(Self {
            limit: link.bytes().into(),
            state: Mutex::new(QueueState {
                in_flight: 0,
                waiting: BTreeMap::new(),
                link,
                last_used: HashMap::new(),
                cold_until: None,
                is_waking: false,
            }),
            next_place: AtomicU64::new(0),
            turned_cold: Notify::new(),
        })
    }

    /// Returns the bytes ahead of one reader that fill the link.
    pub(super) fn window(&self) -> u64 {
        WINDOW_GAIN * self.limit.load(Ordering::Relaxed)
    }

    /// Returns a place behind all that were given out. Only the first block of an idle `owner` gets
    /// one in front: a new connection takes ten round trips to get going, so all start together.
    pub(super) fn next_place(&self, owner: Option<NodeId>) -> u64 {
        let is_idle = owner.is_some_and(|owner| {
            let used = self.state.lock().last_used.insert(owner, Instant::now());
            used.is_none_or(|at| at.elapsed() > IDLE_AFTER)
        });
        self.next_place.fetch_add(1, Ordering::Relaxed)
            + if is_idle { 0 } else { FIRST_USUAL_PLACE }
    }

    /// Counts `len` bytes as in flight, whatever the limit.
    pub(super) fn take_now(self: &Arc<Self>, len: u64) -> LinkShare {
        let mut state = self.state.lock();
        state.in_flight += len;
        let queue = Arc::clone(self);
        LinkShare {
            queue,
            len,
            lasts: state.link.overdue(),
            is_waking: false,
        }
    }

    /// Puts a request for `len` bytes at `place`, which a withdrawn one may have had.
    pub(super) fn enqueue(self: &Arc<Self>, place: u64, len: u64) -> Turn {
        let (sender, share) = oneshot::channel();
        self.state.lock().waiting.insert(place, (len, sender));
        self.admit(0, false);
        Turn { place, share }
    }

    /// Takes `freed` bytes off those in flight, and lets the first request go if it fits.
    fn admit(self: &Arc<Self>, freed: u64, has_woken: bool) {
        let state = &mut *self.state.lock();
        state.in_flight -= freed;
        state.is_waking &= !has_woken;
        while !state.is_waking
            && let Some(first) = state.waiting.first_entry()
            && state.in_flight + first.get().0 <= state.link.bytes()
        {
            let (len, sender) = first.remove();
            let queue = Arc::clone(self);
            match sender.send(LinkShare {
                queue,
                len,
                lasts: state.link.overdue(),
                is_waking: true,
            }) {
                Ok(()) => {
                    state.in_flight += len;
                    state.is_waking = true;
                }
                Err(mut unused) => unused.len = 0,
            }
        }
    }

    /// Adapts the limit to the arrival of a whole piece.
    pub(super) fn record_piece(&self, sample: PieceSample) {
        let state = &mut *self.state.lock();
        state
            .link
            .record(sample, !state.waiting.is_empty(), Instant::now());
        self.limit.store(state.link.bytes(), Ordering::Relaxed);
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
            self.queue.admit(self.len, self.is_waking);
        }
    }
}

#[cfg(test)]
mod tests {
    use futures::{FutureExt as _, poll};

    use super::*;
    use crate::pieces::TRANSFER;

    #[tokio::test]
    async fn requests_go_in_the_order_of_their_places_and_a_cancelled_one_takes_nothing() {
        let queue = AheadQueue::new();
        let _others = queue.take_now(queue.limit.load(Ordering::Relaxed) - TRANSFER);
        let running = queue.take_now(TRANSFER);
        let mut later = queue.enqueue(3, TRANSFER).wait().boxed();
        let mut sooner = queue.enqueue(2, TRANSFER).wait().boxed();
        assert!(queue.enqueue(1, TRANSFER).wait().now_or_never().is_none());
        assert!(poll!(&mut later).is_pending() && poll!(&mut sooner).is_pending());
        drop(running);
        assert!(poll!(&mut later).is_pending());
        drop(sooner.await);
        later.await;
    }

    #[test]
    fn only_the_first_block_of_a_node_overtakes_others() {
        let queue = AheadQueue::new();
        let places =
            [Some(1), None, Some(2), Some(1)].map(|owner| queue.next_place(owner.map(NodeId)));
        assert!([0, 2, 1, 3].map(|index| places[index]).is_sorted());
    }
}
