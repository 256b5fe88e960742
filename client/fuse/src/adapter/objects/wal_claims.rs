//! The [claims on indexes of SQLite](crate::adapter::sqlite_wal) that the coordinators keep.

use std::future::Ready;
use std::sync::Arc;

use fuser::Errno;
use millpond_client::{AttributeChange, LockError};

use super::lock_renewal;
use crate::adapter::getattr::open_attributes;
use crate::adapter::sqlite_wal;
use crate::errno::errno_of_lock;
use crate::lock_scope;
use crate::mount_state::MountState;
use crate::open_files::FuseFile;
use crate::open_files::locks::{FileLocks, WalClaim};

/// Fails if `path` is an index that another host has claimed. `ino` is its inode.
pub(super) async fn check(locks: &FileLocks, ino: u64, path: &str) -> Result<(), Errno> {
    if !sqlite_wal::is_index(path) || valid_claim(locks, ino).is_some() {
        return Ok(());
    }
    let claim = sqlite_wal::claim(path.to_owned(), ino);
    match locks.cluster.test(claim).await {
        Ok(None) => Ok(()),
        Ok(Some(_)) => Err(sqlite_wal::refuse(path)),
        Err(error) => Err(errno_of_lock(&error)),
    }
}

/// Claims `open`, if its `path` is that of an index. The claim lasts at least as long as the
/// result. Whatever that is, [`end_if_unused`] has to follow.
pub(super) async fn take(
    mount: &Arc<MountState>,
    locks: &FileLocks,
    open: &FuseFile,
    path: &str,
) -> Result<Option<Arc<WalClaim>>, Errno> {
    if !sqlite_wal::is_index(path) {
        return Ok(None);
    }
    let _turn = open.group.lock_turn.lock().await;
    if let Some(claim) = valid_claim(locks, open.ino) {
        return Ok(Some(claim));
    }
    let lock = sqlite_wal::claim(path.to_owned(), open.ino);
    let record = |lease| {
        let lock = lock.clone();
        let claim = Arc::new(WalClaim { lock, lease });
        locks.wal_claims.lock().insert(open.ino, Arc::clone(&claim));
        claim
    };
    // The request is dropped if its caller is killed, and may be granted all the same.
    record(None);
    let grant = match locks.cluster.take(lock.clone(), None::<Ready<()>>).await {
        Ok(grant) => grant,
        Err(LockError::Held { .. }) => return Err(sqlite_wal::refuse(path)),
        Err(error) => return Err(errno_of_lock(&error)),
    };
    if grant.others {
        lock_scope::see_changes_of_others(mount).await;
    }
    // SQLite has opened them before, maybe while another host still wrote them.
    for (guarded, path) in sqlite_wal::guarded_files(mount, path) {
        Box::pin(lock_renewal::renew(mount, &guarded, &path)).await?;
    }
    Ok(Some(record(Some(grant.lease))))
}

/// Reports whether the file `ino` may be claimed.
pub(super) fn exists(locks: &FileLocks, ino: u64) -> bool {
    locks.wal_claims.lock().contains_key(&ino)
}

/// Ends the claim on `open`, if no program holds or requests a lock on it. Returns the result of
/// sending the files that it guards.
pub(super) async fn end_if_unused(
    mount: &Arc<MountState>,
    locks: &FileLocks,
    open: &FuseFile,
) -> Result<(), Errno> {
    if !exists(locks, open.ino) {
        return Ok(());
    }
    let _turn = open.group.lock_turn.lock().await;
    let claim = locks.wal_claims.lock().get(&open.ino).cloned();
    // The table has one reference, and this is another. A request records its lock before it drops
    // its own.
    let is_unused = |it: &Arc<WalClaim>| Arc::strong_count(it) == 2 && !locks.is_locked(open.ino);
    let Some(claim) = claim.filter(is_unused) else {
        return Ok(());
    };
    let lock = &claim.lock;
    let sent = match valid_claim(locks, open.ino) {
        Some(_) => sqlite_wal::send_guarded_files(mount, &lock.path).await,
        None => Ok(()),
    };
    locks.wal_claims.lock().remove(&open.ino);
    let released = (locks.cluster).release(&lock.path, lock.family, lock.owner, lock.range);
    // Releasing a whole lock never exceeds the limit on locks.
    let _ = released.await;
    sent
}

/// Reports whether `change` gives the open index or log `ino` the owner that it has. SQLite does
/// that as root, and the store would make another version of a file that another host is writing.
pub(super) fn keeps_owner(
    mount: &MountState,
    ino: u64,
    path: &str,
    change: &AttributeChange,
) -> bool {
    sqlite_wal::is_index_or_log(path)
        && open_attributes(mount, ino).0.is_some_and(|attr| {
            let same = AttributeChange {
                uid: Some(attr.uid),
                gid: Some(attr.gid),
                ..AttributeChange::default()
            };
            *change == same
        })
}

fn valid_claim(locks: &FileLocks, ino: u64) -> Option<Arc<WalClaim>> {
    let claims = locks.wal_claims.lock();
    let is_valid = |it: &&Arc<WalClaim>| it.lease.is_some_and(|it| !locks.cluster.is_over(it));
    claims.get(&ino).filter(is_valid).cloned()
}
