//! The cluster locks that programs on this mount hold, as far as needed to release them when files
//! are closed.

use std::collections::{HashMap, HashSet};
use std::hash::BuildHasher as _;
use std::io;
use std::pin::pin;
use std::sync::Arc;

use millpond_client::{ClusterLocks, Record, RecordKind, SharedRecords};
use millpond_proto::{Lock, LockFamily, LockKind, LockRange};
use parking_lot::Mutex;
use tokio::sync::Notify;

use super::locked_appends::{GrantedLock, LockedBytes, Reach};

/// Locks that the coordinators keep for this mount, by inode.
///
/// A file is locked by the path that it has when its first lock is requested. If it is renamed, its
/// holders keep their locks under the old path.
#[derive(Debug)]
pub(crate) struct FileLocks {
    /// The client's connection to the coordinators' lock service.
    pub(crate) cluster: ClusterLocks,
    holders: Mutex<HashMap<u64, Vec<LockHolder>>>,
    /// The owners and paths of closed files whose locks are yet to be released.
    closing: Mutex<Vec<(u64, String)>>,
    /// Signals that such locks are released.
    released: Notify,
    records: Option<Arc<SharedRecords>>,
    /// The records of holders that have got a lock, by inode and owner. They tell the next process
    /// whose locks were lost with this one.
    saved: Mutex<HashMap<(u64, u64), Record>>,
    /// Hashes of the paths that were ever locked. They are short, which bounds their number.
    ever_locked: Mutex<HashSet<u16>>,
    /// The claims on indexes of SQLite, by inode. They are changed only under its `lock_turn`.
    pub(crate) wal_claims: Mutex<HashMap<u64, Arc<WalClaim>>>,
}

/// The lock by which this mount keeps others from locking an index of SQLite. Each request for a
/// lock on the index has a reference to it.
#[derive(Debug)]
pub(crate) struct WalClaim {
    pub(crate) lock: Lock,
    /// The lease under which it was granted. `None` while it may or may not be.
    pub(crate) lease: Option<u64>,
}

/// A holder in the shared records: inode, owner, file handle and path.
type SavedHolder = (u64, u64, u64, String);

/// Stands for the lease of an earlier process, which ended with it.
const EARLIER_LEASE: u64 = u64::MAX;

/// The families in which a holder takes its locks. Both, if it could not be seen whether the
/// program called `flock` or `fcntl`: its lock then excludes locks of either kind, on all mounts.
pub(crate) type LockFamilies = &'static [LockFamily];

pub(crate) const FLOCK: LockFamilies = &[LockFamily::Flock];
pub(crate) const FCNTL: LockFamilies = &[LockFamily::Fcntl];
/// `fcntl` comes first: waiting for it detects deadlocks, and keeps the lock that is being
/// converted.
pub(crate) const BOTH: LockFamilies = &[LockFamily::Fcntl, LockFamily::Flock];

/// An owner of locks on one file that has not released all of them.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct LockHolder {
    /// The path by which the file is locked.
    pub(crate) path: String,
    /// The families in which the locks were taken.
    pub(crate) families: LockFamilies,
    /// The kind of the lock on the whole file. `None` if only ranges are locked.
    pub(crate) whole_file: Option<LockKind>,
    /// The kernel's number of the owner: a process for `fcntl`, an open file for `flock`.
    pub(crate) owner: u64,
    /// The file handle through which the lock was requested.
    pub(crate) fh: u64,
    /// The lease under which the last lock was taken; 0 before the first one.
    pub(crate) lease: u64,
    /// The process that took the last lock; 0 if that cannot be seen.
    pub(crate) pid: u32,
    /// The bytes that are locked.
    pub(crate) ranges: Vec<LockRange>,
}

impl LockHolder {
    /// Records that `range` is locked.
    pub(crate) fn add_range(&mut self, range: LockRange) {
        let joined = self.ranges.extract_if(.., |held| held.touches(range));
        let joined = joined.fold(range, LockRange::union);
        self.ranges.push(joined);
    }

    /// Records that `range` is not locked any more.
    pub(crate) fn remove_range(&mut self, range: LockRange) {
        let rests = self.ranges.iter().flat_map(|held| held.subtract(range));
        self.ranges = rests.flatten().collect();
    }
}

impl FileLocks {
    /// Starts without any holder.
    pub(crate) fn new(cluster: ClusterLocks, records: Option<Arc<SharedRecords>>) -> Self {
        Self {
            cluster,
            holders: Mutex::default(),
            closing: Mutex::default(),
            released: Notify::new(),
            records,
            saved: Mutex::default(),
            ever_locked: Mutex::default(),
            wal_claims: Mutex::default(),
        }
    }

    /// Adds the holders of an earlier process, whose locks are lost.
    ///
    /// # Errors
    /// If their records cannot be read.
    pub(crate) fn restore(&self, records: &Arc<SharedRecords>) -> io::Result<()> {
        for (id, (ino, owner, fh, path)) in records.read_all::<SavedHolder>(RecordKind::Lock)? {
            tracing::error!(
                path,
                "a lock was lost with the mount's process; locks and writes fail with EIO until the file is opened again"
            );
            let holder = LockHolder {
                path,
                families: &[],
                whole_file: None,
                owner,
                fh,
                lease: EARLIER_LEASE,
                pid: 0,
                ranges: Vec::new(),
            };
            self.add_holder(ino, holder);
            self.saved.lock().insert((ino, owner), records.adopt(id));
        }
        Ok(())
    }

    /// Returns the path of a file on which a lock is held, if there is one.
    pub(crate) fn any_held(&self) -> Option<String> {
        let files = self.holders.lock();
        let mut holders = files.values().flatten();
        let held = holders.find(|holder| holder.lease > 0 && !self.lease_ended(holder));
        held.map(|holder| holder.path.clone())
    }

    /// Returns the locks on all files.
    pub(crate) fn granted(&self) -> Vec<GrantedLock> {
        let mut granted = Vec::new();
        for (&ino, holders) in self.holders.lock().iter() {
            for holder in holders {
                let owner = holder.owner;
                granted.extend(holder.ranges.iter().map(|&range| GrantedLock {
                    bytes: LockedBytes { ino, owner, range },
                    pid: holder.pid,
                    fh: holder.fh,
                    reach: Reach::AllHosts,
                }));
            }
        }
        granted
    }

    /// Reports whether any bytes of the file `ino` are locked.
    pub(crate) fn is_locked(&self, ino: u64) -> bool {
        let files = self.holders.lock();
        let mut holders = files.get(&ino).into_iter().flatten();
        holders.any(|holder| !holder.ranges.is_empty() && !self.lease_ended(holder))
    }

    /// Returns the record of `owner` for the file `ino`.
    pub(crate) fn holder(&self, ino: u64, owner: u64) -> Option<LockHolder> {
        let files = self.holders.lock();
        let mut holders = files.get(&ino)?.iter();
        holders.find(|holder| holder.owner == owner).cloned()
    }

    /// Returns the path by which the file `ino` is locked, if it is.
    pub(crate) fn locked_path(&self, ino: u64) -> Option<String> {
        let files = self.holders.lock();
        // All holders use the path of the first one: locks under different paths would not exclude
        // each other.
        Some(files.get(&ino)?.first()?.path.clone())
    }

    /// Reports whether a lock on `path` was ever requested here. May err towards `true`.
    pub(crate) fn may_have_locked(&self, path: &str) -> bool {
        let hashes = self.ever_locked.lock();
        hashes.contains(&(hashes.hasher().hash_one(path) as u16))
    }

    fn note_locked(&self, path: &str) {
        let mut hashes = self.ever_locked.lock();
        let hash = hashes.hasher().hash_one(path) as u16;
        hashes.insert(hash);
    }

    /// Records a holder before its lock is requested, so that the lock is released with the file
    /// whatever the answer is.
    pub(crate) fn add_holder(&self, ino: u64, holder: LockHolder) {
        self.note_locked(&holder.path);
        let mut files = self.holders.lock();
        let holders = files.entry(ino).or_default();
        if !holders.iter().any(|known| known.owner == holder.owner) {
            holders.push(holder);
        }
    }

    /// Applies `change` to the record of `owner`, if there is one.
    pub(crate) fn update_holder(&self, ino: u64, owner: u64, change: impl Fn(&mut LockHolder)) {
        let mut files = self.holders.lock();
        let holders = files.get_mut(&ino).into_iter().flatten();
        for holder in holders.filter(|holder| holder.owner == owner) {
            change(holder);
            if let Some(records) = self.records.as_ref().filter(|_| holder.lease > 0) {
                let mut saved = self.saved.lock();
                let record = saved
                    .entry((ino, owner))
                    .or_insert_with(|| records.empty_record());
                record.save(RecordKind::Lock, &(ino, owner, holder.fh, &holder.path));
            }
        }
    }

    /// Reports whether a lock that was taken through the handle `fh` is lost because its lease has
    /// ended.
    pub(crate) fn is_lost(&self, ino: u64, fh: u64) -> bool {
        let files = self.holders.lock();
        let mut holders = files.get(&ino).into_iter().flatten();
        holders.any(|holder| holder.fh == fh && self.lease_ended(holder))
    }

    /// Reports whether the lease of the holder's locks has ended.
    pub(crate) fn lease_ended(&self, holder: &LockHolder) -> bool {
        holder.lease == EARLIER_LEASE || (holder.lease > 0 && self.cluster.is_over(holder.lease))
    }

    /// Removes the holders of the file `ino` for which `goes` returns true, and returns them.
    pub(crate) fn remove_holders(
        &self,
        ino: u64,
        goes: impl Fn(&LockHolder) -> bool,
    ) -> Vec<LockHolder> {
        let mut files = self.holders.lock();
        let Some(holders) = files.get_mut(&ino) else {
            return Vec::new();
        };
        let gone: Vec<LockHolder> = holders.extract_if(.., |holder| goes(holder)).collect();
        for holder in &gone {
            self.saved.lock().remove(&(ino, holder.owner));
        }
        if holders.is_empty() {
            files.remove(&ino);
        }
        gone
    }

    /// Does the same as [`remove_holders`](Self::remove_holders) for those that have closed the file.
    /// The caller must pass them to [`release_all`](Self::release_all).
    pub(crate) fn remove_closed(
        &self,
        ino: u64,
        goes: impl Fn(&LockHolder) -> bool,
    ) -> Vec<LockHolder> {
        let mut closing = self.closing.lock();
        let gone = self.remove_holders(ino, goes);
        closing.extend(gone.iter().map(|it| (it.owner, it.path.clone())));
        gone
    }

    /// Releases all locks of `holders`, which have closed their file.
    pub(crate) async fn release_all(&self, holders: &[LockHolder]) {
        for holder in holders {
            for family in holder.families {
                let (path, owner, all) = (&holder.path, holder.owner, LockRange::WHOLE);
                // Releasing everything cannot split a lock, so it never exceeds the limit on locks.
                let _ = self.cluster.release(path, *family, owner, all).await;
            }
            let mut closing = self.closing.lock();
            let is_its =
                |(owner, path): &(u64, String)| *owner == holder.owner && *path == holder.path;
            if let Some(at) = closing.iter().position(is_its) {
                closing.swap_remove(at);
            }
            self.released.notify_waiters();
        }
    }

    /// Waits until the locks of an earlier `owner` of the same number on `path` are released. The
    /// kernel gives that of a closed file to the next one, `fh`, whose lock would end with them.
    pub(crate) async fn wait_for_earlier_owner(&self, ino: u64, path: &str, owner: u64, fh: u64) {
        loop {
            let mut released = pin!(self.released.notified());
            released.as_mut().enable();
            // The kernel reports the end of an open file only after its `close` has returned.
            let is_closed = |holder: LockHolder| holder.families == FLOCK && holder.fh != fh;
            let is_earlier = |it: &(u64, String)| it.0 == owner && it.1 == path;
            if !self.holder(ino, owner).is_some_and(is_closed)
                && !self.closing.lock().iter().any(is_earlier)
            {
                return;
            }
            released.await;
        }
    }

    /// Logs the files whose locks are lost, each time a lease ends.
    pub(crate) async fn log_lost_locks(&self) {
        // A clone, because waiting for the next end needs exclusive access.
        let mut cluster = self.cluster.clone();
        while let Some(lease) = cluster.next_end().await {
            let holders = self.holders.lock();
            let all = holders.values().flatten();
            let lost = all.filter(|holder| holder.lease == lease);
            let mut files: Vec<&str> = lost.map(|holder| &*holder.path).collect();
            files.sort_unstable();
            files.dedup();
            if !files.is_empty() {
                tracing::error!(
                    count = files.len(),
                    files = ?&files[..files.len().min(MAX_LOGGED_FILES)],
                    "locks are lost: no coordinator renewed them in time, and other mounts may hold them \
                     now; locks and writes fail with EIO until the file is opened again"
                );
            }
        }
    }
}

/// The most files that one log line names.
const MAX_LOGGED_FILES: usize = 10;
