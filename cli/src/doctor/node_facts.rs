//! Sends every cache node a request over QUIC, and one over TCP.

use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use millpond_names::calls::trees::DiskState;
use millpond_net::NetError;
use millpond_net::block_client::{BlockClient, BlockClientConfig, PeerAddr, Transport};
use millpond_net::metrics::{BlockClientMetrics, Component};
use millpond_net::quic::QuicEndpoint;
use millpond_net::tls::TlsIdentity;
use millpond_proto::error::error_chain;
use millpond_proto::{Member, MemberState, NodeId};
use prometheus_client::registry::Registry;
use tokio::sync::Semaphore;
use tokio::time::Instant;

/// The most nodes that are contacted at a time. More handshakes at once would delay each other too much.
const PARALLEL_NODES: usize = 128;

/// The outcome of contacting a node, for each transport: the time of the handshake and one request, or the error.
#[derive(Debug, Clone)]
pub(super) struct NodeContact {
    pub(super) node: NodeId,
    pub(super) addr: String,
    pub(super) is_dead: bool,
    pub(super) quic: Result<Duration, String>,
    pub(super) tcp: Result<Duration, String>,
    /// The bytes of its disks that their default capacity leaves unused; 0 if it does not tell.
    pub(super) unused_disk: u64,
    /// The number of disks that it is scanning after its start.
    pub(super) disks_scanning: usize,
}

/// Contacts all `members` that have not left. Each has `patience` to accept a connection and answer.
/// Contacts none without an `identity`.
///
/// # Errors
/// If no socket can be opened, or the identity is unusable.
pub(super) async fn contact_all(
    members: &[Member],
    identity: Option<&TlsIdentity>,
    patience: Duration,
) -> Result<Vec<NodeContact>, NetError> {
    let Some(identity) = identity else {
        return Ok(Vec::new());
    };
    let (quic, tcp) = (
        &client(identity, Transport::Quic, patience)?,
        &client(identity, Transport::Tcp, patience)?,
    );
    let turns = &Semaphore::new(PARALLEL_NODES);
    let present = members
        .iter()
        .filter(|member| member.state != MemberState::Left);
    let contacts = present.map(|member| async move {
        let _turn = turns.acquire().await;
        let peer = PeerAddr::from(member);
        // A whole request over TCP, too: the kernel accepts connections for a process that hangs.
        let (over_quic, over_tcp) =
            tokio::join!(ask(quic, &peer, patience), ask(tcp, &peer, patience));
        let mut disks = None;
        if over_quic.is_ok() || over_tcp.is_ok() {
            let client = if over_quic.is_ok() { quic } else { tcp };
            let asking = client.call(&peer, DiskState {}, patience);
            disks = asking.await.ok();
        }
        let (unused_disk, disks_scanning) = disks.unwrap_or_default();
        NodeContact {
            node: peer.id,
            addr: peer.addr,
            is_dead: member.state == MemberState::Dead,
            quic: over_quic,
            tcp: over_tcp,
            unused_disk,
            disks_scanning: disks_scanning as usize,
        }
    });
    let contacts = join_all(contacts).await;
    quic.retain(|_| false);
    tcp.retain(|_| false);
    Ok(contacts)
}

/// Returns a client that uses only `transport`.
fn client(
    identity: &TlsIdentity,
    transport: Transport,
    patience: Duration,
) -> Result<BlockClient, NetError> {
    let config = BlockClientConfig {
        connect_timeout: patience,
        silence_timeout: patience,
        transport,
        ..BlockClientConfig::default()
    };
    let metrics = BlockClientMetrics::new(&mut Registry::default(), Component::Client);
    let client = BlockClient::new(QuicEndpoint::client(identity)?, config, Arc::new(metrics));
    client.replace_identity(identity)?;
    Ok(client)
}

/// Asks `peer` for its counters, and returns the time that it took.
async fn ask(
    client: &BlockClient,
    peer: &PeerAddr,
    patience: Duration,
) -> Result<Duration, String> {
    let start = Instant::now();
    match client.stats(peer, start + patience).await {
        Ok(_) => Ok(start.elapsed()),
        Err(NetError::Connect { why, .. }) => Err(why.to_string()),
        Err(error) => Err(error_chain(&error)),
    }
}
