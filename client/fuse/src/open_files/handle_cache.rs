//! Client handles of files that the kernel opened without a request (`kernel_opens`).
//!
//! The kernel does not report when such a file is closed. So its client handle, which has the
//! file's version and the readahead state, is kept from the first read until the file was read to
//! its end, was not read for a while, or too many other files are cached. The next read opens it
//! again.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use millpond_client::FileHandle;
use parking_lot::RwLock;

/// The most files in the cache.
const CAPACITY: usize = 4096;

/// Client handles by inode number, each of the version that the inode is bound to.
#[derive(Debug, Default)]
pub(crate) struct HandleCache<T = FileHandle> {
    files: RwLock<HashMap<u64, CachedHandle<T>>>,
}

/// A client handle in the cache.
#[derive(Debug)]
struct CachedHandle<T> {
    file: Arc<T>,
    /// True if the handle was read since the last [`HandleCache::remove_unused`].
    used: AtomicBool,
}

impl<T> HandleCache<T> {
    pub(crate) fn new() -> Self {
        Self {
            files: RwLock::new(HashMap::new()),
        }
    }

    /// Returns the cached handle of `ino` and marks it as used.
    pub(crate) fn get(&self, ino: u64) -> Option<Arc<T>> {
        let files = self.files.read();
        let cached = files.get(&ino)?;
        // Most reads find the flag set. Writing it each time would take the cache line from the
        // other threads.
        if !cached.used.load(Ordering::Relaxed) {
            cached.used.store(true, Ordering::Relaxed);
        }
        Some(Arc::clone(&cached.file))
    }

    /// Caches `file` for `ino`, unless the inode has a handle already. Returns the cached one.
    pub(crate) fn insert(&self, ino: u64, file: Arc<T>) -> Arc<T> {
        let mut files = self.files.write();
        if files.len() >= CAPACITY && !files.contains_key(&ino) {
            make_room(&mut files);
        }
        let cached = files.entry(ino).or_insert_with(|| CachedHandle {
            file,
            used: AtomicBool::new(true),
        });
        Arc::clone(&cached.file)
    }

    /// Drops the handle of `ino`.
    pub(crate) fn remove(&self, ino: u64) {
        // Most files are read once, from start to end, and were never cached: the read lock
        // suffices.
        if self.files.read().contains_key(&ino) {
            self.files.write().remove(&ino);
        }
    }

    /// Drops the handles that were not read since the last call.
    pub(crate) fn remove_unused(&self) {
        remove_unused(&mut self.files.write());
    }

    pub(crate) fn len(&self) -> usize {
        self.files.read().len()
    }
}

/// Drops unused handles and clears the marks of the others.
fn remove_unused<T>(files: &mut HashMap<u64, CachedHandle<T>>) {
    files.retain(|_, cached| std::mem::take(cached.used.get_mut()));
}

/// Drops unused handles, and if that is not enough an eighth of the capacity, in no particular
/// order.
fn make_room<T>(files: &mut HashMap<u64, CachedHandle<T>>) {
    remove_unused(files);
    // If all handles are in use, any of them is equally good to drop.
    let surplus = (files.len() + CAPACITY / 8).saturating_sub(CAPACITY);
    let some: Vec<u64> = files.keys().copied().take(surplus).collect();
    for ino in some {
        files.remove(&ino);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_second_insert_returns_the_cached_handle() {
        let cached = HandleCache::new();
        assert_eq!(*cached.insert(2, Arc::new('a')), 'a');
        assert_eq!(*cached.insert(2, Arc::new('b')), 'a');
        assert_eq!(cached.get(2).as_deref(), Some(&'a'));
        cached.remove(2);
        assert!(cached.get(2).is_none());
        assert_eq!(*cached.insert(2, Arc::new('b')), 'b');
    }

    #[test]
    fn handles_unused_between_two_sweeps_are_dropped() {
        let cached = HandleCache::new();
        cached.insert(2, Arc::new(()));
        cached.insert(3, Arc::new(()));
        cached.remove_unused();
        assert!(cached.get(3).is_some());
        cached.remove_unused();
        assert!(cached.get(2).is_none() && cached.get(3).is_some());
    }

    #[test]
    fn the_cache_never_exceeds_its_capacity() {
        let cached = HandleCache::new();
        for ino in 0..3 * CAPACITY as u64 {
            cached.insert(ino, Arc::new(()));
            assert!(cached.get(ino).is_some());
            assert!(cached.len() <= CAPACITY);
        }
    }
}
