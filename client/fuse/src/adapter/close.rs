//! The FUSE calls `flush`, which the kernel sends for each `close`, and `release`, which follows
//! the last one.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use fuser::{Errno, FileHandle};
use millpond_client::{ClientError, Draft, Writer};

use super::changes::run_change;
use super::hard_links;
use crate::caller::RequestNumber;
use crate::metrics::{FuseOp, FuseOutcome};
use crate::mount_state::{FuseFile, MountState};
use crate::reply::ReplyEmpty;
use crate::{caller, invalidation, takeover};

/// Uploads the file and then answers the `close`. Answers at once if the handle cannot write, or if
/// the process neither opened the file nor wrote to it.
pub(super) fn flush(mount: &Arc<MountState>, fh: FileHandle, pid: u32, reply: ReplyEmpty) {
    if mount.is_lost(fh) {
        return reply.error(Errno::EIO);
    }
    let open = mount.files.get(fh.0);
    let counts = |open: &Arc<FuseFile>| {
        open.writer.is_some() && open.writer_processes.includes(pid, &mount.process_ids)
    };
    let Some(open) = open.filter(counts) else {
        return reply.ok();
    };
    let task = Arc::clone(mount);
    run_change(mount, "close", reply, async move {
        let Some(writer) = &open.writer else {
            return Ok(());
        };
        if writer.is_changed() && is_killed_with_mount(&task, pid).await {
            // The draft stays in the staging directory, where the next mount finds it. Uploading it
            // would replace the last good version by a partial one.
            writer.leave_open();
            return Ok(());
        }
        upload(&task, open.ino, writer.draft()).await
    });
}

/// Reports whether the process of the thread `pid` was killed while the mount is being stopped, as
/// when a pod is evicted. The kernel then closes the files that the process was writing, but nobody
/// has said that they are complete.
pub(super) async fn is_killed_with_mount(mount: &MountState, pid: u32) -> bool {
    if !caller::was_killed(pid) {
        return false;
    }
    // The kernel closes the files of a process one after the other. Only the first close waits.
    if mount.last_killed.swap(pid, Ordering::Relaxed) != pid {
        let ending = mount.ending.cancelled();
        let _ = tokio::time::timeout(STOP_WINDOW, ending).await;
    }
    mount.ending.is_cancelled()
}

/// Uploads the draft of `ino`, which replaces the file under one name. Then makes the inode's other
/// names hard links to the new file.
pub(super) async fn upload(
    mount: &Arc<MountState>,
    ino: u64,
    draft: &Draft,
) -> Result<(), ClientError> {
    let is_sent = draft.is_changed();
    draft.flush().await?;
    if is_sent {
        hard_links::link_again(mount, ino).await;
        if draft.size() == 0 {
            // The store has given the file another time. After a write, the kernel requests it.
            invalidation::drop_attributes(mount, ino);
        }
    }
    Ok(())
}

/// Drops the handle. What was written after the last `close`, through a mapping, is uploaded in the
/// background; if that fails, only the log tells.
pub(super) fn release(mount: &MountState, fh: FileHandle, reply: ReplyEmpty) {
    let timer = mount.metrics.start(FuseOp::Release);
    remove_handle(mount, fh.0);
    timer.finish(FuseOutcome::Hit);
    reply.ok();
}

/// Drops the handle that an earlier process has opened for `request`, if it died before it could
/// answer. The kernel does not know that handle, and would never release it.
pub(super) fn release_unanswered(mount: &MountState, request: RequestNumber) {
    let Some(fh) = (mount.saved.as_ref()).and_then(|saved| saved.take_unanswered(request)) else {
        return;
    };
    let open = mount.files.get(fh);
    if let Some(writer) = open.as_ref().and_then(|open| open.writer.as_ref()) {
        takeover::hold_for_resent_requests(mount, vec![Writer::reopen(writer.draft())]);
    }
    remove_handle(mount, fh);
}

/// Removes the handle `fh` and takes it off the counts of its inode.
fn remove_handle(mount: &MountState, fh: u64) {
    if let Some(open) = mount.files.remove(fh) {
        let ino = open.ino;
        // Passthrough is released first. Otherwise another version could be opened on the inode
        // while the kernel still reads the old file.
        mount.passthrough.count_release(ino);
        mount.inodes.lock().release(ino);
        drop(open);
        mount.metrics.open_files.set(mount.files.len() as i64);
    }
}

/// The longest time between the signals that stop a program and its mount, if both are stopped
/// together.
const STOP_WINDOW: Duration = Duration::from_millis(200);
