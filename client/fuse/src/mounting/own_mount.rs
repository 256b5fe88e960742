//! The mount that this process made, distinguished from any other at the same directory.
//!
//! The path does not identify it: somebody may have unmounted the directory and mounted something
//! else there, and the kernel reuses the device number of a file system that is gone. The FUSE
//! connection does identify it. While the connection lives, so does its file system, and no other
//! has that device number.

use std::fs::File;
use std::io;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd};
use std::path::{Path, PathBuf};

use nix::errno::Errno;
use nix::mount::{MntFlags, umount2};
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use rustix::fs::{AtFlags, Mode, OFlags, StatxFlags};

use crate::linux::mountinfo;
use crate::mounting::unmount::{Force, UnmountError, detach_with_helper};

/// A mount of this process and its FUSE connection.
#[derive(Debug)]
pub(crate) struct OwnMount {
    dir: PathBuf,
    device: (u32, u32),
    connection: OwnedFd,
}

impl OwnMount {
    /// Records what `session` has just mounted at `dir`. Returns `None` if it is not there any
    /// more.
    ///
    /// # Errors
    /// The errors of reading the list of mounts, and of one more file descriptor.
    pub(crate) fn new(dir: &Path, session: &impl AsFd) -> io::Result<Option<Self>> {
        // A copy, because the session moves to a thread of its own and takes its descriptor along.
        let connection = session.as_fd().try_clone_to_owned()?;
        let entry = mountinfo::mount_at(dir)?;
        Ok(entry.map(|entry| Self {
            dir: dir.to_owned(),
            device: entry.device,
            connection,
        }))
    }

    /// Records the mount that an earlier process has made at `dir`, with the number `device`.
    pub(crate) const fn inherited(dir: PathBuf, device: (u32, u32), connection: OwnedFd) -> Self {
        Self {
            dir,
            device,
            connection,
        }
    }

    /// Returns the major and minor device number of the mount.
    pub(crate) const fn device(&self) -> (u32, u32) {
        self.device
    }

    /// Reports whether the file system still exists, also if it is detached.
    pub(crate) fn is_alive(&self) -> bool {
        is_connected(self.connection.as_fd())
    }

    /// Detaches the mount from its directory. Programs that use it continue until they are done.
    /// Returns false, and changes nothing, if the mount is not at its directory any more.
    ///
    /// # Errors
    /// [`UnmountError::Denied`] and [`UnmountError::Failed`].
    pub(crate) fn detach(&self) -> Result<bool, UnmountError> {
        let failed = |source: io::Error| UnmountError::Failed {
            dir: self.dir.clone(),
            source,
        };
        // Checked first, because opening the directory of a mount that is gone could trigger an
        // automount.
        if !self.is_alive() {
            return Ok(false);
        }
        // From here on the descriptor refers to the same mount, whatever is mounted over it.
        let Some(root) = open_root(&self.dir).map_err(failed)? else {
            return Ok(false);
        };
        // The order matters: the device number identifies the mount only if the connection is still
        // alive after the number was read.
        if device_of(&root).map_err(failed)? != self.device || !self.is_alive() {
            return Ok(false);
        }
        let path = PathBuf::from(format!("/proc/self/fd/{}", root.as_raw_fd()));
        match umount2(&path, MntFlags::MNT_DETACH) {
            Ok(()) => Ok(true),
            Err(Errno::EPERM) => {
                drop(root);
                detach_with_helper(&self.dir, Force::Lazy).map(|()| true)
            }
            // Somebody else has unmounted it meanwhile.
            Err(Errno::EINVAL) => Ok(false),
            Err(errno) => Err(failed(errno.into())),
        }
    }
}

/// Reports whether the file system of the FUSE `connection` still exists.
pub(crate) fn is_connected(connection: BorrowedFd<'_>) -> bool {
    let mut connection = [PollFd::new(connection, PollFlags::empty())];
    // The kernel reports an error exactly when the connection has ended (fs/fuse/dev.c,
    // fuse_dev_poll).
    !matches!(poll(&mut connection, PollTimeout::ZERO), Ok(1))
}

/// Opens the root of the mount at `dir` without sending it a request. Returns `None` if there is no
/// such path.
fn open_root(dir: &Path) -> io::Result<Option<File>> {
    // Not O_DIRECTORY: that would trigger an automount.
    let flags = OFlags::PATH | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    match rustix::fs::open(dir, flags, Mode::empty()) {
        Ok(root) => Ok(Some(root.into())),
        Err(rustix::io::Errno::NOENT | rustix::io::Errno::NOTDIR) => Ok(None),
        Err(errno) => Err(errno.into()),
    }
}

/// Returns the device number of an open file, without a request to its file system, which may hang.
fn device_of(file: &File) -> io::Result<(u32, u32)> {
    let flags = AtFlags::EMPTY_PATH | AtFlags::STATX_DONT_SYNC;
    let found = rustix::fs::statx(file, "", flags, StatxFlags::empty())?;
    Ok((found.stx_dev_major, found.stx_dev_minor))
}
