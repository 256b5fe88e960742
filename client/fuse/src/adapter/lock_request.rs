//! A lock request of the kernel.

use fuser::{Errno, FileHandle, INodeNo};
use millpond_proto::{Lock, LockFamily, LockKind, LockRange};

use crate::mount_state::MountState;
use crate::open_files::locked_appends::LockedBytes;

/// A request to take, release or test a lock.
#[derive(Debug, Clone, Copy)]
pub(crate) struct LockRequest {
    pub(crate) ino: INodeNo,
    pub(crate) fh: FileHandle,
    /// The kernel's number of the owner: a process for `fcntl`, an open file for `flock`.
    pub(crate) owner: u64,
    /// The first and the last byte.
    pub(crate) bytes: (u64, u64),
    /// `F_RDLCK`, `F_WRLCK` or `F_UNLCK`.
    pub(crate) kind: i32,
    /// The process that wants the lock.
    pub(crate) pid: u32,
    /// The thread that waits for the answer.
    pub(crate) tid: u32,
}

impl LockRequest {
    /// Returns the range to lock.
    pub(super) fn range(&self) -> Result<LockRange, Errno> {
        LockRange::new(self.bytes.0, self.bytes.1).ok_or(Errno::EINVAL)
    }

    /// Returns the bytes whose locks the request changes.
    pub(super) fn locked_bytes(&self) -> Result<LockedBytes, Errno> {
        Ok(LockedBytes {
            ino: self.ino.0,
            owner: self.owner,
            range: self.range()?,
        })
    }

    /// Returns the lock that is asked for, as one of `family` on `path`.
    pub(super) fn lock(
        &self,
        path: String,
        family: LockFamily,
        kind: LockKind,
    ) -> Result<Lock, Errno> {
        Ok(Lock {
            path,
            family,
            owner: self.owner,
            pid: self.pid,
            kind,
            range: self.range()?,
        })
    }

    /// Returns the kind of the lock; `None` to release it.
    pub(super) fn kind(&self) -> Result<Option<LockKind>, Errno> {
        match self.kind {
            libc::F_RDLCK => Ok(Some(LockKind::Shared)),
            libc::F_WRLCK => Ok(Some(LockKind::Exclusive)),
            libc::F_UNLCK => Ok(None),
            _ => Err(Errno::EINVAL),
        }
    }
}

/// Reports whether a lock that was taken through the handle is lost. Others may hold it by now, so
/// nothing may be written through the handle.
pub(super) fn is_lost(mount: &MountState, ino: INodeNo, fh: FileHandle) -> bool {
    let locks = mount.open.locks.as_ref();
    mount.open.kept_locks.is_lost(ino.0, fh.0)
        || locks.is_some_and(|locks| locks.is_lost(ino.0, fh.0))
}
