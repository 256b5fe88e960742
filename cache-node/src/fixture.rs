//! A node for the tests of work that meets a change which is still pending.

use std::collections::BTreeMap;
use std::fs;
use std::sync::Arc;
use std::time::Duration;

use millpond_net::block_client::{BlockClient, BlockClientConfig};
use millpond_net::ca::ClusterCa;
use millpond_net::quic::QuicEndpoint;
use millpond_net::tls::PeerRole;
use millpond_proto::timeouts::Timeouts;
use millpond_proto::wire::manage::Rename;
use millpond_proto::{
    BlockId, BlockSize, ClusterId, ClusterView, Epoch, MountId, MountTable, NodeId, PathChange,
    Ring,
};
use millpond_store::{Block, BlockStore, Policy, StoreConfig};
use millpond_ufs::UfsContext;
use prometheus_client::registry::Registry;
use tempfile::TempDir;

use crate::catalog::CatalogEntry;
use crate::fill::{FillLimits, Fills};
use crate::metadata::NodeMetadata;
use crate::metrics::NodeMetrics;
use crate::node::serving::new_service;
use crate::peers::PeerBlocks;
use crate::server::NodeService;
use crate::ufs_table::UfsTable;
use crate::view::CurrentView;

pub(crate) const MOUNT: MountId = MountId(0);
const WRITER: u64 = 7;
const CALL: u64 = 1;

/// A node that has the one block of the file `tmp/a` pinned, while a client is changing `tmp`.
pub(crate) struct PendingChange {
    pub(crate) service: Arc<NodeService>,
    pub(crate) peers: BlockClient,
    pub(crate) block: BlockId,
    pub(crate) store_dir: TempDir,
}

impl PendingChange {
    pub(crate) async fn begin() -> Self {
        let store_dir = tempfile::tempdir().unwrap();
        fs::create_dir(store_dir.path().join("tmp")).unwrap();
        fs::write(store_dir.path().join("tmp/a"), "abc").unwrap();
        let (service, peers) = lone_node(format!("file://{}", store_dir.path().display())).await;
        let mount = service.view.mount(MOUNT, Duration::ZERO).await.unwrap();
        let ufs = service.ufs.get(&mount).await.unwrap();
        let version = ufs.stat("tmp/a").await.unwrap().version.unwrap();
        let block = BlockId::new(ufs.file_id(&ufs.object_uri("tmp/a"), &version, 3), 0);
        service.quotas.catalog.record(block.file, || CatalogEntry {
            version: Some(version),
            ..CatalogEntry::new(MOUNT, "tmp/a", 3, Some(Policy::Pin))
        });
        let pinned = Block::new("abc".into()).with_policy(Policy::Pin);
        service.store.insert(block, pinned).await;
        let change = PathChange {
            path: "/tmp".to_owned(),
            recursive: true,
        };
        let changes = vec![(CALL, change)];
        service.metadata.begin_changes(changes, WRITER).await;
        Self {
            service: Arc::new(service),
            peers,
            block,
            store_dir,
        }
    }

    /// Reports a rename to the node.
    pub(crate) fn follow_rename(&self, rename: Rename) {
        let NodeService {
            renames,
            quotas,
            view,
            ..
        } = &*self.service;
        renames.follow(&quotas.catalog, view, MOUNT, rename);
    }

    /// Ends the change.
    pub(crate) fn end(&self) {
        self.service.metadata.end_changes(WRITER, CALL);
    }
}

/// Returns a node that has the store `uri` at its root, and its client for other nodes.
async fn lone_node(uri: String) -> (NodeService, BlockClient) {
    let (cluster, me) = (ClusterId([5; 16]), NodeId(1));
    let first = Arc::new(ClusterView {
        cluster,
        version: 1,
        epoch: Epoch(1),
        block_size: BlockSize::MIN,
        members: Vec::new(),
        mounts: MountTable::standalone(uri, BTreeMap::new()),
        revoked: Vec::new(),
    });
    let ring = Arc::new(Ring::new(first.epoch, &first.members));
    let view = Arc::new(CurrentView::new(first, ring));
    let authority = ClusterCa::create(&cluster).unwrap();
    let endpoint = QuicEndpoint::client(&authority.issue(PeerRole::Node(me)).unwrap())
        .unwrap()
        .quinn;
    let peers = BlockClient::new(endpoint, BlockClientConfig::default(), Arc::default());
    let store = BlockStore::open(StoreConfig::new(16 << 20, None, None));
    let store = store.await.unwrap();
    let metrics = NodeMetrics::new(&mut Registry::default());
    let fills = Fills::new(
        store.clone(),
        Arc::new(PeerBlocks::new(peers.clone(), Arc::clone(&view))),
        FillLimits::for_memory(16 << 20),
        Arc::clone(&metrics),
    );
    let ufs = UfsTable::new(UfsContext::detached());
    let metadata = NodeMetadata::new(4 << 20, 0, None, Arc::clone(&metrics), Timeouts::USUAL);
    let service = new_service(me, view, store, fills, ufs, metadata, metrics);
    (service, peers)
}
