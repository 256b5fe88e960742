//! Requests to cache nodes to measure the cached part of a path, or of each entry of a directory.
//! The coordinator itself never lists a store.
//!
//! The leader keeps the requests in memory. Nodes get them with the answers to their exchanges of work.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use millpond_proto::NodeId;
use millpond_proto::browse::{BrowseQuery, Browsed};
use millpond_proto::cached::CachedQuery;
use millpond_proto::work::Measured;
use tokio::sync::{oneshot, watch};

/// Most requests of one kind that wait or run.
const MAX_OPEN: usize = 64;
/// Most requests of one kind that a node works on at a time.
const MAX_PER_NODE: usize = 2;
/// Time without a word from its node after which a request goes to another one.
const ASK_ANOTHER_AFTER: Duration = Duration::from_secs(5);

/// The requests of both kinds. They have separate limits, so that long measurements hold up no page.
#[derive(Debug, Default)]
pub(crate) struct Measurements {
    /// The requests to measure a path.
    pub(crate) paths: NodeRequests<CachedQuery, Measured>,
    /// The requests for pages of the dashboard's browser.
    pub(crate) pages: NodeRequests<BrowseQuery, Browsed>,
}

/// The requests whose answer somebody waits for, by random numbers. Subscribers hear of each new one.
#[derive(Debug)]
pub(crate) struct NodeRequests<Q, A>(watch::Sender<BTreeMap<u64, Measurement<Q, A>>>);

/// One request with the query `Q` and the answer `A`.
#[derive(Debug)]
pub(crate) struct Measurement<Q, A> {
    query: Q,
    /// The node that works on it, and when it last said so.
    taken: Option<(NodeId, Instant)>,
    result: oneshot::Sender<A>,
}

impl<Q, A> Default for NodeRequests<Q, A> {
    fn default() -> Self {
        Self(watch::Sender::default())
    }
}

impl<Q: Clone, A: Clone> NodeRequests<Q, A> {
    /// Asks the next free node. Returns the receiver of the answer; `None` if too many are open.
    pub(crate) fn request(&self, query: Q) -> Option<oneshot::Receiver<A>> {
        let (result, receiver) = oneshot::channel();
        let request = Measurement {
            query,
            taken: None,
            result,
        };
        let is_added = self.0.send_if_modified(|open| {
            open.retain(|_, request| !request.result.is_closed());
            // Random, because nodes may still work on the numbers of an earlier leader.
            open.len() < MAX_OPEN && open.insert(rand::random(), request).is_none()
        });
        is_added.then_some(receiver)
    }

    /// Subscribes to new requests.
    pub(crate) fn subscribe(&self) -> watch::Receiver<BTreeMap<u64, Measurement<Q, A>>> {
        self.0.subscribe()
    }

    /// Passes on the `results` of `node`, which still works on the requests `running`. Returns those
    /// that it is to start.
    pub(crate) fn exchange(
        &self,
        node: NodeId,
        running: &[u64],
        results: &[(u64, A)],
        now: Instant,
    ) -> Vec<(u64, Q)> {
        let mut due = Vec::new();
        self.0.send_if_modified(|open| {
            for (number, result) in results {
                if let Some(request) = open.remove(number) {
                    // The caller may have given up.
                    let _ = request.result.send(result.clone());
                }
            }
            for (number, request) in open.iter_mut().filter(|(_, open)| !open.result.is_closed()) {
                let is_running = running.contains(number);
                // A node that took the request and does not run it has missed the answer.
                let is_free = request.taken.is_none_or(|(taker, at)| {
                    taker == node || now.saturating_duration_since(at) > ASK_ANOTHER_AFTER
                });
                let starts = !is_running && is_free && running.len() + due.len() < MAX_PER_NODE;
                if is_running || starts {
                    request.taken = Some((node, now));
                }
                if starts {
                    due.push((*number, request.query.clone()));
                }
            }
            false
        });
        due
    }
}
