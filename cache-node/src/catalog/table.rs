//! The entries of the catalog, by their ids and in the order of their paths. A file has one for
//! each of its paths. Pure.

use std::ops::Bound;
use std::sync::atomic::Ordering::Relaxed;

use millpond_proto::FileId;
use millpond_store::SlotTable;

use super::records::{Records, SlotState, path_key};
use super::{CatalogEntry, strength};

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

    pub(super) fn slots_of(&self, file: FileId) -> impl Iterator<Item = u32> {
        (self.by_id).find_all(file, |slot| self.records.head(slot).file)
    }

    /// Returns an entry of `file` with the strongest rule.
    pub(super) fn get(&self, file: FileId) -> Option<CatalogEntry> {
        let slots = self.slots_of(file);
        let slot = slots.max_by_key(|slot| strength(self.records.head(*slot).rule))?;
        Some(self.records.get(slot)?.1)
    }

    /// Returns all entries of `file`.
    pub(super) fn paths(&self, file: FileId) -> Vec<CatalogEntry> {
        let entries = self.slots_of(file).filter_map(|it| self.records.get(it));
        entries.map(|(_, entry)| entry).collect()
    }

    /// Returns the slot of `file` at the path with this [`path_key`].
    pub(super) fn slot_at(&self, file: FileId, key: &[u8]) -> Option<u32> {
        (self.slots_of(file)).find(|slot| self.records.compare_key(*slot, key).is_eq())
    }

    /// Returns the time of the last read of `file`.
    pub(super) fn read_ms(&self, file: FileId) -> Option<u64> {
        let heads = self.slots_of(file).map(|slot| self.records.head(slot));
        heads.map(|head| head.read_ms.load(Relaxed)).max()
    }

    /// Sets the entry of `file` at one path. An entry that is gone or has no version stands alone:
    /// it replaces all others, and any other replaces it.
    pub(super) fn insert(&mut self, file: FileId, entry: &CatalogEntry) {
        let own = self.slot_at(file, &path_key(entry.mount, &entry.below));
        let stands_alone = entry.is_gone || entry.version.is_none();
        let is_replaced = |slot: &u32| {
            Some(*slot) != own
                && (stands_alone || self.records.head(*slot).state != SlotState::Versioned)
        };
        for slot in Vec::from_iter(self.slots_of(file).filter(is_replaced)) {
            self.remove_slot(slot);
        }
        if let Some(slot) = own {
            self.records.set(slot, file, entry);
            return;
        }
        let slot = self.records.add(file, entry);
        self.by_id.insert(slot, |slot| self.records.head(slot).file);
        self.insert_path(slot);
    }

    /// Makes `entries` the only ones of `file`. A path that stays keeps its slot.
    pub(super) fn set_paths(&mut self, file: FileId, entries: &[CatalogEntry]) {
        let slot_of = |it: &CatalogEntry| self.slot_at(file, &path_key(it.mount, &it.below));
        let staying = Vec::from_iter(entries.iter().filter_map(slot_of));
        for slot in Vec::from_iter(self.slots_of(file).filter(|it| !staying.contains(it))) {
            self.remove_slot(slot);
        }
        for entry in entries {
            self.insert(file, entry);
        }
    }

    pub(super) fn remove_slot(&mut self, slot: u32) {
        self.remove_path(slot);
        self.by_id.remove(slot, |slot| self.records.head(slot).file);
        self.records.remove(slot);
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
