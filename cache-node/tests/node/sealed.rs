//! Tests of sealed pages on their way over TCP, with somebody between the node and its client.

use std::sync::Arc;

use millpond_net::NetError;
use millpond_net::block_client::{BlockClientConfig, Transport};
use millpond_proto::checksum::PAGE_SIZE;
use parking_lot::Mutex;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::net::{TcpListener, TcpStream};
use tokio_util::task::TaskTracker;

use super::one_node::{BLOCK, OneNode, content};

const PAGE: usize = PAGE_SIZE as usize;

/// A forwarder that looks for the pages of one block's file in what the node sends.
#[derive(Default)]
struct Middle {
    /// The pages as they lie on the node's disk.
    pages: Vec<u8>,
    /// The bytes that the client gets in their place.
    replacement: Vec<u8>,
    /// All bytes that the node has sent.
    seen: Vec<u8>,
}

/// Forwards the node's bytes: a record of TLS at a time, or all pages if they come instead.
async fn forward(
    mut node: OwnedReadHalf,
    mut client: OwnedWriteHalf,
    middle: &Mutex<Middle>,
) -> std::io::Result<()> {
    loop {
        let mut bytes = vec![0; 5];
        node.read_exact(&mut bytes).await?;
        let are_pages = middle.lock().pages.starts_with(&bytes);
        let record_len = 5 + usize::from(u16::from_be_bytes([bytes[3], bytes[4]]));
        bytes.resize(if are_pages { BLOCK } else { record_len }, 0);
        node.read_exact(&mut bytes[5..]).await?;
        middle.lock().seen.extend(&bytes);
        if are_pages {
            bytes.clone_from(&middle.lock().replacement);
        }
        client.write_all(&bytes).await?;
    }
}

/// Starts a node with two blocks on its disk, whose client reads through a forwarder.
async fn start() -> (OneNode, Arc<Mutex<Middle>>) {
    let config = BlockClientConfig {
        transport: Transport::Tcp,
        ..BlockClientConfig::default()
    };
    let mut node = OneNode::start(0, 64 << 20, config).await;
    node.insert(0).await;
    node.insert(1).await;
    let middle = Arc::new(Mutex::new(Middle {
        pages: pages_of(&node, 0),
        replacement: pages_of(&node, 0),
        seen: Vec::new(),
    }));
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let own_addr = listener.local_addr().unwrap().to_string();
    let target = std::mem::replace(&mut node.peer.addr, own_addr);
    let shared = Arc::clone(&middle);
    TaskTracker::new().spawn(async move {
        while let Ok((client, _)) = listener.accept().await {
            let (mut from_client, to_client) = client.into_split();
            let (from_node, mut to_node) = TcpStream::connect(&target).await.unwrap().into_split();
            let middle = Arc::clone(&shared);
            TaskTracker::new().spawn(async move {
                let requests = tokio::io::copy(&mut from_client, &mut to_node);
                tokio::try_join!(requests, forward(from_node, to_client, &middle))
            });
        }
    });
    (node, middle)
}

fn pages_of(node: &OneNode, index: u64) -> Vec<u8> {
    std::fs::read(node.file(index)).unwrap()[..BLOCK].to_vec()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn pages_travel_as_they_lie_on_the_disk_and_nothing_opens_them() {
    let (node, middle) = start().await;
    node.peek(0, 0, BLOCK as u32).await.unwrap();
    let file = std::fs::read(node.file(0)).unwrap();
    let seen = std::mem::take(&mut middle.lock().seen);
    let saw = |bytes: &[u8]| seen.windows(bytes.len()).any(|window| window == bytes);
    assert!(seen.ends_with(&file[..BLOCK]));
    assert!(!saw(&content(0)[1000..1032]), "the content");
    assert!(!saw(&file[BLOCK..][..16]), "a tag");
    assert!(!saw(&file[file.len() - 32..]), "the salt");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_changed_swapped_or_replayed_page_is_refused() {
    let (node, middle) = start().await;
    let earlier = pages_of(&node, 0);
    // The same bytes are stored again, in a new file.
    node.store.remove(&super::one_node::id(0)).await;
    node.insert(0).await;
    let pages = pages_of(&node, 0);
    middle.lock().pages.clone_from(&pages);
    let mut changed = pages[3 * PAGE..4 * PAGE].to_vec();
    changed[777] ^= 1;
    for (what, page) in [
        ("changed", &changed[..]),
        ("from another place", &pages[4 * PAGE..5 * PAGE]),
        ("of another block", &pages_of(&node, 1)[3 * PAGE..4 * PAGE]),
        ("of an earlier file", &earlier[3 * PAGE..4 * PAGE]),
    ] {
        middle.lock().replacement = [&pages[..3 * PAGE], page, &pages[4 * PAGE..]].concat();
        let error = node.peek(0, 0, BLOCK as u32).await.unwrap_err();
        assert!(
            matches!(error, NetError::Corrupt { page: 3, .. }),
            "{what}: {error}"
        );
    }
    // The node has found its own copy sound.
    middle.lock().replacement = pages;
    node.peek(0, 0, BLOCK as u32).await.unwrap();
    assert_eq!(node.store.stats().corrupt, 0);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_damaged_file_is_dropped_although_memory_has_its_block() {
    let config = BlockClientConfig {
        transport: Transport::Tcp,
        ..BlockClientConfig::default()
    };
    let node = OneNode::start(16 << 20, 64 << 20, config).await;
    node.insert(0).await;
    // This also brings the file into the page cache, from where it is sent.
    let mut file = std::fs::read(node.file(0)).unwrap();
    file[70_000] ^= 1;
    std::fs::write(node.file(0), file).unwrap();
    node.peek(0, 0, BLOCK as u32).await.unwrap();
    let stats = node.store.stats();
    assert_eq!((stats.corrupt, stats.disk_blocks), (1, 0));
}
