//! `millpond explain` names each hop when that one is made slow.

use std::fs::{self, OpenOptions};
use std::net::TcpListener;
use std::os::unix::fs::{FileExt as _, OpenOptionsExt as _};
use std::process::Command;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use millpond_test_cluster::free_addrs;

use super::support::lake::Lake;
use super::support::mount_fixture::{MILLPOND, can_mount};
use super::support::slow::{slow_link, while_repeating, while_starved};

const FILE: u64 = 128 << 10;

/// Asserts that `explain` of `path` names `hop`, and advises `change`.
fn assert_names(lake: &Lake, path: &str, hop: &str, change: &str) {
    let path = if path.starts_with('/') {
        path.to_owned()
    } else {
        lake.path(path).display().to_string()
    };
    let explained = lake.json(&["explain", &path, "--duration", "2s"]);
    assert_eq!(explained["slowest"], hop, "{explained}");
    assert!(
        explained["advice"].as_str().unwrap().contains(change),
        "{explained}"
    );
    let shares = explained["shares"].as_object().unwrap();
    let sum: f64 = shares.values().map(|share| share.as_f64().unwrap()).sum();
    assert!(shares.len() == 7 && (sum - 1.0).abs() < 0.01, "{explained}");
}

#[test]
fn a_slow_store_a_rate_limit_and_a_slow_disk_are_named() {
    let mut lake = Lake::start(1, 0, &["cache_profile=dataset"]);
    let slow = lake.path("slow-disk");
    lake.start_node_with_disk_switch("node-1");
    for dir in ["far", "limited", "cached"] {
        lake.put_files(dir, 40, FILE);
    }
    lake.run(&["load", "/data/cached", "--wait"]);
    lake.start_node_with_disk_switch("node-1");
    fs::write(&slow, "").unwrap();
    assert_names(&lake, "/data/cached", "node_disk", "node-1");
    fs::remove_file(&slow).unwrap();

    lake.set_option("ufs_bandwidth=400KB/s");
    assert_names(&lake, "/data/limited", "rate_limits", "ufs_bandwidth");
    lake.run(&["mounts", "update", "/data", "--unset", "ufs_bandwidth"]);
    lake.store.faults().set_latency(Duration::from_millis(200));
    assert_names(&lake, "/data/far", "store", "millpond load");
    assert!(
        lake.refused(&["explain", "/data/typo"])
            .contains("/data/typo")
    );
}

#[test]
#[ignore = "long"]
fn a_slow_network_node_mount_and_kernel_are_named() {
    if !can_mount() {
        return;
    }
    let mut lake = Lake::start(1, 0, &["cache_profile=dataset"]);
    let (listen, link) = (
        free_addrs(1).remove(0),
        TcpListener::bind("127.0.0.1:0").unwrap(),
    );
    let advertise = link.local_addr().unwrap().to_string();
    let is_slow = slow_link(link, listen.clone());
    let flags = [
        "--listen",
        &listen,
        "--advertise",
        &advertise,
        "--transport",
        "tcp",
        "--disk-capacity",
        "0",
    ];
    lake.node_by("node-1", 0, Command::new(MILLPOND), &flags);
    for dir in ["network", "node", "mount"] {
        lake.put_files(dir, 60, FILE);
    }
    lake.run(&["load", "/data", "--wait"]);
    // Otherwise the mount would bypass the slowed node, and be fast.
    lake.store.faults().set_latency(Duration::from_secs(1));
    lake.mount_with("gpu", &["--transport", "tcp", "--local-socket", "off"]);

    is_slow.store(true, Relaxed);
    assert_names(&lake, "gpu/network", "network", "millpond doctor");
    is_slow.store(false, Relaxed);
    while_starved(lake.process("node-1"), || {
        assert_names(&lake, "gpu/node", "node_memory", "processor")
    });
    while_starved(lake.process("gpu"), || {
        assert_names(&lake, "gpu/mount", "mount", "processor")
    });

    let file = OpenOptions::new()
        .read(true)
        .custom_flags(libc::O_DIRECT)
        .open(lake.path("gpu/mount/00000"))
        .unwrap();
    let tiny_read = || file.read_exact_at(&mut [0; 512], 0).unwrap();
    tiny_read();
    while_repeating(tiny_read, || {
        assert_names(&lake, "gpu", "kernel", "1 MiB at a time")
    });
}

#[test]
fn the_use_of_read_ahead_is_shown_for_a_mount() {
    if !can_mount() {
        return;
    }
    let mut lake = Lake::start(1, 1, &[]);
    lake.put_files("shards", 1, 8 << 20);
    lake.mount_with("gpu", &[]);
    let shard = lake.path("gpu/shards/00000").display().to_string();
    let explained = lake.json(&["explain", &shard, "--duration", "60s"]);
    let read_ahead = &explained["read_ahead"];
    assert_eq!(read_ahead["fetched_bytes"], 7 << 20, "{explained}");
    assert_eq!(read_ahead["used_bytes"], 7 << 20, "{explained}");
}
