//! Ends locks when their file is closed.
//!
//! The `fcntl` locks of a process end with the `flush` of any of its descriptors. Those of an open
//! file end with `release`, which the kernel sends only after the last `close` has returned. So
//! requests wait a moment for locks that may have ended already.

use std::sync::Arc;
use std::time::Duration;

use fuser::{Errno, FileHandle};
use millpond_proto::{Lock, LockFamily, LockRange};
use tokio::time::{Instant, timeout_at};

use super::kept_file::KeptFile;
use crate::adapter::{MountState, close, locked_appends};
use crate::callers::caller;
use crate::locks::locked_appends::LockedBytes;
use crate::locks::{Departure, Keeper, LockChange};
use crate::reply::ReplyEmpty;

/// Time within which the `release` of a closed file is expected.
const CLOSE_GRACE: Duration = Duration::from_millis(100);

/// Longest time for which others wait while the locks of a closed file are released.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(5);

/// Records that a descriptor of the handle `fh` was closed, which may have been its last one.
pub(in crate::adapter) fn note_close(mount: &MountState, ino: u64, fh: FileHandle) {
    mount.locks.note_closing(ino, fh.0, CLOSE_GRACE);
}

/// Handles the `close` of a descriptor by the process `owner`, which loses its locks on the file.
pub(in crate::adapter) fn flush(
    mount: &Arc<MountState>,
    ino: u64,
    fh: FileHandle,
    owner: u64,
    reply: ReplyEmpty,
) {
    let tid = caller::current();
    note_close(mount, ino, fh);
    let Some(departure) = mount.locks.begin_departure(ino, |it, _| it == owner) else {
        return close::flush(mount, fh, tid, reply);
    };
    let bytes = LockedBytes::new(ino, owner, LockRange::WHOLE);
    let killed = locked_appends::holder_is_killed(mount, bytes, tid);
    let task = Arc::clone(mount);
    mount.tasks.run_to_end(async move {
        let work = Box::pin(async {
            if departure.keeper.path().is_some()
                && let Some(open) = task.files.get(fh.0)
                && (open.writer_processes).includes(tid, &task.process_ids)
            {
                // Before the upload, which then fails for the same reason.
                let _ = close::end_if_killed(&task, &open, tid).await;
            }
            end_locks(&task, ino, fh, &departure).await
        });
        let answer = |done: Option<_>| match done.unwrap_or(Err(Errno::EINTR)) {
            Ok(()) => close::flush(&task, fh, tid, reply),
            Err(errno) => reply.error(errno),
        };
        caller::answer_unless(killed, work, answer).await;
    });
}

/// Releases the locks that were taken through the handle `fh`, and then the handle. Until it has
/// the answer, the kernel keeps the inode, and with it the `lock_turn`.
pub(in crate::adapter) fn release(
    mount: &Arc<MountState>,
    ino: u64,
    fh: FileHandle,
    reply: ReplyEmpty,
) {
    let finish = move |mount: &Arc<MountState>| {
        mount.locks.forget_handle(fh.0);
        close::release(mount, fh, reply);
    };
    let Some(departure) = mount.locks.begin_departure(ino, |_, it| it == fh.0) else {
        return finish(mount);
    };
    mount.locks.note_closing(ino, fh.0, RELEASE_TIMEOUT);
    let task = Arc::clone(mount);
    mount.tasks.run_to_end(async move {
        // No program waits for the result, and a failure is logged.
        let _ = end_locks(&task, ino, fh, &departure).await;
        finish(&task);
    });
}

async fn end_locks(
    mount: &Arc<MountState>,
    ino: u64,
    fh: FileHandle,
    departure: &Arc<Departure>,
) -> Result<(), Errno> {
    let mut result = Ok(());
    for &owner in &departure.owners {
        let unlock = LockChange::unlock_all(owner);
        if let Some(open) = mount.files.get(fh.0) {
            let file = KeptFile::new(mount, open, departure.keeper.clone());
            result = result.and(Box::pin(file.unlock(unlock)).await);
        } else if departure.keeper.path().is_none() {
            // The handle was lost in a takeover. A volume drops the locks unless they are renewed.
            mount.locks.edit(ino, |held| held.apply(unlock));
        }
    }
    mount.locks.end_departure(departure);
    result
}

/// Waits while a lock in the way of `wanted` may belong to a file that is closed on this mount.
pub(super) async fn wait_for_closed_holder(file: &KeptFile<'_>, wanted: &Lock) {
    loop {
        let changed = file.table.changed();
        let Some(until) = file.table.read(file.ino, |held| held.conflict_end(wanted)) else {
            return;
        };
        let _ = timeout_at(until, changed).await;
    }
}

/// Waits for closed holders of `wanted`, for a request that must not wait for others. Returns the
/// time until which that is tried, because a holder may have closed the file unseen: on another
/// host, or without a [report](crate::adapter::open::OpenNeeds::reports_close).
pub(super) async fn wait_for_closes(file: &KeptFile<'_>, wanted: LockChange) -> Instant {
    let began = Instant::now();
    if let Some(lock) = wanted.lock(LockFamily::Fcntl) {
        wait_for_closed_holder(file, &lock).await;
    }
    let mount = file.mount;
    let has_other_reader = || {
        let is_reader = |fh| mount.files.get(fh).is_some_and(|it| it.writer.is_none());
        let holders: Vec<_> = file.table.read(file.ino, |held| held.holders().collect());
        (holders.into_iter()).any(|(owner, fh)| owner != wanted.owner && is_reader(fh))
    };
    let readers_report = !matches!(file.keeper, Keeper::Host)
        || !mount.lock_policy.scope().spares_readers()
        || mount.volumes.is_used();
    match wanted.families.contains(LockFamily::Flock) || (!readers_report && has_other_reader()) {
        true => began + CLOSE_GRACE,
        false => began,
    }
}
