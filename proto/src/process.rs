//! The reports that nodes and clients send about themselves, and the list of clients made of them.

use serde::{Deserialize, Serialize};

use crate::health::{StoreComplaint, StoreErrors};
use crate::{MountId, NodeId};

/// The present state of a node or client.
#[derive(Debug, Default, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ProcessState {
    /// Its release.
    pub release: String,
    /// The stores with which it has trouble.
    pub complaints: Vec<StoreComplaint>,
    /// The errors of all its stores since its start.
    pub store_errors: StoreErrors,
    /// The mounts whose stores have got requests from it, but have not answered any lately.
    pub silent_stores: Vec<MountId>,
    /// The reads, look-ups and opens that have failed since its start.
    pub failed_reads: u64,
    /// Microseconds that programs have waited for look-ups and opens since its start.
    pub look_up_wait_us: u64,
    /// True in its last report.
    pub is_ending: bool,
    /// True while a node scans its disks after its start.
    pub is_scanning: bool,
}

/// Says that `nodes` scan their disks, as the words after "waits for"; `None` if there are none.
pub fn describe_scans(nodes: &[NodeId]) -> Option<String> {
    const MAX_NAMED: usize = 5;
    let names = nodes.iter().take(MAX_NAMED).map(NodeId::to_string);
    let names = names.collect::<Vec<_>>().join(", ");
    match nodes.len() {
        0 => None,
        1 => Some(format!("{names}, which scans its disks after a start")),
        2..=MAX_NAMED => Some(format!("{names}, which scan their disks after a start")),
        all => Some(format!(
            "{names} and {} more, which scan their disks after a start",
            all - MAX_NAMED
        )),
    }
}

/// The running clients that have one name and one release.
#[derive(Debug, Default, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct ClientGroup {
    /// Their labels, or their host's name.
    pub name: String,
    /// Their release.
    pub release: String,
    /// Number of processes.
    pub processes: u64,
    /// Bytes that they read in a second at present.
    pub bytes_per_second: u64,
}
