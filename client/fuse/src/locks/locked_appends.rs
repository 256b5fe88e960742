//! The files that were appended to under each lock between hosts.
//!
//! A lock file often guards another file, such as a download that can be resumed. The next holder
//! continues that at the end which the store has, so the store must have all appends by then.

use std::sync::atomic::{AtomicU32, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock, Weak};

use millpond_client::Draft;
use millpond_proto::LockRange;
use parking_lot::Mutex;

/// The bytes of a file that one owner has locked, or gives up.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct LockedBytes {
    pub(crate) ino: u64,
    pub(crate) owner: u64,
    pub(crate) range: LockRange,
}

impl LockedBytes {
    pub(crate) const fn new(ino: u64, owner: u64, range: LockRange) -> Self {
        Self { ino, owner, range }
    }

    fn overlaps(self, other: Self) -> bool {
        (self.ino, self.owner) == (other.ino, other.owner) && self.range.overlaps(other.range)
    }
}

/// A lock between hosts that this mount has granted.
#[derive(Debug, Clone, Copy)]
pub(crate) struct GrantedLock {
    pub(crate) bytes: LockedBytes,
    /// The process that took it; 0 if that cannot be seen.
    pub(crate) pid: u32,
    /// The handle through which it was taken.
    pub(crate) fh: u64,
}

/// The appends under all locks of a mount.
#[derive(Debug, Default)]
pub(crate) struct LockedAppends {
    /// Grows whenever the locks change, so that only the first append after that has to look at
    /// them. 0 until the first lock.
    round: AtomicU32,
    appends: Mutex<Vec<LockedAppend>>,
}

#[derive(Debug)]
struct LockedAppend {
    lock: LockedBytes,
    round: u32,
    ino: u64,
    // Not the handle, whose draft may still be on its way when it is gone.
    draft: Weak<Draft>,
}

impl LockedAppends {
    /// Has each writer look at the locks again, and returns the round that has ended.
    pub(crate) fn begin_round(&self) -> u32 {
        self.round.fetch_add(1, Ordering::SeqCst)
    }

    /// Reports whether the thread `tid` has to look at the locks before it appends through the
    /// handle of `checks`, and takes that for done.
    pub(crate) fn is_check_due(&self, checks: &AppendChecks, tid: u32) -> bool {
        let round = self.round.load(Ordering::SeqCst);
        let now = u64::from(round) << 32 | u64::from(tid);
        round != 0 && checks.last.swap(now, Ordering::Relaxed) != now
    }

    /// Records that the holder of `lock` appends to `draft`, which is that of the file `ino`.
    pub(crate) fn add(&self, lock: LockedBytes, ino: u64, draft: &Arc<Draft>) {
        let draft = Arc::downgrade(draft);
        let mut appends = self.appends.lock();
        appends.retain(|it| {
            it.draft.strong_count() > 0 && !(it.lock == lock && it.draft.ptr_eq(&draft))
        });
        appends.push(LockedAppend {
            lock,
            round: self.round.load(Ordering::SeqCst),
            ino,
            draft,
        });
    }

    /// Returns the files with unsent appends under the locks on `bytes`, or under any for `None`.
    pub(crate) fn unsent(&self, bytes: Option<LockedBytes>) -> Vec<(u64, Arc<Draft>)> {
        let mut files: Vec<_> = {
            let appends = self.appends.lock();
            let under = |it: &&LockedAppend| bytes.is_none_or(|bytes| bytes.overlaps(it.lock));
            let open = |it: &LockedAppend| Some((it.ino, it.draft.upgrade()?));
            appends.iter().filter(under).filter_map(open).collect()
        };
        // Appends count also in a file that has other changes, such as a log that was emptied.
        files.retain(|(_, draft)| draft.is_changed());
        files
    }

    /// Forgets the appends under the locks on `bytes`, up to those of `round`.
    pub(crate) fn forget(&self, bytes: LockedBytes, round: u32) {
        let mut appends = self.appends.lock();
        appends.retain(|it| it.round > round || !bytes.overlaps(it.lock));
    }
}

/// The results of the lock checks for one handle, so that most appends skip them.
#[derive(Debug, Default)]
pub(crate) struct AppendChecks {
    /// The round and the thread of the last look at the locks that the mount has granted.
    last: AtomicU64,
    /// True if the file is a log for another reason than `O_APPEND`.
    pub(crate) is_plain_log: OnceLock<bool>,
}
