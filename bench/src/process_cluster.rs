//! Clusters of real processes: a coordinator, cache nodes and mounts, each with a free loopback port and a temporary
//! directory of its own.
//!
//! All processes are killed and all mounts unmounted when the [`ProcessCluster`] is dropped. If that happens during a
//! panic, the ends of all logs are printed.

mod binaries;
mod coordinators;
mod environment;
mod foreign_mount;
mod fuse;
mod memory;
mod metrics;
mod parent_watch;
mod process;
mod wait;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use tempfile::TempDir;

pub use binaries::{Binaries, declare_millpond_mode, own_program};
pub use coordinators::{CoordinatorGroup, CoordinatorPlace, in_network_namespace};
pub(crate) use foreign_mount::ForeignMount;
pub use fuse::{fuse_or_skip, is_mounted, unmount_lazily};
pub(crate) use memory::MEMORY_BESIDE_LIMIT;
pub use memory::{memory_limit_for, peak_rss, rss};
pub use metrics::{ScrapedMetrics, http_get};
pub use parent_watch::exit_with_parent;
pub use process::ManagedProcess;
pub(crate) use process::{foreign_command, log_tail, run_to_end};
pub(crate) use wait::sleep_until;
pub use wait::{wait_for, wait_until};

/// The flag of `millpond mount` for a mount that refuses writes.
pub(crate) const READ_ONLY: &str = "--read-only";

/// First argument of `millpond-bench` that turns it into the `millpond` program.
pub const AS_MILLPOND: &str = "as-millpond";

/// Time limit for a process to print its ready line, also in a debug build on a busy machine.
pub(crate) const READY: Duration = Duration::from_secs(60);
/// Time limit for a process to end after SIGTERM.
pub const STOPS_WITHIN: Duration = Duration::from_secs(20);
/// Time limit for a `millpond` command.
const COMMAND: Duration = Duration::from_secs(60);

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
}

impl Default for ClusterSpec {
    fn default() -> Self {
        Self {
            nodes: 3,
            block_size: "256KiB".to_owned(),
            node_memory: "128MiB".to_owned(),
            node_disk: "1GiB".to_owned(),
            heartbeat: "200ms".to_owned(),
            death_timeout: "2s".to_owned(),
            log_level: "info".to_owned(),
            // Processes of one host would exchange blocks through Unix sockets and open files, and
            // figures of the cluster would say nothing about a network.
            one_host: false,
            encryption: "on".to_owned(),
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

    /// Returns the value of the flag `--local-socket` of the nodes.
    const fn local_socket(&self) -> &'static str {
        if self.one_host { "auto" } else { "off" }
    }
}

/// A running cluster of processes.
#[derive(Debug)]
pub struct ProcessCluster {
    // Order matters: mounts end before the nodes that they read from, and the directory goes last.
    mounts: Vec<MountProcess>,
    nodes: Vec<ManagedProcess>,
    coordinator: ManagedProcess,
    spec: ClusterSpec,
    binaries: Binaries,
    dir: TempDir,
}

impl ProcessCluster {
    /// Builds the programs if needed, then starts the coordinator and the nodes. All nodes have joined when this
    /// returns.
    ///
    /// # Errors
    /// If a process does not start. The error contains the end of its log.
    pub fn start(spec: ClusterSpec) -> Result<Self> {
        Self::start_with(spec, Binaries::build()?, &std::env::temp_dir())
    }

    /// Does the same as [`start`](Self::start) with the programs `binaries`, and keeps all files in a new directory
    /// below `parent`.
    ///
    /// # Errors
    /// If a process does not start. The error contains the end of its log.
    pub fn start_with(spec: ClusterSpec, binaries: Binaries, parent: &Path) -> Result<Self> {
        let dir = tempfile::Builder::new()
            .prefix("millpond-cluster-")
            .tempdir_in(parent)?;
        let coordinator = start_coordinator(&binaries, dir.path(), &spec)?;
        let mut cluster = Self {
            mounts: Vec::new(),
            nodes: Vec::new(),
            coordinator,
            spec,
            binaries,
            dir,
        };
        for _ in 0..cluster.spec.nodes {
            cluster.add_node()?;
        }
        Ok(cluster)
    }

    /// Returns the process of the coordinator.
    pub fn coordinator(&mut self) -> &mut ManagedProcess {
        &mut self.coordinator
    }

    /// Returns `HOST:PORT` of the coordinator. It stays the same after a restart.
    pub fn coordinator_addr(&self) -> &str {
        self.coordinator.ready_field("listen")
    }

    /// Returns the process of cache node `index`, in order of start.
    pub fn node(&mut self, index: usize) -> &mut ManagedProcess {
        &mut self.nodes[index]
    }

    /// Returns `HOST:PORT` of the metrics of all cache nodes, in order of start.
    pub fn node_admins(&self) -> Vec<String> {
        let admin = |node: &ManagedProcess| node.ready_field("admin").to_owned();
        self.nodes.iter().map(admin).collect()
    }

    /// Returns the process ids of the coordinator and of all nodes, in order of start.
    pub fn pids(&self) -> Vec<u32> {
        let all = [&self.coordinator].into_iter().chain(&self.nodes);
        all.map(ManagedProcess::pid).collect()
    }

    /// Returns the processes of all cache nodes, in order of start.
    pub fn nodes(&mut self) -> &mut [ManagedProcess] {
        &mut self.nodes
    }

    /// Returns mount `index`, in order of start.
    pub fn mount(&mut self, index: usize) -> &mut MountProcess {
        &mut self.mounts[index]
    }

    /// Returns the directory with the data and the logs of all processes. It is removed with the cluster.
    pub fn dir(&self) -> &Path {
        self.dir.path()
    }

    /// Starts another cache node and returns its index.
    ///
    /// # Errors
    /// If the node does not join.
    pub fn add_node(&mut self) -> Result<usize> {
        let coordinator = self.coordinator_addr().to_owned();
        self.add_node_with(&coordinator, &[])
    }

    /// Starts another cache node and returns its index. The node reaches the coordinator at `coordinator` and gets
    /// additional `flags`.
    ///
    /// # Errors
    /// If the node does not join.
    pub fn add_node_with(&mut self, coordinator: &str, flags: &[&str]) -> Result<usize> {
        let index = self.nodes.len();
        let data = self.node_dir(index);
        let mut command = self.binaries.command("cache-node");
        command
            .args(["--join", coordinator])
            .arg("--data-dir")
            .arg(&data)
            .args(["--listen", "127.0.0.1:0", "--admin", "127.0.0.1:0"])
            .args(["--memory", &self.spec.node_memory])
            .args(["--disk-capacity", &self.spec.node_disk])
            .args(["--log-level", &self.spec.log_level])
            .args(["--local-socket", self.spec.local_socket()])
            .args(["--encryption", &self.spec.encryption])
            .args(flags);
        let log = self.dir.path().join(format!("node-{index}.log"));
        self.nodes.push(ManagedProcess::start(
            &format!("node-{index}"),
            command,
            &log,
            READY,
        )?);
        Ok(index)
    }

    /// Returns the data directory of node `index`.
    pub fn node_dir(&self, index: usize) -> PathBuf {
        self.dir.path().join(format!("node-{index}"))
    }

    /// Adds the UFS `uri` to the mount table of the cluster, at `path` of its namespace.
    ///
    /// # Errors
    /// With the error output of `millpond mounts add`.
    pub fn add_ufs(&self, path: &str, uri: &str, options: &BTreeMap<String, String>) -> Result<()> {
        let mut args = ["mounts", "add", path, uri].map(str::to_owned).to_vec();
        args.extend(option_flags(options));
        self.command_output(&args).map(|_| ())
    }

    /// Starts a process that mounts the namespace read-only, with additional `flags` of `millpond mount`. Returns the
    /// index for [`mount`](Self::mount).
    ///
    /// # Errors
    /// If the mount does not start.
    pub fn add_mount(&mut self, flags: &[&str]) -> Result<usize> {
        let index = self.mounts.len();
        let mount = MountProcess::of_cluster(
            &self.binaries,
            self.coordinator_addr(),
            self.dir.path(),
            &format!("mount-{index}"),
            &[&["--log-level", &self.spec.log_level], flags].concat(),
        )?;
        self.mounts.push(mount);
        Ok(index)
    }

    /// Runs `millpond` with `args` against this cluster, and returns its standard output.
    ///
    /// # Errors
    /// If the command fails, with its error output, or does not end within a minute.
    pub fn command_output<S: AsRef<std::ffi::OsStr>>(&self, args: &[S]) -> Result<String> {
        let mut command = self.binaries.command("millpond");
        command
            .args(args)
            .args(["--coordinator", self.coordinator_addr()]);
        let output = run_to_end(command, COMMAND)?;
        let stderr = String::from_utf8_lossy(&output.stderr);
        ensure!(output.status.success(), "{}: {stderr}", output.status);
        Ok(String::from_utf8(output.stdout)?)
    }

    /// Returns the output of `millpond status` as JSON.
    ///
    /// # Errors
    /// If the command fails or its output is not JSON.
    pub fn status(&self) -> Result<serde_json::Value> {
        let text = self.command_output(&["status", "-o", "json"])?;
        serde_json::from_str(&text).with_context(|| format!("status printed {text:?}"))
    }

    /// Waits until the coordinator reports exactly `count` active nodes.
    ///
    /// # Errors
    /// If that takes longer than `within`. The error contains the last status.
    pub fn wait_active_nodes(&self, count: usize, within: Duration) -> Result<()> {
        let mut last = String::new();
        wait_until(within, || match self.status() {
            Ok(status) => {
                last = status.to_string();
                active_nodes(&status) == count
            }
            Err(error) => {
                last = format!("{error:#}");
                false
            }
        })
        .with_context(|| format!("there should be {count} active nodes; status: {last}"))
    }

    /// Ends all processes that still run with SIGTERM, one after the other: mounts, nodes, coordinator.
    ///
    /// # Errors
    /// If a process does not end in time or with exit code 0, or a mount is left behind.
    pub fn shutdown(mut self) -> Result<()> {
        // Mounts first and the coordinator last, so that each process ends while those that it
        // depends on still run.
        for mount in &mut self.mounts {
            mount.stop()?;
        }
        for process in self.nodes.iter_mut().chain([&mut self.coordinator]) {
            process.stop_if_running(STOPS_WITHIN)?;
        }
        Ok(())
    }
}

impl Drop for ProcessCluster {
    fn drop(&mut self) {
        // The logs are removed with the directory of the cluster.
        if std::thread::panicking() {
            let mounts = self.mounts.iter().map(|mount| &mount.process);
            for process in [&self.coordinator]
                .into_iter()
                .chain(&self.nodes)
                .chain(mounts)
            {
                process.print_log();
            }
        }
    }
}

/// Returns the flags `--option=KEY=VALUE` that give `options` to `millpond mount` or `millpond mounts add`.
pub(crate) fn option_flags(options: &BTreeMap<String, String>) -> Vec<String> {
    let flag = |(key, value)| format!("--option={key}={value}");
    options.iter().map(flag).collect()
}

/// A mount of the namespace or of one UFS, and its process. Killed and unmounted when dropped.
#[derive(Debug)]
pub struct MountProcess {
    process: ManagedProcess,
    dir: PathBuf,
}

impl MountProcess {
    /// Starts a process that mounts the UFS `uri` read-only at `dir`, without a cluster. Creates `dir` if it does not
    /// exist.
    ///
    /// # Errors
    /// If the mount does not start.
    pub fn standalone(
        binaries: &Binaries,
        uri: &str,
        dir: &Path,
        log: &Path,
        flags: &[&str],
    ) -> Result<Self> {
        let flags = [&[READ_ONLY], flags].concat();
        Self::standalone_writable(binaries, uri, dir, log, &flags)
    }

    /// Does the same as [`standalone`](Self::standalone), but for reading and writing.
    ///
    /// # Errors
    /// If the mount does not start.
    pub fn standalone_writable(
        binaries: &Binaries,
        uri: &str,
        dir: &Path,
        log: &Path,
        flags: &[&str],
    ) -> Result<Self> {
        std::fs::create_dir_all(dir)?;
        let mut command = binaries.command("millpond");
        command
            .args(["mount", uri])
            .arg(dir)
            .args(["--admin", "127.0.0.1:0"])
            .args(flags);
        let process = ManagedProcess::start("standalone mount", command, log, READY)?;
        Ok(Self {
            process,
            dir: dir.to_owned(),
        })
    }

    /// Starts a process that mounts the namespace of the cluster at `coordinator` read-only, at the new directory
    /// `name` in `parent`.
    ///
    /// # Errors
    /// If the mount does not start.
    pub fn of_cluster(
        binaries: &Binaries,
        coordinator: &str,
        parent: &Path,
        name: &str,
        flags: &[&str],
    ) -> Result<Self> {
        let flags = [&[READ_ONLY], flags].concat();
        Self::of_cluster_writable(binaries, coordinator, parent, name, &flags)
    }

    /// Does the same as [`of_cluster`](Self::of_cluster), but for reading and writing.
    ///
    /// # Errors
    /// If the mount does not start.
    pub fn of_cluster_writable(
        binaries: &Binaries,
        coordinator: &str,
        parent: &Path,
        name: &str,
        flags: &[&str],
    ) -> Result<Self> {
        let dir = parent.join(name);
        std::fs::create_dir(&dir)?;
        let mut command = binaries.command("millpond");
        command
            .arg("mount")
            .arg(&dir)
            .args(["--coordinator", coordinator])
            .arg("--state-dir")
            .arg(parent.join(format!("{name}.state")))
            .args(["--admin", "127.0.0.1:0"])
            .args(flags);
        let log = parent.join(format!("{name}.log"));
        let process = ManagedProcess::start(name, command, &log, READY)?;
        Ok(Self { process, dir })
    }

    /// Returns the mount point.
    pub fn path(&self) -> &Path {
        &self.dir
    }

    /// Returns `HOST:PORT` of the mount's metrics.
    pub fn admin(&self) -> &str {
        self.process.ready_field("admin")
    }

    /// Returns the id of the mount's process.
    pub fn pid(&self) -> u32 {
        self.process.pid()
    }

    /// Returns the current metrics of the mount.
    ///
    /// # Errors
    /// If the process does not answer.
    pub fn metrics(&self) -> Result<ScrapedMetrics> {
        ScrapedMetrics::scrape(self.admin())
    }

    /// Returns the process of the mount.
    pub fn process(&mut self) -> &mut ManagedProcess {
        &mut self.process
    }

    /// Checks that nothing is mounted at [`path`](Self::path) any more. If the process still runs, first ends it with
    /// SIGTERM and waits for it.
    ///
    /// # Errors
    /// If the process does not end in time or with exit code 0, or left its mount behind.
    pub fn stop(&mut self) -> Result<()> {
        self.process.stop_if_running(STOPS_WITHIN)?;
        if is_mounted(&self.dir) {
            bail!("{} is still mounted", self.dir.display());
        }
        Ok(())
    }
}

impl Drop for MountProcess {
    fn drop(&mut self) {
        self.process.kill9();
        // A killed process leaves its mount behind, and every access to it fails.
        unmount_lazily(&self.dir);
    }
}

/// Starts the coordinator of a new cluster, with its data and its log in `dir`.
fn start_coordinator(
    binaries: &Binaries,
    dir: &Path,
    spec: &ClusterSpec,
) -> Result<ManagedProcess> {
    let mut command = binaries.command("coordinator");
    command
        .arg("--data-dir")
        .arg(dir.join("coordinator"))
        .args(["--listen", "127.0.0.1:0", "--admin", "127.0.0.1:0"])
        .args(["--block-size", &spec.block_size])
        .args(["--heartbeat-interval", &spec.heartbeat])
        .args(["--death-timeout", &spec.death_timeout])
        .args(["--log-level", &spec.log_level]);
    ManagedProcess::start("coordinator", command, &dir.join("coordinator.log"), READY)
}

/// Counts the objects in a status document whose `state` is `active`, at any depth.
fn active_nodes(status: &serde_json::Value) -> usize {
    use serde_json::Value;
    match status {
        Value::Object(map) => {
            let here = map
                .get("state")
                .and_then(Value::as_str)
                .is_some_and(|state| state.eq_ignore_ascii_case("active"));
            usize::from(here) + map.values().map(active_nodes).sum::<usize>()
        }
        Value::Array(items) => items.iter().map(active_nodes).sum(),
        _ => 0,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn active_members_are_counted_wherever_the_status_has_them() {
        let status = serde_json::json!({
            "epoch": 4,
            "nodes": [
                {"id": "node-1", "state": "active"},
                {"id": "node-2", "state": "dead"},
                {"id": "node-3", "state": "active"},
            ],
        });
        assert_eq!(active_nodes(&status), 2);
    }
}
