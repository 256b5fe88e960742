//! Loading files into the nodes.

use millpond_proto::ErrorKind;

use super::node::{BLOCK, Cluster, Manner};
use super::*;
use crate::{ClientError, LoadSummary};

const SIZE: u64 = 10 * BLOCK + 7;

async fn cluster(nodes: u64) -> (Cluster, Arc<MemoryStore>) {
    let (store, uri) = fresh_store();
    store.put("f", pattern(3, SIZE));
    (Cluster::start(nodes, &uri).await, store)
}

#[tokio::test(start_paused = true)]
async fn loaded_blocks_are_at_their_owners_and_not_in_this_client() {
    let (cluster, _) = cluster(2).await;
    let loaded = cluster.fs.load("/data/f", |_| {}).await.unwrap();
    let all = LoadSummary {
        bytes: SIZE,
        blocks: 11,
        filled: 11,
        not_kept: 0,
    };
    assert_eq!(loaded, all);
    assert_eq!(cluster.fs.services.data.memory.live_bytes(), 0);
    for block in cluster
        .fs
        .reading()
        .locate("/data/f", 0..11)
        .await
        .unwrap()
        .blocks
    {
        let first = &block.owners[0];
        let holders: Vec<_> = block.cached.iter().map(|it| &it.node).collect();
        assert_eq!(holders, [first], "{}", block.index);
    }
    let again = cluster.fs.load("/data/f", |_| {}).await.unwrap();
    assert_eq!(again, LoadSummary { filled: 0, ..all });
}

#[tokio::test(start_paused = true)]
async fn a_load_avoids_a_dead_owner_and_returns_the_error_of_a_failing_one() {
    let (mut cluster, _) = cluster(2).await;
    cluster.nodes[0].kill().await;
    let loaded = cluster.fs.load("/data/f", |_| {}).await.unwrap();
    assert_eq!((loaded.blocks, loaded.not_kept), (11, 0));

    cluster.nodes[1].behave(Manner::Fails(ErrorKind::Denied));
    let denied = cluster.fs.load("/data/f", |_| {}).await.unwrap_err();
    assert_eq!(denied.kind(), ErrorKind::Denied);
}

#[tokio::test(start_paused = true)]
async fn a_file_that_was_replaced_is_stale() {
    let (store, uri) = fresh_store();
    store.put("f", pattern(3, SIZE));
    let cluster = Cluster::start_with(1, &uri, false, &[("metadata", "immutable")], small()).await;
    wait_for("a lease", || cluster.fs.hears_changes()).await;
    cluster.fs.stat("/data/f").await.unwrap();
    store.put("f", pattern(4, SIZE));
    let error = cluster.fs.load("/data/f", |_| {}).await.unwrap_err();
    assert!(matches!(error, ClientError::Stale { .. }), "{error}");
}

#[tokio::test]
async fn nothing_can_be_loaded_without_nodes() {
    let (store, uri) = fresh_store();
    store.put("f", pattern(3, SIZE));
    let fs = standalone(&uri, small()).await;
    let error = fs.load("/f", |_| {}).await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Unavailable);
    assert!(error.to_string().contains("no cache node"), "{error}");
}
