//! Assembles a node that answers requests and follows the views. The program and tests both start
//! theirs here.

use std::path::PathBuf;
use std::sync::Arc;

use millpond_net::block_client::BlockClient;
use millpond_net::block_server::{BlockServer, ExtraListeners, ServerLimits};
use millpond_net::clock;
use millpond_net::control::{Routing, ViewWatch};
use millpond_net::metrics::BlockServerMetrics;
use millpond_net::quic::QuicEndpoint;
use millpond_net::roster::was_restarted;
use millpond_proto::{NodeId, PathChange, compiled_once};
use millpond_store::BlockStore;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use tracing::{debug, info};

use super::{admission, presence};
use crate::fill::{FillLimits, Fills};
use crate::jobs::ListStore;
use crate::memory::{MemoryPlan, share_memory};
use crate::metadata::{NodeMetadata, TreeLinks};
use crate::metrics::NodeMetrics;
use crate::peers::PeerBlocks;
use crate::quotas::Quotas;
use crate::server::NodeService;
use crate::ufs_table::UfsTable;
use crate::view::{CurrentView, is_joining, serves_blocks};

/// The open resources and the settings of a node.
#[derive(Debug)]
#[allow(missing_docs, reason = "the types describe the fields")]
pub struct NodeParts {
    pub me: NodeId,
    /// True if an earlier process of this node may have granted leases that still hold.
    pub is_restart: bool,
    pub endpoint: QuicEndpoint,
    pub listeners: ExtraListeners,
    pub limits: ServerLimits,
    /// The client for requests to other nodes.
    pub peers: BlockClient,
    pub first_view: Arc<Routing>,
    pub views: Arc<ViewWatch>,
    pub store: BlockStore,
    pub quotas: Arc<Quotas>,
    pub ufs: UfsTable,
    pub plan: MemoryPlan,
    pub data_dir: PathBuf,
    pub cross_zone_fills: bool,
    pub metrics: Arc<NodeMetrics>,
    pub server_metrics: Arc<BlockServerMetrics>,
}

/// A running node, without the tasks that need a coordinator or keep its blocks in order.
#[derive(Debug)]
pub struct ServingNode {
    /// The service that answers the requests.
    pub service: Arc<NodeService>,
    server: BlockServer,
    tasks: TaskTracker,
    stop: CancellationToken,
}

impl ServingNode {
    /// Starts to serve. Needs a tokio runtime.
    pub fn start(parts: NodeParts) -> Self {
        let NodeParts {
            me,
            peers,
            store,
            plan,
            metrics,
            views,
            ..
        } = parts;
        let Routing { view, ring } = Routing::clone(&parts.first_view);
        let view = Arc::new(CurrentView::new(view, ring));
        let at_peers = PeerBlocks::new(peers.clone(), Arc::clone(&view))
            .with_search(me, parts.cross_zone_fills);
        let metadata = NodeMetadata::new(
            plan.metadata,
            plan.tier / 2,
            Some(store.clone()),
            Arc::clone(&metrics),
            view.timeouts(),
        );
        metadata.standing.begin(parts.is_restart);
        let fills = Fills::new(
            store.clone(),
            Arc::new(at_peers),
            FillLimits::for_memory(plan.fills),
            Arc::clone(&metrics),
        );
        let service = Arc::new(NodeService {
            quotas: parts.quotas,
            lists: ListStore::new(&parts.data_dir),
            ..new_service(
                me,
                view,
                store,
                fills,
                parts.ufs,
                Arc::clone(&metadata),
                metrics,
            )
        });
        let node = Self {
            server: BlockServer::start_with(
                parts.endpoint,
                parts.listeners,
                Arc::clone(&service),
                parts.limits,
                parts.server_metrics,
            ),
            service: Arc::clone(&service),
            tasks: TaskTracker::new(),
            stop: CancellationToken::new(),
        };
        let applier = ViewApplier {
            service: Arc::clone(&service),
            peers: peers.clone(),
        };
        node.spawn(applier.run(views.subscribe(), node.stop.child_token()));
        let links = TreeLinks {
            me,
            view: Arc::clone(&service.view),
            peers: peers.clone(),
        };
        node.spawn(Arc::clone(&metadata).keep_catching_up(links.clone()));
        node.spawn(Arc::clone(&metadata).remove_old_pages());
        node.spawn(metadata.share_trees(links, &parts.data_dir));
        let names = Arc::clone(&service.metadata);
        let names = move || names.borrowed_memory();
        let quotas = Arc::clone(&service.quotas);
        node.spawn(share_memory(
            service.store.clone(),
            quotas,
            names,
            plan.tier,
        ));
        node.spawn(admission::follow(Arc::clone(&service), peers.clone()));
        let timed = Arc::clone(&service);
        node.spawn(async move { timed.stalls.watch().await });
        node.spawn(async move { presence::report(&service, &views, &peers).await });
        node
    }

    /// Waits until the node answers for metadata.
    pub async fn wait_for_admission(&self) {
        while !self.service.metadata.standing.is_admitted().await {}
    }

    fn spawn(&self, task: impl Future<Output: Send> + Send + 'static) {
        self.tasks
            .spawn(self.stop.clone().run_until_cancelled_owned(task));
    }

    /// Ends all requests, fills and tasks. The block store and the client for other nodes stay open.
    #[compiled_once]
    pub async fn shutdown(self) {
        info!("shutting down: ending requests in flight");
        self.stop.cancel();
        // Clients that watch for changes would otherwise delay the server's shutdown until their requests time out.
        self.service.metadata.close();
        self.server.shutdown().await;
        info!("shutting down: ending fills");
        self.service.fills.shutdown().await;
        self.tasks.close();
        self.tasks.wait().await;
    }
}

/// Returns a service that knows no file yet, and has no directory for the lists of jobs.
pub fn new_service(
    me: NodeId,
    view: Arc<CurrentView>,
    store: BlockStore,
    fills: Fills,
    ufs: UfsTable,
    metadata: Arc<NodeMetadata>,
    metrics: Arc<NodeMetrics>,
) -> NodeService {
    NodeService {
        me,
        view,
        store,
        fills,
        ufs: Arc::new(ufs),
        metadata,
        metrics,
        quotas: Arc::default(),
        lists: ListStore::new("/nonexistent".as_ref()),
        peek_misses: Default::default(),
        heat: Default::default(),
        pins: Default::default(),
        suspects: Default::default(),
        renames: Default::default(),
        usage: Default::default(),
        stalls: Default::default(),
        stores: Default::default(),
    }
}

/// Applies each new cluster view to the parts of the node.
struct ViewApplier {
    service: Arc<NodeService>,
    peers: BlockClient,
}

impl ViewApplier {
    /// Applies the current view and each later one until `stop` is cancelled.
    #[compiled_once]
    async fn run(self, mut views: watch::Receiver<Option<Arc<Routing>>>, stop: CancellationToken) {
        loop {
            let routing = views.borrow_and_update().as_ref().map(Arc::clone);
            if let Some(routing) = routing {
                self.apply(&routing);
            }
            match stop.run_until_cancelled(views.changed()).await {
                Some(Ok(())) => {}
                Some(Err(_)) | None => return,
            }
        }
    }

    /// Makes `routing` the view in use. Closes the stores and connections that it no longer needs, and forgets the
    /// metadata below the mounts that differ.
    fn apply(&self, routing: &Routing) {
        let service = &*self.service;
        let view = Arc::clone(&routing.view);
        let epoch = i64::try_from(view.epoch.0).unwrap_or(i64::MAX);
        service.metrics.epoch.set(epoch);
        service.ufs.retain(&view.mounts);
        let before = service.view.load();
        // A node may have been asked before it listened. It must not enter service paused for that.
        let asked_early: Vec<_> = view
            .serving()
            .map(|member| member.id)
            .filter(|node| is_joining(before.view(), *node) && self.peers.is_down(*node))
            .collect();
        self.peers.retain(|node| {
            serves_blocks(&view, node)
                && !asked_early.contains(&node)
                && !was_restarted(node, before.view(), &view)
        });
        let ring = Arc::clone(&routing.ring);
        if service.view.advance(Arc::clone(&view), ring, clock::now()) {
            let mounts = view.mounts.iter().len();
            debug!(
                version = view.version,
                epoch = view.epoch.0,
                mounts,
                "view in use"
            );
            // Only after the new view is in use: requests that follow the old one would fill the caches again.
            let differing = before.view().mounts.differing_paths(&view.mounts);
            for path in differing {
                let (path, recursive) = (path.to_string(), true);
                service.metadata.forget(&PathChange { path, recursive });
            }
        }
    }
}
