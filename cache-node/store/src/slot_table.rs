//! Finds the number of an entry by its key, in 6 to 12 bytes for each entry.

use std::hash::{BuildHasher as _, Hash};

use hashbrown::{DefaultHashBuilder, HashTable};

/// Number of parts. Each grows by itself, so that no insert moves millions of entries.
const PARTS: usize = 64;

/// A hash table of slot numbers. Its owner keeps the keys, and passes `key_of` to tell them.
#[derive(Debug)]
pub struct SlotTable {
    parts: Box<[HashTable<u32>]>,
    hasher: DefaultHashBuilder,
}

impl Default for SlotTable {
    fn default() -> Self {
        Self {
            parts: (0..PARTS).map(|_| HashTable::new()).collect(),
            hasher: DefaultHashBuilder::default(),
        }
    }
}

impl SlotTable {
    /// Returns the slot that has `key`.
    pub fn find<K: Hash + Eq>(&self, key: &K, key_of: impl Fn(u32) -> K) -> Option<u32> {
        let hash = self.hasher.hash_one(key);
        let found = self.parts[part_of(hash)].find(hash, |slot| key_of(*slot) == *key);
        found.copied()
    }

    /// Returns all slots that have `key`, in no order.
    pub fn find_all<K: Hash + Eq>(
        &self,
        key: K,
        key_of: impl Fn(u32) -> K,
    ) -> impl Iterator<Item = u32> {
        let hash = self.hasher.hash_one(&key);
        let alike = self.parts[part_of(hash)].iter_hash(hash).copied();
        alike.filter(move |slot| key_of(*slot) == key)
    }

    /// Adds `slot`. If others have its key, [`find`](Self::find) returns any of them.
    pub fn insert<K: Hash>(&mut self, slot: u32, key_of: impl Fn(u32) -> K) {
        let hash_of = |slot: &u32| self.hasher.hash_one(key_of(*slot));
        let hash = hash_of(&slot);
        self.parts[part_of(hash)].insert_unique(hash, slot, hash_of);
    }

    /// Removes `slot`, which still has its key.
    pub fn remove<K: Hash>(&mut self, slot: u32, key_of: impl Fn(u32) -> K) {
        let hash_of = |slot: &u32| self.hasher.hash_one(key_of(*slot));
        let hash = hash_of(&slot);
        let part = &mut self.parts[part_of(hash)];
        if let Ok(entry) = part.find_entry(hash, |other| *other == slot) {
            entry.remove();
        }
        if part.len() < part.capacity() / 8 {
            part.shrink_to(2 * part.len(), hash_of);
        }
    }
}

/// Picks a part by bits that the parts themselves do not use.
const fn part_of(hash: u64) -> usize {
    (hash >> 40) as usize % PARTS
}
