//! Remembers how much of a file the readers of each directory read, so that no more is fetched ahead.

use std::hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher};
use std::sync::atomic::{AtomicU64, Ordering};

/// Number of directories that are told apart. Two with the same hash only cost each other a guess.
const SLOTS: usize = 256;

/// The bit of a record that stands for [`UsualRead::Whole`]. The others have its bytes.
const WHOLE: u64 = 1 << 63;

/// Stands for a directory in which nothing was read yet.
const UNKNOWN: u64 = u64::MAX;

/// The part of its file that a reader is expected to read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum UsualRead {
    /// It stops after so many bytes.
    Part(u64),
    /// It goes on to the end, and its first read may fetch `head_start` bytes ahead.
    Whole { head_start: u64 },
}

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

impl Default for UsualReads {
    fn default() -> Self {
        Self {
            directories: Box::new([const { AtomicU64::new(UNKNOWN) }; SLOTS]),
            anywhere: AtomicU64::new(WHOLE),
        }
    }
}

impl UsualReads {
    /// Returns what the next reader in `slot` is expected to read.
    pub(crate) fn get(&self, slot: DirectorySlot) -> UsualRead {
        let record = match self.directories[slot.0].load(Ordering::Relaxed) {
            UNKNOWN => self.anywhere.load(Ordering::Relaxed),
            record => record,
        };
        match record.checked_sub(WHOLE) {
            Some(head_start) => UsualRead::Whole { head_start },
            None => UsualRead::Part(record),
        }
    }

    /// Records that a reader in `slot` has gone beyond a header. Only a closed file earns a head start.
    pub(crate) fn record_going_on(&self, slot: DirectorySlot) {
        let usual = match self.get(slot) {
            UsualRead::Part(_) => UsualRead::Whole { head_start: 0 },
            whole @ UsualRead::Whole { .. } => whole,
        };
        self.record(slot, usual);
    }

    /// Records what a reader in `slot` has read of its file.
    pub(crate) fn record(&self, slot: DirectorySlot, read: UsualRead) {
        let record = match read {
            UsualRead::Part(bytes) => bytes,
            UsualRead::Whole { head_start } => WHOLE | head_start,
        };
        for usual in [&self.directories[slot.0], &self.anywhere] {
            // Most readers do as the one before. A store would take the cache line from other threads.
            if usual.load(Ordering::Relaxed) != record {
                usual.store(record, Ordering::Relaxed);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_new_directory_is_read_like_the_last_one_and_then_in_its_own_way() {
        let usual = UsualReads::default();
        let [videos, shards] = ["/videos/a", "/shards/b"].map(DirectorySlot::of);
        assert_eq!(usual.get(videos), UsualRead::Whole { head_start: 0 });
        usual.record(videos, UsualRead::Part(4096));
        assert_eq!(usual.get(shards), UsualRead::Part(4096));
        usual.record_going_on(shards);
        assert_eq!(
            usual.get(DirectorySlot::of("/videos/c")),
            UsualRead::Part(4096)
        );
    }
}
