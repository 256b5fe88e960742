//! The FUSE call `getattr`: `stat` and `fstat`.

use std::sync::Arc;
use std::time::Duration;

use fuser::{Errno, FileAttr, INodeNo};

use super::resolve::{self, Resolved};
use super::{MountState, objects, volume};
use crate::callers::caller;
use crate::metrics::{FuseOp, FuseOutcome, OpTimer};
use crate::reply::ReplyAttr;

/// Longest time that `fstat` of an open file waits for its store. After that it returns the
/// attributes that are known.
pub(super) const STORE_WAIT: Duration = Duration::from_secs(1);

/// Answers with the attributes of `ino`.
pub(super) fn getattr(mount: &Arc<MountState>, ino: INodeNo, reply: ReplyAttr) {
    let start = || mount.metrics.start(FuseOp::Getattr);
    if let Some(errno) = mount.failed_lookups.take(ino.0, caller::current()) {
        return start().fail(reply, errno);
    }
    match resolve::inode(mount, ino) {
        Resolved::Control => mount.control.getattr(ino, reply),
        Resolved::Object(object) => objects::getattr(mount, object, start(), reply),
        Resolved::Volume(file) => {
            let timer = start();
            let task = Arc::clone(mount);
            let may_cache = mount.kernel.report_getattr(&mut mount.inodes.lock(), ino.0);
            mount.tasks.run(async move {
                let found = Box::pin(volume::get_attributes(&task, ino.0, &file)).await;
                send(&task, (timer, FuseOutcome::Miss), found, may_cache, reply);
            });
        }
    }
}

/// Answers with the attributes that were `found`, and counts a success with `outcome`.
pub(super) fn send(
    mount: &MountState,
    (timer, outcome): (OpTimer, FuseOutcome),
    found: Result<(FileAttr, Duration), Errno>,
    may_cache: bool,
    reply: ReplyAttr,
) {
    match found {
        Ok((attr, valid)) => {
            timer.finish(outcome);
            let valid = if may_cache { valid } else { Duration::ZERO };
            reply.succeed().attr(&mount.kernel.ttl(valid), &attr);
        }
        Err(errno) => timer.fail(reply, errno),
    }
}

/// Returns the attributes of the version that is open or bound, if there is one, and whether the
/// file is being written here.
pub(super) fn open_attributes(mount: &MountState, ino: u64) -> (Option<FileAttr>, bool) {
    let (pinned_attr, draft) = {
        let inodes = mount.inodes.lock();
        (inodes.pinned_attr(ino), inodes.draft(ino))
    };
    match (pinned_attr, draft) {
        (None, Some(draft)) => {
            // Only the draft knows the attributes of a removed file: no store has it any more.
            let is_written = draft.is_changed() || draft.is_removed();
            (
                Some(mount.attr_defaults.file_attr(ino, &draft.attr())),
                is_written,
            )
        }
        (pinned_attr, _) => (pinned_attr, false),
    }
}
