//! The FUSE call `getattr`: `stat` and `fstat`.

use std::sync::Arc;
use std::time::Duration;

use fuser::{Errno, FileAttr, INodeNo};
use tracing::Instrument;

use super::{entry, store_outage, version_switch, volume};
use crate::callers::caller;
use crate::kernel_cache::invalidation;
use crate::metrics::{FuseOp, FuseOutcome, OpTimer};
use crate::mount_state::MountState;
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
    if let Some(errno) = mount.kernel.failed_lookups.take(ino.0, caller::current()) {
        return timer.fail(reply, errno);
    }
    if let Some(file) = volume::file_of(mount, ino.0) {
        let (task, may_cache) = (Arc::clone(mount), mount.inodes.lock().count_getattr(ino.0));
        return mount.run(async move {
            let found = Box::pin(volume::get_attributes(&task, ino.0, &file)).await;
            send(&task, (timer, FuseOutcome::Miss), found, may_cache, reply);
        });
    }
    let (known, is_written) = open_attributes(mount, ino.0);
    let may_cache;
    let (known, path) = {
        let mut inodes = mount.inodes.lock();
        may_cache = inodes.count_getattr(ino.0);
        match known {
            Some(_) => (
                known.filter(|_| is_written || inodes.is_in_use(ino.0)),
                inodes.current_path(ino.0),
            ),
            None => (None, inodes.path(ino.0)),
        }
    };
    let path = match (path, known) {
        (Some(path), _) if !is_written => path,
        (_, Some(attr)) => {
            timer.finish(FuseOutcome::Hit);
            // The kernel may not cache attributes that change with each write.
            let valid = if is_written || !may_cache {
                Duration::ZERO
            } else {
                mount.open_attr_ttl
            };
            return reply.attr(&valid, &attr);
        }
        (_, None) => return timer.fail(reply, Errno::ESTALE),
    };
    let is_at_hand = mount.fs.look_up_cached(&path).is_some();
    let task = Arc::clone(mount);
    let request = async move {
        let found = match known {
            Some(known) => Ok(refreshed_attributes(&task, ino.0, &path, known).await),
            None => stored_attributes(&task, ino.0, &path).await,
        };
        let outcome = match is_at_hand {
            true => FuseOutcome::Hit,
            false => FuseOutcome::Miss,
        };
        send(&task, (timer, outcome), found, may_cache, reply);
    };
    mount.run(request.instrument(tracing::debug_span!("getattr", ino = ino.0)));
}

/// Answers with the attributes that were `found`, and counts a success with `outcome`.
fn send(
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
            reply.attr(&mount.kernel_ttl(valid), &attr);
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
    mount: &Arc<MountState>,
    ino: u64,
    path: &str,
) -> Result<(FileAttr, Duration), Errno> {
    let found = match store_outage::look_up(mount, ino, path, "getattr").await {
        Ok(found) => found,
        Err(errno) => {
            let last = mount.inodes.lock().last_directory_attr(ino);
            let last = last.filter(|_| store_outage::is_outage(errno));
            return Ok((last.ok_or(errno)?, store_outage::RETRY_AFTER));
        }
    };
    // After ESTALE the kernel looks the name up again, and so can create a file there. A removed
    // working directory has no name to look up.
    let gone = || match mount.inodes.lock().is_directory(ino) {
        true => Errno::ENOENT,
        false => Errno::ESTALE,
    };
    let attr = found.attr.ok_or_else(gone)?;
    if let Some(version) = attr.file_id {
        version_switch::switch_or_detach(mount, ino, version).await;
    }
    let bound = mount.inodes.lock().bound_version(ino);
    if let Some((_, shown)) = bound.filter(|(version, _)| attr.file_id != Some(*version)) {
        // The inode may have switched to a still later append.
        let is_later = shown.size > attr.size
            && mount
                .inodes
                .lock()
                .read_bytes(ino)
                .is_some_and(|it| it.was_appended(shown.size))
            && mount.inodes.lock().current_path(ino).is_some();
        return is_later
            .then_some((shown, Duration::ZERO))
            .ok_or(Errno::ESTALE);
    }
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
    if mount.inodes.lock().current_path(ino).is_none() {
        // The kernel's name still leads to this inode, which later changes of the path do not find.
        invalidation::expire_name(mount, ino);
    }
    let (now, _) = open_attributes(mount, ino);
    (now.unwrap_or(known), found.valid)
}
