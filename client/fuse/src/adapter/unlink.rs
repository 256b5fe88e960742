//! The FUSE calls `unlink` and `rmdir`.

use std::ffi::OsStr;
use std::sync::Arc;

use fuser::INodeNo;

use super::attempt::Attempt;
use super::changes::run_change;
use super::read_only;
use super::resolve::Stored;
use super::target_entry::TargetEntry;
use super::{MountState, objects, volume};
use crate::metrics::FuseOp;
use crate::reply::ReplyEmpty;

/// Removes an empty directory, or a file. Programs that have the file open can read it to its end.
pub(super) fn remove(
    mount: &Arc<MountState>,
    (parent, name): (INodeNo, &OsStr),
    is_dir: bool,
    reply: ReplyEmpty,
) {
    if mount.read_only {
        return read_only::refuse(mount, reply);
    }
    let target = match TargetEntry::new(mount, parent, name) {
        Ok(target) => target,
        Err(errno) => return mount.metrics.start(FuseOp::Write).fail(reply, errno),
    };
    let (task, attempt) = (Arc::clone(mount), Attempt::current());
    let op = if is_dir { "rmdir" } else { "unlink" };
    run_change(mount, op, reply, async move {
        match &target.dir {
            Stored::Object(_) => objects::remove(&task, &target, is_dir, attempt).await,
            Stored::Volume(dir) => {
                Box::pin(volume::remove(&task, (&target, dir), is_dir, attempt)).await
            }
        }
    });
}
