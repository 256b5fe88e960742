//! Remembers, in a fixed amount of memory, the pieces that have left the tier after their first read.

use std::hash::{BuildHasher as _, RandomState};
use std::sync::OnceLock;
use std::sync::atomic::{AtomicU32, Ordering::Relaxed};

use crate::pieces::PieceId;

/// Number of pieces that can be remembered. They take 256 KiB from the first one on.
const SLOTS: usize = 1 << 16;

/// A set in which a new piece replaces the one with the same slot.
#[derive(Default)]
pub(super) struct PassedOn {
    hasher: RandomState,
    /// The upper half of each piece's hash, in the slot that the lower half names.
    slots: OnceLock<Box<[AtomicU32]>>,
}

impl PassedOn {
    /// Adds `piece`. Returns false if it was there already.
    pub(super) fn insert(&self, piece: &PieceId) -> bool {
        let empty = || (0..SLOTS).map(|_| AtomicU32::new(0)).collect();
        let hash = self.hasher.hash_one(piece);
        let mark = (hash >> 32) as u32 | 1;
        self.slots.get_or_init(empty)[hash as usize % SLOTS].swap(mark, Relaxed) != mark
    }
}
