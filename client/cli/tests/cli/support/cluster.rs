//! A cluster of real processes for tests.

use std::collections::BTreeMap;
use std::fs;
use std::io::{Read as _, Write as _};
use std::net::{TcpListener, TcpStream};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use millpond_process::ready;
use serde_json::Value;
use tempfile::TempDir;

use super::locker::Locker;
use super::mount_fixture::{MILLPOND, can_mount, millpond, ready_line, succeeds};
use super::process::Process;

/// Coordinators, and the nodes and mounts that a test starts. All are killed at the end of the test.
pub(crate) struct Cluster {
    temp: TempDir,
    pub(crate) addrs: Vec<String>,
    /// Time without contact after which a mount loses its locks.
    pub(crate) lease: Duration,
    pub(crate) coordinators: BTreeMap<usize, Child>,
    pub(crate) mounts: BTreeMap<&'static str, Child>,
    pub(crate) nodes: BTreeMap<&'static str, Child>,
    /// Addresses of metrics, by the names of nodes and mounts, and `coordinator-0` and so on.
    admins: BTreeMap<String, String>,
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
        let mut cluster = Self {
            temp: tempfile::tempdir().unwrap(),
            addrs: free_addrs(coordinators),
            lease: Duration::from_secs(lease),
            coordinators: BTreeMap::new(),
            mounts: BTreeMap::new(),
            nodes: BTreeMap::new(),
            admins: BTreeMap::new(),
        };
        let secret = fs::OpenOptions::new()
            .write(true)
            .create_new(true)
            .mode(0o600)
            .open(cluster.path("secret"));
        secret.unwrap().write_all(&[b's'; 64]).unwrap();
        cluster.start_coordinators();
        cluster
    }

    /// Kills all coordinators, and starts them again with empty data directories.
    pub(crate) fn lose_coordinators(&mut self) {
        for (i, mut child) in std::mem::take(&mut self.coordinators) {
            child.kill().unwrap();
            child.wait().unwrap();
            fs::remove_dir_all(self.path(&format!("coordinator-{i}"))).unwrap();
        }
        self.start_coordinators();
    }

    /// Starts the coordinators that do not run.
    pub(crate) fn start_coordinators(&mut self) {
        // All are started before the first is waited for: none is ready before a majority runs.
        let absent = (0..self.addrs.len()).filter(|i| !self.coordinators.contains_key(i));
        let all: Vec<_> = absent.map(|i| (i, self.coordinator(i))).collect();
        for (i, mut child) in all {
            self.wait_ready(&format!("coordinator-{i}"), &mut child);
            self.coordinators.insert(i, child);
        }
    }

    /// Waits until the process `name` has reported that it is ready, and remembers the address of its metrics.
    fn wait_ready(&mut self, name: &str, child: &mut Child) {
        let line = ready_line(child);
        let admin = ready::field(&line, "admin").unwrap();
        self.admins.insert(name.to_owned(), admin.to_owned());
    }

    /// Returns the path of `name` in the temporary directory of the cluster. Mounts are at the path of their name.
    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.temp.path().canonicalize().unwrap().join(name)
    }

    /// Starts the coordinator with the index `i`, without waiting for it.
    fn coordinator(&self, i: usize) -> Child {
        let mut command = Command::new(MILLPOND);
        command
            .args(["dev-coordinator", "--admin", "127.0.0.1:0", "--lock-lease"])
            .arg(format!("{}s", self.lease.as_secs()))
            .args(["--listen", &self.addrs[i]])
            .arg("--data-dir")
            .arg(self.path(&format!("coordinator-{i}")));
        if self.addrs.len() > 1 {
            let peers = self.addrs.join(",");
            command.args(["--peers", &peers]).arg("--secret-file");
            command.arg(self.path("secret"));
        }
        command.stdout(Stdio::piped()).spawn().unwrap()
    }

    /// Mounts the directory /data of the namespace, with further `flags` of `millpond mount`.
    pub(crate) fn mount_with(&mut self, name: &'static str, flags: &[&str]) {
        self.mount_by(name, Command::new(MILLPOND), flags);
    }

    /// Replaces the mount `name` by one without CAP_SYS_PTRACE. Returns `false` if setpriv(1) is missing.
    pub(crate) fn mount_without_ptrace(&mut self, name: &'static str) -> bool {
        let mut command = Command::new("setpriv");
        command.args(["--bounding-set", "-sys_ptrace", "--inh-caps", "-sys_ptrace"]);
        if command.arg("true").status().is_err() {
            return false;
        }
        self.unmount(name);
        let mut before = self.mounts.remove(name).unwrap();
        before.wait().unwrap();
        let mut command = Command::new("setpriv");
        command.args(["--bounding-set", "-sys_ptrace", "--inh-caps", "-sys_ptrace"]);
        command.arg(MILLPOND);
        self.mount_by(name, command, &[]);
        true
    }

    /// Kills the coordinator with the index `i`.
    pub(crate) fn kill_coordinator(&mut self, i: usize) {
        drop(Process(self.coordinators.remove(&i).unwrap()));
    }

    /// Kills the process of the mount `name`, and unmounts it.
    pub(crate) fn kill_mount(&mut self, name: &str) {
        drop(Process(self.mounts.remove(name).unwrap()));
        self.unmount(name);
    }

    /// Unmounts the mount `name`, if it is mounted.
    fn unmount(&self, name: &str) {
        let _ = millpond(&["umount", "--lazy"], &self.path(name));
    }

    /// Mounts /data by the command `millpond`, which may start the program through another one.
    pub(crate) fn mount_by(&mut self, name: &'static str, millpond: Command, flags: &[&str]) {
        self.mount_path(
            name,
            "/data",
            millpond,
            &[&["--locks", "cluster"], flags].concat(),
        );
    }

    /// Mounts `path` of the namespace through `millpond`, with no other flags than `flags`.
    pub(crate) fn mount_path(
        &mut self,
        name: &'static str,
        path: &str,
        mut millpond: Command,
        flags: &[&str],
    ) {
        let dir = self.path(name);
        fs::create_dir_all(&dir).unwrap();
        let source = format!("{}{path}", self.addrs.join(","));
        let mut child = millpond
            .args(["mount", &source])
            .arg(&dir)
            .args(["--admin", "127.0.0.1:0", "--state-dir"])
            .arg(self.path(&format!("{name}.state")))
            .args(flags)
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();
        self.wait_ready(name, &mut child);
        self.mounts.insert(name, child);
    }

    /// Starts a node that is told only the address of the coordinator `join`.
    pub(crate) fn node(&mut self, name: &'static str, join: usize) {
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
        name: &'static str,
        join: usize,
        mut millpond: Command,
        flags: &[&str],
    ) {
        let mut child = millpond
            .args(["dev-node", "--join", &self.addrs[join], "--data-dir"])
            .arg(self.path(name))
            .args(["--admin", "127.0.0.1:0", "--memory", "256MiB"])
            .args(flags)
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();
        self.wait_ready(name, &mut child);
        self.nodes.insert(name, child);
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

    /// Returns the metrics of the process `name`, with the HTTP header of the reply.
    pub(crate) fn metrics(&self, name: &str) -> String {
        let mut connection = TcpStream::connect(&self.admins[name]).unwrap();
        let request = "GET /metrics HTTP/1.0\r\n\r\n";
        connection.write_all(request.as_bytes()).unwrap();
        let mut reply = String::new();
        connection.read_to_string(&mut reply).unwrap();
        reply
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

    /// Returns the index of the leading coordinator, or `None` if none leads.
    pub(crate) fn leader(&self) -> Option<usize> {
        let output = self.command(&["coordinators", "ls", "-o", "json"]);
        let group: Vec<Value> = serde_json::from_slice(&output.stdout).ok()?;
        let leader = group.iter().find(|one| one["leads"] == true)?;
        self.addrs.iter().position(|addr| leader["addr"] == **addr)
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        for name in self.mounts.keys() {
            self.unmount(name);
        }
        for child in self
            .mounts
            .values_mut()
            .chain(self.nodes.values_mut())
            .chain(self.coordinators.values_mut())
        {
            let _ = child.kill();
            let _ = child.wait();
        }
    }
}

/// Returns `n` free addresses, outside of the range from which the kernel chooses ports.
pub(crate) fn free_addrs(n: usize) -> Vec<String> {
    // Counted for the whole program, so that two tests never get the same port.
    static TRIED: AtomicU32 = AtomicU32::new(0);
    let first = 20_000 + std::process::id() % 8_000;
    let mut held: Vec<TcpListener> = Vec::new();
    while held.len() < n {
        let port = first + TRIED.fetch_add(1, Ordering::Relaxed);
        held.extend(TcpListener::bind(("127.0.0.1", port as u16)));
    }
    let addrs = held.iter().map(|l| l.local_addr().unwrap().to_string());
    addrs.collect()
}
