//! One attempt to join the cluster.

use std::net::SocketAddr;
use std::time::{Duration, SystemTime};

use millpond_net::control::{ControlClient, ControlConfig};
use millpond_net::tls::{KeyRequest, TlsIdentity};
use millpond_proto::wire::pb;
use millpond_proto::{ClusterView, ErrorKind};

use crate::config::NodeConfig;
use crate::data_dir::{Membership, NodeDataDir};
use crate::error::NodeError;

use super::address::{admin_url, advertised_address};

/// The description that a node gives of itself when it joins.
#[derive(Debug, Clone)]
pub(crate) struct NodeDescription {
    /// The node's settings.
    pub config: NodeConfig,
    /// Address at which the node answers block requests, with the real port.
    pub listen: SocketAddr,
    /// Address of metrics and health. `None` for no endpoint.
    pub admin: Option<SocketAddr>,
    /// Size of the memory tier and the disk tier in bytes.
    pub capacity: u64,
    /// Number that grows with each start of the process. It tells the cluster which of two processes is the newer one.
    pub incarnation: u64,
}

/// The answer to a successful join: the node's number, certificate and first cluster view.
#[derive(Debug, Clone)]
pub(crate) struct JoinGrant {
    /// The cluster and the node's number in it.
    pub member: Membership,
    /// The node's key and certificate.
    pub identity: TlsIdentity,
    /// The cluster view that includes the node.
    pub view: ClusterView,
    /// Interval at which the cluster expects heartbeats.
    pub heartbeat_interval: Duration,
    /// Time at which the node must join again to get a new certificate.
    pub renew_at: SystemTime,
}

/// Sends one join request. Uses the granted identity for later calls to the coordinators, and stores it in the data
/// directory.
pub(super) async fn join_cluster(
    control: &ControlClient,
    about: &NodeDescription,
    key: &KeyRequest,
    data_dir: &mut NodeDataDir,
) -> Result<JoinGrant, NodeError> {
    let addr = advertised_address(
        about.config.advertise.as_deref(),
        about.listen,
        &about.config.coordinators,
    )
    .await?;
    let member = data_dir.member();
    let request = pb::JoinRequest {
        cluster_id: member.map(|m| m.cluster.0.to_vec()).unwrap_or_default(),
        node_id: member.map_or(0, |m| m.node.0),
        admin: admin_url(about.admin, &addr),
        addr,
        zone: about.config.zone.clone(),
        weight: about.config.weight.unwrap_or(0),
        capacity: about.capacity,
        incarnation: about.incarnation,
        // The coordinator signs this request for a certificate. The private key never leaves the node.
        csr_pem: key.csr_pem.clone(),
        // If the answer to a first join is lost, the next join gets the same node number by this id.
        data_dir_id: data_dir.id().to_vec(),
    };
    // A first join also uses up a token, so it waits for two commits.
    let first = control.with_patience(ControlConfig {
        call_timeout: 3 * super::CALL_TIMEOUT,
        patience: Duration::ZERO,
        ..ControlConfig::default()
    })?;
    let asked = if member.is_none() { &first } else { control };
    let joined = asked.join(&request).await.map_err(|source| {
        if is_refusal(source.kind()) {
            let path = data_dir.path().to_owned();
            NodeError::Refused { path, source }
        } else {
            NodeError::Net(source)
        }
    })?;
    let member = Membership {
        cluster: joined.view.cluster,
        node: joined.node,
    };
    let identity = TlsIdentity::new(joined.ca_pem, joined.cert_pem, key.key_pem.clone());
    let renew_at = identity.renew_at()?;
    data_dir.save_join(member, &identity)?;
    control.replace_identity(&identity)?;
    Ok(JoinGrant {
        member,
        identity,
        view: joined.view,
        heartbeat_interval: joined.heartbeat_interval,
        renew_at,
    })
}

/// Reports whether joining fails with this error again until an operator changes something.
pub(super) const fn is_permanent(error: &NodeError) -> bool {
    matches!(
        error,
        NodeError::Refused { .. } | NodeError::Unusable(_) | NodeError::Io { .. }
    )
}

/// Reports whether a coordinator's answer of this kind refuses the node itself. The other kinds are temporary.
const fn is_refusal(kind: ErrorKind) -> bool {
    match kind {
        ErrorKind::NotFound
        | ErrorKind::Invalid
        | ErrorKind::Unsupported
        | ErrorKind::Denied
        | ErrorKind::Stale => true,
        ErrorKind::Busy
        | ErrorKind::Unavailable
        | ErrorKind::Timeout
        | ErrorKind::Corrupt
        | ErrorKind::Internal => false,
    }
}
