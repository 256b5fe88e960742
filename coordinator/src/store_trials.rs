//! Requests to cache nodes to try a store before it is mounted. The nodes must reach the store; the coordinator itself
//! never connects to one.
//!
//! The leader keeps the requests in memory. Nodes get them with the answers to their heartbeats.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use millpond_proto::wire::pb;
use millpond_proto::{Finding, NodeId};
use parking_lot::Mutex;
use tokio::sync::oneshot;

// A third of `TRIAL_TIMEOUT`, for which the caller waits, so that two more nodes can be asked.
/// Time after which a second node is asked, because the first one may never answer.
const ASK_ANOTHER_AFTER: Duration = Duration::from_secs(10);

/// The node that tried a store, and its findings.
pub(crate) type TrialResult = (NodeId, Vec<Finding>);

/// The requests whose result somebody waits for.
#[derive(Debug, Default)]
pub(crate) struct StoreTrials(Mutex<TrialQueue>);

/// The open requests by id, and the last id.
#[derive(Debug, Default)]
struct TrialQueue {
    last: u64,
    open: BTreeMap<u64, PendingTrial>,
}

/// One request to try a store.
#[derive(Debug)]
struct PendingTrial {
    order: pb::Trial,
    /// The node that was asked last, and the time.
    asked: Option<(NodeId, Instant)>,
    result_sender: oneshot::Sender<TrialResult>,
}

impl StoreTrials {
    /// Asks the next node that sends a heartbeat to try the store at `ufs` with `options`. The receiver gets the
    /// result.
    pub(crate) fn request(
        &self,
        ufs: String,
        options: BTreeMap<String, String>,
    ) -> oneshot::Receiver<TrialResult> {
        let (result_sender, receiver) = oneshot::channel();
        let mut state = self.0.lock();
        state.last += 1;
        let id = state.last;
        let order = pb::Trial {
            id,
            ufs,
            options: options.into_iter().collect(),
        };
        let open = PendingTrial {
            order,
            asked: None,
            result_sender,
        };
        state.open.insert(id, open);
        receiver
    }

    /// Returns the stores that `node` is to try. Called when its heartbeat arrives, at `now`.
    pub(crate) fn due_for_node(&self, node: NodeId, now: Instant) -> Vec<pb::Trial> {
        let mut state = self.0.lock();
        if state.open.is_empty() {
            return Vec::new();
        }
        // A caller that gave up has dropped its receiver.
        state.open.retain(|_, open| !open.result_sender.is_closed());
        let due = state.open.values_mut().filter(|open| {
            // The node that was asked last may still be trying, so only a different one is asked again.
            open.asked.is_none_or(|(asked, at)| {
                asked != node && now.saturating_duration_since(at) >= ASK_ANOTHER_AFTER
            })
        });
        due.map(|open| {
            open.asked = Some((node, now));
            open.order.clone()
        })
        .collect()
    }

    /// Passes the findings of `node` on to the caller that waits for them. A second result for the same request is
    /// dropped.
    pub(crate) fn report(&self, node: NodeId, trial: u64, findings: Vec<Finding>) {
        if let Some(open) = self.0.lock().open.remove(&trial) {
            // The caller may have given up, and dropped the receiver.
            let _ = open.result_sender.send((node, findings));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_second_node_tries_a_store_if_the_first_does_not_answer() {
        let trials = StoreTrials::default();
        let start = Instant::now();
        assert!(trials.due_for_node(NodeId(1), start).is_empty());
        let mut tried = trials.request("memory:///x".into(), BTreeMap::new());
        let given = trials.due_for_node(NodeId(1), start);
        assert_eq!(given.len(), 1);
        let later = start + ASK_ANOTHER_AFTER;
        assert!(trials.due_for_node(NodeId(2), start).is_empty());
        assert!(trials.due_for_node(NodeId(1), later).is_empty());
        assert_eq!(trials.due_for_node(NodeId(2), later), given);
        trials.report(NodeId(2), given[0].id, vec![Finding::success("list")]);
        trials.report(NodeId(1), given[0].id, vec![]);
        let (node, findings) = tried.try_recv().unwrap();
        assert_eq!(
            (node, findings),
            (NodeId(2), vec![Finding::success("list")])
        );
    }

    #[test]
    fn a_request_whose_caller_gave_up_is_dropped() {
        let trials = StoreTrials::default();
        drop(trials.request("memory:///x".into(), BTreeMap::new()));
        assert!(trials.due_for_node(NodeId(1), Instant::now()).is_empty());
    }
}
