//! The directory entry that a request makes, removes or renames.

use std::ffi::OsStr;

use fuser::{Errno, INodeNo};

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
}

impl TargetEntry {
    /// Finds the path of `name` in the directory `parent`. Refuses names that cannot be changed.
    pub(super) fn new(mount: &MountState, parent: INodeNo, name: &OsStr) -> Result<Self, Errno> {
        // Millpond serves no names that are not UTF-8.
        let name = name.to_str().ok_or(Errno::EILSEQ)?;
        if control::is_control_name(parent.0, name) || control::is_control(parent) {
            return Err(Errno::EPERM);
        }
        let path = mount.inodes.lock().current_child_path(parent.0, name);
        Ok(Self {
            parent: parent.0,
            name: name.to_owned(),
            // The directory itself was removed.
            path: path.ok_or(Errno::ENOENT)?,
        })
    }

    /// Finds the path again in a volume, since a directory above may have been renamed.
    pub(super) fn renewed(mut self, mount: &MountState) -> Self {
        if mount.is_volume
            && let Some(path) = mount.inodes.lock().child_path(self.parent, &self.name)
        {
            self.path = path;
        }
        self
    }

    /// Returns the inode number of the entry, or the one that it would get.
    pub(super) fn ino(&self, mount: &MountState) -> u64 {
        mount.inodes.lock().peek(self.parent, &self.name)
    }
}
