//! Asks the coordinators for locks. They know a file by its path and settle all conflicts, also
//! those between the programs of this mount. The table only records their answers.
//!
//! The [claim](sqlite_wal) on an index begins before its first lock, and ends with an unlock that
//! leaves neither locks nor requests. Both happen under its `lock_turn`.

use std::future::Ready;
use std::sync::Arc;

use fuser::Errno;
use futures::TryFutureExt as _;
use futures::future::{OptionFuture, join_all};
use millpond_client::{LockError, LockGrant};
use millpond_proto::{Lock, LockKind, LockRange};
use tokio::time::Instant;

use super::kept_file::{KeptFile, Patience};
use crate::adapter::objects::lock_renewal;
use crate::adapter::{MountState, sqlite_wal};
use crate::errno::errno_of_lock;
use crate::locks::{ClusterFile, Lease, LockChange};

/// The patience of a call that does not wait.
const AT_ONCE: Option<Ready<()>> = None;

/// Returns the object `path` as the coordinators get it, if they keep the locks that a descriptor
/// takes which `is_writer` or not.
pub(super) fn file(mount: &MountState, path: String, is_writer: bool) -> Option<Arc<ClusterFile>> {
    let cluster = mount.lock_policy.scope().cluster()?;
    mount
        .lock_policy
        .is_cluster_wide(&path, is_writer)
        .then(|| {
            Arc::new(ClusterFile {
                cluster: cluster.clone(),
                locks: cluster.of_path(&path),
                path,
                requests: Default::default(),
            })
        })
}

/// Returns a lock that is in the way of `lock`, and whether a program on this mount holds it.
pub(super) async fn test(
    file: &KeptFile<'_>,
    at: &ClusterFile,
    lock: Lock,
) -> Result<Option<(Lock, bool)>, Errno> {
    let test = |lock| at.locks.test(lock).map_err(|it| errno_of_lock(&it));
    let is_unclaimed = sqlite_wal::is_index(&at.path) && file.table.lease(file.ino).is_none();
    if is_unclaimed && test(sqlite_wal::claim(file.ino)).await?.is_some() {
        return Err(sqlite_wal::refuse(&at.path));
    }
    if lock.kind == LockKind::Exclusive {
        Box::pin(end_delegations(file, at, None)).await?;
    }
    test(lock).await
}

/// Takes the `wanted` lock in all its families or in none, and records it. Fails with EINTR when
/// `patience` ends. Reports whether other mounts have released locks since the last call.
pub(super) async fn take(
    file: &KeptFile<'_>,
    at: &Arc<ClusterFile>,
    wanted: LockChange,
    patience: Patience,
) -> Result<bool, Errno> {
    let _request = at.requests.read().await;
    decide_family(file, at, wanted).await;
    let mut lease = Box::pin(claim(file, at)).await?;
    if wanted.kind == Some(LockKind::Exclusive) {
        let announced = Box::pin(end_delegations(file, at, patience.waiter())).await?;
        if *lease.get_or_insert(announced) != announced {
            return Err(refusal(at, &LockError::Ended));
        }
    }
    let locks = wanted.locks();
    let mut others = false;
    for (done, lock) in locks.iter().enumerate() {
        let end = (!patience.is_over()).then(|| patience.end());
        let (error, taken) = match at.locks.take(lock.clone(), end).await {
            Ok(grant) if *lease.get_or_insert(grant.lease) == grant.lease => {
                others |= grant.others;
                continue;
            }
            // What was taken before has ended with its lease.
            Ok(_) => (LockError::Ended, &locks[done..=done]),
            Err(error) => (error, &locks[..done]),
        };
        undo(file, at, taken).await;
        return Err(refusal(at, &error));
    }
    let lease = lease.map(|number| Lease::Cluster(Arc::clone(at), number));
    if !file.table.grant(file.ino, &file.keeper, lease, wanted) {
        return Err(refusal(at, &LockError::Ended));
    }
    if others {
        file.mount.lock_policy.see_changes_of_others().await;
    }
    Ok(others)
}

/// Waits until the coordinators know all shared locks on the file, and returns the lease under which
/// that holds. A call without a `waiter` has to wait for it too: until then, its answer is unknown.
async fn end_delegations(
    file: &KeptFile<'_>,
    at: &ClusterFile,
    waiter: Option<u32>,
) -> Result<u64, Errno> {
    let deadline = Instant::now() + file.mount.fs.config().deadline;
    let patience = waiter.map_or(Patience::Until(deadline), Patience::UntilSignal);
    tokio::select! {
        ended = at.locks.end_delegations() => ended.map_err(|error| refusal(at, &error)),
        () = patience.end() => Err(waiter.map_or(Errno::ENOLCK, |_| Errno::EINTR)),
    }
}

/// Claims the file if it is an index, and returns the lease of the claim.
async fn claim(file: &KeptFile<'_>, at: &ClusterFile) -> Result<Option<u64>, Errno> {
    if !sqlite_wal::is_index(&at.path) {
        return Ok(None);
    }
    let _turn = file.open.group.lock_turn.lock().await;
    if let Some(Lease::Cluster(_, lease)) = file.table.lease(file.ino) {
        return Ok(Some(lease));
    }
    let claim = sqlite_wal::claim(file.ino);
    let LockGrant { lease, others } = match at.locks.take(claim, AT_ONCE).await {
        Err(LockError::Held { .. }) => return Err(sqlite_wal::refuse(&at.path)),
        taken => taken.map_err(|error| refusal(at, &error))?,
    };
    if others {
        file.mount.lock_policy.see_changes_of_others().await;
    }
    // SQLite has opened them before, maybe while another host still wrote them.
    for (guarded, path) in sqlite_wal::guarded_files(file.mount, &at.path) {
        Box::pin(lock_renewal::renew(file.mount, &guarded, &path)).await?;
    }
    Ok(Some(lease))
}

/// Replaces the `taken` locks of a request that has failed by what their owner had before.
async fn undo(file: &KeptFile<'_>, at: &ClusterFile, taken: &[Lock]) {
    let held = file.table.read(file.ino, Clone::clone);
    for lock in taken {
        let before = held
            .locks_of(lock.owner)
            .find(|it| it.family == lock.family);
        let undone = match before.cloned() {
            // It is never stronger than the lock that is undone, so nobody can be in the way.
            Some(before) => at.locks.take(before, AT_ONCE).await.map(drop),
            None => at.locks.release(lock.family, lock.owner, lock.range).await,
        };
        if let Err(error) = undone {
            tracing::warn!(path = at.path, %error, "cannot undo a lock: it ends with its file");
        }
    }
}

pub(super) async fn release(
    file: &KeptFile<'_>,
    at: &ClusterFile,
    unlock: LockChange,
) -> Result<(), Errno> {
    decide_family(file, at, unlock).await;
    let is_index = sqlite_wal::is_index(&at.path);
    let mut turn = OptionFuture::from(is_index.then(|| file.open.group.lock_turn.lock())).await;
    let release = |family, owner, range| at.locks.release(family, owner, range);
    // The table changes first, and all calls are queued at once. So it never lacks a lock that the
    // same owner takes meanwhile, and a request that is dropped leaves none behind.
    let mut calls = Vec::new();
    file.table.edit(file.ino, |held| {
        let asked = (unlock.families.iter()).filter(|it| held.has_asked(unlock.owner, *it));
        calls.extend(asked.map(|family| release(family, unlock.owner, unlock.range)));
        held.apply(unlock);
        let is_last = !calls.is_empty() && held.locks().is_empty();
        if is_index && is_last && at.requests.try_write().is_ok() {
            let claim = sqlite_wal::claim(file.ino);
            calls.push(release(claim.family, claim.owner, claim.range));
        } else {
            turn.take();
        }
    });
    let released: Result<(), _> = join_all(calls).await.into_iter().collect();
    released.map_err(|error| errno_of_lock(&error))
}

/// Releases the lock that an owner has got in the other family, if `change` shows which it uses.
async fn decide_family(file: &KeptFile<'_>, at: &ClusterFile, change: LockChange) {
    if let Some(Some(other)) = file.table.edit(file.ino, |held| held.decide(change)) {
        let released = at.locks.release(other, change.owner, LockRange::WHOLE);
        // Releasing everything cannot split a lock, so it never exceeds the limit on locks.
        let _ = released.await;
    }
}

/// Logs why a lock was not granted, and returns the errno for that.
fn refusal(at: &ClusterFile, error: &LockError) -> Errno {
    let errno = errno_of_lock(error);
    match errno {
        Errno::ENOLCK => tracing::warn!(path = at.path, %error, "a file was not locked"),
        _ => tracing::debug!(path = at.path, %error, "a file was not locked"),
    }
    errno
}
