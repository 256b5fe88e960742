//! Calls of a job to nodes. A node that does not answer is waited for, until it is back or has left the ring.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::future::{JoinAll, join_all};
use millpond_net::NetError;
use millpond_net::block_client::{BlockClient, PeerAddr};
use millpond_net::clock::{self, Age as _};
use millpond_proto::wire::call::NodeCall;
use millpond_proto::{ErrorKind, NodeId};
use millpond_ufs::hub::outwait_pauses;
use parking_lot::Mutex;

use crate::refusal::is_warming_up;
use crate::view::{CurrentView, answers_requests};

/// Longest wait for one answer.
const CALL_PATIENCE: Duration = Duration::from_secs(60);
/// Time for which a node may be unreachable or busy, although it is in the ring, before its calls fail.
const NODE_PATIENCE: Duration = Duration::from_secs(120);
/// Pause before a call is repeated.
const PAUSE: Duration = Duration::from_millis(250);

/// The nodes, as one job reaches them.
#[derive(Debug)]
pub(crate) struct JobNodes {
    peers: BlockClient,
    pub(super) view: Arc<CurrentView>,
    /// For each node whose last call failed, the time of the first such call.
    failing_since: Mutex<HashMap<NodeId, Instant>>,
}

impl JobNodes {
    pub(crate) fn new(peers: BlockClient, view: Arc<CurrentView>) -> Self {
        Self {
            peers,
            view,
            failing_since: Mutex::default(),
        }
    }

    /// Returns the nodes that may have blocks.
    pub(crate) fn all(&self) -> Vec<NodeId> {
        let placement = self.view.load();
        let members = placement.view().members.iter().map(|member| member.id);
        members
            .filter(|node| answers_requests(placement.view(), *node))
            .collect()
    }

    /// Asks [`all`](Self::all) nodes at once, and returns their answers.
    pub(crate) fn ask_all<F: Future>(&self, ask: impl FnMut(NodeId) -> F) -> JoinAll<F> {
        join_all(self.all().into_iter().map(ask))
    }

    /// Sends `call` to `node`, again and again while the node is unreachable or busy. Returns `None` if the node is gone.
    ///
    /// # Errors
    /// The node refused the call, or has been unreachable for too long.
    pub(super) async fn call<C: NodeCall>(
        &self,
        node: NodeId,
        call: &C,
    ) -> Result<Option<C::Answer>, NetError> {
        loop {
            let error = match outwait_pauses(|| self.call_once(node, call, CALL_PATIENCE)).await {
                // The node has held the call for a while.
                Err(error) if is_warming_up(&error) => {
                    self.failing_since.lock().remove(&node);
                    continue;
                }
                Err(error) if is_node_fault(&error) => error,
                answered => {
                    self.failing_since.lock().remove(&node);
                    return answered;
                }
            };
            let since = *self
                .failing_since
                .lock()
                .entry(node)
                .or_insert_with(clock::now);
            if since.age() > NODE_PATIENCE {
                return Err(error);
            }
            tokio::time::sleep(PAUSE).await;
        }
    }

    /// Sends `call` once to all nodes in service. Returns those that answer, with their answers.
    pub(super) async fn ask_serving<C: NodeCall>(
        &self,
        call: &C,
        patience: Duration,
    ) -> Vec<(NodeId, C::Answer)> {
        let placement = self.view.load();
        let nodes = placement.view().serving().map(PeerAddr::from);
        let asking = nodes.map(|node| async move {
            let answer = self.peers.call(&node, call.clone(), patience);
            Some((node.id, answer.await.ok()?))
        });
        let asking = join_all(asking);
        asking.await.into_iter().flatten().collect()
    }

    /// Sends `call` to `node` once. Returns `None` if the node is gone.
    pub(crate) async fn call_once<C: NodeCall>(
        &self,
        node: NodeId,
        call: &C,
        patience: Duration,
    ) -> Result<Option<C::Answer>, NetError> {
        let placement = self.view.load();
        let Some(member) = placement
            .view()
            .member(node)
            .filter(|_| answers_requests(placement.view(), node))
        else {
            return Ok(None);
        };
        let peer = PeerAddr::from(member);
        self.peers
            .call(&peer, call.clone(), patience)
            .await
            .map(Some)
    }
}

/// Reports whether a call failed because of its node, and not because of its content or a store.
const fn is_node_fault(error: &NetError) -> bool {
    match error {
        NetError::Refused { kind, .. } => matches!(kind, ErrorKind::Busy),
        NetError::Encode(_) => false,
        _ => true,
    }
}
