//! The FUSE call `readlink`.

use std::sync::Arc;

use fuser::{Errno, INodeNo};

use super::volume;
use crate::metrics::{FuseOp, FuseOutcome};
use crate::mount_state::{MountState, log_failure};
use crate::reply::ReplyData;

/// Answers with the target of the symbolic link `ino`.
pub(super) fn readlink(mount: &Arc<MountState>, ino: INodeNo, reply: ReplyData) {
    let timer = mount.metrics.start(FuseOp::Readlink);
    let task = Arc::clone(mount);
    mount.run(async move {
        match target_of(&task, ino).await {
            Ok((target, outcome)) => {
                timer.finish(outcome);
                reply.data(target.as_bytes());
            }
            Err(errno) => timer.fail(reply, errno),
        }
    });
}

/// Returns the target of the link `ino`, and whether it was cached.
async fn target_of(mount: &MountState, ino: INodeNo) -> Result<(Arc<str>, FuseOutcome), Errno> {
    let failed = |error| log_failure("readlink", &error);
    let file = volume::file_of(mount, ino.0);
    let (path, mut attr) = (mount.path(ino)?, None);
    if file.is_none() {
        let found = mount.fs.look_up(&path).await.map_err(failed)?;
        attr = Some(found.attr.ok_or(Errno::ENOENT)?);
    }
    if let Some(target) = mount.kernel.link_targets.get(ino.0, attr.as_ref()) {
        return Ok((target, FuseOutcome::Hit));
    }
    let read = match &file {
        Some(file) => file.read_link(),
        None => mount.fs.read_link(&path),
    };
    let target: Arc<str> = read.await.map_err(failed)?.into();
    mount
        .kernel
        .link_targets
        .insert(ino.0, attr, Arc::clone(&target));
    Ok((target, FuseOutcome::Miss))
}
