//! Reads of files that the kernel opened without a request.
//!
//! The inode tells which version to read: it is bound to one. The name may hold a later one by now.
//! If that only appended to the file, the read returns the same bytes from it. Otherwise the read
//! returns bytes of the old version or ESTALE, and the kernel is told to look the name up again.

use std::sync::Arc;

use bytes::Bytes;
use fuser::{Errno, FileAttr, FileHandle, INodeNo};
use millpond_client::FileHandle as ClientFile;
use millpond_proto::{ErrorKind, FileId};
use tracing::Instrument;

use super::version_switch;
use crate::adapter::MountState;
use crate::callers::caller;
use crate::errno::log_failure;
use crate::inode::Event;
use crate::kernel_cache::page_cache::ReadKind;
use crate::metrics::{FuseOp, FuseOutcome, OpTimer};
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

/// Records that a program opens `ino`. Returns the version that it is bound to, and its attributes.
pub(in crate::adapter) fn note_open(mount: &MountState, ino: u64) -> Option<(FileId, FileAttr)> {
    let mut inodes = mount.inodes.lock();
    let bound = inodes.bound_version(ino);
    if inodes.is_in_use(ino) {
        return bound;
    }
    inodes.note_use(ino);
    let path = inodes.path(ino)?;
    drop(inodes);
    // The file may be renamed before its first read.
    if let Some(attr) = mount.fs.stat_cached(&path) {
        mount.inodes.lock().keep_stored_version(ino, &attr);
    }
    bound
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
    let Some(file) = mount.handle_cache.get(ino.0) else {
        return mount
            .tasks
            .run(read.open_and_read().instrument(span(offset, size)));
    };
    mount.fill_ahead(ino.0, &file, offset, kind);
    match file.try_read(offset, size) {
        Some(data) => read.succeed(&file, &data, FuseOutcome::Hit),
        None => mount
            .tasks
            .run(read.read_from_client(file).instrument(span(offset, size))),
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
            Err(errno) => {
                if errno == Errno::ESTALE {
                    self.mount.count_stale_read(self.ino);
                }
                return self.fail(errno);
            }
        };
        match file.try_read(self.offset, self.size) {
            Some(data) => self.succeed(&file, &data, FuseOutcome::Hit),
            None => self.read_from_client(file).await,
        }
    }

    /// Reads data that is not in memory.
    async fn read_from_client(self, mut file: Arc<ClientFile>) {
        let read = match file.read(self.offset, self.size).await {
            // The version is gone from the store, but a later one may have the same bytes.
            Err(error) if error.kind() == ErrorKind::Stale => {
                let bound = self.mount.inodes.lock().bound_version(self.ino);
                self.mount.handle_cache.remove(self.ino);
                let later = version_switch::read_continued(
                    &self.mount,
                    self.ino,
                    Err(error),
                    self.offset,
                    self.size,
                );
                Box::pin(later).await.map(|(later, data)| {
                    if let Some((version, _)) = bound {
                        cache_handle(&self.mount, self.ino, version, Arc::clone(&later));
                    }
                    file = later;
                    data
                })
            }
            read => read,
        };
        match read {
            Ok(data) => self.succeed(&file, &data, FuseOutcome::Miss),
            Err(error) if error.kind() == ErrorKind::NotFound => {
                self.mount.kernel.report(self.ino, Event::NameLost);
                self.fail(Errno::ESTALE);
            }
            Err(error) => {
                if error.kind() == ErrorKind::Stale {
                    self.mount.handle_cache.remove(self.ino);
                    self.mount.kernel.report(self.ino, Event::NameLost);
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
        if is_at_end && !self.mount.page_cache.may_be_read_again(self.ino) {
            // A program that has read the end of the file is usually done with it.
            self.mount.handle_cache.remove(self.ino);
        }
        self.timer.finish(outcome);
        self.reply.data(data);
    }

    /// Answers with `errno`.
    fn fail(self, errno: Errno) {
        self.timer.fail(self.reply, errno);
    }
}

/// Opens the version that `ino` is bound to, or a later one that continues it. Caches the handle
/// unless a read of `size` bytes covers the whole file, and the kernel keeps that.
async fn open_version(mount: &MountState, ino: u64, size: u32) -> Result<Arc<ClientFile>, Errno> {
    let (path, version) = {
        let mut inodes = mount.inodes.lock();
        inodes.note_use(ino);
        (inodes.path(ino), inodes.bound_version(ino))
    };
    let (Some(path), Some((version, attr))) = (path, version) else {
        return Err(Errno::ESTALE);
    };
    let named = match mount.fs.open(&path).await {
        Ok(file) if file.file_id() == version => Some(file),
        // Boxed, so that the future of an ordinary read stays small.
        Ok(_) => Box::pin(version_switch::open_continuation(mount, ino, &path)).await,
        Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::Invalid) => None,
        Err(error) => return Err(log_failure("open", &error)),
    };
    let file = match named {
        Some(file) => file,
        None => Box::pin(open_nameless(mount, ino, &path, attr.size)).await?,
    };
    if file.attr().size <= u64::from(size) && !mount.page_cache.may_be_read_again(ino) {
        return Ok(file);
    }
    Ok(cache_handle(mount, ino, version, file))
}

/// Caches `file`, which has the bytes of `version`, if `ino` is still bound to that. Returns the
/// handle to read.
fn cache_handle(
    mount: &MountState,
    ino: u64,
    version: FileId,
    file: Arc<ClientFile>,
) -> Arc<ClientFile> {
    // Under the lock, because a handle of an earlier version would hide what was appended since.
    let mut inodes = mount.inodes.lock();
    inodes.keep_stored_version(ino, file.attr());
    match inodes
        .bound_version(ino)
        .is_some_and(|(bound, _)| bound == version)
    {
        true => mount.handle_cache.insert(ino, file),
        false => file,
    }
}

/// Opens the version of `ino`, of `size` bytes, which `path` holds no more. It may be cached, or
/// have been renamed. To the application the file was open already, so a missing one is ESTALE.
async fn open_nameless(
    mount: &MountState,
    ino: u64,
    path: &str,
    size: u64,
) -> Result<Arc<ClientFile>, Errno> {
    mount.kernel.report(ino, Event::NameLost);
    let read = mount.inodes.lock().read_bytes(ino);
    if let Some(stored) = read.and_then(|read| read.stored)
        && let Ok(file) = mount.fs.reading().open_listed(path, stored, size).await
        && !mount.inodes.lock().has_other_version(ino, file.file_id())
    {
        return Ok(Arc::new(file));
    }
    tracing::info!(path, "file changed while it was open");
    Err(Errno::ESTALE)
}
