//! The cache nodes: connections to them, and which of them are told, preferred or bypassed.

use std::sync::Arc;

use millpond_net::block_client::BlockClient;
use millpond_net::control::ViewWatch;
use millpond_net::{clock, roster};
use millpond_proto::{ClusterView, Epoch, NodeId};
use parking_lot::Mutex;

use crate::cluster::bypass::BypassPolicy;
use crate::cluster::replicas::HotFiles;
use crate::coherence::writer::Audience;

/// The client's connections to the cache nodes.
pub(crate) struct Peers {
    /// The nodes that are told of changes.
    pub(crate) audience: Mutex<Audience>,
    /// Also keeps the health of each node.
    pub(crate) client: BlockClient,
    pub(crate) write_back: Arc<millpond_write_back::Cluster>,
    pub(crate) files: millpond_stack::ClusterFiles,
    pub(crate) watch: ViewWatch,
    /// Decides which nodes are bypassed because the store is faster.
    pub(crate) bypasses: Mutex<BypassPolicy>,
    /// Files whose blocks several nodes serve.
    pub(crate) hot: HotFiles,
}

impl Peers {
    /// Returns the connections of a client that follows the views of `watch`.
    pub(crate) fn new(client: BlockClient, watch: ViewWatch) -> Self {
        let mut audience = Audience::new(client.timeouts());
        if let Some(routing) = watch.current() {
            audience.follow_view(
                routing.view.epoch,
                roster::of_view(&routing.view),
                clock::now(),
            );
        }
        Self {
            audience: Mutex::new(audience),
            write_back: millpond_write_back::Cluster::new(&watch, client.clone()),
            files: millpond_stack::ClusterFiles::new(&watch, client.clone()),
            client,
            watch,
            bypasses: Mutex::default(),
            hot: HotFiles::default(),
        }
    }

    /// Reports an epoch that a node named. If it is newer than the current view, the client asks the coordinators.
    pub(crate) fn report_epoch(&self, epoch: Epoch) {
        self.watch.hint(epoch);
    }

    /// Returns the nodes that are bypassed because the store is faster.
    pub(crate) fn bypassed_nodes(&self) -> Vec<NodeId> {
        self.bypasses.lock().bypassed_nodes()
    }

    /// Forgets nodes that are not in service in `view`, and mounts that it lacks.
    pub(crate) fn retain(&self, before: &ClusterView, view: &ClusterView) {
        self.audience
            .lock()
            .follow_view(view.epoch, roster::of_view(view), clock::now());
        let serves = |id| {
            view.member(id).is_some_and(|member| member.state.serves())
                && !roster::was_restarted(id, before, view)
        };
        self.client.retain(serves);
        let is_mounted = |mount| view.mounts.by_id(mount).is_some();
        self.bypasses.lock().retain(serves, is_mounted);
    }
}

millpond_proto::debug_fields!(Peers { client });
