//! The FUSE call `getlk`: `F_GETLK`.

use std::sync::Arc;

use fuser::ReplyLock;
use millpond_proto::LockKind;
use tracing::Instrument;

use super::kept_locks;
use super::lock_request::LockRequest;
use super::objects::cluster_locks;
use crate::metrics::FuseOp;
use crate::mount_state::MountState;

/// Answers with a lock that conflicts with the wanted one, or with `F_UNLCK` if there is none.
pub(super) fn getlk(mount: &Arc<MountState>, wanted: LockRequest, reply: ReplyLock) {
    let timer = mount.metrics.start(FuseOp::Other);
    let task = Arc::clone(mount);
    let request = async move {
        let found = match kept_locks::keeps(&task, wanted) {
            true => kept_locks::conflicting_lock(&task, wanted).await,
            false => cluster_locks::conflicting_lock(&task, wanted).await,
        };
        match timer.count(found) {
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
