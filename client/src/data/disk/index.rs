//! The index of the tier: its files, and the readers of each.

use std::collections::{HashMap, HashSet};
use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::Arc;

use hashlink::LruCache;
use millpond_proto::FileId;

use super::cached::CachedFile;
use super::space::SpaceCharge;

/// The files of the tier, in the order of their last use.
///
/// Invariants:
/// - A file in `opened` is also in `files`, and is the only open object for its names: pages are added to it and to no
///   other.
/// - A file leaves `opened` alone only while nobody else holds it.
#[derive(Debug)]
pub(super) struct Index {
    files: LruCache<FileId, Slot>,
    opened: LruCache<FileId, Arc<CachedFile>>,
    /// Most files that are kept open.
    most_open: usize,
    /// Number of open handles per file version, whether it is in the tier or not.
    readers: HashMap<FileId, u32>,
    /// The version that the tier has of each path, by a hash of the path, as far as this process knows.
    // A collision drops a file too early, and costs a fetch.
    by_path: HashMap<u64, FileId>,
    /// Versions that were replaced and are still being read.
    superseded: HashSet<FileId>,
}

/// The index entry of a file.
#[derive(Debug)]
struct Slot {
    charge: Arc<SpaceCharge>,
    path: Option<u64>,
}

/// Returns the hash that stands for `path`.
pub(super) fn path_key(path: &str) -> u64 {
    // Releases of Rust may change this hash, which does no harm: it is never written to disk.
    let mut hasher = DefaultHasher::new();
    path.hash(&mut hasher);
    hasher.finish()
}

impl Index {
    /// Returns an empty index.
    pub(super) fn new(most_open: usize) -> Self {
        Self {
            files: LruCache::new_unbounded(),
            opened: LruCache::new_unbounded(),
            most_open,
            readers: HashMap::new(),
            by_path: HashMap::new(),
            superseded: HashSet::new(),
        }
    }

    /// Returns the number of files.
    pub(super) fn len(&self) -> usize {
        self.files.len()
    }

    /// Reports whether the file is in the tier.
    pub(super) fn contains(&self, id: &FileId) -> bool {
        self.files.contains_key(id)
    }

    /// Returns the disk space account of a file, and marks the file as used now.
    pub(super) fn charge(&mut self, id: &FileId) -> Option<Arc<SpaceCharge>> {
        self.files.get(id).map(|slot| Arc::clone(&slot.charge))
    }

    /// Returns the file if it is open, and marks it as used now.
    pub(super) fn opened(&mut self, id: &FileId) -> Option<Arc<CachedFile>> {
        let file = self.opened.get(id).map(Arc::clone)?;
        self.files.get(id);
        Some(file)
    }

    /// Returns the file if it is open, without marking it as used.
    pub(super) fn peek(&self, id: &FileId) -> Option<&Arc<CachedFile>> {
        self.opened.peek(id)
    }

    /// Adds a file that an earlier process left, as the one used last.
    pub(super) fn restore(&mut self, id: FileId, charge: Arc<SpaceCharge>) {
        self.files.insert(id, Slot { charge, path: None });
    }

    /// Adds a file that was just opened, and returns it. If another thread has opened it first, returns that thread's
    /// object. Also returns the idle files that are closed to make room, so that the caller can drop them without the
    /// lock.
    pub(super) fn enter(&mut self, file: CachedFile) -> (Arc<CachedFile>, Vec<Arc<CachedFile>>) {
        if let Some(faster) = self.opened(&file.id) {
            return (faster, Vec::new());
        }
        let file = Arc::new(file);
        if self.files.get(&file.id).is_none() {
            let charge = Arc::clone(&file.charge);
            self.files.insert(file.id, Slot { charge, path: None });
        }
        let closed = self.close_idle();
        self.opened.insert(file.id, Arc::clone(&file));
        (file, closed)
    }

    /// Removes idle files from the open ones, until there is room for one more.
    fn close_idle(&mut self) -> Vec<Arc<CachedFile>> {
        let excess = (self.opened.len() + 1).saturating_sub(self.most_open);
        // Only this index, which is locked, can hand out a file that nobody else holds. So idle files stay idle.
        let idle: Vec<_> = self
            .opened
            .iter()
            .filter(|(_, file)| Arc::strong_count(file) == 1)
            .map(|(id, _)| *id)
            .take(excess)
            .collect();
        idle.iter()
            .filter_map(|id| self.opened.remove(id))
            .collect()
    }

    /// Removes a file from the index. Its names on disk remain.
    pub(super) fn remove(&mut self, id: &FileId) -> Option<RemovedFile> {
        let slot = self.files.remove(id)?;
        if let Some(path) = slot.path
            && self.by_path.get(&path) == Some(id)
        {
            self.by_path.remove(&path);
        }
        self.superseded.remove(id);
        let opened = self.opened.remove(id);
        if let Some(file) = &opened {
            file.retire();
        }
        Some(RemovedFile {
            _charge: slot.charge,
            _opened: opened,
        })
    }

    /// Returns the least recently used file that may be evicted: not `keep`, and not pinned.
    pub(super) fn victim(&self, keep: Option<&FileId>) -> Option<FileId> {
        // A file larger than the tier keeps what fits. If its own pages evicted each other, reading it again would gain
        // nothing.
        let free = |id: &FileId| !self.opened.peek(id).is_some_and(|file| file.is_pinned());
        self.files
            .iter()
            .map(|(id, _)| *id)
            .find(|id| Some(id) != keep && free(id))
    }

    /// Records that `path` is at version `id`. Returns the previous version if it is in the tier and nobody reads it.
    /// If it is being read, [`leave`](Self::leave) returns it later.
    pub(super) fn note_path(&mut self, path: u64, id: FileId) -> Option<FileId> {
        let slot = self.files.peek_mut(&id);
        let before = match slot {
            Some(slot) => {
                slot.path = Some(path);
                self.by_path.insert(path, id)
            }
            None => self.by_path.get(&path).copied(),
        };
        let old = before.filter(|old| *old != id)?;
        if !self.files.contains_key(&old) {
            return None;
        }
        if self.readers.contains_key(&old) {
            self.superseded.insert(old);
            return None;
        }
        Some(old)
    }

    /// Counts a new handle on a file.
    pub(super) fn join(&mut self, id: FileId) {
        *self.readers.entry(id).or_default() += 1;
    }

    /// Counts a closed handle. Returns the file if it was replaced and this was its last reader.
    pub(super) fn leave(&mut self, id: FileId) -> Option<FileId> {
        let count = self.readers.get_mut(&id)?;
        *count -= 1;
        if *count > 0 {
            return None;
        }
        self.readers.remove(&id);
        self.superseded.take(&id)
    }

    /// Removes all files from the index. Their names on disk remain.
    pub(super) fn clear(&mut self) {
        *self = Self::new(self.most_open);
    }
}

/// A file that was removed from the index. Its disk space is free when this and all its users are gone.
#[derive(Debug)]
pub(super) struct RemovedFile {
    _charge: Arc<SpaceCharge>,
    _opened: Option<Arc<CachedFile>>,
}
