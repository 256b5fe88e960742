//! Resolves the inode of a request to a control file, an object, or a file of a formatted volume.
//!
//! Objects are reached by their paths. A volume's file must not be, because another host may have
//! given its path to another file. So handlers match on the answer. They enter
//! [`objects`](super::objects) with an [`ObjectIno`], which only this module makes.
//!
//! While the namespace has no volume, no answer locks the inode table or allocates. A call that
//! needs only its handle, such as `read`, asks no more than [`is_control`].

use fuser::INodeNo;
use millpond_client::FileRef;

use super::MountState;
use super::volume::child_path;
use crate::control;

pub(super) use crate::control::is_control;

/// The kind of an inode, with the handle by which calls reach it.
#[derive(Debug)]
pub(super) enum Resolved {
    /// The directory `.millpond`, or something in it.
    Control,
    /// A file or directory that is known by its path.
    Object(ObjectIno),
    /// A file or directory of a formatted volume.
    Volume(FileRef),
}

/// The kind of an inode outside the control directory, with its handle.
#[derive(Debug, Clone)]
pub(super) enum Stored {
    Object(ObjectIno),
    Volume(FileRef),
}

/// The number of an inode that may be reached by its path. The table may not know the inode.
#[derive(Debug, Clone, Copy)]
pub(super) struct ObjectIno(u64);

impl Resolved {
    /// Returns `None` for a control file.
    pub(super) fn into_stored(self) -> Option<Stored> {
        match self {
            Self::Control => None,
            Self::Object(object) => Some(Stored::Object(object)),
            Self::Volume(file) => Some(Stored::Volume(file)),
        }
    }
}

impl ObjectIno {
    pub(super) const fn get(self) -> u64 {
        self.0
    }
}

/// Resolves `ino` for a call on the file or directory itself.
pub(super) fn inode(mount: &MountState, ino: INodeNo) -> Resolved {
    if is_control(ino) {
        return Resolved::Control;
    }
    match stored(mount, ino.0) {
        Stored::Object(object) => Resolved::Object(object),
        Stored::Volume(file) => Resolved::Volume(file),
    }
}

/// Like [`inode`], for an inode that is known to be no control file, as that of an open file is.
pub(super) fn stored(mount: &MountState, ino: u64) -> Stored {
    volume_file(mount, ino).map_or(Stored::Object(ObjectIno(ino)), Stored::Volume)
}

/// Resolves the directory `ino` for a call on its entries. The root of a volume is an object for
/// [`inode`], but belongs to the volume here.
pub(super) fn directory(mount: &MountState, ino: INodeNo) -> Resolved {
    if is_control(ino) {
        return Resolved::Control;
    }
    volume_directory(mount, ino.0).map_or(Resolved::Object(ObjectIno(ino.0)), Resolved::Volume)
}

/// Resolves the directory `parent` for a call on its entry `name`. A name that exists because of a
/// mount is an object, also in a directory of a volume.
pub(super) fn parent_of(mount: &MountState, parent: INodeNo, name: &str) -> Resolved {
    if control::is_control_name(parent.0, name) {
        return Resolved::Control;
    }
    match directory(mount, parent) {
        Resolved::Volume(dir) if !mount.fs.is_volume_entry(&child_path(&dir, name)) => {
            Resolved::Object(ObjectIno(parent.0))
        }
        resolved => resolved,
    }
}

/// Returns the file `ino`, if it is bound to an inode of a volume.
pub(super) fn volume_file(mount: &MountState, ino: u64) -> Option<FileRef> {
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
/// is known by its path. Records the first use of a volume.
fn volume_directory(mount: &MountState, ino: u64) -> Option<FileRef> {
    // Inodes that the kernel opens by itself are bound to versions. Such a mount is read-only.
    if mount.kernel_opens || !mount.fs.has_volumes() {
        return None;
    }
    let (path, is_numbered) = {
        let inodes = mount.inodes.lock();
        (inodes.path(ino)?, inodes.is_numbered(ino))
    };
    mount.fs.volume_at(&path)?;
    if mount.volumes.note_use() && !mount.lock_policy.gets_requests() {
        tracing::warn!(
            path,
            "this volume was added after the mount was made, so its locks hold on this host only; \
             mount again for locks between hosts"
        );
    }
    let inode = mount.volumes.numbers.id(ino).filter(|_| is_numbered);
    Some(mount.fs.file_ref(path, inode))
}
