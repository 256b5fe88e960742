//! Requests on formatted volumes. The kernel's inodes are the volume's, so each call goes by inode,
//! or by a directory and a name. No other module decides anything by that.
//!
//! | module | holds |
//! |---|---|
//! | `attributes` | `getattr` and `setattr`, and what the kernel may cache |
//! | `lookup` | look-ups |
//! | `names` | making, removing and renaming entries |
//! | `open` | `open` and `create` |
//! | `stale_names` | names that the kernel trusts although another host has changed them |
//! | `versions` | moves open files to the versions that other hosts make |

mod attributes;
mod lookup;
mod names;
mod open;
mod stale_names;
mod versions;

use millpond_client::FileRef;

use crate::mount_state::MountState;

pub(super) use attributes::{entry_validity, get_attributes, set_attributes};
pub(super) use lookup::{look_up_inode, lookup};
pub(super) use names::{link, make, remove, rename};
pub(super) use open::{create, open};
pub(crate) use versions::follow_open_files;
pub(super) use versions::{catch_up, catch_up_all, show_version};

/// Returns the file `ino`, if it is bound to an inode of a volume.
pub(super) fn file_of(mount: &MountState, ino: u64) -> Option<FileRef> {
    if !mount.volumes.is_used() {
        return None;
    }
    let path = {
        let inodes = mount.inodes.lock();
        inodes.is_numbered(ino).then(|| inodes.path(ino))??
    };
    Some(
        mount
            .fs
            .file_ref(path, Some(mount.volumes.numbers.id(ino)?)),
    )
}

/// Returns the directory `ino`, if its entries are in a volume. The root of a volume or of the mount
/// is known by its path.
pub(super) fn directory(mount: &MountState, ino: u64) -> Option<FileRef> {
    // Inodes that the kernel opens by itself are bound to versions. Such a mount is read-only.
    if mount.kernel_opens || !mount.fs.has_volumes() {
        return None;
    }
    let (path, is_numbered) = {
        let inodes = mount.inodes.lock();
        (inodes.path(ino)?, inodes.is_numbered(ino))
    };
    mount.fs.volume_at(&path)?;
    if mount.volumes.note_use() && !mount.open.gets_locks {
        tracing::warn!(
            path,
            "this volume was added after the mount was made, so its locks hold on this host only; \
             mount again for locks between hosts"
        );
    }
    let inode = mount.volumes.numbers.id(ino).filter(|_| is_numbered);
    Some(mount.fs.file_ref(path, inode))
}

/// Returns the directory `parent`, if `name` in it is an entry of a volume.
pub(super) fn parent_of(mount: &MountState, parent: u64, name: &str) -> Option<FileRef> {
    directory(mount, parent).filter(|dir| mount.fs.is_volume_entry(&child_path(dir, name)))
}

fn child_path(dir: &FileRef, name: &str) -> String {
    format!("{}/{name}", dir.path().trim_end_matches('/'))
}

/// Reports whether other hosts announce their changes to this one.
fn is_in_cluster(mount: &MountState) -> bool {
    !mount.fs.config().coordinators.is_empty()
}
