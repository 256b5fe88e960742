//! Keeps the names that the kernel knows while their store fails, and with them whatever is mounted
//! on or below them.

use std::time::Duration;

use fuser::Errno;

use super::entry::KernelEntry;
use super::{MountState, getattr};
use crate::attr::placeholder_attr;

/// Time for which the kernel may use the earlier attributes before the store is asked again.
pub(super) const RETRY_AFTER: Duration = Duration::from_secs(1);

/// Reports whether a look-up that failed with `errno` leaves open what the path holds.
pub(super) fn is_outage(errno: Errno) -> bool {
    !matches!(errno.code(), libc::ENOENT | libc::ENOTDIR)
}

/// Counts a look-up of the inode that `name` has, and returns the answer in place of the error that
/// the thread `tid` has met. A directory keeps its attributes. For anything else the thread gets
/// the error when it needs them.
pub(super) fn known_entry(
    mount: &MountState,
    parent: u64,
    name: &str,
    (errno, tid): (Errno, u32),
) -> Option<(KernelEntry, Duration)> {
    if !is_outage(errno) {
        return None;
    }
    let mut inodes = mount.inodes.lock();
    let (ino, kind) = inodes.lookup_again(parent, name)?;
    let (generation, last) = (inodes.generation(ino), inodes.last_directory_attr(ino));
    drop(inodes);
    if let Some(attr) = last {
        return Some((KernelEntry { attr, generation }, RETRY_AFTER));
    }
    mount.failed_lookups.note(ino, tid, errno);
    // The kernel takes over the size at once, which matters only while the file is open.
    let (open, _) = getattr::open_attributes(mount, ino);
    let attr = open.unwrap_or_else(|| fuser::FileAttr {
        nlink: 1,
        ..placeholder_attr(ino, kind)
    });
    Some((KernelEntry { attr, generation }, Duration::ZERO))
}
