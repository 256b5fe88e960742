//! A tree of unusual files is read through a mount and three nodes, from several stores, and compared byte for byte.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

use millpond_s3_fixture::S3Fixture;
use millpond_test_cluster::{
    Binaries, ClusterSpec, ManagedProcess, MountProcess, ScrapedMetrics, UniformCluster,
};

use crate::cli::support::mount_fixture::can_mount;
use crate::cli::support::mounted_cluster::MountedCluster;
use crate::cli::support::network::Networks;
use crate::cli::support::tree::Tree;

const BLOCK: u64 = 256 << 10;

fn spec() -> ClusterSpec {
    ClusterSpec {
        block_size: "256KiB".to_owned(),
        ..ClusterSpec::default()
    }
}

fn check(tree: &Tree, root: &Path) {
    tree.check_names(root);
    tree.check_sequentially(root);
    tree.check_at_random(root, 24, 7);
    tree.check_by_mmap(root, 8);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_mixed_tree_reads_byte_for_byte_from_s3() {
    if !can_mount() {
        return;
    }
    let s3 = S3Fixture::start().await;
    let tree = Tree::mixed(BLOCK);
    tree.put(&s3, "lake", "prefix/");
    let flags = ["--memory-limit", "96MiB"];
    let mounted = MountedCluster::start(spec(), "s3://lake/prefix", &s3.options(), &flags);
    check(&tree, &mounted.data);
    mounted.cluster.shutdown().unwrap();
    s3.shutdown().await;
}

#[test]
#[ignore = "long"]
fn a_mixed_tree_reads_byte_for_byte_from_a_local_directory() {
    if !can_mount() {
        return;
    }
    let source = tempfile::tempdir().unwrap();
    let tree = Tree::mixed(BLOCK);
    tree.write(source.path());
    let flags = ["--memory-limit", "96MiB"];
    let mounted = MountedCluster::over_directory(spec(), source.path(), &flags);
    check(&tree, &mounted.data);
    mounted.cluster.shutdown().unwrap();
}

#[test]
fn data_take_tcp_where_packets_are_small_and_small_files_share_requests() {
    let Some(networks) = Networks::new(0).filter(|_| can_mount()) else {
        return;
    };
    networks.set_loopback_mtu(1500);
    let source = tempfile::tempdir().unwrap();
    let tree = Tree::uniform(300, 70_000);
    tree.write(source.path());
    // Each in a directory of its own, so that none is fetched ahead.
    let singles = tempfile::tempdir().unwrap();
    let single = Tree::uniform(1, 70_000);
    let dirs: Vec<_> = (0..60).map(|n| (n * n * n % 101).to_string()).collect();
    for dir in &dirs {
        single.write(&singles.path().join(dir));
    }
    let read_twice = || {
        // Files are fetched ahead only while their listing is trusted.
        let flags = [
            "--memory-limit=128MiB",
            "--page-cache=never",
            "--metadata-ttl=1h",
        ];
        let mut mounted = MountedCluster::over_directory(spec(), source.path(), &flags);
        let uri = format!("file://{}", singles.path().display());
        mounted.cluster.add_ufs("/singles", &uri, &[].into())?;
        tree.check_sequentially(&mounted.data);
        let second = mounted.cluster.add_mount(&flags)?;
        let second = mounted.cluster.mount(second);
        tree.check_sequentially(&second.path().join("data"));
        let metrics = second.metrics()?;
        let sent = |op| {
            metrics.sum(
                "millpond_client_peer_requests_total",
                &[op, "outcome=\"ok\""],
            )
        };
        let (batches, reads) = (sent("op=\"batch\""), sent("op=\"read\""));
        // The files of a batch that is late are asked for one by one, so a busy machine saves few requests.
        assert!(
            batches > 0.0 && batches + reads < tree.0.len() as f64,
            "{batches} and {reads}"
        );

        // A request takes QUIC if it needs a new connection, and that is late. So the share is that
        // of single requests, which find the connections from above.
        let over_tcp = || {
            let name = "millpond_client_peer_read_bytes_total";
            second
                .metrics()
                .map(|it| it.sum(name, &["transport=\"tcp\""]))
        };
        let before = over_tcp()?;
        for dir in &dirs {
            single.check_sequentially(&second.path().join("singles").join(dir));
        }
        let share = (over_tcp()? - before) / (single.bytes() as f64 * dirs.len() as f64);
        assert!(before > 0.0 && share > 0.9, "{before} and {share}");
        mounted.cluster.shutdown()
    };
    read_twice().unwrap();
}

#[test]
fn a_mount_keeps_direct_reads_that_are_repeated_or_shared() {
    const LEN: usize = 32 << 20;
    if !can_mount() {
        return;
    }
    let source = tempfile::tempdir().unwrap();
    for name in ["alone", "shared"] {
        std::fs::write(source.path().join(name), vec![7; LEN]).unwrap();
    }
    let mut mounted = MountedCluster::over_directory(ClusterSpec::default(), source.path(), &[]);
    let load = ["load", "/data", "--wait"];
    mounted.cluster.command_output(&load).unwrap();
    let data = mounted.data.clone();
    // Reads these MiB of a file, and returns the number of times that it has come from the nodes.
    let mut fetches = |name: &str, order: &[usize]| {
        let mut received = || {
            let metrics = mounted.mount().metrics().unwrap();
            metrics.sum("millpond_client_peer_read_bytes_total", &[])
        };
        let before = received();
        for mib in order {
            let mut dd = std::process::Command::new("dd");
            dd.args([format!("if={name}"), format!("skip={mib}")]);
            dd.args(["iflag=direct", "bs=1M", "count=1"]);
            assert!(dd.current_dir(&data).output().unwrap().stdout == vec![7; 1 << 20]);
        }
        ((received() - before) / LEN as f64).round() as u32
    };
    let once = Vec::from_iter(0..LEN >> 20);
    assert_eq!(fetches("alone", &once.repeat(3)), 2);
    let by_four_ranks = Vec::from_iter(once.iter().flat_map(|mib| [*mib; 4]));
    assert_eq!(fetches("shared", &by_four_ranks), 1);
    mounted.cluster.shutdown().unwrap();
}

#[test]
#[ignore = "long"]
fn a_mixed_tree_reads_byte_for_byte_without_encryption() {
    if !can_mount() {
        return;
    }
    let source = tempfile::tempdir().unwrap();
    let tree = Tree::mixed(BLOCK);
    tree.write(source.path());
    let spec = ClusterSpec {
        encryption: "off".to_owned(),
        ..spec()
    };
    let clear = ["--transport", "tcp", "--encryption", "off"];
    let flags = [&["--memory-limit", "96MiB"][..], &clear].concat();
    let mut mounted = MountedCluster::over_directory(spec, source.path(), &flags);
    check(&tree, &mounted.data);
    let metrics = mounted.mount().metrics().unwrap();
    let received = |transport: &str| {
        let label = format!("transport=\"{transport}\"");
        metrics.sum("millpond_client_peer_read_bytes_total", &[&label])
    };
    assert!(received("tcp_clear") > 0.0);
    assert_eq!(received("quic"), 0.0);
    mounted.cluster.shutdown().unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_standalone_mount_reads_byte_for_byte_and_caches_on_disk() {
    if !can_mount() {
        return;
    }
    let s3 = S3Fixture::start().await;
    let mut tree = Tree::mixed(BLOCK);
    tree.0.remove("sparse");
    tree.put(&s3, "lake", "");
    let dir = tempfile::tempdir().unwrap();
    let (at, cache) = (dir.path().join("mnt"), dir.path().join("cache"));
    let mut flags = vec!["--cache-dir".to_owned(), cache.display().to_string()];
    flags.extend(["--cache-size", "256MiB", "--memory-limit", "48MiB"].map(str::to_owned));
    for (key, value) in s3.options() {
        flags.extend(["--option".to_owned(), format!("{key}={value}")]);
    }
    let flags: Vec<_> = flags.iter().map(String::as_str).collect();
    let binaries = Binaries::build().unwrap();
    let log = dir.path().join("log");
    let mut mount = MountProcess::standalone(&binaries, "s3://lake", &at, &log, &flags).unwrap();
    check(&tree, &at);
    mount.stop().unwrap();

    // The disk tier keeps its content over a restart.
    s3.reset_counters();
    let mut mount = MountProcess::standalone(&binaries, "s3://lake", &at, &log, &flags).unwrap();
    tree.check_sequentially(&at);
    assert_eq!(s3.counters().get_bytes, 0, "{:?}", s3.fetches());
    mount.stop().unwrap();
    s3.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn four_cold_clients_cost_one_read_of_each_byte() {
    if !can_mount() {
        return;
    }
    let s3 = S3Fixture::start().await;
    let mut tree = Tree::mixed(BLOCK);
    tree.0.remove("sparse");
    tree.0.extend(Tree::uniform(4, 12 << 20).0);
    tree.put(&s3, "lake", "");
    let mut cluster = UniformCluster::start(spec()).unwrap();
    cluster.add_ufs("/", "s3://lake", &s3.options()).unwrap();
    let roots: Vec<_> = (0..4)
        .map(|_| {
            let index = cluster.add_mount(&["--memory-limit", "64MiB"]).unwrap();
            cluster.mount(index).path().to_owned()
        })
        .collect();
    s3.reset_counters();
    let tree = Arc::new(tree);
    std::thread::scope(|scope| {
        for root in &roots {
            let tree = Arc::clone(&tree);
            scope.spawn(move || tree.check_sequentially(root));
        }
    });
    let fetched = s3.counters().get_bytes;
    let ratio = fetched as f64 / tree.bytes() as f64;
    println!("UFS bytes / unique bytes = {ratio:.4}");
    // The nodes fetch no byte twice. Clients read from the store themselves when a node stalls for the first time, as
    // happens on a machine that is as busy as this one.
    let by_node = |node: &ManagedProcess| {
        let metrics = ScrapedMetrics::scrape(node.ready_field("admin")).unwrap();
        metrics.sum("millpond_node_ufs_read_bytes_total", &[])
    };
    let by_nodes: f64 = cluster.nodes().iter().map(by_node).sum();
    assert!(by_nodes > 0.8 * tree.bytes() as f64, "{by_nodes}");
    assert!(
        by_nodes as u64 <= tree.bytes(),
        "{by_nodes}: {:?}",
        twice(&s3)
    );
    assert!(fetched >= tree.bytes());
    assert!(ratio <= 1.1, "{:?}", twice(&s3));
    cluster.shutdown().unwrap();
    s3.shutdown().await;
}

/// Returns ranges that were fetched more than once, for the message.
fn twice(s3: &S3Fixture) -> Vec<(String, u64, u64, usize)> {
    let mut counts = BTreeMap::new();
    for fetch in s3.fetches() {
        *counts
            .entry((fetch.key, fetch.range.start, fetch.range.end))
            .or_insert(0) += 1;
    }
    let repeated = counts.into_iter().filter(|(_, count)| *count > 1);
    repeated
        .map(|((key, start, end), count)| (key, start, end, count))
        .take(20)
        .collect()
}
