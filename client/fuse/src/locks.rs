//! The locks that programs on this mount hold, whoever keeps them.
//!
//! | module | holds |
//! |---|---|
//! | `file_locks` | the locks of one file, and the rules by which they change |
//! | `keeper` | who grants the locks of a file, and for how long |
//! | `policy` | decides which locks hold between hosts |
//! | `locked_appends` | the files that were appended to under each lock between hosts |
//! | `saved` | the locks in the records for the next process |

mod file_locks;
mod keeper;
pub(crate) mod locked_appends;
mod policy;
mod saved;

use std::collections::{HashMap, HashSet};
use std::hash::BuildHasher as _;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use millpond_client::{ClusterLocks, Record, RecordId, SharedRecords};
use millpond_proto::Lock;
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::Notify;
use tokio::sync::futures::Notified;

use locked_appends::{GrantedLock, LockedBytes};

pub(crate) use file_locks::{Families, FileLocks, LockChange};
pub(crate) use keeper::{ClusterFile, Keeper, Lease};
pub(crate) use policy::LockPolicy;
pub(crate) use saved::SavedLocks;

/// The locks of all files, by inode.
#[derive(Debug, Default)]
pub(crate) struct LockTable {
    state: Mutex<State>,
    /// False until the first request, so that writes and closes need not look.
    is_used: AtomicBool,
    changed: Notify,
    records: Option<Arc<SharedRecords>>,
}

#[derive(Debug, Default)]
struct State {
    files: HashMap<u64, LockedFile>,
    /// The handles whose locks are lost, with the record that says so to the next process.
    lost: HashMap<u64, Arc<Option<Record>>>,
    /// By owner, the file and the `fcntl` lock that it waits for, unless coordinators keep that.
    waiting: HashMap<u64, (u64, Lock)>,
    departures: Vec<Arc<Departure>>,
    /// Hashes of the paths whose locks have shown that writers are expected. They are short, and
    /// so are few.
    with_writers: HashSet<u16>,
}

/// A file on which locks are held or requested.
#[derive(Debug, Default)]
struct LockedFile {
    keeper: Keeper,
    held: FileLocks,
    /// Present while the file has locks between hosts.
    lease: Option<Lease>,
    record: Option<Record>,
}

/// Owners that have closed a file, and whose locks are yet to be released.
#[derive(Debug)]
pub(crate) struct Departure {
    ino: u64,
    pub(crate) keeper: Keeper,
    pub(crate) owners: Vec<u64>,
}

impl LockTable {
    pub(crate) fn new(records: Option<Arc<SharedRecords>>) -> Self {
        Self {
            records,
            ..Self::default()
        }
    }

    /// Continues the locks of an earlier process, which are in the record `id`.
    pub(crate) fn resume(&self, id: RecordId, saved: &SavedLocks) {
        self.is_used.store(true, Ordering::Relaxed);
        let file = saved.restore(self.records.as_ref().map(|records| records.adopt(id)));
        let mut state = self.state.lock();
        match file.is_lost() {
            true => state.note_lost(saved, file.record),
            false => drop(state.files.insert(saved.ino(), file)),
        }
    }

    /// Reports whether a lock was ever requested.
    pub(crate) fn is_used(&self) -> bool {
        self.is_used.load(Ordering::Relaxed)
    }

    /// Returns the keeper of `ino`, if locks on it are held or requested.
    pub(crate) fn keeper(&self, ino: u64) -> Option<Keeper> {
        Some(self.state_of(ino).files.get(&ino)?.keeper.clone())
    }

    /// Returns the lease of the locks of `ino`, if it has any that hold between hosts.
    pub(crate) fn lease(&self, ino: u64) -> Option<Lease> {
        self.state_of(ino).files.get(&ino)?.lease.clone()
    }

    /// Returns what `look` finds in the locks of `ino`.
    pub(crate) fn read<T>(&self, ino: u64, look: impl FnOnce(&FileLocks) -> T) -> T {
        match self.state_of(ino).files.get(&ino) {
            Some(file) => look(&file.held),
            None => look(&FileLocks::default()),
        }
    }

    /// Applies `edit`, which adds no lock, to the locks of `ino`, and saves them with their lease.
    pub(crate) fn edit<T>(&self, ino: u64, edit: impl FnOnce(&mut FileLocks) -> T) -> Option<T> {
        let mut state = self.state_of(ino);
        let result = edit(&mut state.files.get_mut(&ino)?.held);
        self.finish_change(&mut state, ino);
        Some(result)
    }

    /// Records a request before it goes to a keeper, so that closing the file releases the lock
    /// whatever becomes of the request. Returns the file's keeper: `new`, unless it has one.
    ///
    /// The kernel gives the number of an owner that is gone to the next one, whose lock would end
    /// with those of the first. So this waits for their departure.
    pub(crate) async fn register(&self, ino: u64, new: &Keeper, wanted: &mut LockChange) -> Keeper {
        self.is_used.store(true, Ordering::Relaxed);
        let owner = wanted.owner;
        let is_in_the_way = |it: &Arc<Departure>| {
            let is_same_path = new.path().is_some() && it.keeper.path() == new.path();
            (it.ino == ino || is_same_path) && it.owners.contains(&owner)
        };
        loop {
            let changed = self.changed();
            {
                let mut state = self.state_of(ino);
                if !state.departures.iter().any(is_in_the_way) {
                    let file = state.file(ino, new);
                    file.held.register(wanted);
                    return file.keeper.clone();
                }
            }
            changed.await;
        }
    }

    /// Records that `keeper` has granted `lock` under `lease`. Returns `false`, and does nothing,
    /// if that lease is over.
    pub(crate) fn grant(
        &self,
        ino: u64,
        keeper: &Keeper,
        lease: Option<Lease>,
        lock: LockChange,
    ) -> bool {
        let mut state = self.state_of(ino);
        if lease.as_ref().is_some_and(Lease::is_over) {
            return false;
        }
        let file = state.file(ino, keeper);
        file.lease = lease;
        file.held.apply(lock);
        self.finish_change(&mut state, ino);
        true
    }

    /// Returns a future that ends with the next change of any lock.
    pub(crate) fn changed(&self) -> Notified<'_> {
        self.changed.notified()
    }

    /// Returns the locks that hold between hosts.
    pub(crate) fn granted(&self) -> Vec<GrantedLock> {
        let mut granted = Vec::new();
        let state = self.state.lock();
        for (&ino, file) in state.files.iter().filter(|(_, it)| it.lease.is_some()) {
            for (owner, fh) in file.held.holders() {
                granted.extend(file.held.locks_of(owner).map(|lock| GrantedLock {
                    bytes: LockedBytes::new(ino, owner, lock.range),
                    pid: lock.pid,
                    fh,
                }));
            }
        }
        granted
    }

    /// Returns a path on which the coordinators keep a lock of this mount, if there is one.
    pub(crate) fn any_cluster_path(&self) -> Option<String> {
        let state = self.state.lock();
        let mut locked = (state.files.values()).filter(|it| it.lease.is_some() && !it.is_lost());
        locked.find_map(|file| file.keeper.path().map(str::to_owned))
    }

    /// Records that other hosts are expected to write `path` under locks.
    pub(crate) fn expect_writers(&self, path: &str) {
        let mut state = self.state.lock();
        let hash = state.short_hash(path);
        state.with_writers.insert(hash);
    }

    /// Reports whether [writers are expected](Self::expect_writers) at `path`. May err towards `true`.
    pub(crate) fn may_have_writers(&self, path: &str) -> bool {
        let state = self.state.lock();
        state.with_writers.contains(&state.short_hash(path))
    }

    /// Reports whether a lock that was taken through the handle `fh` of `ino` is lost. Others may
    /// hold it by now, so nothing may be written or locked through the handle.
    pub(crate) fn is_lost(&self, ino: u64, fh: u64) -> bool {
        self.is_used() && self.state_of(ino).lost.contains_key(&fh)
    }

    /// Gives up the locks of `ino`, because it is unknown which ones its volume has.
    pub(crate) fn lose(&self, ino: u64) {
        if let Some(Lease::Volume(lease)) = self.lease(ino) {
            lease.time.move_end(Duration::ZERO);
        }
        drop(self.state_of(ino));
    }

    /// Notices the end of each lease of `cluster` at once, so that the log names its files.
    pub(crate) async fn watch_leases(&self, mut cluster: ClusterLocks) {
        while cluster.next_end().await.is_some() {
            let inodes: Vec<u64> = self.state.lock().files.keys().copied().collect();
            inodes.into_iter().for_each(|ino| drop(self.state_of(ino)));
        }
    }

    /// Records that the locks of `ino` that were taken through `fh` may end `within` this time.
    pub(crate) fn note_closing(&self, ino: u64, fh: u64, within: Duration) {
        if self.is_used()
            && let Some(file) = self.state.lock().files.get_mut(&ino)
        {
            file.held.note_closing(fh, within);
        }
    }

    /// Records that the owners that `goes` accepts, given the owner and its handle, have closed
    /// `ino`. Returns `None` if there are none.
    pub(crate) fn begin_departure(
        &self,
        ino: u64,
        goes: impl Fn(u64, u64) -> bool,
    ) -> Option<Arc<Departure>> {
        let mut state = self.is_used().then(|| self.state.lock())?;
        let file = state.files.get(&ino)?;
        let owners = file.held.owners().filter(|(owner, fh)| goes(*owner, *fh));
        let owners: Vec<u64> = owners.map(|(owner, _)| owner).collect();
        let departure = Arc::new(Departure {
            ino,
            keeper: (!owners.is_empty()).then(|| file.keeper.clone())?,
            owners,
        });
        state.departures.push(Arc::clone(&departure));
        Some(departure)
    }

    pub(crate) fn end_departure(&self, departure: &Arc<Departure>) {
        (self.state.lock().departures).retain(|it| !Arc::ptr_eq(it, departure));
        self.changed.notify_waiters();
    }

    /// Forgets that the handle `fh`, which is closed, has lost a lock.
    pub(crate) fn forget_handle(&self, fh: u64) {
        if self.is_used() {
            self.state.lock().lost.remove(&fh);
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

    pub(crate) fn end_wait(&self, owner: u64) {
        self.state.lock().waiting.remove(&owner);
    }

    /// Locks the state. First takes the locks of `ino` away if their lease is over.
    fn state_of(&self, ino: u64) -> MutexGuard<'_, State> {
        let mut state = self.state.lock();
        if let Some(file) = state.files.get_mut(&ino).filter(|file| file.is_lost()) {
            let saved = SavedLocks::write(ino, file, self.records.as_ref());
            let record = file.record.take();
            file.held.lose_locks();
            state.note_lost(&saved, record);
            self.finish_change(&mut state, ino);
        }
        state
    }

    /// Saves the changed locks of `ino`, drops what they no longer need, and wakes all waiters.
    fn finish_change(&self, state: &mut State, ino: u64) {
        let Some(file) = state.files.get_mut(&ino) else {
            return;
        };
        if file.held.locks().is_empty() {
            file.record = None;
            if let Some(Lease::Volume(lease)) = file.lease.take() {
                lease.finish();
            }
        } else if self.records.is_some() {
            SavedLocks::write(ino, file, self.records.as_ref());
        }
        if file.held.is_unused() {
            state.files.remove(&ino);
        }
        self.changed.notify_waiters();
    }
}

impl State {
    /// Returns the file `ino`. If it is new, `keeper` gets its locks.
    fn file(&mut self, ino: u64, keeper: &Keeper) -> &mut LockedFile {
        self.files.entry(ino).or_insert_with(|| LockedFile {
            keeper: keeper.clone(),
            ..LockedFile::default()
        })
    }

    fn short_hash(&self, path: &str) -> u16 {
        self.with_writers.hasher().hash_one(path) as u16
    }

    fn note_lost(&mut self, locks: &SavedLocks, record: Option<Record>) {
        tracing::error!(
            inode = locks.ino(),
            path = locks.path(),
            "locks are lost: their lease has ended, and other mounts may hold them now; locks and \
             writes fail with EIO until the file is opened again"
        );
        let record = Arc::new(record);
        (self.lost).extend(locks.handles().map(|fh| (fh, Arc::clone(&record))));
    }
}

impl LockedFile {
    fn is_lost(&self) -> bool {
        self.lease.as_ref().is_some_and(Lease::is_over)
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;

    use super::file_locks::tests::whole;
    use super::*;

    #[test]
    fn a_cycle_of_waits_is_refused_and_an_ended_lease_loses_the_locks() {
        let table = LockTable::default();
        let of = |owner| whole(owner, Families::FCNTL);
        for ino in [1, 2] {
            (table.register(ino, &Keeper::Volume, &mut of(ino))).now_or_never();
            let lease = Lease::of_volume(ino, Duration::MAX);
            assert!(table.grant(ino, &Keeper::Volume, Some(lease), of(ino)));
        }
        let waits = |ino, owner| table.begin_wait(ino, &of(owner).locks()[0]);
        assert!(waits(2, 1) && !waits(1, 2));
        let lease = table.lease(1);
        table.lose(1);
        assert!(table.is_lost(1, of(1).fh) && !table.is_lost(2, of(2).fh));
        assert!(!table.grant(1, &Keeper::Volume, lease, of(3)));
    }
}
