//! Requests to cache nodes to measure the cached part of a path. The coordinator itself never lists a store.
//!
//! The leader keeps the requests in memory. Nodes get them with the answers to their exchanges of work.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use millpond_proto::NodeId;
use millpond_proto::cached::CachedQuery;
use millpond_proto::work::{Measured, WorkReport};
use tokio::sync::{oneshot, watch};

/// Most measurements that wait or run.
const MAX_OPEN: usize = 64;
/// Most measurements that one node makes at a time.
const MAX_PER_NODE: usize = 2;
/// Time without a word from its node after which a measurement goes to another one.
const ASK_ANOTHER_AFTER: Duration = Duration::from_secs(5);

/// The measurements whose result somebody waits for, by random numbers. Subscribers hear of each new one.
#[derive(Debug, Default)]
pub struct Measurements(watch::Sender<BTreeMap<u64, Measurement>>);

/// One request.
#[derive(Debug)]
pub struct Measurement {
    query: CachedQuery,
    /// The node that makes it, and when it last said so.
    taken: Option<(NodeId, Instant)>,
    result: oneshot::Sender<Measured>,
}

impl Measurements {
    /// Asks the next free node for a measurement. Returns the receiver of the result; `None` if too many are open.
    pub fn request(&self, query: CachedQuery) -> Option<oneshot::Receiver<Measured>> {
        let (result, receiver) = oneshot::channel();
        let is_added = self.0.send_if_modified(|open| {
            open.retain(|_, measurement| !measurement.result.is_closed());
            // Random, because nodes may still work on the numbers of an earlier leader.
            open.len() < MAX_OPEN
                && open
                    .insert(
                        rand::random(),
                        Measurement {
                            query,
                            taken: None,
                            result,
                        },
                    )
                    .is_none()
        });
        is_added.then_some(receiver)
    }

    /// Subscribes to new requests.
    pub fn subscribe(&self) -> watch::Receiver<BTreeMap<u64, Measurement>> {
        self.0.subscribe()
    }

    /// Passes on the results in a node's report. Returns the measurements that the node is to start.
    pub fn exchange(&self, report: &WorkReport, now: Instant) -> Vec<(u64, CachedQuery)> {
        let mut due = Vec::new();
        self.0.send_if_modified(|open| {
            for (number, result) in &report.measured {
                if let Some(measurement) = open.remove(number) {
                    // The caller may have given up.
                    let _ = measurement.result.send(result.clone());
                }
            }
            for (number, measurement) in
                open.iter_mut().filter(|(_, open)| !open.result.is_closed())
            {
                let is_running = report.measuring.contains(number);
                // A node that took the measurement and does not run it has missed the answer.
                let is_free = measurement.taken.is_none_or(|(node, at)| {
                    node == report.node || now.saturating_duration_since(at) > ASK_ANOTHER_AFTER
                });
                let starts =
                    !is_running && is_free && report.measuring.len() + due.len() < MAX_PER_NODE;
                if is_running || starts {
                    measurement.taken = Some((report.node, now));
                }
                if starts {
                    due.push((*number, measurement.query.clone()));
                }
            }
            false
        });
        due
    }
}
