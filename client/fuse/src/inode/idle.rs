//! The memory that the inodes take, and the ones that the kernel could do without.

use std::sync::Arc;

use fuser::FileType;
use tokio::sync::Notify;

use super::{InodeTable, ROOT};

/// Inodes without children or known open handles.
#[derive(Debug, Default)]
pub(crate) struct IdleInodes {
    /// The ones that were only listed or looked up.
    pub(crate) unread: Vec<u64>,
    /// The ones whose pages the kernel may have, and would drop with them.
    pub(crate) read: Vec<u64>,
}

impl InodeTable {
    /// Returns an estimate of the memory that the table takes.
    pub(crate) fn bytes(&self) -> u64 {
        self.inodes.bytes() as u64
    }

    /// Returns the signal for noticeable changes of the table's size.
    pub(crate) fn resized(&self) -> Arc<Notify> {
        Arc::clone(&self.inodes.resized)
    }

    /// Returns the inodes that seem unused. Only the kernel knows for sure.
    pub(crate) fn idle(&self) -> IdleInodes {
        let mut idle = IdleInodes::default();
        for (&ino, inode) in self.inodes.iter() {
            let is_open = inode.opens.as_ref().is_some_and(|opens| !opens.is_closed());
            if ino == ROOT || inode.children > 0 || is_open {
                continue;
            }
            match inode.was_read || inode.opens.is_some() {
                true => idle.read.push(ino),
                false => idle.unread.push(ino),
            }
        }
        idle
    }

    /// Returns the parent and name of `ino`, unless dropping the name by force is likely to take away
    /// a working directory or a mount point.
    pub(crate) fn droppable_name(&self, ino: u64) -> Option<(u64, Box<str>)> {
        let inode = self.inodes.get(&ino)?;
        let stays = inode.kind == FileType::Directory || inode.is_early || inode.detached;
        (!stays).then(|| (inode.parent, inode.name.clone()))
    }
}
