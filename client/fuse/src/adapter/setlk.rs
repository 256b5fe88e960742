//! The FUSE call `setlk`: `flock`, and the locks of `fcntl`.

use std::sync::Arc;
use std::time::Duration;

use tracing::Instrument;

use super::kept_locks;
use super::lock_request::LockRequest;
use super::objects::cluster_locks;
use crate::metrics::FuseOp;
use crate::mount_state::MountState;
use crate::reply::ReplyEmpty;

/// Time that a non-blocking `flock` waits before it fails. The kernel reports that another
/// descriptor was closed only after `close` has returned, so its lock may be released a moment
/// later.
pub(super) const CLOSE_GRACE: Duration = Duration::from_millis(100);

/// Takes or releases a lock. With `waits`, waits for conflicting locks to be released.
pub(super) fn setlk(mount: &Arc<MountState>, wanted: LockRequest, waits: bool, reply: ReplyEmpty) {
    let timer = mount.metrics.start(FuseOp::Other);
    let (task, is_kept) = (Arc::clone(mount), kept_locks::keeps(mount, wanted));
    let request = async move {
        let changed = match is_kept {
            true => Box::pin(kept_locks::change_lock(&task, wanted, waits)).await,
            false => Box::pin(cluster_locks::change_lock(&task, wanted, waits)).await,
        };
        match timer.count(changed) {
            Ok(()) => reply.ok(),
            Err(errno) => reply.error(errno),
        }
    };
    let request = request.instrument(tracing::debug_span!("lock", ino = wanted.ino.0));
    match is_kept {
        // It notices itself that its caller is killed, and must not stop within a commit.
        true => mount.run_to_end(request),
        false => mount.spawn(request),
    }
}
