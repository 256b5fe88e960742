//! A cluster with write-back at `/data`, and comparisons of whole trees.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io::{self, Write as _};
use std::ops::{Deref, DerefMut};
use std::path::{Path, PathBuf};
use std::process::Command;

use millpond_s3_fixture::{BucketChange, ListRequest, Object, S3Op, pattern};
use nix::errno::Errno;
use serde_json::Value;

use crate::cli::support::lake::Lake;
use crate::cli::support::mount_fixture::{can_mount, wait_for};
use crate::cli::support::process::isolated_millpond;

pub(super) const MIB: usize = 1 << 20;

/// The names of the nodes, in the order of their numbers.
pub(super) const NODES: [&str; 6] = ["node-1", "node-2", "node-3", "node-4", "node-5", "node-6"];

/// Contents by their paths. The paths of directories end with a slash.
pub(super) type Tree = BTreeMap<String, Vec<u8>>;

/// The cluster, with an S3 store and the mount `writer`.
pub(super) struct Fixture {
    lake: Lake,
    node_flags: &'static [&'static str],
}

impl Fixture {
    /// Starts one coordinator and `nodes`. Returns `None` where nothing can be mounted.
    pub(super) fn start(nodes: usize, layout: &str) -> Option<Self> {
        Some(Self::without_write_back(1, nodes, &[])?.with_layout(layout))
    }

    /// Starts the servers alone.
    pub(super) fn without_write_back(
        coordinators: usize,
        nodes: usize,
        node_flags: &'static [&'static str],
    ) -> Option<Self> {
        let lake = can_mount().then(|| Lake::start(coordinators, 0, &["unsigned_payload=true"]))?;
        let mut fixture = Self { lake, node_flags };
        for name in &NODES[..nodes] {
            fixture.start_node(name);
        }
        Some(fixture)
    }

    /// Turns write-back on, and starts the writer. The store's counters and history begin here.
    pub(super) fn with_layout(mut self, layout: &str) -> Self {
        self.set_option(&format!("write_back={layout}"));
        self.mount("writer");
        self.store.reset_counters();
        self.take_history();
        self
    }

    pub(super) fn start_node(&mut self, name: &'static str) {
        self.start_node_by(name, isolated_millpond(), self.node_flags);
    }

    pub(super) fn start_node_by(&mut self, name: &'static str, command: Command, flags: &[&str]) {
        let usual = ["--listen=127.0.0.1:0", "--disk-capacity=64MiB"];
        self.node_by(name, 0, command, &[&usual, flags].concat());
    }

    /// Starts a mount, and returns its directory.
    pub(super) fn mount(&mut self, name: &'static str) -> PathBuf {
        self.mount_by(name, isolated_millpond(), &[]);
        self.path(name)
    }

    /// Returns `path` in the writer's mount.
    pub(super) fn at(&self, path: &str) -> PathBuf {
        self.path("writer").join(path)
    }

    /// Saves files of every kind of length in the new directory `dir`, and `DONE` after them.
    pub(super) fn save_checkpoint(&self, dir: &str) -> Tree {
        fs::create_dir(self.at(dir)).unwrap();
        let mut saved = Tree::from([(format!("{dir}/"), Vec::new())]);
        for (name, len) in [
            ("parts", 9 * MIB + 7),
            ("shards", MIB + 1),
            ("copies ü", 70_001),
            ("DONE", 0),
        ] {
            let path = format!("{dir}/{name}");
            let bytes = content(&path, len);
            save(self.at(&path), &bytes).unwrap();
            saved.insert(path, bytes);
        }
        saved
    }

    /// Makes the store refuse all changes until [`flush`](Self::flush).
    pub(super) fn block_shipping(&self) {
        self.store.faults().fail_next_of(S3Op::Write, u64::MAX, 503);
    }

    /// Ends the faults of the store, and waits until it has everything.
    pub(super) fn flush(&self) {
        self.store.faults().clear();
        self.run(&["write-back", "flush", "/data", "--timeout=2m"]);
    }

    /// Empties the log, whose records must be shipped, as time would. `layout` applies afterwards.
    pub(super) fn release_records(&self, layout: &str) {
        self.set_option("write_back=off");
        self.set_option(&format!("write_back={layout}"));
    }

    /// Checks that the bucket is `expected` after a flush, and that no conflict was seen.
    #[track_caller]
    pub(super) fn assert_ships(&self, expected: &Tree) {
        self.flush();
        assert_same(&self.bucket(), expected);
        let log = self.log();
        assert!(
            log["records"] == 0 && log["conflicts"] == 0 && log["high_water"] == log["head"],
            "{log}"
        );
    }

    /// Returns the status of the log.
    pub(super) fn log(&self) -> Value {
        self.json(&["write-back", "status", "/data"])[0].take()
    }

    /// Waits until `nodes` have the listings on their disks with which saving goes on in an outage.
    pub(super) fn wait_for_saved_listings(&self, nodes: &[&str]) {
        for dir in nodes.iter().map(|node| self.path(node).join("listings")) {
            wait_for("the saved listings", || {
                let mut files = fs::read_dir(&dir).into_iter().flatten().flatten();
                files.any(|file| file.path().extension().is_none())
            });
        }
    }

    pub(super) fn wait_for_log(&self, field: &str, value: u64) {
        wait_for(&format!("{field} of the log to be {value}"), || {
            self.log()[field] == value
        });
    }

    pub(super) fn wait_for_service(&self, nodes: usize) {
        wait_for("the nodes in service", || {
            let all = self.json(&["node", "ls"]);
            let all = all.as_array().unwrap().iter();
            all.filter(|node| node["state"] == "active").count() == nodes
        });
    }

    /// Returns the objects, and the directories that their keys imply.
    pub(super) fn bucket(&self) -> Tree {
        let all = ListRequest {
            max_keys: usize::MAX,
            ..ListRequest::default()
        };
        let mut tree = Tree::new();
        for (key, object) in self.store.backend().list("lake", &all).unwrap().objects {
            tree.extend(
                key.match_indices('/')
                    .map(|(end, _)| (key[..=end].to_owned(), Vec::new())),
            );
            tree.insert(key, bytes_of(&object));
        }
        tree
    }

    /// Returns the changes of the bucket since the last call.
    pub(super) fn take_history(&self) -> Vec<BucketChange> {
        self.store.backend().take_history("lake").unwrap()
    }

    pub(super) fn shard_dir(&self, node: &str) -> PathBuf {
        self.path(node).join("shards")
    }
}

impl Deref for Fixture {
    type Target = Lake;

    fn deref(&self) -> &Lake {
        &self.lake
    }
}

impl DerefMut for Fixture {
    fn deref_mut(&mut self) -> &mut Lake {
        &mut self.lake
    }
}

/// Returns `len` bytes that depend on `name`.
pub(super) fn content(name: &str, len: usize) -> Vec<u8> {
    let seed = name.bytes().fold(0_u64, |seed, byte| {
        seed.wrapping_mul(257).wrapping_add(byte.into())
    });
    pattern(seed, 0, len).into()
}

pub(super) fn bytes_of(object: &Object) -> Vec<u8> {
    object.content.read(0, object.content.len() as usize).into()
}

/// Writes a file. Unlike `fs::write`, it reports the failure of `close`.
pub(super) fn save(path: impl AsRef<Path>, bytes: &[u8]) -> io::Result<()> {
    let mut file = File::create(path)?;
    file.write_all(bytes)?;
    Ok(nix::unistd::close(file)?)
}

/// Returns the error number of a call; `None` if it has succeeded.
pub(super) fn errno<T>(result: io::Result<T>) -> Option<Errno> {
    result
        .err()
        .map(|error| Errno::from_raw(error.raw_os_error().unwrap()))
}

pub(super) fn tree_of(files: &[(&str, &[u8])]) -> Tree {
    files
        .iter()
        .map(|&(path, bytes)| (path.to_owned(), bytes.to_vec()))
        .collect()
}

/// Lists and reads everything below `root`.
pub(super) fn read_tree(root: &Path) -> Tree {
    let (mut tree, mut dirs) = (Tree::new(), vec![String::new()]);
    while let Some(dir) = dirs.pop() {
        for entry in fs::read_dir(root.join(&dir)).unwrap().map(Result::unwrap) {
            let (mut path, mut bytes) =
                (format!("{dir}{}", entry.file_name().display()), Vec::new());
            if entry.file_type().unwrap().is_dir() {
                path.push('/');
                dirs.push(path.clone());
            } else {
                bytes = fs::read(entry.path()).unwrap_or_else(|error| panic!("{path}: {error}"));
            }
            assert!(
                tree.insert(path, bytes).is_none(),
                "{entry:?} is listed twice"
            );
        }
    }
    tree
}

/// Compares trees without printing their bytes.
#[track_caller]
pub(super) fn assert_same(found: &Tree, expected: &Tree) {
    let differing: BTreeSet<_> = found
        .keys()
        .chain(expected.keys())
        .filter(|path| found.get(*path) != expected.get(*path))
        .map(|path| {
            (
                path,
                found.get(path).map(Vec::len),
                expected.get(path).map(Vec::len),
            )
        })
        .collect();
    assert!(
        differing.is_empty(),
        "paths, with the found and expected lengths: {differing:?}"
    );
}
