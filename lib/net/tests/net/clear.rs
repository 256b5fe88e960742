//! Tests reads without encryption over TCP, and that nothing else is ever sent so.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use millpond_net::NetError;
use millpond_net::block_client::{BlockClientConfig, PeerAddr, Transport};
use millpond_net::ca::ClusterCa;
use millpond_net::metrics::DataTransport;
use millpond_net::tcp::Encryption;
use millpond_net::tls::{self, PeerRole, TlsIdentity};
use millpond_proto::wire::frame::{
    CLEAR_ALPN, NodeOp, NodeRequest, RESPONSE_HEADER_LEN, ResponseHead, Tier,
};
use millpond_proto::{ClusterId, ErrorKind};
use parking_lot::Mutex;
use rustls::pki_types::ServerName;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};
use tokio_rustls::TlsConnector;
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
    // The second node behaves like an older one, and the third client like an older one: both know only the encrypted
    // protocol.
    for (node, client, transport, tier) in [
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
            let tier = if len >= 256 << 10 { Tier::Disk } else { tier };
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
async fn requests_that_are_no_reads_stay_encrypted() {
    let ca = ca();
    let node = permitting(&ca, Behaviour::Serve);
    let tap = Tap::to(node.addr).await;
    let client = asking(&ca);
    client.read(&tap.peer(), 0, 100).await.unwrap();
    assert!(tap.saw(b"MP"), "the frames of a read can be seen");
    tap.seen.lock().clear();
    let stats = client.inner.stats(&tap.peer(), deadline_in(60_000)).await;
    assert_eq!(stats.unwrap().corrupt, 17);
    let request = NodeRequest {
        op: NodeOp::Stats,
        ..read(0, 0)
    };
    assert!(!tap.saw(&request.encode().unwrap()[..6]));
}

/// Connects to the node as a client that asks for data without encryption, and leaves TLS.
async fn plain_socket(ca: &ClusterCa, node: &Node) -> TcpStream {
    let mut settings = tls::tcp_client_config(&ca.issue(PeerRole::Client).unwrap()).unwrap();
    settings.alpn_protocols = vec![CLEAR_ALPN.to_vec()];
    let socket = TcpStream::connect(node.addr).await.unwrap();
    let name = ServerName::try_from(NODE.to_string()).unwrap();
    let connecting = TlsConnector::from(Arc::new(settings)).connect(name, socket);
    let mut stream = connecting.await.unwrap();
    stream.read_u8().await.unwrap();
    stream.into_inner().0
}

#[tokio::test]
async fn a_node_answers_nothing_but_reads_without_encryption() {
    let ca = ca();
    let node = permitting(&ca, Behaviour::Serve);
    let mut socket = plain_socket(&ca, &node).await;
    for (op, outcome) in [
        (NodeOp::Stats, Err(ErrorKind::Denied)),
        (NodeOp::Local, Err(ErrorKind::Denied)),
        (NodeOp::Probe, Err(ErrorKind::Denied)),
        (NodeOp::Put, Err(ErrorKind::Denied)),
        (NodeOp::Store, Err(ErrorKind::Denied)),
        (NodeOp::Peek, Ok(())),
        (NodeOp::Read, Ok(())),
    ] {
        let request = NodeRequest { op, ..read(0, 10) };
        socket.write_all(&request.encode().unwrap()).await.unwrap();
        let mut head = [0; RESPONSE_HEADER_LEN];
        socket.read_exact(&mut head).await.unwrap();
        let head = ResponseHead::decode(&head).unwrap();
        assert_eq!(head.outcome, outcome, "{op:?}");
        let mut rest = vec![0; (head.data_len + head.trailer_len) as usize];
        socket.read_exact(&mut rest).await.unwrap();
    }
    assert_eq!(node.service.callers.lock().len(), 2);
}

#[tokio::test]
async fn a_refused_certificate_is_an_error_that_says_so() {
    let ca = ca();
    let node = permitting(&ca, INTACT);
    let right = ca.issue(PeerRole::Client).unwrap();
    let other = ClusterCa::create(&ClusterId([9; 16])).unwrap();
    let other = other.issue(PeerRole::Client).unwrap();
    // It trusts the node, which does not trust it.
    let wrong = TlsIdentity::new(right.ca_pem, other.cert_pem, other.key_pem);
    let client = TestClient::with_identity(&wrong, over_tcp(Encryption::Off));
    let error = client.read(&node.peer(), 0, 10).await.unwrap_err();
    assert!(matches!(error, NetError::Connect { .. }), "{error}");
    assert!(error.to_string().contains("alert"), "{error}");
    assert!(node.service.callers.lock().is_empty());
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
async fn damaged_data_are_requested_again_with_encryption() {
    let ca = ca();
    let node = permitting(&ca, Behaviour::File(FileState::Damaged));
    let client = asking(&ca);
    let data = client.read(&node.peer(), 0, LEN).await.unwrap();
    assert!(data.bytes == content(LEN as usize));
    assert_eq!(client.metrics.corrupt_pages.get(), 1);
    // With the byte by which the node was made to verify the page.
    assert_eq!(received(&client, DataTransport::Tcp), u64::from(LEN) + 1);
}
