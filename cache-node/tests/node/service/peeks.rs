//! Peeks, and the blocks that they have a node fill.

use super::*;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn peeks_probes_and_stats_read_nothing_from_the_ufs() {
    let world = World::new(3).await;
    let node = world.node(1).await;
    world.join_all(2, &[&node]);
    // Peeks and probes never fill a block.
    assert_eq!(
        world.error_of(&node, &world.request(NodeOp::Peek, 0)).await,
        ErrorKind::NotFound
    );
    let probe = NodeRequest {
        len: 0,
        ..world.request(NodeOp::Probe, 0)
    };
    assert_eq!(world.ask(&node, &probe).await.unwrap().0, Tier::None);
    assert_eq!(node.metrics.ufs_reads.get(), 0);

    assert_eq!(world.read(&node, 0).await.unwrap(), Tier::Ufs);
    assert_eq!(world.ask(&node, &probe).await.unwrap().0, Tier::Memory);
    let part = NodeRequest {
        offset: 100,
        len: 1000,
        ..world.request(NodeOp::Peek, 0)
    };
    let (tier, bytes) = world.ask(&node, &part).await.unwrap();
    assert_eq!((tier, &bytes[..]), (Tier::Memory, &world.data[100..1100]));

    let deadline = Instant::now() + Duration::from_secs(30);
    let stats = world
        .client
        .stats(&node.peer(), deadline.into())
        .await
        .unwrap();
    assert_eq!((stats.ufs_reads, stats.ufs_bytes), (1, BLOCK));
    assert_eq!(stats.memory_blocks, 1);
    node.server.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn peeks_fill_no_block_that_a_disk_full_of_held_ones_would_refuse() {
    let world = World::with_options(80, &[("cache_profile", "dataset")]).await;
    let dir = tempfile::tempdir().unwrap();
    let tiers = StoreConfig::new(0, Some((dir.path().to_owned(), 32 * BLOCK)), None);
    let node = Node::start(&world.ca, 1, &world.mounts, tiers).await;
    world.join_all(2, &[&node]);
    for index in 0..40 {
        world.read(&node, index).await.unwrap();
        node.wait_for_fills().await;
        node.store.flush().await;
    }
    for (index, offset) in (40..80).flat_map(|index| [100, 300, 500].map(|at| (index, at))) {
        let peek = NodeRequest {
            offset,
            len: 10,
            ..world.request(NodeOp::Peek, index)
        };
        assert_eq!(world.error_of(&node, &peek).await, ErrorKind::NotFound);
    }
    assert_eq!(node.metrics.ufs_reads.get(), 40);
    node.server.shutdown().await;
}
