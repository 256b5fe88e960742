//! A cluster with an S3 store at `/data` that counts its requests.

use std::ops::{Deref, DerefMut};

use millpond_s3_fixture::S3Fixture;
use serde_json::Value;
use tokio::runtime::Runtime;

use super::cluster::Cluster;
use super::mount_fixture::{succeeds, wait_for};
use super::slow::with_slow_disk;

/// The names of the nodes, which is also the order of their numbers.
pub(crate) const NODES: [&str; 3] = ["node-1", "node-2", "node-3"];

/// The cluster and its store.
pub(crate) struct Lake {
    cluster: Cluster,
    pub(crate) store: S3Fixture,
    _runtime: Runtime,
}

impl Lake {
    /// Starts `coordinators` and `nodes`, and mounts the store with `options`.
    pub(crate) fn start(coordinators: usize, nodes: usize, options: &[&str]) -> Self {
        Self::in_cluster(Cluster::start(coordinators, 20), nodes, options)
    }

    /// Does the same as [`start`](Self::start) with the coordinators of `cluster`.
    pub(crate) fn in_cluster(cluster: Cluster, nodes: usize, options: &[&str]) -> Self {
        let runtime = Runtime::new().unwrap();
        let store = runtime.block_on(S3Fixture::start());
        store.create_bucket("lake");
        let mut lake = Self {
            cluster,
            store,
            _runtime: runtime,
        };
        let all = lake
            .store
            .options()
            .into_iter()
            .map(|(key, value)| format!("{key}={value}"));
        let all: Vec<String> = all.chain(options.iter().map(ToString::to_string)).collect();
        let flags = all.iter().flat_map(|option| ["--option", option]);
        lake.run(
            &["mounts", "add", "/data", "s3://lake"]
                .into_iter()
                .chain(flags)
                .collect::<Vec<_>>(),
        );
        for name in &NODES[..nodes] {
            lake.node(name, 0);
        }
        lake
    }

    /// Stores `count` files of `size` bytes as `DIR/00000` and so on.
    pub(crate) fn put_files(&self, dir: &str, count: u64, size: u64) {
        for n in 0..count {
            self.store
                .put_generated("lake", &format!("{dir}/{n:05}"), size, n);
        }
    }

    /// Runs a command that must succeed, and returns its output.
    pub(crate) fn run(&self, args: &[&str]) -> String {
        succeeds(&self.command(args))
    }

    /// Runs a command that must fail, and returns its error.
    pub(crate) fn refused(&self, args: &[&str]) -> String {
        let output = self.command(args);
        assert!(!output.status.success(), "{args:?} succeeded");
        String::from_utf8_lossy(&output.stderr).into_owned()
    }

    /// Runs a command with `--json`, and returns its result, even if its exit code reports a failed job.
    pub(crate) fn json(&self, args: &[&str]) -> Value {
        let output = self.command(&[args, &["--json"]].concat());
        let error = String::from_utf8_lossy(&output.stderr);
        serde_json::from_slice(&output.stdout).unwrap_or_else(|_| panic!("{args:?}: {error}"))
    }

    /// Returns the report of `du --cached`.
    pub(crate) fn cached(&self, path: &str) -> Value {
        self.json(&["du", "--cached", path])[0].take()
    }

    /// Waits until a field of `du --cached` has a value.
    pub(crate) fn wait_for_cached(&self, path: &str, field: &str, value: u64) {
        wait_for(&format!("{field} of {path} to be {value}"), || {
            self.cached(path)[field] == value
        });
    }

    /// Writes `content` to `path` through the cluster.
    pub(crate) fn write(&self, path: &str, content: &[u8]) {
        std::fs::write(self.path("upload"), content).unwrap();
        self.run(&[
            "fs",
            "cp",
            &format!("file://{}", self.path("upload").display()),
            path,
        ]);
    }

    /// Reads the files that match `pattern` through the cluster.
    pub(crate) fn read(&self, pattern: &str) -> Vec<u8> {
        let output = self.command(&["fs", "cat", pattern]);
        assert!(
            output.status.success(),
            "{}",
            String::from_utf8_lossy(&output.stderr)
        );
        output.stdout
    }

    /// Sets an option of the mount.
    pub(crate) fn set_option(&self, option: &str) {
        self.run(&["mounts", "update", "/data", "--option", option]);
    }

    /// Returns the flags with which a command reaches the bucket without the cluster.
    pub(crate) fn store_flags(&self) -> Vec<String> {
        let options = self.store.options().into_iter();
        options
            .map(|(key, value)| format!("--option={key}={value}"))
            .collect()
    }

    /// Kills a node.
    pub(crate) fn kill_node(&mut self, name: &str) {
        self.kill(name);
    }

    /// Starts the node `name`, whose disk is slow while the file `slow-disk` exists. If it runs, it is killed first, and so
    /// has its blocks only on disk.
    pub(crate) fn start_node_with_disk_switch(&mut self, name: &str) {
        let command = with_slow_disk(&self.path("slow-disk"));
        self.node_by(
            name,
            0,
            command,
            &["--listen", "127.0.0.1:0", "--disk-capacity", "256MiB"],
        );
    }

    /// Reads the files of [`put_files`](Self::put_files) through the mount `name`, without listing them.
    pub(crate) fn read_files(&self, name: &str, dir: &str, count: u64) -> u64 {
        let read = |n| {
            std::fs::read(self.path(name).join(format!("{dir}/{n:05}")))
                .unwrap()
                .len() as u64
        };
        (0..count).map(read).sum()
    }
}

impl Deref for Lake {
    type Target = Cluster;

    fn deref(&self) -> &Cluster {
        &self.cluster
    }
}

impl DerefMut for Lake {
    fn deref_mut(&mut self) -> &mut Cluster {
        &mut self.cluster
    }
}
