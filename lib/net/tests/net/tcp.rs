//! Tests block requests over TCP.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use millpond_net::NetError;
use millpond_net::block_client::{BlockClientConfig, Transport};
use millpond_net::metrics::{self, CallOutcome};
use millpond_net::tls::{self, PeerRole};
use millpond_proto::wire::frame::{NodeOp, RESPONSE_HEADER_LEN, Tier};
use millpond_proto::{ClusterId, ErrorKind};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::time::timeout;
use tokio_util::task::TaskTracker;

use super::support::{
    Behaviour, NODE, Node, TestClient, ca, content, deadline_in, eventually, read,
};

/// Returns a client that uses TCP.
pub(crate) fn over_tcp(ca: &millpond_net::ca::ClusterCa) -> TestClient {
    let config = BlockClientConfig {
        transport: Transport::Tcp,
        backoff: Duration::from_millis(75),
        ..BlockClientConfig::default()
    };
    TestClient::with_config(ca, config)
}

/// Returns the number of connections that the client has opened.
pub(crate) fn connects(client: &TestClient) -> u64 {
    let ok = [("outcome", CallOutcome::Ok)];
    client.metrics.connects.get_or_create(&ok).get()
}

#[tokio::test]
async fn consecutive_requests_share_one_connection() {
    let ca = ca();
    let node = Node::start(&ca, Behaviour::Serve);
    let client = over_tcp(&ca);
    let whole = content(4 << 20);
    for (offset, len) in [(0, 4 << 20), (65_535, 2), (7, 1), (100, 0), (9, 100_000)] {
        let data = client.read(&node.peer(), offset, len).await.unwrap();
        assert!(data.bytes == whole.slice(offset as usize..(offset + len) as usize));
    }
    let stats = client.inner.stats(&node.peer(), deadline_in(20_000)).await;
    assert_eq!(stats.unwrap().corrupt, 17);
    let mut probe = read(0, 4 << 20);
    probe.op = NodeOp::Probe;
    let peer = node.peer();
    let probed = client.inner.request(&peer, &probe, deadline_in(20_000));
    assert_eq!(probed.await.unwrap().head.tier, Tier::Disk);
    node.behave(Behaviour::Refuse);
    let refused = client.read(&node.peer(), 0, 100).await.unwrap_err();
    assert_eq!(refused.kind(), ErrorKind::Stale);
    assert!(
        refused.to_string().contains("the object changed"),
        "{refused}"
    );
    assert_eq!(connects(&client), 1);
    let transport = metrics::DataTransport::Tcp;
    let labels = [("transport", transport)];
    assert!(client.metrics.read_bytes.get_or_create(&labels).get() > 4 << 20);
}

#[tokio::test]
async fn a_process_with_few_open_files_makes_a_burst_wait_for_its_connections() {
    const FILE_LIMIT: u64 = 200;
    // The limit is that of the whole process, so the test runs again in one of its own.
    if rustix::process::getrlimit(rustix::process::Resource::Nofile).current != Some(FILE_LIMIT) {
        let again = std::process::Command::new("sh")
            .args([
                "-c",
                &format!("ulimit -n {FILE_LIMIT} && exec \"$@\""),
                "sh",
            ])
            .arg(std::env::current_exe().unwrap())
            .arg("a_process_with_few_open_files")
            .output()
            .unwrap();
        let report = String::from_utf8_lossy(&again.stdout);
        return assert!(report.contains("1 passed"), "{report}");
    }
    let ca = ca();
    let nodes = [(); 3].map(|()| Node::start(&ca, Behaviour::Serve));
    let clients = [(); 3].map(|()| over_tcp(&ca));
    let reads =
        (0..600).map(async |n: usize| clients[n % 3].read(&nodes[n % 3].peer(), 0, 100).await);
    futures::future::try_join_all(reads).await.unwrap();
    let opened: u64 = clients.iter().map(connects).sum();
    assert!(opened <= FILE_LIMIT / 4 + 3 * 4, "{opened}");
}

#[tokio::test]
async fn concurrent_requests_use_connections_of_their_own_and_reuse_them() {
    let ca = ca();
    let node = Node::start(&ca, Behaviour::Serve);
    let client = Arc::new(over_tcp(&ca));
    let peer = node.peer();
    for _ in 0..3 {
        let tasks = TaskTracker::new();
        let handles: Vec<_> = (0..20)
            .map(|i| {
                let (client, peer) = (Arc::clone(&client), peer.clone());
                tasks.spawn(async move { client.read(&peer, i, 100_000).await.unwrap() })
            })
            .collect();
        for (i, handle) in handles.into_iter().enumerate() {
            assert!(handle.await.unwrap().bytes == content(100_000 + i)[i..]);
        }
    }
    let opened = connects(&client);
    assert!((1..=20).contains(&opened), "{opened}");
    node.server.shutdown().await;
}

#[tokio::test]
async fn a_failed_response_ends_only_its_own_connection() {
    let ca = ca();
    let node = Node::start(&ca, Behaviour::AbortHalfWay);
    let client = over_tcp(&ca);
    for behaviour in [Behaviour::AbortHalfWay, Behaviour::DropHalfWay] {
        node.behave(behaviour);
        let error = client.read(&node.peer(), 0, 1 << 20).await.unwrap_err();
        assert_eq!(error.kind(), ErrorKind::Unavailable, "{error}");
    }
    node.behave(Behaviour::TooMuch);
    let error = client.read(&node.peer(), 0, 1000).await.unwrap_err();
    assert!(matches!(error, NetError::Frame { .. }), "{error}");
    node.behave(Behaviour::WrongChecksum);
    let error = client
        .read(&node.peer(), 65_536, 200_000)
        .await
        .unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Corrupt);

    // Dropping a request ends the work of the service.
    let inside = || node.service.inside.load(Ordering::SeqCst);
    for behaviour in [Behaviour::Hang, Behaviour::Endless] {
        node.behave(behaviour);
        let peer = node.peer();
        let asked = client.read(&peer, 0, 1 << 20);
        tokio::select! {
            _ = asked => panic!("it does not end"),
            () = eventually("the request is inside", || inside() == 1) => {}
        }
        eventually("the service's future is dropped", || inside() == 0).await;
    }
    node.behave(Behaviour::Serve);
    client.read(&node.peer(), 0, 1 << 20).await.unwrap();
    assert!(!client.inner.is_down(NODE));
}

#[tokio::test]
async fn plain_rustls_understands_the_records() {
    let ca = ca();
    let node = Node::start(&ca, Behaviour::Serve);
    let tls = tls::tcp_client_config(&ca.issue(PeerRole::Client).unwrap()).unwrap();
    let socket = TcpStream::connect(node.addr).await.unwrap();
    let name = NODE.to_string().try_into().unwrap();
    let connecting = tokio_rustls::TlsConnector::from(Arc::new(tls)).connect(name, socket);
    let mut stream = connecting.await.unwrap();
    let mut request = read(0, 1 << 20);
    request.deadline_ms = 20_000;
    stream.write_all(&request.encode().unwrap()).await.unwrap();
    stream.flush().await.unwrap();
    let mut answer = vec![0; RESPONSE_HEADER_LEN + (1 << 20)];
    stream.read_exact(&mut answer).await.unwrap();
    assert!(answer[RESPONSE_HEADER_LEN..] == content(1 << 20));
}

#[tokio::test]
async fn a_connection_without_tls_gets_no_answer() {
    let ca = ca();
    let node = Node::start(&ca, Behaviour::Serve);
    let mut stream = TcpStream::connect(node.addr).await.unwrap();
    let request = b"GET / HTTP/1.1\r\nHost: node\r\n\r\n";
    stream.write_all(request).await.unwrap();
    let mut answer = Vec::new();
    // An alert of TLS, at most.
    drop(
        timeout(Duration::from_secs(30), stream.read_to_end(&mut answer))
            .await
            .unwrap(),
    );
    assert!(
        answer.len() <= 7 && !answer.starts_with(b"HTTP"),
        "{answer:?}"
    );
    assert!(node.service.callers.lock().is_empty());
    over_tcp(&ca).read(&node.peer(), 0, 10).await.unwrap();
}

#[tokio::test]
async fn connections_to_other_clusters_and_stopped_nodes_fail() {
    let ca = ca();
    let node = Node::start(&ca, Behaviour::Serve);
    let other = millpond_net::ca::ClusterCa::create(&ClusterId([9; 16])).unwrap();
    let error = over_tcp(&other).read(&node.peer(), 0, 10).await;
    assert!(matches!(error, Err(NetError::Connect { .. })), "{error:?}");

    let client = over_tcp(&ca);
    let peer = node.peer();
    client.read(&peer, 0, 10).await.unwrap();
    let addr = node.addr;
    node.server.shutdown().await;
    let error = client.read(&peer, 0, 10).await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Unavailable, "{error}");
    assert!(client.inner.is_down(NODE));
    // The node is connected to again, although an earlier connection was open when it stopped.
    let limits = millpond_net::block_server::ServerLimits::default();
    let _again = Node::start_with(&ca, Behaviour::Serve, addr, limits);
    let mut tries = 0;
    while client.read(&peer, 0, 10).await.is_err() {
        tries += 1;
        assert!(tries < 200, "it does not come back");
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

#[tokio::test]
async fn a_question_does_not_wait_for_the_connections_of_reads() {
    let ca = ca();
    let node = Node::start(&ca, Behaviour::Hang);
    let client = over_tcp(&ca);
    let peer = node.peer();
    let reads = TaskTracker::new();
    for count in 1..=128 {
        let client = client.inner.clone();
        let peer = peer.clone();
        reads.spawn(async move { client.fetch(&peer, read(0, 10), deadline_in(60_000)).await });
        eventually("the read", || {
            node.service.inside.load(Ordering::SeqCst) == count
        })
        .await;
    }
    node.behave(Behaviour::Serve);
    client
        .inner
        .stats(&peer, deadline_in(20_000))
        .await
        .unwrap();
    assert_eq!(reads.len(), 128);
}
