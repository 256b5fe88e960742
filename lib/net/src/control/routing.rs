//! The cluster view together with the ring that follows from it.

use std::sync::Arc;

use millpond_proto::{ClusterView, NodeId, Ring};

use crate::block_client::PeerAddr;

/// Everything that decides which node a request goes to, as one immutable value.
#[derive(Debug, Clone)]
pub struct Routing {
    /// The cluster view.
    pub view: Arc<ClusterView>,
    /// The ring of the view's epoch.
    pub ring: Arc<Ring>,
}

impl Routing {
    /// Returns the routing for the first view of a process.
    pub fn first(view: ClusterView) -> Self {
        let ring = Ring::new(view.epoch, &view.members);
        Self {
            view: Arc::new(view),
            ring: Arc::new(ring),
        }
    }

    /// Returns the routing for the next view. The ring is built anew only if the nodes in service changed.
    #[must_use]
    pub fn advance(&self, view: ClusterView) -> Self {
        if view.cluster != self.view.cluster {
            return Self::first(view);
        }
        // Coordinators that have lost changes use an epoch again.
        let ring = if view.epoch == self.view.epoch && view.serving().eq(self.view.serving()) {
            Arc::clone(&self.ring)
        } else {
            Arc::new(Ring::new(view.epoch, &view.members))
        };
        Self {
            view: Arc::new(view),
            ring,
        }
    }

    /// Returns the address of `node`; `None` if the view does not contain it.
    pub fn peer(&self, node: NodeId) -> Option<PeerAddr> {
        self.view.member(node).map(PeerAddr::from)
    }
}
