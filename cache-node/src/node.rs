//! Runs a node: creates its parts, connects them, and shuts them down in order.

mod admission;
pub(crate) mod cache_tasks;
mod disk_dirs;
mod presence;
pub mod serving;
mod startup;
mod unused_disks;
mod write_back;

use std::net::SocketAddr;
use std::sync::Arc;

use futures::future::BoxFuture;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use tracing::{debug, info, warn};

use millpond_net::block_client::{BlockClient, BlockClientConfig, Transport};
use millpond_net::block_server::{ExtraListeners, LocalSocket, ServerLimits};
use millpond_net::control::StoreTrial;
use millpond_net::metrics::{BlockClientMetrics, BlockServerMetrics, Component};
use millpond_net::quic;
use millpond_net::tcp::{Encryption, TcpIdentity};
use millpond_net::tls::TlsIdentity;
use millpond_process::{AdminServer, Readiness, shared_registry};
use millpond_proto::{MetadataOptions, NodeId, NodeStats};
use millpond_stack::Role;
use millpond_store::DiskReserve;
use millpond_ufs::trial::try_out;
use millpond_ufs::{UfsContext, UfsMetrics};

use crate::agent::{AgentHost, TrialReporter};
use crate::config::NodeConfig;
use crate::drain::{Departure, Drain, DrainMarkers};
use crate::error::NodeError;
use crate::memory::{self, MemoryPlan};
use crate::metrics::StoreCollector;
use crate::server::NodeService;
use crate::ufs_table::UfsTable;

use self::serving::{NodeParts, ServingNode};
use self::startup::{InitialView, LocalResources};

/// The addresses of a node that serves.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Ready {
    /// Address for block requests, with the real port.
    pub listen: SocketAddr,
    /// Address of metrics and health, with the real port. `None` if there is no endpoint.
    pub admin: Option<SocketAddr>,
    /// The node's number in its cluster.
    pub node: NodeId,
}

/// Runs a node until `stop` is cancelled. Calls `on_ready` once, after a coordinator has acknowledged the first
/// heartbeat.
///
/// # Errors
/// Fails when the node cannot start, or the cluster refuses it permanently. Everything that was started is shut down
/// first.
pub fn run(
    config: NodeConfig,
    stop: CancellationToken,
    on_ready: impl FnOnce(Ready) + Send + 'static,
) -> BoxFuture<'static, anyhow::Result<()>> {
    Box::pin(async move {
        let registry = shared_registry();
        millpond_process::telemetry::export_metrics(&registry);
        let readiness = Readiness::new("starting");
        let reserve = config.disk_reserve.map(|percent| DiskReserve {
            percent,
            takes_rest: config.disk_capacity.is_none(),
        });
        let parts = startup::open_local(&config, reserve, &registry, readiness.clone()).await?;
        let LocalResources {
            mut agent,
            admin,
            endpoint,
            outgoing,
            tcp,
            plan,
            disks,
            metrics,
        } = parts;
        let tcp_identity = tcp.identity();
        let is_restart = agent.data_dir().member().is_some();

        let Some(InitialView {
            grant,
            member,
            watch,
            routing,
        }) = startup::first_view(&mut agent, &endpoint, &stop).await?
        else {
            info!("shutting down before any coordinator answered");
            shutdown_admin(admin).await;
            return Ok(());
        };
        // Not checked with the other settings, because only the cluster knows the block size.
        MemoryPlan::check_block_size(config.memory, routing.view.block_size)?;
        let cluster = routing.view.cluster;
        let Some(key) = stop
            .run_until_cancelled(startup::disk_key(&config, &agent, member))
            .await
        else {
            watch.shutdown().await;
            shutdown_admin(admin).await;
            return Ok(());
        };
        let key = key?;
        let store =
            startup::open_store(&plan, disks, key.clone(), config.scrub_rate, cluster).await?;
        if let Some(reserve) = reserve {
            store.keep_disks_free(reserve);
        }
        let memory_tier = plan.tier;
        // Ends the node. Cancelled later than `stop` if blocks have to be handed over first.
        let end = CancellationToken::new();
        let quotas = startup::load_catalog(config.data_dir.clone(), end.clone());
        startup::wait_briefly(&store, &quotas).await;

        let (peer_metrics, server_metrics, ufs_metrics) = {
            let mut registry = registry.lock();
            registry.register_collector(Box::new(StoreCollector(store.clone())));
            (
                Arc::new(BlockClientMetrics::new(&mut registry, Component::Node)),
                Arc::new(BlockServerMetrics::new(&mut registry)),
                Arc::new(UfsMetrics::new(&mut registry)),
            )
        };
        let peer_config = BlockClientConfig {
            transport: config.transport,
            // `--encryption off` alone only permits it to others.
            encryption: match config.transport {
                Transport::Tcp => config.encryption,
                Transport::Auto | Transport::Quic => Encryption::On,
            },
            ..BlockClientConfig::default()
        };
        let peers =
            BlockClient::with_timeouts(outgoing, peer_config, peer_metrics, cluster.timeouts());
        if let Some(grant) = &grant {
            // The endpoint still uses a temporary certificate, or one from an earlier run.
            peers.replace_identity(&grant.identity)?;
            tcp_identity.replace(&grant.identity)?;
        }
        let mut ufs_context = UfsContext::new(ufs_metrics).with_memory(config.memory.bytes());
        ufs_context.serves_clients = true;
        let mut ufs = UfsTable::new(ufs_context.clone());
        ufs.files = Some(millpond_stack::ClusterFiles::new(&watch, peers.clone()));
        let others = millpond_write_back::Cluster::new(&watch, peers.clone());
        ufs.write_back = Some(write_back::open(&config, key, member, others).await?);

        let limits = ServerLimits {
            in_flight_bytes: plan.replies,
            connections: config.max_connections as usize,
            ..ServerLimits::default()
        };
        let watch = Arc::new(watch);
        let node = ServingNode::start(NodeParts {
            me: member,
            is_restart,
            endpoint: endpoint.clone(),
            listeners: ExtraListeners {
                socket: local_socket(config.local_users.clone(), member),
                tcp: Some(tcp),
            },
            limits,
            peers: peers.clone(),
            first_view: routing,
            views: Arc::clone(&watch),
            store: store.clone(),
            quotas,
            ufs,
            plan,
            data_dir: config.data_dir.clone(),
            cross_zone_fills: config.cross_zone_fills,
            metrics,
            server_metrics,
        });
        let service = Arc::clone(&node.service);
        let listen = agent.listen();
        info!(node = %member, %listen, epoch = %service.view.load().epoch(), "serving blocks");

        let tasks = TaskTracker::new();
        let markers = DrainMarkers::new(&config.data_dir);
        let (control, node_plan) = (agent.control(), markers.plan.clone());
        cache_tasks::start(&service, &peers, control, node_plan, &config, &tasks, &end);

        let host = NodeHost {
            service,
            memory_tier,
            endpoint,
            tcp_identity,
            peers: peers.clone(),
            listen,
            admin: admin.as_ref().map(AdminServer::addr),
            on_ready: parking_lot::Mutex::new(Some(Box::new(on_ready))),
            drain: watch::Sender::new(false),
            ufs_context,
            tasks: tasks.clone(),
            end: end.clone(),
        };
        let departure = Departure {
            drain: Drain {
                service: Arc::clone(&host.service),
                peers: peers.clone(),
                rate: config.drain_rate.0,
            },
            drain_requested: host.drain.subscribe(),
            notice: agent.leave_notice(member),
            timeout: config.drain_timeout,
        };
        tasks.spawn({
            let end = end.clone();
            async move {
                let drains = || markers.take_drain_on_exit() || config.drain_on_exit;
                let ready = departure.wait_until_ready(&stop, &markers, drains);
                end.run_until_cancelled(ready).await;
                end.cancel();
            }
        });
        tasks.close();
        let outcome = agent.stay_joined(grant.as_ref(), &host, &end).await;

        readiness.set_not_ready("shutting down");
        end.cancel();
        info!("shutting down: leaving the cluster");
        // Leaving comes first: other nodes then own this one's blocks, and clients turn to them.
        agent.leave().await;
        node.shutdown().await;
        debug!("shutting down: closing connections");
        tasks.wait().await;
        watch.stop().await;
        peers.shutdown().await;
        info!("shutting down: closing the block cache");
        // Requests and fills use the store, so it is closed after both have ended.
        store.shutdown().await;
        shutdown_admin(admin).await;
        info!("shut down");
        Ok(outcome?)
    })
}

/// Binds the Unix socket for clients on this host. Returns `None` if `users` is `None` or binding fails. These clients
/// then use QUIC, too.
fn local_socket(users: Option<Vec<u32>>, node: NodeId) -> Option<LocalSocket> {
    match LocalSocket::bind(node, users?) {
        Ok(socket) => Some(socket),
        Err(error) => {
            warn!(%node, %error, "no Unix socket: clients on this host use QUIC");
            None
        }
    }
}

/// Shuts down the endpoint of metrics and health, if there is one.
async fn shutdown_admin(admin: Option<AdminServer>) {
    if let Some(admin) = admin {
        admin.shutdown().await;
    }
}

/// The callback that is told when the node serves.
type OnReady = Box<dyn FnOnce(Ready) + Send>;

/// The node as its agent sees it.
struct NodeHost {
    service: Arc<NodeService>,
    /// The planned size of the memory tier, in bytes.
    memory_tier: u64,
    endpoint: quic::QuicEndpoint,
    tcp_identity: TcpIdentity,
    peers: BlockClient,
    listen: SocketAddr,
    admin: Option<SocketAddr>,
    /// `None` after it was called.
    on_ready: parking_lot::Mutex<Option<OnReady>>,
    /// `true` while an operator wants the node to drain.
    drain: watch::Sender<bool>,
    /// Context in which stores are tried before they are mounted.
    ufs_context: UfsContext,
    tasks: TaskTracker,
    end: CancellationToken,
}

impl AgentHost for NodeHost {
    fn try_store(&self, trial: StoreTrial, report: TrialReporter) {
        // In the background, because a store may take long to answer and heartbeats must go on.
        let (context, end) = (self.ufs_context.clone(), self.end.clone());
        self.tasks.spawn(async move {
            info!(ufs = trial.ufs, "trying a store that is to be mounted");
            let attempt = async {
                let options = MetadataOptions::store_options(&trial.ufs, &trial.options);
                let opening =
                    millpond_stack::open(&trial.ufs, &options, context, Role::Trial, None);
                let mut findings = try_out(&trial.ufs, opening).await;
                findings.extend(millpond_write_back::owner_finding(&trial.ufs, &options));
                report.send(findings).await;
            };
            end.run_until_cancelled(attempt).await;
        });
    }

    fn stats(&self) -> NodeStats {
        let stats = self.service.metrics.node_stats(&self.service.store);
        NodeStats {
            // `status` derives the most blocks from it.
            memory_capacity: memory::usable_tier(&self.service.quotas, stats.memory_capacity),
            stalled_permille: self.service.stalls.permille(),
            ..stats
        }
    }

    fn capacity(&self) -> Option<u64> {
        let store = &self.service.store;
        (store.disks_scanning() == 0).then(|| self.memory_tier + store.stats().disk_capacity)
    }

    fn use_identity(&self, identity: &TlsIdentity) -> Result<(), NodeError> {
        self.endpoint.replace_identity(identity)?;
        self.tcp_identity.replace(identity)?;
        self.peers.replace_identity(identity)?;
        Ok(())
    }

    fn on_acknowledged(&self, node: NodeId) {
        let on_ready = self.on_ready.lock().take();
        if let Some(on_ready) = on_ready {
            on_ready(Ready {
                listen: self.listen,
                admin: self.admin,
                node,
            });
        }
    }

    fn set_draining(&self, requested: bool) {
        self.drain
            .send_if_modified(|present| std::mem::replace(present, requested) != requested);
    }

    fn on_heartbeat(&self, answered: bool) {
        let metrics = &self.service.metrics;
        if answered {
            metrics.heartbeats.inc();
        } else {
            metrics.heartbeat_failures.inc();
        }
    }
}
