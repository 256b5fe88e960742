//! Inodes with the numbers of a formatted volume. All names of a file lead to one inode.

use fuser::FileType;
use millpond_client::Attr;

use super::{FreeIno, Inode, InodeBinding, InodeLookup, InodeTable, derive_ino};
use crate::attr::file_type;

/// The bit of the numbers that are derived from names. No volume counts that far.
const STAND_IN: u64 = 1 << 62;

/// Derives the number for a name whose own inode is known under another name. It stands in for
/// that one until the next look-up.
pub(super) fn derive_stand_in(parent: u64, name: &str, attempt: u32) -> u64 {
    derive_ino(parent, name, attempt) | STAND_IN
}

impl InodeTable {
    /// Reports whether `ino` is the number of an inode in the mounted volume.
    pub(crate) fn is_numbered(&self, ino: u64) -> bool {
        self.binding == InodeBinding::Number && ino < STAND_IN
    }

    /// Attaches the inode `ino` to a name if both are unknown, and reports whether the name leads to
    /// it now. A look-up of the name has to follow.
    pub(crate) fn claim(&mut self, parent: u64, name: &str, kind: FileType, ino: u64) -> bool {
        match self.find(parent, name) {
            Ok(found) => found == ino,
            Err(_) if self.inodes.contains_key(&ino) || !self.inodes.contains_key(&parent) => false,
            Err(_) => self.insert(parent, name, kind, FreeIno { ino, attempt: 1 }) == ino,
        }
    }

    /// Like [`claim`](Self::claim), and corrects what the table knows of the name and the inode.
    /// So `attr` must not be older than any change of the table.
    pub(crate) fn bind(&mut self, parent: u64, name: &str, attr: &Attr) {
        let Some(ino) = attr.inode().filter(|ino| self.is_numbered(*ino)) else {
            return;
        };
        if self.find(parent, name).is_ok_and(|found| found != ino) {
            self.unlink(parent, name);
        }
        // A directory that another client has moved may still be above its new parent here.
        if self.claim(parent, name, file_type(attr.kind), ino)
            || ino == parent
            || self.is_below(parent, ino)
        {
            return;
        }
        let is_attached = self.inodes.get(&ino).is_some_and(|inode| !inode.detached);
        if is_attached && !attr.is_dir() && attr.nlink > Some(1) {
            return self.link(ino, parent, name);
        }
        let Some(dir) = self.inodes.get_mut(&parent) else {
            return;
        };
        dir.children += 1;
        self.detach(ino);
        if let Some(inode) = self.inodes.get_mut(&ino) {
            (inode.name, inode.detached) = (name.into(), false);
            let left = std::mem::replace(&mut inode.parent, parent);
            self.displaced.insert((parent, name.into()), ino);
            self.remove_child(left);
        }
    }

    /// Counts a look-up of the known inode `ino` with attributes of an unknown version.
    pub(crate) fn lookup_number(&mut self, ino: u64) -> Option<InodeLookup> {
        let inode = self.inodes.get_mut(&ino)?;
        inode.lookups += 1;
        inode.attr_version = None;
        Some(InodeLookup {
            ino,
            pinned_attr: inode.pinned_attr(ino),
            version_conflict: false,
        })
    }

    /// Makes the next name of `ino` the one that its path has, if it has several.
    pub(crate) fn use_next_name(&mut self, ino: u64) {
        if let (Some(inode), Some(names)) =
            (self.inodes.get_mut(&ino), self.extra_names.get_mut(&ino))
        {
            names.push((inode.parent, std::mem::take(&mut inode.name)));
            (inode.parent, inode.name) = names.remove(0);
        }
    }

    /// Frees the name of `ino` for the inode of another version. In a volume all have one inode.
    pub(crate) fn detach_version(&mut self, ino: u64) {
        if !self.is_numbered(ino) {
            self.detach(ino);
        }
    }
}

impl Inode {
    /// Reports whether the file cannot be found any more. In a volume that needs no name.
    pub(super) fn is_replaced(&self, binding: InodeBinding) -> bool {
        self.detached && binding != InodeBinding::Number
    }
}
