//! The cached part of a directory, as `millpond du --cached` and the REST API show it.

use serde::{Deserialize, Serialize};

use crate::id::NodeId;
use crate::job::JobFailure;
use crate::mount::MountPath;

/// A request to measure how much of a file or directory is cached.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CachedQuery {
    /// The file or directory.
    pub path: MountPath,
    /// Number of files after which the measurement stops; `None` for no limit.
    pub max_files: Option<u64>,
}

/// The cached part of the present versions of all files at and below a path.
#[derive(Debug, Default, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct CachedReport {
    /// The file or directory.
    pub path: String,
    /// Number of files.
    pub files: u64,
    /// Bytes of these files.
    pub bytes: u64,
    /// Files of which every block is cached.
    pub cached_files: u64,
    /// Bytes that at least one node has cached.
    pub cached_bytes: u64,
    /// `cached_bytes` in percent of `bytes`, rounded down to a tenth. 100 if there are no bytes.
    pub cached_percent: Percent,
    /// The part of `cached_bytes` that is in the memory of a node. It may be on disk, too.
    pub memory_bytes: u64,
    /// The part of `cached_bytes` that is only on disk.
    pub disk_bytes: u64,
    /// The part of `cached_bytes` that is pinned.
    pub pinned_bytes: u64,
    /// The bytes at each node. A block with replicas counts at each of its nodes.
    pub nodes: Vec<CachedAtNode>,
    /// Nodes that did not answer. Their blocks count as not cached.
    pub silent_nodes: Vec<NodeId>,
    /// The first paths that could not be listed.
    pub failures: Vec<JobFailure>,
    /// False if the measurement stopped at its limit of files, or a path could not be listed.
    pub complete: bool,
}

/// The bytes of a directory that one node has cached.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct CachedAtNode {
    /// The node.
    pub node: NodeId,
    /// Bytes in its memory.
    pub memory_bytes: u64,
    /// Bytes that are only on its disks.
    pub disk_bytes: u64,
}

/// A share in tenths of a percent. Its JSON form is the number of percent.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "f64", into = "f64")]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema), schema(value_type = f64))]
pub struct Percent(u16);

impl Percent {
    /// Returns the share of `part` in `whole`. It is rounded down, so that only all of it is 100 %.
    pub fn of(part: u64, whole: u64) -> Self {
        let tenths = (u128::from(part) * 1000).checked_div(whole.into());
        Self(tenths.map_or(1000, |tenths| tenths.min(1000) as u16))
    }
}

impl From<Percent> for f64 {
    fn from(share: Percent) -> Self {
        Self::from(share.0) / 10.0
    }
}

impl From<f64> for Percent {
    fn from(percent: f64) -> Self {
        Self((percent * 10.0).round() as u16)
    }
}

impl std::fmt::Display for Percent {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} %", f64::from(*self))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_everything_is_a_hundred_percent() {
        assert_eq!(Percent::of(u64::MAX - 1, u64::MAX).to_string(), "99.9 %");
        assert_eq!(Percent::of(7, 7).to_string(), "100 %");
        assert_eq!(Percent::of(0, 0).to_string(), "100 %");
    }
}
