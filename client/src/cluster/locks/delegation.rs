//! Lets a client grant shared locks by itself for a moment, so that a reader of many files does not
//! wait for two commits for each. HDF5 locks every file that it reads.
//!
//! The directories of a cluster mount fall into a few groups. Each group has two hidden bytes in the
//! locks of the mount's root, which clients lock shared:
//!
//! | a client that | locks | and then |
//! |---|---|---|
//! | reads many files | the byte of *delegations* | goes on only if nobody has the other byte |
//! | wants an exclusive lock | the byte of *announcements* | waits until nobody has the other byte |
//!
//! Whichever comes second sees the first. A delegation ends after one [`TERM`]. Its client first
//! takes the locks that its programs still hold, so nobody has to be called back.

use std::collections::HashMap;
use std::future::pending;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use futures::future::join_all;
use millpond_proto::change::parent;
use millpond_proto::{
    FileId, FileVersion, Lock, LockAnswer, LockCall, LockFamily, LockKind, LockRange,
};
use parking_lot::Mutex;
use tokio::sync::OnceCell;
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;

use super::{ClusterLocks, LockError, PathLocks, error_for};

/// The time for which a delegation lasts, and so the usual longest wait of an exclusive lock for it.
const TERM: Duration = Duration::from_millis(250);

/// The number of shared locks in a row after which a client asks for delegations.
const BURST: u32 = 4;

/// The pause that ends such a row. It is far longer than the commits of a lock.
const BURST_PAUSE: Duration = Duration::from_secs(1);

/// The number of groups in a cluster mount. All clients must agree on it.
// With more, a reader of many directories needs more delegations. With fewer, more readers go
// without one because of an exclusive lock in another directory.
const GROUPS: u8 = 16;

/// Directories of one cluster mount whose shared locks are delegated together.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(super) struct Group {
    root: String,
    number: u8,
}

/// One of the two bytes of a group.
#[derive(Debug, Clone, Copy)]
enum Byte {
    Delegations,
    Announcements,
}

impl Group {
    fn lock(&self, byte: Byte, kind: LockKind, owner: u64) -> Lock {
        let at = LockRange::FIRST_HIDDEN_BYTE + 2 * u64::from(self.number) + byte as u64;
        Lock {
            path: self.root.clone(),
            family: LockFamily::Fcntl,
            owner,
            pid: 0,
            kind,
            range: LockRange {
                first: at,
                last: at,
            },
        }
    }
}

/// The delegations and announcements of a client.
#[derive(Debug, Default)]
pub(super) struct Delegations {
    state: Mutex<State>,
    /// True if a call for them was told that other clients have released locks, and no program yet.
    has_release_notice: AtomicBool,
}

#[derive(Debug, Default)]
struct State {
    /// The time of the latest shared lock, and the number of those in a row up to it.
    burst: Option<(Instant, u32)>,
    terms: HashMap<Group, Arc<Term>>,
    announcements: HashMap<Group, Weak<Announcement>>,
}

impl Delegations {
    pub(super) fn note_answer(&self, answer: &LockAnswer) {
        if *answer == (LockAnswer::Done { others: true }) {
            self.has_release_notice.store(true, Ordering::SeqCst);
        }
    }

    /// Reports whether the next grant has to tell of [releases](super::LockGrant::others).
    pub(super) fn take_release_notice(&self) -> bool {
        self.has_release_notice.swap(false, Ordering::SeqCst)
    }
}

impl State {
    /// Counts a shared lock, and reports whether many have come just before it.
    fn is_burst(&mut self) -> bool {
        let now = Instant::now();
        let recent = self.burst.filter(|(last, _)| now < *last + BURST_PAUSE);
        let count = recent.map_or(0, |(_, count)| count);
        self.burst = Some((now, count.saturating_add(1)));
        count >= BURST
    }
}

/// A lock on a byte of a group. Dropping it releases the lock, or gives the request up.
#[derive(Debug)]
pub(super) struct GroupLock {
    cluster: ClusterLocks,
    root: String,
    /// Its owner, and its ticket if it waits.
    number: u64,
    lease: u64,
}

impl GroupLock {
    fn new(cluster: &ClusterLocks, group: &Group) -> Self {
        Self {
            cluster: cluster.clone(),
            root: group.root.clone(),
            number: cluster.new_ticket(),
            lease: 0,
        }
    }

    /// Locks the byte `own` shared. Also reports whether anybody has the `other` byte by then.
    async fn take(
        cluster: &ClusterLocks,
        group: &Group,
        own: Byte,
        other: Byte,
    ) -> Result<(Self, bool), LockError> {
        let mut held = Self::new(cluster, group);
        let lock = group.lock(own, LockKind::Shared, held.number);
        let taken = cluster.ask(LockCall::Take { lock, ticket: None }, None);
        let lock = group.lock(other, LockKind::Exclusive, held.number);
        let tested = cluster.ask(LockCall::Test { lock }, None);
        let (taken, lease) = taken.await?;
        cluster.delegations.note_answer(&taken);
        if !matches!(taken, LockAnswer::Done { .. }) {
            return Err(error_for(taken));
        }
        held.lease = lease;
        Ok((held, matches!(tested.await?.0, LockAnswer::Held { .. })))
    }

    pub(super) const fn lease(&self) -> u64 {
        self.lease
    }
}

impl Drop for GroupLock {
    fn drop(&mut self) {
        let release = LockCall::Release {
            path: std::mem::take(&mut self.root),
            family: LockFamily::Fcntl,
            owner: self.number,
            range: LockRange {
                first: LockRange::FIRST_HIDDEN_BYTE,
                last: LockRange::FIRST_HIDDEN_BYTE + 2 * u64::from(GROUPS),
            },
        };
        let ticket = self.number;
        drop(self.cluster.ask(LockCall::GiveUp { ticket }, None));
        drop(self.cluster.ask(release, None));
    }
}

/// The time for which a client has the delegation of a group, or does not ask for it again.
#[derive(Debug)]
pub(super) struct Term {
    /// The answer of the coordinators: `None` if a writer is in the way.
    delegation: OnceCell<Result<Option<Arc<GroupLock>>, LockError>>,
    /// The files on which locks were granted; `None` once the term is over.
    files: Mutex<Option<Vec<Weak<PathLocks>>>>,
    early_end: CancellationToken,
}

impl Term {
    /// Returns the delegation, if the client has got it.
    pub(super) async fn delegation(
        &self,
        cluster: &ClusterLocks,
        group: &Group,
    ) -> Result<Option<Arc<GroupLock>>, LockError> {
        let ask = || async {
            match GroupLock::take(cluster, group, Byte::Delegations, Byte::Announcements).await {
                Ok((held, false)) => Ok(Some(Arc::new(held))),
                Ok((_, true)) | Err(LockError::Held { .. }) => Ok(None),
                Err(error) => Err(error),
            }
        };
        self.delegation.get_or_init(ask).await.clone()
    }

    /// Lets `grant` add a lock to `file`, unless the term is over. Reports whether it did.
    pub(super) fn grant(&self, file: &Arc<PathLocks>, grant: impl FnOnce() -> bool) -> bool {
        let mut files = self.files.lock();
        let Some(files) = files.as_mut().filter(|_| grant()) else {
            return false;
        };
        files.push(Arc::downgrade(file));
        true
    }

    /// Waits for the end of the term, and hands the locks that are still held to the coordinators.
    async fn run(self: Arc<Self>, cluster: ClusterLocks, group: Group) {
        // The callers that wait for the same answer report a failure.
        let _ = self.delegation(&cluster, &group).await;
        self.early_end.run_until_cancelled(sleep(TERM)).await;
        cluster.delegations.state.lock().terms.remove(&group);
        let files = self.files.lock().take().unwrap_or_default();
        let mut files: Vec<_> = files.iter().filter_map(Weak::upgrade).collect();
        files.sort_by_key(Arc::as_ptr);
        files.dedup_by_key(|it| Arc::as_ptr(it));
        join_all(files.iter().map(|file| file.leave_delegation())).await;
    }
}

/// Says that this client has or wants exclusive locks in a group, until it is dropped.
#[derive(Debug, Default)]
pub(super) struct Announcement(OnceCell<GroupLock>);

impl Announcement {
    /// Makes the announcement if that is not done, and waits for the end of all delegations of the
    /// group. Returns the lease under which it holds.
    pub(super) async fn make(
        &self,
        cluster: &ClusterLocks,
        group: &Group,
    ) -> Result<u64, LockError> {
        let announce = || async {
            let (held, is_delegated) =
                GroupLock::take(cluster, group, Byte::Announcements, Byte::Delegations).await?;
            if is_delegated {
                if let Some(own) = cluster.delegations.state.lock().terms.get(group) {
                    own.early_end.cancel();
                }
                let waiter = GroupLock::new(cluster, group);
                let lock = group.lock(Byte::Delegations, LockKind::Exclusive, waiter.number);
                let others = (cluster.take(lock, Some((waiter.number, pending()))).await?).others;
                (cluster.delegations).note_answer(&LockAnswer::Done { others });
            }
            Ok(held)
        };
        Ok(self.0.get_or_try_init(announce).await?.lease)
    }
}

impl ClusterLocks {
    /// Returns the group of the file `path`.
    pub(super) fn group_of(&self, path: &str) -> Group {
        let snapshot = self.cluster.upgrade().map(|cluster| cluster.snapshot());
        let mount = snapshot
            .as_ref()
            .and_then(|it| it.view().mounts.resolve(path));
        // A hash that all releases share.
        let hash = FileId::derive(parent(path).unwrap_or(path), &FileVersion::Modified(0), 0);
        Group {
            root: mount
                .map_or("/", |(mount, _)| mount.path.as_str())
                .to_owned(),
            number: hash.0[0] % GROUPS,
        }
    }

    /// Returns the term of `group` for a shared lock. Begins one if many such locks are taken.
    pub(super) fn term(&self, group: &Group) -> Option<Arc<Term>> {
        let mut state = self.delegations.state.lock();
        let is_burst = state.is_burst();
        if let Some(term) = state.terms.get(group) {
            return Some(Arc::clone(term));
        }
        let term = is_burst.then(|| {
            Arc::new(Term {
                delegation: OnceCell::new(),
                files: Mutex::new(Some(Vec::new())),
                early_end: CancellationToken::new(),
            })
        })?;
        state.terms.insert(group.clone(), Arc::clone(&term));
        drop(state);
        (self.tasks).start(Arc::clone(&term).run(self.clone(), group.clone()));
        Some(term)
    }

    /// Returns the announcement that the files of `group` share.
    pub(super) fn announcement(&self, group: &Group) -> Arc<Announcement> {
        let mut state = self.delegations.state.lock();
        let known = state.announcements.get(group).and_then(Weak::upgrade);
        let is_valid = |it: &Arc<Announcement>| it.0.get().is_none_or(|it| !self.is_over(it.lease));
        known.filter(is_valid).unwrap_or_else(|| {
            let new = Arc::default();
            (state.announcements).insert(group.clone(), Arc::downgrade(&new));
            new
        })
    }
}
