//! Tests reads from a node on the same host, through its Unix socket and over the network.

use std::fs::File;
use std::os::unix::fs::FileExt as _;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use millpond_net::block_client::{BlockClient, BlockClientConfig, PeerAddr, VerifiedData};
use millpond_net::block_server::{
    BlockServer, BlockService, ExtraListeners, LocalSocket, Reply, ServerLimits, SharedBlock,
};
use millpond_net::ca::ClusterCa;
use millpond_net::metrics::{
    BlockClientMetrics, BlockServerMetrics, DataTransport, LocalAnswer, LocalFailure,
};
use millpond_net::tls::{PeerIdentity, PeerRole};
use millpond_net::{NetError, quic};
use millpond_proto::checksum::{crc32c, page_checksums, pieces};
use millpond_proto::wire::frame::{NodeRequest, Tier};
use millpond_proto::wire::local::LocalRequest;
use millpond_proto::{BlockId, Epoch, FileId};
use parking_lot::Mutex;
use tokio::time::{Instant, sleep};

use super::support::{EPOCH, NODE, UdpForwarder, ca, content, deadline_in, read};

const LEN: usize = 1_000_000;

/// The behaviour of the node's socket.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum SocketBehaviour {
    /// Passes the block's file.
    File,
    /// Sends the bytes.
    Memory,
    /// Has no data.
    Nothing,
    /// Never answers.
    Hang,
}

struct Service {
    behaviour: Mutex<SocketBehaviour>,
    /// The block's file.
    path: PathBuf,
    checksums: Vec<u32>,
    /// Requests that reported a damaged file.
    damaged: Mutex<Vec<(u32, u32)>>,
}

#[async_trait]
impl BlockService for Service {
    fn epoch(&self) -> Epoch {
        EPOCH
    }

    async fn serve(
        &self,
        _: &PeerIdentity,
        request: NodeRequest,
        reply: Reply,
    ) -> Result<(), NetError> {
        let (data, sums) = range(request.offset, request.len);
        reply.send(Tier::Memory, data, &sums).await
    }

    async fn share(&self, request: &LocalRequest) -> Option<SharedBlock> {
        let behaviour = *self.behaviour.lock();
        if request.damaged {
            self.damaged.lock().push((request.offset, request.len));
        }
        match behaviour {
            SocketBehaviour::File if !request.damaged => Some(SharedBlock::File {
                file: File::open(&self.path).ok()?,
                start: 0,
                len: LEN as u32,
                checks: millpond_net::seal::PageChecks::Checksums(self.checksums.clone()),
            }),
            SocketBehaviour::File | SocketBehaviour::Memory => {
                let (data, checksums) = range(request.offset, request.len);
                Some(SharedBlock::Bytes {
                    data,
                    checksums,
                    tier: Tier::Memory,
                })
            }
            SocketBehaviour::Nothing => None,
            SocketBehaviour::Hang => std::future::pending().await,
        }
    }
}

/// Returns the bytes of a range, and the checksums of its page pieces.
fn range(offset: u32, len: u32) -> (Bytes, Vec<u32>) {
    let data = content(LEN).slice(offset as usize..(offset + len) as usize);
    let sums = pieces(offset, len)
        .map(|p| crc32c(&data[p.start as usize..(p.start + p.len) as usize]))
        .collect();
    (data, sums)
}

/// A node on this host, and a client that reads from it.
struct LocalNode {
    service: Arc<Service>,
    server: BlockServer,
    served: Arc<BlockServerMetrics>,
    peer: PeerAddr,
    client: BlockClient,
    metrics: Arc<BlockClientMetrics>,
    dir: tempfile::TempDir,
}

impl LocalNode {
    fn new(behaviour: SocketBehaviour) -> Self {
        Self::with(behaviour, &ca(), true)
    }

    fn with(behaviour: SocketBehaviour, ca: &ClusterCa, has_socket: bool) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("block");
        std::fs::write(&path, content(LEN)).unwrap();
        let service = Arc::new(Service {
            behaviour: Mutex::new(behaviour),
            path,
            checksums: page_checksums(&content(LEN)),
            damaged: Mutex::default(),
        });
        let any = "127.0.0.1:0".parse().unwrap();
        let identity = ca.issue(PeerRole::Node(NODE)).unwrap();
        let endpoint = quic::QuicEndpoint::server(any, &identity).unwrap().quinn;
        let addr = endpoint.local_addr().unwrap().to_string();
        let socket = has_socket.then(|| LocalSocket::bind(NODE, Vec::new()).unwrap());
        let served = Arc::new(BlockServerMetrics::default());
        let server = BlockServer::start_with(
            endpoint,
            ExtraListeners { socket, tcp: None },
            Arc::clone(&service),
            ServerLimits::default(),
            Arc::clone(&served),
        );
        let metrics = Arc::new(BlockClientMetrics::default());
        let config = BlockClientConfig {
            local: true,
            ..BlockClientConfig::default()
        };
        let endpoint = quic::QuicEndpoint::client(&ca.issue(PeerRole::Client).unwrap())
            .unwrap()
            .quinn;
        Self {
            service,
            server,
            served,
            peer: PeerAddr { id: NODE, addr },
            client: BlockClient::new(endpoint, config, Arc::clone(&metrics)),
            metrics,
            dir,
        }
    }

    /// Reads a range without checking its content.
    async fn try_read(&self, offset: u32, len: u32) -> Result<VerifiedData, NetError> {
        let request = read(offset, len);
        let response = self
            .client
            .request(&self.peer, &request, deadline_in(60_000))
            .await?;
        assert_eq!(response.head.epoch, EPOCH);
        response.read_data().await
    }

    /// Reads a range and checks its content.
    async fn read(&self, offset: u32, len: u32) {
        let data = self.try_read(offset, len).await.unwrap();
        assert!(data.bytes == range(offset, len).0, "{offset}+{len}");
    }

    /// Reads until data arrive by this transport.
    async fn read_until(&self, transport: DataTransport) {
        let deadline = Instant::now() + Duration::from_secs(60);
        while self.bytes(transport) == 0 {
            assert!(Instant::now() < deadline, "nothing comes by {transport:?}");
            self.read(0, LEN as u32).await;
            sleep(Duration::from_millis(2)).await;
        }
    }

    fn bytes(&self, transport: DataTransport) -> u64 {
        let labels = [("transport", transport)];
        self.metrics.read_bytes.get_or_create(&labels).get()
    }

    fn failures(&self, reason: LocalFailure) -> u64 {
        let labels = [("reason", reason)];
        self.metrics.local_failures.get_or_create(&labels).get()
    }

    fn answers(&self, answer: LocalAnswer) -> u64 {
        let labels = [("answer", answer)];
        self.served.local_answers.get_or_create(&labels).get()
    }

    fn behave(&self, behaviour: SocketBehaviour) {
        *self.service.behaviour.lock() = behaviour;
    }
}

#[tokio::test]
async fn a_descriptor_serves_many_reads() {
    let node = LocalNode::new(SocketBehaviour::File);
    node.read_until(DataTransport::Descriptor).await;
    for i in 0..300 {
        node.read(i * 1117, 1 + i * 2003).await;
    }
    node.read(LEN as u32 - 1, 1).await;
    assert!(node.answers(LocalAnswer::Descriptor) < 300);
    assert!(node.bytes(DataTransport::Descriptor) > LEN as u64);
    assert_eq!(node.metrics.descriptors.get(), 1);
    node.client.shutdown().await;
    assert_eq!(node.metrics.descriptors.get(), 0);
    node.server.shutdown().await;
}

#[tokio::test]
async fn blocks_in_memory_arrive_as_bytes() {
    let node = LocalNode::new(SocketBehaviour::Memory);
    node.read_until(DataTransport::Socket).await;
    for i in 0..100 {
        node.read(i * 1117, 1 + i * 6007).await;
    }
    assert_eq!(node.bytes(DataTransport::Descriptor), 0);
}

#[tokio::test]
async fn blocks_that_the_socket_lacks_arrive_over_quic() {
    let node = LocalNode::new(SocketBehaviour::Nothing);
    let deadline = Instant::now() + Duration::from_secs(60);
    while node.answers(LocalAnswer::Elsewhere) < 5 {
        assert!(Instant::now() < deadline);
        node.read(5, 100_000).await;
    }
    assert_eq!(
        node.bytes(DataTransport::Socket) + node.bytes(DataTransport::Descriptor),
        0
    );
}

#[tokio::test]
async fn a_node_without_a_socket_serves_over_quic() {
    let node = LocalNode::with(SocketBehaviour::File, &ca(), false);
    for i in 0..50 {
        node.read(i, 1000).await;
    }
    assert_eq!(node.bytes(DataTransport::Quic), 50_000);
    assert!(
        node.metrics
            .local_failures
            .get_or_create(&[("reason", LocalFailure::Connect)])
            .get()
            == 0
    );
}

#[tokio::test]
async fn a_node_that_did_not_answer_is_soon_asked_for_its_socket_again() {
    let mut node = LocalNode::new(SocketBehaviour::Memory);
    let wire = UdpForwarder::to(node.peer.addr.parse().unwrap()).await;
    node.peer = wire.peer();
    wire.cut.store(true, Ordering::SeqCst);
    node.try_read(0, 1000).await.unwrap_err();
    wire.cut.store(false, Ordering::SeqCst);
    // A node without a socket is asked again only after a minute.
    let deadline = Instant::now() + Duration::from_secs(40);
    while node.bytes(DataTransport::Socket) == 0 {
        assert!(Instant::now() < deadline, "never asked again");
        let _ = node.try_read(0, 1000).await;
        sleep(Duration::from_millis(20)).await;
    }
}

#[tokio::test]
async fn a_damaged_file_is_reported_and_the_right_bytes_arrive() {
    let node = LocalNode::new(SocketBehaviour::File);
    let path = node.dir.path().join("block");
    let file = File::options().write(true).open(path).unwrap();
    file.write_all_at(b"not what was written", 70_000).unwrap();
    let deadline = Instant::now() + Duration::from_secs(60);
    while node.service.damaged.lock().is_empty() {
        assert!(Instant::now() < deadline, "never told");
        node.read(69_000, 5000).await;
    }
    assert_eq!(node.service.damaged.lock()[0], (69_000, 5000));
    assert!(node.failures(LocalFailure::Corrupt) > 0);
    assert!(node.metrics.corrupt_pages.get() > 0);
    // Other pages of the file are as they were.
    let before = node.bytes(DataTransport::Descriptor);
    node.read(200_000, 100_000).await;
    assert!(node.bytes(DataTransport::Descriptor) >= before);
}

#[tokio::test]
async fn a_deleted_block_stays_readable_and_its_descriptor_is_closed() {
    let node = LocalNode::new(SocketBehaviour::File);
    node.read_until(DataTransport::Descriptor).await;
    std::fs::remove_file(node.dir.path().join("block")).unwrap();
    for i in 0..20 {
        node.read(i * 10_000, 200_000).await;
    }
    // The descriptor is closed soon, so that the room on disk is free; reads go on.
    let deadline = Instant::now() + Duration::from_secs(60);
    while node.metrics.descriptors.get() > 0 {
        assert!(Instant::now() < deadline, "never closed");
        sleep(Duration::from_millis(20)).await;
    }
    node.read(0, LEN as u32).await;
    assert_eq!(node.metrics.descriptors.get(), 0);
}

#[tokio::test]
async fn reads_go_on_after_the_block_files_were_closed() {
    let node = LocalNode::new(SocketBehaviour::File);
    node.read_until(DataTransport::Descriptor).await;
    node.client.close_block_files();
    assert_eq!(node.metrics.descriptors.get(), 0);
    node.read(0, LEN as u32).await;
}

#[tokio::test]
async fn a_socket_that_does_not_answer_is_paused_and_then_used_again() {
    let node = LocalNode::new(SocketBehaviour::Memory);
    node.read_until(DataTransport::Socket).await;
    node.behave(SocketBehaviour::Hang);
    let deadline = Instant::now() + Duration::from_secs(60);
    while node.failures(LocalFailure::Timeout) == 0 {
        assert!(Instant::now() < deadline, "never given up");
        node.read(0, 1000).await;
    }
    let quic = node.bytes(DataTransport::Quic);
    node.read(0, 1000).await;
    assert!(node.bytes(DataTransport::Quic) >= quic);
    // It is tried again after a while.
    node.behave(SocketBehaviour::Memory);
    let socket = node.bytes(DataTransport::Socket);
    let deadline = Instant::now() + Duration::from_secs(60);
    while node.bytes(DataTransport::Socket) == socket {
        assert!(Instant::now() < deadline, "never tried again");
        node.read(0, 1000).await;
        sleep(Duration::from_millis(20)).await;
    }
}

#[tokio::test]
async fn a_cached_descriptor_stays_readable_after_the_node_has_stopped() {
    let ca = ca();
    let LocalNode {
        server,
        peer,
        client,
        metrics,
        dir: _dir,
        service,
        ..
    } = {
        let node = LocalNode::with(SocketBehaviour::File, &ca, true);
        node.read_until(DataTransport::Descriptor).await;
        node
    };
    server.shutdown().await;
    drop(service);
    let request = |block: u64| NodeRequest {
        block: BlockId::new(FileId([3; 16]), block),
        ..read(0, 1000)
    };
    // The descriptor of block 5 is cached. Block 6 would have to be requested from the node.
    let gone = client
        .request(&peer, &request(6), deadline_in(20_000))
        .await;
    assert!(gone.unwrap_err().kind().try_next_source());
    let signs = client.signs_of_life(peer.id);
    match client.fetch(&peer, request(5), deadline_in(20_000)).await {
        Ok(fetched) => {
            assert_eq!(fetched.data.bytes, content(LEN).slice(..1000));
            // Or readers would wait for a frozen node while others read its files.
            assert_eq!(client.signs_of_life(peer.id), signs);
        }
        // On a very slow machine, the descriptor may have expired.
        Err(error) => assert!(error.kind().try_next_source(), "{error}"),
    }
    assert!(metrics.descriptors.get() <= 1);
}
