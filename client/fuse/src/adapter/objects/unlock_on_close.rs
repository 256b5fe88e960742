//! Releases cluster locks when files are closed.

use std::sync::Arc;

use fuser::{FileHandle, INodeNo};

use super::cluster_locks::share_written;
use crate::adapter::close;
use crate::mount_state::{MountState, log_failure};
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
        Some(locks) => locks.remove_holders(ino.0, is_its),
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
    mount.spawn(async move {
        let sent = match &open {
            Some(open) => {
                if open
                    .writer_processes
                    .includes(pid, &task.callers.process_ids)
                {
                    // `share_written` fails for the same reason.
                    let _ = close::end_if_killed(&task, open, pid).await;
                }
                share_written(&task, open).await
            }
            None => Ok(()),
        };
        // Not before the upload: whoever gets the lock next must see what was written under it.
        if let Some(locks) = &task.open.locks {
            locks.release_all(&gone).await;
        }
        match sent {
            Ok(()) => reply.ok(),
            Err(error) => reply.error(log_failure("close", &error)),
        }
    });
}

/// Releases the locks that were taken through the handle `fh`, whose last descriptor was closed.
pub(in crate::adapter) fn release(mount: &Arc<MountState>, ino: INodeNo, fh: FileHandle) {
    let Some(locks) = &mount.open.locks else {
        return;
    };
    let gone = locks.remove_holders(ino.0, |holder| holder.fh == fh.0);
    if gone.is_empty() {
        return;
    }
    // Taken here, because `close::release` removes the handle from the table next.
    let open = mount.open.files.get(fh.0);
    let task = Arc::clone(mount);
    mount.spawn(async move {
        if let Some(open) = &open
            && let Err(error) = share_written(&task, open).await
        {
            log_failure("close", &error);
        }
        if let Some(locks) = &task.open.locks {
            locks.release_all(&gone).await;
        }
    });
}
