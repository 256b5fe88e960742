//! The entries of the catalog, by their ids and in the order of their paths. Pure.

use std::ops::Bound;
use std::sync::atomic::Ordering::Relaxed;

use millpond_proto::FileId;
use millpond_store::SlotTable;

use super::CatalogEntry;
use super::records::{Records, path_key};

/// Most slots in one run of the order.
const RUN_LEN: usize = 1024;

/// Usual bytes for an entry in both indexes.
const INDEX_BYTES: usize = 16;

/// A [`path_key`] and a file.
pub(super) type Key<'a> = (&'a [u8], FileId);

#[derive(Debug, Default)]
pub(super) struct FileTable {
    records: Records,
    by_id: SlotTable,
    /// All slots in use by their keys, in runs that are not empty.
    by_path: Vec<Vec<u32>>,
}

impl FileTable {
    pub(super) const fn records(&self) -> &Records {
        &self.records
    }

    /// Returns about the bytes that the table takes.
    pub(super) const fn memory(&self) -> u64 {
        (self.records.memory() + self.records.slots() as usize * INDEX_BYTES) as u64
    }

    pub(super) fn slot_of(&self, file: FileId) -> Option<u32> {
        self.by_id.find(&file, |slot| self.records.head(slot).file)
    }

    pub(super) fn get(&self, file: FileId) -> Option<CatalogEntry> {
        Some(self.records.get(self.slot_of(file)?)?.1)
    }

    /// Returns the time of the last read of `file`.
    pub(super) fn read_ms(&self, file: FileId) -> Option<u64> {
        Some(self.records.head(self.slot_of(file)?).read_ms.load(Relaxed))
    }

    /// Sets the entry of `file`. A known file keeps its slot.
    pub(super) fn insert(&mut self, file: FileId, entry: &CatalogEntry) {
        match self.slot_of(file) {
            Some(slot) if self.records.key(slot) == path_key(entry.mount, &entry.below) => {
                self.records.set(slot, file, entry);
            }
            Some(slot) => {
                self.remove_path(slot);
                self.records.set(slot, file, entry);
                self.insert_path(slot);
            }
            None => {
                let slot = self.records.add(file, entry);
                self.by_id.insert(slot, |slot| self.records.head(slot).file);
                self.insert_path(slot);
            }
        }
    }

    pub(super) fn remove(&mut self, file: FileId) {
        if let Some(slot) = self.slot_of(file) {
            self.remove_path(slot);
            self.by_id.remove(slot, |slot| self.records.head(slot).file);
            self.records.remove(slot);
        }
    }

    /// Returns the first entry `from` a key on.
    pub(super) fn first(&self, from: Bound<Key<'_>>) -> Option<(FileId, CatalogEntry)> {
        let (run, at) = self.position(from)?;
        self.records.get(*self.by_path[run].get(at)?)
    }

    /// Returns the run and the place of the first entry `from` a key on, or else the end of the
    /// last run. Returns `None` if there is no run.
    fn position(&self, from: Bound<Key<'_>>) -> Option<(usize, usize)> {
        let compare = |slot: u32, (key, file): Key<'_>| {
            let by_file = || self.records.head(slot).file.cmp(&file);
            self.records.compare_key(slot, key).then_with(by_file)
        };
        let is_before = |slot: &u32| match from {
            Bound::Included(key) => compare(*slot, key).is_lt(),
            Bound::Excluded(key) => compare(*slot, key).is_le(),
            Bound::Unbounded => false,
        };
        let (_, earlier) = self.by_path.split_last()?;
        let run = earlier.partition_point(|run| run.last().is_some_and(is_before));
        Some((run, self.by_path[run].partition_point(is_before)))
    }

    /// Returns the run and the place where the entry in `slot` belongs.
    fn position_of(&self, slot: u32) -> Option<(usize, usize)> {
        let key = self.records.key(slot);
        self.position(Bound::Included((&key, self.records.head(slot).file)))
    }

    fn insert_path(&mut self, slot: u32) {
        let Some((run, at)) = self.position_of(slot) else {
            self.by_path.push(vec![slot]);
            return;
        };
        let slots = &mut self.by_path[run];
        slots.insert(at, slot);
        if slots.len() == RUN_LEN {
            let upper = slots.split_off(RUN_LEN / 2);
            // Loads add files in order, so the lower half rarely grows again.
            slots.shrink_to_fit();
            self.by_path.insert(run + 1, upper);
        }
    }

    fn remove_path(&mut self, slot: u32) {
        let Some((run, at)) = self.position_of(slot) else {
            return;
        };
        let slots = &mut self.by_path[run];
        slots.remove(at);
        if slots.is_empty() {
            self.by_path.remove(run);
        } else if slots.len() <= slots.capacity() / 4 {
            slots.shrink_to(2 * slots.len());
        }
    }
}
