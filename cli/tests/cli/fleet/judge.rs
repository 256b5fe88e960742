//! The promises about pinned loads, checked against the nodes' disks and the store's requests.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io::Read as _;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;

use millpond_s3_fixture::S3Fixture;
use serde_json::Value;

use super::data::{Data, LINE_LEN, SIZE, content_of, file_of};

/// The quota of `/b`, which is too small for all its sets.
pub(super) const QUOTA: usize = 50 * SIZE;

/// The permission bits of a pinned block's file.
const PINNED_MODE: u32 = 0o500;

/// The blocks that a node has on its disk, and for each whether it is pinned.
pub(super) struct Disk(BTreeMap<String, bool>);

impl Disk {
    pub(super) fn read(data_dir: &Path) -> Self {
        let mut disk = Self(BTreeMap::new());
        disk.add_blocks_in(data_dir);
        disk
    }

    /// Finds them by their content. A running node may delete any of them meanwhile.
    fn add_blocks_in(&mut self, dir: &Path) {
        for entry in fs::read_dir(dir).into_iter().flatten().flatten() {
            let Ok(metadata) = entry.metadata() else {
                continue;
            };
            let mut start = [0; LINE_LEN];
            if metadata.is_dir() {
                self.add_blocks_in(&entry.path());
            } else if metadata.len() > SIZE as u64
                && let Ok(()) =
                    File::open(entry.path()).and_then(|mut it| it.read_exact(&mut start))
                && let Ok(block) = str::from_utf8(&start)
                && block.starts_with('/')
            {
                let is_pinned = metadata.permissions().mode() & 0o777 == PINNED_MODE;
                self.0.insert(block.to_owned(), is_pinned);
            }
        }
    }

    pub(super) fn has_unpinned(&self) -> bool {
        self.0.values().any(|is_pinned| !is_pinned)
    }

    fn has_pinned(&self, block: &str) -> bool {
        self.0.get(block) == Some(&true)
    }

    /// Returns for each file below the quota whether it is pinned.
    fn in_quota(&self) -> impl Iterator<Item = bool> {
        let files = self.0.iter().filter(|(file, _)| file.starts_with("/b/"));
        files.map(|(_, is_pinned)| *is_pinned)
    }
}

/// The orders so far, and the requests that they justify.
pub(super) struct Judge {
    pub(super) data: Data,
    pins: BTreeSet<String>,
    /// The replicas of each pinned load.
    loads: BTreeMap<String, usize>,
    /// Most GETs for each file without a quota that has never changed.
    allowed: BTreeMap<String, usize>,
}

impl Judge {
    /// Puts the files into `store`.
    pub(super) fn fill(store: &S3Fixture) -> Self {
        let data = Data::new();
        for block in data.blocks_at("/a").chain(data.blocks_at("/b")) {
            store.put("lake", &file_of(&block)[1..], content_of(&block));
        }
        let allowed = data.blocks_at("/a").map(|it| (file_of(&it).to_owned(), 1));
        Self {
            allowed: allowed.collect(),
            data,
            pins: BTreeSet::new(),
            loads: BTreeMap::new(),
        }
    }

    pub(super) fn pin(&mut self, path: &str) {
        self.pins.insert(path.to_owned());
    }

    pub(super) fn is_pinned(&self, path: &str) -> bool {
        self.pins.contains(path)
    }

    pub(super) fn load_and_pin(&mut self, path: &str, replicas: usize) {
        self.pin(path);
        let ordered = self.loads.entry(path.to_owned()).or_default();
        *ordered = replicas.max(*ordered);
    }

    /// Ends the orders at and below `path`.
    pub(super) fn unpin(&mut self, path: &str) {
        self.pins.retain(|it| !it.starts_with(path));
        self.loads.retain(|it, _| !it.starts_with(path));
    }

    /// Gives `file` a new version, and returns its content.
    pub(super) fn change(&mut self, file: &str) -> String {
        // The store's log does not tell the versions apart.
        self.allowed.remove(file);
        content_of(&self.data.change(file))
    }

    /// Allows one more GET for each file that none of `disks` has.
    pub(super) fn allow_lost(&mut self, store: &S3Fixture, disks: &[Disk]) {
        let gets = gets_by_file(store);
        for (file, allowed) in &mut self.allowed {
            if !disks
                .iter()
                .any(|disk| disk.0.keys().any(|it| file_of(it) == file))
            {
                *allowed = gets.get(file).map_or(0, |it| *it).min(*allowed) + 1;
            }
        }
    }

    /// Checks that the store was asked only for what no node had.
    pub(super) fn check_requests(&self, store: &S3Fixture) {
        let mut needless = gets_by_file(store);
        needless.retain(|file, gets| self.allowed.get(file).is_some_and(|it| *gets > *it));
        assert!(needless.is_empty(), "a node had these files: {needless:?}");
    }

    /// Returns the first thing that is wrong for a cluster at rest, whose nodes have `disks`.
    pub(super) fn at_rest(&self, status: &Value, disks: &[Disk]) -> Result<(), String> {
        let nodes = status["nodes"].as_array().unwrap();
        if nodes.len() != disks.len() || nodes.iter().any(|it| it["state"] != "active") {
            return Err(format!("the nodes are {nodes:?}"));
        }
        let in_quota = disks.iter().flat_map(Disk::in_quota).count();
        if in_quota * SIZE > QUOTA {
            return Err(format!("{in_quota} files exceed the quota"));
        }
        let shown = status["pinned_loads"].as_array().unwrap();
        let paths = shown.iter().map(|load| load["path"].as_str().unwrap());
        if !paths.eq(self.loads.keys()) {
            return Err(format!("the pinned loads are {shown:?}"));
        }
        for ((path, replicas), shown) in self.loads.iter().zip(shown) {
            self.check_load(path, *replicas, shown, disks)?;
        }
        let covered = BTreeSet::from_iter(self.pins.iter().flat_map(|it| self.data.blocks_at(it)));
        for block in disks.iter().flat_map(|disk| disk.0.keys()) {
            let is_pinned = disks.iter().any(|disk| disk.has_pinned(block));
            match (is_pinned, covered.contains(block)) {
                (true, false) => return Err(format!("{block:?} is still pinned")),
                // A quota may have no room for the pin.
                (false, true) if !block.starts_with("/b/") => {
                    return Err(format!("{block:?} is cached, and has lost its pin"));
                }
                _ => {}
            }
        }
        Ok(())
    }

    /// Returns the most replicas that a load has ordered of each block.
    fn ordered_replicas(&self) -> BTreeMap<String, usize> {
        let mut ordered = BTreeMap::new();
        for (path, replicas) in &self.loads {
            for block in self.data.blocks_at(path) {
                let most = ordered.entry(block).or_default();
                *most = *replicas.max(most);
            }
        }
        ordered
    }

    /// Compares the order for `path`, the state that is `shown`, and the `disks`.
    fn check_load(
        &self,
        path: &str,
        replicas: usize,
        shown: &Value,
        disks: &[Disk],
    ) -> Result<(), String> {
        let blocks = Vec::from_iter(self.data.blocks_at(path));
        let count = |block: &String| disks.iter().filter(|it| it.has_pinned(block)).count();
        let copies = Vec::from_iter(blocks.iter().map(count));
        let ordered = self.ordered_replicas();
        let expected = Vec::from_iter(blocks.iter().map(|it| ordered[it].min(disks.len())));
        let possible = replicas.min(disks.len());
        // Each node enforces its share of the quota, and counts a little more than the data.
        let is_full = |disk: &Disk| {
            let pinned = disk.in_quota().filter(|is_pinned| *is_pinned).count();
            (pinned + 1) * SIZE * 5 / 4 > QUOTA / disks.len()
        };
        let may_not_fit = path.starts_with("/b/") && disks.iter().any(is_full);
        let state = match copies == expected {
            _ if may_not_fit && shown["state"] == "does_not_fit" => "does_not_fit",
            true if possible == replicas => "complete",
            true => "too_few_nodes",
            false => "none at rest",
        };
        let wanted = (replicas * blocks.len() * SIZE) as u64;
        let pinned = (copies.iter().map(|it| replicas.min(*it)).sum::<usize>() * SIZE) as u64;
        let is_counted = match (state, shown["present_bytes"].as_u64()) {
            // A copy for which its owner has no room stays pinned where it is, but does not count.
            ("does_not_fit", Some(present)) => present <= pinned && present < wanted,
            (_, present) => present == Some(pinned),
        };
        match is_counted && shown["state"] == state && shown["wanted_bytes"] == wanted {
            true => Ok(()),
            false => Err(format!(
                "{shown} has the pinned copies {copies:?}, and not {expected:?}"
            )),
        }
    }
}

fn gets_by_file(store: &S3Fixture) -> BTreeMap<String, usize> {
    let mut gets = BTreeMap::new();
    for fetch in store.fetches() {
        *gets.entry(format!("/{}", fetch.key)).or_default() += 1;
    }
    gets
}
