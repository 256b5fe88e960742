//! Begins and ends this client's changes at the nodes in batches. Those that come while a batch is in flight go into the
//! next one, with a single message to each node.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use millpond_names::TurnRequest;
use millpond_proto::{PathChange, compiled_once};
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep, sleep_until, timeout};

use super::Announcements;

/// Time after which the next batch starts although the last one is not confirmed: a node may hang.
const NEXT_AFTER: Duration = Duration::from_millis(20);

/// Shortest time between two batches while several writers close files.
// A message costs the nodes as much for one change as for twenty.
const PACE: Duration = Duration::from_millis(3);

/// Most changes in two batches that count as the work of a single writer, who does not wait for others.
const FEW: usize = 2;

/// Most bytes of paths in one message, unless a single change has more.
const LONGEST: usize = 4 << 10;

/// Bytes that the numbers of one call count for in that limit.
const CALL_BYTES: usize = 8;

/// Most ended calls in one message.
const MOST_ENDED: usize = 128;

/// The queue of changes, and the latest batches.
#[derive(Debug, Default)]
pub(super) struct BatchState {
    waiting: VecDeque<Beginning>,
    /// The numbers of the calls that have ended since the last batch.
    ended: Vec<u64>,
    /// Number of batches so far.
    count: u64,
    /// Start of the last batch, if it is still in flight.
    begun: Option<Instant>,
    /// Time at which the last batch was sent, and the number of calls whose changes it had.
    last: Option<(Instant, usize)>,
}

/// The changes of one call, and the channel that ends its wait.
#[derive(Debug)]
struct Beginning {
    number: u64,
    changes: Vec<PathChange>,
    turn: Option<TurnRequest>,
    confirmed: oneshot::Sender<Begun>,
}

/// The nodes' answer to the changes of one call.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Begun {
    /// `None` unless all have confirmed them.
    pub(crate) confirmation: Option<Confirmation>,
    /// True if one of them has not granted the call's turn.
    pub(crate) must_wait: bool,
}

/// Says that all nodes keep a change pending.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Confirmation {
    /// The [arrivals](Announcements::node_arrivals) of nodes that it covers.
    pub(crate) arrivals: u64,
    /// The time at which the nodes were asked.
    pub(crate) asked: Instant,
}

impl BatchState {
    /// Begins the next batch. Returns its number, and when to send it; `None` if no change waits, or the last batch may
    /// still end soon.
    fn begin(&mut self, now: Instant) -> Option<(u64, Instant)> {
        if (self.waiting.is_empty() && self.ended.is_empty())
            || self.begun.is_some_and(|begun| now < begun + NEXT_AFTER)
        {
            return None;
        }
        self.count += 1;
        self.begun = Some(now);
        // Several writers are at work if these batches have more than a few calls.
        let paced = self
            .last
            .filter(|(_, len)| len + self.waiting.len() > FEW)
            .map_or(now, |(sent, _)| sent + PACE);
        Some((self.count, paced.max(now)))
    }

    /// Takes the changes for a batch that is sent at `now`, as many as fit into one message.
    fn take(&mut self, now: Instant) -> Vec<Beginning> {
        let mut room = LONGEST;
        let mut batch = Vec::new();
        while let Some(first) = self.waiting.front() {
            let len: usize = first.changes.iter().map(|change| change.path.len()).sum();
            if len > room && !batch.is_empty() {
                break;
            }
            room = room.saturating_sub(len + CALL_BYTES);
            batch.extend(self.waiting.pop_front());
        }
        if !batch.is_empty() {
            self.last = Some((now, batch.len()));
        }
        batch
    }
}

impl Announcements {
    /// Makes `changes` of the call `number` pending at all nodes, and asks for its `turn`. Waits until
    /// they have confirmed them or count as silent.
    #[compiled_once]
    pub(crate) async fn begin_at_nodes(
        self: &Arc<Self>,
        number: u64,
        changes: &[PathChange],
        turn: Option<TurnRequest>,
    ) -> Begun {
        if self.cluster.snapshot().has_no_nodes() {
            return Begun::default();
        }
        let (confirmed, mut is_confirmed) = oneshot::channel();
        let changes = changes.to_vec();
        self.batches.lock().waiting.push_back(Beginning {
            number,
            changes,
            turn,
            confirmed,
        });
        loop {
            self.start_batch();
            if let Ok(begun) = timeout(NEXT_AFTER, &mut is_confirmed).await {
                return begun.unwrap_or_default();
            }
            if self.cluster.tasks.is_cancelled() {
                return Begun::default();
            }
        }
    }

    /// Tells the nodes in the background that the call `number` has ended.
    pub(crate) fn end_at_nodes(self: &Arc<Self>, number: u64) {
        self.batches.lock().ended.push(number);
        self.start_batch();
    }

    /// Waits until the nodes know of all calls that have ended. Otherwise nobody caches their paths for some seconds.
    pub(crate) async fn flush_batches(&self) {
        let is_busy = || {
            let state = self.batches.lock();
            state.begun.is_some() || !state.ended.is_empty()
        };
        while is_busy() {
            sleep(Duration::from_millis(1)).await;
        }
    }

    /// Starts a batch if one is due. The batch starts the next one when it ends.
    fn start_batch(self: &Arc<Self>) {
        let Some((number, at)) = self.batches.lock().begin(Instant::now()) else {
            return;
        };
        let this = Arc::clone(self);
        self.cluster.tasks.start(async move {
            if at > Instant::now() {
                sleep_until(at).await;
            }
            let asked = Instant::now();
            let (mut batch, ended) = {
                let mut state = this.batches.lock();
                let count = state.ended.len().min(MOST_ENDED);
                (state.take(asked), state.ended.drain(..count).collect())
            };
            let turns = batch.iter_mut().filter_map(|it| it.turn.take()).collect();
            let begun = batch.iter().flat_map(|call| {
                call.changes
                    .iter()
                    .map(|change| (call.number, change.clone()))
            });
            let told = this
                .update_pending_at_nodes(begun.collect(), ended, turns)
                .await;
            let arrivals = told.complete_arrivals();
            for call in batch {
                // The caller may have stopped waiting.
                let _ = call.confirmed.send(Begun {
                    confirmation: arrivals.map(|arrivals| Confirmation { arrivals, asked }),
                    must_wait: told.waiting.contains(&call.number),
                });
            }
            {
                let mut state = this.batches.lock();
                // If this batch took long, the next one is already in flight.
                if state.count == number {
                    state.begun = None;
                }
            }
            this.start_batch();
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn waiting(path: &str) -> Beginning {
        let change = PathChange {
            path: path.to_owned(),
            recursive: false,
        };
        Beginning {
            number: 1,
            changes: vec![change],
            turn: None,
            confirmed: oneshot::channel().0,
        }
    }

    #[test]
    fn waiting_changes_share_a_message_up_to_its_limit() {
        let mut state = BatchState::default();
        let now = Instant::now();
        assert!(state.begin(now).is_none());
        let long = format!("/{}", "x".repeat(LONGEST));
        state.waiting.extend(["/a", "/b", &long, "/c"].map(waiting));
        assert_eq!(state.begin(now), Some((1, now)));
        assert_eq!(state.take(now).len(), 2);
        assert_eq!(state.begin(now), None, "the first is in flight");
        let later = now + NEXT_AFTER;
        assert_eq!(state.begin(later), Some((2, later)), "it may hang");
        assert_eq!(state.take(later).len(), 1);
        state.begun = None;
        assert_eq!(state.begin(later), Some((3, later)));
        assert_eq!(state.take(later).len(), 1);
    }

    #[test]
    fn batches_are_paced_for_several_writers_and_not_for_one() {
        let mut state = BatchState::default();
        let now = Instant::now();
        let mut delay = |paths: &[&str]| {
            state.begun = None;
            state.waiting.extend(paths.iter().map(|path| waiting(path)));
            let (_, at) = state.begin(now).unwrap();
            state.take(at);
            at - now
        };
        assert_eq!(delay(&["/a"]), Duration::ZERO);
        assert_eq!(delay(&["/b"]), Duration::ZERO);
        assert_eq!(delay(&["/c", "/d"]), PACE);
        assert_eq!(delay(&["/e"]), PACE * 2);
        assert_eq!(delay(&["/f"]), Duration::ZERO);
    }
}
