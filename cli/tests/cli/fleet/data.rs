//! The files of a fleet: their versions in the bucket, and the cluster mounts that show them.

use std::collections::BTreeMap;

pub(super) const FILES_PER_SET: usize = 20;

/// The size of each file, which is one block.
pub(super) const SIZE: usize = 32 << 10;

/// The length of the line that each file repeats.
pub(super) const LINE_LEN: usize = 16;

/// The directories of the two teams. Only `/b` has a quota.
pub(super) const SETS: [&str; 6] = ["/a/0", "/a/1", "/a/2", "/b/0", "/b/1", "/b/2"];

/// A second mount of the files of `/a`.
pub(super) const MIRROR: &str = "/m";

/// The paths at which snapshots of `/a` come and go.
pub(super) const SNAPSHOTS: [&str; 2] = ["/s", "/t"];

/// The number of changes of each file, by its path in its team's mount.
type Versions = BTreeMap<String, u32>;

/// The bucket, and the mounted snapshots.
pub(super) struct Data {
    live: Versions,
    snapshots: BTreeMap<&'static str, Versions>,
}

impl Data {
    pub(super) fn new() -> Self {
        let files = |set| (0..FILES_PER_SET).map(move |number| (format!("{set}/{number:02}"), 0));
        Self {
            live: SETS.into_iter().flat_map(files).collect(),
            snapshots: BTreeMap::new(),
        }
    }

    /// Gives `file` a new version, and returns its block.
    pub(super) fn change(&mut self, file: &str) -> String {
        let version = self.live.get_mut(file).unwrap();
        *version += 1;
        block(file, *version)
    }

    pub(super) fn add_snapshot(&mut self, path: &'static str) {
        self.snapshots.insert(path, self.live.clone());
    }

    pub(super) fn remove_snapshot(&mut self, path: &str) {
        self.snapshots.remove(path);
    }

    pub(super) fn snapshots(&self) -> impl Iterator<Item = &'static str> {
        self.snapshots.keys().copied()
    }

    /// Returns the blocks below `path`, which is a mount or a directory in one.
    pub(super) fn blocks_at(&self, path: &str) -> impl Iterator<Item = String> {
        let (mount, below) = path.split_at(2);
        let dir = format!("{}{below}/", if mount == "/b" { "/b" } else { "/a" });
        let files = self.snapshots.get(mount).unwrap_or(&self.live).iter();
        let files = files.filter(move |(file, _)| file.starts_with(&dir));
        files.map(|(file, version)| block(file, *version))
    }
}

/// Returns the name of a block, which is the line that it repeats.
fn block(file: &str, version: u32) -> String {
    format!("{file} {version:07}\n")
}

/// Returns the file of which `block` is a version.
pub(super) fn file_of(block: &str) -> &str {
    block.split_once(' ').unwrap().0
}

pub(super) fn content_of(block: &str) -> String {
    block.repeat(SIZE / LINE_LEN)
}
