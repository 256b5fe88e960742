//! The work that a mount and its node do for a small file that the node has.

use std::fs;
use std::process::Command;

use millpond_test_cluster::ScrapedMetrics;

use super::support::cluster::Cluster;
use super::support::mount_fixture::{can_mount, succeeds};
use super::support::process::with_preloaded;

const FILES: u64 = 300;
const SIZE: u64 = 112 << 10;

/// The names of the counts, in the order of [`mount_counts`] and [`allocations`].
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

/// Returns the mount's requests, except for those that its timers send, and the bytes that it keeps.
fn mount_counts(cluster: &Cluster) -> [f64; 2] {
    let metrics = ScrapedMetrics::scrape(cluster.process("host").ready_field("admin")).unwrap();
    let requests = |labels: &[&str]| metrics.sum("millpond_client_peer_requests_total", labels);
    [
        requests(&[]) - requests(&["op=\"probe\""]) - requests(&["op=\"watch\""]),
        metrics.sum("millpond_client_cached_bytes", &[]),
    ]
}

/// Returns the allocations and the tasks of the mount, and then those of the node.
fn allocations(cluster: &Cluster) -> Vec<u64> {
    let mut counts = Vec::new();
    for name in ["host", "node"] {
        let bytes = fs::read(cluster.path(&format!("{name}.counts"))).unwrap();
        let numbers = bytes.as_chunks().0.iter();
        counts.extend(numbers.map(|number| u64::from_ne_bytes(*number)));
    }
    counts
}

/// Returns the median rise of each count from one of the `readings` to the next. A mean would grow on
/// a busy machine, where more of the timers' work falls into the test.
fn median_rises(readings: &[Vec<u64>]) -> impl Iterator<Item = f64> {
    (0..readings[0].len()).map(|count| {
        let rise = |pair: &[Vec<u64>]| pair[1][count] - pair[0][count];
        let mut rises: Vec<u64> = readings.windows(2).map(rise).collect();
        rises.sort_unstable();
        rises[rises.len() / 2] as f64
    })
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
    // Against the order of their names, so that none is prefetched, even by chance.
    let path = |n: u64| format!("{}/{:03}", n % 3, 2 * FILES - n);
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
    let before = mount_counts(&cluster);
    let mut readings = vec![allocations(&cluster)];
    for n in FILES..2 * FILES {
        assert_eq!(read(n), SIZE);
        readings.push(allocations(&cluster));
    }
    let each = |(after, before): (f64, f64)| (after - before) / FILES as f64;
    let means = mount_counts(&cluster).into_iter().zip(before).map(each);
    let costs: Vec<f64> = means.chain(median_rises(&readings)).collect();
    println!("{costs:.1?}");
    let is_cheap = costs.iter().zip(limits).all(|(cost, limit)| *cost <= limit);
    assert!(is_cheap, "{COUNTS:?} for each file: {costs:.1?}");
}

#[test]
fn a_file_of_a_dataset_costs_one_request() {
    let limits = [1.2, 4096.0, 120.0, 2.5, 30.0, 0.7];
    assert_costs("cache_profile=dataset", &["--read-only"], limits);
}

#[test]
fn with_the_default_freshness_it_costs_a_look_up_more() {
    let limits = [2.4, 4096.0, 220.0, 4.9, 110.0, 1.0];
    assert_costs("metadata_ttl=1s", &[], limits);
}
