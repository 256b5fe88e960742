//! The FUSE call `read`, for files that were opened through the mount.

use std::sync::Arc;

use fuser::{Errno, FileHandle};
use millpond_client::Draft;
use tracing::Instrument;

use super::open::confirm_open;
use crate::caller;
use crate::metrics::{FuseOp, FuseOutcome, OpTimer};
use crate::mount_state::MountState;
use crate::reply::ReplyData;

/// Answers a read through an open handle.
pub(super) fn read(
    mount: &Arc<MountState>,
    fh: FileHandle,
    offset: u64,
    size: u32,
    reply: ReplyData,
) {
    let timer = mount.metrics.start(FuseOp::Read);
    let open = match mount.file(fh) {
        Ok(open) => open,
        Err(errno) => {
            timer.finish(FuseOutcome::Error);
            return reply.error(errno);
        }
    };
    confirm_open(mount, &open);
    if let Some(draft) = open.draft() {
        return read_draft(mount, (open.ino, draft), offset, size, timer, reply);
    }
    let Some(file) = open.file.as_ref().map(Arc::clone) else {
        timer.finish(FuseOutcome::Error);
        return reply.error(Errno::EBADF);
    };
    // Data in memory is sent from this thread: a switch to another one costs more than the copy.
    if let Some(data) = file.try_read(offset, size) {
        mount.metrics.add_read_bytes(data.len());
        timer.finish(FuseOutcome::Hit);
        mount.note_read(open.ino, &file, offset, &data);
        return reply.data(&data);
    }
    let (task, tid) = (Arc::clone(mount), caller::current());
    let request = async move {
        let read = file.read(offset, size).await;
        // A read that started before the write may return either version. If the old one is gone,
        // the draft is read instead.
        let read = match (read, open.group.draft()) {
            (Err(_), Some(draft)) => draft.read(offset, size).await,
            (read, _) => read.inspect(|data| task.note_read(open.ino, &file, offset, data)),
        };
        match read {
            Ok(data) => {
                task.metrics.add_read_bytes(data.len());
                timer.finish(FuseOutcome::Miss);
                reply.data(&data);
            }
            Err(error) => {
                timer.finish(FuseOutcome::Error);
                reply.error(task.log_read_failure(open.ino, offset, size, tid, &error));
            }
        }
    };
    mount.spawn(request.instrument(tracing::debug_span!("read", offset, bytes = size)));
}

/// Answers a read of a file that is being written.
fn read_draft(
    mount: &Arc<MountState>,
    (ino, draft): (u64, Arc<Draft>),
    offset: u64,
    size: u32,
    timer: OpTimer,
    reply: ReplyData,
) {
    if let Some(data) = draft.try_read(offset, size) {
        mount.metrics.add_read_bytes(data.len());
        timer.finish(FuseOutcome::Hit);
        return reply.data(&data);
    }
    let (task, tid) = (Arc::clone(mount), caller::current());
    let request = async move {
        match draft.read(offset, size).await {
            Ok(data) => {
                task.metrics.add_read_bytes(data.len());
                timer.finish(FuseOutcome::Miss);
                reply.data(&data);
            }
            Err(error) => {
                timer.finish(FuseOutcome::Error);
                reply.error(task.log_read_failure(ino, offset, size, tid, &error));
            }
        }
    };
    mount.spawn(request.instrument(tracing::debug_span!("read", offset, bytes = size)));
}
