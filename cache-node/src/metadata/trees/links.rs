//! Calls about trees from this node to others.

use std::sync::Arc;

use futures::FutureExt as _;
use futures::future::join_all;
use millpond_names::calls::trees::{Ask, ChangesSince};
use millpond_names::{HeardChanges, LoadedTree, TreeAnswer, TreeQuestion};
use millpond_net::NetError;
use millpond_net::block_client::{BlockClient, PeerAddr};
use millpond_net::clock::BootTime;
use millpond_proto::wire::call::NodeCall;
use millpond_proto::wire::query::PathInMount;
use millpond_proto::{ErrorKind, MountId, NodeId};
use rand::seq::IteratorRandom as _;
use tokio::time::timeout;

use super::holder::PAGE_WAIT;
use crate::metadata::BackgroundTasks;
use crate::view::CurrentView;

/// Number of nodes that may hold the flat listings of a mount. The second one has them after the
/// first has come back, or after a new first one has joined.
const HOLDERS: usize = 2;

/// Number of nodes that are asked for the loaded trees.
const WITNESSES: usize = 3;

/// The other nodes, as this one reaches them.
#[derive(Debug, Clone)]
pub(crate) struct TreeLinks {
    pub(crate) me: NodeId,
    pub(crate) view: Arc<CurrentView>,
    pub(crate) peers: BlockClient,
}

impl TreeLinks {
    /// Returns the nodes that may hold the flat listings of `mount`: the owners of its root, the
    /// first one first.
    pub(super) fn holders(&self, mount: MountId) -> Vec<NodeId> {
        let placement = self.view.load();
        let Some(store) = placement.view().mounts.by_id(mount).map(|it| &it.ufs) else {
            return Vec::new();
        };
        let below = String::new();
        let root = PathInMount { mount, below }.ring_key(store);
        placement.ring().owners(&root, HOLDERS).as_slice().to_vec()
    }

    pub(super) fn is_mounted(&self, mount: MountId) -> bool {
        self.view.load().view().mounts.by_id(mount).is_some()
    }

    /// Puts `question` about a path in `mount` to `holder`. Returns `None` if that fails, or has
    /// lately been silent.
    pub(super) async fn ask(
        &self,
        holder: NodeId,
        mount: MountId,
        question: TreeQuestion,
        tasks: &BackgroundTasks,
    ) -> Option<TreeAnswer> {
        let peer = self.address(holder)?;
        if self.peers.is_suspect(holder) {
            return None;
        }
        let peers = self.peers.clone();
        let mut asking = Box::pin(async move {
            let call = Ask { mount, question };
            let answer = peers
                .call(&peer, call, peers.timeouts().tree_holder())
                .await;
            if answer
                .as_ref()
                .is_err_and(|it| it.kind() == ErrorKind::Timeout)
            {
                peers.health(&peer).suspect();
            }
            answer.ok()
        });
        let answer = timeout(
            PAGE_WAIT + self.peers.timeouts().memory_answer(),
            &mut asking,
        )
        .await;
        // The caller goes on, but a holder that is only slow must not count as silent.
        if answer.is_err() {
            tasks.spawn(asking.map(drop));
        }
        answer.ok()?
    }

    /// Sends `call` to `node` once. A node that misses it is told by the next reader or recall.
    pub(super) async fn tell(&self, node: NodeId, call: &impl NodeCall<Answer = ()>) {
        if let Some(peer) = self.address(node).filter(|_| node != self.me) {
            let patience = self.peers.timeouts().memory_answer();
            let _ = self.peers.call(&peer, call.clone(), patience).await;
        }
    }

    /// Sends `call` to all other nodes once.
    pub(super) async fn tell_all(&self, call: &impl NodeCall<Answer = ()>) {
        join_all(self.others().iter().map(|peer| self.tell(peer.id, call))).await;
    }

    /// Asks `peer` for the changes from `since` on. Returns `None` if it does not have them.
    pub(in crate::metadata) async fn changes_since(
        &self,
        peer: &PeerAddr,
        since: BootTime,
    ) -> Result<Option<HeardChanges>, NetError> {
        // Calls that failed while this node was cut off say nothing about the peer.
        self.peers.end_pause(peer.id);
        let age = BootTime::now().0.saturating_sub(since.0);
        let call = ChangesSince {
            age_ms: age.as_millis() as u64,
        };
        let patience = self.peers.timeouts().longest_absence();
        self.peers.call(peer, call, patience).await
    }

    /// Asks some other nodes for trees with `call`. Returns `None` if there are nodes, and none answers.
    pub(super) async fn recall(
        &self,
        call: impl NodeCall<Answer = Vec<LoadedTree>>,
    ) -> Option<Vec<LoadedTree>> {
        let others = self.others().into_iter();
        let witnesses = others.sample(&mut rand::rng(), WITNESSES);
        let ask = |peer| {
            self.peers
                .call(peer, call.clone(), self.peers.timeouts().memory_answer())
        };
        let answers = join_all(witnesses.iter().map(ask)).await;
        let has_answer = answers.is_empty() || answers.iter().any(Result::is_ok);
        has_answer.then(|| answers.into_iter().flatten().flatten().collect())
    }

    pub(in crate::metadata) fn others(&self) -> Vec<PeerAddr> {
        let placement = self.view.load();
        let others = placement.view().serving().filter(|it| it.id != self.me);
        others.map(PeerAddr::from).collect()
    }

    fn address(&self, node: NodeId) -> Option<PeerAddr> {
        self.view.load().view().member(node).map(PeerAddr::from)
    }
}
