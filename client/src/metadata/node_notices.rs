//! Tells the nodes of changes, and waits until they and their clients have forgotten the old state.
//!
//! A node that is silent holds up changes once, until its [leases](millpond_proto::lease) have ended. It is told later
//! what it has missed.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::future::{BoxFuture, join_all};
use millpond_net::block_client::PeerAddr;
use millpond_proto::change::{is_below, parent};
use millpond_proto::lease::{WRITER_PATIENCE, WRITER_RETRY};
use millpond_proto::wire::frame::NodeOp;
use millpond_proto::wire::manage::{CacheCall, Rename, split_for_calls};
use millpond_proto::wire::query::PathQuery;
use millpond_proto::{ErrorKind, MountId, NodeId, PathChange};
use parking_lot::Mutex;
use tokio::time::sleep;

use crate::error::ClientError;
use crate::metadata::MetadataService;

/// Longest time that a reader that found its file changed waits for the nodes to confirm that.
const HINT_WITHIN: Duration = Duration::from_secs(1);

/// The nodes that confirmed a change, and those that did not.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Refreshed {
    /// Nodes that forgot the old state, together with their clients.
    pub told: Vec<NodeId>,
    /// Nodes that did not answer. They are told when they answer again, if this client still runs.
    pub silent: Vec<NodeId>,
}

/// A node and its incarnation. A restarted node has missed nothing, since it has nothing cached.
type NodeProcess = (NodeId, u64);

/// The nodes that this client does not wait for, each with a change that covers all that it has missed.
#[derive(Debug, Default)]
pub(crate) struct SilentNodes(Mutex<HashMap<NodeProcess, PathChange>>);

impl MetadataService {
    /// Begins and ends pending changes at all nodes. Returns the version of the view if all of its nodes have confirmed that.
    pub(crate) async fn update_pending_at_nodes(
        self: &Arc<Self>,
        begun: Vec<(u64, PathChange)>,
        ended: Vec<u64>,
    ) -> Option<u64> {
        // The batch before may have hung for a moment, and left nothing for this one.
        if begun.is_empty() && ended.is_empty() {
            return None;
        }
        let snapshot = self.cluster.snapshot();
        let changes: Vec<_> = begun.iter().map(|(_, change)| change.clone()).collect();
        let query = PathQuery::Pending {
            begun,
            ended,
            origin: self.origin,
        };
        let nodes = snapshot
            .view()
            .serving()
            .map(|node| (node.id, node.incarnation));
        let answers = join_all(nodes.map(|node| self.tell_node(node, &query, &changes))).await;
        (!answers.contains(&false)).then_some(snapshot.view().version)
    }

    /// Makes all nodes and their clients forget what `changes` concern, which the store has already.
    pub(crate) async fn forget_at_nodes(self: &Arc<Self>, changes: &[PathChange]) -> Refreshed {
        let mut refreshed = Refreshed::default();
        let snapshot = self.cluster.snapshot();
        let serving = snapshot.view().serving();
        let mut nodes: Vec<NodeProcess> = serving.map(|node| (node.id, node.incarnation)).collect();
        // First all nodes forget, then all tell their clients: a client asks again at once, and may ask any node.
        for publish in [false, true] {
            let query = self.forget_query(changes, publish);
            let notices = nodes
                .iter()
                .map(|node| self.tell_node(*node, &query, changes));
            let mut answers = join_all(notices).await.into_iter();
            let silent = nodes.extract_if(.., |_| answers.next() != Some(true));
            refreshed.silent.extend(silent.map(|(id, _)| id));
        }
        refreshed.told = nodes.into_iter().map(|(id, _)| id).collect();
        refreshed
    }

    /// Makes the owners of a file forget it, and tell their clients, since a reader found it changed.
    pub(crate) async fn forget_at_owners(&self, change: &PathChange, mount: MountId, below: &str) {
        // Other clients may still read the old version. They learn of the change from the nodes, before they come
        // across it themselves.
        let snapshot = self.cluster.snapshot();
        // Clients of earlier releases ask the owners of the file itself.
        let questions = [
            self.directory_owner_query(&snapshot, mount, below),
            self.owner_query(&snapshot, mount, below),
        ];
        let owners = questions
            .into_iter()
            .flatten()
            .flat_map(|question| question.peers);
        let owners: HashMap<_, _> = owners.map(|peer| (peer.id, peer)).collect();
        let query = self.forget_query(std::slice::from_ref(change), true);
        let deadline = Instant::now() + HINT_WITHIN;
        join_all(
            owners
                .values()
                .map(|peer| self.send_notice(peer, &query, deadline)),
        )
        .await;
    }

    /// Tells the nodes of `renames` in `mount` while these are pending, so that cached blocks follow
    /// them. A node that misses that fetches its blocks again.
    pub(crate) async fn report_renames(
        &self,
        mount: MountId,
        renames: impl IntoIterator<Item = Rename>,
    ) {
        let snapshot = self.cluster.snapshot();
        let answering = snapshot.view().serving().filter(|node| {
            !self
                .silent_nodes
                .0
                .lock()
                .contains_key(&(node.id, node.incarnation))
        });
        let peers: Vec<_> = answering
            .filter_map(|node| snapshot.peer(node.id))
            .collect();
        for renames in split_for_calls(renames) {
            let query = PathQuery::Manage(CacheCall::Renamed { mount, renames });
            let deadline = Instant::now() + HINT_WITHIN;
            join_all(
                peers
                    .iter()
                    .map(|peer| self.ask_node::<()>(peer, NodeOp::Manage, query.clone(), deadline)),
            )
            .await;
        }
    }

    /// Sends `node` the `query` about `changes` until it confirms them, or its leases have ended. Reports whether it has
    /// confirmed them.
    async fn tell_node(
        self: &Arc<Self>,
        node: NodeProcess,
        query: &PathQuery,
        changes: &[PathChange],
    ) -> bool {
        let deadline = Instant::now() + WRITER_PATIENCE;
        loop {
            let is_silent = self.silent_nodes.0.lock().contains_key(&node);
            if is_silent || Instant::now() >= deadline {
                self.record_missed(node, changes);
                return false;
            }
            // The clients of a node give up their leases when they see it leave.
            let Some(peer) = self.address_in_service(node) else {
                return false;
            };
            match self.send_notice(&peer, query, deadline).await {
                Ok(()) => return true,
                // The node is of an earlier release, or this client may not name the path.
                Err(error)
                    if matches!(
                        error.kind(),
                        ErrorKind::Invalid | ErrorKind::Unsupported | ErrorKind::Denied
                    ) =>
                {
                    return false;
                }
                Err(_) => {
                    self.pause_before_retry(
                        node,
                        deadline.saturating_duration_since(Instant::now()),
                    )
                    .await
                }
            }
        }
    }

    /// Records that `node` has missed `changes`. If these are the first, starts a task that tells it when it is back.
    fn record_missed(self: &Arc<Self>, node: NodeProcess, changes: &[PathChange]) {
        if changes.is_empty() {
            return;
        }
        let mut silent = self.silent_nodes.0.lock();
        let earlier = silent.remove(&node);
        if earlier.is_none() {
            tracing::warn!(node = %node.0, "a node does not confirm changes; writers go on without it until it answers");
            self.cluster.tasks.start(self.tell_when_back(node));
        }
        let missed = earlier.into_iter().chain(changes.iter().cloned());
        silent.extend(missed.reduce(covering).map(|missed| (node, missed)));
    }

    /// Waits until the silent `node` answers or leaves. If it answers, announces again what it has missed: to all nodes,
    /// because any client may have asked this one meanwhile.
    fn tell_when_back(self: &Arc<Self>, node: NodeProcess) -> BoxFuture<'static, ()> {
        // The task must not keep the client alive.
        let service = Arc::downgrade(self);
        Box::pin(async move {
            while let Some(service) = service.upgrade() {
                let peer = service.address_in_service(node);
                let deadline = Instant::now() + WRITER_PATIENCE;
                if let Some(peer) = &peer
                    && service
                        .send_notice(peer, &service.forget_query(&[], false), deadline)
                        .await
                        .is_err()
                {
                    service.pause_before_retry(node, WRITER_RETRY).await;
                    continue;
                }
                let missed = service.silent_nodes.0.lock().remove(&node);
                if let (Some(missed), Some(_)) = (missed, peer) {
                    service.forget_at_nodes(std::slice::from_ref(&missed)).await;
                    service.publish(missed);
                }
                return;
            }
        })
    }

    /// Waits for `longest` at most, and lets the next request try `node` although it has failed.
    async fn pause_before_retry(&self, (node, _): NodeProcess, longest: Duration) {
        sleep(WRITER_RETRY.min(longest)).await;
        if let Some(peers) = &self.cluster.peers {
            peers.client.end_pause(node);
        }
    }

    /// Returns the address of `node`, unless it has left service or was restarted.
    fn address_in_service(&self, (id, incarnation): NodeProcess) -> Option<PeerAddr> {
        let snapshot = self.cluster.snapshot();
        let member = snapshot.view().member(id)?;
        snapshot
            .peer(id)
            .filter(|_| member.state.serves() && member.incarnation == incarnation)
    }

    /// Returns the request to forget what `changes` concern. With `publish`, a node's clients forget it too.
    fn forget_query(&self, changes: &[PathChange], publish: bool) -> PathQuery {
        PathQuery::Forget {
            changes: changes.to_vec(),
            origin: self.origin,
            publish,
        }
    }

    /// Sends `query` to `peer`, once.
    async fn send_notice(
        &self,
        peer: &PeerAddr,
        query: &PathQuery,
        deadline: Instant,
    ) -> Result<(), ClientError> {
        let told = self
            .ask_node(peer, NodeOp::Forget, query.clone(), deadline)
            .await;
        told.inspect_err(|error| {
            tracing::debug!(node = %peer.id, error = error as &dyn std::error::Error, "a node did not confirm a change");
        })
    }
}

/// Returns the smallest change that concerns all that `a` and `b` concern.
fn covering(a: PathChange, b: PathChange) -> PathChange {
    let mut path = &*a.path;
    while path != b.path && !is_below(&b.path, path) {
        path = parent(path).unwrap_or(&b.path);
    }
    PathChange {
        path: path.to_owned(),
        recursive: a.recursive || b.recursive || a.path != b.path,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn missed_changes_are_covered_by_their_common_directory() {
        let change = |path: &str, recursive| PathChange {
            path: path.to_owned(),
            recursive,
        };
        let cover = |a, b| covering(change(a, false), change(b, false));
        assert_eq!(cover("/a/f", "/a/f"), change("/a/f", false));
        assert_eq!(cover("/a/f", "/a/fg"), change("/a", true));
        assert_eq!(cover("/a", "/a/b/c"), change("/a", true));
        assert_eq!(cover("/a/b/c", "/a"), change("/a", true));
        assert_eq!(cover("/a/f", "/b/f"), PathChange::everything());
    }
}
