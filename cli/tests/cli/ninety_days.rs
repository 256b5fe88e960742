//! Plays ninety days of a cluster, and then compares its reports with the disks of its nodes.

use std::collections::BTreeMap;

use millpond_test_cluster::usual_timeouts;
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};

use super::support::block_files::{BlockFile, block_files};
use super::support::lake::{Lake, NODES};
use super::support::mount_fixture::wait_for;

const SEED: u64 = 90;
/// Number of files in a week's dataset.
const SHARDS: u64 = 48;
/// Number of nights for which a checkpoint is kept.
const KEPT_NIGHTS: u64 = 3;
/// The mount's quota, which has room for two or three datasets.
const QUOTA: u64 = 24 << 20;

/// A cluster, and the files that exist in its store.
struct History {
    lake: Lake,
    random: StdRng,
    /// The tag and the size of each key. A file is one block, which repeats its tag.
    files: BTreeMap<String, (u64, u64)>,
}

impl History {
    /// Returns new content for `key`.
    fn new_version(&mut self, key: &str) -> Vec<u8> {
        let (tag, words): (u64, usize) = (
            self.random.random(),
            self.random.random_range(8_000..32_000),
        );
        self.files.insert(key.to_owned(), (tag, 8 * words as u64));
        tag.to_le_bytes().repeat(words)
    }

    /// Writes `key` under a temporary name, and reads it under both names.
    fn save(&mut self, key: &str) {
        let (content, path) = (self.new_version(key), format!("/data/{key}"));
        self.lake.write("/data/saving.tmp", &content);
        self.lake.read("/data/saving.tmp");
        self.lake.run(&["fs", "mv", "/data/saving.tmp", &path]);
        assert!(self.lake.read(&path) == content, "{path}");
    }

    /// Removes a file or directory, through the cluster or directly in the store.
    fn remove(&mut self, prefix: &str) {
        let is_direct = self.random.random_bool(0.3);
        if !is_direct {
            self.lake
                .run(&["fs", "rm", "-r", &format!("/data/{prefix}")]);
        }
        for key in self
            .files
            .keys()
            .filter(|key| is_direct && key.starts_with(prefix))
        {
            self.lake.store.delete("lake", key);
        }
        self.files.retain(|key, _| !key.starts_with(prefix));
    }

    /// Brings a new dataset into the cache, by a load or by three epochs, and removes an old one.
    fn begin_week(&mut self, week: u64) {
        let set = format!("sets/{week:02}");
        for key in (0..SHARDS).map(|n| format!("{set}/{n}")) {
            let content = self.new_version(&key);
            self.lake.store.put("lake", &key, content);
        }
        if let Some(old) = week.checked_sub(4) {
            self.remove(&format!("sets/{old:02}"));
        }
        let (lake, path) = (&self.lake, format!("/data/{set}"));
        lake.run(&["load", "/data", "--metadata-only", "--wait"]);
        match self.random.random_bool(0.5) {
            true => drop(lake.run(&["load", &path, "--wait"])),
            false => (0..3).for_each(|_| drop(lake.read(&format!("{path}/*")))),
        }
        lake.wait_for_cached(&path, "cached_files", SHARDS);
    }

    fn play_day(&mut self, day: u64) {
        if day.is_multiple_of(7) {
            self.begin_week(day / 7);
        }
        if self.random.random_bool(0.3) {
            self.lake.read(&format!("/data/sets/{:02}/*", day / 7));
        }
        self.save(&format!("pinned/night-{day:02}"));
        if self.random.random_bool(0.3) {
            self.save("pinned/best");
        }
        let down = self
            .random
            .random_bool(0.08)
            .then(|| NODES[self.random.random_range(0..NODES.len())]);
        if let Some(node) = down {
            self.lake.kill_node(node);
        }
        if let Some(old) = day.checked_sub(KEPT_NIGHTS) {
            self.remove(&format!("pinned/night-{old:02}"));
        }
        if let Some(node) = down {
            self.lake.node(node, 0);
        }
    }

    /// Returns the size of the file of `block`, if that still exists.
    fn size_of(&self, block: &BlockFile) -> Option<u64> {
        self.files
            .values()
            .find(|(tag, _)| *tag == block.tag)
            .map(|(_, size)| *size)
    }

    fn disks(&self) -> [Vec<BlockFile>; 3] {
        NODES.map(|node| block_files(&self.lake.path(node)))
    }
}

#[test]
#[ignore = "long"]
fn after_ninety_days_the_cache_holds_files_that_exist_and_reports_them() {
    let _usual = usual_timeouts();
    let lake = Lake::start(
        1,
        NODES.len(),
        &["cache_profile=dataset", &format!("cache_quota={QUOTA}")],
    );
    lake.run(&["fs", "mkdir", "/data/pinned"]);
    lake.run(&["pin", "/data/pinned"]);
    let mut history = History {
        lake,
        random: StdRng::seed_from_u64(SEED),
        files: BTreeMap::new(),
    };
    (0..90).for_each(|day| history.play_day(day));
    let lake = &history.lake;
    lake.run(&["load", "/data/pinned", "--wait"]);

    let disks = history.disks();
    let blocks = || disks.iter().flatten();
    let all: u64 = blocks().map(|block| block.footprint).sum();
    let gone = || blocks().filter(|block| history.size_of(block).is_none());
    let gone_bytes: u64 = gone().map(|block| block.footprint).sum();
    assert!(
        20 * gone_bytes <= all,
        "{gone_bytes} of {all} bytes are of files that are gone"
    );
    assert!(gone().all(|block| !block.is_pinned));

    let report = lake.cached("/data");
    let cached: BTreeMap<_, _> = blocks()
        .filter_map(|block| Some((block.tag, (history.size_of(block)?, block.is_pinned))))
        .collect();
    let cached_bytes: u64 = cached.values().map(|(size, _)| size).sum();
    let pinned = || cached.values().filter(|(_, is_pinned)| *is_pinned);
    assert!(
        (QUOTA / 2..=QUOTA).contains(&cached_bytes),
        "{cached_bytes}"
    );
    assert_eq!(pinned().count() as u64, KEPT_NIGHTS + 1);
    assert_eq!(report["files"], history.files.len());
    assert_eq!(
        report["bytes"],
        history.files.values().map(|(_, size)| size).sum::<u64>()
    );
    assert_eq!(report["cached_files"], cached.len());
    assert_eq!(report["cached_bytes"], cached_bytes);
    assert_eq!(
        report["pinned_bytes"],
        pinned().map(|(size, _)| size).sum::<u64>()
    );
    for (at, disk) in disks.iter().enumerate() {
        let tiers =
            ["memory_bytes", "disk_bytes"].map(|tier| report["nodes"][at][tier].as_u64().unwrap());
        assert_eq!(
            tiers[0] + tiers[1],
            disk.iter()
                .filter_map(|block| history.size_of(block))
                .sum::<u64>()
        );
    }
    wait_for("heartbeats that agree with the disks", || {
        let status = lake.json(&["status"]);
        history.disks().iter().enumerate().all(|(at, disk)| {
            let (node, bytes) = (
                &status["nodes"][at],
                disk.iter().map(|block| block.footprint).sum::<u64>(),
            );
            node["used"] == bytes
                && node["stats"]["disk_used"] == bytes
                && node["stats"]["disk_blocks"] == disk.len()
        })
    });
}
