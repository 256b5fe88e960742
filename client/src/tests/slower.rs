//! Reads through nodes that are slower than the UFS.

use millpond_proto::{ErrorKind, NodeId};

use super::node::{BLOCK, Cluster, Manner};
use super::*;
use crate::FileHandle;

const BLOCKS: u64 = 24;
const SIZE: u64 = BLOCKS * BLOCK;

/// More than twice the time of a request to the UFS in this process.
const SLOW: Manner = Manner::Slow(Duration::from_millis(150));

/// Starts a cluster whose mount has this `hedge_budget`.
async fn cluster(budget: &str) -> (Cluster, Vec<u8>) {
    let (store, uri) = fresh_store();
    let data = pattern(7, SIZE);
    store.put("f", data.clone());
    let options = [("hedge_budget", budget)];
    (
        Cluster::start_with(1, &uri, true, &options, small()).await,
        data,
    )
}

/// Reads all blocks in order through one handle, so that there is readahead. The local memory is emptied first.
async fn read_all(cluster: &Cluster, data: &[u8]) {
    cluster.fs.services.data.memory.clear();
    let file = cluster.fs.open("/data/f").await.unwrap();
    for block in 0..BLOCKS {
        read(&file, block, data).await;
    }
}

/// Reads all blocks backwards through a new handle each, so that there is one request at a time.
async fn read_one_by_one(cluster: &Cluster, data: &[u8]) {
    cluster.fs.services.data.memory.clear();
    for block in (0..BLOCKS).rev() {
        let file = cluster.fs.open("/data/f").await.unwrap();
        read(&file, block, data).await;
    }
}

async fn read(file: &FileHandle, block: u64, data: &[u8]) {
    let got = file.read(block * BLOCK, BLOCK as u32).await.unwrap();
    let wanted = &data[(block * BLOCK) as usize..][..BLOCK as usize];
    assert!(got == wanted, "block {block}");
}

/// Returns the number of reads that bypassed a slow node.
fn bypasses(cluster: &Cluster) -> u64 {
    cluster.metric("millpond_client_fallbacks_total{reason=\"slower\"}")
}

#[tokio::test(start_paused = true)]
async fn a_node_slower_than_the_store_is_bypassed_until_it_is_faster() {
    let (cluster, data) = cluster("unlimited").await;
    read_all(&cluster, &data).await;
    assert_eq!(cluster.fs.ufs_bytes(), 0, "the node reads the store");

    cluster.nodes[0].behave(SLOW);
    for _ in 0..20 {
        read_one_by_one(&cluster, &data).await;
        if bypasses(&cluster) > 0 {
            break;
        }
    }
    assert!(bypasses(&cluster) > 0, "the node was never bypassed");
    assert_eq!(cluster.fs.stats().gone_round, [NodeId(1)]);
    assert_eq!(cluster.metric("millpond_client_nodes_gone_round"), 1);
    let (asked, from_ufs) = (cluster.node_reads(), cluster.fs.ufs_bytes());
    read_one_by_one(&cluster, &data).await;
    assert!(cluster.fs.ufs_bytes() >= from_ufs + SIZE / 2);
    assert!(
        cluster.node_reads() <= asked + BLOCKS / 8,
        "the node is still asked"
    );

    cluster.nodes[0].behave(Manner::Good);
    for _ in 0..200 {
        read_one_by_one(&cluster, &data).await;
        if cluster.fs.stats().gone_round.is_empty() {
            assert_eq!(cluster.metric("millpond_client_nodes_gone_round"), 0);
            let from_ufs = cluster.fs.ufs_bytes();
            read_all(&cluster, &data).await;
            assert_eq!(
                cluster.fs.ufs_bytes(),
                from_ufs,
                "the node does not serve again"
            );
            return;
        }
    }
    panic!("the bypass never ended");
}

#[tokio::test(start_paused = true)]
async fn a_bypass_ends_although_the_reads_of_a_stream_queue_at_the_node() {
    let (cluster, data) = cluster("5%").await;
    cluster.nodes[0].behave(SLOW);
    while cluster.fs.stats().gone_round.is_empty() {
        read_one_by_one(&cluster, &data).await;
    }
    // Too slow for a single read, but not for many at a time.
    cluster.nodes[0].behave(Manner::Slow(Duration::from_millis(40)));
    for _ in 0..10 {
        read_all(&cluster, &data).await;
    }
    assert_eq!(cluster.fs.stats().gone_round, []);
}

#[tokio::test(start_paused = true)]
async fn a_node_that_is_slow_because_it_fills_is_not_bypassed() {
    let (cluster, data) = cluster("unlimited").await;
    cluster.nodes[0].behave(SLOW);
    read_all(&cluster, &data).await;
    assert_eq!(cluster.node_reads(), BLOCKS);
    assert_eq!(cluster.fs.ufs_bytes(), 0);
    let sampled = cluster.metric("millpond_client_fallbacks_total{reason=\"sampled\"}");
    assert_eq!((sampled, bypasses(&cluster)), (0, 0));
}

#[tokio::test(start_paused = true)]
async fn a_bypassed_node_serves_blocks_that_the_store_has_lost() {
    let (store, uri) = fresh_store();
    let data = pattern(7, SIZE);
    store.put("f", data.clone());
    let options = [("hedge_budget", "unlimited")];
    let cluster = Cluster::start_with(1, &uri, true, &options, small()).await;
    read_all(&cluster, &data).await;
    cluster.nodes[0].behave(SLOW);
    while bypasses(&cluster) == 0 {
        read_one_by_one(&cluster, &data).await;
    }
    let file = cluster.fs.open("/data/f").await.unwrap();
    cluster.nodes[0].serve_bytes(&data);
    store.put("f", pattern(8, SIZE));
    cluster.fs.services.data.memory.clear();
    for block in 0..BLOCKS {
        // Only the node still has the version that was opened.
        read(&file, block, &data).await;
    }
}

#[tokio::test(start_paused = true)]
async fn without_a_budget_a_slow_node_is_waited_for() {
    let (cluster, data) = cluster("none").await;
    read_all(&cluster, &data).await;
    cluster.nodes[0].behave(SLOW);
    read_one_by_one(&cluster, &data).await;
    assert_eq!(cluster.fs.ufs_bytes(), 0);
}

#[tokio::test(start_paused = true)]
async fn a_stalled_node_that_has_come_back_before_is_waited_for() {
    let (cluster, data) = cluster("none").await;
    let file = cluster.fs.open("/data/f").await.unwrap();
    read(&file, 20, &data).await;
    let frozen = cluster.nodes[0].freeze();
    read(&file, 10, &data).await;
    drop(frozen);
    let hung = "millpond_client_fallbacks_total{reason=\"hung\"}";
    assert_eq!(
        cluster.metric(hung),
        1,
        "nobody knows yet that it comes back"
    );
    let health = cluster.nodes[0].health(&cluster.fs);
    wait_for("its answer, without any read", || !health.is_suspect()).await;

    let (before, frozen) = (cluster.metric(hung), cluster.nodes[0].freeze());
    let thaw = async {
        // Longer than a silent connection lasts if the port refuses.
        tokio::time::sleep(Duration::from_millis(1300)).await;
        drop(frozen);
    };
    tokio::join!(read(&file, 15, &data), thaw);
    assert_eq!(cluster.metric(hung), before);
}

#[tokio::test(start_paused = true)]
async fn a_busy_node_that_delivers_is_asked_again() {
    let (cluster, data) = cluster("none").await;
    read_all(&cluster, &data).await;
    cluster.fs.services.data.memory.clear();
    cluster.nodes[0].behave(Manner::Fails(ErrorKind::Busy));
    let file = cluster.fs.open("/data/f").await.unwrap();
    let relieve = async {
        while cluster.metric("millpond_client_fallbacks_total{reason=\"busy\"}") == 0 {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
        cluster.nodes[0].behave(Manner::Good);
    };
    tokio::join!(read(&file, 9, &data), relieve);
    assert_eq!(cluster.fs.ufs_bytes(), 0);
}
