//! The findings of nodes about the cluster mounts: the use of quotas, and snapshots that are gone.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::id::MountId;
use crate::mount::MountPath;

/// The findings of one node.
#[derive(Debug, Default, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct MountReport {
    /// The bytes that it keeps within the quota of each mount.
    pub quota_bytes: Vec<(MountId, u64)>,
    /// The mounts whose snapshots their stores no longer have, each with the error.
    pub gone_snapshots: BTreeMap<MountId, String>,
}

/// The `cache_quota` of a cluster mount, and its use on all nodes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct QuotaUse {
    /// The path of the mount.
    pub mount: MountPath,
    /// The quota.
    pub quota_bytes: u64,
    /// The bytes of the cached copies that count against it.
    pub used_bytes: u64,
}

/// A cluster mount whose snapshot is missing, damaged or another one.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct GoneSnapshot {
    /// The path of the mount.
    pub mount: MountPath,
    /// The error that a new process gets.
    pub error: String,
}

impl GoneSnapshot {
    /// The advice for such a mount.
    pub const REMEDY: &str =
        "put the snapshot's object back, or remove the mount with `millpond mounts rm`";

    /// Says what is wrong, beginning with the words "snapshot of".
    pub fn describe(&self) -> String {
        let Self { mount, error } = self;
        format!("snapshot of {mount} is gone, so no new process can read it ({error})")
    }
}
