//! A cluster of one coordinator and of nodes that all have the settings of a [`ClusterSpec`].

use std::collections::BTreeMap;
use std::fmt::Display;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};

use crate::{
    Binaries, Cluster, CoordinatorPlace, ManagedProcess, MountProcess, READ_ONLY, option_flags,
    run_to_end, wait_until,
};

/// Name of the coordinator's process and of its data directory.
const COORDINATOR: &str = "coordinator";

/// Time limit for a `millpond` command.
const COMMAND: Duration = Duration::from_secs(300);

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
            public_ip: None,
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
    pub fn measured(nodes: usize, memory: impl Display) -> Self {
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
    pub fn with_disk(self, disk: impl Display) -> Self {
        let node_disk = disk.to_string();
        Self { node_disk, ..self }
    }

    /// Returns the same cluster with blocks of `size`.
    pub fn with_blocks(self, size: impl Display) -> Self {
        let block_size = size.to_string();
        Self { block_size, ..self }
    }

    /// Returns the value of the flag `--local-socket` of the nodes.
    const fn local_socket(&self) -> &'static str {
        if self.one_host { "auto" } else { "off" }
    }
}

/// A running [`Cluster`] that starts its nodes and mounts by a [`ClusterSpec`]. Its methods block.
#[derive(Debug)]
pub struct UniformCluster {
    running: Cluster,
    coordinator_addr: String,
    /// Number of [names](Self::new_name) given out so far.
    names: AtomicUsize,
    spec: ClusterSpec,
    binaries: Binaries,
}

impl UniformCluster {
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
        let mut flags = vec![
            "--block-size",
            &spec.block_size,
            "--heartbeat-interval",
            &spec.heartbeat,
            "--death-timeout",
            &spec.death_timeout,
            "--log-level",
            &spec.log_level,
        ];
        let mut listen = "127.0.0.1:0";
        if spec.public_ip.is_some() {
            listen = "0.0.0.0:0";
            flags.push("--open-join");
        }
        let place = CoordinatorPlace::at(listen.to_owned(), dir.path().join(COORDINATOR));
        let running = Cluster::start(&binaries, dir, vec![place], &flags)?;
        let listen = running.process(COORDINATOR).ready_field("listen");
        let mut cluster = Self {
            coordinator_addr: listen.replace("0.0.0.0", "127.0.0.1"),
            names: AtomicUsize::new(0),
            running,
            spec,
            binaries,
        };
        for _ in 0..cluster.spec.nodes {
            cluster.add_node()?;
        }
        Ok(cluster)
    }

    /// Returns the process of the coordinator.
    pub fn coordinator(&mut self) -> &mut ManagedProcess {
        self.running.process_mut(COORDINATOR)
    }

    /// Returns `HOST:PORT` of the coordinator. It stays the same after a restart.
    pub fn coordinator_addr(&self) -> &str {
        &self.coordinator_addr
    }

    /// Returns `HOST:PORT` at which nodes and mounts reach the coordinator, also from other hosts.
    fn public_addr(&self) -> String {
        self.coordinator_addr.replace("127.0.0.1", self.ip())
    }

    /// Returns the address at which the nodes listen.
    fn ip(&self) -> &str {
        self.spec.public_ip.as_deref().unwrap_or("127.0.0.1")
    }

    /// Returns the process of cache node `index`, in order of start.
    pub fn node(&mut self, index: usize) -> &mut ManagedProcess {
        &mut self.running.nodes[index]
    }

    /// Returns `HOST:PORT` of the metrics of all cache nodes, in order of start.
    pub fn node_admins(&self) -> Vec<String> {
        let admin = |node: &ManagedProcess| node.ready_field("admin").to_owned();
        self.running.nodes.iter().map(admin).collect()
    }

    /// Returns the process ids of the coordinator and of all nodes, in order of start.
    pub fn pids(&self) -> Vec<u32> {
        let all = std::iter::once(self.running.process(COORDINATOR)).chain(&self.running.nodes);
        all.map(ManagedProcess::pid).collect()
    }

    /// Returns the processes of all cache nodes, in order of start.
    pub fn nodes(&mut self) -> &mut [ManagedProcess] {
        &mut self.running.nodes
    }

    /// Returns mount `index`, in order of start.
    pub fn mount(&mut self, index: usize) -> &mut MountProcess {
        &mut self.running.mounts[index]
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
        self.add_node_with(&self.public_addr(), &[])
    }

    /// Starts another cache node and returns its index. The node reaches the coordinator at `coordinator` and gets
    /// additional `flags`.
    ///
    /// # Errors
    /// If the node does not join.
    pub fn add_node_with(&mut self, coordinator: &str, flags: &[&str]) -> Result<usize> {
        let index = self.running.nodes.len();
        let listen = format!("{}:0", self.ip());
        let mut node = self.binaries.command("cache-node");
        node.args(["--listen", &listen])
            .args(["--memory", &self.spec.node_memory])
            .args(["--disk-capacity", &self.spec.node_disk])
            .args(["--log-level", &self.spec.log_level])
            .args(["--local-socket", self.spec.local_socket()])
            .args(["--encryption", &self.spec.encryption]);
        self.running
            .add_node(&format!("node-{index}"), node, coordinator, flags)?;
        Ok(index)
    }

    /// Returns the data directory of node `index`.
    pub fn node_dir(&self, index: usize) -> PathBuf {
        self.dir().join(format!("node-{index}"))
    }

    /// Adds the UFS `uri` to the mount table of the cluster, at `path` of its namespace.
    ///
    /// # Errors
    /// With the error output of `millpond mounts add`.
    pub fn add_ufs(&self, path: &str, uri: &str, options: &BTreeMap<String, String>) -> Result<()> {
        let mut args = ["mounts", "add", "--no-check", path, uri]
            .map(str::to_owned)
            .to_vec();
        args.extend(option_flags(options));
        self.command_output(&args).map(|_| ())
    }

    /// Starts a process that mounts the namespace read-only, with additional `flags` of `millpond mount`. Returns the
    /// index for [`mount`](Self::mount).
    ///
    /// # Errors
    /// If the mount does not start.
    pub fn add_mount(&mut self, flags: &[&str]) -> Result<usize> {
        let mount = self.new_mount(flags)?;
        self.running.mounts.push(mount);
        Ok(self.running.mounts.len() - 1)
    }

    /// Does the same as [`add_mount`](Self::add_mount), but the caller owns the mount.
    pub fn new_mount(&self, flags: &[&str]) -> Result<MountProcess> {
        self.new_writable_mount(&[&[READ_ONLY], flags].concat())
    }

    /// Does the same as [`new_mount`](Self::new_mount), but for reading and writing.
    pub fn new_writable_mount(&self, flags: &[&str]) -> Result<MountProcess> {
        let (name, coordinator) = (self.new_name("mount"), self.public_addr());
        let flags = [&["--log-level", &self.spec.log_level], flags].concat();
        MountProcess::of_cluster_writable(&self.binaries, &coordinator, self.dir(), &name, &flags)
    }

    /// Returns a name for a directory that nothing else in this cluster has: `mount-3`.
    pub fn new_name(&self, kind: &str) -> String {
        format!("{kind}-{}", self.names.fetch_add(1, Ordering::Relaxed))
    }

    /// Runs `millpond` with `args` against this cluster, and returns its standard output.
    ///
    /// # Errors
    /// If the command fails, with its error output, or does not end within five minutes.
    pub fn command_output<S: AsRef<std::ffi::OsStr>>(&self, args: &[S]) -> Result<String> {
        let mut command = self.binaries.command("millpond");
        command
            .args(args)
            .args(["--coordinator", self.coordinator_addr()]);
        let output = run_to_end(command, COMMAND)?;
        let stderr = String::from_utf8_lossy(&output.stderr);
        let (status, stdout) = (output.status, String::from_utf8(output.stdout)?);
        // A job prints the reasons of its failures there.
        ensure!(status.success(), "{status}: {stderr}{stdout}");
        Ok(stdout)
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
        self.running.shutdown()
    }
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
