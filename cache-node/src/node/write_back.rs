//! Connects write-back to the other parts of the node.

use std::sync::Arc;

use anyhow::Context as _;
use millpond_proto::{MountId, NodeId, PathChange};
use millpond_store::DiskKey;
use millpond_ufs::UfsContext;
use millpond_write_back::{Cluster, NodeHooks, ShardConfig, ShardStore, WriteBackNode};

use crate::config::NodeConfig;
use crate::server::NodeService;

/// Shipping takes at most this fraction of `--memory`.
const MEMORY_DIVISOR: u64 = 8;

/// Finds the shards and the last listings on the node's disk.
pub(super) async fn open(
    config: &NodeConfig,
    key: Option<DiskKey>,
    me: NodeId,
    cluster: Arc<Cluster>,
) -> anyhow::Result<Arc<WriteBackNode>> {
    let shards = ShardConfig {
        dir: config.shard_dir.clone(),
        limit: config.shard_size.map(|size| size.0),
        key: key.map(|key| key.for_shards()),
    };
    let shards = tokio::task::spawn_blocking(|| ShardStore::open(shards)).await?;
    let shards = shards
        .with_context(|| format!("cannot use the shards in {}", config.shard_dir.display()))?;
    let node = WriteBackNode::new(me, cluster, shards, config.memory.0 / MEMORY_DIVISOR);
    let listings = config.data_dir.join("listings");
    let restore = move || {
        node.keep_listings_in(listings);
        node
    };
    Ok(tokio::task::spawn_blocking(restore).await?)
}

impl NodeHooks for NodeService {
    fn context(&self, mount: MountId) -> UfsContext {
        self.ufs.context_of(mount)
    }

    fn forget(&self, path: String, recursive: bool) {
        self.metadata
            .forget_with_clients(PathChange { path, recursive });
    }
}
