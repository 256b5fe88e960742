//! The FUSE call `readlink`.

use std::sync::Arc;

use fuser::{Errno, INodeNo};
use millpond_client::{Attr, ClientError};

use super::resolve::{self, Resolved};
use super::{MountState, objects};
use crate::errno::log_failure;
use crate::metrics::{FuseOp, FuseOutcome};
use crate::reply::ReplyData;

/// The target of a symbolic link, and whether it was cached.
pub(super) type LinkTarget = (Arc<str>, FuseOutcome);

/// Answers with the target of the symbolic link `ino`.
pub(super) fn readlink(mount: &Arc<MountState>, ino: INodeNo, reply: ReplyData) {
    let timer = mount.metrics.start(FuseOp::Readlink);
    let task = Arc::clone(mount);
    mount.tasks.run(async move {
        let found = match resolve::inode(&task, ino) {
            // The control directory has no links.
            Resolved::Control => Err(Errno::ESTALE),
            Resolved::Object(object) => objects::link_target(&task, object).await,
            Resolved::Volume(file) => cached_or_read(&task, ino.0, None, || file.read_link()).await,
        };
        match found {
            Ok((target, outcome)) => {
                timer.finish(outcome);
                reply.data(target.as_bytes());
            }
            Err(errno) => timer.fail(reply, errno),
        }
    });
}

/// Returns the cached target of the link `ino`, or calls `read` and caches its answer. `attr` tells
/// the version of an object; a link in a volume never changes.
pub(super) async fn cached_or_read<F>(
    mount: &MountState,
    ino: u64,
    attr: Option<Arc<Attr>>,
    read: impl FnOnce() -> F,
) -> Result<LinkTarget, Errno>
where
    F: Future<Output = Result<String, ClientError>>,
{
    let targets = &mount.link_targets;
    if let Some(target) = targets.get(ino, attr.as_ref()) {
        return Ok((target, FuseOutcome::Hit));
    }
    let read = read().await;
    let target: Arc<str> = read
        .map_err(|error| log_failure("readlink", &error))?
        .into();
    targets.insert(ino, attr, Arc::clone(&target));
    Ok((target, FuseOutcome::Miss))
}
