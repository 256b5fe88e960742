//! Remembers how much of a file the readers of each directory read, so that no more is fetched ahead.

use std::hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher};
use std::sync::atomic::{AtomicU64, Ordering};

/// Number of directories that are told apart. Two with the same hash only cost each other a guess.
const SLOTS: usize = 256;

/// Stands for a reader that goes on to the end of its file.
pub(crate) const WHOLE_FILE: u64 = u64::MAX;

/// Stands for a directory in which nothing was read yet.
const UNKNOWN: u64 = u64::MAX - 1;

/// The bytes that the latest reader has read of its file, by directory. Takes no lock.
#[derive(Debug)]
pub(crate) struct UsualReads {
    directories: Box<[AtomicU64; SLOTS]>,
    /// The same for any directory. It holds for those that are entered for the first time.
    anywhere: AtomicU64,
}

/// The place of a directory in [`UsualReads`].
#[derive(Debug, Clone, Copy)]
pub(crate) struct DirectorySlot(usize);

impl DirectorySlot {
    /// Returns the slot of the directory that has the file `path`.
    pub(crate) fn of(path: &str) -> Self {
        let dir = path.rsplit_once('/').map_or("", |(dir, _)| dir);
        let hash = BuildHasherDefault::<DefaultHasher>::new().hash_one(dir);
        Self(hash as usize % SLOTS)
    }
}

impl UsualReads {
    /// Returns a record by which the first reader is expected to read `bytes`.
    pub(crate) fn new(bytes: u64) -> Self {
        Self {
            directories: Box::new([const { AtomicU64::new(UNKNOWN) }; SLOTS]),
            anywhere: AtomicU64::new(bytes),
        }
    }

    /// Returns the bytes that the next reader in `slot` is expected to read, or [`WHOLE_FILE`].
    pub(crate) fn get(&self, slot: DirectorySlot) -> u64 {
        match self.directories[slot.0].load(Ordering::Relaxed) {
            UNKNOWN => self.anywhere.load(Ordering::Relaxed),
            bytes => bytes,
        }
    }

    /// Records that a reader in `slot` has read `bytes` of its file.
    pub(crate) fn record(&self, slot: DirectorySlot, bytes: u64) {
        for usual in [&self.directories[slot.0], &self.anywhere] {
            // Most readers do as the one before. A store would take the cache line from other threads.
            if usual.load(Ordering::Relaxed) != bytes {
                usual.store(bytes, Ordering::Relaxed);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_new_directory_is_read_like_the_last_one_and_then_in_its_own_way() {
        let usual = UsualReads::new(WHOLE_FILE);
        let [videos, shards] = ["/videos/a", "/shards/b"].map(DirectorySlot::of);
        assert_eq!(usual.get(videos), WHOLE_FILE);
        usual.record(videos, 4096);
        assert_eq!(usual.get(shards), 4096);
        usual.record(shards, WHOLE_FILE);
        assert_eq!(usual.get(DirectorySlot::of("/videos/c")), 4096);
    }
}
