//! The FUSE call `getlk`: `F_GETLK`.

use std::sync::Arc;

use fuser::{Errno, ReplyLock};
use millpond_proto::{Lock, LockFamily, LockKind};
use tracing::Instrument;

use super::kept_locks;
use super::lock_request::{LockRequest, lock_path, locked_file};
use crate::errno::errno_of_lock;
use crate::metrics::FuseOp;
use crate::mount_state::MountState;

/// Answers with a lock that conflicts with the wanted one, or with `F_UNLCK` if there is none.
pub(super) fn getlk(mount: &Arc<MountState>, wanted: LockRequest, reply: ReplyLock) {
    let timer = mount.metrics.start(FuseOp::Other);
    let task = Arc::clone(mount);
    let request = async move {
        match timer.count(conflicting_lock(&task, wanted).await) {
            Ok(Some((lock, same_mount))) => {
                let kind = match lock.kind {
                    LockKind::Shared => libc::F_RDLCK,
                    LockKind::Exclusive => libc::F_WRLCK,
                };
                // On this host the same number belongs to another process.
                let pid = if same_mount { lock.pid } else { 0 };
                reply.locked(lock.range.first, lock.range.last, kind, pid);
            }
            Ok(None) => reply.locked(wanted.bytes.0, wanted.bytes.1, libc::F_UNLCK, 0),
            Err(errno) => reply.error(errno),
        }
    };
    mount.spawn(request.instrument(tracing::debug_span!("test lock", ino = wanted.ino.0)));
}

/// Returns a conflicting lock, and whether a program on this mount holds it.
async fn conflicting_lock(
    mount: &MountState,
    wanted: LockRequest,
) -> Result<Option<(Lock, bool)>, Errno> {
    if kept_locks::keeps(mount, wanted.ino) {
        return kept_locks::conflicting_lock(mount, wanted).await;
    }
    let (locks, _open) = locked_file(mount, wanted)?;
    let kind = wanted.kind()?.ok_or(Errno::EINVAL)?;
    let path = lock_path(mount, locks, wanted.ino);
    // `flock` has no such query.
    let lock = wanted.lock(path, LockFamily::Fcntl, kind)?;
    let found = locks.cluster.test(lock).await;
    found.map_err(|error| errno_of_lock(&error))
}
