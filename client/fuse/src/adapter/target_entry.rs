//! The directory entry that a request makes, removes or renames.

use std::ffi::OsStr;

use fuser::{Errno, INodeNo};
use millpond_client::FileRef;

use super::volume;
use crate::control;
use crate::mount_state::MountState;

/// A name that a request makes, removes or renames.
#[derive(Debug, Clone)]
pub(super) struct TargetEntry {
    /// Inode number of the directory.
    pub(super) parent: u64,
    pub(super) name: String,
    /// Path in the namespace.
    pub(super) path: String,
    /// The directory, if the entry is in a volume.
    pub(super) dir: Option<FileRef>,
}

impl TargetEntry {
    /// Finds the path of `name` in the directory `parent`. Refuses names that cannot be changed.
    pub(super) fn new(mount: &MountState, parent: INodeNo, name: &OsStr) -> Result<Self, Errno> {
        // Millpond serves no names that are not UTF-8.
        let name = name.to_str().ok_or(Errno::EILSEQ)?;
        if control::is_control_name(parent.0, name) || control::is_control(parent) {
            return Err(Errno::EPERM);
        }
        let dir = volume::parent_of(mount, parent.0, name);
        let inodes = mount.inodes.lock();
        // A directory of a volume needs no name.
        let path = match dir.is_some() && inodes.is_numbered(parent.0) {
            true => inodes.child_path(parent.0, name),
            false => inodes.current_child_path(parent.0, name),
        };
        Ok(Self {
            dir,
            parent: parent.0,
            name: name.to_owned(),
            // The directory itself was removed.
            path: path.ok_or(Errno::ENOENT)?,
        })
    }

    /// Returns the inode number of the entry, or the one that it would get.
    pub(super) fn ino(&self, mount: &MountState) -> u64 {
        mount.inodes.lock().peek(self.parent, &self.name)
    }
}
