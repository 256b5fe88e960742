//! The exchange in which a cache node reports on its jobs, and the leading coordinator gives it work.

use serde::{Deserialize, Serialize};

use crate::browse::{BrowseQuery, Browsed};
use crate::cached::{CachedQuery, CachedReport};
use crate::error::ErrorKind;
use crate::id::NodeId;
use crate::job::{Job, JobId, JobProgress, ListId};
use crate::mount::MountPath;
use crate::mount_report::MountReport;
use crate::pinned_load::{Census, LoadsToKeep};

/// A node's report, which also asks for its work.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct WorkReport {
    /// The node.
    pub node: NodeId,
    /// The `version` of the [`WorkOrder`] that the node has; `None` before the first.
    pub version: Option<u64>,
    /// The jobs that it runs, or has finished since its last report.
    pub jobs: Vec<JobReport>,
    /// Numbers of the measurements that it is making.
    pub measuring: Vec<u64>,
    /// Results of measurements, by their numbers.
    pub measured: Vec<(u64, Measured)>,
    /// Numbers of the pages for the dashboard's browser that it is making.
    pub browsing: Vec<u64>,
    /// Finished pages, by their numbers.
    pub browsed: Vec<(u64, Browsed)>,
    /// Its part of the pinned loads; `None` until it has counted.
    pub census: Option<Census>,
    /// The listings of the pinned loads among the jobs that have ended.
    #[serde(default)]
    pub listed: Vec<(JobId, ListedBytes)>,
    /// Its findings about the mounts.
    #[serde(default)]
    pub mounts: MountReport,
    /// The plan that it follows.
    #[serde(default)]
    pub plan: NodePlan,
}

/// The result of a measurement, or the kind and the message of its error.
pub type Measured = Result<CachedReport, (ErrorKind, String)>;

/// The state of one job at the node that runs it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct JobReport {
    /// The job.
    pub id: JobId,
    /// The attempt that the node runs.
    pub attempt: u32,
    /// The progress so far.
    pub progress: JobProgress,
    /// True if the node has finished the job.
    pub ended: bool,
    /// The list of the failed paths, if the job has ended with failures.
    pub failed_list: Option<ListId>,
}

/// The leader's answer to a [`WorkReport`].
#[derive(Debug, Default, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct WorkResponse {
    /// The node's work; `None` if it has the latest version.
    pub order: Option<WorkOrder>,
    /// Measurements that the node is to make, with their numbers.
    pub measure: Vec<(u64, CachedQuery)>,
    /// Pages that the node is to make, with their numbers.
    pub browse: Vec<(u64, BrowseQuery)>,
    /// The jobs of the order that teams have submitted, each with the paths that it must not leave.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub confined: Vec<(JobId, Vec<MountPath>)>,
    /// The jobs of the order that restore pinned loads.
    pub restores: Vec<JobId>,
    /// The pinned loads, if there is an order.
    pub loads: Option<LoadsToKeep>,
    /// The plan that the node is to follow, if that is not the reported one.
    pub plan: Option<NodePlan>,
}

/// Everything that a node must know of the cluster's jobs.
#[derive(Debug, Default, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct WorkOrder {
    /// Grows with each change of the jobs and pins.
    pub version: u64,
    /// Version of the cluster view that has the mounts of these jobs.
    pub view_version: u64,
    /// The jobs that the node is to run. It stops all others.
    pub jobs: Vec<Job>,
    /// The pinned paths.
    pub pins: Vec<MountPath>,
    /// The lists that jobs still need.
    pub lists: Vec<ListId>,
}

/// The bytes that a job has found.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ListedBytes {
    /// The bytes at and below each path that the job names, in their order.
    pub by_path: Vec<u64>,
    /// False if some paths could not be listed.
    pub is_complete: bool,
}

/// The plan of a node for its share of the blocks.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum NodePlan {
    /// Its host stays.
    #[default]
    Stays,
    /// Its host is about to go, but it keeps its share for now.
    Waits,
    /// Its host is about to go, and the leader lets it give up its share.
    Drains,
}
