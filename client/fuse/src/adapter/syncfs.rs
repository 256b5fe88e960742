//! The FUSE call `syncfs`. Linux sends it from protocol 7.47 on, only to a mount of root, and for
//! `sync` as well.

use std::collections::HashSet;
use std::sync::Arc;

use futures::{FutureExt, StreamExt as _, stream};
use millpond_client::ClientError;
use millpond_proto::Refusal;

use super::changes::run_change;
use super::fsync::make_durable;
use crate::callers::caller;
use crate::mount_state::MountState;
use crate::open_files::FuseFile;
use crate::reply::ReplyEmpty;

/// Open files that are uploaded at a time.
const PARALLEL_FILES: usize = 16;

/// Answers when all that was written to the mount is durable, or with the reason why it is not.
pub(super) fn syncfs(mount: &Arc<MountState>, reply: ReplyEmpty) {
    if mount.read_only {
        return reply.ok();
    }
    let (task, tid) = (Arc::clone(mount), caller::current());
    run_change(mount, "syncfs", reply, async move {
        let call = caller::system_call(tid).await;
        let open = sync_open_files(&task, call == Some(libc::SYS_syncfs)).await;
        let root = format!("{}/", task.inodes.lock().root());
        let closed = task.fs.sync_all(&root).await;
        // `sync` has no result, so it would keep a loss from the next caller.
        let losses = match call {
            Some(libc::SYS_sync) => Ok(()),
            _ => check_losses(&task),
        };
        open.and(closed).and(losses)
    });
}

/// Does for each open file with changes what `fsync` does, if the call `is_for_this_mount`.
///
/// Any program of the host may call `sync`, and that must not put half a save in the place of a
/// stored file. So other calls upload only logs, and fail if that leaves changes.
async fn sync_open_files(
    mount: &Arc<MountState>,
    is_for_this_mount: bool,
) -> Result<(), ClientError> {
    let sync = |open: Arc<FuseFile>| async move {
        let Some(writer) = &open.writer else {
            return Ok(());
        };
        // The save of a killed program is never stored.
        if !writer.is_changed() || writer.is_unlinked() || writer.is_unfinished() {
            return Ok(());
        }
        match writer.path() {
            Some(path) if !is_for_this_mount && !writer.is_log() => Err(ClientError::Refused {
                action: "sync",
                path,
                refusal: Refusal::InUse,
            }),
            Some(_) => make_durable(mount, open.ino, Some(&open)).await,
            None => Ok(()),
        }
    };
    let calls = Vec::from_iter(
        mount
            .open
            .files
            .all()
            .into_iter()
            .map(sync)
            .map(FutureExt::boxed),
    );
    let results = stream::iter(calls).buffer_unordered(PARALLEL_FILES);
    // One failure does not keep the other files from the store.
    let results: Vec<_> = results.collect().await;
    results.into_iter().collect()
}

/// Fails once for the files that could not be stored, as Linux does after a failed write-back.
fn check_losses(mount: &MountState) -> Result<(), ClientError> {
    let lost = mount.fs.not_stored().into_iter();
    let lost = HashSet::from_iter(lost.map(|file| (file.path, file.why, file.kept)));
    let mut reported = mount.open.reported_losses.lock();
    let new = lost.difference(&reported).next().cloned();
    *reported = lost;
    new.map_or(Ok(()), |(path, why, _)| {
        Err(ClientError::Unfinished { path, why })
    })
}
