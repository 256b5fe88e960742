//! Commands that inspect files of a cluster and change their cached state, on two mounts.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use millpond_s3_fixture::{Need, lacks};
use millpond_test_cluster::{ClusterSpec, PageCounts, UniformCluster, wait_until};
use serde_json::Value;
use tempfile::TempDir;

use crate::cli::support::mount_fixture::can_mount;

const WITHIN: Duration = Duration::from_secs(20);
const MIB: usize = 1 << 20;

/// A local directory at `/data` of a cluster of two nodes, with two mounts that trust metadata for an hour. The second
/// mount has a disk tier.
struct Lake {
    cluster: UniformCluster,
    source: TempDir,
    mounts: [PathBuf; 2],
    _tier: TempDir,
}

impl Lake {
    /// Starts the cluster over a directory with `files`. Returns `None` if this machine cannot mount.
    fn new(files: &[(&str, Vec<u8>)]) -> Option<Self> {
        if !can_mount() {
            return None;
        }
        let (source, tier) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        for (path, content) in files {
            let path = source.path().join(path);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, content).unwrap();
        }
        let mut cluster = UniformCluster::start(ClusterSpec {
            nodes: 2,
            block_size: "1MiB".to_owned(),
            ..ClusterSpec::default()
        })
        .unwrap();
        let uri = format!("file://{}", source.path().display());
        let believed = [("metadata_ttl".to_owned(), "1h".to_owned())];
        cluster
            .add_ufs("/data", &uri, &BTreeMap::from(believed))
            .unwrap();
        let dir = tier.path().to_str().unwrap();
        let flags: [&[&str]; 2] = [&[], &["--cache-dir", dir, "--cache-size", "100MiB"]];
        let mounts = flags.map(|flags| {
            let mount = cluster.add_mount(flags).unwrap();
            cluster.mount(mount).path().join("data")
        });
        Some(Self {
            cluster,
            source,
            mounts,
            _tier: tier,
        })
    }

    /// Replaces a file in the store atomically.
    fn replace(&self, path: &str, content: &[u8]) {
        let target = self.source.path().join(path);
        let aside = self.source.path().join("aside");
        fs::write(&aside, content).unwrap();
        fs::rename(&aside, target).unwrap();
    }

    /// Returns the JSON output of a `millpond` command.
    fn json(&self, args: &[&str]) -> Value {
        let text = self
            .cluster
            .command_output(&[args, &["-o", "json"]].concat());
        serde_json::from_str(&text.unwrap()).unwrap()
    }

    fn info(&self, path: &Path) -> Value {
        self.json(&["info", path.to_str().unwrap()])
    }

    fn end(self) {
        self.cluster.shutdown().unwrap();
    }
}

fn names(dir: &Path) -> Vec<String> {
    let entries = fs::read_dir(dir).unwrap();
    let name = |entry: std::io::Result<fs::DirEntry>| entry.unwrap().file_name();
    let mut names: Vec<_> = entries
        .map(|entry| name(entry).into_string().unwrap())
        .collect();
    names.sort();
    names
}

#[test]
fn a_refresh_shows_a_change_in_the_store_to_all_mounts_and_only_that_change() {
    let old = || b"old".to_vec();
    let files = [("d/told", old()), ("d/untold", old()), ("e/f", old())];
    let Some(lake) = Lake::new(&files) else {
        return;
    };
    let read = |dir: &Path, path: &str| fs::read_to_string(dir.join(path)).unwrap();
    for dir in &lake.mounts {
        assert_eq!(names(&dir.join("d")), ["told", "untold"]);
        for (path, _) in &files {
            assert_eq!(read(dir, path), "old");
        }
    }
    for (path, _) in &files {
        lake.replace(path, b"changed");
    }
    fs::write(lake.source.path().join("d/more"), "new").unwrap();
    for dir in &lake.mounts {
        assert_eq!(read(dir, "d/told"), "old");
        assert_eq!(fs::metadata(dir.join("d/told")).unwrap().len(), 3);
        assert_eq!(names(&dir.join("d")), ["told", "untold"]);
    }

    let refreshed = lake.json(&["fs", "refresh", "/data/d/told"]);
    assert_eq!(refreshed["told"].as_array().unwrap().len(), 2);
    assert_eq!(refreshed["silent"], Value::Array(Vec::new()));
    for dir in &lake.mounts {
        wait_until(WITHIN, || read(dir, "d/told") == "changed").unwrap();
        assert_eq!(fs::metadata(dir.join("d/told")).unwrap().len(), 7);
        // The refresh of a file includes the listing of its directory.
        wait_until(WITHIN, || names(&dir.join("d")).len() == 3).unwrap();
        assert_eq!(read(dir, "e/f"), "old", "nobody told of it");
    }

    lake.json(&["fs", "refresh", "/data", "-r"]);
    for dir in &lake.mounts {
        for path in ["d/untold", "e/f"] {
            wait_until(WITHIN, || read(dir, path) == "changed").unwrap();
        }
        assert_eq!(read(dir, "d/more"), "new");
    }

    // The command accepts the path of the file on any mount that takes requests.
    if lacks(&[Need::Admin]) {
        return lake.end();
    }
    lake.replace("e/f", b"changed again");
    for dir in &lake.mounts {
        assert_eq!(read(dir, "e/f"), "changed");
    }
    let on_mount = lake.mounts[0].join("e/f");
    lake.json(&["fs", "refresh", on_mount.to_str().unwrap()]);
    for dir in &lake.mounts {
        wait_until(WITHIN, || read(dir, "e/f") == "changed again").unwrap();
    }
    lake.end();
}

#[test]
fn info_tells_the_version_and_where_each_block_belongs_and_is() {
    let content = vec![7; 2 * MIB + 5];
    let Some(lake) = Lake::new(&[("d/f", content.clone())]) else {
        return;
    };
    let [reader, other] = &lake.mounts;
    let places = |info: &Value, of: &str| -> Vec<String> {
        let blocks = info["blocks"].as_array().unwrap();
        let place = |block: &Value| match of {
            "here" => block["here"].as_str().unwrap().to_owned(),
            _ => block["cached"].as_array().unwrap().len().to_string(),
        };
        blocks.iter().map(place).collect()
    };

    let before = lake.info(&reader.join("d/f"));
    assert_eq!(before["path"], "/data/d/f");
    assert_eq!(before["size"], content.len());
    assert_eq!(before["block_size"], MIB);
    assert_eq!(before["block_count"], 3);
    assert!(before["version"].as_str().unwrap().starts_with("local:"));
    assert!(before["ufs"].as_str().unwrap().ends_with("/d/f"));
    for block in before["blocks"].as_array().unwrap() {
        let owners = block["owners"].as_array().unwrap();
        assert!(!owners.is_empty(), "{before}");
    }
    let lens = before["blocks"].as_array().unwrap().iter();
    let lens: Vec<u64> = lens.map(|block| block["bytes"].as_u64().unwrap()).collect();
    assert_eq!(lens, [MIB as u64, MIB as u64, 5]);
    assert_eq!(places(&before, "here"), ["none"; 3]);
    assert_eq!(places(&before, "cached"), ["0"; 3]);

    // A client may bypass a node that is slow for a moment, and the node then has no copy.
    lake.json(&["fs", "prefetch", "/data/d/f"]);
    // The mount keeps what the page cache does not, from its second read on.
    let mut direct = std::process::Command::new("dd");
    direct
        .args(["if=d/f", "iflag=direct", "bs=1M"])
        .current_dir(reader);
    for _ in 0..3 {
        assert!(direct.output().unwrap().stdout == content);
    }
    wait_until(WITHIN, || {
        let info = lake.info(&reader.join("d/f"));
        places(&info, "here") == ["memory"; 3]
            && places(&info, "cached").iter().all(|nodes| nodes != "0")
    })
    .unwrap_or_else(|_| panic!("{}", lake.info(&reader.join("d/f"))));
    let elsewhere = lake.info(&other.join("d/f"));
    assert_eq!(places(&elsewhere, "here"), ["none"; 3]);
    assert_eq!(elsewhere["version"], before["version"]);
    // For a path in the namespace, the command asks by a client of its own.
    let named = lake.info(Path::new("/data/d/f"));
    assert_eq!(named["mount"], Value::Null);
    assert_eq!(named["file_id"], before["file_id"]);

    lake.replace("d/f", &content[..100]);
    lake.json(&["fs", "refresh", "/data/d/f"]);
    wait_until(WITHIN, || {
        let info = lake.info(&reader.join("d/f"));
        info["size"] == 100 && info["version"] != before["version"]
    })
    .unwrap();
    lake.end();
}

#[test]
fn a_prefetch_ends_with_the_files_in_the_tier() {
    let files: Vec<_> = (0..10_u8)
        .map(|n| (format!("d/{n}"), vec![n; MIB + 300_000]))
        .collect();
    let named: Vec<_> = files.iter().map(|(p, c)| (&**p, c.clone())).collect();
    let Some(lake) = Lake::new(&named) else {
        return;
    };
    let report = lake.json(&["fs", "prefetch", "/data/d"]);
    let bytes: usize = files.iter().map(|(_, content)| content.len()).sum();
    let expected = serde_json::json!({
        "mount": null, "files": 10, "bytes": bytes, "blocks": 20, "filled": 20, "not_kept": 0,
    });
    assert_eq!(report, expected);
    let again = lake.json(&["fs", "prefetch", "/data/d"]);
    assert_eq!(
        (&again["blocks"], &again["filled"]),
        (&20.into(), &0.into())
    );
    let [hinted, tiered] = lake.mounts.clone();
    for (path, _) in &files {
        wait_until(WITHIN, || {
            let info = lake.info(&tiered.join(path));
            let blocks = info["blocks"].as_array().unwrap();
            blocks.len() == 2
                && blocks.iter().all(|block| {
                    assert_eq!(block["here"], "none", "{info}");
                    !block["cached"].as_array().unwrap().is_empty()
                })
        })
        .unwrap_or_else(|_| panic!("{}", lake.info(&tiered.join(path))));
    }
    // A mount accepts prefetch hints only from users who may mount.
    if fs::metadata("/proc/self").unwrap().uid() == 0 {
        let dir = hinted.join("d");
        let report = lake.json(&["fs", "prefetch", dir.to_str().unwrap()]);
        assert_eq!(report["files"], 10);
        assert!(hinted.starts_with(report["mount"].as_str().unwrap()));
        for (path, content) in &files {
            let file = fs::File::open(hinted.join(path)).unwrap();
            // An older kernel cannot count them, but no read bypasses its page cache.
            if let Some(pages) = PageCounts::of(&file) {
                let all = content.len().div_ceil(rustix::param::page_size()) as u64;
                assert_eq!(pages.cached + pages.reclaimed, all, "{path}: {pages:?}");
            }
        }
    }
    // Without the store, only cached data is left.
    for (path, _) in &files {
        fs::remove_file(lake.source.path().join(path)).unwrap();
    }
    for (path, content) in &files {
        // A client that bypasses a slow node fails, because it asks the store.
        let read = || fs::read(tiered.join(path)).is_ok_and(|read| read == *content);
        wait_until(WITHIN, read).unwrap_or_else(|error| panic!("{path}: {error}"));
    }
    lake.end();
}
