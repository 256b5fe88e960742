//! A name in an open directory, as the target of a change.

use std::fs::File;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};

use millpond_disk::LockableFile;
use rustix::fs::{AtFlags, FileType, Mode, OFlags, Stat};
use rustix::io::Errno;

use crate::error::{UfsError, UfsOp};
use crate::local::failure::{change_failure, failure};
use crate::local::root::Root;

/// A path whose parent directory is open. Changes through it cannot leave the root, even if the
/// tree changes at the same time.
#[derive(Debug)]
pub(super) struct NameInDir {
    dir: OwnedFd,
    name: String,
    op: UfsOp,
    uri: String,
}

impl NameInDir {
    /// Opens the parent directory of `path`, which is not the root.
    pub(super) fn open_parent(root: &Root, op: UfsOp, path: &str) -> Result<Self, UfsError> {
        let (parent, name) = path.rsplit_once('/').unwrap_or(("", path));
        Ok(Self {
            dir: root.open_below(op, parent, OFlags::PATH | OFlags::DIRECTORY)?,
            name: name.to_owned(),
            op,
            uri: root.uri_of(path),
        })
    }

    pub(super) fn dir(&self) -> BorrowedFd<'_> {
        self.dir.as_fd()
    }

    pub(super) fn name(&self) -> &str {
        &self.name
    }

    pub(super) fn uri(&self) -> &str {
        &self.uri
    }

    /// Returns the inode data of the entry; of a link, its own. Returns `None` if there is no
    /// entry.
    pub(super) fn stat(&self) -> Result<Option<Stat>, UfsError> {
        match rustix::fs::statat(&self.dir, self.name.as_str(), AtFlags::SYMLINK_NOFOLLOW) {
            Ok(stat) => Ok(Some(stat)),
            Err(Errno::NOENT) => Ok(None),
            Err(errno) => Err(self.fail(errno)),
        }
    }

    /// Returns the inode data of the entry, or an error if there is none.
    pub(super) fn stat_existing(&self) -> Result<Stat, UfsError> {
        self.stat()?.ok_or_else(|| self.fail(Errno::NOENT))
    }

    /// Opens the entry; a link itself.
    pub(super) fn open(&self, flags: OFlags) -> Result<OwnedFd, UfsError> {
        let flags = flags | OFlags::NOFOLLOW | OFlags::CLOEXEC;
        rustix::fs::openat(&self.dir, self.name.as_str(), flags, Mode::empty())
            .map_err(|errno| failure(errno, self.op, self.uri.clone()))
    }

    /// Makes the names in the directory survive a power failure. A directory that this process may
    /// not read is skipped.
    pub(super) fn sync(&self, root: &Root) -> Result<(), UfsError> {
        let flush = || match self.open_dir().and_then(rustix::fs::fsync) {
            // Some file systems cannot flush directories, and have no need to.
            Err(Errno::ACCESS | Errno::INVAL | Errno::ROFS | Errno::BADF) => Ok(()),
            flushed => flushed,
        };
        let dir = rustix::fs::fstat(&self.dir);
        dir.and_then(|dir| root.flushes.join((dir.st_dev, dir.st_ino), flush))
            .map_err(|errno| self.fail(errno))
    }

    /// Does the same as [`sync`](Self::sync), if each change in `root` has to be durable.
    pub(super) fn sync_if_durable(&self, root: &Root) -> Result<(), UfsError> {
        match root.is_durable() {
            true => self.sync(root),
            false => Ok(()),
        }
    }

    /// Locks the directory against renames by other Millpond processes, until the returned
    /// value is dropped. Returns `None` if it cannot be locked.
    pub(super) fn lock(&self) -> Option<LockableFile> {
        // Some network file systems have no locks, and a directory may be writable but not
        // readable. Files must be written there too.
        let dir = LockableFile::from(File::from(self.open_dir().ok()?));
        dir.lock().ok()?;
        Some(dir)
    }

    /// Returns the error for `errno` of a change.
    pub(super) fn fail(&self, errno: Errno) -> UfsError {
        change_failure(errno, self.op, self.uri.clone())
    }

    /// Opens the directory for reading.
    // Flushing and locking do not work on a descriptor with O_PATH.
    fn open_dir(&self) -> Result<OwnedFd, Errno> {
        let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::CLOEXEC;
        rustix::fs::openat(&self.dir, ".", flags, Mode::empty())
    }
}

/// Reports whether `stat` belongs to a directory.
pub(super) fn is_directory(stat: &Stat) -> bool {
    FileType::from_raw_mode(stat.st_mode) == FileType::Directory
}

/// Returns a path to the open file `fd`, for system calls that take no descriptor. A link is not
/// followed.
pub(super) fn proc_path(fd: BorrowedFd<'_>) -> String {
    use std::os::fd::AsRawFd;
    format!("/proc/self/fd/{}", fd.as_raw_fd())
}
