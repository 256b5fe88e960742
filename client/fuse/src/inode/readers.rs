//! Queries about open files, for changes of their names and attributes.

use super::{InodeTable, ROOT};

impl InodeTable {
    /// Reports whether `ino` is open and all its handles read a version of the store, not a draft.
    pub(crate) fn reads_stored_version(&self, ino: u64) -> bool {
        let opens = self.inodes.get(&ino).and_then(|inode| inode.opens.as_ref());
        opens.is_some_and(|opens| !opens.is_closed() && opens.group().draft().is_none())
    }

    /// Reports whether several handles are open on `ino`.
    pub(crate) fn has_several_handles(&self, ino: u64) -> bool {
        let opens = self.inodes.get(&ino).and_then(|inode| inode.opens.as_ref());
        opens.is_some_and(|opens| opens.is_shared())
    }

    /// Reports whether the kernel knows anything in the directory `ino`.
    pub(crate) fn has_known_children(&self, ino: u64) -> bool {
        self.inodes
            .get(&ino)
            .is_some_and(|inode| inode.children > 0)
    }

    /// Reports whether `ino` lies in the directory `dir`, at any depth.
    pub(crate) fn is_below(&self, ino: u64, dir: u64) -> bool {
        let mut at = ino;
        while at != ROOT {
            match self.inodes.get(&at) {
                Some(inode) if inode.parent == dir => return true,
                Some(inode) => at = inode.parent,
                None => return false,
            }
        }
        false
    }
}
