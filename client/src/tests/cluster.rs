//! Reads through nodes that work, fail, freeze or die.

use millpond_proto::ErrorKind;
use millpond_proto::wire::frame::Tier;
use tokio::time::Instant;

use super::node::{BLOCK, Cluster, Manner, Node};
use super::*;
use crate::SourceBytes;

const SIZE: u64 = 24 * BLOCK + 7;

/// Starts a cluster with a file of [`SIZE`] bytes, and returns it with the bytes.
async fn cluster(nodes: u64) -> (Cluster, Vec<u8>) {
    let (store, uri) = fresh_store();
    let data = pattern(1, SIZE);
    store.put("f", data.clone());
    (Cluster::start(nodes, &uri).await, data)
}

async fn read_all(cluster: &Cluster, data: &[u8]) {
    let file = cluster.fs.open("/data/f").await.unwrap();
    for offset in (0..SIZE).step_by(BLOCK as usize) {
        let got = file.read(offset, BLOCK as u32).await.unwrap();
        let end = (offset + BLOCK).min(SIZE);
        assert!(got == data[offset as usize..end as usize], "at {offset}");
    }
}

/// Returns the two nodes in the order in which they are asked for the first block of the file.
async fn owners(cluster: &Cluster) -> (&Node, &Node) {
    let location = cluster.fs.reading().locate("/data/f", 0..1).await.unwrap();
    match cluster.nodes[0].id.to_string() == location.blocks[0].owners[0] {
        true => (&cluster.nodes[0], &cluster.nodes[1]),
        false => (&cluster.nodes[1], &cluster.nodes[0]),
    }
}

#[tokio::test(start_paused = true)]
async fn reads_through_nodes_are_counted_by_their_origin() {
    let (cluster, data) = cluster(3).await;
    read_all(&cluster, &data).await;
    assert_eq!(cluster.node_reads(), 25);
    assert!(cluster.nodes.iter().all(|node| node.reads() > 0));
    let from_ufs = SourceBytes {
        ufs: SIZE,
        ..SourceBytes::default()
    };
    assert_eq!(cluster.fs.sources(), from_ufs);
    assert_eq!(cluster.fs.ufs_bytes(), 0, "the client read the store");

    read_all(&cluster, &data).await;
    assert_eq!(
        cluster.fs.sources(),
        SourceBytes {
            memory: SIZE,
            ..from_ufs
        }
    );
    assert_eq!(
        cluster.metric("millpond_client_read_bytes_total{source=\"ufs\"}"),
        SIZE
    );
}

#[tokio::test(start_paused = true)]
async fn blocks_cached_by_nodes_count_as_read_from_peers() {
    let (cluster, data) = cluster(2).await;
    read_all(&cluster, &data).await;
    let location = cluster
        .fs
        .reading()
        .locate("/data/f", 0..100)
        .await
        .unwrap();
    assert_eq!(location.blocks.len(), 25);
    for block in &location.blocks {
        let cached = Vec::from_iter(block.cached.iter().map(|it| (&it.node, it.tier)));
        assert_eq!(cached, [(&block.owners[0], Tier::Memory)]);
        assert_eq!(block.owners.len(), 2);
        assert_eq!(block.here, Tier::Memory);
        assert!(block.silent.is_empty());
    }
    // Without the local tier, all blocks come from the nodes.
    cluster.fs.services.data.memory.clear();
    read_all(&cluster, &data).await;
    assert_eq!(cluster.fs.sources().peer, SIZE);
}

#[tokio::test(start_paused = true)]
async fn corrupt_data_is_read_again_from_the_next_source() {
    let (cluster, data) = cluster(3).await;
    cluster.nodes[0].behave(Manner::Corrupt);
    read_all(&cluster, &data).await;
    let bad = cluster.nodes[0].reads();
    assert!(bad > 0);
    let corrupt = cluster.metric("millpond_client_fallbacks_total{reason=\"corrupt\"}");
    // A node does not verify long ranges. So it is also asked for the damaged page, and then for the
    // range again. Only the last block is short.
    let last = cluster
        .fs
        .reading()
        .locate("/data/f", SIZE / BLOCK..SIZE / BLOCK + 1)
        .await
        .unwrap();
    let short = u64::from(last.blocks[0].owners[0] == cluster.nodes[0].id.to_string());
    assert_eq!(3 * (corrupt - short) + short, bad);
    assert_eq!(cluster.fs.ufs_bytes(), 0, "the client read the store");
}

#[tokio::test(start_paused = true)]
async fn an_error_of_a_node_does_not_fail_the_read() {
    for kind in ErrorKind::ALL {
        let (cluster, data) = cluster(1).await;
        cluster.nodes[0].behave(Manner::Fails(kind));
        read_all(&cluster, &data).await;
        assert_eq!(cluster.fs.ufs_bytes(), SIZE, "{kind}");
    }
}

#[tokio::test(start_paused = true)]
async fn reads_succeed_without_any_living_node() {
    let (mut cluster, data) = cluster(2).await;
    let file = cluster.fs.open("/data/f").await.unwrap();
    file.read(0, 10).await.unwrap();
    for node in &mut cluster.nodes {
        node.kill().await;
    }
    let started = Instant::now();
    read_all(&cluster, &data).await;
    assert!(cluster.fs.ufs_bytes() >= SIZE - 2 * BLOCK);
    let took = started.elapsed();
    assert!(took < Duration::from_secs(3), "{took:?}");
}

#[tokio::test(start_paused = true)]
async fn a_frozen_node_delays_one_read_by_less_than_a_second_and_is_then_avoided() {
    let (cluster, data) = cluster(1).await;
    let file = cluster.fs.open("/data/f").await.unwrap();
    file.read(0, 10).await.unwrap();
    let frozen = cluster.nodes[0].freeze();
    let started = Instant::now();
    let got = file.read(10 * BLOCK, 1000).await.unwrap();
    let first = started.elapsed();
    assert!(got == data[10 * BLOCK as usize..10 * BLOCK as usize + 1000]);
    assert!(first < Duration::from_secs(1), "stalled for {first:?}");

    let started = Instant::now();
    // In no pattern, so that nothing is read ahead.
    for block in [15, 22, 3, 19, 8] {
        file.read(block * BLOCK, 1000).await.unwrap();
    }
    let rest = started.elapsed();
    assert!(rest < Duration::from_millis(500), "five more took {rest:?}");
    // Each of the six reads avoided the node at most once.
    assert!(cluster.fs.services.cluster.metrics.hedges.get() <= 6);

    // The node is asked again when it answers.
    let before = cluster.nodes[0].reads();
    drop(frozen);
    cluster.fs.services.data.memory.clear();
    for _ in 0..100 {
        file.read(5 * BLOCK, 10).await.unwrap();
        cluster.fs.services.data.memory.clear();
        if cluster.nodes[0].reads() > before {
            return;
        }
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    panic!("the node was never asked again");
}

#[tokio::test(start_paused = true)]
async fn a_living_node_that_does_not_answer_is_joined_by_the_store() {
    let (cluster, data) = cluster(1).await;
    cluster.nodes[0].behave(Manner::Mute);
    let file = cluster.fs.open("/data/f").await.unwrap();
    let started = Instant::now();
    let got = file.read(0, 1000).await.unwrap();
    assert!(got == data[..1000]);
    assert!(
        started.elapsed() >= Duration::from_secs(2),
        "the store joined a living node too early"
    );
    let slow = cluster.metric("millpond_client_fallbacks_total{reason=\"slow\"}");
    assert_eq!(slow, 1);
}

#[tokio::test(start_paused = true)]
async fn a_node_that_answers_while_this_process_has_no_cpu_time_is_not_given_up() {
    let (store, uri) = fresh_store();
    store.put("first", "1");
    store.put("second", "2");
    let cluster = Cluster::start(1, &uri).await;
    let (first, second) = (
        cluster.fs.open("/data/first").await.unwrap(),
        cluster.fs.open("/data/second").await.unwrap(),
    );
    // Connects to the node.
    first.read(0, 1).await.unwrap();
    cluster.nodes[0].behave(Manner::Slow(Duration::from_millis(1500)));
    let starve = async {
        tokio::time::sleep(Duration::from_millis(100)).await;
        let frozen = cluster.nodes[0].freeze();
        // Meanwhile the node is probed. Its answer waits while this process stands still, for longer
        // than a probe may take.
        tokio::time::sleep(Duration::from_millis(250)).await;
        drop(frozen);
        tokio::time::advance(Duration::from_millis(600)).await;
    };
    let (read, ()) = tokio::join!(second.read(0, 1), starve);
    assert_eq!(read.unwrap(), "2");
    assert_eq!(cluster.fs.services.cluster.metrics.hedges.get(), 0);
    assert_eq!(cluster.fs.ufs_bytes(), 0);
}

#[tokio::test(start_paused = true)]
async fn a_suspected_node_that_responds_is_not_joined_by_the_store() {
    let (store, uri) = fresh_store();
    store.put("f", "1");
    let cluster = Cluster::start(1, &uri).await;
    let file = cluster.fs.open("/data/f").await.unwrap();
    let node = &cluster.nodes[0];
    // The node answers probes at once, and reads only after longer than a suspected node may take to respond.
    node.behave(Manner::Slow(Duration::from_millis(400)));
    node.health(&cluster.fs).suspect();
    assert_eq!(file.read(0, 1).await.unwrap(), "1");
    assert_eq!(cluster.fs.ufs_bytes(), 0);
    assert!(!node.health(&cluster.fs).is_suspect());
}

#[tokio::test(start_paused = true)]
async fn the_next_node_replaces_a_frozen_one_even_if_another_read_suspected_it_first() {
    let (store, uri) = fresh_store();
    store.put("f", "1");
    let cluster = Cluster::start(2, &uri).await;
    let file = cluster.fs.open("/data/f").await.unwrap();
    let (first, next) = owners(&cluster).await;
    let peers = cluster.fs.services.cluster.peers.as_ref().unwrap();
    let _frozen = first.freeze();
    let suspect = async {
        wait_for("the request", || peers.client.reads_in_flight(first.id) > 0).await;
        first.health(&cluster.fs).suspect();
    };
    let (read, ()) = tokio::join!(file.read(0, 1), suspect);
    assert_eq!(read.unwrap(), "1");
    assert!(next.reads() > 0, "the next node was not asked");
}

#[tokio::test(start_paused = true)]
async fn the_failure_of_a_node_that_was_already_replaced_does_not_call_the_store() {
    let (store, uri) = fresh_store();
    store.put("f", "1");
    let config = ClientConfig {
        silence: Duration::from_secs(20),
        ..small()
    };
    let cluster = Cluster::start_with(2, &uri, false, &[], config).await;
    let file = cluster.fs.open("/data/f").await.unwrap();
    let (first, next) = owners(&cluster).await;
    first.behave(Manner::Fails(ErrorKind::Unavailable));
    next.behave(Manner::Slow(Duration::from_secs(1)));
    let frozen = first.freeze();
    let thaw = async {
        wait_for("the next node's request", || next.reads() > 0).await;
        drop(frozen);
    };
    let (read, ()) = tokio::join!(file.read(0, 1), thaw);
    assert_eq!(read.unwrap(), "1");
    assert_eq!(cluster.fs.ufs_bytes(), 0, "the client read the store");
}

#[tokio::test(start_paused = true)]
async fn a_mount_without_nodes_is_read_directly() {
    let (store, uri) = fresh_store();
    let data = pattern(3, SIZE);
    store.put("f", data.clone());
    let cluster = Cluster::start(0, &uri).await;
    read_all(&cluster, &data).await;
    assert_eq!(cluster.fs.ufs_bytes(), SIZE);
    let error = cluster
        .fs
        .data()
        .node_stats(millpond_proto::NodeId(1))
        .await
        .unwrap_err();
    assert_eq!(error.kind(), ErrorKind::NotFound);
}

#[tokio::test(start_paused = true)]
async fn a_replaced_object_is_stale_when_it_is_read_through_nodes() {
    let (store, uri) = fresh_store();
    let old = pattern(3, SIZE);
    store.put("f", old.clone());
    let cluster = Cluster::start(2, &uri).await;
    let file = cluster.fs.open("/data/f").await.unwrap();
    assert!(file.read(0, 100).await.unwrap() == old[..100]);
    store.put("f", pattern(4, SIZE));
    let error = file.read(9 * BLOCK, 100).await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Stale);
    // The second read in a row belongs to a stream, for which the node itself asks the UFS.
    let error = file.read(9 * BLOCK + 100, 100).await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Stale);
    let refused = cluster.metric("millpond_client_fallbacks_total{reason=\"refused\"}");
    assert!(refused > 0, "no node asked the UFS");
}
