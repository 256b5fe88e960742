//! Remembers, in a fixed amount of memory, the pieces that have left the tier after their first read,
//! and the files of which such a piece was read again.

use std::hash::{BuildHasher as _, Hash, RandomState};
use std::sync::OnceLock;
use std::sync::atomic::{AtomicU32, Ordering::Relaxed};

/// Number of ids that can be remembered. They take 256 KiB from the first one on.
const SLOTS: usize = 1 << 16;

/// A set in which a new id replaces the one with the same slot.
#[derive(Default)]
pub(super) struct PassedOn {
    hasher: RandomState,
    /// The upper half of each id's hash, in the slot that the lower half names.
    slots: OnceLock<Box<[AtomicU32]>>,
}

impl PassedOn {
    /// Adds `id`. Returns false if it was there already.
    pub(super) fn insert(&self, id: &impl Hash) -> bool {
        let (slot, mark) = self.slot_and_mark(id);
        slot.swap(mark, Relaxed) != mark
    }

    pub(super) fn contains(&self, id: &impl Hash) -> bool {
        let (slot, mark) = self.slot_and_mark(id);
        slot.load(Relaxed) == mark
    }

    fn slot_and_mark(&self, id: &impl Hash) -> (&AtomicU32, u32) {
        let empty = || (0..SLOTS).map(|_| AtomicU32::new(0)).collect();
        let hash = self.hasher.hash_one(id);
        let slot = &self.slots.get_or_init(empty)[hash as usize % SLOTS];
        (slot, (hash >> 32) as u32 | 1)
    }
}
