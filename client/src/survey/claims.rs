//! Remembers the real paths that a search has taken on, so that it visits each once. Pure.

use std::collections::BTreeSet;
use std::hash::{BuildHasher as _, Hash, RandomState};

use millpond_proto::change::parent;

use super::room::Room;

/// Most paths that are remembered, apart from those that end loops. Others may be found twice.
const MAX_CLAIMS: usize = 1 << 18;

/// So many are remembered however much memory other searches take.
const MIN_CLAIMS: usize = 1 << 14;

/// Bytes that a path takes, however long it is.
const CLAIM_BYTES: usize = 30;

/// The paths that were named, matched or linked to.
#[derive(Debug)]
pub(super) struct Claims {
    /// Two hashes, so that no path is ever taken for another.
    hashes: BTreeSet<[u64; 2]>,
    hashers: [RandomState; 2],
    room: Room,
}

impl Default for Claims {
    fn default() -> Self {
        Self {
            hashes: BTreeSet::new(),
            hashers: Default::default(),
            room: Room::new(MIN_CLAIMS * CLAIM_BYTES),
        }
    }
}

impl Claims {
    /// Reports whether `path` itself was taken on.
    pub(super) fn contains(&self, path: &str) -> bool {
        self.hashes.contains(&self.hash(path))
    }

    /// Takes on the tree at `path`. Returns false if it lies in one that was taken on before.
    /// `may_loop` is true for a directory to which a link leads.
    pub(super) fn claim(&mut self, path: &str, may_loop: bool) -> bool {
        let mut around = std::iter::successors(Some(path), |path| parent(path));
        let is_new = !around.any(|path| self.contains(path));
        if is_new && (may_loop || self.takes_one_more()) {
            self.hashes.insert(self.hash(path));
        }
        is_new
    }

    /// Takes on `visit` alone. Returns false if it was taken on before.
    pub(super) fn claim_exactly(&mut self, visit: &impl Hash) -> bool {
        let hash = self.hash(visit);
        let is_new = !self.hashes.contains(&hash);
        if is_new && self.takes_one_more() {
            self.hashes.insert(hash);
        }
        is_new
    }

    /// Takes the room for a further claim, and reports whether there was any.
    fn takes_one_more(&mut self) -> bool {
        self.hashes.len() < MAX_CLAIMS && self.room.add(CLAIM_BYTES)
    }

    fn hash(&self, key: &(impl Hash + ?Sized)) -> [u64; 2] {
        self.hashers.each_ref().map(|hasher| hasher.hash_one(key))
    }
}
