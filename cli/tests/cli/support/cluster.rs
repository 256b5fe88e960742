//! A cluster of `millpond-test-cluster` in which `millpond` has all roles, and commands against it.

use std::fs;
use std::ops::{Deref, DerefMut};
use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

use millpond_test_cluster::{Binaries, CoordinatorPlace, http_get};
use serde_json::Value;

use super::locker::Locker;
use super::mount_fixture::{MILLPOND, can_mount, millpond, succeeds, wait_for};

/// Coordinators, and the nodes and mounts that a test starts. All are killed at the end of the test.
pub(crate) struct Cluster {
    running: millpond_test_cluster::Cluster,
    pub(crate) addrs: Vec<String>,
    /// Time without contact after which a mount loses its locks.
    pub(crate) lease: Duration,
}

impl Cluster {
    /// Starts coordinators, adds a local directory to their namespace at /data, and mounts that twice. Returns `None`
    /// where nothing can be mounted.
    pub(crate) fn with_mounts(coordinators: usize, lease: u64) -> Option<Self> {
        if !can_mount() {
            return None;
        }
        let mut cluster = Self::start(coordinators, lease);
        fs::create_dir(cluster.path("store")).unwrap();
        let store = format!("file://{}", cluster.path("store").display());
        succeeds(&cluster.command(&["mounts", "add", "/data", &store]));
        for name in ["one", "two"] {
            cluster.mount_with(name, &[]);
        }
        Some(cluster)
    }

    /// Starts coordinators.
    pub(crate) fn start(coordinators: usize, lease: u64) -> Self {
        Self::with_flags(coordinators, lease, &[])
    }

    /// Starts coordinators with further `flags`.
    pub(crate) fn with_flags(coordinators: usize, lease: u64, flags: &[&str]) -> Self {
        let dir = tempfile::tempdir_in(std::env::temp_dir().canonicalize().unwrap()).unwrap();
        let places = CoordinatorPlace::on_loopback(coordinators, dir.path());
        let (binaries, flag) = (
            Binaries::of_millpond(MILLPOND),
            format!("--lock-lease={lease}s"),
        );
        let flags = [&[&*flag], flags].concat();
        let running =
            millpond_test_cluster::Cluster::start(&binaries, dir, places, &flags).unwrap();
        Self {
            addrs: running.coordinators.addrs(),
            lease: Duration::from_secs(lease),
            running,
        }
    }

    /// Kills all coordinators, and starts them again with empty data directories.
    pub(crate) fn lose_coordinators(&mut self) {
        for i in 0..self.addrs.len() {
            self.kill_coordinator(i);
            fs::remove_dir_all(self.coordinators.data_dir(i)).unwrap();
        }
        self.start_coordinators();
    }

    /// Starts the coordinators that do not run.
    pub(crate) fn start_coordinators(&mut self) {
        self.coordinators.start_absent().unwrap();
    }

    /// Returns the path of `name` in the temporary directory of the cluster. Mounts are at the path of their name.
    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.dir().join(name)
    }

    /// Mounts the directory /data of the namespace, with further `flags` of `millpond mount`.
    pub(crate) fn mount_with(&mut self, name: &str, flags: &[&str]) {
        self.mount_by(name, Command::new(MILLPOND), flags);
    }

    /// Replaces the mount `name` by one without CAP_SYS_PTRACE.
    pub(crate) fn mount_without_ptrace(&mut self, name: &str) {
        self.unmount(name);
        self.process_mut(name)
            .wait_exit(Duration::from_secs(60))
            .unwrap();
        let mut command = Command::new("setpriv");
        command.args(["--bounding-set", "-sys_ptrace", "--inh-caps", "-sys_ptrace"]);
        command.arg(MILLPOND);
        self.mount_by(name, command, &[]);
    }

    /// Kills the coordinator with the index `i`.
    pub(crate) fn kill_coordinator(&mut self, i: usize) {
        self.kill(&format!("coordinator-{i}"));
    }

    /// Kills the process `name`, which must be known. A mount is unmounted.
    pub(crate) fn kill(&mut self, name: &str) {
        assert!(self.running.kill(name), "there is no process {name}");
    }

    /// Unmounts the mount `name`, if it is mounted.
    fn unmount(&self, name: &str) {
        let _ = millpond(&["umount", "--lazy"], &self.path(name));
    }

    /// Mounts /data by the command `millpond`, which may start the program through another one.
    pub(crate) fn mount_by(&mut self, name: &str, millpond: Command, flags: &[&str]) {
        self.mount_path(
            name,
            "/data",
            millpond,
            &[&["--locks", "cluster"], flags].concat(),
        );
    }

    /// Mounts `path` of the namespace through `millpond`, with no other flags than `flags`.
    pub(crate) fn mount_path(&mut self, name: &str, path: &str, millpond: Command, flags: &[&str]) {
        self.add_mount(name, millpond, path, flags).unwrap();
    }

    /// Starts a node that is told only the address of the coordinator `join`.
    pub(crate) fn node(&mut self, name: &str, join: usize) {
        self.node_by(
            name,
            join,
            Command::new(MILLPOND),
            &["--listen", "127.0.0.1:0", "--disk-capacity", "64MiB"],
        );
    }

    /// Starts a node with `millpond`, a command for the program. `flags` must name its address and its disk capacity.
    pub(crate) fn node_by(
        &mut self,
        name: &str,
        join: usize,
        mut millpond: Command,
        flags: &[&str],
    ) {
        millpond.arg("dev-node");
        if !flags.iter().any(|flag| flag.starts_with("--memory=")) {
            millpond.arg("--memory=256MiB");
        }
        self.running
            .add_node(name, millpond, &self.addrs[join], flags)
            .unwrap();
    }

    /// Runs `millpond` with `args` to its end.
    pub(crate) fn command(&self, args: &[&str]) -> std::process::Output {
        let mut command = Command::new(MILLPOND);
        // Not as a flag, which some commands do not have.
        let command = command
            .args(args)
            .env("MILLPOND_COORDINATOR", self.addrs.join(","));
        command.output().unwrap()
    }

    /// Returns the metrics of the process `name`.
    pub(crate) fn metrics(&self, name: &str) -> String {
        http_get(self.process(name).ready_field("admin"), "/metrics")
            .unwrap()
            .1
    }

    /// Starts a program that opens `file` through the mount `mount`.
    pub(crate) fn locker(&self, mount: &str, file: &str) -> Locker {
        Locker::new("cli::locks::locker", &self.path(mount).join(file))
    }

    /// Returns the output of `millpond status --json`, or `None` if the command fails.
    pub(crate) fn status(&self) -> Option<Value> {
        serde_json::from_slice(&self.command(&["status", "--json"]).stdout).ok()
    }

    /// Returns the output of `millpond locks --json`.
    pub(crate) fn locks(&self) -> Vec<Value> {
        let text = succeeds(&self.command(&["locks", "--json"]));
        serde_json::from_str(&text).unwrap()
    }

    /// Waits until a coordinator leads, and returns its index.
    pub(crate) fn wait_for_leader(&self) -> usize {
        let mut leader = None;
        wait_for("a leader", || {
            leader = self.leader();
            leader.is_some()
        });
        leader.unwrap()
    }

    /// Returns the index of the leading coordinator, or `None` if none leads.
    pub(crate) fn leader(&self) -> Option<usize> {
        let output = self.command(&["coordinators", "ls", "-o", "json"]);
        let group: Vec<Value> = serde_json::from_slice(&output.stdout).ok()?;
        let leader = group.iter().find(|one| one["leads"] == true)?;
        self.addrs.iter().position(|addr| leader["addr"] == **addr)
    }
}

impl Deref for Cluster {
    type Target = millpond_test_cluster::Cluster;

    fn deref(&self) -> &Self::Target {
        &self.running
    }
}

impl DerefMut for Cluster {
    fn deref_mut(&mut self) -> &mut Self::Target {
        &mut self.running
    }
}
