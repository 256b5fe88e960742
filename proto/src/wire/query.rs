//! Requests about paths and their answers: the bodies of [`NodeOp::Stat`](super::frame::NodeOp::Stat),
//! [`NodeOp::List`](super::frame::NodeOp::List), [`NodeOp::Forget`](super::frame::NodeOp::Forget),
//! [`NodeOp::Watch`](super::frame::NodeOp::Watch) and [`NodeOp::Store`](super::frame::NodeOp::Store). All are encoded
//! with postcard.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::batch::WantedFile;
use super::call::Reserved;
use super::frame::FrameError;
use super::manage::CacheCall;
use crate::change::PathChange;
use crate::id::{BlockId, FileId, MountId};
use crate::lease::WatchedPaths;
use crate::special::SpecialFile;
use crate::version::FileVersion;

/// Longest answer to a request about a path, in bytes.
pub const MAX_ANSWER_LEN: u32 = 4 << 20;

/// The most entries in one page of a listing.
pub const MAX_PAGE: usize = 4000;

/// The body of a request about a path.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum PathQuery {
    /// Asks for the attributes of a path. Answered with a [`StatAnswer`].
    Stat {
        /// The path.
        at: PathInMount,
        /// The greatest age of a cached answer that the client accepts.
        oldest: MaxAge,
    },
    /// Asks for a page of a directory listing. Answered with a [`ListAnswer`], or with `Stale` if the node no longer
    /// has the listing; then the client lists the directory itself.
    List {
        /// The directory.
        at: PathInMount,
        /// The greatest age of a cached listing that the client accepts. Its limit for absence is 0
        /// if the client only lists ahead. Such a listing shows nobody that a name is absent.
        oldest: MaxAge,
        /// Number of the listing that the earlier pages belong to; `None` for the first page.
        listing: Option<u64>,
        /// Number of the page, from 0.
        page: u32,
    },
    /// Tells the node to drop what it has cached of some paths, and to notify everybody who watches. The answer is
    /// empty, and comes when the holders of [leases](crate::lease) have confirmed the changes.
    Forget {
        /// The changed paths.
        changes: Vec<PathChange>,
        /// Id of the client that made the changes. Its own watch does not report them.
        origin: u64,
        /// True to notify those who watch. If false, the node only drops its cached answers.
        publish: bool,
    },
    /// The number of a deleted call.
    Watch(Reserved),
    /// Makes the node call the store of a mount. With the operation `Manage` it carries a
    /// `TreeCall` of `millpond-names` instead, and with `Forget` a `ChangeCall`.
    Store {
        /// The mount whose store is called.
        mount: MountId,
        /// The call, encoded by `millpond-ufs`.
        call: Vec<u8>,
    },
    /// Inspects or changes the node's cache.
    Manage(CacheCall),
    /// Asks for small files.
    Batch(Vec<WantedFile>),
    /// Waits a moment for changes. Answered with a [`LeaseAnswer`], which grants a
    /// [lease](crate::lease).
    // A client has one such request open, at one node, instead of a connection to every node.
    Lease {
        /// The position up to which the client has forgotten what changed. `None` if it has nothing cached.
        seen: Option<WatchPosition>,
        /// Id of the client.
        origin: u64,
    },
    /// Begins and ends [pending](crate::lease) changes. The answer is empty, and comes when the holders of leases have
    /// confirmed those that begin.
    Pending {
        /// The changes that begin, each with the number of its call. A change that is pending already stays so for longer.
        begun: Vec<(u64, PathChange)>,
        /// The numbers of the calls that have ended.
        ended: Vec<u64>,
        /// Id of the client that makes the changes.
        origin: u64,
    },
    /// Makes a call about the shards of a write-back mount. It travels like [`Store`](Self::Store).
    WriteBack {
        /// The mount.
        mount: MountId,
        /// The call, as `millpond-write-back` encodes it.
        call: Vec<u8>,
    },
    /// Like [`Stat`](Self::Stat), but for the owner of the path's directory. Answered with the
    /// `LookUpAnswer` of `millpond-names`.
    LookUp {
        /// The path.
        at: PathInMount,
        /// The greatest age of a cached answer that the client accepts.
        oldest: MaxAge,
        /// Limit in milliseconds for the age of a complete listing that lacks the path.
        listed_absence_ms: u64,
        /// True if the client wants the whole page of names that has the path.
        wants_page: bool,
    },
    /// Like [`LookUp`](Self::LookUp), but takes an answer of any age, and never asks the store.
    LastKnown(PathInMount),
    /// Names the paths that a lease covers. Until then it covers all. The answer is the number of
    /// the change that the client must have received before it caches any new one of them.
    WatchPaths {
        /// Id of the client.
        origin: u64,
        /// Grows with each such query of the client, so that a late one replaces no newer one.
        version: u64,
        /// All paths.
        paths: WatchedPaths,
    },
}

/// A path in the store behind a mount.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct PathInMount {
    /// The mount.
    pub mount: MountId,
    /// The path relative to the mount; empty for the mount's root.
    pub below: String,
}

/// The greatest acceptable age of a cached answer, counted from when the store was asked.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct MaxAge {
    /// Limit in milliseconds for answers that say that the path exists.
    pub presence_ms: u64,
    /// Limit in milliseconds for answers that say that the path does not exist.
    pub absence_ms: u64,
}

/// A position in a node's log of changes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct WatchPosition {
    /// Id of the log. A node draws a new one at each start.
    pub log: u64,
    /// Number of the last change in the log.
    pub seq: u64,
}

/// The attributes of a path, as the store reports them. Fields that the store does not have are `None`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PathAttr {
    /// The type of the file.
    pub kind: EntryKind,
    /// Length in bytes.
    pub size: u64,
    /// The version of the content.
    pub version: Option<FileVersion>,
    /// Time of the last change: seconds since 1970, and nanoseconds after them.
    pub mtime: Option<(i64, u32)>,
    /// Permission bits.
    pub mode: Option<u32>,
    /// User id of the owner.
    pub uid: Option<u32>,
    /// Group id of the owner.
    pub gid: Option<u32>,
    /// Number of hard links.
    pub nlink: Option<u32>,
}

/// The type of a file.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum EntryKind {
    /// A regular file or an object.
    File,
    /// A directory, or a prefix that some key has.
    Directory,
    /// A symbolic link.
    Symlink,
    /// A pipe, socket or device.
    Special(SpecialFile),
}

impl std::fmt::Display for EntryKind {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::File => f.write_str("file"),
            Self::Directory => f.write_str("directory"),
            Self::Symlink => f.write_str("symlink"),
            Self::Special(special) => write!(f, "{special}"),
        }
    }
}

/// The answer to [`PathQuery::Stat`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
// Answers carry their age instead of a time: the clocks of two hosts need not agree.
pub struct StatAnswer {
    /// Milliseconds since the store was asked.
    pub age_ms: u64,
    /// The attributes; `None` if the path does not exist.
    pub found: Option<PathAttr>,
}

/// The answer to [`PathQuery::List`]: one page of a listing.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ListAnswer {
    /// Number of the listing, for requests of further pages.
    pub listing: u64,
    /// Milliseconds since the store was asked for the first page.
    pub age_ms: u64,
    /// True if the listing ends with this page. It may be false for the last page, which is then followed by an empty
    /// one.
    pub end: bool,
    /// Names and their attributes, in the order of the listing.
    pub entries: Vec<(String, PathAttr)>,
}

/// The answer to [`PathQuery::Lease`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LeaseAnswer {
    /// The changes that have begun or ended.
    pub news: WatchAnswer,
    /// The changes in `news` that are pending now. All pending ones if the client has named no position, or has missed changes.
    pub pending: Vec<PathChange>,
}

/// The changes that a node has published after some position.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct WatchAnswer {
    /// The position up to which the answer reports changes.
    pub seen: WatchPosition,
    /// The changes. `None` if the node has dropped some of them; then the client must treat everything as changed.
    pub changes: Option<Vec<PathChange>>,
}

impl PathInMount {
    /// Returns the key under which the ring finds the node that caches this path's metadata. `ufs` is the UFS URI of
    /// the mount.
    pub fn ring_key(&self, ufs: &str) -> BlockId {
        // One node decides which commit a branch of the hub stands for, in all its directories.
        let is_hub = crate::StoreKind::of(ufs) == crate::StoreKind::Hub;
        let uri = format!("{ufs}\n{}", if is_hub { "" } else { &self.below });
        let file = FileId::derive(&uri, &FileVersion::Modified(0), 0);
        BlockId::new(file, 0)
    }
}

impl MaxAge {
    /// Reports whether a cached answer of this age is acceptable. `present` says whether the path exists.
    pub const fn allows(&self, present: bool, age: Duration) -> bool {
        let most = if present {
            self.presence_ms
        } else {
            self.absence_ms
        };
        age.as_millis() < most as u128
    }
}

impl PathAttr {
    /// Converts a time into seconds and nanoseconds since 1970.
    // `SystemTime` itself will not do: serde cannot encode one before 1970.
    pub fn pack_time(time: SystemTime) -> (i64, u32) {
        match time.duration_since(UNIX_EPOCH) {
            Ok(after) => (
                i64::try_from(after.as_secs()).unwrap_or(i64::MAX),
                after.subsec_nanos(),
            ),
            Err(error) => {
                // Nanoseconds count forwards before 1970 too, as in `timespec`.
                let before = error.duration();
                let seconds = i64::try_from(before.as_secs()).unwrap_or(i64::MAX);
                match before.subsec_nanos() {
                    0 => (-seconds, 0),
                    nanos => (-seconds - 1, 1_000_000_000 - nanos),
                }
            }
        }
    }

    /// Converts seconds and nanoseconds since 1970 into a time; `None` if this host cannot represent it.
    pub fn unpack_time(packed: (i64, u32)) -> Option<SystemTime> {
        let (seconds, nanos) = packed;
        let whole = Duration::from_secs(seconds.unsigned_abs());
        let base = if seconds < 0 {
            UNIX_EPOCH.checked_sub(whole)?
        } else {
            UNIX_EPOCH.checked_add(whole)?
        };
        base.checked_add(Duration::from_nanos(u64::from(nanos)))
    }
}

/// Encodes a query or an answer.
///
/// # Errors
/// [`FrameError::Field`] if the value cannot be encoded. This does not happen for the types of this module.
pub fn encode<T: Serialize>(body: &T) -> Result<Vec<u8>, FrameError> {
    postcard::to_vec(body).map_err(|_| FrameError::Field("body"))
}

/// Decodes a query or an answer.
///
/// # Errors
/// [`FrameError::Field`] if the bytes are not a `T`.
pub fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, FrameError> {
    postcard::from_bytes(bytes).map_err(|_| FrameError::Field("body"))
}

/// Decodes the value at the beginning of `bytes`. Returns it with the number of bytes that follow it.
///
/// # Errors
/// [`FrameError::Field`] if the bytes do not begin with a `T`.
pub fn split<T: DeserializeOwned>(bytes: &[u8]) -> Result<(T, usize), FrameError> {
    let (value, rest) = postcard::take_from_bytes(bytes).map_err(|_| FrameError::Field("body"))?;
    Ok((value, rest.len()))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn a_time_unpacks_to_what_was_packed(
            seconds in -4_000_000_000_i64..4_000_000_000,
            nanos in 0..1_000_000_000_u32,
        ) {
            let time = PathAttr::unpack_time((seconds, nanos)).unwrap();
            prop_assert_eq!(PathAttr::pack_time(time), (seconds, nanos));
        }

        #[test]
        fn decoders_never_panic(bytes in proptest::collection::vec(any::<u8>(), 0..200)) {
            let _ = decode::<PathQuery>(&bytes);
            let _ = decode::<StatAnswer>(&bytes);
            let _ = decode::<ListAnswer>(&bytes);
            let _ = decode::<WatchAnswer>(&bytes);
        }
    }

    #[test]
    fn the_ring_key_depends_on_path_and_store() {
        let at = |below: &str| PathInMount {
            mount: MountId(1),
            below: below.to_owned(),
        };
        assert_eq!(at("a/b").ring_key("s3://x"), at("a/b").ring_key("s3://x"));
        assert_ne!(at("a/b").ring_key("s3://x"), at("a/c").ring_key("s3://x"));
        assert_ne!(at("a/b").ring_key("s3://x"), at("a/b").ring_key("s3://y"));
        assert_eq!(at("org").ring_key("hf://"), at("org/m/a").ring_key("hf://"));
    }

    #[test]
    fn presence_and_absence_have_ages_of_their_own() {
        let oldest = MaxAge {
            presence_ms: 1000,
            absence_ms: 500,
        };
        let ms = Duration::from_millis;
        assert!(oldest.allows(true, ms(999)) && !oldest.allows(true, ms(1000)));
        assert!(oldest.allows(false, ms(499)) && !oldest.allows(false, ms(500)));
    }
}
