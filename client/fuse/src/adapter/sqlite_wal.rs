//! Keeps an SQLite database in WAL mode on one host at a time.
//!
//! Its programs share an index through a mapping of `NAME-shm`, and two kernels share no mapping.
//! So a mount that has any lock on such a file also holds a *claim*: an exclusive lock on a byte
//! that no program can lock. Without the claim, requests fail.
//!
//! The locks on the index guard `NAME` and `NAME-wal`. These are sent before the claim ends, and
//! brought up to date when it begins.

use std::sync::Arc;

use fuser::Errno;
use millpond_client::AttributeChange;
use millpond_proto::{Lock, LockFamily, LockKind, LockRange};

use super::getattr::open_attributes;
use super::{MountState, locked_appends};
use crate::open_files::FuseFile;

const INDEX_SUFFIX: &str = "-shm";
const LOG_SUFFIX: &str = "-wal";

/// The byte of a claim, which is the first one past all offsets.
const CLAIMED_BYTE: u64 = LockRange::WHOLE.last + 1;

/// Reports whether `path` is that of an index.
pub(super) fn is_index(path: &str) -> bool {
    path.ends_with(INDEX_SUFFIX)
}

/// Reports whether SQLite makes and prepares the file `path` before it asks for a lock on the
/// index.
pub(super) fn is_index_or_log(path: &str) -> bool {
    is_index(path) || path.ends_with(LOG_SUFFIX)
}

/// Returns the claim on the index `ino`. Two inodes of one mount share no mapping either, so each
/// is an owner of its own.
pub(super) const fn claim(ino: u64) -> Lock {
    Lock {
        path: String::new(),
        family: LockFamily::Fcntl,
        owner: ino,
        pid: 0,
        kind: LockKind::Exclusive,
        range: LockRange {
            first: CLAIMED_BYTE,
            last: CLAIMED_BYTE,
        },
    }
}

/// Logs that another host has the index `path`, and returns the error for a request to take or test
/// a lock on it. SQLite takes any failure to lock for a conflict and tries again, but tests first.
pub(super) fn refuse(path: &str) -> Errno {
    tracing::warn!(
        path,
        "refused a lock, because another host uses this SQLite database in WAL mode, whose shared \
         memory works on one host only; use the database on one host at a time, or set PRAGMA \
         journal_mode=DELETE"
    );
    Errno::ENOLCK
}

/// Reports whether `change` gives the open index or log `ino` the owner that it has. SQLite does
/// that as root, and the store would make another version of a file that another host is writing.
pub(super) fn keeps_owner(
    mount: &MountState,
    ino: u64,
    path: &str,
    change: &AttributeChange,
) -> bool {
    is_index_or_log(path)
        && open_attributes(mount, ino).0.is_some_and(|attr| {
            let same = AttributeChange {
                uid: Some(attr.uid),
                gid: Some(attr.gid),
                ..AttributeChange::default()
            };
            *change == same
        })
}

/// Returns one handle of each open file that the index `path` guards, with the path of that file.
pub(super) fn guarded_files(mount: &MountState, path: &str) -> Vec<(Arc<FuseFile>, String)> {
    let database = path.strip_suffix(INDEX_SUFFIX).unwrap_or(path);
    let mut files = mount.files.all();
    files.sort_unstable_by_key(|open| open.ino);
    files.dedup_by_key(|open| open.ino);
    let guarded = |open: Arc<FuseFile>| {
        let path = mount.inodes.lock().path(open.ino)?;
        matches!(path.strip_prefix(database)?, "" | LOG_SUFFIX).then_some((open, path))
    };
    files.into_iter().filter_map(guarded).collect()
}

/// Sends the changes of the files that the index `path` guards. SQLite need not have synced them.
pub(super) async fn send_guarded_files(mount: &Arc<MountState>, path: &str) -> Result<(), Errno> {
    let files = guarded_files(mount, path).into_iter();
    let drafts = files.filter_map(|(open, _)| Some((open.ino, open.draft()?)));
    let changed = drafts.filter(|(_, draft)| draft.is_changed());
    locked_appends::send_files(mount, changed.collect()).await
}
