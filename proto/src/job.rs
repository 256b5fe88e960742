//! Cache jobs: orders to load, free, pin or unpin files, and their progress.
//!
//! The JSON form of these types is stored in the coordinators' log, and is that of the REST API. New fields need a default.

use std::fmt;

use derive_more::Display;
use serde::{Deserialize, Serialize};

use crate::id::NodeId;
use crate::mount::MountPath;
use crate::mount_report::{GoneSnapshot, QuotaUse};
use crate::pinned_load::PinnedLoad;

/// Most paths that a job names itself. More go into a [list](ListId), which cache nodes keep.
pub const MAX_JOB_PATHS: usize = 64;
/// Most bytes of all paths that a job names itself.
pub(crate) const MAX_JOB_PATH_BYTES: usize = 16 << 10;
/// Most pinned paths of a cluster. A job that adds or removes pins may name as many.
pub const MAX_PINS: usize = 1000;
/// Most bytes of all paths that such a job names.
const MAX_PIN_BYTES: usize = 256 << 10;
/// Most failures whose reasons are in the record of a job.
pub const MAX_SHOWN_FAILURES: usize = 20;
/// Most bytes of a list of paths, after compression.
pub const MAX_LIST_BYTES: usize = 256 << 20;

/// The number of a job. The coordinators assign numbers from 1 and never reuse one.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize, Display,
)]
#[serde(transparent)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct JobId(pub u64);

/// The name of a list of paths that cache nodes keep: a hash of its content, as 32 hexadecimal digits.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize, Display,
)]
#[display("{}", hex::encode(_0))]
#[serde(try_from = "String", into = "String")]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema), schema(value_type = String, pattern = "^[0-9a-f]{32}$"))]
pub struct ListId([u8; 16]);

impl ListId {
    /// Returns the name of the list with this content.
    pub fn of(content: &[u8]) -> Self {
        Self::of_hash(blake3::hash(content))
    }

    /// Returns the name of the list that `content` has.
    ///
    /// # Errors
    /// It cannot be read.
    pub fn read(content: impl std::io::Read) -> std::io::Result<Self> {
        let hash = blake3::Hasher::new().update_reader(content)?.finalize();
        Ok(Self::of_hash(hash))
    }

    fn of_hash(hash: blake3::Hash) -> Self {
        let mut id = [0; 16];
        id.copy_from_slice(&hash.as_bytes()[..16]);
        Self(id)
    }
}

impl From<ListId> for String {
    fn from(id: ListId) -> Self {
        id.to_string()
    }
}

impl TryFrom<String> for ListId {
    type Error = &'static str;

    fn try_from(text: String) -> Result<Self, Self::Error> {
        let mut id = [0; 16];
        hex::decode_to_slice(text, &mut id)
            .map_err(|_| "a list is named by 32 hexadecimal digits")?;
        Ok(Self(id))
    }
}

crate::named_enum! {
    /// The action of a job on each file.
    #[derive(Serialize, Deserialize)]
    #[serde(rename_all = "lowercase")]
    #[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
    pub enum JobKind {
        /// Reads the blocks from the store into the cache.
        Load = "load",
        /// Removes the blocks from the cache.
        Free = "free",
        /// Protects the cached blocks from eviction.
        Pin = "pin",
        /// Ends that protection.
        Unpin = "unpin",
    }
}

impl fmt::Display for JobKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.name())
    }
}

/// The order for a job.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
// A misspelt option must not be ignored, as it would be if `metadata_only` were missed.
#[serde(deny_unknown_fields)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct JobSpec {
    /// The action.
    pub kind: JobKind,
    /// Files and directories of the namespace, at most 64 of 16 KiB together. A job that adds or
    /// removes pins may name 1,000 of 256 KiB. A job needs these or `list`.
    #[cfg_attr(feature = "openapi", schema(max_items = 1000))]
    #[serde(default)]
    pub paths: Vec<MountPath>,
    /// A list of further paths, which `millpond load --list` has stored on the nodes.
    #[serde(default)]
    pub list: Option<ListId>,
    /// For a load: number of nodes that get each block.
    #[serde(default = "one_replica")]
    #[cfg_attr(feature = "openapi", schema(default = 1, minimum = 1, maximum = 8))]
    pub replicas: u8,
    /// For a load: true if the files are pinned, too.
    #[serde(default)]
    pub pin: bool,
    /// For a load: true if only listings and attributes are cached. Excludes `replicas`, `pin` and `max_rate`.
    #[serde(default)]
    pub metadata_only: bool,
    /// For a load: most bytes per second that are read from the stores; `None` for no limit.
    #[serde(default)]
    pub max_rate: Option<u64>,
    /// For a free: true if pinned paths are unpinned and freed, too.
    #[serde(default)]
    pub force: bool,
}

const fn one_replica() -> u8 {
    1
}

impl JobSpec {
    /// Returns the order for `kind` on `paths`, without options.
    pub const fn new(kind: JobKind, paths: Vec<MountPath>) -> Self {
        Self {
            kind,
            paths,
            list: None,
            replicas: one_replica(),
            pin: false,
            metadata_only: false,
            max_rate: None,
            force: false,
        }
    }

    /// Reports whether the job pins its files.
    pub const fn pins(&self) -> bool {
        self.pin || matches!(self.kind, JobKind::Pin)
    }

    /// Reports whether the job removes the pins at and below its paths.
    pub const fn unpins(&self) -> bool {
        self.force || matches!(self.kind, JobKind::Unpin)
    }

    /// Returns the most paths that the job may name itself, and their most bytes together.
    pub const fn path_limits(&self) -> (usize, usize) {
        // Coordinators keep the pins, and cannot read lists.
        match self.pins() || self.unpins() {
            true => (MAX_PINS, MAX_PIN_BYTES),
            false => (MAX_JOB_PATHS, MAX_JOB_PATH_BYTES),
        }
    }

    /// Reports whether `paths` are within [`path_limits`](Self::path_limits).
    pub fn can_name(&self, paths: &[MountPath]) -> bool {
        let (count, bytes) = self.path_limits();
        paths.len() <= count && paths.iter().map(|it| it.as_str().len()).sum::<usize>() <= bytes
    }

    /// Reports whether one of the two jobs may undo the work of the other, so that they must run in order.
    pub fn conflicts_with(&self, other: &Self) -> bool {
        let undoes = |job: &Self, done: &Self| match job.kind {
            JobKind::Free => done.kind == JobKind::Load || done.pins(),
            JobKind::Unpin => done.pins(),
            JobKind::Load | JobKind::Pin => false,
        };
        // Nothing is known here about the paths in a list.
        let overlap = || {
            let shares = |path: &MountPath| other.paths.iter().any(|theirs| theirs.overlaps(path));
            self.list.is_some() || other.list.is_some() || self.paths.iter().any(shares)
        };
        (undoes(self, other) || undoes(other, self)) && overlap()
    }

    /// Returns the paths in a few words, such as `/data/a and 2 more`.
    pub fn describe_paths(&self) -> String {
        match (self.paths.as_slice(), self.list) {
            ([], _) => "a list of paths".to_owned(),
            ([first, ..], Some(_)) => format!("{first} and a list of paths"),
            ([only], None) => only.to_string(),
            ([first, rest @ ..], None) => format!("{first} and {} more", rest.len()),
        }
    }
}

crate::named_enum! {
    /// The state of a job.
    #[derive(Serialize, Deserialize)]
    #[serde(rename_all = "lowercase")]
    #[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
    pub enum JobState {
        /// Waits for a cache node, or for earlier jobs.
        Queued = "queued",
        /// A cache node runs it.
        Running = "running",
        /// Ended without a failure.
        Done = "done",
        /// Ended, and at least one path failed.
        Failed = "failed",
        /// An operator ended it.
        Cancelled = "cancelled",
    }
}

impl JobState {
    /// Reports whether the job has not ended.
    pub const fn is_active(self) -> bool {
        matches!(self, Self::Queued | Self::Running)
    }
}

impl fmt::Display for JobState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.name())
    }
}

/// The step that a running job is at.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub enum JobPhase {
    /// Finds the files. The totals still grow.
    #[default]
    Listing,
    /// Works on the files. The totals are final.
    Working,
    /// Checks that all blocks are still cached, and loads those again that a lost node had.
    Checking,
}

/// The progress of a job.
#[derive(Debug, Default, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct JobProgress {
    /// The present step.
    pub phase: JobPhase,
    /// Number of files that were found.
    pub total_files: u64,
    /// Bytes of these files; 0 for a load of metadata.
    pub total_bytes: u64,
    /// Files that are finished without a failure.
    pub done_files: u64,
    /// Bytes that are finished, including those that needed no work.
    pub done_bytes: u64,
    /// Bytes that needed work: read from a store, freed, pinned or unpinned.
    pub changed_bytes: u64,
    /// Bytes that were finished per second lately; for an ended job, on average.
    pub bytes_per_second: u64,
    /// Estimate of the remaining time; `None` while it is unknown.
    pub seconds_left: Option<u64>,
    /// Number of files and directories that failed.
    pub failed_paths: u64,
    /// The first 20 of them.
    pub failures: Vec<JobFailure>,
}

/// A path for which a job failed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema), schema(as = Failure))]
pub struct JobFailure {
    /// The file or directory; empty if the whole job failed.
    pub path: String,
    /// The cause, and the remedy where one is known.
    pub reason: String,
}

/// The record of a job. Its size does not depend on the number of files.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct Job {
    /// Its number.
    pub id: JobId,
    /// Its order.
    pub spec: JobSpec,
    /// Its state.
    pub state: JobState,
    /// The author of the order.
    pub by: String,
    /// Time of the order, in Unix milliseconds.
    pub created_ms: u64,
    /// Time of the end, in Unix milliseconds; `None` while the job is active.
    pub ended_ms: Option<u64>,
    /// The node that runs the job, or ran it last.
    pub node: Option<NodeId>,
    /// Number of times that a node was told to run it. Reports of earlier attempts are ignored.
    pub attempt: u32,
    /// Its progress. After a retry it covers only the repeated paths.
    pub progress: JobProgress,
    /// The paths that failed last time, which a retry repeats; `None` if it has to repeat all.
    pub failed_list: Option<ListId>,
    /// The reason why the job is queued, or a node that holds up the running job.
    #[serde(default)]
    pub waits_for: Option<String>,
}

/// The jobs and pins of a cluster.
#[derive(Debug, Default, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct JobList {
    /// Active and recent jobs, oldest first.
    pub jobs: Vec<Job>,
    /// The pinned paths, sorted.
    pub pins: Vec<MountPath>,
    /// The pinned loads, sorted by their paths.
    pub pinned_loads: Vec<PinnedLoad>,
    /// The cluster mounts with a quota, sorted.
    #[serde(default)]
    pub quotas: Vec<QuotaUse>,
    /// The cluster mounts whose snapshots are gone, sorted.
    #[serde(default)]
    pub gone_snapshots: Vec<GoneSnapshot>,
}

#[cfg(test)]
mod tests {
    use super::*;

    fn spec(kind: JobKind, path: &str) -> JobSpec {
        JobSpec::new(kind, vec![MountPath::parse(path).unwrap()])
    }

    #[test]
    fn only_opposite_jobs_on_the_same_files_conflict() {
        let load = spec(JobKind::Load, "/data");
        assert!(load.conflicts_with(&spec(JobKind::Free, "/data/a")));
        assert!(spec(JobKind::Free, "/").conflicts_with(&load));
        assert!(!load.conflicts_with(&spec(JobKind::Free, "/data2")));
        assert!(!load.conflicts_with(&load));
        let unpin = spec(JobKind::Unpin, "/data");
        assert!(!load.conflicts_with(&unpin));
        assert!(JobSpec { pin: true, ..load }.conflicts_with(&unpin));
    }

    #[test]
    fn an_order_needs_only_a_kind_and_refuses_unknown_fields() {
        let parse = serde_json::from_str::<JobSpec>;
        let order = parse(r#"{"kind": "load", "paths": ["/data/"]}"#).unwrap();
        assert_eq!(order, spec(JobKind::Load, "/data"));
        assert!(parse(r#"{"kind": "load", "metadataonly": true}"#).is_err());
        assert!(parse(r#"{"kind": "load", "list": "../../identity"}"#).is_err());
    }
}
