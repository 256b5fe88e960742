//! Reads the few files that a store itself needs from the cluster's cache.

use std::ops::Range;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use millpond_net::NetError;
use millpond_net::block_client::{BlockClient, PeerAddr};
use millpond_net::control::{Routing, ViewWatch};
use millpond_proto::wire::frame::{BlockSource, NodeOp, NodeRequest};
use millpond_proto::{BlockId, ErrorKind, FileId, FileVersion, MountId};
use millpond_snapshot::{NodeCache, RangeCache, StoredObject};
use millpond_ufs::hub::CachedFiles;
use tokio::sync::watch;
use tokio::time::Instant;

/// Longest time for one block. The store's own timeout usually ends the wait earlier.
const BLOCK_TIMEOUT: Duration = Duration::from_secs(60);

/// Longest wait for a range of a snapshot, which the store has too.
const PEEK_TIMEOUT: Duration = Duration::from_secs(2);

/// Bytes of a snapshot from which on a range is no small read. Listings read such ranges.
const LONG_RANGE: u64 = 1 << 20;

/// The cache nodes of a cluster, as its stores read from them.
#[derive(Debug, Clone)]
pub struct ClusterFiles {
    views: watch::Receiver<Option<Arc<Routing>>>,
    nodes: BlockClient,
    snapshot_ranges: Arc<OnceLock<RangeCache>>,
}

/// The cached files of one mount.
#[derive(Debug)]
pub(crate) struct MountFiles {
    cluster: ClusterFiles,
    mount: MountId,
}

impl ClusterFiles {
    /// Returns the nodes in the views that `watch` follows.
    pub fn new(watch: &ViewWatch, nodes: BlockClient) -> Self {
        Self {
            views: watch.subscribe(),
            nodes,
            snapshot_ranges: Arc::default(),
        }
    }

    /// Returns the one cache for all snapshots of this process. The first caller has to `create` it.
    pub(crate) fn snapshot_ranges(&self, create: impl FnOnce() -> RangeCache) -> RangeCache {
        self.snapshot_ranges.get_or_init(create).clone()
    }

    pub(crate) fn of(&self, mount: MountId) -> Arc<MountFiles> {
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

#[async_trait]
impl NodeCache for MountFiles {
    async fn read_whole(&self, object: &StoredObject) -> Option<Bytes> {
        let StoredObject {
            path,
            version,
            size,
            id,
        } = object;
        let read = CachedFiles::read(self, path, version, *id, *size, *id);
        tokio::time::timeout(PEEK_TIMEOUT, read).await.ok()?.ok()
    }

    async fn peek(&self, object: &StoredObject, range: Range<u64>) -> Option<Bytes> {
        let ClusterFiles { views, nodes, .. } = &self.cluster;
        let routing = views.borrow().clone()?;
        let block_len = routing.view.block_size.bytes();
        let deadline = Instant::now() + PEEK_TIMEOUT;
        // A node fills a block after a few peeks, as for any small read. Long ranges and the end,
        // which has the root, are kept at once: other hosts need them while the store is down.
        let op = match range.end == object.size || range.end - range.start >= LONG_RANGE {
            true => NodeOp::Read,
            false => NodeOp::Peek,
        };
        let mut content = Vec::with_capacity((range.end - range.start) as usize);
        for index in range.start / block_len..range.end.div_ceil(block_len) {
            let block = BlockId::new(object.id, index);
            let owners = routing.ring.owners(&block, 2);
            let mut owners = owners.as_slice().iter().copied();
            let owner = owners.find(|node| !nodes.is_down(*node) && !nodes.is_suspect(*node))?;
            let start = range.start.max(index * block_len);
            let request = NodeRequest {
                offset: (start % block_len) as u32,
                len: (range.end.min((index + 1) * block_len) - start) as u32,
                file_size: object.size,
                source: Some(BlockSource {
                    mount: self.mount,
                    path: object.path.clone(),
                    version: object.version.clone(),
                }),
                ..NodeRequest::new(op, routing.view.epoch, block)
            };
            let peer = PeerAddr::from(routing.view.member(owner)?);
            let fetched = nodes.fetch(&peer, request, deadline).await.ok()?;
            content.extend_from_slice(&fetched.data.bytes);
        }
        (content.len() as u64 == range.end - range.start).then(|| content.into())
    }
}
