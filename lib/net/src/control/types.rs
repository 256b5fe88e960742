//! Arguments and results of calls to the coordinators.

use std::collections::BTreeMap;
use std::time::Duration;

use millpond_proto::wire::{BadMessage, pb};
use millpond_proto::{ClusterId, ClusterView, Finding, Lock, Mount, NodeId, NodeStats};

/// The answer to a node that joined.
#[derive(Debug, Clone, PartialEq)]
pub struct JoinReply {
    /// The node's number.
    pub node: NodeId,
    /// The cluster view, which contains the node.
    pub view: ClusterView,
    /// The certificate for the node's key, PEM.
    pub cert_pem: String,
    /// The cluster authority's certificate, PEM.
    pub ca_pem: String,
    /// Interval at which the node has to send heartbeats.
    pub heartbeat_interval: Duration,
}

impl TryFrom<pb::JoinResponse> for JoinReply {
    type Error = BadMessage;

    fn try_from(response: pb::JoinResponse) -> Result<Self, BadMessage> {
        Ok(Self {
            node: NodeId(response.node_id),
            view: view(response.view)?,
            cert_pem: response.cert_pem,
            ca_pem: response.ca_pem,
            heartbeat_interval: Duration::from_millis(response.heartbeat_interval_ms.max(1)),
        })
    }
}

/// The answer to a heartbeat.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HeartbeatReply {
    /// Version of the present cluster view.
    pub version: u64,
    /// True if the node has to drain: transfer its blocks, and then leave.
    pub drain: bool,
    /// Stores that the node has to test.
    pub trials: Vec<StoreTrial>,
}

/// A store that a cache node has to test before it is mounted. `Debug` does not print the options.
#[derive(Clone, PartialEq, Eq)]
pub struct StoreTrial {
    /// The number under which the node reports the results.
    pub id: u64,
    /// URI of the store.
    pub ufs: String,
    /// Options of the store's driver.
    pub options: BTreeMap<String, String>,
}

impl From<pb::Trial> for StoreTrial {
    fn from(trial: pb::Trial) -> Self {
        Self {
            id: trial.id,
            ufs: trial.ufs,
            options: trial.options.into_iter().collect(),
        }
    }
}

millpond_proto::debug_fields!(StoreTrial { id, ufs });

/// The checks that are made before a mount is added or changed.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub struct MountChecks {
    /// True to have a cache node test the store first, if there is a node.
    pub tries: bool,
    /// True to make the checks only, and change nothing.
    pub dry_run: bool,
}

/// The result of adding or changing a mount, or of a dry run.
#[derive(Debug, Clone, PartialEq)]
pub struct MountResult {
    /// The mount after the change.
    pub mount: Mount,
    /// The node that tested the store, with its findings; `None` if the store was not tested.
    pub tried: Option<(NodeId, Vec<Finding>)>,
    /// Risks of the mount in this cluster, each with its remedy.
    pub warnings: Vec<String>,
}

impl TryFrom<pb::MountResponse> for MountResult {
    type Error = BadMessage;

    fn try_from(response: pb::MountResponse) -> Result<Self, BadMessage> {
        let mount = response.mount;
        let mount = mount.ok_or_else(|| BadMessage("answer without a mount".into()))?;
        let findings = response.findings.into_iter().map(Into::into).collect();
        Ok(Self {
            mount: mount.try_into()?,
            tried: (response.tried_by > 0).then_some((NodeId(response.tried_by), findings)),
            warnings: response.warnings,
        })
    }
}

/// A client's new certificate.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CertifyReply {
    /// The cluster that issued the certificate.
    pub cluster: ClusterId,
    /// The certificate, PEM.
    pub cert_pem: String,
    /// The cluster authority's certificate, PEM.
    pub ca_pem: String,
}

impl TryFrom<pb::CertifyResponse> for CertifyReply {
    type Error = BadMessage;

    fn try_from(response: pb::CertifyResponse) -> Result<Self, BadMessage> {
        Ok(Self {
            cluster: response.cluster_id.as_slice().try_into()?,
            cert_pem: response.cert_pem,
            ca_pem: response.ca_pem,
        })
    }
}

/// The cluster view with the latest report of each node.
#[derive(Debug, Clone, PartialEq)]
pub struct ClusterStatus {
    /// The present cluster view.
    pub view: ClusterView,
    /// The reports, one per member.
    pub nodes: Vec<NodeStatus>,
    /// Address of the leading coordinator. Empty if there is none; the view may then lack the latest changes.
    // Coordinators name a leader only after a majority has confirmed it. One that is cut off may still believe that it
    // leads.
    pub leader: String,
    /// The clock of the coordinator that answered, in Unix milliseconds.
    pub clock_ms: u64,
}

/// A change that an operator makes to a cache node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum NodeUpdate {
    /// Sets whether the node is cordoned. A cordoned node owns no blocks, and serves those that it has cached.
    Cordoned(bool),
    /// Sets the node's share of blocks; `None` restores the share that the node asks for.
    Weight(Option<u32>),
    /// Removes a node that is dead or has left.
    Removed,
    /// Drains the node: it transfers its blocks to their new owners, and then leaves.
    Drained,
}

impl From<NodeUpdate> for pb::change_node_request::Change {
    fn from(change: NodeUpdate) -> Self {
        match change {
            NodeUpdate::Cordoned(cordoned) => Self::Cordoned(cordoned),
            NodeUpdate::Weight(weight) => Self::Weight(weight.unwrap_or(0)),
            NodeUpdate::Removed => Self::Removed(true),
            NodeUpdate::Drained => Self::Drained(true),
        }
    }
}

/// A file lock that a client holds or waits for.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LockInfo {
    /// The lock.
    pub lock: Lock,
    /// Name of the client.
    pub client: String,
    /// True if the client still waits for the lock.
    pub waits: bool,
}

impl TryFrom<pb::ListedLock> for LockInfo {
    type Error = BadMessage;

    fn try_from(listed: pb::ListedLock) -> Result<Self, BadMessage> {
        let lock = listed.lock;
        let lock = lock.ok_or_else(|| BadMessage("an entry without a lock".into()))?;
        Ok(Self {
            lock: lock.try_into()?,
            client: listed.client,
            waits: listed.waits,
        })
    }
}

/// The latest report of a cache node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NodeStatus {
    /// The node.
    pub node: NodeId,
    /// Time since the node's last heartbeat; `None` if this coordinator has not received one.
    pub heartbeat_age: Option<Duration>,
    /// The node's counters at that time.
    pub stats: NodeStats,
    /// Release of the node; empty if it is not known.
    pub release: String,
    /// Milliseconds by which the node's clock is ahead of the coordinator's; `None` if that is not known.
    pub clock_ahead_ms: Option<i64>,
    /// A sentence that says who cannot reach the node, and why; `None` if nobody reports that.
    pub unreachable: Option<String>,
}

impl TryFrom<pb::StatusResponse> for ClusterStatus {
    type Error = BadMessage;

    fn try_from(response: pb::StatusResponse) -> Result<Self, BadMessage> {
        let nodes = response.nodes.into_iter().map(|node| NodeStatus {
            node: NodeId(node.node_id),
            heartbeat_age: node.heartbeat_age_ms.map(Duration::from_millis),
            stats: node.stats.unwrap_or_default().into(),
            release: node.release,
            clock_ahead_ms: node.clock_ahead_ms,
            unreachable: node.unreachable,
        });
        Ok(Self {
            view: view(response.view)?,
            nodes: nodes.collect(),
            leader: response.leader,
            clock_ms: response.clock_ms,
        })
    }
}

fn view(view: Option<pb::View>) -> Result<ClusterView, BadMessage> {
    view.ok_or_else(|| BadMessage("answer without a view".into()))?
        .try_into()
}
