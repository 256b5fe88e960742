//! The FUSE call `getattr`: `stat` and `fstat`.

use std::sync::Arc;
use std::time::Duration;

use fuser::{Errno, FileAttr, INodeNo};
use tracing::Instrument;

use super::{entry, version_switch};
use crate::metrics::{FuseOp, FuseOutcome};
use crate::mount_state::{MountState, log_failure};
use crate::reply::ReplyAttr;

/// Longest time that `fstat` of an open file waits for its store. After that it returns the
/// attributes that are known.
const STORE_WAIT: Duration = Duration::from_secs(1);

/// Answers with the attributes of `ino`.
///
/// - A file that is being written has the attributes of its draft.
/// - An open file has the attributes of its name, as long as that holds the open version or one
///   that continues it. Otherwise it has those from when it was opened.
pub(super) fn getattr(mount: &Arc<MountState>, ino: INodeNo, reply: ReplyAttr) {
    let timer = mount.metrics.start(FuseOp::Getattr);
    let (known, is_written) = open_attributes(mount, ino.0);
    let path = match &known {
        Some(_) => mount.inodes.lock().current_path(ino.0),
        None => match mount.path(ino) {
            Ok(path) => Some(path),
            Err(errno) => {
                timer.finish(FuseOutcome::Error);
                return reply.error(errno);
            }
        },
    };
    let path = match (path, known) {
        (Some(path), _) if !is_written => path,
        (_, Some(attr)) => {
            timer.finish(FuseOutcome::Hit);
            // The kernel may not cache attributes that change with each write.
            let valid = if is_written {
                Duration::ZERO
            } else {
                mount.open_attr_ttl
            };
            return reply.attr(&valid, &attr);
        }
        (_, None) => {
            timer.finish(FuseOutcome::Error);
            return reply.error(Errno::ESTALE);
        }
    };
    let is_at_hand = mount.fs.look_up_cached(&path).is_some();
    let task = Arc::clone(mount);
    let request = async move {
        let found = match known {
            Some(known) => Ok(refreshed_attributes(&task, ino.0, &path, known).await),
            None => stored_attributes(&task, ino.0, &path).await,
        };
        match found {
            Ok((attr, valid)) => {
                timer.finish(if is_at_hand {
                    FuseOutcome::Hit
                } else {
                    FuseOutcome::Miss
                });
                reply.attr(&task.kernel_ttl(valid), &attr);
            }
            Err(errno) => {
                timer.finish(FuseOutcome::Error);
                reply.error(errno);
            }
        }
    };
    mount.run(request.instrument(tracing::debug_span!("getattr", ino = ino.0)));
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
            let is_written = draft.is_changed() || draft.path().is_none();
            (
                Some(mount.attr_defaults.file_attr(ino, &draft.attr())),
                is_written,
            )
        }
        (pinned_attr, _) => (pinned_attr, false),
    }
}

/// Returns the current attributes of `path`, and how long they are valid.
async fn stored_attributes(
    mount: &MountState,
    ino: u64,
    path: &str,
) -> Result<(FileAttr, Duration), Errno> {
    let found = mount.fs.look_up(path).await;
    let found = found.map_err(|error| log_failure("getattr", &error))?;
    let attr = found.attr.ok_or(Errno::ENOENT)?;
    Ok((entry::kernel_attr(mount, ino, &attr)?, found.valid))
}

/// Returns the current attributes of the open file `ino` with the name `path`. Falls back to
/// `known` if the store does not answer in time.
pub(super) async fn refreshed_attributes(
    mount: &Arc<MountState>,
    ino: u64,
    path: &str,
    known: FileAttr,
) -> (FileAttr, Duration) {
    let found = tokio::time::timeout(STORE_WAIT, mount.fs.look_up(path)).await;
    let Ok(Ok(found)) = found else {
        return (known, mount.open_attr_ttl);
    };
    let version = found.attr.as_ref().and_then(|attr| attr.file_id);
    let (Some(attr), Some(version)) = (found.attr, version) else {
        return (known, mount.open_attr_ttl);
    };
    // The kernel must not learn the new size while it has pages of the old version, so the inode
    // switches first.
    version_switch::switch_or_detach(mount, ino, version).await;
    if mount.inodes.lock().pinned_version(ino) == Some(version)
        && let Ok(attr) = entry::kernel_attr(mount, ino, &attr)
    {
        return (attr, found.valid);
    }
    let (now, _) = open_attributes(mount, ino);
    (now.unwrap_or(known), found.valid)
}
