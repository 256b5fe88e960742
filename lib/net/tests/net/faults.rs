//! Tests peers that send wrong data, give up, hang, disappear or do not exist.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use millpond_net::NetError;
use millpond_net::block_client::{BlockClientConfig, PeerAddr};
use millpond_net::metrics::{BlockRequestLabels, CallOutcome};
use millpond_proto::ErrorKind;
use tokio::net::UdpSocket;
use tokio::time::Instant;
use tokio_util::task::TaskTracker;

use super::support::{
    Behaviour, EPOCH, NODE, Node, TestClient, UdpForwarder, ca, deadline_in, eventually, read,
};

/// Returns a configuration with short timeouts.
fn impatient() -> BlockClientConfig {
    BlockClientConfig {
        connect_timeout: Duration::from_millis(600),
        silence_timeout: Duration::from_millis(600),
        stall_timeout: Duration::from_secs(10),
        backoff: Duration::from_millis(600),
        longest_backoff: Duration::from_millis(1200),
        ..BlockClientConfig::default()
    }
}

/// Returns the number of reads with this outcome.
fn count(client: &TestClient, outcome: CallOutcome) -> u64 {
    let labels = BlockRequestLabels {
        op: "read",
        outcome,
    };
    client.metrics.requests.get_or_create(&labels).get()
}

#[tokio::test]
async fn a_page_that_does_not_match_its_checksum_is_an_error() {
    let ca = ca();
    let node = Node::start(&ca, Behaviour::WrongChecksum);
    let client = TestClient::new(&ca);
    let error = client
        .read(&node.peer(), 65_536, 200_000)
        .await
        .unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Corrupt);
    assert!(
        matches!(error, NetError::Corrupt { page: 2, .. }),
        "{error}"
    );
    assert_eq!(client.metrics.corrupt_pages.get(), 1);
    assert_eq!(count(&client, CallOutcome::Failed(ErrorKind::Corrupt)), 1);
}

#[tokio::test]
async fn a_refusal_arrives_with_kind_message_and_epoch() {
    let ca = ca();
    let node = Node::start(&ca, Behaviour::Refuse);
    let client = TestClient::new(&ca);
    let error = client.read(&node.peer(), 0, 100).await.unwrap_err();
    assert_eq!(
        (error.kind(), error.epoch()),
        (ErrorKind::Stale, Some(EPOCH))
    );
    assert!(error.to_string().contains("the object changed"), "{error}");
    assert!(!client.inner.is_down(NODE), "a refusal is a sign of life");
}

#[tokio::test]
async fn an_aborted_response_is_an_error_with_its_reason() {
    let ca = ca();
    let node = Node::start(&ca, Behaviour::AbortHalfWay);
    let client = TestClient::new(&ca);
    let error = client.read(&node.peer(), 0, 1 << 20).await.unwrap_err();
    assert!(
        matches!(
            error,
            NetError::Reset {
                kind: ErrorKind::Stale,
                ..
            }
        ),
        "{error}"
    );
    node.behave(Behaviour::DropHalfWay);
    let error = client.read(&node.peer(), 0, 1 << 20).await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Internal, "{error}");
    node.behave(Behaviour::Serve);
    client.read(&node.peer(), 0, 1 << 20).await.unwrap();
}

#[tokio::test]
async fn a_response_longer_than_requested_is_refused_before_it_is_read() {
    let ca = ca();
    let node = Node::start(&ca, Behaviour::TooMuch);
    let client = TestClient::new(&ca);
    let error = client.read(&node.peer(), 0, 1000).await.unwrap_err();
    assert!(matches!(error, NetError::Frame { .. }), "{error}");
    assert!(error.kind().try_next_source());
}

#[tokio::test]
async fn a_hanging_service_costs_the_deadline_and_does_not_pause_the_node() {
    let ca = ca();
    let node = Node::start(&ca, Behaviour::Hang);
    let client = TestClient::with_config(&ca, impatient());
    let start = Instant::now();
    let error = client
        .inner
        .request(&node.peer(), &read(0, 10), deadline_in(2500))
        .await
        .unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Timeout, "{error}");
    assert!(
        start.elapsed() >= Duration::from_millis(2500),
        "{:?}",
        start.elapsed()
    );
    // It acknowledged everything all the while: the node is slow, not dead.
    assert!(!client.inner.is_down(NODE));
    eventually("the server gave up too", || {
        node.service.inside.load(Ordering::SeqCst) == 0
    })
    .await;
    node.behave(Behaviour::Serve);
    client.read(&node.peer(), 0, 10).await.unwrap();
}

#[tokio::test]
async fn dropping_a_request_ends_the_work_of_the_server() {
    let ca = ca();
    let node = Node::start(&ca, Behaviour::Hang);
    let client = TestClient::new(&ca);
    let peer = node.peer();
    let wanted = read(0, 10);
    let request = client.inner.request(&peer, &wanted, deadline_in(30_000));
    let inside = || node.service.inside.load(Ordering::SeqCst);
    tokio::select! {
        _ = request => panic!("it hangs"),
        () = eventually("the request is inside", || inside() == 1) => {}
    }
    eventually("the service's future is dropped", || inside() == 0).await;

    // The same for an answer that is dropped after its head.
    node.behave(Behaviour::Endless);
    let response = client
        .inner
        .request(&peer, &read(0, 1 << 20), deadline_in(30_000))
        .await
        .unwrap();
    assert_eq!(inside(), 1);
    drop(response);
    eventually("the endless answer ends", || inside() == 0).await;
}

#[tokio::test]
async fn a_dead_node_costs_one_wait_and_is_paused_until_it_returns() {
    let ca = ca();
    // Sockets that have the port and never answer. The node will need it for UDP and TCP.
    let (black_hole, addr) = loop {
        let udp = UdpSocket::bind("127.0.0.1:0").await.unwrap();
        let addr = udp.local_addr().unwrap();
        let tcp = tokio::net::TcpSocket::new_v4().unwrap();
        if tcp.bind(addr).is_ok() {
            break ((udp, tcp), addr);
        }
    };
    let peer = PeerAddr {
        id: NODE,
        addr: addr.to_string(),
    };
    let client = Arc::new(TestClient::with_config(&ca, impatient()));
    // All requests that are made meanwhile share the one wait.
    let tasks = TaskTracker::new();
    let first: Vec<_> = (0..10)
        .map(|_| {
            let (client, peer) = (Arc::clone(&client), peer.clone());
            tasks.spawn(async move { client.read(&peer, 0, 10).await.unwrap_err() })
        })
        .collect();
    for error in first {
        let error = error.await.unwrap();
        assert!(matches!(error, NetError::Connect { .. }), "{error}");
    }
    assert!(client.inner.is_down(NODE));
    let failed = [("outcome", CallOutcome::Failed(ErrorKind::Unavailable))];
    let dials = || client.metrics.connects.get_or_create(&failed).get();
    assert_eq!(dials(), 1);
    let error = client.read(&peer, 0, 10).await.unwrap_err();
    assert!(
        matches!(error, NetError::Down { failures: 1, .. }),
        "{error}"
    );
    assert_eq!(error.kind(), ErrorKind::Unavailable);
    assert_eq!(dials(), 1, "no second attempt was made");

    drop(black_hole);
    let _node = Node::start_with(&ca, Behaviour::Serve, addr, Default::default());
    let deadline = deadline_in(15_000);
    while client.read(&peer, 0, 10).await.is_err() {
        assert!(Instant::now() < deadline, "the node is never used again");
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    assert!(!client.inner.is_down(NODE));
}

#[tokio::test]
async fn a_node_that_disappears_fails_requests_before_their_deadline() {
    let ca = ca();
    let node = Node::start(&ca, Behaviour::Serve);
    let wire = UdpForwarder::to(node.addr).await;
    let client = Arc::new(TestClient::with_config(&ca, impatient()));
    client.read(&wire.peer(), 0, 1 << 20).await.unwrap();

    wire.cut.store(true, Ordering::SeqCst);
    let start = Instant::now();
    let tasks = TaskTracker::new();
    let failing: Vec<_> = (0..5)
        .map(|_| {
            let (client, peer) = (Arc::clone(&client), wire.peer());
            tasks.spawn(async move { client.read(&peer, 0, 10).await.unwrap_err() })
        })
        .collect();
    for error in failing {
        let error = error.await.unwrap();
        assert_eq!(error.kind(), ErrorKind::Unavailable, "{error}");
    }
    // Long before their deadline of 20 s.
    assert!(
        start.elapsed() < Duration::from_secs(10),
        "{:?}",
        start.elapsed()
    );
    assert_eq!(
        client.metrics.breaker_opens.get(),
        1,
        "the silence counts as one failure"
    );
    assert_eq!(client.metrics.connections.get(), 0);
    let error = client.read(&wire.peer(), 0, 10).await.unwrap_err();
    assert!(matches!(error, NetError::Down { .. }), "{error}");

    wire.cut.store(false, Ordering::SeqCst);
    let deadline = deadline_in(15_000);
    while client.read(&wire.peer(), 0, 10).await.is_err() {
        assert!(Instant::now() < deadline, "the node is never used again");
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

#[tokio::test]
async fn a_node_that_disappears_during_a_response_is_detected() {
    let ca = ca();
    let node = Node::start(&ca, Behaviour::Endless);
    let wire = UdpForwarder::to(node.addr).await;
    let client = TestClient::with_config(&ca, impatient());
    let request = read(0, 1 << 20);
    let response = client
        .inner
        .request(&wire.peer(), &request, deadline_in(60_000))
        .await
        .unwrap();
    wire.cut.store(true, Ordering::SeqCst);
    let start = Instant::now();
    let error = response.read_data().await.unwrap_err();
    assert!(matches!(error, NetError::Silent { .. }), "{error}");
    assert!(start.elapsed() < Duration::from_secs(30));
    assert!(client.inner.is_down(NODE));
}

#[tokio::test]
async fn a_restarted_node_is_connected_to_at_once() {
    let ca = ca();
    let node = Node::start(&ca, Behaviour::Serve);
    let (addr, peer) = (node.addr, node.peer());
    let client = TestClient::new(&ca);
    client.read(&peer, 0, 10).await.unwrap();
    node.server.shutdown().await;
    eventually("the client sees the connection close", || {
        client.metrics.connections.get() == 0 || !client.inner.is_down(NODE)
    })
    .await;
    // The old endpoint lets go of its port when its last task ends.
    let deadline = deadline_in(10_000);
    while std::net::UdpSocket::bind(addr).is_err() {
        assert!(Instant::now() < deadline, "the port is never free");
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    let _node = Node::start_with(&ca, Behaviour::Serve, addr, Default::default());
    client.read(&peer, 0, 10).await.unwrap();
}

#[tokio::test]
async fn the_error_names_an_address_that_does_not_resolve() {
    let client = TestClient::with_config(&ca(), impatient());
    let peer = PeerAddr {
        id: NODE,
        addr: "no such host:1".into(),
    };
    let error = client.read(&peer, 0, 10).await.unwrap_err();
    assert!(error.to_string().contains("no such host"), "{error}");
    assert_eq!(error.kind(), ErrorKind::Unavailable);
}
