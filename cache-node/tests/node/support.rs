//! Creates the service of a node that has no coordinator.

use std::sync::Arc;

use prometheus_client::registry::Registry;

use millpond_cache_node::fill::{FillLimits, Fills};
use millpond_cache_node::metadata::NodeMetadata;
use millpond_cache_node::metrics::NodeMetrics;
use millpond_cache_node::node::serving::new_service;
use millpond_cache_node::peers::PeerBlocks;
use millpond_cache_node::server::NodeService;
use millpond_cache_node::ufs_table::UfsTable;
use millpond_cache_node::view::CurrentView;
use millpond_net::block_client::BlockClient;
use millpond_proto::timeouts::Timeouts;
use millpond_proto::{ClusterView, NodeId, Ring};
use millpond_store::BlockStore;
use millpond_ufs::UfsContext;

/// Creates the service of node `me`, which starts with the view `first`. It keeps its blocks in `store`, and reads
/// those of other nodes through `peers`.
pub(crate) fn node_service(
    me: NodeId,
    first: Arc<ClusterView>,
    store: BlockStore,
    peers: BlockClient,
) -> NodeService {
    searching_service(me, first, store, peers, true)
}

/// Does the same as [`node_service`] for a node that `crosses_zones` or not.
pub(crate) fn searching_service(
    me: NodeId,
    first: Arc<ClusterView>,
    store: BlockStore,
    peers: BlockClient,
    crosses_zones: bool,
) -> NodeService {
    let ring = Arc::new(Ring::new(first.epoch, &first.members));
    let view = Arc::new(CurrentView::new(first, ring));
    let metrics = NodeMetrics::new(&mut Registry::default());
    let fills = Fills::new(
        store.clone(),
        Arc::new(PeerBlocks::new(peers, Arc::clone(&view)).with_search(me, crosses_zones)),
        FillLimits::for_memory(16 << 20),
        Arc::clone(&metrics),
    );
    let ufs = UfsTable::new(UfsContext::detached());
    let metadata = NodeMetadata::new(4 << 20, 0, None, Arc::clone(&metrics), Timeouts::USUAL);
    new_service(me, view, store, fills, ufs, metadata, metrics)
}
