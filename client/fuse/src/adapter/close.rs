//! The FUSE calls `flush`, which the kernel sends for each `close`, and `release`, which follows
//! the last one.

use std::sync::Arc;

use fuser::{Errno, FileHandle};
use millpond_client::{ClientError, Draft, Writer};

use super::changes::run_change;
use super::resolve::{self, Stored};
use super::{MountState, objects};
use crate::inode::Event;
use crate::metrics::{FuseOp, FuseOutcome};
use crate::open_files::{FuseFile, logs};
use crate::reply::ReplyEmpty;

/// Uploads the file and then answers the `close`. Answers at once if the handle cannot write, or if
/// the process neither opened the file nor wrote to it.
pub(super) fn flush(mount: &Arc<MountState>, fh: FileHandle, pid: u32, reply: ReplyEmpty) {
    if mount.files.is_lost(fh) {
        return reply.error(Errno::EIO);
    }
    let open = mount.files.get(fh.0);
    let counts = |open: &Arc<FuseFile>| {
        open.writer.is_some() && open.writer_processes.includes(pid, &mount.process_ids)
    };
    let Some(open) = open.filter(counts) else {
        return reply.succeed().ok();
    };
    let task = Arc::clone(mount);
    run_change(mount, "close", reply, async move {
        let Some(writer) = &open.writer else {
            return Ok(());
        };
        if let Some(ended) = end_if_killed(&task, &open, pid).await {
            return ended;
        }
        // A shell opens a file, makes it the standard output, and closes the first descriptor. The
        // empty file must not replace the old one before its program has even started.
        let is_unwritten =
            writer.inode().is_none() && writer.is_changed() && !open.writer_processes.has_written();
        if is_unwritten && logs::note_output(writer, open.ino, pid) {
            return Ok(());
        }
        let finished = update_inode(&task, open.ino, writer, writer.finish()).await;
        // The call returns only now.
        super::locks::note_close(&task, open.ino, fh);
        finished.and_then(|()| objects::check_put_off_mode(&open))
    });
}

/// Keeps the save through `open` from replacing a stored file, if the thread `pid` closes it because
/// its process was killed. Returns `None` if this is a close like any other.
pub(super) async fn end_if_killed(
    mount: &MountState,
    open: &FuseFile,
    pid: u32,
) -> Option<Result<(), ClientError>> {
    let writer = open
        .writer
        .as_ref()
        .filter(|writer| writer.is_replacement() || writer.is_first_save())?;
    if !mount
        .killed_writers
        .includes(pid, mount.tasks.ending())
        .await
    {
        return None;
    }
    let death = open.writer_processes.death(writer.size());
    Some(update_inode(mount, open.ino, writer, writer.abandon(death)).await)
}

/// Runs `call`, which may upload the draft of `ino` or give it up, and brings the inode up to date.
pub(super) async fn update_inode(
    mount: &MountState,
    ino: u64,
    draft: &Draft,
    call: impl Future<Output = Result<(), ClientError>>,
) -> Result<(), ClientError> {
    // A log may have been sent since the last call.
    let had_changes = draft.is_changed() || draft.is_log();
    // After an append the name stays with its inode, which `tail -F` may be following.
    let replaces_file = draft.is_changed() && !draft.has_unsent_appends();
    let mut result = call.await;
    mount.kernel.report_foreign_changes(ino, draft).await;
    if !detach_if_nameless(mount, ino, draft).await && result.is_ok() {
        match resolve::stored(mount, ino) {
            Stored::Object(object) => {
                if replaces_file && !draft.is_changed() {
                    Box::pin(objects::attach_after_upload(mount, ino, draft)).await;
                }
                result = objects::link_after_upload(mount, object, draft).await;
            }
            // Its names stay one file.
            Stored::Volume(_) => {}
        }
        if had_changes && draft.size() == 0 {
            // The store has given the file another time. After a write, the kernel requests it.
            mount.kernel.report(ino, Event::AttributesChanged);
        }
    }
    result
}

/// Takes the name from the inode `ino` if its draft was given up, or another host has unlinked its
/// file. Reports whether that is so.
async fn detach_if_nameless(mount: &MountState, ino: u64, draft: &Draft) -> bool {
    if !draft.is_given_up() && !draft.is_unlinked() {
        return false;
    }
    // The kernel's pages have the draft's bytes, so the store's version needs another inode.
    let had_name = mount.inodes.lock().current_path(ino).is_some();
    if !had_name && !draft.is_given_up() {
        return true;
    }
    mount.inodes.lock().detach(ino);
    mount.kernel.report(ino, Event::NameLost).done().await;
    true
}

/// Drops the handle. What was written after the last `close`, through a mapping, is uploaded in the
/// background; if that fails, the file counts as not stored.
pub(super) fn release(mount: &Arc<MountState>, fh: FileHandle, reply: ReplyEmpty) {
    let timer = mount.metrics.start(FuseOp::Release);
    // If no other handle can finish a draft, the kernel has to show the store's version again. After
    // an upload, the other names of the file have to be linked to it.
    let concerns_inode = |writer: &&Writer| {
        writer.is_unfinished() || (writer.is_changed() && writer.attr().nlink > Some(1))
    };
    let unsettled = mount.files.get(fh.0).and_then(|open| {
        let writer = open.writer.as_ref().filter(concerns_inode)?;
        Some((open.ino, Arc::clone(writer.draft())))
    });
    remove_handle(mount, fh.0);
    if let Some((ino, draft)) = unsettled {
        let task = Arc::clone(mount);
        let renewal = (draft.attr().nlink > Some(1)).then(|| mount.tasks.hold_unmount());
        mount.tasks.spawn_to_end(async move {
            let _renewal = renewal;
            draft.settle().await;
            if !detach_if_nameless(&task, ino, &draft).await
                && let Stored::Object(object) = resolve::stored(&task, ino)
            {
                // A failure is logged, and the file counts as not stored.
                let _ = objects::link_after_upload(&task, object, &draft).await;
            }
        });
    }
    timer.finish(FuseOutcome::Hit);
    reply.succeed().ok();
}

/// Removes the handle `fh` and takes it off the counts of its inode.
pub(super) fn remove_handle(mount: &MountState, fh: u64) {
    if let Some(open) = mount.files.remove(fh) {
        let ino = open.ino;
        // Passthrough is released first. Otherwise another version could be opened on the inode
        // while the kernel still reads the old file.
        mount.passthrough.count_release(ino);
        mount.inodes.lock().release(ino);
        // A request that has been answered may still hold the handle. Its record must not outlast the
        // release: the next process would keep the file open, with its staged bytes, for ever.
        if let Err(held) = Arc::try_unwrap(open) {
            held.stop_saving();
        }
    }
}
