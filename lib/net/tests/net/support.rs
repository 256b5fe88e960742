//! A certificate authority, a block service with chosen faults, a client, and a connection that can be cut.

use std::io::Write as _;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use millpond_net::block_client::{BlockClient, BlockClientConfig, PeerAddr};
use millpond_net::block_server::ReplyBody;
use millpond_net::block_server::{BlockServer, BlockService, ExtraListeners, Reply, ServerLimits};
use millpond_net::ca::ClusterCa;
use millpond_net::metrics::{BlockClientMetrics, BlockServerMetrics};
use millpond_net::seal::PageChecks;
use millpond_net::tcp::Encryption;
use millpond_net::tls::{PeerIdentity, PeerRole, TlsIdentity};
use millpond_net::{NetError, quic, tcp};
use millpond_proto::checksum::page_checksums;
use millpond_proto::wire::frame::{NodeOp, NodeRequest, Tier};
use millpond_proto::{BlockId, ClusterId, Epoch, ErrorKind, FileId, NodeId};
use millpond_test_cluster::Wait;
use tokio::net::UdpSocket;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

pub(crate) const EPOCH: Epoch = Epoch(42);
pub(crate) const NODE: NodeId = NodeId(1);

/// Returns the authority of a new cluster.
pub(crate) fn ca() -> ClusterCa {
    ClusterCa::create(&ClusterId([7; 16])).unwrap()
}

/// Returns the content of every block in these tests.
pub(crate) fn content(len: usize) -> Bytes {
    let mut bytes = vec![0; len];
    blake3::Hasher::new().finalize_xof().fill(&mut bytes);
    bytes.into()
}

/// Returns a request for a range of a block.
pub(crate) fn read(offset: u32, len: u32) -> NodeRequest {
    NodeRequest {
        offset,
        len,
        file_size: 1 << 40,
        ..NodeRequest::new(NodeOp::Read, Epoch(1), BlockId::new(FileId([3; 16]), 5))
    }
}

/// Returns the time in `ms` milliseconds.
pub(crate) fn deadline_in(ms: u64) -> Instant {
    Instant::now() + Duration::from_millis(ms)
}

/// Waits until `met` returns true; panics if that takes too long.
pub(crate) async fn eventually(what: &str, mut met: impl FnMut() -> bool) {
    let wait = Wait::at_most(Duration::from_secs(15)).every(Duration::from_millis(5));
    wait.until_async(what, async || met()).await;
}

/// The behaviour of the service.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Behaviour {
    /// Answers with the right bytes.
    Serve,
    /// Does the same, except for a read at offset 0, which waits for a store that never answers.
    LackFirstRange,
    /// Answers with one wrong checksum.
    WrongChecksum,
    /// Refuses with `Stale`.
    Refuse,
    /// Abandons the answer in the middle, with a reason.
    AbortHalfWay,
    /// Drops the answer in the middle.
    DropHalfWay,
    /// Never answers.
    Hang,
    /// Sends data slowly without an end.
    Endless,
    /// Announces more bytes than requested.
    TooMuch,
    /// Answers from a file where the connection takes one, otherwise with the same bytes.
    File(FileState),
}

/// The state of the file that a service answers from.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum FileState {
    Intact,
    /// One byte of page 1 is wrong.
    Damaged,
    /// The second half is missing.
    Truncated,
}

pub(crate) struct Service {
    pub(crate) behaviour: parking_lot::Mutex<Behaviour>,
    pub(crate) callers: parking_lot::Mutex<Vec<PeerRole>>,
    /// Number of requests that `serve` is working on.
    pub(crate) inside: Arc<AtomicUsize>,
    pub(crate) undelivered: AtomicUsize,
}

/// A request that is being served. Counted until it is dropped.
struct Inside(Arc<AtomicUsize>);

impl Drop for Inside {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::SeqCst);
    }
}

#[async_trait]
impl BlockService for Service {
    fn epoch(&self) -> Epoch {
        EPOCH
    }

    async fn serve(
        &self,
        caller: &PeerIdentity,
        request: NodeRequest,
        reply: Reply,
    ) -> Result<(), NetError> {
        self.inside.fetch_add(1, Ordering::SeqCst);
        let _inside = Inside(Arc::clone(&self.inside));
        self.callers.lock().push(caller.role);
        let behaviour = *self.behaviour.lock();
        let result = self.answer(behaviour, &request, reply).await;
        if result.is_err() {
            self.undelivered.fetch_add(1, Ordering::SeqCst);
        }
        result
    }
}

impl Service {
    /// Answers `request` as `behaviour` says.
    async fn answer(
        &self,
        behaviour: Behaviour,
        request: &NodeRequest,
        reply: Reply,
    ) -> Result<(), NetError> {
        let end = (request.offset + request.len) as usize;
        let data = content(end).slice(request.offset as usize..);
        let mut sums: Vec<u32> = millpond_proto::checksum::pieces(request.offset, request.len)
            .map(|p| {
                let start = p.start as usize;
                millpond_proto::checksum::crc32c(&data[start..start + p.len as usize])
            })
            .collect();
        match behaviour {
            Behaviour::Serve if request.op == NodeOp::Stats => {
                use prost::Message;
                let stats = millpond_proto::wire::pb::NodeStats {
                    corrupt: 17,
                    ..Default::default()
                };
                let bytes: Bytes = stats.encode_to_vec().into();
                let sums = page_checksums(&bytes);
                reply.send(Tier::None, bytes, &sums).await
            }
            Behaviour::Serve if request.op == NodeOp::Probe => {
                reply.send(Tier::Disk, Bytes::new(), &[]).await
            }
            Behaviour::LackFirstRange if request.offset == 0 => match request.cached_only {
                true => reply.fail(ErrorKind::NotFound, "not held here").await,
                false => std::future::pending().await,
            },
            Behaviour::Serve | Behaviour::LackFirstRange => {
                let mut body = reply.head(Tier::Memory, request.len).await?;
                // In uneven chunks, as they arrive during a fill.
                let mut rest = data;
                while !rest.is_empty() {
                    let chunk = rest.split_to(rest.len().min(100_003));
                    body.data(chunk).await?;
                }
                body.finish(&sums).await
            }
            Behaviour::WrongChecksum => {
                sums[1] ^= 1;
                reply.send(Tier::Disk, data, &sums).await
            }
            Behaviour::Refuse => reply.fail(ErrorKind::Stale, "the object changed").await,
            Behaviour::AbortHalfWay | Behaviour::DropHalfWay => {
                let mut body = reply.head(Tier::Ufs, request.len).await?;
                body.data(data.slice(..data.len() / 2)).await?;
                if behaviour == Behaviour::AbortHalfWay {
                    body.abort(ErrorKind::Stale);
                }
                Ok(())
            }
            Behaviour::Hang => std::future::pending().await,
            Behaviour::Endless => {
                let mut body = reply.head(Tier::Ufs, request.len).await?;
                while body.remaining() > 1 {
                    body.data(Bytes::from_static(&[0])).await?;
                    tokio::time::sleep(Duration::from_millis(1)).await;
                }
                Ok(())
            }
            Behaviour::File(state) if reply.is_clear() => {
                let mut bytes = content(end).to_vec();
                let checks = PageChecks::Checksums(page_checksums(&bytes));
                match state {
                    FileState::Intact => {}
                    FileState::Damaged => bytes[70_000] ^= 1,
                    FileState::Truncated => bytes.truncate(end / 2),
                }
                send_file(&bytes, &checks, request, reply)
                    .await?
                    .finish(&sums)
                    .await
            }
            Behaviour::File(state) => {
                // A node that verifies the damaged page fetches the block again.
                if state == FileState::Damaged && request.offset >> 16 == 70_000 >> 16 {
                    *self.behaviour.lock() = Behaviour::File(FileState::Intact);
                }
                reply.send(Tier::Memory, data, &sums).await
            }
            Behaviour::TooMuch => {
                let data = content(request.len as usize + 1);
                let sums = page_checksums(&data);
                reply.send(Tier::Memory, data, &sums).await
            }
        }
    }
}

/// Sends the requested range from a file with these `bytes`.
async fn send_file(
    bytes: &[u8],
    checks: &PageChecks,
    request: &NodeRequest,
    reply: Reply,
) -> Result<ReplyBody, NetError> {
    let mut file = tempfile::tempfile().unwrap();
    file.write_all(bytes).unwrap();
    let mut body = reply.head_of_file(Tier::Disk, checks).await?;
    body.file(&file, request.offset.into(), request.len).await?;
    Ok(body)
}

/// A block server on loopback.
pub(crate) struct Node {
    pub(crate) service: Arc<Service>,
    pub(crate) metrics: Arc<BlockServerMetrics>,
    pub(crate) addr: SocketAddr,
    pub(crate) server: BlockServer,
}

/// Number of endpoints of a node, as on a large host.
const ENDPOINTS: usize = 3;

impl Node {
    pub(crate) fn start(ca: &ClusterCa, behaviour: Behaviour) -> Self {
        let any = "127.0.0.1:0".parse().unwrap();
        Self::start_with(ca, behaviour, any, ServerLimits::default())
    }

    pub(crate) fn start_with(
        ca: &ClusterCa,
        behaviour: Behaviour,
        addr: SocketAddr,
        limits: ServerLimits,
    ) -> Self {
        Self::start_all(ca, behaviour, addr, limits, Encryption::On, ENDPOINTS)
    }

    /// Starts a node with one endpoint. Only such a node can connect to others from the port that it listens on.
    pub(crate) fn start_on_small_host(ca: &ClusterCa) -> Self {
        let (any, limits) = ("127.0.0.1:0".parse().unwrap(), ServerLimits::default());
        Self::start_all(ca, Behaviour::Serve, any, limits, Encryption::On, 1)
    }

    /// Starts a node that demands encryption over TCP, or does not.
    pub(crate) fn start_encrypting(
        ca: &ClusterCa,
        behaviour: Behaviour,
        encryption: Encryption,
    ) -> Self {
        let any = "127.0.0.1:0".parse().unwrap();
        Self::start_all(
            ca,
            behaviour,
            any,
            ServerLimits::default(),
            encryption,
            ENDPOINTS,
        )
    }

    fn start_all(
        ca: &ClusterCa,
        behaviour: Behaviour,
        addr: SocketAddr,
        limits: ServerLimits,
        encryption: Encryption,
        endpoints: usize,
    ) -> Self {
        let identity = ca.issue(PeerRole::Node(NODE)).unwrap();
        let (endpoint, tcp) = tcp::listen(addr, &identity, encryption).unwrap();
        let addr = endpoint.quinn.local_addr().unwrap();
        let endpoint = endpoint.spread(endpoints).unwrap();
        let service = Arc::new(Service {
            behaviour: parking_lot::Mutex::new(behaviour),
            callers: parking_lot::Mutex::default(),
            inside: Arc::default(),
            undelivered: AtomicUsize::new(0),
        });
        let metrics = Arc::new(BlockServerMetrics::default());
        let listeners = ExtraListeners {
            tcp: Some(tcp),
            ..ExtraListeners::default()
        };
        let (serving, counts) = (Arc::clone(&service), Arc::clone(&metrics));
        let server = BlockServer::start_with(endpoint, listeners, serving, limits, counts);
        Self {
            service,
            metrics,
            addr,
            server,
        }
    }

    pub(crate) fn peer(&self) -> PeerAddr {
        PeerAddr {
            id: NODE,
            addr: self.addr.to_string(),
        }
    }

    pub(crate) fn behave(&self, behaviour: Behaviour) {
        *self.service.behaviour.lock() = behaviour;
    }
}

/// A client with its metrics.
pub(crate) struct TestClient {
    pub(crate) inner: BlockClient,
    pub(crate) metrics: Arc<BlockClientMetrics>,
}

impl TestClient {
    pub(crate) fn new(ca: &ClusterCa) -> Self {
        Self::with_config(ca, BlockClientConfig::default())
    }

    pub(crate) fn with_config(ca: &ClusterCa, config: BlockClientConfig) -> Self {
        Self::with_identity(&ca.issue(PeerRole::Client).unwrap(), config)
    }

    pub(crate) fn with_identity(identity: &TlsIdentity, config: BlockClientConfig) -> Self {
        let endpoint = quic::QuicEndpoint::client(identity).unwrap().quinn;
        let metrics = Arc::new(BlockClientMetrics::default());
        let client = BlockClient::new(endpoint, config, Arc::clone(&metrics));
        client.replace_identity(identity).unwrap();
        Self {
            inner: client,
            metrics,
        }
    }

    /// Reads a range of the block of [`read`].
    pub(crate) async fn read(
        &self,
        peer: &PeerAddr,
        offset: u32,
        len: u32,
    ) -> Result<millpond_net::block_client::VerifiedData, NetError> {
        let request = read(offset, len);
        let response = self
            .inner
            .request(peer, &request, deadline_in(20_000))
            .await?;
        response.read_data().await
    }
}

/// A forwarder of UDP packets that can be cut. Packets then disappear, as with a dead host.
pub(crate) struct UdpForwarder {
    pub(crate) addr: SocketAddr,
    pub(crate) cut: Arc<AtomicBool>,
    stop: CancellationToken,
}

impl UdpForwarder {
    /// Starts to forward packets to `target`.
    pub(crate) async fn to(target: SocketAddr) -> Self {
        let front = UdpSocket::bind("127.0.0.1:0").await.unwrap();
        let back = UdpSocket::bind("127.0.0.1:0").await.unwrap();
        back.connect(target).await.unwrap();
        let addr = front.local_addr().unwrap();
        let cut = Arc::new(AtomicBool::new(false));
        let stop = CancellationToken::new();
        let (is_cut, stopped) = (Arc::clone(&cut), stop.clone());
        TaskTracker::new().spawn(async move {
            let mut there = vec![0; 65_536];
            let mut here = vec![0; 65_536];
            let mut caller = None;
            loop {
                tokio::select! {
                    () = stopped.cancelled() => return,
                    Ok((n, from)) = front.recv_from(&mut there) => {
                        caller = Some(from);
                        if !is_cut.load(Ordering::SeqCst) {
                            let _ = back.send(&there[..n]).await;
                        }
                    }
                    Ok(n) = back.recv(&mut here) => {
                        if let (Some(caller), false) = (caller, is_cut.load(Ordering::SeqCst)) {
                            let _ = front.send_to(&here[..n], caller).await;
                        }
                    }
                }
            }
        });
        Self { addr, cut, stop }
    }

    pub(crate) fn peer(&self) -> PeerAddr {
        PeerAddr {
            id: NODE,
            addr: self.addr.to_string(),
        }
    }
}

impl Drop for UdpForwarder {
    fn drop(&mut self) {
        self.stop.cancel();
    }
}
