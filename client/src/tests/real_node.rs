//! Real nodes in this process, whose views come from the test.

use millpond_cache_node::memory::MemoryPlan;
use millpond_cache_node::metrics::NodeMetrics;
use millpond_cache_node::node::serving::{NodeParts, ServingNode};
use millpond_cache_node::ufs_table::UfsTable;
use millpond_net::block_client::{BlockClient, BlockClientConfig, Transport};
use millpond_net::block_server::{ExtraListeners, ServerLimits};
use millpond_net::control::{ControlClient, Routing, ViewWatch};
use millpond_net::metrics::BlockServerMetrics;
use millpond_proto::{ClusterView, Member};
use millpond_store::{BlockStore, StoreConfig};
use millpond_ufs::UfsContext;
use tokio::sync::watch;

use super::*;

pub(super) const SMALL_TIER: u64 = 8 * MIB;

/// The coordinators, as one host sees them.
#[derive(Clone)]
pub(super) struct ViewFeed {
    routing: watch::Sender<Option<Arc<Routing>>>,
    pub(super) is_live: watch::Sender<bool>,
}

impl ViewFeed {
    pub(super) fn new(first: Arc<Routing>) -> Self {
        Self {
            routing: watch::Sender::new(Some(first)),
            is_live: watch::Sender::new(true),
        }
    }

    /// Returns a feed whose view never changes.
    pub(super) fn fixed(view: ClusterView) -> Self {
        Self::new(Arc::new(Routing::first(view)))
    }

    pub(super) fn send(&self, routing: Arc<Routing>) {
        self.routing.send_replace(Some(routing));
    }

    pub(super) fn watch(&self) -> ViewWatch {
        let never_called = ControlClient::new(vec!["127.0.0.1:1".to_owned()]).unwrap();
        ViewWatch::from_channels(
            never_called,
            self.routing.subscribe(),
            self.is_live.subscribe(),
        )
    }
}

/// Starts the node `me` with a small memory tier. Also returns its client for other nodes.
pub(super) async fn start_node(
    me: &Member,
    endpoint: quinn::Endpoint,
    feed: &ViewFeed,
) -> (ServingNode, BlockClient) {
    start_limited_node(me, endpoint, feed, ServerLimits::default(), SMALL_TIER).await
}

/// Does the same as [`start_node`] with these `limits`, and a memory tier of `tier` bytes.
pub(super) async fn start_limited_node(
    me: &Member,
    endpoint: quinn::Endpoint,
    feed: &ViewFeed,
    limits: ServerLimits,
    tier: u64,
) -> (ServingNode, BlockClient) {
    let plan = MemoryPlan {
        tier,
        fills: tier,
        writes: 0,
        replies: 0,
        metadata: 4 * MIB,
    };
    let over_quic = BlockClientConfig {
        transport: Transport::Quic,
        local: false,
        ..BlockClientConfig::default()
    };
    let views = Arc::new(feed.watch());
    let timeouts = views.current().unwrap().view.cluster.timeouts();
    let peers = BlockClient::with_timeouts(endpoint.clone(), over_quic, Arc::default(), timeouts);
    let node = ServingNode::start(NodeParts {
        me: me.id,
        is_restart: me.incarnation > 1,
        peers: peers.clone(),
        endpoint: endpoint.into(),
        listeners: ExtraListeners::default(),
        limits: ServerLimits {
            drain_timeout: Duration::from_millis(10),
            ..limits
        },
        first_view: views.current().unwrap(),
        views,
        store: BlockStore::open(StoreConfig::new(plan.tier, None, None))
            .await
            .unwrap(),
        quotas: Arc::default(),
        ufs: UfsTable::new(UfsContext::detached()),
        plan,
        // No test here stores a list.
        data_dir: "/nonexistent".into(),
        cross_zone_fills: true,
        metrics: NodeMetrics::new(&mut Registry::default()),
        server_metrics: Arc::new(BlockServerMetrics::new(&mut Registry::default())),
    });
    (node, peers)
}
