//! The file operations of the disk tier. Tests can make each of them fail or hang.

use std::fmt;
use std::fs::{self, File, FileTimes, OpenOptions};
use std::io;
use std::num::NonZeroU64;
use std::os::fd::AsRawFd as _;
use std::os::unix::fs::{FileExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};
use std::sync::{Arc, LazyLock};
use std::time::SystemTime;

use millpond_disk::read_up_to;
use rustix::fs::{Advice, CWD, Mode, OFlags, ResolveFlags};
use rustix::io::{Errno, ReadWriteFlags};

use super::write_route::{DirectTurns, WriteRoute};

/// A file operation, as named to [`DiskFaults`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum FileOp {
    /// Open an existing file or directory for reading.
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
    /// True if opening a file whose name is cached never waits.
    opens_from_cache: bool,
    pub(super) direct: DirectTurns,
}

/// The sources that a read may use.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ReadFrom {
    /// Only the kernel's caches, so that it never waits. Any other read fails.
    Cache,
    Disk,
}

/// The type (statfs(2)) of tmpfs.
const TMPFS: u32 = 0x0102_1994;

/// The types of tmpfs, ext4, XFS, Btrfs and F2FS. Others may ask a server at each open.
const LOCAL_FILE_SYSTEMS: [u32; 5] = [TMPFS, 0xef53, 0x5846_5342, 0x9123_683e, 0xf2f5_2010];

/// An open file. Its operations pass through the injected faults, too.
#[derive(Debug)]
pub(super) struct OpenBlockFile<'a> {
    files: &'a DiskFiles,
    path: &'a Path,
    file: File,
    from: ReadFrom,
    /// Number of bytes that were written.
    written: u64,
}

impl DiskFiles {
    /// Returns the operations on files in `dir`.
    pub(super) fn new(dir: &Path, faults: Option<Arc<dyn DiskFaults>>) -> Self {
        let kind = rustix::fs::statfs(dir).map(|found| found.f_type as u32);
        let is_local = kind.is_ok_and(|kind| LOCAL_FILE_SYSTEMS.contains(&kind));
        Self {
            // Injected faults stand for a disk that has to be asked.
            opens_from_cache: is_local && faults.is_none(),
            faults,
            direct: DirectTurns::default(),
        }
    }

    /// Opens a file for reads from the kernel's caches. Returns `None` if that might wait.
    pub(super) fn open_cached<'a>(&'a self, path: &'a Path) -> Option<OpenBlockFile<'a>> {
        if !self.opens_from_cache {
            return None;
        }
        // Updating the access time may wait for the journal.
        let flags = OFlags::RDONLY | OFlags::CLOEXEC | OFlags::NOATIME;
        let file = rustix::fs::openat2(CWD, path, flags, Mode::empty(), ResolveFlags::CACHED);
        Some(OpenBlockFile {
            from: ReadFrom::Cache,
            ..self.opened(path, file.ok()?.into())
        })
    }

    /// Opens a file for reading.
    pub(super) fn open<'a>(&'a self, path: &'a Path) -> io::Result<OpenBlockFile<'a>> {
        self.before(FileOp::Open, path)?;
        let file = File::open(path)?;
        Ok(self.opened(path, file))
    }

    /// Returns the paths in a directory.
    pub(super) fn list(&self, dir: &Path) -> io::Result<Vec<PathBuf>> {
        let entries = fs::read_dir(dir)?;
        self.before(FileOp::Open, dir)?;
        entries.map(|entry| Ok(entry?.path())).collect()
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
            from: ReadFrom::Disk,
            written: 0,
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
        if self.from == ReadFrom::Cache {
            return read_cached(&self.file, offset, len).map(Some);
        }
        let bytes = read_up_to(&self.file, offset, len)?;
        Ok((bytes.len() == len).then_some(bytes))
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

    /// Writes `bytes` behind those of the previous calls, through the page cache.
    pub(super) fn write(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.write_by(WriteRoute::PageCache, bytes)
    }

    /// Does the same by `route`.
    pub(super) fn write_by(&mut self, route: WriteRoute, bytes: &[u8]) -> io::Result<()> {
        self.files.before(FileOp::Write, self.path)?;
        let offset = self.written;
        let done = match route {
            WriteRoute::Direct => (self.files.direct.writes).write_to(&self.file, offset, bytes)?,
            WriteRoute::PageCache => 0..0,
        };
        self.file.write_all_at(&bytes[..done.start], offset)?;
        self.file
            .write_all_at(&bytes[done.end..], offset + done.end as u64)?;
        self.written += bytes.len() as u64;
        Ok(())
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
        if self.from == ReadFrom::Cache {
            return Err(io::ErrorKind::WouldBlock.into());
        }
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

/// Reports whether the `len` bytes at `offset` are in the kernel's page cache. `false` if the kernel
/// cannot tell. Never waits for the disk.
pub(super) fn is_cached(file: &File, offset: u64, len: u32) -> bool {
    let has_arrived = |at| {
        let mut byte = [0];
        let mut parts = [io::IoSliceMut::new(&mut byte)];
        match rustix::io::preadv2(file, &mut parts, at, ReadWriteFlags::NOWAIT) {
            Err(Errno::OPNOTSUPP) => is_in_tmpfs(file) && file.read_exact_at(&mut byte, at).is_ok(),
            read => read == Ok(1),
        }
    };
    // Pages that the disk is still filling are counted too. Older kernels do not count: there the
    // ends stand for the rest, since pages that were used together are dropped together.
    let last = offset + u64::from(len) - 1;
    !lacks_pages(file, offset, len.into()) && has_arrived(offset) && has_arrived(last)
}

/// Reports whether `file` is in tmpfs, which has no disk to wait for but refuses `RWF_NOWAIT`.
fn is_in_tmpfs(file: &File) -> bool {
    rustix::fs::fstatfs(file).is_ok_and(|found| found.f_type as u32 == TMPFS)
}

/// Reports whether the page cache is known to lack a part of the range. Linux tells since 6.5.
// Ask this before a read with `RWF_NOWAIT`. In newer kernels such a read starts the disk if it
// fails, so that the next one finds single pages of a cold range.
#[allow(unsafe_code, reason = "rustix does not have cachestat(2)")]
fn lacks_pages(file: &File, offset: u64, len: u64) -> bool {
    /// The same on all architectures that Millpond runs on.
    const SYS_CACHESTAT: libc::c_long = 451;
    let (range, mut counts) = ([offset, len], [0_u64; 5]);
    // SAFETY: the arrays have the layouts of `cachestat_range` and `cachestat`.
    let (result, page) = unsafe {
        let (fd, counts) = (file.as_raw_fd(), counts.as_mut_ptr());
        let result = libc::syscall(SYS_CACHESTAT, fd, range.as_ptr(), counts, 0);
        (result, libc::sysconf(libc::_SC_PAGESIZE) as u64)
    };
    result == 0 && counts[0] < (offset + len).div_ceil(page) - offset / page
}

/// Returns exactly `len` bytes at `offset` if the kernel's page cache has them. Never waits.
#[allow(
    unsafe_code,
    reason = "rustix reads with flags only into zeroed memory"
)]
pub(super) fn read_cached(file: &File, offset: u64, len: usize) -> io::Result<Vec<u8>> {
    if lacks_pages(file, offset, len as u64) {
        return Err(io::ErrorKind::WouldBlock.into());
    }
    let mut buffer = Vec::<u8>::with_capacity(len);
    let part = libc::iovec {
        iov_base: buffer.as_mut_ptr().cast(),
        iov_len: len,
    };
    let (fd, offset) = (file.as_raw_fd(), offset as libc::off_t);
    // SAFETY: the buffer has room for `len` bytes, and gets that length only if all were written.
    unsafe {
        let read = |flags| libc::preadv2(fd, &raw const part, 1, offset, flags) == len as isize;
        if !(read(libc::RWF_NOWAIT) || is_in_tmpfs(file) && read(0)) {
            return Err(io::ErrorKind::WouldBlock.into());
        }
        buffer.set_len(len);
    }
    Ok(buffer)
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
