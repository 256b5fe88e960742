//! A lock request of the kernel, and the file that it concerns.

use std::sync::Arc;

use fuser::{Errno, FileHandle, INodeNo};
use millpond_client::{ClientError, LockError};
use millpond_proto::{Lock, LockFamily, LockKind, LockRange};

use super::hard_links;
use crate::errno::errno_of_lock;
use crate::mount_state::MountState;
use crate::open_files::FuseFile;
use crate::open_files::locks::FileLocks;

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

/// Returns the locks of this mount and the open file. Fails if the owner has lost its locks on the
/// file.
pub(super) fn locked_file(
    mount: &MountState,
    wanted: LockRequest,
) -> Result<(&FileLocks, Arc<FuseFile>), Errno> {
    let locks = mount.open.locks.as_ref().ok_or(Errno::ENOSYS)?;
    let open = mount.file(wanted.fh)?;
    let holder = locks.holder(wanted.ino.0, wanted.owner);
    if holder.is_some_and(|holder| locks.lease_ended(&holder)) {
        return Err(errno_of_lock(&LockError::Lost));
    }
    Ok((locks, open))
}

/// Returns the path by which the file is locked. A removed file gets a name that is unique to this
/// mount, because nobody else can open it.
pub(super) fn lock_path(mount: &MountState, locks: &FileLocks, ino: INodeNo) -> String {
    let path = locks.locked_path(ino.0).or_else(|| {
        let inodes = mount.inodes.lock();
        let is_removed = inodes
            .draft(ino.0)
            .is_some_and(|draft| draft.path().is_none());
        inodes.path(ino.0).filter(|_| !is_removed)
    });
    path.unwrap_or_else(|| format!("#{}.{:x}", ino.0, mount.open.unnamed_lock_id))
}

/// Uploads what was written through the file, and merges it with what other lock holders wrote.
pub(super) async fn share_written(
    mount: &Arc<MountState>,
    open: &FuseFile,
) -> Result<(), ClientError> {
    let Some(draft) = open.draft() else {
        return Ok(());
    };
    let is_sent = draft.is_changed();
    let others = draft.share().await?;
    if is_sent {
        hard_links::link_again(mount, open.ino).await;
    }
    // The kernel's pages lack what others wrote.
    open.group
        .set_pages_version(draft.version().filter(|_| !others));
    Ok(())
}
