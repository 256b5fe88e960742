//! Reading one version of a local file.

use std::fs::File;
use std::ops::Range;
use std::os::fd::OwnedFd;
use std::sync::Arc;

use bytes::Bytes;
use futures::StreamExt;
use millpond_proto::{ErrorKind, FileVersion};
use rustix::buffer::spare_capacity;
use rustix::fs::{FileType, OFlags, Stat};
use rustix::io::Errno;

use crate::error::{UfsError, UfsOp};
use crate::held::HeldVersion;
use crate::local::blocking;
use crate::local::failure::failure;
use crate::local::inode;
use crate::local::root::Root;
use crate::ufs::ByteStream;

/// Reads the bytes `range` of the file at `path` in `version`, in pieces of [`PIECE`] bytes.
pub(super) async fn read(
    root: &Arc<Root>,
    path: &str,
    version: FileVersion,
    range: Range<u64>,
) -> Result<ByteStream, UfsError> {
    let file = root.run(UfsOp::Read, path, move |root, path| {
        PinnedFile::open(root, path, version, range.end)
    });
    let state = (Arc::new(file.await?), range);
    let pieces = futures::stream::try_unfold(state, |(file, range)| async move {
        if range.is_empty() {
            return Ok(None);
        }
        let len = PIECE.min(range.end - range.start);
        let (reader, start) = (Arc::clone(&file), range.start);
        let piece = blocking(UfsOp::Read, &file.uri, move || reader.piece(start, len)).await?;
        Ok(Some((piece, (file, range.start + len..range.end))))
    });
    Ok(pieces.boxed())
}

/// Opens the file at `path` if it has the version `version`.
pub(super) fn open_version(
    root: &Root,
    path: &str,
    version: FileVersion,
) -> Result<File, UfsError> {
    let file = PinnedFile::open(root, path, version, 0)?;
    Ok(file.fd.into())
}

/// Keeps `version` of the file at `path` readable.
pub(super) fn hold(root: &Root, path: &str, version: FileVersion) -> Result<HeldVersion, UfsError> {
    let file = PinnedFile::open(root, path, version, 0)?;
    let names = file.held_names.max(count_names(&file.check()?));
    Ok(root.held.hold(file.version, (file.fd, names)))
}

fn count_names(stat: &Stat) -> Option<u32> {
    inode::metadata(stat)?.nlink
}

/// An open file that must keep its version.
struct PinnedFile {
    fd: OwnedFd,
    uri: String,
    version: FileVersion,
    /// The number of names that the file had when its version was held; `None` if it is not held.
    held_names: Option<u32>,
}

impl PinnedFile {
    /// Opens the file at `path`, and checks its version and that it has at least `end` bytes.
    fn open(root: &Root, path: &str, version: FileVersion, end: u64) -> Result<Self, UfsError> {
        // Without O_NONBLOCK, opening a pipe would wait for its writer.
        let flags = OFlags::RDONLY | OFlags::NONBLOCK | OFlags::NOCTTY;
        let (fd, held_names) = match root.held.get(&version) {
            Some(held) if let Ok(fd) = held.0.try_clone() => (fd, held.1),
            _ => (root.open_below(UfsOp::Read, path, flags)?, None),
        };
        let file = Self {
            fd,
            uri: root.uri_of(path),
            version,
            held_names,
        };
        let stat = file.check()?;
        let size = u64::try_from(stat.st_size).unwrap_or(0);
        if end > size {
            return Err(file.error(
                ErrorKind::Invalid,
                &format!("byte {end} is beyond its {size} bytes"),
            ));
        }
        Ok(file)
    }

    /// Reads `len` bytes from `start`, and checks afterwards that the file has not changed.
    fn piece(&self, start: u64, len: u64) -> Result<Bytes, UfsError> {
        let len = usize::try_from(len).unwrap_or(usize::MAX);
        let mut piece: Vec<u8> = Vec::with_capacity(len);
        while piece.len() < len {
            let offset = start + piece.len() as u64;
            match rustix::io::pread(&self.fd, spare_capacity(&mut piece), offset) {
                Ok(0) => {
                    // The file is shorter than before. The check tells whether it was changed; if
                    // not, the disk is at fault.
                    self.check()?;
                    return Err(self.error(ErrorKind::Unavailable, "the file ended too early"));
                }
                Ok(_) | Err(Errno::INTR) => {}
                Err(errno) => return Err(failure(errno, UfsOp::Read, self.uri.clone())),
            }
        }
        // The buffer may have more capacity than was asked for, and the read fills all of it.
        piece.truncate(len);
        // Bytes that were read during a change may be of another version.
        self.check()?;
        Ok(piece.into())
    }

    /// Checks that the file is regular and has the expected version.
    fn check(&self) -> Result<Stat, UfsError> {
        let stat = rustix::fs::fstat(&self.fd)
            .map_err(|errno| failure(errno, UfsOp::Read, self.uri.clone()))?;
        if FileType::from_raw_mode(stat.st_mode) != FileType::RegularFile {
            return Err(self.error(ErrorKind::Invalid, "it is not a regular file"));
        }
        // The loss of a name changes the ctime of a file.
        let is_only_unlinked = count_names(&stat) < self.held_names
            && matches!(self.version, FileVersion::Local { mtime_ns, .. } if mtime_ns == inode::mtime(&stat));
        if inode::version(&stat) != self.version && !is_only_unlinked {
            return Err(self.error(ErrorKind::Stale, "the file changed"));
        }
        Ok(stat)
    }

    fn error(&self, kind: ErrorKind, cause: &str) -> UfsError {
        UfsError::new(kind, UfsOp::Read, &self.uri, cause)
    }
}

/// Bytes of one piece of a read.
// Large enough to reach the speed of the page cache, and small enough to pass data on early.
const PIECE: u64 = 1 << 20;
