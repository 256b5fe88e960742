//! Tests successful requests, and which certificates may make them.

use std::sync::Arc;
use std::time::Duration;

use millpond_net::NetError;
use millpond_net::block_client::{BlockClient, BlockClientConfig, PeerAddr};
use millpond_net::metrics::{BlockClientMetrics, CallOutcome};
use millpond_net::quic;
use millpond_net::tls::{KeyRequest, PeerIdentity, PeerRole};
use millpond_proto::checksum::{crc32c, pieces};
use millpond_proto::wire::frame::{NodeOp, Tier};
use millpond_proto::{ClusterId, ErrorKind, NodeId};
use tokio_util::task::TaskTracker;

use super::support::{
    Behaviour, EPOCH, NODE, Node, TestClient, ca, content, deadline_in, eventually, read,
};

#[tokio::test]
async fn any_range_of_a_block_arrives_whole_and_verified() {
    let ca = ca();
    let node = Node::start(&ca, Behaviour::Serve);
    let client = TestClient::new(&ca);
    let whole = content(4 << 20);
    for (offset, len) in [
        (0, 4 << 20),
        (1 << 20, 1 << 20),
        (65_535, 2),
        (7, 1),
        (100, 0),
    ] {
        let request = read(offset, len);
        let response = client
            .inner
            .request(&node.peer(), &request, deadline_in(20_000))
            .await
            .unwrap();
        assert_eq!(
            (response.head.tier, response.head.epoch),
            (Tier::Memory, EPOCH)
        );
        let data = response.read_data().await.unwrap();
        assert_eq!(
            data.bytes,
            whole.slice(offset as usize..(offset + len) as usize)
        );
        let sums: Vec<u32> = pieces(offset, len)
            .map(|p| crc32c(&data.bytes[p.start as usize..(p.start + p.len) as usize]))
            .collect();
        assert_eq!(data.checksums, sums);
    }
    assert!(
        node.service
            .callers
            .lock()
            .iter()
            .all(|c| *c == PeerRole::Client)
    );
    client.inner.shutdown().await;
    eventually("the server sees the connection close", || {
        node.metrics.connections.get() == 0
    })
    .await;
    node.server.shutdown().await;
}

#[tokio::test]
async fn counters_and_tiers_are_requested_like_blocks() {
    let ca = ca();
    let node = Node::start(&ca, Behaviour::Serve);
    let client = TestClient::new(&ca);
    let stats = client
        .inner
        .stats(&node.peer(), deadline_in(20_000))
        .await
        .unwrap();
    assert_eq!(stats.corrupt, 17);
    let mut probe = read(0, 4 << 20);
    probe.op = NodeOp::Probe;
    let response = client
        .inner
        .request(&node.peer(), &probe, deadline_in(20_000))
        .await
        .unwrap();
    assert_eq!(response.head.tier, Tier::Disk);
    assert!(response.read_data().await.unwrap().bytes.is_empty());
}

#[tokio::test]
async fn many_requests_share_one_connection() {
    let ca = ca();
    let node = Node::start(&ca, Behaviour::Serve);
    let client = Arc::new(TestClient::new(&ca));
    let tasks = TaskTracker::new();
    let peer = node.peer();
    let handles: Vec<_> = (0..50)
        .map(|i| {
            let (client, peer) = (Arc::clone(&client), peer.clone());
            tasks.spawn(async move { client.read(&peer, i, 100_000).await.unwrap().bytes.len() })
        })
        .collect();
    for handle in handles {
        assert_eq!(handle.await.unwrap(), 100_000);
    }
    assert_eq!(client.metrics.connections.get(), 1);
    let ok = [("outcome", CallOutcome::Ok)];
    assert_eq!(client.metrics.connects.get_or_create(&ok).get(), 1);
    assert_eq!(client.metrics.received_bytes.get(), 50 * 100_000);
}

#[tokio::test]
async fn an_expired_certificate_is_refused() {
    let ca = ca();
    let node = Node::start(&ca, Behaviour::Serve);
    let lifetime = Duration::from_secs(3600);
    let request = async |signed_before: Duration| {
        let key = KeyRequest::generate().unwrap();
        let mut holder = PeerIdentity::new(PeerRole::Client);
        holder.since -= signed_before.as_secs();
        let signed = ca.sign_csr(&key.csr_pem, &holder, lifetime).unwrap();
        let identity = key.certified(ca.cert_pem().to_owned(), signed);
        let endpoint = quic::QuicEndpoint::client(&identity).unwrap().quinn;
        let metrics = Arc::new(BlockClientMetrics::default());
        let client = BlockClient::new(endpoint, BlockClientConfig::default(), metrics);
        let (peer, range) = (node.peer(), read(0, 10));
        let response = client.request(&peer, &range, deadline_in(10_000));
        response.await.map(|_| ()).map_err(|error| error.kind())
    };
    assert_eq!(request(lifetime / 2).await, Ok(()));
    assert_eq!(request(2 * lifetime).await, Err(ErrorKind::Unavailable));
}

#[tokio::test]
async fn a_certificate_of_another_cluster_is_refused() {
    let ca = ca();
    let node = Node::start(&ca, Behaviour::Serve);
    let other = millpond_net::ca::ClusterCa::create(&ClusterId([9; 16])).unwrap();
    let error = TestClient::new(&other)
        .read(&node.peer(), 0, 10)
        .await
        .unwrap_err();
    assert!(matches!(error, NetError::Connect { .. }), "{error}");
    assert_eq!(error.kind(), ErrorKind::Unavailable);
    // A client that would trust the server, but that the server does not trust.
    let mut identity = other.issue(PeerRole::Client).unwrap();
    identity.ca_pem = ca.cert_pem().to_owned();
    let endpoint = quic::QuicEndpoint::client(&identity).unwrap().quinn;
    let metrics = Arc::new(BlockClientMetrics::default());
    let client = BlockClient::new(endpoint, BlockClientConfig::default(), metrics);
    let error = client
        .request(&node.peer(), &read(0, 10), deadline_in(10_000))
        .await
        .unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Unavailable, "{error}");
    assert!(node.service.callers.lock().is_empty(), "nothing was served");
    eventually("the server counts it", || {
        let denied = [("reason", millpond_net::metrics::RejectReason::Denied)];
        node.metrics.rejected.get_or_create(&denied).get() >= 1
    })
    .await;
}

#[tokio::test]
async fn a_connection_to_a_node_of_another_name_fails() {
    let ca = ca();
    let node = Node::start(&ca, Behaviour::Serve);
    let client = TestClient::new(&ca);
    let wrong = PeerAddr {
        id: NodeId(2),
        addr: node.addr.to_string(),
    };
    let error = client.read(&wrong, 0, 10).await.unwrap_err();
    assert!(matches!(error, NetError::Connect { .. }), "{error}");
    client.read(&node.peer(), 0, 10).await.unwrap();
}

#[tokio::test]
async fn a_client_certificate_cannot_be_used_by_a_server() {
    let ca = ca();
    // The name is right, the purpose is not: no `serverAuth` in it.
    let client = ca.issue(PeerRole::Client).unwrap();
    let endpoint = quic::QuicEndpoint::server("127.0.0.1:0".parse().unwrap(), &client)
        .unwrap()
        .quinn;
    let addr = endpoint.local_addr().unwrap();
    let dialler = quic::QuicEndpoint::client(&client).unwrap().quinn;
    let accepting = async {
        if let Some(incoming) = endpoint.accept().await {
            let _ = incoming.await;
        }
    };
    let dialling = dialler.connect(addr, "client").unwrap();
    let (_, dialled) = tokio::join!(accepting, dialling);
    assert!(dialled.is_err());
}

#[tokio::test]
async fn a_node_connects_and_listens_on_one_endpoint() {
    let ca = ca();
    let (a, b) = (
        Node::start_on_small_host(&ca),
        Node::start(&ca, Behaviour::Serve),
    );
    let metrics = Arc::new(BlockClientMetrics::default());
    let endpoint = a.server.endpoint().clone();
    let client = BlockClient::new(endpoint, BlockClientConfig::default(), metrics);
    let response = client
        .request(&b.peer(), &read(0, 1000), deadline_in(20_000))
        .await
        .unwrap();
    response.read_data().await.unwrap();
    assert_eq!(*b.service.callers.lock(), [PeerRole::Node(NodeId(1))]);
    // Closing the client leaves the server of the same endpoint alone.
    client.shutdown().await;
    TestClient::new(&ca).read(&a.peer(), 0, 10).await.unwrap();
}

#[tokio::test]
async fn connections_to_old_addresses_and_removed_nodes_are_closed() {
    let ca = ca();
    let (old, new) = (
        Node::start(&ca, Behaviour::Serve),
        Node::start(&ca, Behaviour::Serve),
    );
    let client = TestClient::new(&ca);
    client.read(&old.peer(), 0, 10).await.unwrap();
    client.read(&new.peer(), 0, 10).await.unwrap();
    assert_eq!(new.service.callers.lock().len(), 1);
    assert_eq!(client.metrics.connections.get(), 1);
    client.inner.retain(|_| false);
    assert_eq!(client.metrics.connections.get(), 0);
    eventually("both connections are closed", || {
        old.metrics.connections.get() + new.metrics.connections.get() == 0
    })
    .await;
}

#[tokio::test]
async fn new_connections_use_the_replaced_identity() {
    let ca = ca();
    let node = Node::start(&ca, Behaviour::Serve);
    let client = TestClient::new(&ca);
    client.read(&node.peer(), 0, 10).await.unwrap();
    let fresh = ca.issue(PeerRole::Node(NodeId(1))).unwrap();
    quic::replace_identity(node.server.endpoint(), &fresh).unwrap();
    client
        .inner
        .replace_identity(&ca.issue(PeerRole::Node(NodeId(5))).unwrap())
        .unwrap();
    client.inner.retain(|_| false);
    client.read(&node.peer(), 0, 10).await.unwrap();
    let callers = node.service.callers.lock().clone();
    assert_eq!(callers, [PeerRole::Client, PeerRole::Node(NodeId(5))]);
}

/// Prints the throughput for readers of the test's log. No limit is asserted.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn throughput_over_loopback_is_printed() {
    let ca = ca();
    let node = Node::start(&ca, Behaviour::Serve);
    let client = Arc::new(TestClient::new(&ca));
    client.read(&node.peer(), 0, 1 << 20).await.unwrap();
    let start = std::time::Instant::now();
    let tasks = TaskTracker::new();
    for _ in 0..4 {
        let (client, peer) = (Arc::clone(&client), node.peer());
        tasks.spawn(async move {
            for i in 0..16 {
                let data = client.read(&peer, i, 1 << 20).await.unwrap();
                assert_eq!(data.bytes.len(), 1 << 20);
            }
        });
    }
    tasks.close();
    tasks.wait().await;
    let mib = 64.0 / start.elapsed().as_secs_f64();
    eprintln!("64 MiB in 1 MiB requests, 4 at a time: {mib:.0} MiB/s (debug build)");
    assert_eq!(client.metrics.received_bytes.get(), 65 << 20);
}

#[tokio::test]
async fn idle_connections_are_closed_but_not_those_of_a_waiting_request() {
    let ca = ca();
    let (idle, hanging) = (
        Node::start(&ca, Behaviour::Serve),
        Node::start(&ca, Behaviour::Hang),
    );
    let over_tcp = BlockClientConfig {
        transport: millpond_net::block_client::Transport::Tcp,
        ..BlockClientConfig::default()
    };
    let clients = [TestClient::new(&ca), TestClient::with_config(&ca, over_tcp)];
    let (waiter, peer, request) = (TestClient::new(&ca), hanging.peer(), read(0, 10));
    let falling_idle = async {
        eventually("the request is sent", || {
            hanging.metrics.connections.get() > 0
        })
        .await;
        for client in &clients {
            client.read(&idle.peer(), 0, 10).await.unwrap();
        }
        let (transport, deadline) = (clients[0].inner.transport_to(NODE), deadline_in(50_000));
        while idle.metrics.connections.get() > 0 {
            assert!(deadline_in(0) < deadline, "idle connections stay");
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
        assert_eq!(clients[0].inner.transport_to(NODE), transport);
    };
    tokio::select! {
        ended = waiter.inner.request(&peer, &request, deadline_in(60_000)) => panic!("{:?}", ended.err()),
        () = falling_idle => {}
    }
    assert_eq!(waiter.metrics.connections.get(), 1);
    for client in &clients {
        assert!(client.inner.unreachable().is_empty());
        client.read(&idle.peer(), 0, 10).await.unwrap();
    }
}

#[tokio::test]
async fn only_a_busy_client_has_several_connections_and_all_end_together() {
    let ca = ca();
    let node = Node::start(&ca, Behaviour::Serve);
    let config = BlockClientConfig {
        transport: millpond_net::block_client::Transport::Quic,
        ..BlockClientConfig::default()
    };
    // Only an endpoint that knows its identity can open further ones.
    let endpoint = quic::QuicEndpoint::client(&ca.issue(PeerRole::Client).unwrap()).unwrap();
    let client = BlockClient::new(endpoint, config, Arc::default());
    let peer = node.peer();
    let deadline = deadline_in(60_000);
    let whole = content(1 << 20);
    let fetch = |_| async {
        let fetched = client.fetch(&peer, read(0, 1 << 20), deadline).await;
        assert!(fetched.unwrap().data.bytes == whole);
    };
    for number in 0..4 {
        fetch(number).await;
    }
    assert_eq!(node.metrics.connections.get(), 1);
    // Up to six reads queue on one connection if round trips are long, as on a busy host.
    while node.metrics.connections.get() < 4 {
        futures::future::join_all((0..4 * 6).map(fetch)).await;
    }
    futures::future::join_all((0..8).map(fetch)).await;
    client.retain(|_| false);
    eventually("the end of all connections", || {
        node.metrics.connections.get() == 0
    })
    .await;
}
