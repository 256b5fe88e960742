//! Lock requests for [kept locks](crate::open_files::kept_locks): those of volumes, and those of other files
//! that the kernel sends although the coordinators do not keep them.
//!
//! Locks on a volume order writes. What was written to the file, or appended to others under its
//! lock, is committed before others can get that lock. Whoever gets one sees all open files as the
//! database has them.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use fuser::{Errno, FileHandle, INodeNo};
use millpond_client::{LockLease, RecordId};
use millpond_proto::backoff::Backoff;
use millpond_proto::{Lock, LockFamily, LockKind, LockRange};
use tokio::time::{Instant, sleep, timeout_at};

use super::lock_request::LockRequest;
use super::resolve::{self, Resolved, Stored};
use super::setlk::CLOSE_GRACE;
use super::{close, locked_appends, sqlite_wal, volume};
use crate::callers::caller;
use crate::inode::Event;
use crate::inode::HandleGroup;
use crate::kernel_cache::files;
use crate::mount_state::{MountState, log_failure};
use crate::open_files::FuseFile;
use crate::open_files::kept_locks::{HeldLocks, SavedLocks};
use crate::open_files::locked_appends::LockedBytes;
use crate::open_files::locks::{BOTH, FCNTL, FLOCK, LockFamilies};
use crate::reply::ReplyEmpty;

/// Most separate locks of one file.
const MAX_LOCKS: usize = 4096;

/// Shortest and longest pause before the database is asked again for a lock of another mount.
const POLL_PAUSES: (Duration, Duration) = (Duration::from_millis(2), Duration::from_millis(100));

/// Longest time for which others wait while the locks of a closed file are released.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(5);

/// A lease is renewed after this fraction of its rest.
const RENEWAL_FRACTION: u32 = 4;

/// Shortest pause between two renewals.
const MIN_RENEWAL_PAUSE: Duration = Duration::from_millis(20);

/// The mount ends a lease earlier than the database does, by this fraction of its length.
const LEASE_MARGIN: u32 = 10;

/// Reports whether the `wanted` lock is kept here, and not by the coordinators.
pub(super) fn keeps(mount: &MountState, wanted: LockRequest) -> bool {
    let Some(locks) = &mount.open.locks else {
        return true;
    };
    match resolve::inode(mount, wanted.ino) {
        Resolved::Volume(_) => return true,
        Resolved::Control | Resolved::Object(_) => {}
    }
    let ino = wanted.ino.0;
    // A file that has locks stays with their keeper, also if the option `shared` has changed.
    if mount.open.locks_everywhere() || locks.holder(ino, wanted.owner).is_some() {
        return false;
    }
    if mount.open.kept_locks.has(ino, |_, _| true) {
        return true;
    }
    let path = mount.inodes.lock().path(ino);
    locks.locked_path(ino).is_none() && path.is_none_or(|path| !mount.fs.is_shared(&path))
}

/// Reports whether another owner has locked the file through a handle whose `close` the kernel may
/// not [report](crate::lock_scope::OpenNeeds::reports_close).
fn may_be_closed_unseen(mount: &MountState, wanted: LockRequest) -> bool {
    if mount.open.shared_locks().is_none() || mount.volumes.is_used() {
        return false;
    }
    let is_reader = |fh| {
        mount
            .open
            .files
            .get(fh)
            .is_some_and(|it| it.writer.is_none())
    };
    let handles = mount.open.kept_locks.held(wanted.ino.0).handles;
    handles
        .iter()
        .any(|(owner, fh)| *owner != wanted.owner && is_reader(*fh))
}

/// Returns a lock that conflicts with the wanted one, and whether a program on this mount holds it.
pub(super) async fn conflicting_lock(
    mount: &MountState,
    wanted: LockRequest,
) -> Result<Option<(Lock, bool)>, Errno> {
    let kind = wanted.kind()?.ok_or(Errno::EINVAL)?;
    // `flock` has no such query.
    let lock = wanted.lock(String::new(), LockFamily::Fcntl, kind)?;
    wait_for_closed_holder(mount, wanted.ino.0, &lock).await;
    let held = mount.open.kept_locks.held(wanted.ino.0);
    if let Some(found) = held.conflict(&lock) {
        return Ok(Some((found.clone(), true)));
    }
    Ok(test(mount, &held, &[lock])
        .await?
        .map(|found| (found, false)))
}

/// Waits while a lock in the way of `wanted` may belong to a file that is closed already. The locks
/// of an open file end with `release`, which the kernel sends only after `close` has returned.
async fn wait_for_closed_holder(mount: &MountState, ino: u64, wanted: &Lock) {
    let kept = &mount.open.kept_locks;
    loop {
        let mut changed = pin!(kept.changed.notified());
        changed.as_mut().enable();
        let Some(until) = kept.closing_holder(ino, wanted) else {
            return;
        };
        let _ = timeout_at(until, changed).await;
    }
}

/// Commits what was written, takes or releases the lock, and brings the file up to date.
pub(super) async fn change_lock(
    mount: &Arc<MountState>,
    wanted: LockRequest,
    waits: bool,
) -> Result<(), Errno> {
    let (open, range) = (mount.file(wanted.fh)?, wanted.range()?);
    check_not_lost(mount, wanted)?;
    let family = match range {
        LockRange::WHOLE => caller::lock_family(wanted.tid).await,
        _ => Some(LockFamily::Fcntl),
    };
    Box::pin(collect_mapped_writes(mount, &open, wanted)).await;
    let unlock = |held: &mut HeldLocks| held.release(wanted.owner, family, range);
    let appended = locked_appends::send(mount, wanted.locked_bytes()?).await;
    let Some(kind) = wanted.kind()? else {
        return appended.and(commit_and_unlock(mount, &open, unlock).await);
    };
    appended?;
    commit(mount, &open).await?;
    let families = families_of(mount, wanted, family).iter();
    let locks: Vec<Lock> = families
        .map(|it| wanted.lock(String::new(), *it, kind))
        .collect::<Result<_, _>>()?;
    let taken = Box::pin(take(mount, &open, wanted, &locks, waits)).await;
    mount.open.kept_locks.end_wait(wanted.owner);
    taken?;
    mount.open.locked_appends.begin_round();
    if let Err(errno) = Box::pin(show_stored_version(mount, &open)).await {
        // The program is told that it has no lock, so it would not release this one.
        commit_and_unlock(mount, &open, unlock).await?;
        return Err(errno);
    }
    // The lease may have ended since the database answered, if this process was suspended.
    check_not_lost(mount, wanted)
}

/// Records that a descriptor of the handle `fh` was closed, which may have been its last one.
pub(super) fn note_close(mount: &MountState, ino: u64, fh: FileHandle) {
    mount.open.kept_locks.note_closing(ino, fh.0, CLOSE_GRACE);
}

/// Handles the `close` of a descriptor by `owner`, who has locks on the file and loses them all.
pub(super) fn flush(
    mount: &Arc<MountState>,
    fh: FileHandle,
    owner: u64,
    pid: u32,
    reply: ReplyEmpty,
) {
    let Some(open) = mount.open.files.get(fh.0) else {
        return close::flush(mount, fh, pid, reply);
    };
    let task = Arc::clone(mount);
    let bytes = LockedBytes::whole(open.ino, owner);
    let killed = locked_appends::holder_is_killed(mount, bytes, pid);
    mount.run_to_end(async move {
        let work = Box::pin(async {
            let appended = locked_appends::send(&task, bytes).await;
            let unlock = |held: &mut HeldLocks| held.remove_owners(|known, _| known == owner);
            appended.and(commit_and_unlock(&task, &open, unlock).await)
        });
        let answer = |done: Option<_>| match done.unwrap_or(Err(Errno::EINTR)) {
            Ok(()) => close::flush(&task, fh, pid, reply),
            Err(errno) => reply.error(errno),
        };
        caller::answer_unless(killed, work, answer).await;
    });
}

/// Releases the locks that were taken through the handle `fh`, and then the handle. Until it has the
/// answer, the kernel keeps the inode, and with it the `lock_turn`.
pub(super) fn release(mount: &Arc<MountState>, ino: INodeNo, fh: FileHandle, reply: ReplyEmpty) {
    let is_its = move |_: u64, handle: u64| handle == fh.0;
    let finish = move |mount: &Arc<MountState>, reply| {
        mount.open.kept_locks.forget_handle(fh.0);
        close::release(mount, fh, reply);
    };
    if !mount.open.kept_locks.has(ino.0, is_its) {
        return finish(mount, reply);
    }
    mount
        .open
        .kept_locks
        .note_closing(ino.0, fh.0, RELEASE_TIMEOUT);
    let task = Arc::clone(mount);
    mount.run_to_end(async move {
        if let Some(open) = task.open.files.get(fh.0) {
            // No program waits for the results, and a failure is logged.
            let handles = task.open.kept_locks.held(ino.0).handles;
            for (owner, _) in handles.into_iter().filter(|it| it.1 == fh.0) {
                let _ = locked_appends::send(&task, LockedBytes::whole(ino.0, owner)).await;
            }
            let _ = commit_and_unlock(&task, &open, |held| held.remove_owners(is_its)).await;
        }
        finish(&task, reply);
    });
}

/// Continues the locks that an earlier process has `saved`, once its handles are open again.
pub(crate) fn resume_locks(mount: &Arc<MountState>, saved: Vec<(RecordId, SavedLocks)>) {
    for (id, locks) in saved {
        let (ino, handles) = (locks.0.ino, locks.0.handles.clone());
        mount.open.kept_locks.resume(id, locks);
        let lease = mount.open.kept_locks.lease(ino);
        for (_, fh) in handles {
            let Some(open) = mount.open.files.get(fh) else {
                mount.open.kept_locks.forget_handle(fh);
                continue;
            };
            if let Some(draft) = open.draft().filter(|draft| draft.inode().is_some()) {
                draft.note_lease(&lease.as_ref().map_or_else(ended_lease, Arc::clone));
            }
            keep_renewing(mount, &open);
        }
    }
    locked_appends::resume(mount);
}

fn check_not_lost(mount: &MountState, wanted: LockRequest) -> Result<(), Errno> {
    match mount.open.kept_locks.is_lost(wanted.ino.0, wanted.fh.0) {
        true => Err(Errno::EIO),
        false => Ok(()),
    }
}

fn ended_lease() -> Arc<LockLease> {
    Arc::new(LockLease::until(Duration::ZERO))
}

/// Returns the families in which a lock is taken, given the `family` of its call if that is known.
fn families_of(
    mount: &MountState,
    wanted: LockRequest,
    family: Option<LockFamily>,
) -> LockFamilies {
    match family {
        Some(LockFamily::Flock) => FLOCK,
        Some(LockFamily::Fcntl) => FCNTL,
        None => {
            let held = mount.open.kept_locks.held(wanted.ino.0).locks;
            let has = |family| {
                held.iter()
                    .any(|it| (it.owner, it.family) == (wanted.owner, family))
            };
            match (has(LockFamily::Flock), has(LockFamily::Fcntl)) {
                (true, false) => FLOCK,
                (false, true) => FCNTL,
                _ => BOTH,
            }
        }
    }
}

/// Has the kernel send the pages that the holder of an exclusive lock has changed through a mapping.
/// The kernel drops all pages of the file for it, so only callers that map the file pay that cost.
async fn collect_mapped_writes(mount: &Arc<MountState>, open: &FuseFile, wanted: LockRequest) {
    let (ino, tid) = (open.ino, wanted.tid);
    let is_exclusive = |it: &Lock| (it.owner, it.kind) == (wanted.owner, LockKind::Exclusive);
    if open.draft().is_none_or(|draft| draft.inode().is_none())
        || !mount
            .open
            .kept_locks
            .held(ino)
            .locks
            .iter()
            .any(is_exclusive)
    {
        return;
    }
    let maps = mount.spawn_blocking(move || caller::maps_for_writing(tid, ino));
    if maps.await.unwrap_or(false) {
        // The kernel waits for its writes, which need nothing that a lock request holds here.
        let dropped = files::report(mount, ino, Event::MappingNeeded).done();
        let _ = mount.ending.run_until_cancelled(dropped).await;
    }
}

/// Takes `locks`, which are one lock in each family. With `waits`, waits until they are free.
async fn take(
    mount: &Arc<MountState>,
    open: &FuseFile,
    wanted: LockRequest,
    locks: &[Lock],
    waits: bool,
) -> Result<(), Errno> {
    let kept = &mount.open.kept_locks;
    let fcntl = locks.iter().find(|lock| lock.family == LockFamily::Fcntl);
    let is_flock = locks.iter().any(|lock| lock.family == LockFamily::Flock);
    let deadline = Instant::now()
        + if is_flock || may_be_closed_unseen(mount, wanted) {
            CLOSE_GRACE
        } else {
            Duration::ZERO
        };
    let mut pauses = Backoff::new(POLL_PAUSES.0, POLL_PAUSES.1);
    let mut interrupted = pin!(caller::wait_for_signal(wanted.tid));
    let mut is_first = true;
    if let Some(lock) = fcntl.filter(|_| !waits) {
        wait_for_closed_holder(mount, open.ino, lock).await;
    }
    loop {
        let mut changed = pin!(kept.changed.notified());
        changed.as_mut().enable();
        if Box::pin(try_take(mount, open, wanted, locks, is_first)).await? {
            keep_renewing(mount, open);
            return Ok(());
        }
        if std::mem::take(&mut is_first) && fcntl.is_none() {
            // As in Linux, a `flock` that is converted goes first, so that two cannot wait for each other.
            unlock(mount, open, |held| {
                held.release(wanted.owner, Some(LockFamily::Flock), LockRange::WHOLE);
            })
            .await?;
        }
        if !waits && Instant::now() >= deadline {
            return Err(Errno::EAGAIN);
        }
        if waits && fcntl.is_some_and(|lock| !kept.begin_wait(open.ino, lock)) {
            return Err(Errno::EDEADLK);
        }
        tokio::select! {
            () = changed => {}
            () = sleep(pauses.fail()) => {}
            () = &mut interrupted, if waits => return Err(Errno::EINTR),
            () = mount.ending.cancelled() => return Err(Errno::ENOLCK),
        }
    }
}

/// Takes `locks` if they are free, and reports whether they were. Unless `is_first`, they are
/// probably not, which is found out without a commit.
async fn try_take(
    mount: &MountState,
    open: &FuseFile,
    wanted: LockRequest,
    locks: &[Lock],
    is_first: bool,
) -> Result<bool, Errno> {
    let _turn = open.group.lock_turn.lock().await;
    let mut held = mount.open.kept_locks.held(open.ino);
    check_not_lost(mount, wanted)?;
    if locks.iter().any(|lock| held.conflict(lock).is_some())
        || (!is_first && test(mount, &held, locks).await?.is_some())
    {
        return Ok(false);
    }
    let was_locked = !held.locks.is_empty();
    held.take(locks, wanted.fh.0);
    if held.locks.len() > MAX_LOCKS {
        return Err(Errno::ENOLCK);
    }
    let stored = store(mount, held, was_locked).await;
    let is_taken = stored.inspect_err(|_| mount.open.kept_locks.lose(open.ino))?;
    match index_path(mount, open.ino).filter(|_| !is_taken) {
        Some(path) => Err(sqlite_wal::refuse(&path)),
        None => Ok(is_taken),
    }
}

/// Returns the path of the file `ino`, if that is an [index of SQLite](sqlite_wal) in a volume.
fn index_path(mount: &MountState, ino: u64) -> Option<String> {
    match resolve::inode(mount, INodeNo(ino)) {
        Resolved::Control | Resolved::Object(_) => None,
        Resolved::Volume(file) => sqlite_wal::is_index(file.path()).then(|| file.path().to_owned()),
    }
}

/// Returns `locks` on the file `ino` as its volume gets them: those on an index come with a claim.
fn with_claim(mount: &MountState, ino: u64, locks: &[Lock]) -> Vec<Lock> {
    let index = index_path(mount, ino).filter(|_| !locks.is_empty());
    let claim = index.map(|_| sqlite_wal::claim(String::new(), ino));
    locks.iter().cloned().chain(claim).collect()
}

/// Commits what was written to `open`, if it is in a volume.
async fn commit(mount: &Arc<MountState>, open: &FuseFile) -> Result<(), Errno> {
    let Some(draft) = open.draft().filter(|draft| draft.inode().is_some()) else {
        return Ok(());
    };
    let sharing = async { draft.share().await.map(drop) };
    let shared = Box::pin(close::update_inode(mount, open.ino, &draft, sharing)).await;
    shared.map_err(|error| log_failure("lock", &error))
}

/// Commits what was written, and removes locks by `remove` also if that fails.
async fn commit_and_unlock(
    mount: &Arc<MountState>,
    open: &FuseFile,
    remove: impl Fn(&mut HeldLocks) + Send,
) -> Result<(), Errno> {
    let mut guarded = Ok(());
    if let Some(path) = index_path(mount, open.ino) {
        // Any owner that leaves may turn out to be the last one.
        let mut held = mount.open.kept_locks.held(open.ino);
        let owners = held.handles.len();
        remove(&mut held);
        if held.handles.len() < owners {
            guarded = sqlite_wal::send_guarded_files(mount, &path).await;
        }
    }
    let committed = commit(mount, open).await;
    if let (Err(_), Some(draft)) = (committed, open.draft()) {
        // A later flush must not overwrite the next holder.
        draft.note_lease(&ended_lease());
    }
    Box::pin(unlock(mount, open, remove)).await?;
    committed.and(guarded)
}

/// Removes locks by `remove`. If the volume does not hear of that, they end with their lease.
async fn unlock(
    mount: &MountState,
    open: &FuseFile,
    remove: impl FnOnce(&mut HeldLocks) + Send,
) -> Result<(), Errno> {
    let _turn = open.group.lock_turn.lock().await;
    let before = mount.open.kept_locks.held(open.ino);
    let mut held = before.clone();
    remove(&mut held);
    if held.locks.len() > MAX_LOCKS {
        return Err(Errno::ENOLCK);
    }
    if held == before || store(mount, held.clone(), true).await == Ok(true) {
        return Ok(());
    }
    // The owners that have nothing left lose nothing.
    mount.open.kept_locks.replace(held, true, None);
    mount.open.kept_locks.lose(open.ino);
    Ok(())
}

/// Makes `held` the locks of their file, in its volume too. Returns `false` if another mount is in
/// the way. The caller has the `lock_turn`.
async fn store(mount: &MountState, held: HeldLocks, was_locked: bool) -> Result<bool, Errno> {
    let end = match resolve::stored(mount, held.ino) {
        Stored::Object(_) => None,
        Stored::Volume(file) => {
            let sent = LockLease::now();
            let locks = with_claim(mount, held.ino, &held.locks);
            match file.set_locks(held.client, &locks).await {
                Ok(Ok(length)) => Some(sent + length - length / LEASE_MARGIN),
                Ok(Err(_)) => return Ok(false),
                Err(error) => return Err(no_locks(&error)),
            }
        }
    };
    match mount.open.kept_locks.replace(held, was_locked, end) {
        true => Ok(true),
        false => Err(Errno::ENOLCK),
    }
}

/// Returns a lock of another mount that is in the way of `locks`. For an index of SQLite, fails
/// instead.
async fn test(mount: &MountState, held: &HeldLocks, locks: &[Lock]) -> Result<Option<Lock>, Errno> {
    match resolve::inode(mount, INodeNo(held.ino)) {
        Resolved::Control | Resolved::Object(_) => Ok(None),
        Resolved::Volume(file) => {
            let locks = with_claim(mount, held.ino, locks);
            match file.test_locks(held.client, &locks).await {
                Ok(Some(_)) if sqlite_wal::is_index(file.path()) => {
                    Err(sqlite_wal::refuse(file.path()))
                }
                found => found.map_err(|error| no_locks(&error)),
            }
        }
    }
}

fn no_locks(error: &millpond_client::ClientError) -> Errno {
    log_failure("lock", error);
    Errno::ENOLCK
}

/// Lets all handles of the newly locked `open`, and of all other files in volumes, read what the
/// database has.
async fn show_stored_version(mount: &Arc<MountState>, open: &FuseFile) -> Result<(), Errno> {
    let failed = |error| log_failure("lock", &error);
    let file = match resolve::stored(mount, open.ino) {
        Stored::Object(_) => return Ok(()),
        Stored::Volume(file) => file,
    };
    volume::catch_up_all(mount, open.ino)
        .await
        .map_err(failed)?;
    let attr = file.stat_fresh().await.map_err(failed)?;
    volume::catch_up(mount, open.ino, &attr)
        .await
        .map_err(failed)?;
    files::report(mount, open.ino, Event::AttributesChanged);
    if let Some((draft, lease)) = open.draft().zip(mount.open.kept_locks.lease(open.ino)) {
        draft.note_lease(&lease);
    }
    Ok(())
}

/// Renews the lease of the locks on `open` for as long as there are any, unless a task does so.
fn keep_renewing(mount: &Arc<MountState>, open: &FuseFile) {
    let (kept, ino) = (&mount.open.kept_locks, open.ino);
    let Some((ended, lease)) = kept.begin_renewals(ino).zip(kept.lease(ino)) else {
        return;
    };
    let (task, group): (_, Arc<HandleGroup>) = (Arc::clone(mount), Arc::clone(&open.group));
    mount.spawn_service(async move {
        loop {
            let rest = lease.end().saturating_sub(LockLease::now());
            // A call is never cancelled, because it could then overtake a later one.
            tokio::select! {
                () = sleep((rest / RENEWAL_FRACTION).max(MIN_RENEWAL_PAUSE)) => {}
                () = ended.cancelled() => return,
                () = task.ending.cancelled() => return,
            }
            let _turn = group.lock_turn.lock().await;
            let held = task.open.kept_locks.held(ino);
            if !ended.is_cancelled() && store(&task, held, true).await == Ok(false) {
                task.open.kept_locks.lose(ino);
            }
        }
    });
}
