//! The clusters that scenarios measure: those of `millpond-test-cluster`, with library clients
//! and the use of the UFS.

mod foreign_mount;
mod juicefs;
mod library_client;
mod memory;
mod parent_watch;
pub(crate) mod rclone;
mod store_mount;
mod ufs_usage;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Result, bail};
use millpond_client::{ClientConfig, FileSystem};
use millpond_process::Size;
use millpond_test_cluster::UniformCluster;
use parking_lot::Mutex;

use crate::measure::interrupt;
use crate::scenario::Context;

pub(crate) use foreign_mount::ForeignMount;
pub(crate) use juicefs::JuiceFsVolume;
pub(crate) use library_client::LibraryClient;
pub(crate) use memory::MEMORY_BESIDE_LIMIT;
pub use memory::{memory_limit_for, peak_rss, rss};
pub use millpond_test_cluster::{
    AS_MILLPOND, Binaries, CoordinatorGroup, CoordinatorPlace, ManagedProcess, MountProcess,
    STOPS_WITHIN, ScrapedMetrics, declare_millpond_mode, http_get, in_network_namespace,
    is_mounted, own_program, unmount_lazily, wait_for, wait_until,
};
pub(crate) use millpond_test_cluster::{
    READY, foreign_command, log_tail, option_flags, run_to_end, sleep_until,
};
pub use parent_watch::exit_with_parent;
pub(crate) use store_mount::{LONG_TTL, StoreMount};
pub use ufs_usage::UfsUsage;

/// Time limit for a command.
const COMMAND: Duration = Duration::from_secs(300);

/// Maximum number of passes over the data until no byte comes from the UFS.
const WARM_PASSES: usize = 5;

/// Reports whether the running test can mount. If not, prints that it is skipped.
pub fn fuse_or_skip() -> bool {
    millpond_s3_fixture::mount_or_skip(millpond_fuse::preflight::check_right())
}

/// Size and settings of a cluster. Texts have the form that the command-line flags take.
#[derive(Debug, Clone)]
pub struct ClusterSpec {
    /// Number of cache nodes.
    pub nodes: usize,
    /// Block size.
    pub block_size: String,
    /// Memory of each node.
    pub node_memory: String,
    /// Disk space of each node, or `0` for none.
    pub node_disk: String,
    /// Interval between reports of a node.
    pub heartbeat: String,
    /// Time without a report after which a node is declared dead.
    pub death_timeout: String,
    /// Log level of all processes.
    pub log_level: String,
    /// `true` if nodes and clients may use Unix sockets, like processes of one host. `false` makes all traffic use the
    /// network, as between hosts.
    pub one_host: bool,
    /// `on` or `off`: whether the nodes encrypt all data that they send over TCP.
    pub encryption: String,
    /// Address at which other hosts reach the cluster, and may join it without a token. `None` keeps it on loopback.
    pub public_ip: Option<String>,
}

impl Default for ClusterSpec {
    fn default() -> Self {
        let spec = millpond_test_cluster::ClusterSpec::default();
        Self {
            nodes: spec.nodes,
            block_size: spec.block_size,
            node_memory: spec.node_memory,
            node_disk: spec.node_disk,
            heartbeat: spec.heartbeat,
            death_timeout: spec.death_timeout,
            log_level: spec.log_level,
            one_host: spec.one_host,
            encryption: spec.encryption,
            public_ip: spec.public_ip,
        }
    }
}

impl From<ClusterSpec> for millpond_test_cluster::ClusterSpec {
    fn from(spec: ClusterSpec) -> Self {
        Self {
            nodes: spec.nodes,
            block_size: spec.block_size,
            node_memory: spec.node_memory,
            node_disk: spec.node_disk,
            heartbeat: spec.heartbeat,
            death_timeout: spec.death_timeout,
            log_level: spec.log_level,
            one_host: spec.one_host,
            encryption: spec.encryption,
            public_ip: spec.public_ip,
        }
    }
}

impl ClusterSpec {
    /// Returns the default cluster with `nodes` cache nodes.
    pub fn with_nodes(nodes: usize) -> Self {
        Self {
            nodes,
            ..Self::default()
        }
    }

    /// Returns a cluster to measure, of `nodes` nodes with `memory` each and no disk. It has blocks of the usual size,
    /// and its reports and logs take little of the measured CPU time.
    pub(crate) fn measured(nodes: usize, memory: Size) -> Self {
        Self {
            nodes,
            block_size: "4MiB".to_owned(),
            node_memory: memory.to_string(),
            node_disk: "0".to_owned(),
            heartbeat: "1s".to_owned(),
            death_timeout: "5s".to_owned(),
            log_level: "warn".to_owned(),
            ..Self::default()
        }
    }

    /// Returns the same cluster with `disk` for each node.
    pub(crate) fn with_disk(self, disk: Size) -> Self {
        let node_disk = disk.to_string();
        Self { node_disk, ..self }
    }

    /// Returns the same cluster with blocks of `size`.
    pub(crate) fn with_blocks(self, size: Size) -> Self {
        let block_size = size.to_string();
        Self { block_size, ..self }
    }
}

#[doc(hidden)]
pub type ProcessCluster = Cluster;

/// A running [`UniformCluster`] with library clients. Its methods block.
#[derive(Debug)]
pub struct Cluster {
    // Order matters: clients end before the nodes that they read from.
    clients: Mutex<Vec<LibraryClient>>,
    running: UniformCluster,
    /// Use of the UFS by library clients that have ended.
    ended_clients: Mutex<UfsUsage>,
}

impl Cluster {
    /// Builds the programs if needed, then starts the coordinator and the nodes. All nodes have joined when this
    /// returns.
    ///
    /// # Errors
    /// If a process does not start. The error contains the end of its log.
    pub fn start(spec: ClusterSpec) -> Result<Self> {
        UniformCluster::start(spec.into()).map(Self::without_clients)
    }

    /// Does the same as [`start`](Self::start) with the programs `binaries`, and keeps all files in a new directory
    /// below `parent`.
    ///
    /// # Errors
    /// If a process does not start. The error contains the end of its log.
    pub fn start_with(spec: ClusterSpec, binaries: Binaries, parent: &Path) -> Result<Self> {
        UniformCluster::start_with(spec.into(), binaries, parent).map(Self::without_clients)
    }

    /// Starts a cluster for a scenario: of this executable, in the working directory of `context`.
    pub(crate) fn start_in(context: &Context, spec: ClusterSpec) -> Result<Self> {
        context.step(format!("starting a cluster of {} nodes", spec.nodes));
        let _usual = millpond_test_cluster::usual_timeouts();
        Self::start_with(spec, Binaries::here()?, context.dir())
    }

    fn without_clients(running: UniformCluster) -> Self {
        Self {
            clients: Mutex::default(),
            running,
            ended_clients: Mutex::default(),
        }
    }

    /// Returns the process of the coordinator.
    pub fn coordinator(&mut self) -> &mut ManagedProcess {
        self.running.coordinator()
    }

    /// Returns `HOST:PORT` of the coordinator. It stays the same after a restart.
    pub fn coordinator_addr(&self) -> &str {
        self.running.coordinator_addr()
    }

    /// Returns the process of cache node `index`, in order of start.
    pub fn node(&mut self, index: usize) -> &mut ManagedProcess {
        self.running.node(index)
    }

    /// Returns `HOST:PORT` of the metrics of all cache nodes, in order of start.
    pub fn node_admins(&self) -> Vec<String> {
        self.running.node_admins()
    }

    /// Returns the process ids of the coordinator and of all nodes, in order of start.
    pub fn pids(&self) -> Vec<u32> {
        self.running.pids()
    }

    /// Returns the processes of all cache nodes, in order of start.
    pub fn nodes(&mut self) -> &mut [ManagedProcess] {
        self.running.nodes()
    }

    /// Returns mount `index`, in order of start.
    pub fn mount(&mut self, index: usize) -> &mut MountProcess {
        self.running.mount(index)
    }

    /// Returns the directory with the data and the logs of all processes. It is removed with the cluster.
    pub fn dir(&self) -> &Path {
        self.running.dir()
    }

    /// Starts another cache node and returns its index.
    ///
    /// # Errors
    /// If the node does not join.
    pub fn add_node(&mut self) -> Result<usize> {
        self.running.add_node()
    }

    /// Starts another cache node and returns its index. The node reaches the coordinator at `coordinator` and gets
    /// additional `flags`.
    ///
    /// # Errors
    /// If the node does not join.
    pub fn add_node_with(&mut self, coordinator: &str, flags: &[&str]) -> Result<usize> {
        self.running.add_node_with(coordinator, flags)
    }

    /// Returns the data directory of node `index`.
    pub fn node_dir(&self, index: usize) -> PathBuf {
        self.running.node_dir(index)
    }

    /// Adds the UFS `uri` to the mount table of the cluster, at `path` of its namespace.
    ///
    /// # Errors
    /// With the error output of `millpond mounts add`.
    pub fn add_ufs(&self, path: &str, uri: &str, options: &BTreeMap<String, String>) -> Result<()> {
        self.running.add_ufs(path, uri, options)
    }

    /// Starts a process that mounts the namespace read-only, with additional `flags` of `millpond mount`. Returns the
    /// index for [`mount`](Self::mount).
    ///
    /// # Errors
    /// If the mount does not start.
    pub fn add_mount(&mut self, flags: &[&str]) -> Result<usize> {
        self.running.add_mount(flags)
    }

    /// Does the same as [`add_mount`](Self::add_mount), but the caller owns the mount.
    pub(crate) fn new_mount(&self, flags: &[&str]) -> Result<MountProcess> {
        self.running.new_mount(flags)
    }

    /// Does the same as [`new_mount`](Self::new_mount), but for reading and writing.
    pub(crate) fn new_writable_mount(&self, flags: &[&str]) -> Result<MountProcess> {
        self.running.new_writable_mount(flags)
    }

    /// Connects a new library client with the settings `config`. Coordinators in them are replaced by that of this
    /// cluster, and an empty state directory by a new one. The client is shut down with the cluster at the latest.
    ///
    /// # Errors
    /// If the client cannot join.
    pub fn client(&self, context: &Context, mut config: ClientConfig) -> Result<FileSystem> {
        config.coordinators = vec![self.coordinator_addr().to_owned()];
        if config.state_dir.as_os_str().is_empty() {
            config.state_dir = self.dir().join(self.running.new_name("client"));
        }
        let client = LibraryClient::connect(context, None, config)?;
        let filesystem = client.filesystem.clone();
        self.clients.lock().push(client);
        Ok(filesystem)
    }

    /// Shuts all library clients down. [`ufs_usage`](Self::ufs_usage) keeps their counts.
    pub(crate) fn end_clients(&self) -> Result<()> {
        for client in std::mem::take(&mut *self.clients.lock()) {
            *self.ended_clients.lock() += client.ufs_usage()?;
        }
        Ok(())
    }

    /// Returns the current metrics of node `index`.
    pub(crate) fn node_metrics(&self, index: usize) -> Result<ScrapedMetrics> {
        ScrapedMetrics::scrape(&self.node_admins()[index])
    }

    /// Returns the total use of the UFS so far by all running nodes, all library clients and `mounts`.
    pub(crate) fn ufs_usage(&self, mounts: &[&MountProcess]) -> Result<UfsUsage> {
        let mut sum = UfsUsage::of_mounts(mounts)?;
        sum += *self.ended_clients.lock();
        for admin in self.node_admins() {
            sum += UfsUsage::scrape(&admin)?;
        }
        for client in &*self.clients.lock() {
            sum += client.ufs_usage()?;
        }
        Ok(sum)
    }

    /// Fills the cache of the nodes: repeats `pass`, which must read all data once, until a pass causes no reads of the
    /// UFS. Returns the result of that pass.
    ///
    /// # Errors
    /// If `pass` fails, if the UFS is still read after 5 passes, or when interrupted.
    pub(crate) fn warm_up<T>(
        &self,
        mounts: &[&MountProcess],
        mut pass: impl FnMut() -> Result<T>,
    ) -> Result<T> {
        for _ in 0..WARM_PASSES {
            interrupt::check()?;
            let before = self.ufs_usage(mounts)?;
            let result = pass()?;
            if (self.ufs_usage(mounts)? - before).bytes == 0 {
                return Ok(result);
            }
        }
        bail!("bytes still come from the UFS after {WARM_PASSES} passes over the data")
    }

    /// Runs `millpond` with `args` against this cluster, and returns its standard output.
    ///
    /// # Errors
    /// If the command fails, with its error output, or does not end within five minutes.
    pub fn command_output<S: AsRef<std::ffi::OsStr>>(&self, args: &[S]) -> Result<String> {
        self.running.command_output(args)
    }

    /// Returns the output of `millpond status` as JSON.
    ///
    /// # Errors
    /// If the command fails or its output is not JSON.
    pub fn status(&self) -> Result<serde_json::Value> {
        self.running.status()
    }

    /// Waits until the coordinator reports exactly `count` active nodes.
    ///
    /// # Errors
    /// If that takes longer than `within`. The error contains the last status.
    pub fn wait_active_nodes(&self, count: usize, within: Duration) -> Result<()> {
        self.running.wait_active_nodes(count, within)
    }

    /// Ends all processes that still run with SIGTERM, one after the other: mounts, nodes, coordinator.
    ///
    /// # Errors
    /// If a process does not end in time or with exit code 0, or a mount is left behind.
    pub fn shutdown(self) -> Result<()> {
        self.running.shutdown()
    }
}
