//! The `flock` and `fcntl` locks that the coordinators keep, by the paths of objects.
//!
//! Locks order writes. What was written through a file, or appended to others under its lock, is
//! uploaded before others can get that lock. Whoever gets a lock sees everything that was closed,
//! synced or unlocked before, in this file and in all others.

use std::sync::Arc;

use fuser::{Errno, INodeNo};
use millpond_client::{ClientError, LockError, LockGrant};
use millpond_proto::{Lock, LockFamily, LockRange};

use super::{hard_links, lock_renewal, wal_claims};
use crate::adapter::lock_request::LockRequest;
use crate::adapter::locked_appends;
use crate::adapter::resolve::{self, Stored};
use crate::adapter::setlk::CLOSE_GRACE;
use crate::callers::caller;
use crate::errno::errno_of_lock;
use crate::inode::Event;
use crate::kernel_cache::files;
use crate::lock_scope;
use crate::mount_state::{MountState, log_failure};
use crate::open_files::FuseFile;
use crate::open_files::locks::{BOTH, FCNTL, FLOCK, FileLocks, LockHolder};

/// Returns a conflicting lock, and whether a program on this mount holds it.
pub(in crate::adapter) async fn conflicting_lock(
    mount: &MountState,
    wanted: LockRequest,
) -> Result<Option<(Lock, bool)>, Errno> {
    let (locks, _open) = locked_file(mount, wanted)?;
    let kind = wanted.kind()?.ok_or(Errno::EINVAL)?;
    let path = lock_path(mount, locks, wanted.ino);
    wal_claims::check(locks, wanted.ino.0, &path).await?;
    // `flock` has no such query.
    let lock = wanted.lock(path, LockFamily::Fcntl, kind)?;
    let found = locks.cluster.test(lock).await;
    found.map_err(|error| errno_of_lock(&error))
}

/// Uploads what was written, takes or releases the lock, and brings the file up to date.
pub(in crate::adapter) async fn change_lock(
    mount: &Arc<MountState>,
    wanted: LockRequest,
    waits: bool,
) -> Result<(), Errno> {
    let (locks, open) = locked_file(mount, wanted)?;
    let changed = Box::pin(change_own_lock(mount, locks, &open, wanted, waits)).await;
    changed.and(Box::pin(wal_claims::end_if_unused(mount, locks, &open)).await)
}

/// Does all of [`change_lock`] but ending the mount's claim.
async fn change_own_lock(
    mount: &Arc<MountState>,
    locks: &FileLocks,
    open: &FuseFile,
    wanted: LockRequest,
    waits: bool,
) -> Result<(), Errno> {
    let (range, kind) = (wanted.range()?, wanted.kind()?);
    let path = lock_path(mount, locks, wanted.ino);
    (locks.wait_for_earlier_owner(wanted.ino.0, &path, wanted.owner, wanted.fh.0)).await;
    // Before anything else, because whoever gets the lock next must see what was written under it.
    let appended = locked_appends::send(mount, wanted.locked_bytes()?).await;
    let shared = share_written(mount, open).await;
    let shared = shared.map_err(|error| log_failure(kind.map_or("unlock", |_| "lock"), &error));
    let sent = appended.and(shared);
    if range != LockRange::WHOLE {
        note_fcntl(locks, wanted).await;
    }
    let Some(kind) = kind else {
        // The lock is released even if the upload failed. The caller is told of that failure.
        release_range(locks, wanted, range).await?;
        return sent;
    };
    sent?;
    let holder = find_or_make_holder(mount, locks, wanted, range).await;
    locks.add_holder(wanted.ino.0, holder.clone());
    let claim = Box::pin(wal_claims::take(mount, locks, open, &holder.path)).await?;
    let lock = wanted.lock(holder.path.clone(), LockFamily::Fcntl, kind)?;
    let taken = take_in_families(locks, &holder, &lock, waits.then_some(wanted.tid)).await?;
    locks.update_holder(wanted.ino.0, wanted.owner, |holder| {
        holder.lease = taken.lease;
        holder.whole_file = (range == LockRange::WHOLE).then_some(kind);
        holder.pid = wanted.pid;
        holder.add_range(range);
    });
    mount.open.locked_appends.begin_round();
    if claim.is_some_and(|claim| claim.lease != Some(taken.lease)) {
        release_range(locks, wanted, range).await?;
        return Err(errno_of_lock(&LockError::Ended));
    }
    if taken.others {
        // Other clients have released locks since this one last asked. The metadata that it has
        // cached may be older than their changes.
        lock_scope::see_changes_of_others(mount).await;
    }
    if let Err(errno) = Box::pin(lock_renewal::renew(mount, open, &holder.path)).await {
        // The program is told that it has no lock, so it would not release this one before it
        // closes the file.
        release_range(locks, wanted, range).await?;
        return Err(errno);
    }
    files::report(mount, open.ino, Event::AttributesChanged);
    if let Some(draft) = open.draft() {
        draft.note_lock(&locks.cluster, taken.lease);
    }
    // The lease may have ended since the coordinators answered, if this process was suspended.
    match locks.cluster.is_over(taken.lease) {
        true => Err(errno_of_lock(&LockError::Lost)),
        false => Ok(()),
    }
}

/// Takes `lock` in all families of the holder, or in none. `waiter` is the thread that waits for
/// conflicting locks; `None` to fail at once.
async fn take_in_families(
    locks: &FileLocks,
    holder: &LockHolder,
    lock: &Lock,
    waiter: Option<u32>,
) -> Result<LockGrant, Errno> {
    let mut all: Option<LockGrant> = None;
    for (done, family) in holder.families.iter().enumerate() {
        let lock = Lock {
            family: *family,
            ..lock.clone()
        };
        let taken = match waiter {
            Some(tid) => take(locks, lock, Some(caller::wait_for_signal(tid))).await,
            None if holder.families.contains(&LockFamily::Flock) => {
                let closing = Some(tokio::time::sleep(CLOSE_GRACE));
                let taken = take(locks, lock, closing).await;
                taken.map_err(|errno| match errno {
                    // The caller did not ask to wait, so running out of patience is an ordinary
                    // conflict.
                    Errno::EINTR => Errno::EAGAIN,
                    errno => errno,
                })
            }
            None => take(locks, lock, None::<std::future::Ready<()>>).await,
        };
        let taken = match taken {
            Ok(taken) => taken,
            Err(errno) => {
                for family in &holder.families[..done] {
                    restore_lock(locks, holder, *family).await;
                }
                return Err(errno);
            }
        };
        all = Some(match all {
            None => taken,
            Some(first) if first.lease == taken.lease => LockGrant {
                others: first.others || taken.others,
                ..taken
            },
            // The lease under which the first lock was taken has ended, and the lock with it.
            Some(_) => return Err(errno_of_lock(&LockError::Lost)),
        });
    }
    all.ok_or(Errno::EINVAL)
}

/// Undoes a lock that was taken in `family`: takes back the holder's previous lock on the whole
/// file, or releases it if there was none.
async fn restore_lock(locks: &FileLocks, holder: &LockHolder, family: LockFamily) {
    let (path, owner, range) = (&holder.path, holder.owner, LockRange::WHOLE);
    // The previous lock is never stronger than the one being undone, so nobody can be in the way.
    let restored = match holder.whole_file {
        Some(kind) => {
            let lock = Lock {
                path: path.clone(),
                family,
                owner,
                pid: 0,
                kind,
                range,
            };
            let taken = locks.cluster.take(lock, None::<std::future::Ready<()>>);
            taken.await.map(|_| ())
        }
        None => locks.cluster.release(path, family, owner, range).await,
    };
    if let Err(error) = restored {
        tracing::warn!(path, %error, "cannot undo a lock that was only partly taken: it is released when the file is closed");
    }
}

/// Records that the owner uses `fcntl`, because only `fcntl` locks ranges. Releases the `flock`
/// lock that was taken while this was unknown.
async fn note_fcntl(locks: &FileLocks, wanted: LockRequest) {
    let Some(holder) = locks.holder(wanted.ino.0, wanted.owner) else {
        return;
    };
    if holder.families == BOTH {
        locks.update_holder(wanted.ino.0, wanted.owner, |holder| holder.families = FCNTL);
        let (path, flock) = (&holder.path, LockFamily::Flock);
        let released = locks
            .cluster
            .release(path, flock, wanted.owner, LockRange::WHOLE);
        // Releasing everything cannot split a lock, so it never exceeds the limit on locks.
        let _ = released.await;
    }
}

/// Requests one lock. Gives up when `patience` ends; `None` does not wait at all.
async fn take(
    locks: &FileLocks,
    lock: Lock,
    patience: Option<impl Future<Output = ()> + Send>,
) -> Result<LockGrant, Errno> {
    let path = lock.path.clone();
    let taken = locks.cluster.take(lock, patience).await;
    taken.map_err(|error| {
        match error {
            LockError::Unreachable(_) | LockError::Ended | LockError::Lost | LockError::Full => {
                tracing::warn!(path, %error, "a file was not locked");
            }
            LockError::Held { .. } | LockError::GivenUp | LockError::Deadlock => {
                tracing::debug!(path, %error, "a file was not locked");
            }
        }
        errno_of_lock(&error)
    })
}

/// Releases the owner's locks on `range`.
async fn release_range(
    locks: &FileLocks,
    wanted: LockRequest,
    range: LockRange,
) -> Result<(), Errno> {
    let Some(holder) = locks.holder(wanted.ino.0, wanted.owner) else {
        return Ok(());
    };
    if range == LockRange::WHOLE {
        // The record is removed first: a lock that the owner takes meanwhile gets a new one.
        locks.remove_holders(wanted.ino.0, |known| known.owner == wanted.owner);
    }
    for family in holder.families {
        let released = locks
            .cluster
            .release(&holder.path, *family, wanted.owner, range);
        released.await.map_err(|error| errno_of_lock(&error))?;
    }
    if range != LockRange::WHOLE {
        locks.update_holder(wanted.ino.0, wanted.owner, |it| it.remove_range(range));
    }
    Ok(())
}

/// Returns the record of the lock's owner. For a new owner, finds out whether it uses `flock` or
/// `fcntl`.
async fn find_or_make_holder(
    mount: &MountState,
    locks: &FileLocks,
    wanted: LockRequest,
    range: LockRange,
) -> LockHolder {
    if let Some(known) = locks.holder(wanted.ino.0, wanted.owner) {
        return known;
    }
    let families = match range {
        LockRange::WHOLE => match caller::lock_family(wanted.tid).await {
            Some(LockFamily::Flock) => FLOCK,
            Some(LockFamily::Fcntl) => FCNTL,
            None => BOTH,
        },
        _ => FCNTL,
    };
    LockHolder {
        path: lock_path(mount, locks, wanted.ino),
        families,
        whole_file: None,
        owner: wanted.owner,
        fh: wanted.fh.0,
        lease: 0,
        pid: wanted.pid,
        ranges: Vec::new(),
    }
}

/// Returns the locks of this mount and the open file. Fails if the owner has lost its locks on the
/// file.
fn locked_file(
    mount: &MountState,
    wanted: LockRequest,
) -> Result<(&FileLocks, Arc<FuseFile>), Errno> {
    let locks = mount.open.locks.as_ref().ok_or(Errno::ENOSYS)?;
    let open = mount.file(wanted.fh)?;
    let holder = locks.holder(wanted.ino.0, wanted.owner);
    if holder.is_some_and(|holder| locks.lease_ended(&holder)) {
        return Err(errno_of_lock(&LockError::Lost));
    }
    Ok((locks, open))
}

/// Returns the path by which the file is locked. A removed file gets a name that is unique to this
/// mount, because nobody else can open it.
fn lock_path(mount: &MountState, locks: &FileLocks, ino: INodeNo) -> String {
    let path = locks.locked_path(ino.0).or_else(|| {
        let inodes = mount.inodes.lock();
        let is_removed = inodes
            .draft(ino.0)
            .is_some_and(|draft| draft.path().is_none());
        inodes.path(ino.0).filter(|_| !is_removed)
    });
    path.unwrap_or_else(|| format!("#{}.{:x}", ino.0, mount.open.unnamed_lock_id))
}

/// Uploads what was written through the file, and merges it with what other lock holders wrote.
pub(super) async fn share_written(
    mount: &Arc<MountState>,
    open: &FuseFile,
) -> Result<(), ClientError> {
    let Some(draft) = open.draft() else {
        return Ok(());
    };
    let is_sent = draft.is_changed();
    let others = draft.share().await?;
    if is_sent && let Stored::Object(object) = resolve::stored(mount, open.ino) {
        hard_links::link_after_upload(mount, object).await;
    }
    // The kernel's pages lack what others wrote.
    let version = draft.version().filter(|_| !others);
    files::report(mount, open.ino, Event::Unlocking(version));
    Ok(())
}
