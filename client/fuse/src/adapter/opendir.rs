//! The FUSE call `opendir`.

use std::sync::Arc;

use fuser::{FileHandle, FopenFlags, INodeNo};

use super::resolve::{self, Resolved};
use super::{MountState, objects};
use crate::metrics::{FuseOp, FuseOutcome};
use crate::reply::ReplyOpen;

/// Opens a directory.
pub(super) fn opendir(mount: &Arc<MountState>, ino: INodeNo, reply: ReplyOpen) {
    match resolve::directory(mount, ino) {
        Resolved::Control => reply.succeed().opened(FileHandle(0), FopenFlags::empty()),
        Resolved::Object(dir) => objects::opendir(mount, dir, reply),
        Resolved::Volume(dir) => {
            let timer = mount.metrics.start(FuseOp::Opendir);
            // Each `readdir` tells the cursor to list by inode.
            let fh = mount.dirs.add_stream(dir.path().to_owned());
            timer.finish(FuseOutcome::Hit);
            reply.succeed().opened(fh, FopenFlags::empty());
        }
    }
}
