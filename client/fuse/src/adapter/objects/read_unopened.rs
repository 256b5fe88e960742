//! Reads of files that the kernel opened without a request.
//!
//! The inode tells which version to read: it is bound to one. The name may hold a later one by now.
//! If that only appended to the file, the read returns the same bytes from it. Otherwise the read
//! returns bytes of the old version or ESTALE, and the kernel is told to look the name up again.

use std::sync::Arc;

use bytes::Bytes;
use fuser::{Errno, FileHandle, INodeNo};
use millpond_client::{ClientError, FileHandle as ClientFile};
use millpond_proto::ErrorKind;
use tracing::Instrument;

use super::version_switch;
use crate::callers::caller;
use crate::kernel_cache::invalidation;
use crate::kernel_cache::page_cache::ReadKind;
use crate::metrics::{FuseOp, FuseOutcome, OpTimer};
use crate::mount_state::{MountState, log_failure};
use crate::reply::ReplyData;

/// Marks the handle of an open that the mount has answered without keeping anything. The other bits
/// are the size that the file had.
const STAND_IN: u64 = 1 << 63;

/// Returns the handle for such an open of a file of `size` bytes.
pub(in crate::adapter) const fn stand_in_handle(size: u64) -> FileHandle {
    FileHandle(STAND_IN | size)
}

/// Returns the size that the file of `fh` had at its open; 0 if the kernel has opened it by itself,
/// with the handle 0. Returns `None` for a real handle.
pub(in crate::adapter) fn opened_size(fh: FileHandle) -> Option<u64> {
    (fh.0 == 0 || fh.0 & STAND_IN != 0).then_some(fh.0 & !STAND_IN)
}

/// Answers a read. Data in memory is sent from this thread, also for a file that has to be opened
/// first.
pub(in crate::adapter) fn read(
    mount: &Arc<MountState>,
    ino: INodeNo,
    opened_size: u64,
    offset: u64,
    size: u32,
    kind: ReadKind,
    reply: ReplyData,
) {
    let read = UnopenedRead {
        mount: Arc::clone(mount),
        timer: mount.metrics.start(FuseOp::Read),
        reply,
        ino: ino.0,
        opened_size,
        offset,
        size,
        kind,
        tid: caller::current(),
    };
    let Some(file) = mount.open.handle_cache.get(ino.0) else {
        return mount.run(read.open_and_read().instrument(span(offset, size)));
    };
    match file.try_read(offset, size) {
        Some(data) => read.succeed(&file, &data, FuseOutcome::Hit),
        None => mount.run(read.read_from_client(file).instrument(span(offset, size))),
    }
}

/// Returns the tracing span of a read.
fn span(offset: u64, size: u32) -> tracing::Span {
    tracing::debug_span!("read", offset, bytes = size)
}

/// A read in flight.
struct UnopenedRead {
    mount: Arc<MountState>,
    timer: OpTimer,
    reply: ReplyData,
    ino: u64,
    opened_size: u64,
    offset: u64,
    size: u32,
    kind: ReadKind,
    /// The calling thread.
    tid: u32,
}

impl UnopenedRead {
    /// Opens the file and reads from it.
    async fn open_and_read(self) {
        let file = match open_version(&self.mount, self.ino, self.size).await {
            Ok(file) => file,
            Err(errno) => return self.fail(errno),
        };
        match file.try_read(self.offset, self.size) {
            Some(data) => self.succeed(&file, &data, FuseOutcome::Hit),
            None => self.read_from_client(file).await,
        }
    }

    /// Reads data that is not in memory.
    async fn read_from_client(self, mut file: Arc<ClientFile>) {
        let mut read = file.read(self.offset, self.size).await;
        if is_stale(&read) {
            self.mount.open.handle_cache.remove(self.ino);
            // The version is gone from the store, but a later one may have the same bytes.
            if let Ok(later) = open_version(&self.mount, self.ino, self.size).await {
                read = later.read(self.offset, self.size).await;
                file = later;
            }
        }
        match read {
            Ok(data) => self.succeed(&file, &data, FuseOutcome::Miss),
            Err(error) => {
                if error.kind() == ErrorKind::Stale {
                    self.mount.open.handle_cache.remove(self.ino);
                    invalidation::expire_name(&self.mount, self.ino);
                }
                let Self {
                    mount,
                    ino,
                    offset,
                    size,
                    tid,
                    ..
                } = &self;
                let errno = mount.log_read_failure(*ino, *offset, *size, *tid, &error);
                self.fail(errno);
            }
        }
    }

    /// Answers with `data`.
    fn succeed(self, file: &ClientFile, data: &Bytes, outcome: FuseOutcome) {
        // Checked last, because the read itself may have gone over to a later version.
        if file.attr().size > self.opened_size
            && self.opened_size > 0
            && let Err(errno) = version_switch::check_compared(
                &self.mount,
                self.ino,
                self.offset,
                self.size,
                self.opened_size,
            )
        {
            return self.fail(errno);
        }
        self.mount.metrics.add_read_bytes(data.len());
        self.mount
            .note_read(self.ino, file, self.offset, data, self.kind);
        let is_at_end = self.offset + u64::from(self.size) >= file.attr().size;
        if is_at_end && !self.mount.kernel.page_cache.may_be_read_again(self.ino) {
            // A program that has read the end of the file is usually done with it.
            self.mount.open.handle_cache.remove(self.ino);
        }
        self.timer.finish(outcome);
        self.reply.data(data);
    }

    /// Answers with `errno`.
    fn fail(self, errno: Errno) {
        self.timer.fail(self.reply, errno);
    }
}

/// Reports whether a read failed because its version is gone.
fn is_stale(read: &Result<Bytes, ClientError>) -> bool {
    matches!(read, Err(error) if error.kind() == ErrorKind::Stale)
}

/// Opens the version that `ino` is bound to, or a later one that continues it. Caches the handle
/// unless a read of `size` bytes covers the whole file, and the kernel keeps that.
async fn open_version(
    mount: &Arc<MountState>,
    ino: u64,
    size: u32,
) -> Result<Arc<ClientFile>, Errno> {
    let (path, version) = {
        let mut inodes = mount.inodes.lock();
        inodes.note_use(ino);
        (inodes.path(ino), inodes.bound_version(ino))
    };
    let (Some(path), Some((version, _))) = (path, version) else {
        return Err(Errno::ESTALE);
    };
    let opened = mount.fs.open(&path).await;
    let mut file = opened.map_err(|error| open_error(mount, ino, &error))?;
    if file.file_id() != version {
        // Boxed, so that the future of an ordinary read stays small.
        let later = Box::pin(version_switch::open_continuation(mount, ino, &path));
        file = later.await.ok_or_else(|| {
            invalidation::expire_name(mount, ino);
            tracing::info!(path, "file changed while it was open");
            Errno::ESTALE
        })?;
    }
    if file.attr().size <= u64::from(size) && !mount.kernel.page_cache.may_be_read_again(ino) {
        return Ok(file);
    }
    // Under the lock, because a handle of an earlier version would hide what was appended since.
    let inodes = mount.inodes.lock();
    let bound = inodes.bound_version(ino).map(|(version, _)| version);
    Ok(match bound == Some(file.file_id()) {
        true => mount.open.handle_cache.insert(ino, file),
        false => file,
    })
}

/// Returns the errno for a failed open. To the application the file was open already, so a missing
/// one is ESTALE.
fn open_error(mount: &Arc<MountState>, ino: u64, error: &ClientError) -> Errno {
    let errno = log_failure("open", error);
    if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::Invalid) {
        invalidation::expire_name(mount, ino);
        return Errno::ESTALE;
    }
    errno
}
