//! Asks a node which nodes are in service, where no coordinator tells.
//!
//! The request is one for counters with another block index.

use millpond_proto::wire::frame::{NodeOp, NodeRequest, Tier};
use millpond_proto::wire::query;
use millpond_proto::{BlockId, ClusterView, Epoch, FileId, NodeId};
use tokio::time::Instant;

use crate::NetError;
use crate::block_client::{BlockClient, PeerAddr};

/// The tier in the head of an answer that is a roster. Callers of 0.9.0 check it.
pub const ANSWER_TIER: Tier = Tier::Memory;

/// A node and its incarnation, which grows with each start.
pub type NodeProcess = (NodeId, u64);

/// The nodes in service, with their addresses.
pub type Roster = Vec<(NodeProcess, String)>;

/// The moment at which a node answers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RosterQuestion {
    /// The node answers at once.
    Present = 1,
    /// The node answers once it has the request's epoch, and the writers of all pending changes know it.
    Settled = 2,
}

impl RosterQuestion {
    /// Returns the question that `request` is, if any.
    pub fn of(request: &NodeRequest) -> Option<Self> {
        let is_it = |it: &Self| request.op == NodeOp::Stats && request.block.index == *it as u64;
        [Self::Present, Self::Settled].into_iter().find(is_it)
    }

    /// Asks `peer`. Returns its epoch and roster.
    ///
    /// # Errors
    /// The errors of [`BlockClient::request`].
    pub async fn ask(
        self,
        client: &BlockClient,
        peer: &PeerAddr,
        epoch: Epoch,
        deadline: Instant,
    ) -> Result<(Epoch, Roster), NetError> {
        let request = NodeRequest::new(
            NodeOp::Stats,
            epoch,
            BlockId::new(FileId([0; 16]), self as u64),
        );
        let response = client.request(peer, &request, deadline).await?;
        let head = response.head;
        let data = response.read_data().await?;
        let roster = query::decode(&data.bytes).map_err(|source| NetError::Frame {
            node: peer.id,
            source,
        })?;
        Ok((head.epoch, roster))
    }
}

/// Returns the roster of `view`.
pub fn of_view(view: &ClusterView) -> Roster {
    view.serving()
        .map(|node| ((node.id, node.incarnation), node.addr.clone()))
        .collect()
}

/// Reports whether `node` has been started again between two views. Its connections are dead then,
/// although its port answers.
pub fn was_restarted(node: NodeId, before: &ClusterView, after: &ClusterView) -> bool {
    let both = before.member(node).zip(after.member(node));
    both.is_some_and(|(before, after)| before.incarnation != after.incarnation)
}
