//! The FUSE call `read`.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use fuser::{Errno, FileHandle, INodeNo};
use millpond_client::{ClientError, Draft, FileHandle as ClientFile};
use millpond_proto::{ErrorKind, FileId};
use tracing::Instrument;

use super::MountState;
use super::objects::{check_compared, read_continued, read_unopened};
use crate::callers::caller;
use crate::kernel_cache::page_cache::ReadKind;
use crate::metrics::{FuseOp, FuseOutcome, OpTimer};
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
    let open = match mount.files.require(fh) {
        Ok(open) if open.group.is_condemned.load(Ordering::Relaxed) => {
            return timer.fail(reply, Errno::EIO);
        }
        Ok(open) => open,
        Err(errno) => return timer.fail(reply, errno),
    };
    let bytes = offset..offset.saturating_add(size.into());
    mount.kernel.report_read(&open, bytes, kind);
    let reply = ReadReply {
        reply,
        size,
        kind,
        tid: caller::current(),
    };
    // Cached bytes of a version that is gone were not compared with its successor.
    if let Some(later) = open.group.successor(|| Some(stored_version(&open)?.0)) {
        let task = Arc::clone(mount);
        return mount.tasks.run(async move {
            read_successor(&task, &open, Ok(later), offset, timer, reply).await;
        });
    }
    if let Some(draft) = open.draft() {
        if let Err(errno) = check_compared(mount, ino.0, offset, size, open.opened_size) {
            return timer.fail(reply.reply, errno);
        }
        return read_draft(mount, open, draft, offset, timer, reply);
    }
    let Some(file) = open.file.as_ref().map(Arc::clone) else {
        return timer.fail(reply.reply, Errno::EBADF);
    };
    mount.fill_ahead(open.ino, &file, offset, kind);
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
                read.inspect(|data| task.inodes.sum_read(open.ino, offset, data))
            }
            (read, _) => read.inspect(|data| task.note_read(open.ino, &file, offset, data, kind)),
        };
        reply.finish(&task, &open, read, offset, timer).await;
    };
    mount
        .tasks
        .run(request.instrument(tracing::debug_span!("read", offset, bytes = size)));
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
    let at_once = match reply.kind {
        ReadKind::Pages => draft.try_read_pages(offset, size),
        _ => draft.try_read(offset, size),
    };
    if let Some(data) = at_once {
        mount.metrics.add_read_bytes(data.len());
        timer.finish(FuseOutcome::Hit);
        mount.inodes.sum_read(open.ino, offset, &data);
        return reply.send(mount, &open, data);
    }
    let task = Arc::clone(mount);
    let request = async move {
        let read = match reply.kind {
            ReadKind::Pages => fill_pages(&task, &open, &draft, offset, size, reply.tid).await,
            _ => draft.read(offset, size).await,
        };
        let read = read.inspect(|data| task.inodes.sum_read(open.ino, offset, data));
        reply.finish(&task, &open, read, offset, timer).await;
    };
    mount
        .tasks
        .spawn(request.instrument(tracing::debug_span!("read", offset, bytes = size)));
}

/// Reads pages of `draft` for the thread `tid`. If that maps the file for writing, it may have changed
/// other pages, which the kernel has not sent yet. So it follows other hosts, as a writer does.
async fn fill_pages(
    mount: &MountState,
    open: &FuseFile,
    draft: &Draft,
    offset: u64,
    size: u32,
    tid: u32,
) -> Result<Bytes, ClientError> {
    let error = match draft.read_pages(offset, size).await {
        Err(error) if error.kind() == ErrorKind::Stale && open.writer.is_some() => error,
        read => return read,
    };
    let ino = open.ino;
    let maps = mount
        .tasks
        .spawn_blocking(move || caller::maps_for_writing(tid, ino));
    if !maps.await.unwrap_or(false) {
        return Err(error);
    }
    draft.note_mapping();
    Box::pin(draft.read_pages(offset, size)).await
}

/// Returns the version that `open` reads, and its size; `None` if this mount has changed the file.
fn stored_version(open: &FuseFile) -> Option<(FileId, u64)> {
    match open.draft() {
        Some(draft) => Some((draft.version()?, draft.size())),
        None => (open.file.as_ref()).map(|file| (file.file_id(), file.attr().size)),
    }
}

/// Answers a read of a version that is gone, from one that continues it. `known` is such a one, or
/// the error that has shown the loss.
async fn read_successor(
    mount: &MountState,
    open: &FuseFile,
    known: Result<Arc<ClientFile>, ClientError>,
    offset: u64,
    timer: OpTimer,
    reply: ReadReply,
) {
    let version = stored_version(open);
    let left = version.map_or(u64::MAX, |(_, size)| size.saturating_sub(offset));
    let len = left.min(reply.size.into()) as u32;
    let read = Box::pin(read_continued(mount, open.ino, known, offset, len)).await;
    if let Err(errno) = check_compared(mount, open.ino, offset, len, open.opened_size) {
        return timer.fail(reply.reply, errno);
    }
    let read = read.map(|(later, data)| {
        mount.note_read(open.ino, &later, offset, &data, reply.kind);
        open.group
            .set_successor(version.map(|(gone, _)| (gone, later)));
        data
    });
    reply.answer(mount, open, timer.count(read), offset);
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
    /// Answers with what was `read` at `offset`, or from a later version if that one is gone.
    async fn finish(
        self,
        mount: &MountState,
        open: &FuseFile,
        read: Result<Bytes, ClientError>,
        offset: u64,
        timer: OpTimer,
    ) {
        match read {
            Err(error) if error.kind() == ErrorKind::Stale => {
                // Boxed, so that the future of an ordinary read stays small.
                Box::pin(read_successor(mount, open, Err(error), offset, timer, self)).await;
            }
            read => self.answer(mount, open, timer.count(read), offset),
        }
    }

    /// Sends what was `read` at `offset`, or logs the failure and sends its errno.
    fn answer(
        self,
        mount: &MountState,
        open: &FuseFile,
        read: Result<Bytes, ClientError>,
        offset: u64,
    ) {
        match read {
            Ok(data) => {
                mount.metrics.add_read_bytes(data.len());
                self.send(mount, open, data);
            }
            Err(error) => {
                let errno = mount.log_read_failure(open.ino, offset, self.size, self.tid, &error);
                self.reply.error(errno);
            }
        }
    }

    /// Sends `data`, as soon as the kernel can tell where they end.
    fn send(self, mount: &MountState, open: &FuseFile, data: Bytes) {
        let is_short = self.kind == ReadKind::Pages && data.len() < self.size as usize;
        let held = is_short.then(|| mount.kernel.report_short_read(open, self.tid));
        let Some(held) = held.flatten() else {
            return self.reply.data(&data);
        };
        mount
            .tasks
            .spawn_to_end(caller::until_killed(self.tid, async move {
                held.await;
                self.reply.data(&data);
            }));
    }
}
