//! Prepares everything that a node needs before it can serve.

use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use backon::{ConstantBuilder, Retryable as _};
use tokio_util::sync::CancellationToken;
use tracing::{info, warn};

use millpond_net::address::check_advertised;
use millpond_net::ca::ClusterCa;
use millpond_net::control::{Routing, ViewWatch, WatchConfig};
use millpond_net::tcp::{self, TcpEndpoint};
use millpond_net::tls::PeerRole;
use millpond_net::{NetError, quic};
use millpond_process::{AdminServer, Readiness, SharedRegistry, Size, UsageError};
use millpond_proto::{ClusterId, ClusterView, NodeId};
use millpond_store::{BlockStore, DiskConfig, DiskKey, DiskReserve, ScrubConfig, StoreConfig};

use crate::agent::{Agent, AnnouncedCapacity, JoinGrant, NodeDescription};
use crate::config::NodeConfig;
use crate::data_dir::NodeDataDir;
use crate::error::NodeError;
use crate::memory::{MemoryPlan, limits_at_start, max_blocks};
use crate::metrics::NodeMetrics;
use crate::quotas::Quotas;

use super::disk_dirs::{self, DiskTierDir};

/// Attempts to get the key of the disks.
const KEY_RETRIES: ConstantBuilder = ConstantBuilder::new()
    .with_delay(Duration::from_secs(2))
    .without_max_times();

/// Longest wait for the scan and the catalog before a node serves. Few files need no more.
const WARM_UP_WAIT: Duration = Duration::from_secs(1);

/// The parts of a node that do not depend on its cluster.
pub(super) struct LocalResources {
    pub(super) agent: Agent,
    pub(super) admin: Option<AdminServer>,
    pub(super) endpoint: quic::QuicEndpoint,
    /// The endpoint for requests to other nodes.
    pub(super) outgoing: quic::QuicEndpoint,
    pub(super) tcp: TcpEndpoint,
    pub(super) plan: MemoryPlan,
    pub(super) disks: Vec<DiskTierDir>,
    pub(super) metrics: Arc<NodeMetrics>,
}

/// The cluster view and the identity that a node starts with.
pub(super) struct InitialView {
    /// Result of this process's join. `None` if the node starts from its stored view.
    pub(super) grant: Option<JoinGrant>,
    pub(super) member: NodeId,
    pub(super) watch: ViewWatch,
    pub(super) routing: Arc<Routing>,
}

/// Opens directories, ports and the agent, and divides the memory. Wrong settings are found here, before the cluster
/// hears of the node.
pub(super) async fn open_local(
    config: &NodeConfig,
    reserve: Option<DiskReserve>,
    registry: &SharedRegistry,
    readiness: Readiness,
) -> anyhow::Result<LocalResources> {
    let data_dir = NodeDataDir::open(&config.data_dir)?;
    let (endpoint, outgoing, tcp) = listen(config, &data_dir)?;
    let listen = endpoint.quinn.local_addr().map_err(|source| {
        let addr = config.listen;
        NetError::Bind { addr, source }
    })?;
    if let Some(advertise) = &config.advertise {
        let checked = check_advertised(advertise, listen).await;
        checked.map_err(|error| UsageError::new(error.to_string()))?;
    }

    let plan = MemoryPlan::new(config.memory);
    let disks = disk_dirs::prepare(config, reserve.map(|it| it.percent))?;
    let disk_capacity = disks.iter().map(|(_, capacity)| *capacity).sum();
    let dirs: Vec<_> = disks.iter().map(|(dir, _)| dir).collect();
    info!(
        data_dir = %config.data_dir.display(),
        memory = %config.memory,
        disks = ?dirs,
        disk_capacity = %Size(disk_capacity),
        %listen,
        "starting"
    );
    let metrics = NodeMetrics::new(&mut registry.lock());
    if reserve.is_none() {
        let unused = super::unused_disks::report(config);
        metrics.unused_disk.set(unused as i64);
    }
    let admin = match config.admin {
        Some(addr) => {
            let registry = Arc::clone(registry);
            Some(AdminServer::start(addr, registry, readiness.clone(), Default::default()).await?)
        }
        None => None,
    };
    let about = NodeDescription {
        config: config.clone(),
        listen,
        admin: admin.as_ref().map(AdminServer::addr),
        capacity: plan.tier + disk_capacity,
        incarnation: incarnation(),
    };
    let mut agent = Agent::new(about, data_dir, readiness)?;
    if let Some(reserve) = reserve.filter(|it| it.takes_rest) {
        let room = |(dir, _): &DiskTierDir| disk_dirs::room_beside_reserve(dir, reserve.percent);
        let first = plan.tier + disks.iter().map(room).sum::<u64>();
        agent.follow_capacity(AnnouncedCapacity::open(&config.data_dir, first));
    }
    Ok(LocalResources {
        agent,
        admin,
        endpoint,
        outgoing,
        tcp,
        plan,
        disks,
        metrics,
    })
}

/// Returns the view and the identity to start with. Returns `None` if `stop` is cancelled first. Tries in this order:
///
/// 1. a join, if a coordinator answers at once;
/// 2. the stored view and identity, so that a node can serve while no coordinator answers;
/// 3. a join, however long it takes.
pub(super) async fn first_view(
    agent: &mut Agent,
    endpoint: &quic::QuicEndpoint,
    stop: &CancellationToken,
) -> anyhow::Result<Option<InitialView>> {
    let saved = match (agent.data_dir().member(), agent.data_dir().identity()?) {
        (Some(member), Some(_)) => Some(member),
        _ => None,
    };
    if let Some(member) = saved {
        // Asked first, because only a coordinator can say that the data directory belongs to another cluster.
        if let Some(grant) = agent.try_join(stop).await? {
            return start_joined(agent, endpoint, grant).await.map(Some);
        }
        let watch = watch_view(agent, member.cluster, None).await?;
        if let Some(routing) = watch.current() {
            return Ok(Some(InitialView {
                grant: None,
                member: member.node,
                watch,
                routing,
            }));
        }
        // No view is stored, so the node cannot serve before it has joined.
        watch.shutdown().await;
    }
    let Some(grant) = agent.join(stop).await? else {
        return Ok(None);
    };
    start_joined(agent, endpoint, grant).await.map(Some)
}

/// Starts to use the identity that a join granted, and to watch for later views. Returns the first view.
async fn start_joined(
    agent: &Agent,
    endpoint: &quic::QuicEndpoint,
    grant: JoinGrant,
) -> anyhow::Result<InitialView> {
    endpoint.replace_identity(&grant.identity)?;
    let watch = watch_view(agent, grant.member.cluster, Some(grant.view.clone())).await?;
    let routing = match watch.current() {
        Some(routing) => routing,
        None => Arc::new(Routing::first(grant.view.clone())),
    };
    Ok(InitialView {
        member: grant.member.node,
        grant: Some(grant),
        watch,
        routing,
    })
}

/// Returns the key of the node's disks, and waits for a coordinator if necessary. `None` if they are not encrypted.
pub(super) async fn disk_key(
    config: &NodeConfig,
    agent: &Agent,
    node: NodeId,
) -> Result<Option<DiskKey>, NetError> {
    if !config.encrypt_disks {
        return Ok(None);
    }
    let key = (|| agent.control().disk_key(node))
        .retry(KEY_RETRIES)
        .when(|error| error.kind().is_transient())
        .notify(|error, _| {
            warn!(%error, "waiting for a coordinator, because only they have the key of the disk cache");
        });
    Ok(Some(DiskKey::new(&key.await?)))
}

/// Opens the block store for the blocks of `cluster`, and starts the scan of its disks.
pub(super) async fn open_store(
    plan: &MemoryPlan,
    disks: Vec<DiskTierDir>,
    key: Option<DiskKey>,
    scrub_rate: Size,
    cluster: ClusterId,
) -> Result<BlockStore, NodeError> {
    let disk = |(dir, capacity)| DiskConfig {
        key: key.clone(),
        ..DiskConfig::new(dir, capacity, Some(cluster))
    };
    let config = StoreConfig {
        disks: disks.into_iter().map(disk).collect(),
        write_buffer: plan.writes,
        scrub: ScrubConfig::at(scrub_rate.0),
        ..StoreConfig::new(plan.tier, None, Some(cluster))
    };
    let (max_found, _) = limits_at_start();
    let store = BlockStore::start(config, max_found).await?;
    store.limit_disk_blocks(max_blocks(plan.tier));
    Ok(store)
}

/// Starts to watch for cluster views, and stores each in the data directory.
async fn watch_view(
    agent: &Agent,
    cluster: ClusterId,
    initial: Option<ClusterView>,
) -> Result<ViewWatch, NetError> {
    let config = WatchConfig {
        file: Some(agent.data_dir().view_file()),
        cluster: Some(cluster),
        initial,
        ..WatchConfig::default()
    };
    ViewWatch::start(agent.control().clone(), config).await
}

/// Binds the port for block requests over QUIC and TCP, with the node's saved certificate or a temporary one.
/// The second endpoint is for requests to other nodes.
fn listen(
    config: &NodeConfig,
    data_dir: &NodeDataDir,
) -> Result<(quic::QuicEndpoint, quic::QuicEndpoint, TcpEndpoint), NodeError> {
    let identity = match data_dir.identity()? {
        Some(identity) => identity,
        // A node that has never joined has no certificate. Nobody trusts this temporary one, but nobody knows the
        // node's address yet either.
        None => ClusterCa::create(&ClusterId([0; 16]))?.issue(PeerRole::Node(NodeId(0)))?,
    };
    let (addr, count) = match config.quic_endpoints {
        0 => (config.listen, quic::endpoint_count()),
        count => (config.listen, count.into()),
    };
    let bound = || {
        let (incoming, tcp) = tcp::listen(addr, &identity, config.encryption)?;
        let outgoing = match count {
            1 => incoming.clone(),
            _ => quic::QuicEndpoint::client(&identity)?.spread(count)?,
        };
        Ok((incoming.spread(count)?, outgoing, tcp))
    };
    bound().map_err(|error| match error {
        error @ NetError::Bind { .. } => NodeError::Listen {
            addr,
            source: error,
        },
        error => NodeError::Net(error),
    })
}

/// Returns a number for this start of the process: the nanoseconds since 1970, so that a later start has a larger one.
fn incarnation() -> u64 {
    let now = SystemTime::now().duration_since(UNIX_EPOCH);
    now.map_or(0, |d| u64::try_from(d.as_nanos()).unwrap_or(u64::MAX))
}

/// Returns empty quota accounts. Loads their catalog from the data directory `dir` in the
/// background, until `stop` is cancelled.
pub(super) fn load_catalog(dir: std::path::PathBuf, stop: CancellationToken) -> Arc<Quotas> {
    let quotas = Arc::new(Quotas::after_start());
    let loading = Arc::clone(&quotas);
    tokio::task::spawn_blocking(move || {
        let (_, max_bytes) = limits_at_start();
        if let Err(error) = loading.catalog.load(&dir, max_bytes, &stop) {
            warn!(%error, "cannot load the catalog of cached files: quotas, pins and idle times find their blocks only when they are read");
        }
        // A part of the catalog must not replace the saved one.
        loading.catalog.set_loading(stop.is_cancelled());
    });
    quotas
}

/// Gives the scan and the catalog a moment to end.
pub(super) async fn wait_briefly(store: &BlockStore, quotas: &Quotas) {
    let both = futures::future::join(store.wait_for_scan(), quotas.catalog.wait_until_loaded());
    if tokio::time::timeout(WARM_UP_WAIT, both).await.is_err() {
        info!("the disks are scanned in the background: their blocks are served, and jobs wait");
    }
}
