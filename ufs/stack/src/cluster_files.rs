//! Reads the few files that a store itself needs from the cluster's cache.

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use millpond_net::NetError;
use millpond_net::block_client::{BlockClient, PeerAddr};
use millpond_net::control::{Routing, ViewWatch};
use millpond_proto::wire::frame::{BlockSource, NodeOp, NodeRequest};
use millpond_proto::{BlockId, ErrorKind, FileId, FileVersion, MountId};
use millpond_ufs::hub::CachedFiles;
use tokio::sync::watch;
use tokio::time::Instant;

/// Longest time for one block. The store's own timeout usually ends the wait earlier.
const BLOCK_TIMEOUT: Duration = Duration::from_secs(60);

/// The cache nodes of a cluster, as its stores read from them.
#[derive(Debug, Clone)]
pub struct ClusterFiles {
    views: watch::Receiver<Option<Arc<Routing>>>,
    nodes: BlockClient,
}

/// The cached files of one mount.
#[derive(Debug)]
struct MountFiles {
    cluster: ClusterFiles,
    mount: MountId,
}

impl ClusterFiles {
    /// Returns the nodes in the views that `watch` follows.
    pub fn new(watch: &ViewWatch, nodes: BlockClient) -> Self {
        Self {
            views: watch.subscribe(),
            nodes,
        }
    }

    pub(crate) fn of(&self, mount: MountId) -> Arc<dyn CachedFiles> {
        let cluster = self.clone();
        Arc::new(MountFiles { cluster, mount })
    }

    /// Makes the read `request` at the nodes that may have its block. Only the owner of `head` is
    /// made to fetch it, unless that fails.
    async fn read_block(
        &self,
        routing: &Routing,
        request: NodeRequest,
        head: FileId,
    ) -> Result<Bytes, ErrorKind> {
        let owners = routing.ring.owners(&request.block, 2);
        let [owner, replica] = [0, 1].map(|rank| owners.as_slice().get(rank).copied());
        let fetcher = routing.ring.owner(&BlockId::new(head, 0));
        let other_owner = owner.filter(|owner| Some(*owner) != fetcher);
        let attempts = [
            (other_owner, NodeOp::Peek),
            (fetcher, NodeOp::Read),
            (replica, NodeOp::Peek),
            (other_owner, NodeOp::Read),
        ];
        for (node, op) in attempts {
            let Some(peer) = node.and_then(|node| routing.view.member(node)) else {
                continue;
            };
            let request = NodeRequest {
                op,
                cached_only: op == NodeOp::Peek,
                ..request.clone()
            };
            let (peer, deadline) = (PeerAddr::from(peer), Instant::now() + BLOCK_TIMEOUT);
            match self.nodes.fetch(&peer, request, deadline).await {
                Ok(fetched) => return Ok(fetched.data.bytes),
                Err(NetError::Refused { kind, .. }) if kind == ErrorKind::Timeout => {
                    return Err(kind);
                }
                Err(_) => {}
            }
        }
        Err(ErrorKind::Unavailable)
    }
}

#[async_trait]
impl CachedFiles for MountFiles {
    async fn read(
        &self,
        path: &str,
        version: &FileVersion,
        id: FileId,
        size: u64,
        head: FileId,
    ) -> Result<Bytes, ErrorKind> {
        let routing = self.cluster.views.borrow().clone();
        let routing = routing.ok_or(ErrorKind::Unavailable)?;
        let block_size = routing.view.block_size;
        let mut content = Vec::new();
        for index in 0..block_size.count(size) {
            let request = NodeRequest {
                len: block_size.block_len(index, size),
                file_size: size,
                source: Some(BlockSource {
                    mount: self.mount,
                    path: path.to_owned(),
                    version: version.clone(),
                }),
                ..NodeRequest::new(NodeOp::Read, routing.view.epoch, BlockId::new(id, index))
            };
            content.extend_from_slice(&self.cluster.read_block(&routing, request, head).await?);
        }
        Ok(content.into())
    }
}
