//! Tests the limits that protect a server from its callers.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use millpond_net::block_server::ServerLimits;
use millpond_net::metrics::RejectReason;
use millpond_net::quic;
use millpond_net::tls::PeerRole;
use millpond_proto::ErrorKind;
use millpond_proto::wire::frame::{NodeOp, NodeRequest, RESPONSE_HEADER_LEN, ResponseHead};
use millpond_proto::wire::query::PathQuery;
use quinn::{Connection, RecvStream};
use tokio_util::task::TaskTracker;

use super::support::{Behaviour, NODE, Node, TestClient, ca, deadline_in, eventually, read};

/// Starts a node with these limits. Returns it with the authority of its cluster.
fn start(behaviour: Behaviour, limits: ServerLimits) -> (millpond_net::ca::ClusterCa, Node) {
    let ca = ca();
    let node = Node::start_with(&ca, behaviour, "127.0.0.1:0".parse().unwrap(), limits);
    (ca, node)
}

/// Connects without the block client, which keeps to the rules of the protocol.
async fn raw_connection(
    ca: &millpond_net::ca::ClusterCa,
    node: &Node,
) -> (quinn::Endpoint, Connection) {
    let endpoint = quic::QuicEndpoint::client(&ca.issue(PeerRole::Client).unwrap())
        .unwrap()
        .quinn;
    let connecting = endpoint.connect(node.addr, &NODE.to_string()).unwrap();
    (endpoint, connecting.await.unwrap())
}

/// Receives the head of a response.
async fn head(recv: &mut RecvStream) -> ResponseHead {
    let mut bytes = [0; RESPONSE_HEADER_LEN];
    recv.read_exact(&mut bytes).await.unwrap();
    ResponseHead::decode(&bytes).unwrap()
}

/// Returns the number of refused requests and connections with this reason.
fn rejected(node: &Node, reason: RejectReason) -> u64 {
    node.metrics
        .rejected
        .get_or_create(&[("reason", reason)])
        .get()
}

#[tokio::test]
async fn a_malformed_request_is_refused_and_the_connection_stays_usable() {
    let limits = ServerLimits {
        request_timeout: Duration::from_millis(300),
        ..ServerLimits::default()
    };
    let (ca, node) = start(Behaviour::Serve, limits);
    let (_endpoint, connection) = raw_connection(&ca, &node).await;
    let good = read(0, 10).encode().unwrap();
    let mut version = good.clone();
    version[2] = 9;
    let mut long_source = good.clone();
    long_source[6..8].copy_from_slice(&u16::MAX.to_le_bytes());
    let mut bad_source = good.clone();
    bad_source[6..8].copy_from_slice(&3u16.to_le_bytes());
    bad_source.extend_from_slice(&[0xff; 3]);
    let mut past_any_block = good.clone();
    past_any_block[40..48].copy_from_slice(&[0xff; 8]);
    let mut unknown_op = good.clone();
    unknown_op[3] = 200;
    let cases: [(&[u8], ErrorKind); 8] = [
        (
            b"GET / HTTP/1.1\r\nHost: x\r\nUser-Agent: y\r\nAccept: everything/at-all\r\n\r\n",
            ErrorKind::Invalid,
        ),
        (b"", ErrorKind::Invalid),
        (&good[..20], ErrorKind::Invalid),
        (&version, ErrorKind::Unsupported),
        (&long_source, ErrorKind::Invalid),
        (&bad_source, ErrorKind::Invalid),
        (&past_any_block, ErrorKind::Invalid),
        (&unknown_op, ErrorKind::Invalid),
    ];
    for (bytes, kind) in cases {
        let (mut send, mut recv) = connection.open_bi().await.unwrap();
        send.write_all(bytes).await.unwrap();
        send.finish().unwrap();
        let head = head(&mut recv).await;
        assert_eq!(
            head.outcome,
            Err(kind),
            "{}",
            String::from_utf8_lossy(bytes)
        );
        let message = recv.read_to_end(1 << 14).await.unwrap();
        assert_eq!(message.len(), head.trailer_len as usize);
    }
    assert_eq!(rejected(&node, RejectReason::Malformed), 8);

    // A request that never ends.
    let (mut send, mut recv) = connection.open_bi().await.unwrap();
    send.write_all(&good[..30]).await.unwrap();
    assert_eq!(head(&mut recv).await.outcome, Err(ErrorKind::Timeout));

    assert!(
        node.service.callers.lock().is_empty(),
        "none reached the service"
    );
    // The connection goes on.
    let (mut send, mut recv) = connection.open_bi().await.unwrap();
    send.write_all(&good).await.unwrap();
    send.finish().unwrap();
    assert_eq!(head(&mut recv).await.outcome, Ok(()));
}

#[tokio::test]
async fn requests_that_wait_for_changes_leave_room_for_reads() {
    let limits = ServerLimits {
        requests: 1,
        ..ServerLimits::default()
    };
    let (ca, node) = start(Behaviour::Hang, limits);
    let (_endpoint, connection) = raw_connection(&ca, &node).await;
    let watch = NodeRequest {
        op: NodeOp::Watch,
        query: Some(PathQuery::Lease {
            seen: None,
            origin: 1,
        }),
        ..read(0, 10)
    };
    let mut held = Vec::new();
    for request in [&watch, &watch, &read(0, 10)] {
        let (mut send, recv) = connection.open_bi().await.unwrap();
        send.write_all(&request.encode().unwrap()).await.unwrap();
        held.push(recv);
    }
    let inside = || node.service.inside.load(Ordering::SeqCst);
    eventually("all are inside", || inside() == 3).await;
}

#[tokio::test]
async fn requests_beyond_the_limits_fail_with_busy_at_once() {
    let limits = ServerLimits {
        requests: 6,
        requests_per_connection: 4,
        ..ServerLimits::default()
    };
    let (ca, node) = start(Behaviour::Hang, limits);
    let frame = read(0, 10).encode().unwrap();
    let open = async |connection: &Connection| {
        let (mut send, recv) = connection.open_bi().await.unwrap();
        send.write_all(&frame).await.unwrap();
        recv
    };
    let inside = || node.service.inside.load(Ordering::SeqCst);
    let (_endpoint, one) = raw_connection(&ca, &node).await;
    let mut held = Vec::new();
    for _ in 0..4 {
        held.push(open(&one).await);
    }
    eventually("four are inside", || inside() == 4).await;
    let mut fifth = open(&one).await;
    assert_eq!(head(&mut fifth).await.outcome, Err(ErrorKind::Busy));

    let (_endpoint, two) = raw_connection(&ca, &node).await;
    held.push(open(&two).await);
    held.push(open(&two).await);
    eventually("six are inside", || inside() == 6).await;
    let mut seventh = open(&two).await;
    assert_eq!(head(&mut seventh).await.outcome, Err(ErrorKind::Busy));
    assert_eq!(rejected(&node, RejectReason::Busy), 2);

    node.behave(Behaviour::Serve);
    // Probes have places of their own, at the server and on the connection. Fills have at the server.
    for (connection, cached_only) in [(&one, false), (&two, true)] {
        let probe = NodeRequest {
            op: NodeOp::Probe,
            cached_only,
            ..read(0, 0)
        };
        let (mut send, mut recv) = connection.open_bi().await.unwrap();
        send.write_all(&probe.encode().unwrap()).await.unwrap();
        assert_eq!(head(&mut recv).await.outcome, Ok(()));
    }
    drop(held);
    eventually("the places are free again", || inside() == 0).await;
    TestClient::new(&ca)
        .read(&node.peer(), 0, 10)
        .await
        .unwrap();
}

#[tokio::test]
async fn connections_beyond_the_limit_are_refused() {
    let limits = ServerLimits {
        connections: 1,
        ..ServerLimits::default()
    };
    let (ca, node) = start(Behaviour::Serve, limits);
    let (endpoint, first) = raw_connection(&ca, &node).await;
    let second = endpoint.connect(node.addr, &NODE.to_string()).unwrap();
    assert!(second.await.is_err());
    assert_eq!(rejected(&node, RejectReason::Connections), 1);
    first.close(0u32.into(), b"");
    eventually("the place is free", || node.metrics.connections.get() == 0).await;
    TestClient::new(&ca)
        .read(&node.peer(), 0, 10)
        .await
        .unwrap();
}

#[tokio::test]
async fn bytes_in_flight_stay_within_their_limit() {
    const LIMIT: u64 = 1 << 20;
    let limits = ServerLimits {
        in_flight_bytes: LIMIT,
        longest_wait: Duration::from_secs(600),
        ..ServerLimits::default()
    };
    let (ca, node) = start(Behaviour::Serve, limits);
    let client = Arc::new(TestClient::new(&ca));
    let tasks = TaskTracker::new();
    for i in 0..24 {
        let (client, peer) = (Arc::clone(&client), node.peer());
        tasks.spawn(async move {
            client.read(&peer, i, 400_000).await.unwrap();
        });
    }
    tasks.close();
    let mut peak = 0;
    while !tasks.is_empty() {
        peak = peak.max(node.metrics.in_flight_bytes.get());
        tokio::task::yield_now().await;
    }
    assert!(peak > 0 && peak as u64 <= LIMIT, "{peak}");
    // A block larger than the limit passes alone.
    client.read(&node.peer(), 0, 3 << 20).await.unwrap();
    eventually("all are given back", || {
        node.metrics.in_flight_bytes.get() == 0
    })
    .await;
}

/// Checks that a caller that waits for memory is refused while it has time to ask another node.
#[tokio::test]
async fn a_response_that_waits_too_long_for_memory_fails_with_busy() {
    let limits = ServerLimits {
        in_flight_bytes: 1 << 20,
        longest_wait: Duration::from_millis(100),
        slow_reader_timeout: Duration::from_secs(600),
        ..ServerLimits::default()
    };
    let (ca, node) = start(Behaviour::Serve, limits);
    // A response larger than the flow-control windows, which is never read: it holds all memory.
    let (_endpoint, greedy) = raw_connection(&ca, &node).await;
    let (mut send, mut held) = greedy.open_bi().await.unwrap();
    send.write_all(&read(0, 48 << 20).encode().unwrap())
        .await
        .unwrap();
    assert_eq!(head(&mut held).await.outcome, Ok(()));
    let client = TestClient::new(&ca);
    for turn in 1..4 {
        let error = client.read(&node.peer(), 0, 1000).await.unwrap_err();
        assert_eq!(error.kind(), ErrorKind::Busy, "{error}");
        assert_eq!(rejected(&node, RejectReason::Busy), turn);
    }
    // A request that needs no memory is answered.
    let stats = NodeRequest {
        op: NodeOp::Probe,
        ..read(0, 0)
    };
    let peer = node.peer();
    let answer = client.inner.request(&peer, &stats, deadline_in(20_000));
    assert_eq!(answer.await.unwrap().head.data_len, 0);
    // So is one whose answer is no block data.
    client
        .inner
        .stats(&peer, deadline_in(20_000))
        .await
        .unwrap();
    greedy.close(0u32.into(), b"");
    eventually("it is given back", || {
        node.metrics.in_flight_bytes.get() == 0
    })
    .await;
    client.read(&node.peer(), 0, 1000).await.unwrap();
}

/// Checks that many streams without a request use up the limit of their own connection only.
#[tokio::test]
async fn idle_streams_do_not_block_other_connections() {
    let limits = ServerLimits {
        requests: 4,
        requests_per_connection: 8,
        request_timeout: Duration::from_secs(600),
        ..ServerLimits::default()
    };
    let (ca, node) = start(Behaviour::Serve, limits);
    let (_endpoint, flood) = raw_connection(&ca, &node).await;
    let frame = read(0, 10).encode().unwrap();
    let mut streams = Vec::new();
    for _ in 0..64 {
        let (mut send, recv) = flood.open_bi().await.unwrap();
        send.write_all(&frame[..10]).await.unwrap();
        streams.push((send, recv));
    }
    // The 48 streams beyond the limit of the connection are refused. The others wait for the rest of their requests.
    eventually("the flood is cut off", || {
        rejected(&node, RejectReason::Busy) == 48
    })
    .await;
    let client = TestClient::new(&ca);
    for _ in 0..8 {
        client.read(&node.peer(), 0, 10).await.unwrap();
    }
    assert_eq!(rejected(&node, RejectReason::Busy), 48);
    flood.close(0u32.into(), b"");
    eventually("its connection is gone", || {
        node.metrics.connections.get() == 1
    })
    .await;
}

/// Checks that a request which never ends is dropped and counted.
#[tokio::test]
async fn an_incomplete_request_is_refused_after_the_timeout() {
    let limits = ServerLimits {
        request_timeout: Duration::from_millis(50),
        ..ServerLimits::default()
    };
    let (ca, node) = start(Behaviour::Serve, limits);
    let (_endpoint, connection) = raw_connection(&ca, &node).await;
    let frame = read(0, 10).encode().unwrap();
    let mut streams = Vec::new();
    for _ in 0..8 {
        let (mut send, recv) = connection.open_bi().await.unwrap();
        send.write_all(&frame[..10]).await.unwrap();
        streams.push((send, recv));
    }
    eventually("all are given up", || {
        rejected(&node, RejectReason::Malformed) == 8
    })
    .await;
    assert!(node.service.callers.lock().is_empty());
}

#[tokio::test]
async fn a_response_that_nobody_reads_is_reset_after_the_timeout() {
    let limits = ServerLimits {
        slow_reader_timeout: Duration::from_millis(300),
        ..ServerLimits::default()
    };
    let (ca, node) = start(Behaviour::Serve, limits);
    let (_endpoint, connection) = raw_connection(&ca, &node).await;
    let (mut send, mut recv) = connection.open_bi().await.unwrap();
    // More than the stream's window, so that the server must wait for the reader.
    send.write_all(&read(0, 48 << 20).encode().unwrap())
        .await
        .unwrap();
    send.finish().unwrap();
    assert_eq!(head(&mut recv).await.outcome, Ok(()));
    eventually("the server gives up", || {
        node.service.undelivered.load(Ordering::SeqCst) == 1
    })
    .await;
    eventually("nothing is held any more", || {
        node.metrics.in_flight_bytes.get() == 0 && node.metrics.in_flight.get() == 0
    })
    .await;
    let end = recv.read_to_end(64 << 20).await;
    assert!(end.is_err(), "the caller sees a reset, not an end");
}

#[tokio::test]
async fn shutdown_waits_for_requests_in_flight() {
    let (ca, node) = start(Behaviour::Serve, ServerLimits::default());
    let client = Arc::new(TestClient::new(&ca));
    client.read(&node.peer(), 0, 10).await.unwrap();
    let request = read(0, 8 << 20);
    let response = client
        .inner
        .request(&node.peer(), &request, deadline_in(20_000))
        .await
        .unwrap();
    let tasks = TaskTracker::new();
    let reading = tasks.spawn(response.read_data());
    let peer = node.peer();
    node.server.shutdown().await;
    assert_eq!(reading.await.unwrap().unwrap().bytes.len(), 8 << 20);
    let error = client
        .inner
        .request(&peer, &read(0, 10), deadline_in(3000))
        .await
        .unwrap_err();
    assert!(error.kind().try_next_source(), "{error}");
}

#[tokio::test]
async fn shutdown_aborts_requests_after_the_timeout() {
    let limits = ServerLimits {
        drain_timeout: Duration::from_millis(200),
        ..ServerLimits::default()
    };
    let (ca, node) = start(Behaviour::Hang, limits);
    let client = Arc::new(TestClient::new(&ca));
    let (peer, in_task) = (node.peer(), Arc::clone(&client));
    let tasks = TaskTracker::new();
    let hanging = tasks.spawn(async move { in_task.read(&peer, 0, 10).await.unwrap_err() });
    eventually("it hangs", || {
        node.service.inside.load(Ordering::SeqCst) == 1
    })
    .await;
    node.server.shutdown().await;
    let error = hanging.await.unwrap();
    assert_eq!(error.kind(), ErrorKind::Unavailable, "{error}");
}

/// Checks both directions, because the size of packets decides throughput.
#[tokio::test]
async fn datagrams_grow_to_their_largest_size() {
    let (ca, node) = start(Behaviour::Serve, ServerLimits::default());
    let (_endpoint, connection) = raw_connection(&ca, &node).await;
    let frame = read(0, 2 << 20).encode().unwrap();
    let deadline = deadline_in(15_000);
    loop {
        let (mut send, mut recv) = connection.open_bi().await.unwrap();
        send.write_all(&frame).await.unwrap();
        send.finish().unwrap();
        let before = connection.stats().udp_rx;
        let got = recv.read_to_end(4 << 20).await.unwrap().len() as u64;
        let after = connection.stats();
        let datagrams = after.udp_rx.datagrams - before.datagrams;
        // Received datagrams have about 8,900 bytes each, except for a few small ones.
        let mean = got / datagrams.max(1);
        if mean > 5000 && after.path.current_mtu == quic::MAX_DATAGRAM {
            return;
        }
        assert!(
            tokio::time::Instant::now() < deadline,
            "{mean} bytes a datagram, MTU {}",
            after.path.current_mtu
        );
    }
}

/// Checks that the server keeps the deadline of a request, whatever the caller does later.
#[tokio::test]
async fn a_request_is_aborted_at_its_deadline() {
    let (ca, node) = start(Behaviour::Hang, ServerLimits::default());
    let (_endpoint, connection) = raw_connection(&ca, &node).await;
    let frame = NodeRequest {
        deadline_ms: 200,
        ..read(0, 10)
    };
    let (mut send, mut recv) = connection.open_bi().await.unwrap();
    send.write_all(&frame.encode().unwrap()).await.unwrap();
    send.finish().unwrap();
    let mut byte = [0];
    let reset = recv.read_exact(&mut byte).await.unwrap_err();
    let code = millpond_proto::wire::status::to_code(ErrorKind::Timeout);
    assert!(reset.to_string().contains(&code.to_string()), "{reset}");
    assert_eq!(node.service.inside.load(Ordering::SeqCst), 0);
}
