//! The locks that programs on this mount hold and that no coordinator keeps.
//!
//! The mount settles conflicts between its own programs. For a file in a formatted volume, the
//! database also has a copy of its locks, under a lease, and so settles those between mounts.

use std::collections::HashMap;
use std::hash::{BuildHasher as _, RandomState};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use millpond_client::{LockLease, Record, RecordId, RecordKind, SharedRecords, locks_conflict};
use millpond_proto::{Lock, LockFamily, LockRange};
use parking_lot::{Mutex, MutexGuard};
use serde::{Deserialize, Serialize};
use tokio::sync::Notify;
use tokio::time::Instant;
use tokio_util::sync::{CancellationToken, DropGuard};

use super::locked_appends::{GrantedLock, LockedBytes, Reach};

/// The locks of one file. Pure.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct HeldLocks {
    pub(crate) ino: u64,
    /// The random number under which a volume has them.
    pub(crate) client: u64,
    pub(crate) locks: Vec<Lock>,
    /// Each owner, and the handle through which it has last taken a lock.
    pub(crate) handles: Vec<(u64, u64)>,
    /// The owners that have one lock in both families, because their system call could not be seen.
    pub(crate) undecided: Vec<u64>,
}

/// The locks of a file in the shared records, with the end of their lease.
pub(crate) type SavedLocks = (HeldLocks, Option<Duration>);

impl HeldLocks {
    /// Returns a lock of another owner that is in the way of `wanted`.
    pub(crate) fn conflict(&self, wanted: &Lock) -> Option<&Lock> {
        let mut others = self.locks.iter().filter(|held| held.owner != wanted.owner);
        others.find(|held| locks_conflict(held, wanted))
    }

    /// Adds `locks`, which are one request through the handle `fh` in each family that it may have.
    pub(crate) fn take(&mut self, locks: &[Lock], fh: u64) {
        match locks {
            [lock] => self.decide(lock.owner, lock.family),
            [lock, ..] if self.locks.iter().all(|held| held.owner != lock.owner) => {
                self.undecided.push(lock.owner);
            }
            _ => {}
        }
        for lock in locks {
            self.add(lock.clone(), fh);
        }
    }

    /// Releases `range` for `owner` in `family`; all its locks if the family is unknown. `flock` and
    /// `F_OFD_SETLK` on one descriptor have the same owner.
    pub(crate) fn release(&mut self, owner: u64, family: Option<LockFamily>, range: LockRange) {
        let Some(family) = family else {
            return self.remove_owners(|known, _| known == owner);
        };
        self.decide(owner, family);
        self.remove(owner, family, range);
    }

    /// Removes the lock that `owner` has got while it was unknown that it uses `family`.
    fn decide(&mut self, owner: u64, family: LockFamily) {
        if self.undecided.contains(&owner) {
            self.undecided.retain(|known| *known != owner);
            self.locks
                .retain(|held| held.owner != owner || held.family == family);
        }
    }

    /// Adds `lock`, which is taken through the handle `fh`, in place of what its owner has there.
    fn add(&mut self, mut lock: Lock, fh: u64) {
        let (owner, family, kind, range) = (lock.owner, lock.family, lock.kind, lock.range);
        self.remove(owner, family, range);
        let joins = |held: &mut Lock| {
            (held.owner, held.family, held.kind) == (owner, family, kind)
                && held.range.touches(range)
        };
        let joined = self.locks.extract_if(.., joins);
        lock.range = joined.fold(range, |all, held| all.union(held.range));
        self.locks.push(lock);
        self.handles.retain(|(known, _)| *known != owner);
        self.handles.push((owner, fh));
    }

    /// Removes what `owner` holds of `range` in `family`.
    fn remove(&mut self, owner: u64, family: LockFamily, range: LockRange) {
        let is_cut = |held: &mut Lock| {
            (held.owner, held.family) == (owner, family) && held.range.overlaps(range)
        };
        for held in self.locks.extract_if(.., is_cut).collect::<Vec<_>>() {
            let rests = held.range.subtract(range).into_iter().flatten();
            self.locks.extend(rests.map(|range| Lock {
                range,
                ..held.clone()
            }));
        }
        if self.locks.iter().all(|held| held.owner != owner) {
            self.handles.retain(|(known, _)| *known != owner);
        }
    }

    /// Removes all locks of the owners that `goes` accepts, given the owner and its handle.
    pub(crate) fn remove_owners(&mut self, goes: impl Fn(u64, u64) -> bool) {
        for (owner, _) in self.handles.extract_if(.., |it| goes(it.0, it.1)) {
            self.locks.retain(|held| held.owner != owner);
            self.undecided.retain(|known| *known != owner);
        }
    }
}

/// The locks of all files.
#[derive(Debug)]
pub(crate) struct KeptLocks {
    state: Mutex<LockState>,
    /// False until the first lock, so that writes and closes need not look.
    is_used: AtomicBool,
    /// Wakes the requests that wait for a lock.
    pub(crate) changed: Notify,
    records: Option<Arc<SharedRecords>>,
}

#[derive(Debug, Default)]
struct LockState {
    files: HashMap<u64, LockedFile>,
    /// The handles whose locks are lost, with the record that says so to the next process.
    lost: HashMap<u64, Arc<Option<Record>>>,
    /// By owner, the file and the `fcntl` lock that it waits for.
    waiting: HashMap<u64, (u64, Lock)>,
    /// The handles with locks that may just have lost their last descriptor, and the time until
    /// which the end of these locks is expected.
    closing: HashMap<u64, Instant>,
}

#[derive(Debug)]
struct LockedFile {
    held: HeldLocks,
    /// Present if a volume has the locks.
    lease: Option<Arc<LockLease>>,
    /// Ends the renewals of the lease when it is dropped.
    renewals: Option<DropGuard>,
    record: Option<Record>,
}

impl KeptLocks {
    pub(crate) fn new(records: Option<Arc<SharedRecords>>) -> Self {
        Self {
            state: Mutex::default(),
            is_used: AtomicBool::new(false),
            changed: Notify::new(),
            records,
        }
    }

    /// Continues the locks of an earlier process, which are in the record `id`.
    pub(crate) fn resume(&self, id: RecordId, (held, end): SavedLocks) {
        self.is_used.store(true, Ordering::Relaxed);
        let ino = held.ino;
        let file = LockedFile {
            held,
            lease: end.map(|end| Arc::new(LockLease::until(end))),
            renewals: None,
            record: self.records.as_ref().map(|records| records.adopt(id)),
        };
        let mut state = self.state.lock();
        match file.is_lost() {
            true => state.lose(file),
            false => drop(state.files.insert(ino, file)),
        }
    }

    /// Returns the locks of `ino`. They must be changed only under its `lock_turn`.
    pub(crate) fn held(&self, ino: u64) -> HeldLocks {
        match self.state_of(ino).files.get(&ino) {
            Some(file) => file.held.clone(),
            None => HeldLocks {
                ino,
                client: RandomState::new().hash_one(ino),
                locks: Vec::new(),
                handles: Vec::new(),
                undecided: Vec::new(),
            },
        }
    }

    /// Replaces the locks of a file by `held`, whose lease lasts until `end`. Returns `false`, and
    /// does nothing, if the file `was_locked` and has lost those locks meanwhile.
    pub(crate) fn replace(&self, held: HeldLocks, was_locked: bool, end: Option<Duration>) -> bool {
        self.is_used.store(true, Ordering::Relaxed);
        let mut state = self.state_of(held.ino);
        let mut file = match state.files.remove(&held.ino) {
            Some(file) => LockedFile { held, ..file },
            None if was_locked => return false,
            None => LockedFile {
                held,
                lease: end.map(|end| Arc::new(LockLease::until(end))),
                renewals: None,
                record: self.records.as_ref().map(SharedRecords::empty_record),
            },
        };
        let is_free = file.held.locks.is_empty();
        if let Some((lease, end)) = file.lease.as_ref().zip(end) {
            // Locks that were released in time are never lost.
            lease.move_end(if is_free { Duration::MAX } else { end });
        }
        if !is_free {
            file.save();
            state.files.insert(file.held.ino, file);
        }
        self.changed.notify_waiters();
        true
    }

    /// Gives up the locks of `ino`, because it is unknown which ones its volume has.
    pub(crate) fn lose(&self, ino: u64) {
        if let Some(lease) = self.lease(ino) {
            lease.move_end(Duration::ZERO);
        }
        drop(self.state_of(ino));
        self.changed.notify_waiters();
    }

    /// Returns the lease of the locks of `ino`, if a volume has them.
    pub(crate) fn lease(&self, ino: u64) -> Option<Arc<LockLease>> {
        self.state_of(ino)
            .files
            .get(&ino)?
            .lease
            .as_ref()
            .map(Arc::clone)
    }

    /// Returns a token that is cancelled when the locks of `ino` end, if their lease has no
    /// renewals yet. The caller has to make them.
    pub(crate) fn begin_renewals(&self, ino: u64) -> Option<CancellationToken> {
        let mut state = self.state_of(ino);
        let file = state.files.get_mut(&ino)?;
        (file.lease.is_some() && file.renewals.is_none()).then(|| {
            let ended = CancellationToken::new();
            file.renewals = Some(ended.clone().drop_guard());
            ended
        })
    }

    /// Returns the locks of all files.
    pub(crate) fn granted(&self) -> Vec<GrantedLock> {
        let mut granted = Vec::new();
        for file in self.state.lock().files.values() {
            for &(owner, fh) in &file.held.handles {
                let own = file.held.locks.iter().filter(|lock| lock.owner == owner);
                granted.extend(own.map(|lock| GrantedLock {
                    bytes: LockedBytes {
                        ino: file.held.ino,
                        owner,
                        range: lock.range,
                    },
                    pid: lock.pid,
                    fh,
                    reach: match file.lease {
                        Some(_) => Reach::AllHosts,
                        None => Reach::ThisHost(lock.kind),
                    },
                }));
            }
        }
        granted
    }

    /// Reports whether `ino` has a lock whose owner and handle `test` accepts.
    pub(crate) fn has(&self, ino: u64, test: impl Fn(u64, u64) -> bool) -> bool {
        let has = |file: &LockedFile| file.held.handles.iter().any(|it| test(it.0, it.1));
        self.is_used.load(Ordering::Relaxed) && self.state_of(ino).files.get(&ino).is_some_and(has)
    }

    /// Reports whether a lock that was taken through the handle `fh` of `ino` is lost.
    pub(crate) fn is_lost(&self, ino: u64, fh: u64) -> bool {
        self.is_used.load(Ordering::Relaxed) && self.state_of(ino).lost.contains_key(&fh)
    }

    /// Records that the locks of `ino` that were taken through `fh` may end `within` this time.
    pub(crate) fn note_closing(&self, ino: u64, fh: u64, within: Duration) {
        if self.has(ino, |_, handle| handle == fh) {
            self.state
                .lock()
                .closing
                .insert(fh, Instant::now() + within);
        }
    }

    /// Returns the time until which a lock in the way of `wanted` is expected to end.
    pub(crate) fn closing_holder(&self, ino: u64, wanted: &Lock) -> Option<Instant> {
        let state = self.state_of(ino);
        let held = &state.files.get(&ino)?.held;
        let holder = held.conflict(wanted)?.owner;
        let (_, fh) = held.handles.iter().find(|(owner, _)| *owner == holder)?;
        let until = state.closing.get(fh).copied();
        until.filter(|until| *until > Instant::now())
    }

    /// Forgets the handle `fh`, which is closed.
    pub(crate) fn forget_handle(&self, fh: u64) {
        if self.is_used.load(Ordering::Relaxed) {
            let mut state = self.state.lock();
            state.lost.remove(&fh);
            state.closing.remove(&fh);
        }
    }

    /// Records that the owner of `lock` waits for it on `ino`. Returns `false` if that would be a
    /// deadlock among the programs of this mount.
    pub(crate) fn begin_wait(&self, ino: u64, lock: &Lock) -> bool {
        let mut state = self.state.lock();
        let mut wanted = (ino, lock);
        for _ in 0..=state.waiting.len() {
            let file = state.files.get(&wanted.0);
            let Some(holder) = file.and_then(|file| file.held.conflict(wanted.1)) else {
                break;
            };
            if holder.owner == lock.owner {
                return false;
            }
            let Some((next, lock)) = state.waiting.get(&holder.owner) else {
                break;
            };
            wanted = (*next, lock);
        }
        state.waiting.insert(lock.owner, (ino, lock.clone()));
        true
    }

    /// Records that `owner` does not wait any more.
    pub(crate) fn end_wait(&self, owner: u64) {
        self.state.lock().waiting.remove(&owner);
    }

    /// Locks the state. First takes the locks of `ino` away if their lease is over.
    fn state_of(&self, ino: u64) -> MutexGuard<'_, LockState> {
        let mut state = self.state.lock();
        if state.files.get(&ino).is_some_and(LockedFile::is_lost)
            && let Some(file) = state.files.remove(&ino)
        {
            state.lose(file);
        }
        state
    }
}

impl LockState {
    fn lose(&mut self, mut file: LockedFile) {
        tracing::error!(
            inode = file.held.ino,
            "locks are lost: the volume's database did not renew them in time, and other mounts may \
             hold them now; locks and writes fail with EIO until the file is opened again"
        );
        file.save();
        let record = Arc::new(file.record);
        let handles = file.held.handles.iter();
        self.lost
            .extend(handles.map(|(_, fh)| (*fh, Arc::clone(&record))));
    }
}

impl LockedFile {
    fn is_lost(&self) -> bool {
        self.lease.as_ref().is_some_and(|lease| lease.is_over())
    }

    fn save(&mut self) {
        if let Some(record) = &mut self.record {
            let end = self.lease.as_ref().map(|lease| lease.end());
            record.save(RecordKind::KeptLocks, &(&self.held, end));
        }
    }
}

#[cfg(test)]
mod tests {
    use millpond_proto::LockKind;

    use super::*;

    fn lock(owner: u64, kind: LockKind, first: u64, last: u64) -> Lock {
        let (family, range) = (LockFamily::Fcntl, LockRange { first, last });
        Lock {
            path: String::new(),
            family,
            owner,
            pid: 0,
            kind,
            range,
        }
    }

    #[test]
    fn the_ranges_of_one_owner_are_split_and_joined() {
        let mut held = KeptLocks::new(None).held(2);
        held.add(lock(1, LockKind::Shared, 0, 29), 7);
        held.add(lock(1, LockKind::Exclusive, 10, 19), 7);
        assert_eq!(held.locks.len(), 3);
        assert!(held.conflict(&lock(2, LockKind::Shared, 0, 9)).is_none());
        assert!(held.conflict(&lock(2, LockKind::Shared, 0, 10)).is_some());
        held.add(lock(1, LockKind::Shared, 10, 19), 7);
        assert_eq!(held.locks, [lock(1, LockKind::Shared, 0, 29)]);
        held.remove(1, LockFamily::Fcntl, LockRange::WHOLE);
        assert!(held.locks.is_empty() && held.handles.is_empty());
    }

    #[test]
    fn an_unlock_releases_its_own_family_and_what_was_taken_in_doubt() {
        let LockRange { first, last } = LockRange::WHOLE;
        let both = [LockFamily::Fcntl, LockFamily::Flock].map(|family| Lock {
            family,
            ..lock(1, LockKind::Exclusive, first, last)
        });
        for (released, kept) in [(0, 1), (1, 0)] {
            let (mut held, family) = (KeptLocks::new(None).held(2), Some(both[released].family));
            held.take(&both, 7);
            held.release(1, family, LockRange::WHOLE);
            assert!(held.locks.is_empty() && held.handles.is_empty());

            held.take(&both[..1], 7);
            held.take(&both[1..], 7);
            held.take(&[lock(1, LockKind::Exclusive, 0, 9)], 7);
            held.release(1, family, LockRange::WHOLE);
            assert_eq!(held.locks, both[kept..=kept]);
            held.release(1, None, LockRange::WHOLE);
            assert!(held.locks.is_empty() && held.handles.is_empty());
        }
    }

    #[test]
    fn a_cycle_of_waits_is_refused_and_an_ended_lease_loses_the_locks() {
        let kept = KeptLocks::new(None);
        let of = |owner| lock(owner, LockKind::Exclusive, 0, 0);
        for ino in [1, 2] {
            let mut held = kept.held(ino);
            held.add(of(ino), ino + 10);
            assert!(kept.replace(held, false, Some(Duration::MAX)));
        }
        assert!(kept.begin_wait(2, &of(1)) && !kept.begin_wait(1, &of(2)));
        let before = kept.held(1);
        kept.lose(1);
        assert!(kept.is_lost(1, 11) && !kept.is_lost(2, 12));
        assert!(!kept.replace(before, true, Some(Duration::MAX)));
    }
}
