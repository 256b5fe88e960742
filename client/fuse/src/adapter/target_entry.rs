//! The directory entry that a request makes, removes or renames.

use std::ffi::OsStr;

use fuser::{Errno, INodeNo};

use super::MountState;
use super::resolve::{self, Stored};

/// A name that a request makes, removes or renames.
#[derive(Debug, Clone)]
pub(super) struct TargetEntry {
    /// Inode number of the directory.
    pub(super) parent: u64,
    pub(super) name: String,
    /// Path in the namespace. In a volume it only names the entry for caches.
    pub(super) path: String,
    /// The directory, as the owner of this entry.
    pub(super) dir: Stored,
}

impl TargetEntry {
    /// Finds the path of `name` in the directory `parent`. Refuses names that cannot be changed.
    pub(super) fn new(mount: &MountState, parent: INodeNo, name: &OsStr) -> Result<Self, Errno> {
        // Millpond serves no names that are not UTF-8.
        let name = name.to_str().ok_or(Errno::EILSEQ)?;
        let dir = resolve::parent_of(mount, parent, name).into_stored();
        let dir = dir.ok_or(Errno::EPERM)?;
        let inodes = mount.inodes.lock();
        let path = match &dir {
            // A directory that is known by its inode needs no name.
            Stored::Volume(_) if inodes.is_numbered(parent.0) => inodes.child_path(parent.0, name),
            Stored::Object(_) | Stored::Volume(_) => inodes.current_child_path(parent.0, name),
        };
        Ok(Self {
            dir,
            parent: parent.0,
            name: name.to_owned(),
            // The directory itself was removed.
            path: path.ok_or(Errno::ENOENT)?,
        })
    }

    /// Returns the directory and the name, as the inode table takes them.
    pub(super) fn place(&self) -> (u64, &str) {
        (self.parent, &self.name)
    }

    /// Returns the inode number of the entry, or the one that it would get.
    pub(super) fn ino(&self, mount: &MountState) -> u64 {
        mount.inodes.lock().peek(self.parent, &self.name)
    }
}
