//! The times at which entries came or went in directories of object stores, which keep no such time.
//!
//! Python's imports and `make` list a directory again only when its time has changed. Each mount
//! takes the times from its own calls and from the changes that it hears of.

use std::sync::Arc;
use std::time::SystemTime;

use fuser::FileAttr;
use hashlink::LruCache;
use millpond_client::Attr;
use parking_lot::Mutex;

/// Most directories whose times are kept. The one that was unused longest shows the store's again.
const CAPACITY: usize = 100_000;

/// The latest change of each directory, by its inode number. Clones share their state.
#[derive(Debug, Clone)]
pub(crate) struct DirectoryTimes(Arc<Mutex<LruCache<u64, DirectoryChange>>>);

#[derive(Debug, Clone, Copy)]
struct DirectoryChange {
    at: SystemTime,
    /// False if a time that a program has set, and that the store keeps, takes precedence.
    overrides_set_time: bool,
}

impl DirectoryTimes {
    pub(crate) fn new() -> Self {
        Self(Arc::new(Mutex::new(LruCache::new(CAPACITY))))
    }

    /// Records that an entry of the directory `ino` has changed.
    pub(crate) fn note_entry_change(&self, ino: u64) {
        self.note(ino, SystemTime::now(), true);
    }

    /// Records that entries of the directory `ino` may have changed unnoticed.
    pub(crate) fn note_possible_change(&self, ino: u64) {
        let overrides = self.last(ino).is_some_and(|last| last.overrides_set_time);
        self.note(ino, SystemTime::now(), overrides);
    }

    /// Records that a program may have set the time of `ino`, as `cp -a` does in the end.
    pub(crate) fn note_set_time(&self, ino: u64) {
        if let Some(last) = self.last(ino) {
            self.note(ino, last.at, false);
        }
    }

    /// Records that a program has given `ino` the time `at`, which its store does not keep.
    pub(crate) fn note_unstored_time(&self, ino: u64, at: SystemTime) {
        self.note(ino, at, true);
    }

    fn last(&self, ino: u64) -> Option<DirectoryChange> {
        self.0.lock().get(&ino).copied()
    }

    fn note(&self, ino: u64, at: SystemTime, overrides_set_time: bool) {
        self.0.lock().insert(
            ino,
            DirectoryChange {
                at,
                overrides_set_time,
            },
        );
    }

    /// Reports whether the directory `ino` may show another time than the store has.
    pub(crate) fn has_time(&self, ino: u64) -> bool {
        self.0.lock().contains_key(&ino)
    }

    /// Puts the time of the last change into `shown`, the attributes of a path that has `stored`.
    pub(crate) fn apply(&self, shown: &mut FileAttr, stored: &Attr) {
        // A store that counts links has real directories. One that has a mode keeps set times.
        if stored.is_dir()
            && stored.nlink.is_none()
            && let Some(change) = self.last(shown.ino.0)
            && (change.overrides_set_time || stored.mode.is_none())
        {
            (shown.mtime, shown.ctime) = (change.at, change.at);
        }
    }
}
