//! Tests of a node and a client on the same host, which use the Unix socket.

use std::os::unix::fs::FileExt as _;
use std::time::{Duration, Instant};

use millpond_net::block_client::{BlockClientConfig, BlockPart, Transport};
use millpond_net::metrics::DataTransport;
use millpond_proto::wire::frame::Tier;

use super::one_node::{BLOCK, OneNode, content, id};

/// Starts a node with tiers of these sizes, and a client that uses its socket.
async fn start(memory: u64, disk: u64) -> OneNode {
    let config = BlockClientConfig {
        local: true,
        ..BlockClientConfig::default()
    };
    OneNode::start(memory, disk, config).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn blocks_on_disk_are_sent_as_files_and_blocks_in_memory_as_bytes() {
    let node = start(16 << 20, 64 << 20).await;
    node.insert(0).await;
    assert_eq!(
        node.peek_until(0, DataTransport::Descriptor).await,
        Tier::Disk
    );
    for offset in (0..BLOCK as u32 - 5000).step_by(33_333) {
        assert!(node.peek(0, offset, 5000).await.is_ok());
    }
    assert!(node.peek(1, 0, 10).await.is_err(), "it is not here");
    // The range ends after the block.
    assert!(node.peek(0, BLOCK as u32 - 5, 10).await.is_err());

    let node = start(16 << 20, 0).await;
    node.insert(0).await;
    assert_eq!(
        node.peek_until(0, DataTransport::Socket).await,
        Tier::Memory
    );
    node.server.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_client_reads_a_removed_block_until_it_closes_the_file() {
    let node = start(0, 4 << 20).await;
    node.insert(0).await;
    node.peek_until(0, DataTransport::Descriptor).await;
    node.store.remove(&id(0)).await;
    assert!(!node.file(0).exists());
    // The client goes on reading through its open descriptor until it closes that.
    let deadline = Instant::now() + Duration::from_secs(60);
    while node.peek(0, 300_000, 200_000).await.is_ok() {
        assert!(
            Instant::now() < deadline,
            "the client never closes the file"
        );
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    assert_eq!(node.metrics.descriptors.get(), 0);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_file_that_a_client_finds_damaged_is_dropped_by_the_node() {
    let node = start(16 << 20, 64 << 20).await;
    node.insert(0).await;
    node.peek_until(0, DataTransport::Descriptor).await;
    let file = std::fs::File::options()
        .write(true)
        .open(node.file(0))
        .unwrap();
    file.write_all_at(b"rotten", 400_000).unwrap();
    let deadline = Instant::now() + Duration::from_secs(60);
    while node.store.stats().corrupt == 0 {
        assert!(Instant::now() < deadline, "the node never drops the file");
        // The answer comes from memory, because the file is damaged.
        assert!(node.peek(0, 390_000, 100_000).await.is_ok());
    }
    assert_eq!(node.store.stats().disk_blocks, 0);
    assert!(node.metrics.corrupt_pages.get() > 0);
    assert!(node.peek(0, 0, BLOCK as u32).await.is_ok());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_sealed_block_is_mapped_and_then_still_read_from_other_hosts() {
    let node = start(0, 64 << 20).await;
    node.insert(0).await;
    // The client then has the sealed file open.
    node.peek_until(0, DataTransport::Descriptor).await;
    assert!(
        !std::fs::read(node.file(0))
            .unwrap()
            .starts_with(&content(0))
    );
    let part = BlockPart {
        peer: node.peer.clone(),
        block: id(0),
        range: 5..BLOCK as u32,
    };
    let deadline = Instant::now() + Duration::from_secs(60);
    let mapped = node
        .client
        .map_local(&[part], deadline.into())
        .await
        .unwrap();
    assert!(*mapped.as_ref() == content(0)[5..]);
    for transport in [Transport::Tcp, Transport::Quic] {
        let config = BlockClientConfig {
            transport,
            ..BlockClientConfig::default()
        };
        let other = OneNode::with_store(node.store.clone(), tempfile::tempdir().unwrap(), config);
        assert_eq!(other.peek(0, 0, BLOCK as u32).await.unwrap(), Tier::Disk);
    }
}
