//! Mounts and nodes that are added and removed while clients run.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;

use millpond_s3_fixture::S3Fixture;
use millpond_test_cluster::{ClusterSpec, ScrapedMetrics, UniformCluster, http_get, wait_until};

use crate::cli::support::exposition;
use crate::cli::support::mount_fixture::can_mount;
use crate::cli::support::mounted_cluster::{MountedCluster, without_hedges};
use crate::cli::support::readers::{Readers, read_all};
use crate::cli::support::tree::Tree;

const SEEN_WITHIN: Duration = Duration::from_secs(20);

/// Size of each file in bytes.
const SIZE: u64 = 3 << 20;

const PREFETCH: [&str; 3] = ["fs", "prefetch", "/data"];

/// Starts a store with `files` files in the bucket `lake`.
async fn lake(files: u64) -> S3Fixture {
    let s3 = S3Fixture::start().await;
    Tree::uniform(files, SIZE).put(&s3, "lake", "");
    s3
}

/// Makes the nodes fetch all `files` files. Returns the number of bytes that the store has sent by then.
fn fill(cluster: &mut UniformCluster, s3: &S3Fixture, files: u64) -> u64 {
    cluster
        .add_ufs("/data", "s3://lake", &without_hedges(s3))
        .unwrap();
    // A node has read from the store to check it.
    let before = s3.counters().get_bytes;
    cluster.command_output(&PREFETCH).unwrap();
    let once = s3.counters().get_bytes;
    assert_eq!(once - before, files * SIZE);
    once
}

fn read(path: &Path) -> Option<String> {
    std::fs::read_to_string(path).ok()
}

#[test]
fn mounts_appear_nest_and_disappear_in_a_running_client() {
    if !can_mount() {
        return;
    }
    let source = tempfile::tempdir().unwrap();
    for name in ["root", "outer", "inner"] {
        std::fs::create_dir(source.path().join(name)).unwrap();
        std::fs::write(source.path().join(name).join("file"), name).unwrap();
    }
    let mut cluster = UniformCluster::start(ClusterSpec::with_nodes(1)).unwrap();
    // Nothing expires, so the kernel has to be told of each new table.
    let mount = cluster.add_mount(&["--metadata", "immutable"]).unwrap();
    let root = cluster.mount(mount).path().to_owned();
    let uri = |name: &str| format!("file://{}/{name}", source.path().display());
    let seen = |path: &str, text: Option<&str>| {
        let file = root.join(path);
        wait_until(SEEN_WITHIN, || {
            file.exists() == text.is_some() && read(&file).as_deref() == text
        })
        .unwrap_or_else(|_| panic!("{path} is {:?}, not {text:?}", read(&root.join(path))));
    };
    let none = BTreeMap::new();

    cluster.add_ufs("/a/b", &uri("outer"), &none).unwrap();
    seen("a/b/file", Some("outer"));
    cluster.add_ufs("/a/b/c", &uri("inner"), &none).unwrap();
    seen("a/b/c/file", Some("inner"));
    cluster.add_ufs("/", &uri("root"), &none).unwrap();
    seen("file", Some("root"));
    seen("a/b/file", Some("outer"));
    let listed = cluster
        .command_output(&["mounts", "ls", "-o", "json"])
        .unwrap();
    assert!(
        listed.contains("/a/b/c") && listed.contains("inner"),
        "{listed}"
    );

    cluster.command_output(&["mounts", "rm", "/a/b"]).unwrap();
    seen("a/b/file", None);
    seen("a/b/c/file", Some("inner"));
    cluster.command_output(&["mounts", "rm", "/a/b/c"]).unwrap();
    seen("a/b/c/file", None);
    seen("file", Some("root"));
    cluster.shutdown().unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long"]
async fn nodes_join_and_leave_under_readers() {
    if !can_mount() {
        return;
    }
    let s3 = S3Fixture::start().await;
    let tree = Tree::uniform(4, 6 << 20);
    tree.put(&s3, "lake", "");
    let flags = ["--memory-limit", "48MiB"];
    let spec = ClusterSpec::with_nodes(1);
    let mounted = MountedCluster::start(spec, "s3://lake", &without_hedges(&s3), &flags);
    let (mut cluster, root) = (mounted.cluster, mounted.data);
    read_all(&root, &tree);
    let readers = Readers::start(&root, &tree, 2);
    readers.expect_reads(50, "one node");
    cluster.add_node().unwrap();
    cluster.add_node().unwrap();
    cluster.wait_active_nodes(3, SEEN_WITHIN).unwrap();
    readers.expect_reads(100, "three nodes");
    cluster
        .node(0)
        .stop_if_running(Duration::from_secs(20))
        .unwrap();
    cluster.wait_active_nodes(2, SEEN_WITHIN).unwrap();
    readers.expect_reads(100, "the first has left");
    readers.stop();
    cluster.shutdown().unwrap();
    s3.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn what_a_cordoned_node_holds_moves_to_the_new_owners_without_the_store() {
    let s3 = lake(8).await;
    let spec = ClusterSpec::with_nodes(2);
    let mut cluster = UniformCluster::start(spec).unwrap();
    let once = fill(&mut cluster, &s3, 8);

    let cordoned = cluster
        .command_output(&["node", "cordon", "node-1"])
        .unwrap();
    assert!(cordoned.contains("cordoned"), "{cordoned}");
    cluster.wait_active_nodes(1, SEEN_WITHIN).unwrap();
    // A prefetch requests each block from its owner.
    cluster.command_output(&PREFETCH).unwrap();
    assert_eq!(s3.counters().get_bytes, once, "the store was asked again");

    // The first node is no longer needed: the other has all of its blocks.
    let stays = cluster.command_output(&["node", "rm", "node-1"]);
    assert!(format!("{:#}", stays.unwrap_err()).contains("stop it first"));
    let held = cluster
        .command_output(&["node", "ls", "-o", "json"])
        .unwrap();
    let held: serde_json::Value = serde_json::from_str(&held).unwrap();
    let first = if held[0]["node"] == "node-1" { 0 } else { 1 };
    let addr = held[first]["addr"].as_str().unwrap().to_owned();
    let leaving = (0..2).find(|index| addr == cluster.node(*index).ready_field("listen"));
    let leaving = cluster.node(leaving.unwrap());
    leaving.stop_if_running(Duration::from_secs(20)).unwrap();
    cluster.command_output(&PREFETCH).unwrap();
    assert_eq!(s3.counters().get_bytes, once, "not all was at the other");
    let left = cluster.command_output(&["node", "rm", "1"]).unwrap();
    assert!(!left.contains("node-1"), "{left}");
    cluster.shutdown().unwrap();
    s3.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_file_in_the_data_directory_makes_the_next_stop_a_drain() {
    let s3 = lake(16).await;
    let mut cluster = UniformCluster::start(ClusterSpec::with_nodes(2)).unwrap();
    let once = fill(&mut cluster, &s3, 16);
    let marker = cluster.node_dir(0).join("drain-on-exit");
    std::fs::write(&marker, "").unwrap();
    cluster.node(0).stop_if_running(SEEN_WITHIN).unwrap();
    cluster.wait_active_nodes(1, SEEN_WITHIN).unwrap();
    cluster.command_output(&PREFETCH).unwrap();
    assert_eq!(s3.counters().get_bytes, once, "the store was asked again");
    assert!(!marker.exists(), "a later restart would drain too");
    cluster.shutdown().unwrap();
    s3.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_that_drains_or_is_told_to_stop_leaves_all_it_held_to_the_others() {
    let s3 = lake(16).await;
    let spec = ClusterSpec::with_nodes(1);
    let mut cluster = UniformCluster::start(spec).unwrap();
    let coordinator = cluster.coordinator_addr().to_owned();
    let polite = ["--drain-on-exit"];
    cluster.add_node_with(&coordinator, &polite).unwrap();
    cluster.add_node().unwrap();
    cluster.wait_active_nodes(3, SEEN_WITHIN).unwrap();
    let once = fill(&mut cluster, &s3, 16);

    let drained = cluster
        .command_output(&["node", "drain", "node-1"])
        .unwrap();
    assert!(drained.contains("left"), "{drained}");
    let ended = cluster.node(0).wait_exit(SEEN_WITHIN).unwrap();
    assert!(ended.success(), "{}", cluster.node(0).log());
    cluster.node(1).stop_if_running(SEEN_WITHIN).unwrap();
    cluster.wait_active_nodes(1, SEEN_WITHIN).unwrap();

    // Only the third node is left. Before, it owned a third of the blocks.
    cluster.command_output(&PREFETCH).unwrap();
    assert_eq!(s3.counters().get_bytes, once, "the store was asked again");
    let metrics = ScrapedMetrics::scrape(&cluster.node_admins()[2]).unwrap();
    let taken_over = metrics.sum("millpond_node_put_blocks_total", &["outcome=\"kept\""]);
    assert!(taken_over > 0.0, "nothing was handed over");

    // A node that has drained stays out of the ring when it comes back.
    cluster.node(0).restart().unwrap();
    let nodes = cluster.command_output(&["node", "ls"]).unwrap();
    assert!(nodes.contains("cordoned"), "{nodes}");
    cluster.command_output(&["node", "uncordon", "1"]).unwrap();
    cluster.wait_active_nodes(2, SEEN_WITHIN).unwrap();
    cluster.shutdown().unwrap();
    s3.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_fourth_node_gets_its_share_of_a_warm_cluster_without_the_store() {
    let s3 = lake(16).await;
    let spec = ClusterSpec::with_nodes(3);
    let mut cluster = UniformCluster::start(spec).unwrap();
    let once = fill(&mut cluster, &s3, 16);

    let fourth = cluster.add_node().unwrap();
    cluster.wait_active_nodes(4, SEEN_WITHIN).unwrap();
    // A prefetch requests each block from its owner.
    cluster.command_output(&PREFETCH).unwrap();
    assert_eq!(s3.counters().get_bytes, once, "the store was asked again");
    let metrics = ScrapedMetrics::scrape(&cluster.node_admins()[fourth]).unwrap();
    let taken_over = metrics.sum("millpond_node_peer_read_bytes_total", &[])
        + metrics.sum("millpond_node_put_blocks_total", &["outcome=\"kept\""]);
    assert!(taken_over > 0.0, "the fourth node owns nothing");
    cluster.shutdown().unwrap();
    s3.shutdown().await;
}

#[test]
fn every_process_tells_its_health_and_metrics() {
    if !can_mount() {
        return;
    }
    let mut cluster = UniformCluster::start(ClusterSpec::with_nodes(1)).unwrap();
    // The metrics distinguish the sources of bytes, so a series exists only after a read.
    let source = cluster.dir().join("source");
    std::fs::create_dir(&source).unwrap();
    std::fs::write(source.join("file"), "content").unwrap();
    let uri = format!("file://{}", source.display());
    cluster.add_ufs("/data", &uri, &BTreeMap::new()).unwrap();
    let mount = cluster.add_mount(&[]).unwrap();
    let file = cluster.mount(mount).path().join("data/file");
    assert_eq!(read(&file).as_deref(), Some("content"));
    let endpoints = [
        (
            "millpond_coordinator_",
            cluster.coordinator().ready_field("admin").to_owned(),
        ),
        (
            "millpond_node_",
            cluster.node(0).ready_field("admin").to_owned(),
        ),
        (
            "millpond_client_",
            cluster
                .mount(mount)
                .process()
                .ready_field("admin")
                .to_owned(),
        ),
        (
            "millpond_fuse_",
            cluster
                .mount(mount)
                .process()
                .ready_field("admin")
                .to_owned(),
        ),
    ];
    for (prefix, admin) in endpoints {
        assert_eq!(http_get(&admin, "/healthz").unwrap().0, 200, "{prefix}");
        wait_until(SEEN_WITHIN, || {
            http_get(&admin, "/readyz").is_ok_and(|reply| reply.0 == 200)
        })
        .unwrap_or_else(|_| panic!("{prefix}: {:?}", http_get(&admin, "/readyz")));
        let metrics = ScrapedMetrics::scrape(&admin).unwrap();
        let ours = metrics.names().iter().any(|name| name.starts_with(prefix));
        assert!(ours, "{prefix}: {:?}", metrics.names());
        let text = http_get(&admin, "/metrics").unwrap().1;
        assert_eq!(exposition::mistakes(&text), [""; 0], "{prefix}");
    }
    cluster.shutdown().unwrap();
}
