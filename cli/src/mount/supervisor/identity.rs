//! Tells a mount from later ones at the same directory.
//!
//! Nothing here sends a request to the mount. If its process died, the supervisor would wait for
//! an answer that only the next process can give.

use std::path::Path;

use millpond_fuse::mountinfo::{self, MountEntry};
use rustix::fs::{AtFlags, CWD, StatxFlags, statx};

/// The marks of one mount. The kernel gives the device number of a mount that is gone to the next
/// one. So before Linux 6.8, a later mount of the same source can have the same marks.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct MountIdentity {
    entry: MountEntry,
    /// A number that the kernel never uses again. `None` before Linux 6.8.
    unique_id: Option<u64>,
}

impl MountIdentity {
    /// Returns the identity of the mount with the number `device`; `None` if it is at no directory,
    /// or below another mount.
    pub(super) fn of_device(device: (u32, u32)) -> Option<Self> {
        let mounts = mountinfo::mounts().ok()?;
        let entry = mounts.iter().find(|entry| entry.device == device)?;
        Self::at(&entry.mount_point).filter(|found| found.entry == *entry)
    }

    /// Returns the identity of the mount at `mount_point`, an absolute path without symbolic links.
    pub(super) fn at(mount_point: &Path) -> Option<Self> {
        let entry = mountinfo::mount_at(mount_point).ok()??;
        let unique_id = unique_id(mount_point);
        Some(Self { entry, unique_id })
    }

    /// Returns the name of the mounted store or cluster.
    pub(super) fn source(&self) -> &str {
        &self.entry.source
    }
}

/// Asks the kernel for the ID of the mount at `mount_point`.
fn unique_id(mount_point: &Path) -> Option<u64> {
    let flags = AtFlags::STATX_DONT_SYNC | AtFlags::NO_AUTOMOUNT;
    let wanted = StatxFlags::from_bits_retain(libc::STATX_MNT_ID_UNIQUE);
    let found = statx(CWD, mount_point, flags, wanted).ok()?;
    (found.stx_mask & wanted.bits() != 0).then_some(found.stx_mnt_id)
}
