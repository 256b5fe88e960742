//! Tests of reads over TCP, for which a node sends the files of its blocks.

use std::os::unix::fs::FileExt as _;

use millpond_net::block_client::{BlockClientConfig, Transport};
use millpond_net::metrics::DataTransport;
use millpond_net::tcp::Encryption;
use millpond_proto::ErrorKind;
use millpond_proto::wire::frame::Tier;

use super::one_node::{BLOCK, OneNode, id};

/// Starts a node with tiers of these sizes, and a client that reads from it over TCP.
async fn start(memory: u64, disk: u64, encryption: Encryption) -> OneNode {
    let config = BlockClientConfig {
        transport: Transport::Tcp,
        encryption,
        ..BlockClientConfig::default()
    };
    OneNode::start(memory, disk, config).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn whole_pages_come_from_the_file_and_small_ranges_from_memory() {
    let node = start(16 << 20, 64 << 20, Encryption::Off).await;
    let whole = BLOCK as u32;
    // After such a reader, blocks are written through the page cache.
    let missing = node.peek(0, 0, whole).await.unwrap_err();
    assert_eq!(missing.kind(), ErrorKind::NotFound);
    node.insert(0).await;
    for (offset, len, tier) in [
        (0, whole, Tier::Disk),
        (65_536, whole - 65_536, Tier::Disk),
        (65_536, 65_536, Tier::Memory),
        (1, whole - 1, Tier::Memory),
        (0, whole - 1, Tier::Memory),
    ] {
        let from = node.peek(0, offset, len).await.unwrap();
        assert_eq!(from, tier, "{offset}+{len}");
    }
    assert_eq!(
        node.bytes(DataTransport::TcpClear),
        u64::from(4 * whole - 2)
    );
    node.server.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_file_that_a_client_finds_damaged_is_dropped_by_the_node() {
    damage_files(start(0, 64 << 20, Encryption::Off).await).await;
    damage_files(start(0, 64 << 20, Encryption::On).await).await;
    let over_quic = BlockClientConfig {
        transport: Transport::Quic,
        ..BlockClientConfig::default()
    };
    damage_files(OneNode::start(0, 64 << 20, over_quic).await).await;
}

async fn damage_files(node: OneNode) {
    for index in 0..2 {
        node.insert(index).await;
        // The node then has the file open.
        assert_eq!(node.peek(index, 0, BLOCK as u32).await.unwrap(), Tier::Disk);
    }
    let mut options = std::fs::File::options();
    options.write(true);
    let file = options.open(node.file(0)).unwrap();
    file.write_all_at(b"rotten", 400_000).unwrap();
    // No other source has the block, so the client gets an error and never wrong bytes.
    let missing = node.peek(0, 0, BLOCK as u32).await.unwrap_err();
    assert_eq!(missing.kind(), ErrorKind::NotFound, "{missing}");
    // The damage is the disk's, and not the network's.
    assert_eq!(node.metrics.corrupt_pages.get(), 0);
    assert_eq!(node.store.stats().corrupt, 1);
    assert!(!node.store.list().await.contains(&id(0)));
    // A file that is too short is found by the node itself.
    options
        .open(node.file(1))
        .unwrap()
        .set_len(700_000)
        .unwrap();
    let missing = node.peek(1, 0, BLOCK as u32).await.unwrap_err();
    assert_eq!(missing.kind(), ErrorKind::NotFound, "{missing}");
    assert_eq!(node.metrics.corrupt_pages.get(), 0);
    assert_eq!(node.store.stats().disk_blocks, 0);
}
