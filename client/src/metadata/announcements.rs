//! The state with which this client announces its changes to the nodes.

use std::sync::OnceLock;

use tokio::sync::watch;

use super::change_batches::ChangeBatches;

/// This client's ids at the nodes, and the changes that they are still to be told of.
#[derive(Debug)]
pub(crate) struct Announcements {
    origin: u64,
    turn_id: OnceLock<u64>,
    batches: ChangeBatches,
    node_returns: watch::Sender<()>,
}

impl Announcements {
    pub(super) fn new() -> Self {
        Self {
            origin: rand::random(),
            turn_id: OnceLock::new(),
            batches: ChangeBatches::default(),
            node_returns: watch::Sender::new(()),
        }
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

    /// Returns the changes that wait for the next message.
    pub(super) const fn batches(&self) -> &ChangeBatches {
        &self.batches
    }

    /// Signals that a node answers again which this client's changes have passed over.
    pub(super) fn note_node_return(&self) {
        self.node_returns.send_replace(());
    }

    /// Subscribes to these signals.
    pub(super) fn node_returns(&self) -> watch::Receiver<()> {
        self.node_returns.subscribe()
    }
}
