//! Calls of stores whose files are inodes, which keep their identity under all names: formatted
//! volumes. No layer wraps such a store; the layers are around the store of its blocks.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};

use async_trait::async_trait;
use bytes::Bytes;
use futures::future::join_all;
use millpond_proto::{ErrorKind, FileVersion, Lock, LockKind};
use serde::{Deserialize, Serialize};

use crate::error::{UfsError, UfsOp, if_found};
use crate::metadata::Metadata;
use crate::write::{AttributeChange, Condition};

pub use millpond_proto::store_kind::VOLUME_PREFIX;

/// Keeps one version of a file readable until it is dropped.
pub type VersionHold = Arc<()>;

/// The time for which locks were granted, or a lock of another client that is in their way.
pub type LockOutcome = Result<Duration, Lock>;

/// Inodes that are asked for at a time, where each takes a request.
const PARALLEL_STATS: usize = 32;

/// Begins a path that starts at an inode. No name has this character, so no user can write one.
const INODE_MARK: char = '\0';

/// Returns a path that leads to the inode `number` whatever its names are, also if it has none.
/// Names may follow it. Only an [`InodeStore`] takes such paths, in all calls of [`Ufs`](crate::Ufs).
pub fn inode_path(number: u64) -> String {
    format!("{INODE_MARK}{number}")
}

/// Splits `path` into the inode at which it starts, if it is an [`inode_path`], and its names.
pub fn split_inode_path(path: &str) -> (Option<u64>, &str) {
    let split = || {
        let rest = path.strip_prefix(INODE_MARK)?;
        let (number, names) = rest.split_once('/').unwrap_or((rest, ""));
        Some((Some(number.parse().ok()?), names))
    };
    split().unwrap_or((None, path))
}

/// Reports whether two owners cannot hold the locks `a` and `b` of one file at the same time.
pub fn locks_conflict(a: &Lock, b: &Lock) -> bool {
    let is_exclusive = a.kind == LockKind::Exclusive || b.kind == LockKind::Exclusive;
    is_exclusive && a.family == b.family && a.range.overlaps(b.range)
}

/// Returns the error of a call that a store does not implement.
fn unsupported(call: &str) -> UfsError {
    let cause = format!("it does not know the call {call}");
    UfsError::new(ErrorKind::Unsupported, UfsOp::Stat, VOLUME_PREFIX, cause)
}

/// The calls that [`Ufs::inodes`](crate::Ufs::inodes) adds. All entries of such a store, not only
/// files, have a [`FileVersion::Inode`].
#[async_trait]
pub trait InodeStore: Send + Sync {
    /// Keeps `generation` of the inode `number` readable, also if it is replaced or removed.
    fn hold(&self, number: u64, generation: u64) -> VersionHold;

    /// Returns the attributes of the inode `number`, which may have lost its last name.
    ///
    /// # Errors
    /// `NotFound` if it is gone; the kinds of [`Ufs::stat`](crate::Ufs::stat).
    async fn stat_inode(&self, number: u64) -> Result<Metadata, UfsError>;

    /// Does the same for those of `numbers` that still exist. A database answers in one round trip.
    ///
    /// # Errors
    /// The kinds of [`Ufs::stat`](crate::Ufs::stat).
    async fn stat_inodes(&self, numbers: &[u64]) -> Result<Vec<Metadata>, UfsError> {
        let mut found = Vec::new();
        for some in numbers.chunks(PARALLEL_STATS) {
            for answer in join_all(some.iter().map(|number| self.stat_inode(*number))).await {
                found.extend(if_found(answer)?);
            }
        }
        Ok(found)
    }

    /// Returns up to two paths of the inode `number`.
    ///
    /// # Errors
    /// The errors of [`Ufs::stat`](crate::Ufs::stat).
    async fn paths_of(&self, number: u64) -> Result<Vec<String>, UfsError>;

    /// Returns the map of the file `number` as it is now.
    ///
    /// # Errors
    /// The errors of [`stat_inode`](Self::stat_inode).
    async fn block_map(&self, number: u64) -> Result<BlockMap, UfsError>;

    /// Returns the attributes of `path`, if the database has sent them after `since`. Sends no query.
    fn seen_since(&self, path: &str, since: Instant) -> Option<Metadata>;

    /// Returns the attributes of each name in `path`, as far as they exist.
    ///
    /// # Errors
    /// `Unsupported` through a cache node; errors of the database.
    async fn walk(&self, _path: &str) -> Result<Vec<Metadata>, UfsError> {
        Err(unsupported("walk"))
    }

    /// Reports whether the inode `number` is below the root of this store, or has no name. The
    /// root may be any directory of a volume.
    ///
    /// # Errors
    /// The errors of [`stat_inode`](Self::stat_inode).
    async fn contains(&self, _number: u64) -> Result<bool, UfsError> {
        Err(unsupported("contains"))
    }

    /// Returns the first position at or after `offset` at which the file `number` has stored bytes,
    /// or with `to_hole` has none; `None` if there is no such position within the file. Its end
    /// counts as a hole.
    ///
    /// # Errors
    /// The errors of [`stat_inode`](Self::stat_inode).
    async fn seek(&self, number: u64, offset: u64, to_hole: bool) -> Result<Option<u64>, UfsError>;

    /// Replaces all locks that `client` holds on the inode `number` by `locks`, unless one of them
    /// conflicts with those of another client. They end unless they are set again in time.
    ///
    /// # Errors
    /// The errors of [`stat_inode`](Self::stat_inode).
    async fn set_locks(
        &self,
        number: u64,
        client: u64,
        locks: &[Lock],
    ) -> Result<LockOutcome, UfsError>;

    /// Returns the lock for which [`set_locks`](Self::set_locks) would refuse `locks`.
    ///
    /// # Errors
    /// Errors of the database.
    async fn test_locks(
        &self,
        number: u64,
        client: u64,
        locks: &[Lock],
    ) -> Result<Option<Lock>, UfsError>;

    /// Ends the background work of this process, so that others need not wait for its lease.
    async fn close(&self);
}

/// The calls that [`Upload::as_patch`](crate::Upload::as_patch) adds. Where sent ranges overlap,
/// the later one counts.
#[async_trait]
pub trait PatchUpload: Send + Sync {
    /// Sends the ascending `ranges` of the file, whose bytes follow each other in `data`.
    ///
    /// # Errors
    /// The errors of [`Upload::part`](crate::Upload::part).
    async fn send(&self, ranges: &[Range<u64>], data: Bytes) -> Result<(), UfsError>;

    /// Ends the upload, and applies `patch` in one step if `condition` holds.
    ///
    /// # Errors
    /// `Stale` if the inode is gone; the errors of [`Upload::complete`](crate::Upload::complete).
    async fn apply(&self, patch: Patch, condition: &Condition) -> Result<Patched, UfsError>;
}

/// A change of some bytes of a file. Applying it twice has the same result as once.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Patch {
    /// Number of the file's inode.
    pub inode: u64,
    /// The length to which the file is cut first.
    pub cut: Option<u64>,
    /// The ranges that get the bytes which were sent, and become holes where none were. Other sent
    /// bytes are dropped.
    pub written: Vec<Range<u64>>,
    /// A shorter file is extended to this length, with zeros.
    pub min_size: u64,
    /// Time of the last write.
    pub modified: SystemTime,
    /// Attributes that change in the same step.
    pub attributes: AttributeChange,
}

/// A file after a [`Patch`].
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Patched {
    /// Its attributes.
    pub metadata: Metadata,
    /// The path of the upload if that still names the file, else any other that does.
    pub path: Option<String>,
}

/// A version of a file with its size.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SizedVersion {
    /// The version.
    pub version: FileVersion,
    /// Its bytes.
    pub size: u64,
}

/// The versions that last changed the parts of a file.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct BlockMap {
    /// The version of all parts that were not patched. The file has not shrunk since.
    pub base: SizedVersion,
    /// The other parts, by their position divided by [`STEP`](Self::STEP).
    pub patched: BTreeMap<u64, SizedVersion>,
}

impl BlockMap {
    /// Bytes of a part. Stored volumes depend on it.
    pub const STEP: u64 = 4 << 20;

    /// Returns the version since which `range` has had the bytes that it has in `version`; `None` if
    /// it was changed after `version`, or was beyond the end of the file at its last write.
    pub fn origin(&self, version: &FileVersion, range: &Range<u64>) -> Option<&SizedVersion> {
        let parts = self
            .patched
            .range(range.start / Self::STEP..range.end.div_ceil(Self::STEP));
        let last = parts
            .map(|(_, part)| part)
            .max_by_key(|part| part.version.inode());
        let last = last.unwrap_or(&self.base);
        (last.version.inode() <= version.inode() && last.size >= range.end).then_some(last)
    }
}
