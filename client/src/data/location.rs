//! Finds out where the blocks of a file are, for `millpond ring show`.

use std::ops::Range;
use std::sync::Arc;

use futures::{StreamExt as _, stream};
use millpond_net::block_client::PeerAddr;
use millpond_proto::wire::frame::{NodeOp, NodeRequest, Tier};
use millpond_proto::{BlockId, ErrorKind, NodeId, NodeStats, compiled_once};
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use crate::attr::Attr;
use crate::cluster::peers::Peers;
use crate::cluster::snapshot::{OWNERS, Snapshot};
use crate::data::DataService;
use crate::data::fetch::OpenFile;
use crate::error::ClientError;

/// The positions of the blocks of one file version.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LocationReport {
    /// Its path in the namespace.
    pub path: String,
    /// Its length in bytes.
    pub size: u64,
    /// The identity of its content.
    pub file_id: Option<String>,
    /// Its version, as the store names it.
    pub version: Option<String>,
    /// The object's URI in its store.
    pub ufs: String,
    /// The epoch that determined the owners.
    pub epoch: u64,
    /// Bytes of a block.
    pub block_size: u64,
    /// Number of blocks of the file.
    pub block_count: u64,
    /// The blocks asked for, in order.
    pub blocks: Vec<BlockReport>,
}

/// The position of one block.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct BlockReport {
    /// Its number in the file.
    pub index: u64,
    /// Its length in bytes.
    pub bytes: u32,
    /// The nodes that own the block, most preferred first.
    pub owners: Vec<String>,
    /// The nodes that hold the block, and in which tier.
    pub cached: Vec<CachedAt>,
    /// The tier in which the reporting client holds any part of it.
    pub here: Tier,
    /// Nodes that did not answer.
    pub silent: Vec<String>,
}

/// A node that holds a block.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CachedAt {
    /// The node.
    pub node: String,
    /// The tier that holds it.
    pub tier: Tier,
}

/// Blocks that are asked for at a time. Each takes one small request to every node.
const PARALLEL_BLOCKS: usize = 16;

impl DataService {
    /// Returns where the blocks with the numbers `blocks` of `file` are, which has `attr` at `path`.
    /// Numbers beyond its end are left out.
    pub(crate) async fn locate(
        self: &Arc<Self>,
        path: &str,
        file: &OpenFile,
        attr: &Attr,
        blocks: Range<u64>,
    ) -> LocationReport {
        let snapshot = self.cluster.snapshot();
        let count = self.layout.block_size().count(file.size);
        let block = |index| {
            let (service, snapshot) = (Arc::clone(self), Arc::clone(&snapshot));
            async move { service.locate_block(&snapshot, file, index).await }
        };
        let blocks = stream::iter(blocks.start.min(count)..blocks.end.min(count))
            .map(block)
            .buffered(PARALLEL_BLOCKS)
            .collect()
            .await;
        LocationReport {
            path: path.to_owned(),
            size: attr.size,
            file_id: attr.file_id.map(|id| id.to_string()),
            version: attr.version.as_ref().map(ToString::to_string),
            ufs: attr.ufs_uri.to_string(),
            epoch: self.cluster.snapshot().view().epoch.0,
            block_size: self.layout.block_size().bytes(),
            block_count: count,
            blocks,
        }
    }

    /// Returns where block `index` of `file` is. Asks all nodes in service.
    async fn locate_block(&self, snapshot: &Snapshot, file: &OpenFile, index: u64) -> BlockReport {
        // All nodes are asked, and not only the owners: after a change of the ring, other nodes still hold the block.
        let name = file.block_name(self.layout.block_size(), index).await;
        let (block, size) = (name.id, name.file_size);
        let owners = snapshot.owners(&block, OWNERS);
        let mut location = BlockReport {
            index: block.index,
            bytes: self.layout.block_size().block_len(block.index, size),
            owners: owners.iter().map(|peer| peer.id.to_string()).collect(),
            cached: Vec::new(),
            here: self
                .local_tier(BlockId::new(file.id, index), file.size)
                .await,
            silent: Vec::new(),
        };
        let Some(peers) = &self.cluster.peers else {
            return location;
        };
        let nodes = snapshot.view().serving().map(|member| member.id);
        let ask = nodes.filter_map(|id| snapshot.peer(id)).map(|peer| {
            let request = NodeRequest {
                len: location.bytes,
                file_size: size,
                source: Some(file.source(name.version)),
                ..NodeRequest::new(NodeOp::Probe, snapshot.view().epoch, block)
            };
            probe(peers, peer, request)
        });
        for (node, answer) in futures::future::join_all(ask).await {
            let node = node.to_string();
            match answer {
                Some(Tier::None) => {}
                Some(tier) => location.cached.push(CachedAt { node, tier }),
                None => location.silent.push(node),
            }
        }
        location
    }

    /// Returns the local tier that holds any part of the block.
    async fn local_tier(&self, block: BlockId, size: u64) -> Tier {
        let mut pieces = self.layout.pieces_of(block, size);
        if pieces.any(|piece| self.memory.holds_any(&piece.id)) {
            return Tier::Memory;
        }
        let range = self.layout.block_size().range(block.index, size);
        match &self.disk {
            Some(disk) if disk.holds_any(block.file, range).await => Tier::Disk,
            _ => Tier::None,
        }
    }

    /// Asks `node` for its counters.
    ///
    /// # Errors
    /// `NotFound` if the view has no such node; `Unavailable` or `Timeout` if it does not answer.
    #[compiled_once]
    pub async fn node_stats(&self, node: NodeId) -> Result<NodeStats, ClientError> {
        let peer = self.cluster.snapshot().peer(node);
        let (Some(peers), Some(peer)) = (&self.cluster.peers, peer) else {
            return Err(ClientError::no_such_node(node));
        };
        let deadline = Instant::now() + peers.client.timeouts().inventory();
        Ok(peers.client.stats(&peer, deadline).await?)
    }
}

/// Asks `peer` in which tier it holds the block of `request`; `None` if it does not answer.
async fn probe(peers: &Peers, peer: PeerAddr, request: NodeRequest) -> (NodeId, Option<Tier>) {
    let deadline = Instant::now() + peers.client.timeouts().inventory();
    let answer = match peers.client.request(&peer, &request, deadline).await {
        Ok(response) => Some(response.head.tier),
        Err(error) if error.kind() == ErrorKind::NotFound => Some(Tier::None),
        Err(_) => None,
    };
    (peer.id, answer)
}
