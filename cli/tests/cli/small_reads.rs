//! The work that a mount and its node do for a small file that the node has.

use std::fs;
use std::process::Command;

use millpond_test_cluster::ScrapedMetrics;

use super::support::cluster::Cluster;
use super::support::mount_fixture::{can_mount, succeeds};
use super::support::process::with_preloaded;

const FILES: u64 = 300;
const SIZE: u64 = 112 << 10;

/// The names of the counts, in the order of [`counts`].
const COUNTS: [&str; 6] = [
    "requests to the node",
    "bytes that the mount keeps",
    "allocations of the mount",
    "tasks of the mount",
    "allocations of the node",
    "tasks of the node",
];

/// Returns a command for the process `name` that counts its allocations.
fn counting(cluster: &Cluster, name: &str) -> Command {
    let counts = cluster.path(&format!("{name}.counts"));
    fs::write(&counts, [0; 16]).unwrap();
    let mut command = with_preloaded("count_allocations.c", &cluster.path("counting.so"));
    command.env("ALLOCATION_COUNTS", counts);
    command
}

fn counts(cluster: &Cluster) -> Vec<f64> {
    let metrics = ScrapedMetrics::scrape(cluster.process("host").ready_field("admin")).unwrap();
    let names = ["peer_requests_total", "cached_bytes"];
    let mut counts = names
        .map(|name| metrics.sum(&format!("millpond_client_{name}"), &[]))
        .to_vec();
    for name in ["host", "node"] {
        let bytes = fs::read(cluster.path(&format!("{name}.counts"))).unwrap();
        let numbers = bytes.as_chunks().0.iter();
        counts.extend(numbers.map(|number| u64::from_ne_bytes(*number) as f64));
    }
    counts
}

/// Fails if reading a file of a store with `option`, through a mount with `flags`, exceeds `limits`.
fn assert_costs(option: &str, flags: &[&str], limits: [f64; 6]) {
    if !can_mount() {
        return;
    }
    let mut cluster = Cluster::start(1, 20);
    let node_flags = ["--listen", "127.0.0.1:0", "--disk-capacity", "256MiB"];
    let command = counting(&cluster, "node");
    cluster.node_by("node", 0, command, &node_flags);
    // Not in the order of their names, so that none is prefetched.
    let path = |n: u64| format!("{}/{}", n % 3, n * 7919 % 1009);
    let store = cluster.path("store");
    for n in 0..2 * FILES {
        fs::create_dir_all(store.join(path(n)).parent().unwrap()).unwrap();
        fs::write(store.join(path(n)), vec![7; SIZE as usize]).unwrap();
    }
    let uri = format!("file://{}", store.display());
    succeeds(&cluster.command(&["mounts", "add", "/data", &uri, "--option", option]));
    succeeds(&cluster.command(&["load", "/data", "--wait"]));
    let as_on_another_host = ["--local-socket", "off", "--transport", "tcp"];
    let command = counting(&cluster, "host");
    cluster.mount_path(
        "host",
        "/data",
        command,
        &[flags, &as_on_another_host].concat(),
    );
    let read = |n| fs::read(cluster.path("host").join(path(n))).unwrap().len() as u64;

    // The first files make the connections, and have their directories watched.
    assert!((0..FILES).all(|n| read(n) == SIZE));
    let before = counts(&cluster);
    assert!((FILES..2 * FILES).all(|n| read(n) == SIZE));
    let each = |(after, before): (f64, f64)| (after - before) / FILES as f64;
    let costs: Vec<f64> = counts(&cluster).into_iter().zip(before).map(each).collect();
    let is_cheap = costs.iter().zip(limits).all(|(cost, limit)| *cost <= limit);
    assert!(is_cheap, "{COUNTS:?} for each file: {costs:.1?}");
}

#[test]
fn a_file_of_a_data_set_costs_one_request() {
    let limits = [1.2, 4096.0, 120.0, 2.5, 30.0, 0.7];
    assert_costs("cache_profile=dataset", &["--read-only"], limits);
}

#[test]
fn with_the_default_freshness_it_costs_a_look_up_more() {
    let limits = [2.4, 4096.0, 220.0, 4.9, 110.0, 1.0];
    assert_costs("metadata_ttl=1s", &[], limits);
}
