//! Releases cluster locks when files are closed.

use std::sync::Arc;

use fuser::{Errno, FileHandle, INodeNo};

use super::cluster_locks::share_written;
use super::wal_claims;
use crate::adapter::{close, locked_appends};
use crate::callers::caller;
use crate::mount_state::{MountState, log_failure};
use crate::open_files::FuseFile;
use crate::open_files::locked_appends::LockedBytes;
use crate::open_files::locks::LockHolder;
use crate::reply::ReplyEmpty;

/// Handles the `close` of a descriptor. Uploads what was written, and then releases all locks that
/// the process has on the file, as POSIX requires.
pub(in crate::adapter) fn flush(
    mount: &Arc<MountState>,
    (ino, fh): (INodeNo, FileHandle),
    owner: u64,
    pid: u32,
    reply: ReplyEmpty,
) {
    // Does not match `flock` locks: their owner is an open file, not a process.
    let is_its = |holder: &LockHolder| holder.owner == owner;
    let gone = match &mount.open.locks {
        Some(locks) => locks.remove_closed(ino.0, is_its),
        None => Vec::new(),
    };
    if gone.is_empty() {
        return match mount.read_only {
            true => reply.ok(),
            false => close::flush(mount, fh, pid, reply),
        };
    }
    let open = mount.open.files.get(fh.0);
    let task = Arc::clone(mount);
    let killed = locked_appends::holder_is_killed(mount, LockedBytes::whole(ino.0, owner), pid);
    mount.spawn_to_end(async move {
        let work = Box::pin(async {
            if let Some(open) = &open
                && (open.writer_processes).includes(pid, &task.callers.process_ids)
            {
                // `share_written` fails for the same reason.
                let _ = close::end_if_killed(&task, open, pid).await;
            }
            send_and_unlock(&task, ino, open.as_deref(), &gone).await
        });
        let answer = |done: Option<_>| match done.unwrap_or(Err(Errno::EINTR)) {
            Ok(()) => reply.ok(),
            Err(errno) => reply.error(errno),
        };
        caller::answer_unless(killed, work, answer).await;
    });
}

/// Releases the locks that were taken through the handle `fh`, whose last descriptor was closed.
pub(in crate::adapter) fn release(mount: &Arc<MountState>, ino: INodeNo, fh: FileHandle) {
    let Some(locks) = &mount.open.locks else {
        return;
    };
    let gone = locks.remove_closed(ino.0, |holder| holder.fh == fh.0);
    // A claim outlasts its locks if the request that should have ended it was killed.
    if gone.is_empty() && !wal_claims::exists(locks, ino.0) {
        return;
    }
    // Taken here, because `close::release` removes the handle from the table next.
    let open = mount.open.files.get(fh.0);
    let task = Arc::clone(mount);
    mount.spawn_to_end(async move {
        // No program waits for the result, and a failure is logged.
        let _ = send_and_unlock(&task, ino, open.as_deref(), &gone).await;
    });
}

/// Uploads what the holders that are `gone` have written under their locks on `ino`, so that the
/// next holder sees it. Then releases the locks, also after a failure.
async fn send_and_unlock(
    mount: &Arc<MountState>,
    ino: INodeNo,
    open: Option<&FuseFile>,
    gone: &[LockHolder],
) -> Result<(), Errno> {
    let Some(locks) = &mount.open.locks else {
        return Ok(());
    };
    let mut sent = Ok(());
    for holder in gone {
        let bytes = LockedBytes::whole(ino.0, holder.owner);
        sent = sent.and(locked_appends::send(mount, bytes).await);
    }
    if let Some(open) = open.filter(|_| !gone.is_empty()) {
        let shared = share_written(mount, open).await;
        let shared = shared.map_err(|error| log_failure("close", &error));
        sent = sent.and(shared);
    }
    locks.release_all(gone).await;
    match open {
        Some(open) => sent.and(Box::pin(wal_claims::end_if_unused(mount, locks, open)).await),
        None => sent,
    }
}
