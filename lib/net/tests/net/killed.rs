//! Tests peers whose process has ended, so that their host refuses packets.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use millpond_net::block_client::{BlockClient, BlockClientConfig, PeerAddr};
use millpond_net::ca::ClusterCa;
use millpond_net::metrics::BlockClientMetrics;
use millpond_net::quic::QuicEndpoint;
use millpond_net::tls::PeerRole;
use millpond_proto::{ErrorKind, NodeId};

use super::support::{Behaviour, NODE, Node, TestClient, UdpForwarder, ca, eventually};

/// Returns a client that would wait for a silent peer longer than any test runs.
fn patient_client(ca: &ClusterCa) -> TestClient {
    let hour = Duration::from_secs(3600);
    let config = BlockClientConfig {
        connect_timeout: hour,
        silence_timeout: hour,
        backoff: hour,
        longest_backoff: hour,
        ..BlockClientConfig::default()
    };
    let endpoint = QuicEndpoint::client(&ca.issue(PeerRole::Client).unwrap()).unwrap();
    let metrics = Arc::new(BlockClientMetrics::default());
    let inner = BlockClient::new(endpoint, config, Arc::clone(&metrics));
    TestClient { inner, metrics }
}

#[tokio::test]
async fn a_request_in_flight_fails_when_the_port_closes() {
    let ca = ca();
    let node = Node::start(&ca, Behaviour::Hang);
    let forwarder = UdpForwarder::to(node.addr).await;
    let (client, peer) = (patient_client(&ca), forwarder.peer());
    let kill = async {
        eventually("the request", || {
            node.service.inside.load(Ordering::SeqCst) == 1
        })
        .await;
        drop(forwarder);
        eventually("the refusal", || {
            client.inner.ping(NODE);
            client.inner.is_down(NODE)
        })
        .await;
    };
    let (read, ()) = tokio::join!(client.read(&peer, 0, 100), kill);
    assert_eq!(read.unwrap_err().kind(), ErrorKind::Unavailable);
}

#[tokio::test]
async fn closed_ports_are_named_and_do_not_disturb_a_live_peer() {
    let ca = ca();
    let node = Node::start(&ca, Behaviour::Serve);
    let (client, live) = (patient_client(&ca), node.peer());
    for (number, any) in (100..).zip(["127.0.0.1:0", "[::1]:0"].repeat(5)) {
        // The host may have no IPv6.
        let Ok(socket) = std::net::UdpSocket::bind(any) else {
            continue;
        };
        // The port stays ours, and refuses everybody else.
        let addr = socket.local_addr().unwrap();
        socket.connect(addr).unwrap();
        let dead = PeerAddr {
            id: NodeId(number),
            addr: addr.to_string(),
        };
        client.inner.ping(NODE);
        let (served, refused) =
            tokio::join!(client.read(&live, 0, 300_000), client.read(&dead, 0, 1));
        assert_eq!(served.unwrap().bytes.len(), 300_000);
        let error = refused.unwrap_err().to_string();
        assert!(error.contains("nothing listens"), "{error}");
    }
    assert!(!client.inner.is_down(NODE));
}
