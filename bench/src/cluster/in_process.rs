//! Coordinator and nodes as tasks of this process, with ports and directories of their own.

use std::net::{Ipv4Addr, SocketAddr};
use std::path::Path;
use std::time::Duration;

use anyhow::{Context as _, Error, Result};
use futures::future::join_all;
use millpond_cache_node::NodeConfig;
use millpond_cache_node::node::{self, Ready};
use millpond_coordinator::{Coordinator, CoordinatorConfig, FirstStart};
use millpond_net::block_client::Transport;
use millpond_process::Size;
use millpond_proto::BlockSize;
use tempfile::TempDir;
use tokio::runtime::Handle;
use tokio::sync::oneshot;
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use super::ClusterSpec;
use crate::process_cluster::STOPS_WITHIN;

/// Time limit for a node to join.
const JOINS_WITHIN: Duration = Duration::from_secs(60);

const ANY_PORT: SocketAddr = SocketAddr::new(std::net::IpAddr::V4(Ipv4Addr::LOCALHOST), 0);

/// A running cluster of tasks.
#[derive(Debug)]
pub(super) struct InProcessCluster {
    nodes: Vec<InProcessNode>,
    /// `None` during the shutdown.
    coordinator: Option<Coordinator>,
    tasks: TaskTracker,
    spec: ClusterSpec,
    runtime: Handle,
    dir: TempDir,
}

#[derive(Debug)]
struct InProcessNode {
    ready: Ready,
    stop: CancellationToken,
}

impl InProcessCluster {
    /// Starts a coordinator and nodes on `runtime`, with all files in a new directory below `parent`. All nodes have
    /// joined when this returns.
    pub(super) fn start(spec: ClusterSpec, parent: &Path, runtime: &Handle) -> Result<Self> {
        let dir = tempfile::Builder::new()
            .prefix("millpond-cluster-")
            .tempdir_in(parent)?;
        let config = CoordinatorConfig {
            data_dir: dir.path().join("coordinator"),
            listen: ANY_PORT,
            admin: Some(ANY_PORT),
            block_size: Some(BlockSize::new(parse_size(&spec.block_size)?.bytes())?),
            open_join: false,
            advertise: None,
            first_start: FirstStart::Alone,
            secret_file: None,
            old_secret_file: None,
            heartbeat_interval: humantime::parse_duration(&spec.heartbeat)?,
            death_timeout: humantime::parse_duration(&spec.death_timeout)?,
            certificate_ttl: Duration::from_secs(7 * 24 * 3600),
            lock_lease: Duration::from_secs(10),
        };
        let coordinator = runtime.block_on(Coordinator::start(config))?;
        let mut cluster = Self {
            nodes: Vec::new(),
            coordinator: Some(coordinator),
            tasks: TaskTracker::new(),
            spec,
            runtime: runtime.clone(),
            dir,
        };
        cluster.add_nodes(cluster.spec.nodes)?;
        Ok(cluster)
    }

    /// Returns `HOST:PORT` of the coordinator.
    pub(super) fn coordinator_addr(&self) -> String {
        let addr = self.coordinator.as_ref().map(Coordinator::addr);
        addr.unwrap_or(ANY_PORT).to_string()
    }

    /// Returns the directory with the data of coordinator and nodes.
    pub(super) fn dir(&self) -> &Path {
        self.dir.path()
    }

    /// Returns `HOST:PORT` of the metrics of all nodes, in order of start.
    pub(super) fn node_admins(&self) -> Vec<String> {
        let admin = |node: &InProcessNode| node.ready.admin.unwrap_or(ANY_PORT).to_string();
        self.nodes.iter().map(admin).collect()
    }

    /// Starts another node, waits until it has joined, and returns its index.
    pub(super) fn add_node(&mut self) -> Result<usize> {
        self.add_nodes(1)?;
        Ok(self.nodes.len() - 1)
    }

    /// Starts `count` more nodes at the same time, and waits until all have joined.
    fn add_nodes(&mut self, count: usize) -> Result<()> {
        let first = self.nodes.len();
        let configs = (first..first + count).map(|index| self.node_config(index));
        let configs: Vec<NodeConfig> = configs.collect::<Result<_>>()?;
        let stop = CancellationToken::new();
        let starting = configs.into_iter().zip(first..).map(|(config, index)| {
            let stop = stop.child_token();
            let joined = self.start_node(config, stop.clone());
            async move {
                let ready = joined.await;
                let ready = ready.with_context(|| format!("node {index} did not start"))?;
                anyhow::Ok(InProcessNode { ready, stop })
            }
        });
        let joined = self.runtime.block_on(join_all(starting));
        match joined.into_iter().collect::<Result<Vec<_>>>() {
            Ok(nodes) => {
                self.nodes.extend(nodes);
                Ok(())
            }
            Err(error) => {
                stop.cancel();
                Err(error)
            }
        }
    }

    /// Starts a node that runs until `stop` is cancelled. The returned future ends when it has joined.
    fn start_node(
        &self,
        config: NodeConfig,
        stop: CancellationToken,
    ) -> impl Future<Output = Result<Ready>> + use<> {
        let (sender, ready) = oneshot::channel();
        let on_ready = move |ready| {
            // The receiver is gone if the node joined after the time limit.
            let _ = sender.send(ready);
        };
        let running = node::run(config, stop, on_ready);
        let task = self.tasks.spawn_on(Box::pin(running), &self.runtime);
        wait_until_joined(ready, task)
    }

    /// Returns the configuration of node `index`, which follows from the [`ClusterSpec`].
    fn node_config(&self, index: usize) -> Result<NodeConfig> {
        let data_dir = self.dir.path().join(format!("node-{index}"));
        let disk = parse_size(&self.spec.node_disk)?;
        Ok(NodeConfig {
            coordinators: vec![self.coordinator_addr()],
            token_file: None,
            disks: (disk.bytes() > 0)
                .then(|| data_dir.join("blocks"))
                .into_iter()
                .collect(),
            disk_capacity: Some(disk),
            data_dir,
            listen: ANY_PORT,
            advertise: None,
            admin: Some(ANY_PORT),
            memory: parse_size(&self.spec.node_memory)?,
            // Background scrubbing would add disk reads to the measured ones.
            encrypt_disks: false,
            scrub_rate: Size(0),
            zone: String::new(),
            weight: None,
            drain_on_exit: false,
            drain_rate: Size::gib(1),
            drain_timeout: None,
            local_users: self.spec.one_host.then(Vec::new),
            transport: Transport::Auto,
            quic_endpoints: 0,
            encryption: self.spec.encryption.parse().map_err(Error::msg)?,
        })
    }
}

/// Waits until the node that runs in `task` sends that it is `ready`. If the node ends before, fails with its error.
/// Fails also after a minute.
async fn wait_until_joined(
    ready: oneshot::Receiver<Ready>,
    task: JoinHandle<Result<()>>,
) -> Result<Ready> {
    let ready = tokio::time::timeout(JOINS_WITHIN, ready);
    match ready.await.context("it did not join in time")? {
        Ok(ready) => Ok(ready),
        // The sender was dropped with the node, so the task has the reason.
        Err(_) => {
            task.await.context("it panicked")??;
            anyhow::bail!("it ended before it was ready")
        }
    }
}

/// Parses a size of the [`ClusterSpec`].
fn parse_size(text: &str) -> Result<Size> {
    text.parse()
        .with_context(|| format!("{text:?} is not a size like 64MiB"))
}

impl Drop for InProcessCluster {
    fn drop(&mut self) {
        for node in &self.nodes {
            node.stop.cancel();
        }
        // `wait` completes only once the tracker is closed.
        self.tasks.close();
        let coordinator = self.coordinator.take();
        let tasks = self.tasks.clone();
        block_on(&self.runtime, async move {
            if tokio::time::timeout(STOPS_WITHIN, tasks.wait())
                .await
                .is_err()
            {
                tracing::warn!("a node did not shut down in time; its task keeps running");
            }
            if let Some(coordinator) = coordinator {
                coordinator.shutdown().await;
            }
        });
    }
}

/// Runs `future` to its end on `runtime`, and blocks this thread meanwhile. Works on threads of the runtime, too.
pub(super) fn block_on(runtime: &Handle, future: impl Future<Output = ()> + Send) {
    // A destructor may run on a thread of the runtime, which must not block on the runtime itself.
    std::thread::scope(|scope| {
        scope.spawn(|| runtime.block_on(future));
    });
}
