//! The inodes by number, with a list of those that have changed.

use std::collections::HashMap;
use std::collections::hash_map::Entry;
use std::sync::Arc;

use millpond_client::RecordId;
use tokio::sync::Notify;

use super::hashing::InodeHashing;
use super::{HandleGroup, Inode, InodeOpens};

/// A change of the size is reported at every multiple of this many inodes.
const SIZE_STEP: usize = 1024;

/// A change of the size is also reported after this many accesses, since opens and reads add to an inode.
const ACCESS_STEP: usize = 8 * SIZE_STEP;

/// Number of inodes from which the memory for all opens and reads is estimated.
const SAMPLE_LEN: usize = 128;

/// Bytes that an inode takes in the hash table and in the allocator.
const INODE_OVERHEAD: usize = 160;

/// Bytes that each part of an inode takes in the allocator, and for the small values that it points to.
const PART_OVERHEAD: usize = 96;

/// Bytes of an inode in the shared records, without its name.
const RECORD_BYTES: usize = 128;

/// The longest usual name. It bounds the error that renames leave in the total length.
const MAX_NAME: usize = 255;

/// The inodes by number. Every access that may change one is noted, so that none goes unsaved.
#[derive(Debug, Default)]
pub(super) struct InodeMap {
    // Boxed, because a hash table has up to three times its entries while it grows, and never shrinks.
    inodes: HashMap<u64, Box<Inode>, InodeHashing>,
    /// The total length of the names. A rename counts only when its inode is removed.
    name_bytes: usize,
    /// The number of accesses that may have changed an inode.
    accesses: usize,
    /// Notified when the number of inodes has changed noticeably.
    pub(super) resized: Arc<Notify>,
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

impl Inode {
    /// Returns the bytes that the inode keeps because it was opened or read.
    fn bytes_of_use(&self) -> usize {
        let opens =
            (self.opens.as_ref()).map(|_| size_of::<InodeOpens>() + size_of::<HandleGroup>());
        let read = self.read.as_ref().map(|read| read.bytes());
        let parts = [opens, read].into_iter().flatten();
        parts.map(|bytes| bytes + PART_OVERHEAD).sum()
    }
}

impl InodeMap {
    /// Notes changes from now on.
    pub(super) fn note_changes(&mut self) {
        self.changes.get_or_insert_default();
    }

    pub(super) fn get(&self, ino: &u64) -> Option<&Inode> {
        self.inodes.get(ino).map(Box::as_ref)
    }

    pub(super) fn get_mut(&mut self, ino: &u64) -> Option<&mut Inode> {
        self.count_access();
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
        self.count_access();
        self.inodes.get_mut(&ino).map(Box::as_mut)
    }

    fn count_access(&mut self) {
        self.accesses = self.accesses.wrapping_add(1);
        if self.accesses.is_multiple_of(ACCESS_STEP) {
            self.resized.notify_one();
        }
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
        inode.is_early = self.len() < SIZE_STEP;
        self.name_bytes += inode.name.len();
        self.inodes.insert(ino, Box::new(inode));
        self.report_size();
    }

    fn report_size(&self) {
        if self.len().is_multiple_of(SIZE_STEP) {
            self.resized.notify_one();
        }
    }

    /// Returns an estimate of the memory that the inodes take.
    pub(super) fn bytes(&self) -> usize {
        let saved = self
            .changes
            .as_ref()
            .map_or(0, |_| self.len() * RECORD_BYTES + self.name_bytes);
        // The order of a hash table has nothing to do with the use of its inodes.
        let sample = self.inodes.values().take(SAMPLE_LEN);
        let of_use = sample.map(|inode| inode.bytes_of_use()).sum::<usize>()
            / self.len().clamp(1, SAMPLE_LEN);
        self.len() * (size_of::<Inode>() + INODE_OVERHEAD + of_use) + self.name_bytes + saved
    }

    /// Removes an inode that has neither look-ups nor children, and returns it.
    pub(super) fn remove_unused(&mut self, ino: u64) -> Option<Inode> {
        let Entry::Occupied(entry) = self.inodes.entry(ino) else {
            return None;
        };
        if entry.get().lookups > 0 || entry.get().children > 0 {
            return None;
        }
        let inode = *entry.remove();
        self.name_bytes = self
            .name_bytes
            .saturating_sub(inode.name.len())
            .min(self.len() * MAX_NAME);
        self.report_size();
        if let Some(changes) = &mut self.changes {
            changes.removed.extend(inode.record);
        }
        Some(inode)
    }

    pub(super) fn len(&self) -> usize {
        self.inodes.len()
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (&u64, &Inode)> {
        self.inodes.iter().map(|(ino, inode)| (ino, &**inode))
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
        let inode = self.get_mut_unnoted(ino)?;
        inode.is_unsaved = false;
        Some((ino, inode))
    }
}
