//! Tests the choice between QUIC and TCP.

use std::net::SocketAddr;
use std::sync::atomic::Ordering;

use millpond_net::block_client::{BlockClientConfig, TransportChoice};
use millpond_net::metrics::DataTransport;
use millpond_net::tcp::Encryption;
use millpond_proto::wire::frame::{NodeOp, NodeRequest};
use tokio::net::{TcpListener, TcpStream};
use tokio_util::task::{AbortOnDropHandle, TaskTracker};

use super::support::{
    Behaviour, NODE, Node, TestClient, UdpForwarder, ca, content, deadline_in, read,
};

/// Returns the number of bytes that `client` has received over `transport`.
fn received(client: &TestClient, transport: DataTransport) -> u64 {
    let labels = [("transport", transport)];
    client.metrics.read_bytes.get_or_create(&labels).get()
}

/// Returns a way to `target` that passes TCP, and UDP unless it is cut.
async fn forward_both(target: SocketAddr) -> (UdpForwarder, AbortOnDropHandle<()>) {
    let (udp, listener) = loop {
        let udp = UdpForwarder::to(target).await;
        if let Ok(listener) = TcpListener::bind(udp.addr).await {
            break (udp, listener);
        }
    };
    let forwarding = TaskTracker::new().spawn(async move {
        while let Ok((mut front, _)) = listener.accept().await {
            let mut back = TcpStream::connect(target).await.unwrap();
            TaskTracker::new()
                .spawn(async move { tokio::io::copy_bidirectional(&mut front, &mut back).await });
        }
    });
    (udp, AbortOnDropHandle::new(forwarding))
}

#[tokio::test]
async fn everything_takes_tcp_while_udp_is_blocked_and_quic_afterwards() {
    let ca = ca();
    let node = Node::start(&ca, Behaviour::Serve);
    let (way, _tcp) = forward_both(node.addr).await;
    way.cut.store(true, Ordering::SeqCst);
    let (client, peer) = (TestClient::new(&ca), way.peer());
    assert!(client.read(&peer, 0, 1 << 20).await.unwrap().bytes == content(1 << 20));
    client
        .inner
        .stats(&peer, deadline_in(20_000))
        .await
        .unwrap();
    assert_eq!(
        client.inner.transport_to(NODE),
        Some(TransportChoice::UdpBlocked)
    );
    assert_eq!(received(&client, DataTransport::Quic), 0);

    way.cut.store(false, Ordering::SeqCst);
    let deadline = deadline_in(30_000);
    while received(&client, DataTransport::Quic) == 0 {
        assert!(deadline_in(0) < deadline, "QUIC is not tried again");
        client.read(&peer, 0, 1000).await.unwrap();
    }
}

#[tokio::test]
async fn data_stay_with_quic_where_tcp_is_wanted_but_blocked() {
    let ca = ca();
    let node = Node::start(&ca, Behaviour::Serve);
    let way = UdpForwarder::to(node.addr).await;
    let config = BlockClientConfig {
        encryption: Encryption::Off,
        ..BlockClientConfig::default()
    };
    let client = TestClient::with_config(&ca, config);
    for _ in 0..3 {
        assert!(client.read(&way.peer(), 0, 100_000).await.unwrap().bytes == content(100_000));
    }
    assert_eq!(received(&client, DataTransport::Quic), 300_000);
    assert_eq!(client.inner.transport_to(NODE).unwrap().name(), "quic");
    assert!(!client.inner.is_down(NODE));
}

#[tokio::test]
async fn look_ups_take_tcp_where_data_do_and_quic_where_it_is_blocked() {
    let ca = ca();
    let node = Node::start(&ca, Behaviour::Serve);
    let only_udp = UdpForwarder::to(node.addr).await;
    let look_up = NodeRequest {
        op: NodeOp::Stat,
        ..read(0, 10)
    };
    for (peer, expected) in [
        (node.peer(), DataTransport::Tcp),
        (only_udp.peer(), DataTransport::Quic),
    ] {
        // Data take TCP then, but look-ups stay encrypted.
        let config = BlockClientConfig {
            encryption: Encryption::Off,
            ..BlockClientConfig::default()
        };
        let client = TestClient::with_config(&ca, config);
        let deadline = deadline_in(30_000);
        while received(&client, expected) < 200 {
            let answer = client.inner.request(&peer, &look_up, deadline).await;
            answer.unwrap().read_data().await.unwrap();
        }
        assert_eq!(received(&client, DataTransport::TcpClear), 0);
        assert!(!client.inner.is_down(NODE));
    }
    assert!(node.metrics.connections.get() <= 3);
}
