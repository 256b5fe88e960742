//! The file operations of the disk tier. Tests can make each of them fail or hang.

use std::fmt;
use std::fs::{self, File, FileTimes, OpenOptions};
use std::io::{self, Write as _};
use std::num::NonZeroU64;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::Path;
use std::sync::{Arc, LazyLock};
use std::time::SystemTime;

use rustix::buffer::spare_capacity;
use rustix::fs::Advice;
use rustix::io::Errno;

/// A file operation, as named to [`DiskFaults`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum FileOp {
    /// Open an existing file for reading.
    Open,
    /// Read from a file.
    Read,
    /// Create a file.
    Create,
    /// Write to a file.
    Write,
    /// Sync a file to the medium.
    Sync,
    /// Rename a file.
    Rename,
    /// Remove a file.
    Remove,
    /// Create a directory.
    MakeDir,
}

impl FileOp {
    /// Reports whether the operation changes the file system. A read-only one refuses these.
    pub const fn changes(self) -> bool {
        !matches!(self, Self::Open | Self::Read)
    }
}

/// Faults that a test injects into the disk tier.
pub trait DiskFaults: fmt::Debug + Send + Sync + 'static {
    /// Runs before each operation, on its thread. It may block, as a failing disk does.
    ///
    /// # Errors
    /// The error that the operation returns. The operation itself is then skipped.
    fn before(&self, op: FileOp, path: &Path) -> io::Result<()>;
}

/// The file operations of one directory, with the faults that a test injects.
#[derive(Debug, Default)]
pub(super) struct DiskFiles {
    faults: Option<Arc<dyn DiskFaults>>,
}

/// An open file. Its operations pass through the injected faults, too.
#[derive(Debug)]
pub(super) struct OpenBlockFile<'a> {
    files: &'a DiskFiles,
    path: &'a Path,
    file: File,
}

impl DiskFiles {
    pub(super) const fn new(faults: Option<Arc<dyn DiskFaults>>) -> Self {
        Self { faults }
    }

    /// Opens a file for reading.
    pub(super) fn open<'a>(&'a self, path: &'a Path) -> io::Result<OpenBlockFile<'a>> {
        self.before(FileOp::Open, path)?;
        let file = File::open(path)?;
        Ok(self.opened(path, file))
    }

    /// Creates a file with the permissions `mode`. Fails if it exists.
    pub(super) fn create<'a>(&'a self, path: &'a Path, mode: u32) -> io::Result<OpenBlockFile<'a>> {
        self.before(FileOp::Create, path)?;
        let mut options = OpenOptions::new();
        // Also opened for reading, because a probe reads back what it has written.
        options.read(true).write(true).create_new(true).mode(mode);
        let file = options.open(path)?;
        Ok(self.opened(path, file))
    }

    /// Renames a file. Replaces `to` if it exists.
    pub(super) fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.before(FileOp::Rename, to)?;
        fs::rename(from, to)
    }

    /// Sets the permission bits of a file.
    pub(super) fn set_mode(&self, path: &Path, mode: u32) -> io::Result<()> {
        self.before(FileOp::Write, path)?;
        fs::set_permissions(path, std::os::unix::fs::PermissionsExt::from_mode(mode))
    }

    /// Removes a file.
    pub(super) fn remove(&self, path: &Path) -> io::Result<()> {
        self.before(FileOp::Remove, path)?;
        fs::remove_file(path)
    }

    /// Reports whether the file certainly does not exist. Returns `false` if the disk cannot tell.
    pub(super) fn is_gone(path: &Path) -> bool {
        matches!(fs::symlink_metadata(path), Err(error) if error.kind() == io::ErrorKind::NotFound)
    }

    /// Creates a directory. Fails if it exists.
    pub(super) fn make_dir(&self, path: &Path) -> io::Result<()> {
        self.before(FileOp::MakeDir, path)?;
        fs::create_dir(path)
    }

    /// Wraps an open file, so that its operations pass through the injected faults.
    const fn opened<'a>(&'a self, path: &'a Path, file: File) -> OpenBlockFile<'a> {
        OpenBlockFile {
            files: self,
            path,
            file,
        }
    }

    /// Runs the injected fault of this operation, if there is one.
    fn before(&self, op: FileOp, path: &Path) -> io::Result<()> {
        match &self.faults {
            None => Ok(()),
            Some(faults) => faults.before(op, path),
        }
    }
}

impl OpenBlockFile<'_> {
    /// Reads exactly `len` bytes at `offset`. Returns `None` if the file ends before.
    pub(super) fn read(&self, offset: u64, len: usize) -> io::Result<Option<Vec<u8>>> {
        self.files.before(FileOp::Read, self.path)?;
        // Not zeroed first: blocks are large, and each byte is about to be overwritten.
        let mut buffer = Vec::with_capacity(len);
        while buffer.len() < len {
            let at = offset + buffer.len() as u64;
            match rustix::io::pread(&self.file, spare_capacity(&mut buffer), at) {
                Ok(0) => return Ok(None),
                Ok(_) | Err(Errno::INTR) => {}
                Err(error) => return Err(error.into()),
            }
        }
        // The allocator may provide more capacity than requested, and `pread` fills all of it.
        buffer.truncate(len);
        Ok(Some(buffer))
    }

    /// Returns the plain file. Injected faults do not reach it.
    pub(super) const fn file(&self) -> &File {
        &self.file
    }

    /// Returns the plain file, for a reader outside of this tier.
    pub(super) fn into_file(self) -> File {
        self.file
    }

    /// Returns the length of the file in bytes.
    pub(super) fn len(&self) -> io::Result<u64> {
        Ok(self.file.metadata()?.len())
    }

    /// Writes `bytes` behind those of the previous calls.
    pub(super) fn write(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.files.before(FileOp::Write, self.path)?;
        self.file.write_all(bytes)
    }

    /// Sets the access time of the file.
    pub(super) fn set_accessed(&self, to: SystemTime) -> io::Result<()> {
        self.file.set_times(FileTimes::new().set_accessed(to))
    }

    /// Syncs the file to the medium.
    pub(super) fn sync(&self) -> io::Result<()> {
        self.files.before(FileOp::Sync, self.path)?;
        self.file.sync_all()
    }

    /// Does the same as [`read_ahead`], and tells the kernel first that all bytes will be needed.
    pub(super) fn read_ahead(&self, offset: u64, len: u32) -> io::Result<bool> {
        self.files.before(FileOp::Read, self.path)?;
        // Without this advice, the kernel reads less at a time.
        let all = NonZeroU64::new(u64::from(len));
        let _ = rustix::fs::fadvise(&self.file, offset, all, Advice::WillNeed);
        read_ahead(&self.file, offset, len)
    }

    /// Asks the kernel to drop the file from its page cache, so that the next read comes from the medium. Dirty pages
    /// stay.
    pub(super) fn forget(&self) {
        // The kernel may ignore this advice. That costs only memory.
        let _ = rustix::fs::fadvise(&self.file, 0, None, Advice::DontNeed);
    }
}

/// Reports whether the byte at `offset` is in the kernel's page cache. `false` if the kernel cannot tell. Never waits
/// for the disk.
pub(super) fn is_in_memory(file: &File, offset: u64) -> bool {
    let mut byte = [0];
    let mut parts = [io::IoSliceMut::new(&mut byte)];
    // With this flag a read fails at once unless the page is cached.
    let nowait = rustix::io::ReadWriteFlags::NOWAIT;
    rustix::io::preadv2(file, &mut parts, offset, nowait) == Ok(1)
}

/// Reads `len` bytes from `offset` of a file into the kernel's page cache, and waits until they are there. Returns
/// `false` if the file ends before.
///
/// # Errors
/// `Unsupported` if this system cannot do that. Other errors are the disk's.
pub(super) fn read_ahead(file: &File, offset: u64, len: u32) -> io::Result<bool> {
    /// A device that takes the pages of files without copying them. `None` where it cannot be opened.
    static NOWHERE: LazyLock<Option<File>> =
        LazyLock::new(|| OpenOptions::new().write(true).open("/dev/null").ok());
    let nowhere = NOWHERE.as_ref().ok_or(io::ErrorKind::Unsupported)?;
    let (mut next, end) = (offset, offset + u64::from(len));
    while next < end {
        let left = (end - next) as usize;
        match rustix::fs::sendfile(nowhere, file, Some(&mut next), left) {
            Ok(0) => return Ok(false),
            Ok(_) | Err(Errno::INTR) => {}
            Err(Errno::INVAL) => return Err(io::ErrorKind::Unsupported.into()),
            Err(error) => return Err(error.into()),
        }
    }
    Ok(true)
}
