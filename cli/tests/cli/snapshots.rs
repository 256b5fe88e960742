//! Snapshots in a cluster: two hosts read the same files while their bucket changes.

mod versions;

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;

use millpond_test_cluster::STOPS_WITHIN;
use rand::rngs::StdRng;
use rand::seq::{IndexedRandom as _, SliceRandom as _};
use rand::{RngExt as _, SeedableRng as _};

use super::support::lake::{Lake, NODES};
use super::support::mount_fixture::{can_mount, wait_for};
use super::support::process::isolated_millpond;

const HOSTS: [&str; 2] = ["host-1", "host-2"];

/// Runs `millpond snapshot VERB` on the data set. Returns whether it succeeds, and all that it prints.
fn snapshot(lake: &Lake, verb: &str, more: &[&str]) -> (bool, String) {
    let flags = lake.store_flags();
    let mut args = [&["snapshot", verb, "s3://lake/train"], more].concat();
    args.extend(flags.iter().map(String::as_str));
    let output = lake.command(&args);
    let printed = String::from_utf8([output.stdout, output.stderr].concat());
    (output.status.success(), printed.unwrap())
}

/// Stores `count` files, makes the snapshot `v1`, and adds it as `/v1`. Returns the files.
fn add_snapshot(lake: &Lake, count: usize) -> BTreeMap<String, String> {
    let file = |n| (format!("class-{}/{n}", n % 5), format!("first {n:03}"));
    let files: BTreeMap<_, _> = (0..count).map(file).collect();
    for (path, content) in &files {
        (lake.store).put("lake", &format!("train/{path}"), content.clone());
    }
    create_and_add(lake, "v1");
    files
}

/// Makes the snapshot `name` of the present files, and adds it as `/NAME`.
fn create_and_add(lake: &Lake, name: &str) {
    let (is_made, printed) = snapshot(lake, "create", &[name]);
    assert!(is_made, "{printed}");
    let flags = lake.store_flags();
    let path = format!("/{name}");
    let option = format!("--option=snapshot={name}");
    let mut args = vec!["mounts", "add", &path, "s3://lake/train", &option];
    args.extend(flags.iter().map(String::as_str));
    lake.run(&args);
}

/// Waits until the pinned load of `path` is complete, with so many `bytes` cached and pinned.
fn wait_for_pinned_load(lake: &Lake, path: &str, bytes: u64) {
    wait_for("the pinned load to be complete", || {
        let status = lake.json(&["status"]);
        let mut loads = status["pinned_loads"].as_array().unwrap().iter();
        let load = loads.find(|load| load["path"] == path).unwrap();
        load["state"] == "complete"
            && load["wanted_bytes"] == bytes
            && load["present_bytes"] == bytes
            && lake.cached(path)["pinned_bytes"] == bytes
    });
}

/// Returns the paths of the files in the subdirectories of `root`, sorted.
fn find(root: &Path) -> Vec<String> {
    let entries = |dir: &Path| fs::read_dir(dir).unwrap().map(|it| it.unwrap().path());
    let files = entries(root).flat_map(|dir| entries(&dir));
    let mut paths: Vec<_> = files
        .map(|path| path.strip_prefix(root).unwrap().display().to_string())
        .collect();
    paths.sort();
    paths
}

/// Changes the bucket and the cache at random, while both hosts read the snapshot.
fn read_during_changes(keeps_versions: bool, seed: u64) {
    let mut lake = Lake::start(1, 2, &[]);
    if keeps_versions {
        lake.store.backend().keep_versions("lake").unwrap();
    }
    let files = add_snapshot(&lake, 60);
    let paths: Vec<_> = files.keys().cloned().collect();
    for host in HOSTS {
        lake.mount_path(host, "/", isolated_millpond(), &[]);
    }
    let mut rng = StdRng::seed_from_u64(seed);
    let mut changed = Vec::new();
    for step in 0..150 {
        let path = paths.choose(&mut rng).unwrap();
        let key = format!("train/{path}");
        let host = lake.path(HOSTS.choose(&mut rng).unwrap());
        let live = host.join("data").join(&key);
        let tree = ["/v1", "/data/train"].choose(&mut rng).unwrap();
        let dir = format!("{tree}/class-{}", rng.random_range(0..5));
        let choice = rng.random_range(0..12);
        match choice {
            0 => drop(lake.store.put("lake", &key, format!("later {step:03}"))),
            1 => drop(lake.store.delete("lake", &key)),
            // The live mount may fail these, if the file is gone.
            2 => drop(fs::write(&live, format!("other {step:03}"))),
            3 => drop(fs::remove_file(&live)),
            4 => drop(lake.store.put("lake", &format!("{key}-new"), "")),
            5 => drop(fs::read(&live)),
            6 => match ["pin", "unpin", "free"].choose(&mut rng).unwrap() {
                &"pin" => drop(lake.command(&["pin", &dir, "--wait"])),
                command => drop(lake.command(&[command, &dir])),
            },
            _ => match fs::read_to_string(host.join("v1").join(path)) {
                Ok(content) => assert_eq!(content, files[path], "seed {seed}, step {step}"),
                Err(error) => {
                    assert_eq!(error.raw_os_error(), Some(libc::ESTALE), "{path}");
                    assert!(!keeps_versions && changed.contains(&path), "{path}");
                }
            },
        }
        changed.extend((choice < 4).then_some(path));
    }
    for host in HOSTS {
        assert_eq!(find(&lake.path(host).join("v1")), paths);
    }
    let (is_whole, printed) = snapshot(&lake, "verify", &["v1"]);
    assert_eq!(is_whole, keeps_versions, "{printed}");
    assert!(
        printed.contains("deleted") && printed.contains("replaced"),
        "{printed}"
    );
}

#[test]
fn with_versions_two_hosts_read_the_first_bytes_whatever_changes() {
    if can_mount() {
        read_during_changes(true, 1);
    }
}

#[test]
fn without_versions_two_hosts_read_the_first_bytes_or_get_estale() {
    if can_mount() {
        read_during_changes(false, 2);
    }
}

#[test]
fn an_epoch_asks_the_store_for_no_name_and_takes_the_blocks_of_the_live_mount() {
    if !can_mount() {
        return;
    }
    let mut lake = Lake::start(1, 2, &[]);
    let files = add_snapshot(&lake, 200);
    lake.run(&["load", "/data/train", "--wait"]);
    lake.store.reset_counters();
    let began = std::time::Instant::now();
    for host in HOSTS {
        lake.mount_path(host, "/v1", isolated_millpond(), &[]);
        let mut paths = find(&lake.path(host));
        assert_eq!(paths.len(), files.len());
        paths.shuffle(&mut StdRng::seed_from_u64(1));
        for path in paths {
            assert_eq!(
                fs::read_to_string(lake.path(host).join(&path)).unwrap(),
                files[&path]
            );
        }
    }
    let counters = lake.store.counters();
    // A node also checks every 15 s that the snapshot is still there.
    let checks = 1 + began.elapsed().as_secs() / 15;
    assert!(
        counters.lists == 0 && counters.heads <= 4 + checks,
        "{counters:?}"
    );
    let fetches = lake.store.fetches();
    assert!(
        fetches
            .iter()
            .all(|it| it.key.contains(".millpond-snapshots-")),
        "{fetches:?}"
    );

    let refused = fs::write(lake.path("host-1/new"), "").unwrap_err();
    assert_eq!(refused.raw_os_error(), Some(libc::EROFS));
    let update = |option| lake.refused(&["mounts", "update", "/v1", "--option", option]);
    assert!(update("snapshot=v2").contains("another snapshot"));
    assert!(update("compression=zstd").contains("compression"));
}

#[test]
fn a_read_of_the_snapshot_keeps_a_file_that_the_live_mount_has_lost() {
    let lake = Lake::start(1, 1, &[]);
    add_snapshot(&lake, 5);
    lake.run(&["load", "/data/train", "--wait"]);
    lake.run(&["fs", "rm", "/data/train/class-0/0"]);
    wait_for("the file to belong to the snapshot", || {
        assert_eq!(lake.read("/v1/class-0/0"), b"first 000");
        lake.run(&["free", "/data/train"]);
        lake.cached("/v1")["cached_bytes"] == 9
    });
}

#[test]
fn a_pin_of_the_snapshot_takes_the_files_that_the_live_mount_has_loaded() {
    let lake = Lake::start(1, 1, &[]);
    add_snapshot(&lake, 5);
    lake.run(&["load", "/data/train", "--wait"]);
    lake.store.reset_counters();
    lake.run(&["load", "/v1", "--pin", "--wait"]);
    let fetches = lake.store.fetches();
    assert!(
        fetches.iter().all(|it| !it.key.contains("class-")),
        "{fetches:?}"
    );
    wait_for_pinned_load(&lake, "/v1", 45);
}

#[test]
fn a_free_leaves_the_files_that_a_snapshot_or_its_live_mount_pins() {
    for (pinned, freed) in [("/v1", "/data/train"), ("/data/train", "/v1")] {
        let lake = Lake::start(1, 1, &[]);
        add_snapshot(&lake, 5);
        lake.store.put("lake", "train/class-0/0", "later 000");
        lake.run(&["load", "/data/train", "--wait"]);
        lake.run(&["pin", pinned, "--wait"]);
        let before = lake.cached(pinned)["cached_bytes"].clone();
        let output = lake.command(&["free", freed]);
        let printed = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
        assert!(!output.status.success(), "{printed}");
        assert!(printed.contains(&format!("unpin {pinned} ")), "{printed}");
        assert_eq!(lake.cached(pinned)["cached_bytes"], before);
        // The live mount also shows the snapshot's own object, which the nodes keep.
        let cached = |n| lake.cached(&format!("{freed}/class-{n}"))["cached_bytes"].as_u64();
        let cached_files = || (0..5).map(cached).sum::<Option<u64>>();
        // The file that only one of them has is gone.
        assert_eq!(cached_files(), Some(36));
        lake.run(&["free", freed, "--force"]);
        assert_eq!(cached_files(), Some(0));
    }
}

#[test]
fn a_pinned_snapshot_keeps_the_files_that_its_pinned_live_mount_loses() {
    for pin in [
        &["pin", "/v1", "--wait"][..],
        &["load", "/v1", "--pin", "--wait"],
    ] {
        let lake = Lake::start(1, 1, &[]);
        let files = add_snapshot(&lake, 5);
        lake.run(&["load", "/data/train", "--pin", "--wait"]);
        lake.run(pin);
        for path in files.keys() {
            (lake.store).put("lake", &format!("train/{path}"), "rewritten");
        }
        lake.run(&["load", "/data/train", "--pin", "--wait"]);
        lake.run(&["unpin", "/data/train"]);
        lake.run(&["free", "/data/train"]);
        assert_eq!(lake.cached("/v1")["pinned_bytes"], 45, "{pin:?}");
    }
}

#[test]
fn a_snapshot_gives_the_files_back_to_the_pin_of_its_live_mount() {
    for end in [&["unpin", "/v1"][..], &["mounts", "rm", "/v1"]] {
        let lake = Lake::start(1, 1, &[]);
        add_snapshot(&lake, 5);
        lake.run(&["load", "/data/train", "--wait"]);
        lake.run(&["pin", "/data/train", "--wait"]);
        let pinned = || lake.cached("/data/train")["pinned_bytes"].as_u64().unwrap();
        let before = pinned();
        lake.run(&["load", "/v1", "--pin", "--wait"]);
        lake.run(end);
        // The node has applied that end once it counts a later load.
        lake.put_files("later", 1, 9);
        lake.run(&["load", "/data/later", "--pin", "--wait"]);
        wait_for_pinned_load(&lake, "/data/later", 9);
        assert!(before >= 45 && pinned() == before, "{end:?}");
    }
}

#[test]
fn a_pinned_snapshot_stays_cached_when_an_earlier_one_is_retired() {
    let lake = Lake::start(1, 1, &[]);
    lake.store.backend().keep_versions("lake").unwrap();
    add_snapshot(&lake, 5);
    lake.store.put("lake", "train/class-0/0", "later 000");
    create_and_add(&lake, "v2");
    for path in ["/v1", "/v2"] {
        lake.run(&["load", path, "--pin", "--wait"]);
    }
    wait_for_pinned_load(&lake, "/v2", 45);
    lake.store.reset_counters();
    lake.run(&["unpin", "/v1"]);
    lake.command(&["free", "/v1"]);
    lake.run(&["mounts", "rm", "/v1"]);
    wait_for_pinned_load(&lake, "/v2", 45);
    assert_eq!(lake.store.fetches().len(), 0);
    lake.run(&["free", "/data/train", "--force"]);
    wait_for("a restore", || lake.store.fetches().len() == 5);
    wait_for_pinned_load(&lake, "/v2", 45);
}

#[test]
fn a_sync_spares_the_snapshot_and_a_copy_restores_a_file_from_it() {
    let lake = Lake::start(1, 1, &[]);
    lake.store.backend().keep_versions("lake").unwrap();
    add_snapshot(&lake, 5);
    lake.store.put("lake", "next/file", "");
    lake.run(&["fs", "sync", "--delete", "/data/next", "/data/train"]);
    lake.refused(&["fs", "stat", "/data/train/class-0/0"]);
    assert!(snapshot(&lake, "verify", &["v1"]).0);
    lake.run(&["fs", "cp", "/v1/class-0/0", "/data/train/restored"]);
    assert_eq!(lake.read("/data/train/restored"), b"first 000");
}

#[test]
fn a_lost_file_is_named_as_such() {
    let lake = Lake::start(1, 1, &[]);
    add_snapshot(&lake, 5);
    lake.store.put("lake", "train/class-0/0", "later 000");
    for command in [&["fs", "cat", "/v1/class-0/0"], &["load", "/v1", "--wait"]] {
        let output = lake.command(command);
        let printed = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
        assert!(printed.contains("after the snapshot was made"), "{printed}");
    }
}

#[test]
fn a_command_reads_a_snapshot_without_a_cluster_until_it_is_removed() {
    let lake = Lake::start(1, 0, &[]);
    add_snapshot(&lake, 5);
    lake.store.put("lake", "train/added", "");
    let flags = lake.store_flags();
    let mut list = vec![
        "fs",
        "ls",
        "/",
        "--uri=s3://lake/train",
        "--option=snapshot=v1",
    ];
    list.extend(flags.iter().map(String::as_str));
    let listed = lake.run(&list);
    assert!(
        listed.contains("class-4") && !listed.contains("added"),
        "{listed}"
    );
    let by_path = [&["fs", "ls", "s3://lake/train"], &list[4..]].concat();
    assert!(lake.refused(&by_path).contains("--uri"));
    assert!(
        snapshot(&lake, "ls", &["--json"])
            .1
            .contains("\"files\": 5")
    );
    assert!(
        snapshot(&lake, "create", &["v1"])
            .1
            .contains("already exists")
    );
    let (is_removed, printed) = snapshot(&lake, "rm", &["v1"]);
    assert!(
        !is_removed && printed.contains("mounted at /v1;"),
        "{printed}"
    );
    assert!(snapshot(&lake, "rm", &["v1", "--force"]).0);
    for command in [&list[..], &["fs", "ls", "/v1"]] {
        assert!(lake.refused(command).contains("has no snapshot v1"));
    }
}

#[test]
fn a_host_that_starts_during_an_outage_reads_cached_snapshots_and_data_sets() {
    if !can_mount() {
        return;
    }
    let mut lake = Lake::start(1, 2, &["cache_profile=dataset"]);
    let files = add_snapshot(&lake, 20);
    lake.run(&["load", "/data/train", "--wait"]);
    // The snapshot shares these blocks, and is not loaded itself.
    lake.mount_path("early", "/v1", isolated_millpond(), &[]);
    assert!(lake.path("early/class-0/0").exists());
    lake.store.faults().set_refuse_connections(true);
    lake.mount_path("snapshot", "/v1", isolated_millpond(), &[]);
    lake.mount_path("data-set", "/data/train", isolated_millpond(), &[]);
    for host in ["early", "snapshot", "data-set"] {
        let dir = lake.path(host);
        for (path, content) in &files {
            assert_eq!(fs::read_to_string(dir.join(path)).unwrap(), *content);
        }
        assert_eq!(fs::read_dir(dir.join("class-0")).unwrap().count(), 4);
    }
}

#[test]
fn a_pinned_snapshot_needs_no_store_after_its_nodes_have_restarted() {
    let mut lake = Lake::start(1, 2, &[]);
    let files = add_snapshot(&lake, 5);
    lake.run(&["load", "/v1", "--pin", "--wait"]);
    lake.store.faults().fail_all(500);
    for name in &NODES[..2] {
        let node = lake.process_mut(name);
        node.stop_if_running(STOPS_WITHIN).unwrap();
        lake.node(name, 0);
    }
    for (path, content) in &files {
        assert_eq!(lake.read(&format!("/v1/{path}")), content.as_bytes());
    }
}
