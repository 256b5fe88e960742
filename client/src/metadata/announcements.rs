//! Announces this client's changes to the nodes. It knows no cache, and no change of another client.
//!
//! | module | holds |
//! |---|---|
//! | `change_batches` | the changes that wait for the next message |
//! | `node_notices` | one message to all nodes, and what a silent node has missed |

pub(super) mod change_batches;
mod node_notices;

use std::sync::{Arc, OnceLock};

use millpond_proto::PathChange;
use parking_lot::Mutex;
use tokio::sync::watch;

use crate::cluster::ClusterService;
use change_batches::BatchState;
pub use node_notices::Refreshed;

/// Called with what a silent node has missed, once that is back and all nodes were told again.
pub(super) type MissedObserver = Box<dyn Fn(PathChange) + Send + Sync>;

/// This client's ids at the nodes, and the changes that they are still to be told of.
pub(crate) struct Announcements {
    cluster: Arc<ClusterService>,
    origin: u64,
    turn_id: OnceLock<u64>,
    batches: Mutex<BatchState>,
    /// Signals that a node answers again which this client's changes have passed over.
    node_returns: watch::Sender<()>,
    observer: MissedObserver,
}

impl Announcements {
    pub(super) fn new(cluster: Arc<ClusterService>, observer: MissedObserver) -> Arc<Self> {
        Arc::new(Self {
            cluster,
            origin: rand::random(),
            turn_id: OnceLock::new(),
            batches: Mutex::default(),
            node_returns: watch::Sender::new(()),
            observer,
        })
    }

    /// Returns the id of this client's own changes, which the nodes do not report back.
    pub(crate) const fn origin(&self) -> u64 {
        self.origin
    }

    /// Returns the id under which this client takes turns.
    pub(super) fn turn_id(&self) -> u64 {
        self.turn_id.get().copied().unwrap_or(self.origin)
    }

    /// Sets that id, unless it was set before. All processes of a mount have the same, so that none
    /// waits for the one that it has taken over from.
    pub(crate) fn take_turns_as(&self, id: u64) {
        let _ = self.turn_id.set(id);
    }

    /// Returns a receiver that changes whenever a silent node answers again.
    pub(super) fn node_returns(&self) -> watch::Receiver<()> {
        self.node_returns.subscribe()
    }
}

millpond_proto::debug_fields!(Announcements { origin, batches });
