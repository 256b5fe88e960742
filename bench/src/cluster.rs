//! The clusters that scenarios measure: those of `millpond-test-cluster`, with library clients
//! and the use of the UFS.

mod foreign_mount;
mod juicefs;
mod library_client;
mod memory;
mod parent_watch;
mod product;
pub(crate) mod rclone;
mod store_mount;
mod ufs_usage;

use std::ops::{Deref, DerefMut};
use std::path::Path;
use std::time::Duration;

use anyhow::{Result, bail};
use millpond_client::{ClientConfig, FileSystem};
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
    AS_MILLPOND, Binaries, ClusterSpec, CoordinatorGroup, CoordinatorPlace, ManagedProcess,
    MountProcess, STOPS_WITHIN, ScrapedMetrics, declare_millpond_mode, http_get,
    in_network_namespace, is_mounted, own_program, unmount_lazily, wait_for, wait_until,
};
pub(crate) use millpond_test_cluster::{
    READY, foreign_command, log_tail, option_flags, run_to_end, sleep_until,
};
pub use parent_watch::exit_with_parent;
pub(crate) use product::Product;
pub(crate) use store_mount::{LONG_TTL, StoreMount};
pub use ufs_usage::UfsUsage;

/// Time limit for a command.
pub(crate) const COMMAND: Duration = Duration::from_secs(300);

/// Maximum number of passes over the data until no byte comes from the UFS.
const WARM_PASSES: usize = 5;

/// Reports whether the running test can mount. If not, prints that it is skipped.
pub fn fuse_or_skip() -> bool {
    millpond_s3_fixture::mount_or_skip(millpond_fuse::preflight::check_right())
}

/// A running [`UniformCluster`] with library clients. Its methods block.
#[derive(Debug)]
pub struct Cluster {
    // Order matters: clients end before the nodes that they read from.
    clients: Mutex<Vec<LibraryClient>>,
    running: UniformCluster,
    /// Use of the UFS by library clients that have ended.
    ended_clients: Mutex<UfsUsage>,
}

impl Deref for Cluster {
    type Target = UniformCluster;

    fn deref(&self) -> &UniformCluster {
        &self.running
    }
}

impl DerefMut for Cluster {
    fn deref_mut(&mut self) -> &mut UniformCluster {
        &mut self.running
    }
}

impl Cluster {
    /// Builds the programs if needed, then starts the coordinator and the nodes. All nodes have joined when this
    /// returns.
    ///
    /// # Errors
    /// If a process does not start. The error contains the end of its log.
    pub fn start(spec: ClusterSpec) -> Result<Self> {
        UniformCluster::start(spec).map(Self::without_clients)
    }

    /// Does the same as [`start`](Self::start) with the programs `binaries`, and keeps all files in a new directory
    /// below `parent`.
    ///
    /// # Errors
    /// If a process does not start. The error contains the end of its log.
    pub fn start_with(spec: ClusterSpec, binaries: Binaries, parent: &Path) -> Result<Self> {
        UniformCluster::start_with(spec, binaries, parent).map(Self::without_clients)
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

    /// Ends all processes that still run with SIGTERM, one after the other: mounts, nodes, coordinator.
    ///
    /// # Errors
    /// If a process does not end in time or with exit code 0, or a mount is left behind.
    pub fn shutdown(self) -> Result<()> {
        self.running.shutdown()
    }
}
