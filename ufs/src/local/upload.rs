//! Writing of local files: whole, in parts, and as copies.

use std::ops::Range;
use std::os::fd::{AsFd, BorrowedFd};
use std::sync::Arc;

use async_trait::async_trait;
use bytes::Bytes;
use millpond_proto::{ErrorKind, FileVersion};
use parking_lot::Mutex;
use rustix::fs::{FileType, OFlags, SeekFrom};
use rustix::io::Errno;

use crate::error::{UfsError, UfsOp};
use crate::local::attributes;
use crate::local::failure::change_failure;
use crate::local::inode;
use crate::local::name_in_dir::NameInDir;
use crate::local::root::Root;
use crate::local::unfinished::{self, RemoveOnDrop, UnfinishedFile};
use crate::metadata::Metadata;
use crate::write::{Attributes, Condition, Upload};

/// Writes `data` as the file at `path`. Returns its metadata, if its version is certain already.
pub(super) fn put(
    root: &Root,
    path: &str,
    data: &[u8],
    attributes: &Attributes,
    condition: &Condition,
) -> Result<Option<Metadata>, UfsError> {
    let file = UnfinishedFile::create(root, UfsOp::Put, path, attributes)?;
    let cleanup = RemoveOnDrop(&file);
    file.write(0, data)?;
    let known = file.finish(root, attributes, condition)?;
    cleanup.keep();
    Ok(known)
}

/// Copies the file `from` with its attributes to the path `to`. Returns what [`put`] does.
pub(super) fn copy(
    root: &Root,
    from: &str,
    to: &str,
    condition: &Condition,
) -> Result<Option<Metadata>, UfsError> {
    let source = CopySource::open(root, UfsOp::Copy, from, OFlags::NOFOLLOW)?;
    let file = UnfinishedFile::create(root, UfsOp::Copy, to, &Attributes::default())?;
    let cleanup = RemoveOnDrop(&file);
    // File systems such as XFS and Btrfs share the blocks of both files, and copy nothing.
    if rustix::fs::ioctl_ficlone(file.fd(), &source.fd).is_err() {
        source.copy_to(&file, 0..source.size(), 0)?;
        // A hole at the end was not copied, and the file would be too short without it.
        file.resize(source.size())?;
    }
    // A file that changed during the copy would be a mixture of two versions.
    source.check()?;
    let known = file.finish(root, &attributes::read(root, from)?, condition)?;
    cleanup.keep();
    Ok(known)
}

/// An upload in parts, which may come in any order. Bytes that no part covers become a hole.
#[derive(Debug)]
pub(super) struct LocalUpload {
    root: Arc<Root>,
    path: String,
    id: String,
    attributes: Attributes,
    /// The file, if it must stay open. Otherwise it is opened for each call, and takes no descriptor.
    kept_open: Mutex<Option<Arc<UnfinishedFile>>>,
    /// The file's directory, in which an abort finds it also after a rename. A server keeps none,
    /// because its clients may begin any number of uploads.
    place: Mutex<Option<NameInDir>>,
}

impl LocalUpload {
    /// Creates the temporary file for an upload to `path`.
    pub(super) async fn begin(
        root: &Arc<Root>,
        path: &str,
        attributes: &Attributes,
    ) -> Result<Self, UfsError> {
        let given = attributes.clone();
        let file = root.run(UfsOp::Upload, path, move |root, path| {
            let place =
                (!root.is_server()).then(|| NameInDir::open_parent(root, UfsOp::Upload, path));
            let place = place.transpose()?;
            Ok((
                UnfinishedFile::create(root, UfsOp::Upload, path, &given)?,
                place,
            ))
        });
        let (file, place) = file.await?;
        Ok(Self {
            id: file.id().to_owned(),
            kept_open: Mutex::new((!file.can_be_closed()).then(|| Arc::new(file))),
            place: Mutex::new(place),
            root: Arc::clone(root),
            path: path.to_owned(),
            attributes: attributes.clone(),
        })
    }

    /// Runs `work` on the temporary file, on a thread that may block.
    async fn with_file<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Root, &UnfinishedFile) -> Result<T, UfsError> + Send + 'static,
    ) -> Result<T, UfsError> {
        let (id, kept_open) = (self.id.clone(), self.kept_open.lock().clone());
        let work = move |root: &Root, path: &str| match kept_open {
            Some(file) => work(root, &file),
            None => work(root, &UnfinishedFile::open(root, path, &id)?),
        };
        self.root.run(UfsOp::Upload, &self.path, work).await
    }
}

#[async_trait]
impl Upload for LocalUpload {
    fn id(&self) -> &str {
        &self.id
    }

    async fn part(&self, _: u32, offset: u64, data: Bytes) -> Result<(), UfsError> {
        self.with_file(move |_, file| file.write(offset, &data))
            .await
    }

    async fn copy_part(
        &self,
        _: u32,
        offset: u64,
        path: &str,
        version: &FileVersion,
        range: Range<u64>,
    ) -> Result<(), UfsError> {
        let (path, version) = (path.to_owned(), version.clone());
        self.with_file(move |root, file| copy_range(root, (&path, &version), range, file, offset))
            .await
    }

    async fn complete(&self, size: u64, condition: &Condition) -> Result<Metadata, UfsError> {
        let (attributes, condition) = (self.attributes.clone(), condition.clone());
        let known = self.with_file(move |root, file| {
            file.resize(size)?;
            file.finish(root, &attributes, &condition)
        });
        let known = known.await?;
        self.kept_open.lock().take();
        self.place.lock().take();
        inode::known_or_settled(known, &self.root, UfsOp::Upload, &self.path).await
    }

    async fn abort(&self) -> Result<(), UfsError> {
        let (id, kept_open) = (self.id.clone(), self.kept_open.lock().take());
        // Closing a file without a name frees its blocks, which may take long.
        let place = self.place.lock().take();
        let remove = move |root: &Root, path: &str| match (kept_open, place) {
            (Some(file), _) => file.remove(),
            (None, Some(place)) => unfinished::abort_at(&place, &id),
            (None, None) => unfinished::abort(root, path, &id),
        };
        self.root.run(UfsOp::Upload, &self.path, remove).await
    }
}

/// Copies the bytes `range` of the file at `path` in `version` to `offset` of `file`.
pub(super) fn copy_range(
    root: &Root,
    (path, version): (&str, &FileVersion),
    range: Range<u64>,
    file: &UnfinishedFile,
    offset: u64,
) -> Result<(), UfsError> {
    let source = CopySource::open(root, UfsOp::Upload, path, OFlags::empty())?;
    if inode::version(&source.stat) != *version {
        return Err(source.error(ErrorKind::Stale, "the file changed"));
    }
    if range.end > source.size() {
        return Err(source.error(ErrorKind::Invalid, "the bytes are beyond its end"));
    }
    source.copy_to(file, range, offset)?;
    source.check()
}

/// An open file that is being copied.
struct CopySource {
    fd: std::os::fd::OwnedFd,
    stat: rustix::fs::Stat,
    op: UfsOp,
    uri: String,
}

impl CopySource {
    /// Opens the regular file at `path`.
    fn open(root: &Root, op: UfsOp, path: &str, flags: OFlags) -> Result<Self, UfsError> {
        let uri = root.uri_of(path);
        let flags = flags | OFlags::RDONLY | OFlags::NONBLOCK | OFlags::NOCTTY;
        let fd = root.open_below(op, path, flags)?;
        let stat =
            rustix::fs::fstat(&fd).map_err(|errno| change_failure(errno, op, uri.clone()))?;
        let source = Self { fd, stat, op, uri };
        match FileType::from_raw_mode(source.stat.st_mode) {
            FileType::RegularFile => Ok(source),
            FileType::Directory => Err(change_failure(Errno::ISDIR, op, source.uri)),
            _ => Err(source.error(ErrorKind::Invalid, "it is not a regular file")),
        }
    }

    fn size(&self) -> u64 {
        u64::try_from(self.stat.st_size).unwrap_or(0)
    }

    /// Copies the bytes `range` to `offset` of `file`, which has no data there yet. Holes stay
    /// holes, and blocks are shared if the file system supports it.
    fn copy_to(
        &self,
        file: &UnfinishedFile,
        range: Range<u64>,
        offset: u64,
    ) -> Result<(), UfsError> {
        let mut at = range.start;
        while let Some(data) = self.next_data(at..range.end) {
            at = data.end;
            let to = offset + (data.start - range.start);
            self.copy_data(file, data, to)?;
        }
        Ok(())
    }

    /// Returns the first part of `range` that is no hole, or `None` if there is none.
    fn next_data(&self, range: Range<u64>) -> Option<Range<u64>> {
        if range.is_empty() {
            return None;
        }
        let start = match rustix::fs::seek(&self.fd, SeekFrom::Data(range.start)) {
            Ok(start) => start,
            Err(Errno::NXIO) => return None,
            // The file system does not report holes.
            Err(_) => return Some(range),
        };
        let end = rustix::fs::seek(&self.fd, SeekFrom::Hole(start)).unwrap_or(range.end);
        let data = start..end.min(range.end);
        (!data.is_empty()).then_some(data)
    }

    /// Copies the bytes `range` within the kernel.
    fn copy_data(
        &self,
        file: &UnfinishedFile,
        range: Range<u64>,
        offset: u64,
    ) -> Result<(), UfsError> {
        let fail = |errno| change_failure(errno, self.op, self.uri.clone());
        let (mut from, mut to) = (range.start, offset);
        while from < range.end {
            let len = usize::try_from(range.end - from).unwrap_or(usize::MAX);
            let (source, target) = (self.fd.as_fd(), file.fd());
            // This shares blocks too, for the part of the range that is aligned to them.
            let copied = rustix::fs::copy_file_range(
                source,
                Some(&mut from),
                target,
                Some(&mut to),
                len.min(MAX_COPY),
            );
            match copied {
                Ok(0) => return Err(self.error(ErrorKind::Stale, "the file became shorter")),
                Ok(_) | Err(Errno::INTR) => {}
                // copy_file_range(2) does not work between all file systems, and on some not at
                // all.
                Err(Errno::XDEV | Errno::INVAL | Errno::NOSYS | Errno::OPNOTSUPP) => {
                    return self.copy_by_read(file, from..range.end, to);
                }
                Err(errno) => return Err(fail(errno)),
            }
        }
        Ok(())
    }

    /// Copies the bytes `range` through the memory of this process.
    fn copy_by_read(
        &self,
        file: &UnfinishedFile,
        range: Range<u64>,
        offset: u64,
    ) -> Result<(), UfsError> {
        let mut buffer = vec![0; COPY_BUFFER];
        let mut from = range.start;
        while from < range.end {
            let left = usize::try_from(range.end - from).unwrap_or(usize::MAX);
            let room = &mut buffer[..left.min(COPY_BUFFER)];
            match rustix::io::pread(self.fd.as_fd(), room, from) {
                Ok(0) => return Err(self.error(ErrorKind::Stale, "the file became shorter")),
                Ok(read) => {
                    file.write(offset + (from - range.start), &buffer[..read])?;
                    from += read as u64;
                }
                Err(Errno::INTR) => {}
                Err(errno) => return Err(change_failure(errno, self.op, self.uri.clone())),
            }
        }
        Ok(())
    }

    /// Checks that the file has not changed since it was opened.
    fn check(&self) -> Result<(), UfsError> {
        let fd: BorrowedFd<'_> = self.fd.as_fd();
        let now = rustix::fs::fstat(fd)
            .map_err(|errno| change_failure(errno, self.op, self.uri.clone()))?;
        match inode::version(&now) == inode::version(&self.stat) {
            true => Ok(()),
            false => Err(self.error(ErrorKind::Stale, "the file changed while it was copied")),
        }
    }

    fn error(&self, kind: ErrorKind, cause: &str) -> UfsError {
        UfsError::new(kind, self.op, &self.uri, cause)
    }
}

/// Most bytes of one system call, which holds its thread until it ends.
const MAX_COPY: usize = 1 << 30;
/// Buffer size of copies through the memory of this process.
const COPY_BUFFER: usize = 1 << 20;
