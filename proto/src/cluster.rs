//! The cluster's members, mounts and settings as one immutable value.

use serde::{Deserialize, Serialize};

use crate::block::BlockSize;
use crate::id::{ClusterId, Epoch, NodeId};
use crate::mount::MountTable;

/// The state of a cluster that the coordinator publishes: members, epoch, mounts and settings.
///
/// - A view is replaced as a whole and never modified.
/// - `version` grows with every change; `epoch` grows only with changes that move blocks to other nodes.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct ClusterView {
    /// The cluster that the view describes.
    pub cluster: ClusterId,
    /// Number of the view; grows with every change of any other field. Its upper bits name the
    /// [history](Self::history).
    pub version: u64,
    /// Number of the placement; grows with every change of membership or weight.
    pub epoch: Epoch,
    /// The size of every block of the cluster.
    pub block_size: BlockSize,
    /// All known cache nodes, sorted by id. Dead nodes stay until an operator removes them.
    pub members: Vec<Member>,
    /// The mount table: which store serves which path.
    pub mounts: MountTable,
    /// Certificates that every process must refuse.
    #[serde(default)]
    // Views are also read from disk, where an older release may have written them without this field.
    pub revoked: Vec<Revocation>,
}

/// A rule that makes all certificates of one name invalid that were signed before a given time.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Revocation {
    /// Name of the certificates' owner, such as `node-7` or `client-1f2e3d4c`.
    pub name: String,
    /// Seconds since 1970. Certificates that were signed at this time or later stay valid.
    pub before: u64,
}

/// Bits of a version below its history. Versions stay below 2^53, which JavaScript can count to.
const HISTORY_SHIFT: u32 = 20;

impl ClusterView {
    /// Returns the number of the history that the view belongs to: 0 until the coordinators have lost changes, and then the
    /// time at which they found that out, in seconds since 1970.
    // Part of the version, so that every release takes the views of a new history for later ones.
    pub const fn history(&self) -> u64 {
        self.version >> HISTORY_SHIFT
    }

    /// Returns the version with which `history` begins.
    pub const fn first_version(history: u64) -> u64 {
        history << HISTORY_SHIFT
    }

    /// Returns the member with this id.
    pub fn member(&self, id: NodeId) -> Option<&Member> {
        // Each request looks up the address of its node here, in clusters of up to thousands of nodes.
        let at = self.members.binary_search_by_key(&id, |m| m.id);
        at.ok().map(|at| &self.members[at])
    }

    /// Reports whether a certificate for `name` that was signed at `since` (seconds since 1970) is revoked.
    // Certificates are not listed one by one: clients come and go, and a list would grow with every command. A name and
    // a time cover all certificates of one owner, and the owner can return with a newer one.
    pub fn is_revoked(&self, name: &str, since: u64) -> bool {
        let mut revoked = self.revoked.iter();
        revoked.any(|revoked| revoked.name == name && since < revoked.before)
    }

    /// Returns the members that own blocks.
    pub fn serving(&self) -> impl Iterator<Item = &Member> {
        self.members.iter().filter(|m| m.state.serves())
    }
}

/// A cache node and its place in the cluster.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Member {
    /// The node's number.
    pub id: NodeId,
    /// `host:port` of the node's port for block requests: QUIC over UDP, and TCP at the same number.
    pub addr: String,
    /// `http://host:port` of its metrics and health endpoints; empty if it has none.
    #[serde(default)]
    pub admin: String,
    /// Failure domain of the node; empty if the operator names none.
    #[serde(default)]
    pub zone: String,
    /// The node's share of blocks relative to [`NORMAL_WEIGHT`](crate::ring::NORMAL_WEIGHT).
    pub weight: u32,
    /// Bytes that the node can cache, in memory and on disk together.
    pub capacity: u64,
    /// The node's state of membership.
    pub state: MemberState,
    /// Grows with every start of the node's process, so that calls of an earlier process can be refused.
    // A process that was thought dead may still send a heartbeat after its successor has joined.
    pub incarnation: u64,
}

crate::named_enum! {
    /// The state of a node's membership.
    #[derive(Serialize, Deserialize)]
    #[serde(rename_all = "lowercase")]
    #[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
    pub enum MemberState {
        /// Has joined and does not own blocks yet.
        Joining = "joining",
        /// Owns blocks and serves them.
        Active = "active",
        /// Serves the blocks that it has cached, but owns none.
        Draining = "draining",
        /// Has left the cluster in an orderly way.
        Left = "left",
        /// Stopped sending heartbeats.
        Dead = "dead",
    }
}

impl MemberState {
    /// Reports whether a member in this state owns blocks.
    pub const fn serves(self) -> bool {
        matches!(self, Self::Active)
    }
}

/// Counters of a cache node, sent with heartbeats and on request. They start at 0 with the process; numbers of cached
/// bytes and blocks are present values.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct NodeStats {
    /// Bytes in the memory tier.
    pub memory_used: u64,
    /// Limit of the memory tier in bytes.
    pub memory_capacity: u64,
    /// Bytes in the disk tier.
    pub disk_used: u64,
    /// Limit of the disk tier in bytes.
    pub disk_capacity: u64,
    /// Blocks in the memory tier.
    pub memory_blocks: u64,
    /// Blocks in the disk tier.
    pub disk_blocks: u64,
    /// Block requests answered from memory.
    pub memory_hits: u64,
    /// Block requests answered from disk.
    pub disk_hits: u64,
    /// Block requests that found no cached data. They started a fill, or waited for one.
    pub misses: u64,
    /// Bytes sent to clients and peers.
    pub served_bytes: u64,
    /// Requests sent to the UFS for block data.
    pub ufs_reads: u64,
    /// Bytes of block data received from the UFS.
    pub ufs_bytes: u64,
    /// Bytes of block data received from other nodes instead of the UFS.
    pub peer_bytes: u64,
    /// Cached blocks dropped because a checksum did not match.
    pub corrupt: u64,
    /// Requests answered with an error.
    pub errors: u64,
    /// Milliseconds since the process started.
    pub uptime_ms: u64,
    /// Directories of the disk tier that reads bypass because their disk fails.
    pub disks_not_read: u64,
    /// Directories of the disk tier that writes bypass because their disk fails.
    pub disks_not_written: u64,
    /// Disk operations that failed or took too long.
    pub disk_errors: u64,
    /// Blocks that the disk tier refused to store.
    pub disk_refused: u64,
    /// Bytes of cached blocks that the scrub verified.
    pub scrub_bytes: u64,
    /// Damaged blocks that the scrub found.
    pub scrub_bad_blocks: u64,
    /// Completed passes of the scrub.
    pub scrub_passes: u64,
    /// Progress of the present scrub pass in thousandths; 0 between passes.
    pub scrub_permille: u64,
    /// Blocks that this node transferred to their new owners while it drained.
    pub drained: u64,
    /// Blocks that this node still has to transfer before it can leave.
    pub drain_left: u64,
    /// Directories of the disk tier that stay below their capacity because their disk is full.
    #[serde(default)]
    pub disks_full: u64,
    /// The part of `memory_used` whose blocks are on disk too; an estimate for thousands of blocks.
    #[serde(default)]
    pub memory_also_on_disk: u64,
    /// Thousandths of the last seconds in which the node's process got no CPU time.
    #[serde(default)]
    pub stalled_permille: u64,
}

impl NodeStats {
    /// Returns the bytes of the cached blocks, each counted once.
    pub const fn used(&self) -> u64 {
        self.disk_used + self.memory_used.saturating_sub(self.memory_also_on_disk)
    }

    /// Returns the hits of both tiers divided by all block requests; `None` before the first request.
    pub fn hit_ratio(&self) -> Option<f64> {
        let hits = self.memory_hits + self.disk_hits;
        let total = hits + self.misses;
        (total > 0).then(|| hits as f64 / total as f64)
    }
}
