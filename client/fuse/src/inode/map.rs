//! The inodes by number, with a list of those that have changed.

use std::collections::HashMap;
use std::collections::hash_map::Entry;

use millpond_client::RecordId;

use super::Inode;
use super::hashing::InodeHashing;

/// The inodes by number. Every access that may change one is noted, so that none goes unsaved.
#[derive(Debug, Default)]
pub(super) struct InodeMap {
    inodes: HashMap<u64, Inode, InodeHashing>,
    /// `None` if inodes are not saved.
    changes: Option<InodeChanges>,
}

/// The changes since the inodes were last saved.
#[derive(Debug, Default)]
struct InodeChanges {
    changed: Vec<u64>,
    /// The records of removed inodes.
    removed: Vec<RecordId>,
}

impl InodeMap {
    /// Notes changes from now on.
    pub(super) fn note_changes(&mut self) {
        self.changes.get_or_insert_default();
    }

    pub(super) fn get(&self, ino: &u64) -> Option<&Inode> {
        self.inodes.get(ino)
    }

    pub(super) fn get_mut(&mut self, ino: &u64) -> Option<&mut Inode> {
        let inode = self.inodes.get_mut(ino)?;
        if let Some(changes) = &mut self.changes
            && !std::mem::replace(&mut inode.is_unsaved, true)
        {
            changes.changed.push(*ino);
        }
        Some(inode)
    }

    /// Returns an inode for a change of something that is not saved, or is saved already.
    pub(super) fn get_mut_unnoted(&mut self, ino: u64) -> Option<&mut Inode> {
        self.inodes.get_mut(&ino)
    }

    /// Notes a change of something that is saved with the inode, but kept beside it.
    pub(super) fn mark_unsaved(&mut self, ino: u64) {
        self.get_mut(&ino);
    }

    pub(super) fn contains_key(&self, ino: &u64) -> bool {
        self.inodes.contains_key(ino)
    }

    /// Adds an inode. It counts as changed unless it has a record.
    pub(super) fn insert(&mut self, ino: u64, mut inode: Inode) {
        if let Some(changes) = &mut self.changes
            && inode.record.is_none()
        {
            inode.is_unsaved = true;
            changes.changed.push(ino);
        }
        self.inodes.insert(ino, inode);
    }

    /// Removes an inode that has neither look-ups nor children, and returns it.
    pub(super) fn remove_unused(&mut self, ino: u64) -> Option<Inode> {
        let Entry::Occupied(entry) = self.inodes.entry(ino) else {
            return None;
        };
        if entry.get().lookups > 0 || entry.get().children > 0 {
            return None;
        }
        let inode = entry.remove();
        if let Some(changes) = &mut self.changes {
            changes.removed.extend(inode.record);
        }
        Some(inode)
    }

    pub(super) fn len(&self) -> usize {
        self.inodes.len()
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (&u64, &Inode)> {
        self.inodes.iter()
    }

    /// Reports whether anything has to be saved.
    pub(super) fn has_changes(&self) -> bool {
        let any = |it: &InodeChanges| !it.changed.is_empty() || !it.removed.is_empty();
        self.changes.as_ref().is_some_and(any)
    }

    /// Returns the record of a removed inode, once.
    pub(super) fn pop_removed(&mut self) -> Option<RecordId> {
        self.changes.as_mut()?.removed.pop()
    }

    /// Returns a changed inode, once.
    pub(super) fn pop_changed(&mut self) -> Option<(u64, &mut Inode)> {
        let changed = &mut self.changes.as_mut()?.changed;
        // It may have been removed since.
        let ino = std::iter::from_fn(|| changed.pop()).find(|ino| self.inodes.contains_key(ino))?;
        let inode = self.inodes.get_mut(&ino)?;
        inode.is_unsaved = false;
        Some((ino, inode))
    }
}
