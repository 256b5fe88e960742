//! A running coordinator: starts all its parts, runs the background tasks, and stops everything in order.
//!
//! | module | does |
//! |---|---|
//! | `startup` | enters or founds the group, and records the identity and the authority of a new cluster |
//! | `job_scheduler` | gives cache jobs to nodes, and queues scheduled loads |
//! | `deaths` | declares silent nodes dead |
//! | `tasks` | background tasks: the server, readiness, expired lock leases, address changes, metrics |

mod deaths;
mod gone_nodes;
mod job_scheduler;
mod startup;
mod tasks;

use std::net::SocketAddr;
use std::path::Path;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use anyhow::anyhow;
use millpond_net::address::{check_advertised, listen_tcp};
use millpond_process::{AdminServer, Readiness, UsageError, shared_registry};
use millpond_proto::{ClusterId, compiled_once};
use parking_lot::Mutex;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use crate::authority;
use crate::config::{CoordinatorConfig, FirstStart};
use crate::data_dir::{self, CoordinatorDataDir};
use crate::engine::command::latest_format;
use crate::failure::Failure;
use crate::group::{CoordinatorPeers, IncomingConnections, listen_on_loopback};
use crate::liveness::NodeLiveness;
use crate::measurements::Measurements;
use crate::metrics::CoordinatorMetrics;
use crate::raft::{self, Consensus, FOUNDER_IDS, NEWCOMER_IDS};
use crate::secret::GroupSecret;
use crate::service::write_back::{BacklogCollector, LogQueue};
use crate::service::{CoordinatorContext, LatestViewChange};
use crate::store_trials::StoreTrials;
use crate::usage_history::UsageFiles;
use crate::usage_ledger::{UsageCollector, UsageLedger};
use crate::web::Website;

/// Time that calls in flight get to finish at shutdown. After it they are cut off.
const SHUTDOWN_DRAIN: Duration = Duration::from_secs(3);

/// The file in the data directory that says that no write-back log had a backlog when the
/// coordinator stopped. Without it, a purge of the Debian package keeps the directory.
const NO_BACKLOG_FILE: &str = "no-backlog";

/// A running coordinator. Call [`shutdown`](Self::shutdown) before you drop it.
#[derive(Debug)]
pub struct Coordinator {
    context: Arc<CoordinatorContext>,
    cluster: ClusterId,
    admin: Option<AdminServer>,
    readiness: Readiness,
    tasks: TaskTracker,
    // The last field, so that the lock on the directory is released after everything that uses its files.
    data_dir: CoordinatorDataDir,
}

impl Coordinator {
    /// Locks the data directory, binds the ports, founds or enters the group at the first start, waits for a majority
    /// of the group, and serves. The first leader of a cluster records the cluster's id and its certificate authority.
    ///
    /// # Errors
    /// The cause, with its remedy. It is a [`UsageError`] if a flag does not fit the cluster.
    #[compiled_once]
    pub async fn start(config: CoordinatorConfig) -> anyhow::Result<Self> {
        // Before everything else, so that a second process with this directory changes nothing.
        let data_dir = CoordinatorDataDir::open(&config.data_dir)?;
        let secrets = read_secrets(&config, &data_dir)?;
        // Opening the log syncs the directory, so the file cannot return after a crash.
        if let Err(source) = std::fs::remove_file(data_dir.path().join(NO_BACKLOG_FILE))
            && source.kind() != std::io::ErrorKind::NotFound
        {
            return Err(data_dir::unusable(&config.data_dir, &source));
        }
        let failed = |error: std::io::Error| {
            anyhow!(
                "cannot listen on {}: {error}; stop the process that uses the port, or choose \
                     another address with --listen IP:PORT",
                config.listen
            )
        };
        let listener = listen_tcp(config.listen).map_err(failed)?;
        let addr = listener.local_addr().map_err(failed)?;
        if config.open_join && !addr.ip().is_loopback() {
            tracing::warn!(
                %addr,
                "--open-join: every process that reaches this port gets a certificate of this cluster and the \
                 options of its mounts, including secrets; protect the port by other means"
            );
        }

        let registry = shared_registry();
        millpond_process::telemetry::export_metrics(&registry);
        let metrics = CoordinatorMetrics::new(&mut registry.lock());
        let usage = Arc::new(Mutex::new(UsageLedger::new()));
        registry
            .lock()
            .register_collector(Box::new(UsageCollector(Arc::clone(&usage))));
        let website = Website::default();
        let readiness = Readiness::new("recovering the cluster's state");
        // Started early: health checks show what the rest of the start waits for.
        let admin = match config.admin {
            Some(at) => Some(
                AdminServer::start(
                    at,
                    Arc::clone(&registry),
                    readiness.clone(),
                    website.routes(),
                )
                .await?,
            ),
            None => None,
        };
        // After the admin endpoint: `--admin` may name the loopback address with the port of `--listen`.
        let loopback = listen_on_loopback(addr).await;
        if let Some(advertise) = &config.advertise {
            let checked = check_advertised(advertise, addr).await;
            checked.map_err(|error| UsageError::new(error.to_string()))?;
        }

        let context =
            open_context(&config, data_dir.path(), secrets, addr, (metrics, usage)).await?;
        let context = Arc::new(context);
        let backlogs = BacklogCollector(Arc::downgrade(&context));
        registry.lock().register_collector(Box::new(backlogs));
        let tasks = TaskTracker::new();
        // If the start fails, or is cancelled, dropping this guard stops the tasks below.
        let stopping = context.stop.clone().drop_guard();
        // Messages of other coordinators are answered before there is a majority: otherwise there would never be
        // one.
        let stop = context.stop.clone();
        let incoming = IncomingConnections::new(
            listener,
            loopback,
            config.only_own_user,
            &context.peers,
            &tasks,
            stop,
        );
        tasks.spawn(tasks::serve_calls(Arc::clone(&context), incoming));
        // Already during the start, which may be waiting for the lost majority. The operator then compares the gauges of
        // all coordinators, to continue with the one that knows most.
        tasks.spawn(tasks::report_lost_majority(Arc::clone(&context)));
        tasks.spawn(tasks::update_gauges(Arc::clone(&context)));
        match startup::enter_cluster(&context, data_dir.path(), &readiness).await {
            Ok(cluster) => {
                startup::warn_of_short_leases(&context);
                tasks::start_cluster_tasks(&context, &tasks);
                website.open(&context);
                readiness.set_ready();
                tasks.spawn(tasks::report_fitness(
                    Arc::clone(&context),
                    readiness.clone(),
                ));
                if let Some(time) = config.forget_nodes_after {
                    context.job_board.lock().restores.wait_for_nodes = Some(time);
                    tasks.spawn(gone_nodes::forget_after(Arc::clone(&context), time));
                }
                tasks.close();
                let id = context.consensus.id();
                tracing::info!(%cluster, id, %addr, data_dir = %data_dir.path().display(), "serving");
                stopping.disarm();
                Ok(Self {
                    context,
                    cluster,
                    admin,
                    readiness,
                    tasks,
                    data_dir,
                })
            }
            Err(error) => {
                // Releases the file lock of the database, so that this process can try again.
                context.consensus.shutdown().await;
                Err(error)
            }
        }
    }

    /// Makes the coordinator of `config`, which must not be running, the only one of its group. Used when the disks of
    /// a majority are lost for good. Returns the coordinator's id.
    ///
    /// # Errors
    /// Another process has the data directory, or the log in it is empty or unreadable.
    #[compiled_once]
    pub async fn recover(config: &CoordinatorConfig) -> anyhow::Result<u64> {
        let data_dir = CoordinatorDataDir::open(&config.data_dir)?;
        let (secret, old) = read_secrets(config, &data_dir)?;
        let sealers = (secret.sealer(), old.as_ref().map(GroupSecret::sealer));
        let addr = config.advertise.clone();
        let addr = addr.unwrap_or_else(|| config.listen.to_string());
        Ok(raft::recover(data_dir.path(), sealers, &addr).await?)
    }

    /// Returns the address for nodes, clients and the CLI, with the real port where port 0 was asked for.
    pub fn addr(&self) -> SocketAddr {
        self.context.addr
    }

    /// Returns the address for metrics and health, with the real port; `None` if they are turned off.
    pub(crate) fn admin_addr(&self) -> Option<SocketAddr> {
        self.admin.as_ref().map(AdminServer::addr)
    }

    /// Returns this coordinator's id in its group.
    pub fn id(&self) -> u64 {
        self.context.consensus.id()
    }

    /// Reports whether this coordinator leads its group.
    pub fn is_leader(&self) -> bool {
        self.context.consensus.is_leader()
    }

    /// Returns the cluster's id.
    pub const fn cluster(&self) -> ClusterId {
        self.cluster
    }

    /// Waits until the coordinator fails for good, and returns the reason.
    #[compiled_once]
    pub async fn failed(&self) -> String {
        tokio::select! {
            reason = self.context.consensus.failed() => reason,
            () = self.context.stop.cancelled() => "the listener failed".to_owned(),
        }
    }

    /// Stops accepting calls, lets those in flight finish within three seconds, and closes the log.
    #[compiled_once]
    pub async fn shutdown(self) {
        self.context.stop.cancel();
        self.readiness.set_not_ready("shutting down");
        tracing::info!("shutting down");
        if timeout(SHUTDOWN_DRAIN, self.tasks.wait()).await.is_err() {
            tracing::warn!("calls in flight were cut off");
        }
        // Calls in flight need the consensus, so it stops after them.
        self.context.consensus.shutdown().await;
        let logs = self.context.consensus.write_logs();
        if logs.borrow().values().all(|log| log.backlog() == 0) {
            // A failure only keeps the directory from being purged.
            let _ = std::fs::write(self.data_dir.path().join(NO_BACKLOG_FILE), "");
        }
        // Last, so that health checks see the state "shutting down" until the end.
        if let Some(admin) = self.admin {
            admin.shutdown().await;
        }
        drop(self.data_dir);
        tracing::info!("log closed");
    }
}

/// Opens the log in `dir` with the group's secret and the previous one, and returns the parts that calls and background
/// tasks share. `addr` is the address at which the coordinator listens.
async fn open_context(
    config: &CoordinatorConfig,
    dir: &Path,
    (secret, old): (GroupSecret, Option<GroupSecret>),
    addr: SocketAddr,
    (metrics, usage): (CoordinatorMetrics, Arc<Mutex<UsageLedger>>),
) -> Result<CoordinatorContext, Failure> {
    let peers = CoordinatorPeers::new(&secret, old.as_ref()).map_err(authority::unusable)?;
    let peers = Arc::new(peers);
    let transport = Arc::<CoordinatorPeers>::clone(&peers);
    let sealers = (secret.sealer(), old.as_ref().map(GroupSecret::sealer));
    // Lists are sorted by id, so they show the founders first.
    let (new_ids, named_peers) = match &config.first_start {
        FirstStart::Alone => (FOUNDER_IDS, Vec::new()),
        FirstStart::Together { peers, .. } => (FOUNDER_IDS, peers.clone()),
        FirstStart::Enter(_) | FirstStart::Wait => (NEWCOMER_IDS, Vec::new()),
    };
    let consensus = Consensus::open(dir, new_ids, sealers, transport, config.timeouts).await?;
    peers.record_formats([(consensus.id(), latest_format())]);
    Ok(CoordinatorContext {
        config: config.clone(),
        consensus,
        peers,
        liveness: Mutex::new(NodeLiveness::new(config.death_timeout)),
        leases: Mutex::default(),
        first_capacity: OnceLock::new(),
        pending_activations: Mutex::default(),
        log_queue: LogQueue::default(),
        trials: StoreTrials::default(),
        job_board: Mutex::default(),
        measurements: Measurements::default(),
        usage,
        usage_files: UsageFiles::new(dir),
        last_view_change: LatestViewChange::default(),
        metrics,
        addr,
        advertised: config.advertise.clone().unwrap_or_else(|| addr.to_string()),
        named_peers,
        stop: CancellationToken::new(),
    })
}

/// Reads the group's secret, and the previous one while the group changes its secret.
fn read_secrets(
    config: &CoordinatorConfig,
    data_dir: &CoordinatorDataDir,
) -> anyhow::Result<(GroupSecret, Option<GroupSecret>)> {
    let secret = match &config.secret_file {
        Some(path) => GroupSecret::read(path)?,
        None => GroupSecret::read_or_create(data_dir.path())?,
    };
    let old = match (&config.old_secret_file, &config.secret_file) {
        (Some(old), _) => Some(GroupSecret::read(old)?),
        // Earlier releases took a byte order mark for a part of the secret, so that counts as a previous secret.
        (None, Some(path)) => GroupSecret::read_with_byte_order_mark(path)?,
        (None, None) => None,
    };
    Ok((secret, old))
}
