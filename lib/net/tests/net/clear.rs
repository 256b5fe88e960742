//! Tests reads without encryption over TCP, and that nothing else is ever sent so.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use millpond_net::block_client::{BlockClientConfig, PeerAddr, Transport};
use millpond_net::ca::ClusterCa;
use millpond_net::metrics::DataTransport;
use millpond_net::tcp::Encryption;
use millpond_proto::ErrorKind;
use millpond_proto::wire::frame::{NodeOp, NodeRequest, Tier};
use parking_lot::Mutex;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};
use tokio_util::task::TaskTracker;

use super::support::{
    Behaviour, FileState, NODE, Node, TestClient, ca, content, deadline_in, eventually, read,
};

const LEN: u32 = 4 << 20;

const INTACT: Behaviour = Behaviour::File(FileState::Intact);

/// Returns the settings of a client that uses TCP and wants this encryption.
fn over_tcp(encryption: Encryption) -> BlockClientConfig {
    BlockClientConfig {
        transport: Transport::Tcp,
        encryption,
        ..BlockClientConfig::default()
    }
}

/// Returns a client that asks for data without encryption.
fn asking(ca: &ClusterCa) -> TestClient {
    TestClient::with_config(ca, over_tcp(Encryption::Off))
}

/// Returns a node that permits clients to ask for data without encryption.
fn permitting(ca: &ClusterCa, behaviour: Behaviour) -> Node {
    Node::start_encrypting(ca, behaviour, Encryption::Off)
}

/// Returns the number of block bytes that the client has received over `transport`.
fn received(client: &TestClient, transport: DataTransport) -> u64 {
    let labels = [("transport", transport)];
    client.metrics.read_bytes.get_or_create(&labels).get()
}

/// A forwarder of TCP connections that keeps all bytes that pass through it, as an eavesdropper could.
struct Tap {
    addr: SocketAddr,
    seen: Arc<Mutex<Vec<u8>>>,
}

impl Tap {
    /// Starts to forward connections to `target`.
    async fn to(target: SocketAddr) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let addr = listener.local_addr().unwrap();
        let seen: Arc<Mutex<Vec<u8>>> = Arc::default();
        let (tasks, kept) = (TaskTracker::new(), Arc::clone(&seen));
        tasks.clone().spawn(async move {
            while let Ok((client, _)) = listener.accept().await {
                let node = TcpStream::connect(target).await.unwrap();
                let ((from_client, to_client), (from_node, to_node)) =
                    (client.into_split(), node.into_split());
                for (mut from, mut to) in [(from_client, to_node), (from_node, to_client)] {
                    let kept = Arc::clone(&kept);
                    tasks.spawn(async move {
                        let mut buffer = vec![0; 64 << 10];
                        while let Ok(read @ 1..) = from.read(&mut buffer).await {
                            kept.lock().extend_from_slice(&buffer[..read]);
                            if to.write_all(&buffer[..read]).await.is_err() {
                                return;
                            }
                        }
                    });
                }
            }
        });
        Self { addr, seen }
    }

    fn peer(&self) -> PeerAddr {
        PeerAddr {
            id: NODE,
            addr: self.addr.to_string(),
        }
    }

    /// Reports whether `bytes` have passed.
    fn saw(&self, bytes: &[u8]) -> bool {
        let seen = self.seen.lock();
        seen.windows(bytes.len()).any(|window| window == bytes)
    }
}

#[tokio::test]
async fn data_are_in_the_clear_only_if_both_ends_want_that() {
    let ca = ca();
    let whole = content(LEN as usize);
    for (node, client, transport, long_tier) in [
        (
            Encryption::Off,
            Encryption::Off,
            DataTransport::TcpClear,
            Tier::Disk,
        ),
        (
            Encryption::On,
            Encryption::Off,
            DataTransport::Tcp,
            Tier::Memory,
        ),
        (
            Encryption::Off,
            Encryption::On,
            DataTransport::Tcp,
            Tier::Memory,
        ),
    ] {
        let node = Node::start_encrypting(&ca, INTACT, node);
        let client = TestClient::with_config(&ca, over_tcp(client));
        let tap = Tap::to(node.addr).await;
        let peer = tap.peer();
        for (offset, len) in [(0, LEN), (65_535, 2), (7, 1), (100, 0), (9, 300_000)] {
            let request = read(offset, len);
            let response = client.inner.request(&peer, &request, deadline_in(60_000));
            let response = response.await.unwrap();
            let tier = if len >= 256 << 10 {
                long_tier
            } else {
                Tier::Memory
            };
            assert_eq!(response.head.tier, tier, "{transport:?}");
            let data = response.read_data().await.unwrap();
            assert!(data.bytes == whole.slice(offset as usize..(offset + len) as usize));
        }
        assert_eq!(
            received(&client, transport),
            u64::from(LEN) + 2 + 1 + 300_000
        );
        let is_clear = transport == DataTransport::TcpClear;
        assert_eq!(tap.saw(&whole[1000..1032]), is_clear, "{transport:?}");
    }
}

#[tokio::test]
async fn nothing_but_the_data_of_reads_is_in_the_clear() {
    let ca = ca();
    let node = permitting(&ca, Behaviour::Serve);
    let tap = Tap::to(node.addr).await;
    let client = asking(&ca);
    let whole = content(300_000);
    // They come from memory, in uneven chunks.
    assert!(client.read(&tap.peer(), 0, 300_000).await.unwrap().bytes == whole);
    assert!(tap.saw(&whole[1000..1032]));
    assert!(!tap.saw(&read(0, 300_000).encode().unwrap()[..32]));
    tap.seen.lock().clear();
    let listing = NodeRequest {
        op: NodeOp::List,
        source: None,
        ..read(0, 300_000)
    };
    let response = client
        .inner
        .request(&tap.peer(), &listing, deadline_in(60_000))
        .await;
    assert!(response.unwrap().read_data().await.unwrap().bytes == whole);
    assert!(!tap.saw(&whole[1000..1032]));
}

#[tokio::test]
async fn a_reader_that_goes_away_ends_only_its_own_connection() {
    let ca = ca();
    let node = permitting(&ca, INTACT);
    let client = asking(&ca);
    let peer = node.peer();
    // Much more than fits into the buffers of the connection.
    let request = read(0, 48 << 20);
    let asked = client.inner.request(&peer, &request, deadline_in(60_000));
    let response = asked.await.unwrap();
    assert_eq!(response.head.tier, Tier::Disk);
    let inside = || node.service.inside.load(Ordering::SeqCst);
    assert_eq!(inside(), 1);
    drop(response);
    eventually("the service's future is dropped", || inside() == 0).await;
    let data = client.read(&peer, 0, LEN).await.unwrap();
    assert!(data.bytes == content(LEN as usize));
    assert!(!client.inner.is_down(NODE));
}

#[tokio::test]
async fn a_truncated_file_is_an_error() {
    let ca = ca();
    let node = permitting(&ca, Behaviour::File(FileState::Truncated));
    let client = asking(&ca);
    let error = client.read(&node.peer(), 0, LEN).await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Unavailable, "{error}");
    assert_eq!(node.service.undelivered.load(Ordering::SeqCst), 1);
    node.behave(INTACT);
    client.read(&node.peer(), 0, LEN).await.unwrap();
}

#[tokio::test]
async fn damaged_data_are_requested_again() {
    let ca = ca();
    let node = permitting(&ca, Behaviour::File(FileState::Damaged));
    let client = asking(&ca);
    let data = client.read(&node.peer(), 0, LEN).await.unwrap();
    assert!(data.bytes == content(LEN as usize));
    assert_eq!(client.metrics.corrupt_pages.get(), 1);
    // With the byte by which the node was made to verify the page.
    assert_eq!(
        received(&client, DataTransport::TcpClear),
        2 * u64::from(LEN) + 1
    );
}
