//! Memory limits hold for any amount of data that is read.
//!
//! The test reads four times what mount and node can cache together. `MILLPOND_TEST_MEMORY_GIB=8` makes it read more.

use millpond_s3_fixture::S3Fixture;
use millpond_test_cluster::{ClusterSpec, UniformCluster, peak_rss, resident_code, rss};

use crate::cli::support::mount_fixture::can_mount;
use crate::cli::support::mounted_cluster::MountedCluster;
use crate::cli::support::tree::Tree;

const MIB: u64 = 1 << 20;
/// Memory limit of each process in bytes.
const LIMIT: u64 = 96 * MIB;
/// Disk space of the node in bytes.
const DISK: u64 = 2 * LIMIT;
/// Memory in bytes that a mount and a node may use in addition to their limit, as documented in `docs/operate/sizing.md`.
const MOUNT_BEYOND: u64 = 64 * MIB;
const NODE_BEYOND: u64 = 96 * MIB;
/// The resident code of an optimised mount or node at work, in bytes.
const SHIPPED_CODE: u64 = 36 * MIB;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long"]
async fn reading_much_more_than_fits_keeps_mount_and_node_under_their_limits() {
    if !can_mount() {
        return;
    }
    let s3 = S3Fixture::start().await;
    let gib = std::env::var_os("MILLPOND_TEST_MEMORY_GIB");
    let size = gib.map_or(4 * (2 * LIMIT + DISK), |gib| {
        gib.to_str().unwrap().parse::<u64>().unwrap() << 30
    });
    let tree = Tree::uniform(8, size / 8);
    tree.put(&s3, "lake", "");
    let spec = ClusterSpec {
        nodes: 1,
        block_size: "4MiB".to_owned(),
        node_memory: format!("{LIMIT}"),
        node_disk: format!("{DISK}"),
        ..ClusterSpec::default()
    };
    let limit = LIMIT.to_string();
    let flags = ["--memory-limit", &limit];
    let MountedCluster {
        mut cluster,
        data: root,
    } = MountedCluster::start(spec, "s3://lake", &s3.options(), &flags);
    std::thread::scope(|scope| {
        // Two readers at the same time, each with half of the files.
        let mut first = tree.clone();
        let second = Tree(first.0.split_off("part-004"));
        let root = &root;
        scope.spawn(move || first.check_sequentially(root));
        scope.spawn(move || second.check_sequentially(root));
    });
    for (name, pid, beyond) in [
        ("mount", cluster.mount(0).process().pid(), MOUNT_BEYOND),
        ("node", cluster.node(0).pid(), NODE_BEYOND),
    ] {
        // The limits leave room for the code of a shipped program, not for that of a debug build.
        let is_debug = std::env::var_os("MILLPOND_BIN_DIR").is_none();
        let more_code = resident_code(pid).unwrap().saturating_sub(SHIPPED_CODE);
        let peak = peak_rss(pid).unwrap() - if is_debug { more_code } else { 0 };
        println!("{name}: peak {} MiB of {} MiB", peak / MIB, LIMIT / MIB);
        assert!(
            peak <= LIMIT + beyond,
            "{name} used {} MiB, its limit is {} MiB and {} MiB for itself",
            peak / MIB,
            LIMIT / MIB,
            beyond / MIB
        );
    }
    let blocks = cluster.dir().join("node-0").join("blocks");
    let used = disk_use(&blocks);
    println!("node: {} MiB of {} MiB on disk", used / MIB, DISK / MIB);
    assert!(
        used > DISK / 2 && used <= DISK,
        "{used} bytes in {}",
        blocks.display()
    );
    cluster.shutdown().unwrap();
    s3.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long"]
async fn files_that_wait_to_be_loaded_take_little_memory() {
    /// More files than a job works on at a time.
    const FILES: u64 = 5500;

    let s3 = S3Fixture::start().await;
    for n in 0..FILES {
        s3.put("lake", &format!("{n:05}"), "x");
    }
    let mut cluster = UniformCluster::start(ClusterSpec {
        nodes: 1,
        node_memory: "64MiB".to_owned(),
        node_disk: "0".to_owned(),
        ..ClusterSpec::default()
    })
    .unwrap();
    cluster
        .add_ufs("/data", "s3://lake", &s3.options())
        .unwrap();
    let pid = cluster.node(0).pid();
    let idle = rss(pid).unwrap();
    cluster
        .command_output(&["load", "/data", "--wait"])
        .unwrap();
    let growth = (peak_rss(pid).unwrap() - idle) / MIB;
    println!("node: {growth} MiB more than while it was idle");
    assert!(growth <= 48, "the load took {growth} MiB");
    cluster.shutdown().unwrap();
    s3.shutdown().await;
}

fn disk_use(dir: &std::path::Path) -> u64 {
    let entries = std::fs::read_dir(dir).into_iter().flatten().flatten();
    entries
        .map(|entry| match entry.metadata() {
            Ok(metadata) if metadata.is_dir() => disk_use(&entry.path()),
            Ok(metadata) => metadata.len(),
            Err(_) => 0,
        })
        .sum()
}
