//! Tests which clients the socket admits, and what they may do.

use std::os::fd::OwnedFd;
use std::sync::atomic::{AtomicUsize, Ordering};

use async_trait::async_trait;
use millpond_proto::checksum::page_checksums;
use millpond_proto::wire::frame::NodeOp;
use millpond_proto::wire::local::{
    CHALLENGE_LEN, Challenge, Hello, LocalPayload, LocalRequest, LocalResponse, RESPONSE_LEN,
};
use millpond_proto::{BlockId, Epoch, FileId};
use millpond_test_cluster::Wait;
use tokio::net::UnixStream;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use super::super::{Capacity, Reply, ServerLimits};
use super::*;
use crate::local::{SocketEnd, receive_all, send};
use crate::metrics::{BlockServerMetrics, LocalAnswer};

/// Returns the guard of a node of user 500 that also admits `users`.
fn guard(users: Vec<u32>) -> SocketGuard {
    SocketGuard {
        name: "a".to_owned(),
        host: [1; 16],
        master: [2; 32],
        users,
        own: 500,
        connections: Arc::new(Semaphore::new(1)),
    }
}

#[test]
fn only_root_the_nodes_user_and_configured_users_are_admitted() {
    let guard = guard(vec![7]);
    for user in [0, 500, 7] {
        assert!(guard.admits(user), "{user}");
    }
    for user in [1, 6, 8, 499, 65_534, u32::MAX] {
        assert!(!guard.admits(user), "{user}");
    }
}

#[test]
fn each_client_on_this_host_gets_a_secret_of_its_own() {
    let guard = guard(Vec::new());
    let offer = |caller, host| {
        let request = NodeRequest::new(NodeOp::Local, Epoch(0), BlockId::new(FileId(host), 0));
        guard.offer(&PeerIdentity::new(caller), &request)
    };
    let one = offer(PeerRole::Client, [1; 16]).unwrap();
    let other = offer(PeerRole::Client, [1; 16]).unwrap();
    assert_ne!((one.client, one.secret), (other.client, other.secret));
    assert_eq!(guard.secret(&one.client).0, one.secret);
    let elsewhere = offer(PeerRole::Client, [3; 16]).unwrap_err();
    assert_eq!(elsewhere.0, ErrorKind::NotFound);
    let node = offer(PeerRole::Node(NodeId(1)), [1; 16]).unwrap_err();
    assert_eq!(node.0, ErrorKind::Denied);
}

/// A service with block 0 in a file and block 1 in memory.
struct Service {
    content: Bytes,
    damaged: AtomicUsize,
}

#[async_trait]
impl BlockService for Service {
    fn epoch(&self) -> Epoch {
        Epoch(3)
    }

    async fn serve(&self, _: &PeerIdentity, _: NodeRequest, _: Reply) -> Result<(), NetError> {
        Ok(())
    }

    async fn share(&self, request: &LocalRequest) -> Option<SharedBlock> {
        self.damaged
            .fetch_add(usize::from(request.damaged), Ordering::SeqCst);
        match request.block.index {
            0 => {
                let mut file = tempfile::tempfile().unwrap();
                io::Write::write_all(&mut file, &self.content).unwrap();
                Some(SharedBlock::File {
                    file,
                    start: 0,
                    len: self.content.len() as u32,
                    checks: PageChecks::Checksums(page_checksums(&self.content)),
                })
            }
            1 => {
                let end = (request.offset + request.len) as usize;
                let data = self.content.slice(request.offset as usize..end);
                Some(SharedBlock::Bytes {
                    checksums: page_checksums(&data),
                    data,
                    tier: Tier::Memory,
                })
            }
            _ => None,
        }
    }
}

/// A node's socket without the rest of the node.
struct Node {
    name: String,
    secret: ([u8; 16], SocketSecret),
    metrics: Arc<BlockServerMetrics>,
    stop: CancellationToken,
}

impl Node {
    fn start(limits: ServerLimits, connections: usize, users: Vec<u32>) -> Self {
        let socket = LocalSocket::bind(NodeId(1), users).unwrap();
        let (listener, mut guard) = socket.into_parts();
        guard.connections = Arc::new(Semaphore::new(connections));
        let guard = Arc::new(guard);
        let metrics = Arc::new(BlockServerMetrics::default());
        let stop = CancellationToken::new();
        let shared = Arc::new(ServerState {
            service: Arc::new(Service {
                content: (0..4_000_000u32).map(|i| ((i * 7) >> 4) as u8).collect(),
                damaged: AtomicUsize::new(0),
            }),
            socket_guard: Some(Arc::clone(&guard)),
            capacity: Capacity::new(&limits, &metrics),
            connections: Arc::new(Semaphore::new(1)),
            limits,
            metrics: Arc::clone(&metrics),
            tasks: TaskTracker::new(),
            stop: stop.clone(),
        });
        let client = [9; 16];
        let (name, secret) = (guard.name.clone(), guard.secret(&client));
        shared.tasks.clone().spawn(accept(listener, guard, shared));
        Self {
            name,
            secret: (client, secret),
            metrics,
            stop,
        }
    }

    fn standard() -> Self {
        Self::start(ServerLimits::default(), 8, Vec::new())
    }

    async fn connect(&self) -> UnixStream {
        UnixStream::connect(format!("\0{}", self.name))
            .await
            .unwrap()
    }

    /// Connects, and proves that the client knows its secret.
    async fn enter(&self) -> UnixStream {
        let stream = self.connect().await;
        let (client, secret) = &self.secret;
        let hello = Hello {
            client: *client,
            nonce: [1; 32],
        };
        send(&stream, &hello.encode(), None).await.unwrap();
        let mut bytes = [0; CHALLENGE_LEN];
        receive_all(&stream, &mut bytes, &mut None).await.unwrap();
        let challenge = Challenge::decode(&bytes).unwrap();
        let expected = secret.proof(SocketEnd::Node, &hello.nonce, &challenge.nonce);
        assert!(expected == challenge.proof, "the node proves itself first");
        let proof = secret.proof(SocketEnd::Client, &hello.nonce, &challenge.nonce);
        send(&stream, proof.as_bytes(), None).await.unwrap();
        stream
    }

    fn rejected(&self, reason: RejectReason) -> u64 {
        let labels = [("reason", reason)];
        self.metrics.rejected.get_or_create(&labels).get()
    }

    fn answered(&self, answer: LocalAnswer) -> u64 {
        let labels = [("answer", answer)];
        self.metrics.local_answers.get_or_create(&labels).get()
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        self.stop.cancel();
    }
}

fn request(index: u64, offset: u32, len: u32) -> LocalRequest {
    LocalRequest {
        block: BlockId::new(FileId([2; 16]), index),
        offset,
        len,
        damaged: false,
        opens_seals: true,
    }
}

/// Sends a request and reads the head of the answer with its checksums.
async fn exchange(
    stream: &UnixStream,
    request: &LocalRequest,
) -> (LocalResponse, Vec<u8>, Option<OwnedFd>) {
    send(stream, &request.encode(), None).await.unwrap();
    let (mut head, mut descriptor) = ([0; RESPONSE_LEN], None);
    receive_all(stream, &mut head, &mut descriptor)
        .await
        .unwrap();
    let answer = LocalResponse::decode(&head, request).unwrap();
    let mut sums = vec![0; answer.checksums_len()];
    receive_all(stream, &mut sums, &mut descriptor)
        .await
        .unwrap();
    (answer, sums, descriptor)
}

/// Waits until the other end closes the connection.
async fn wait_for_close(stream: &UnixStream) {
    while receive_all(stream, &mut [0; 1], &mut None).await.is_ok() {}
}

/// Waits until `met` returns true; panics with `what` if that takes too long.
async fn eventually(what: &str, mut met: impl FnMut() -> bool) {
    let wait = Wait::at_most(Duration::from_secs(60)).every(Duration::from_millis(5));
    wait.until_async(what, async || met()).await;
}

#[tokio::test]
async fn one_connection_carries_every_kind_of_answer() {
    let node = Node::standard();
    let stream = node.enter().await;
    for _ in 0..3 {
        let (answer, _, descriptor) = exchange(&stream, &request(0, 5, 10)).await;
        let len = 4_000_000;
        assert_eq!(
            answer.payload,
            LocalPayload::File {
                start: 0,
                len,
                is_sealed: false
            }
        );
        assert_eq!((answer.epoch, answer.tier), (Epoch(3), Tier::Disk));
        assert!(descriptor.is_some());
        let (answer, _, descriptor) = exchange(&stream, &request(1, 65_536, 65_536)).await;
        let (len, pieces) = (65_536, 1);
        assert_eq!(answer.payload, LocalPayload::Bytes { len, pieces });
        assert!(descriptor.is_none());
        let mut data = vec![0; 65_536];
        receive_all(&stream, &mut data, &mut None).await.unwrap();
        assert!(
            (65_536..)
                .zip(&data)
                .all(|(i, b): (u32, _)| *b == ((i * 7) >> 4) as u8)
        );
        let (answer, ..) = exchange(&stream, &request(2, 0, 1)).await;
        assert_eq!(answer.payload, LocalPayload::Elsewhere);
    }
    // A range that the file does not have.
    let (answer, ..) = exchange(&stream, &request(0, 3_999_999, 2)).await;
    assert_eq!(answer.payload, LocalPayload::Elsewhere);
    eventually("all are counted", || {
        node.answered(LocalAnswer::Elsewhere) == 4
    })
    .await;
    assert_eq!(node.answered(LocalAnswer::Descriptor), 3);
    assert_eq!(node.answered(LocalAnswer::Bytes), 3);
    assert_eq!(node.metrics.in_flight_bytes.get(), 0);
}

#[tokio::test]
async fn a_client_without_the_secret_is_disconnected() {
    let node = Node::standard();
    let hello = Hello {
        client: [9; 16],
        nonce: [1; 32],
    };
    // First the node's own proof, sent back to it; then a proof with another secret.
    for old in [false, true] {
        let stream = node.connect().await;
        send(&stream, &hello.encode(), None).await.unwrap();
        let mut bytes = [0; CHALLENGE_LEN];
        receive_all(&stream, &mut bytes, &mut None).await.unwrap();
        let challenge = Challenge::decode(&bytes).unwrap();
        let other = SocketSecret([0; 32]).proof(SocketEnd::Client, &hello.nonce, &challenge.nonce);
        let proof = if old {
            *other.as_bytes()
        } else {
            challenge.proof
        };
        send(&stream, &proof, None).await.unwrap();
        wait_for_close(&stream).await;
    }
    let stream = node.connect().await;
    send(&stream, &[b'x'; 56], None).await.unwrap();
    wait_for_close(&stream).await;
    eventually("three are counted", || {
        node.rejected(RejectReason::Denied) == 3
    })
    .await;
    eventually("none is left", || node.metrics.local_connections.get() == 0).await;
}

#[tokio::test]
async fn a_malformed_request_ends_the_connection() {
    let node = Node::standard();
    for bad in [
        [b'x'; 40],
        request(0, u32::MAX, u32::MAX).encode(),
        request(0, 0, 0).encode(),
    ] {
        let stream = node.enter().await;
        send(&stream, &bad, None).await.unwrap();
        wait_for_close(&stream).await;
    }
    assert_eq!(node.rejected(RejectReason::Malformed), 3);
}

/// Checks that a client must read an answer before it asks again. Otherwise descriptors would pile up in the socket.
#[tokio::test]
async fn a_client_that_requests_again_before_reading_is_disconnected() {
    let node = Node::standard();
    let stream = node.enter().await;
    let one = request(0, 0, 1).encode();
    send(&stream, &[one, one, one].concat(), None)
        .await
        .unwrap();
    wait_for_close(&stream).await;
    eventually("it is counted", || {
        node.rejected(RejectReason::Malformed) == 1
    })
    .await;
    assert_eq!(node.answered(LocalAnswer::Descriptor), 1);
}

#[tokio::test]
async fn connections_beyond_the_limit_are_closed_at_once() {
    let node = Node::start(ServerLimits::default(), 2, Vec::new());
    let (one, two) = (node.enter().await, node.enter().await);
    wait_for_close(&node.connect().await).await;
    assert_eq!(node.rejected(RejectReason::Connections), 1);
    drop(one);
    eventually("a place is free", || {
        node.metrics.local_connections.get() == 1
    })
    .await;
    // The connection's permit is free a moment after the metric changes.
    let deadline = Instant::now() + Duration::from_secs(60);
    loop {
        let stream = node.connect().await;
        let hello = Hello {
            client: [9; 16],
            nonce: [1; 32],
        };
        let sent = send(&stream, &hello.encode(), None).await;
        let mut bytes = [0; CHALLENGE_LEN];
        if sent.is_ok() && receive_all(&stream, &mut bytes, &mut None).await.is_ok() {
            break;
        }
        assert!(Instant::now() < deadline, "never admitted again");
    }
    drop(two);
}

#[tokio::test]
async fn a_client_that_reads_nothing_holds_memory_until_the_timeout() {
    let limits = ServerLimits {
        slow_reader_timeout: Duration::from_millis(100),
        ..ServerLimits::default()
    };
    let node = Node::start(limits, 8, Vec::new());
    let stream = node.enter().await;
    let whole_block = request(1, 0, 4_000_000);
    send(&stream, &whole_block.encode(), None).await.unwrap();
    eventually("the node gives up", || {
        node.metrics.local_connections.get() == 0
    })
    .await;
    assert_eq!(node.metrics.in_flight_bytes.get(), 0);
    assert_eq!(node.answered(LocalAnswer::Bytes), 0);
}

/// Checks that clients are sent to the network when no memory is free. Requests there wait for it.
#[tokio::test]
async fn a_busy_node_sends_clients_of_the_socket_to_the_network() {
    let limits = ServerLimits {
        in_flight_bytes: 1 << 20,
        slow_reader_timeout: Duration::from_secs(600),
        ..ServerLimits::default()
    };
    let node = Node::start(limits, 8, Vec::new());
    let greedy = node.enter().await;
    send(&greedy, &request(1, 0, 4_000_000).encode(), None)
        .await
        .unwrap();
    eventually("it holds all", || {
        node.metrics.in_flight_bytes.get() == 4_000_000
    })
    .await;
    let stream = node.enter().await;
    let (answer, ..) = exchange(&stream, &request(1, 0, 1)).await;
    assert_eq!(answer.payload, LocalPayload::Elsewhere);
    let damaged = LocalRequest {
        damaged: true,
        ..request(1, 0, 1)
    };
    let (answer, ..) = exchange(&stream, &damaged).await;
    assert_eq!(answer.payload, LocalPayload::Elsewhere);
    // Passing a file takes no memory.
    let (answer, ..) = exchange(&stream, &request(0, 0, 1)).await;
    assert!(matches!(answer.payload, LocalPayload::File { .. }));
    assert_eq!(node.rejected(RejectReason::Busy), 2);
    drop(greedy);
    eventually("it is given back", || {
        node.metrics.in_flight_bytes.get() == 0
    })
    .await;

    let none = ServerLimits {
        requests: 0,
        ..ServerLimits::default()
    };
    let node = Node::start(none, 8, Vec::new());
    let stream = node.enter().await;
    let (answer, ..) = exchange(&stream, &request(0, 0, 1)).await;
    assert_eq!(answer.payload, LocalPayload::Elsewhere);
    assert_eq!(node.rejected(RejectReason::Busy), 1);
}

#[tokio::test]
async fn a_stopping_node_closes_its_connections() {
    let node = Node::standard();
    let stream = node.enter().await;
    exchange(&stream, &request(0, 0, 1)).await;
    node.stop.cancel();
    wait_for_close(&stream).await;
}

mod user;
