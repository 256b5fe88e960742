//! The FUSE call `read`.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use fuser::{Errno, FileHandle, INodeNo};
use millpond_client::{ClientError, Draft};
use tracing::Instrument;

use super::objects::{check_compared, read_unopened};
use super::open::confirm_open;
use crate::callers::caller;
use crate::kernel_cache::page_cache::ReadKind;
use crate::metrics::{FuseOp, FuseOutcome, OpTimer};
use crate::mount_state::MountState;
use crate::open_files::FuseFile;
use crate::reply::ReplyData;

/// Answers a read, through an open handle if the file has one.
pub(super) fn read(
    mount: &Arc<MountState>,
    (ino, fh): (INodeNo, FileHandle),
    offset: u64,
    size: u32,
    kind: ReadKind,
    reply: ReplyData,
) {
    if let Some(opened_size) = read_unopened::opened_size(fh) {
        return read_unopened::read(mount, ino, opened_size, offset, size, kind, reply);
    }
    let timer = mount.metrics.start(FuseOp::Read);
    let open = match mount.file(fh) {
        Ok(open) if open.group.is_condemned.load(Ordering::Relaxed) => {
            return timer.fail(reply, Errno::EIO);
        }
        Ok(open) => open,
        Err(errno) => return timer.fail(reply, errno),
    };
    confirm_open(mount, &open);
    // Before the data are read, so that a direct write which comes too late for them finds it set.
    let has_filled = &open.group.has_filled_pages;
    if kind == ReadKind::Pages && !has_filled.load(Ordering::SeqCst) {
        has_filled.store(true, Ordering::SeqCst);
    }
    let reply = ReadReply {
        reply,
        size,
        kind,
        tid: caller::current(),
    };
    if let Some(draft) = open.draft() {
        if let Err(errno) = check_compared(mount, ino.0, offset, size, open.opened_size) {
            return timer.fail(reply.reply, errno);
        }
        return read_draft(mount, open, draft, offset, timer, reply);
    }
    let Some(file) = open.file.as_ref().map(Arc::clone) else {
        return timer.fail(reply.reply, Errno::EBADF);
    };
    // Data in memory is sent from this thread: a switch to another one costs more than the copy.
    if let Some(data) = file.try_read(offset, size) {
        mount.metrics.add_read_bytes(data.len());
        timer.finish(FuseOutcome::Hit);
        mount.note_read(open.ino, &file, offset, &data, kind);
        return reply.send(mount, &open, data);
    }
    let task = Arc::clone(mount);
    let request = async move {
        let read = file.read(offset, size).await;
        // A read that started before the write may return either version. If the old one is gone,
        // the draft is read instead.
        let read = match (read, open.group.draft()) {
            (Err(_), Some(draft))
                if check_compared(&task, open.ino, offset, size, open.opened_size).is_ok() =>
            {
                let read = Box::pin(draft.read(offset, size)).await;
                read.inspect(|data| task.sum_read(open.ino, offset, data))
            }
            (read, _) => read.inspect(|data| task.note_read(open.ino, &file, offset, data, kind)),
        };
        match timer.count(read) {
            Ok(data) => {
                task.metrics.add_read_bytes(data.len());
                reply.send(&task, &open, data);
            }
            Err(error) => reply.fail(&task, open.ino, offset, &error),
        }
    };
    mount.run(request.instrument(tracing::debug_span!("read", offset, bytes = size)));
}

/// Answers a read of a file that is being written.
fn read_draft(
    mount: &Arc<MountState>,
    open: Arc<FuseFile>,
    draft: Arc<Draft>,
    offset: u64,
    timer: OpTimer,
    reply: ReadReply,
) {
    let size = reply.size;
    if let Some(data) = draft.try_read(offset, size) {
        mount.metrics.add_read_bytes(data.len());
        timer.finish(FuseOutcome::Hit);
        mount.sum_read(open.ino, offset, &data);
        return reply.send(mount, &open, data);
    }
    let task = Arc::clone(mount);
    let request = async move {
        match timer.count(draft.read(offset, size).await) {
            Ok(data) => {
                task.sum_read(open.ino, offset, &data);
                task.metrics.add_read_bytes(data.len());
                reply.send(&task, &open, data);
            }
            Err(error) => reply.fail(&task, open.ino, offset, &error),
        }
    };
    mount.spawn(request.instrument(tracing::debug_span!("read", offset, bytes = size)));
}

/// The reply to a read through an open handle.
struct ReadReply {
    reply: ReplyData,
    /// The number of bytes that the kernel has asked for.
    size: u32,
    kind: ReadKind,
    /// The calling thread.
    tid: u32,
}

impl ReadReply {
    /// Sends `data`. If they end within the kernel's pages during a truncation, first waits until
    /// the kernel has the new size.
    fn send(self, mount: &MountState, open: &FuseFile, data: Bytes) {
        let is_short = self.kind == ReadKind::Pages && data.len() < self.size as usize;
        let pending = is_short.then(|| open.group.truncation.pending_for(self.tid));
        let Some(number) = pending.flatten() else {
            return self.reply.data(&data);
        };
        let group = Arc::clone(&open.group);
        mount.spawn_to_end(caller::until_killed(self.tid, async move {
            group.truncation.wait_for(number).await;
            self.reply.data(&data);
        }));
    }

    /// Logs that the read of `ino` at `offset` has failed, and answers with the errno.
    fn fail(self, mount: &Arc<MountState>, ino: u64, offset: u64, error: &ClientError) {
        let errno = mount.log_read_failure(ino, offset, self.size, self.tid, error);
        self.reply.error(errno);
    }
}
