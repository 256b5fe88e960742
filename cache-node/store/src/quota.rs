//! Accounts for the blocks of one mount, which may keep only a part of the tiers. Pure, without I/O.

use millpond_proto::BlockId;

use crate::hold::HeldBlocks;
use crate::policy::{Demand, Policy};

/// The blocks of a mount that has a quota, with their sizes.
///
/// It only keeps accounts. The caller stores and removes blocks as the methods say.
#[derive(Debug)]
pub struct Quota {
    blocks: HeldBlocks<()>,
}

impl Default for Quota {
    fn default() -> Self {
        Self {
            blocks: HeldBlocks::new(),
        }
    }
}

impl Quota {
    /// Adds a block of `len` bytes that comes by `demand`. Returns the blocks that the caller must
    /// remove for it, or `None` if the block must not be stored.
    ///
    /// `room` is the quota in bytes. Under [`Policy::Hold`] a block is refused while readers still return to all the
    /// others.
    pub fn admit(
        &mut self,
        demand: Demand,
        block: BlockId,
        len: u32,
        policy: Policy,
        room: u64,
    ) -> Option<Vec<BlockId>> {
        if self.blocks.get(&block).is_some() {
            return Some(Vec::new());
        }
        let len = u64::from(len);
        self.blocks.record_miss(&block, demand);
        if len > room || policy == Policy::Hold && !self.blocks.admits(len, room, demand) {
            return None;
        }
        let gone = match policy {
            Policy::Pin => self.blocks.pin(block, len, (), room),
            _ if self.blocks.fits_beside_pinned(len, room) => {
                self.blocks.insert(block, len, (), room)
            }
            _ => return None,
        };
        Some(gone.into_iter().map(|(id, ())| id).collect())
    }

    /// Reports whether a block is in the account, without counting a use.
    pub fn contains(&self, block: &BlockId) -> bool {
        self.blocks.peek(block).is_some()
    }

    /// Counts a reader's miss of a block that is not fetched.
    pub fn count_miss(&mut self, block: &BlockId) {
        self.blocks.record_miss(block, Demand::Read);
    }

    /// Reports whether a quota of `room` bytes would hold a block of `len` bytes.
    pub fn would_hold(&self, len: u32, room: u64) -> bool {
        self.blocks.admits(len.into(), room, Demand::Read)
    }

    /// Reports whether a block of `len` bytes fits beside the pinned ones into `room` bytes.
    pub fn has_room_to_pin(&self, len: u32, room: u64) -> bool {
        self.blocks.fits_beside_pinned(len.into(), room)
    }

    /// Records whether a block is pinned. Only other pinned blocks, or a smaller quota, displace a pinned one.
    pub fn set_pinned(&mut self, block: &BlockId, pin: bool) {
        self.blocks.set_pinned(block, pin);
    }

    /// Makes a block the first to give way, even if it was pinned.
    pub fn release(&mut self, block: &BlockId) {
        self.blocks.release(block);
    }

    /// Lets loaded blocks take the room of those that are not used from now on.
    pub const fn begin_load(&mut self) {
        self.blocks.begin_load();
    }

    /// Counts a block as loaded just now.
    pub fn renew(&mut self, block: &BlockId) {
        self.blocks.renew(block);
    }

    /// Counts the use of a block, if it is in the account.
    pub fn touch(&mut self, block: &BlockId) {
        self.blocks.get(block);
    }

    /// Takes a block out of the account, because it was removed from the tiers.
    pub fn remove(&mut self, block: &BlockId) {
        self.blocks.remove(block);
    }

    /// Counts the use of a stored block, and adds it if it is not in the account yet.
    pub fn record_use(&mut self, block: BlockId, len: u32) {
        if self.blocks.get(&block).is_none() {
            // Without a limit: the block is stored already, and `reconcile` evicts what is too much.
            self.blocks.insert(block, len.into(), (), u64::MAX);
        }
    }

    /// Removes blocks for which `is_kept` returns `false` from the account. Returns the blocks that the caller must
    /// remove so that the others take at most `room` bytes.
    pub fn reconcile(&mut self, is_kept: impl Fn(&BlockId) -> bool, room: u64) -> Vec<BlockId> {
        self.blocks.retain(is_kept);
        let gone = self.blocks.evict_down_to(room);
        gone.into_iter().map(|(id, ())| id).collect()
    }

    /// Returns the total size of the mount's blocks in bytes.
    pub const fn bytes(&self) -> u64 {
        self.blocks.bytes()
    }

    /// Returns the number of the mount's blocks.
    pub fn block_count(&self) -> usize {
        self.blocks.len()
    }

    /// Returns the mount's blocks with their sizes, least recently used first.
    pub fn blocks(&self) -> impl Iterator<Item = (BlockId, u32)> {
        // Every block is shorter than 4 GiB.
        self.blocks.iter().map(|(id, len)| (*id, len as u32))
    }
}

#[cfg(test)]
mod tests {
    use millpond_proto::FileId;
    use proptest::prelude::*;

    use super::*;

    fn id(index: u64) -> BlockId {
        BlockId::new(FileId([3; 16]), index)
    }

    #[test]
    fn the_least_recently_used_blocks_are_removed_unless_they_are_held() {
        for (policy, kept) in [
            (Policy::ScanResistant, [0, 3, 4]),
            (Policy::Hold, [0, 1, 2]),
        ] {
            let mut quota = Quota::default();
            let mut store: Vec<u64> = Vec::new();
            for index in [0, 1, 2, 0, 3, 4] {
                if let Some(gone) = quota.admit(Demand::Read, id(index), 10, policy, 30) {
                    store.retain(|index| !gone.contains(&id(*index)));
                    store.extend((!store.contains(&index)).then_some(index));
                }
            }
            store.sort_unstable();
            assert_eq!(store, kept, "{policy:?}");
        }
    }

    proptest! {
        #[test]
        fn a_mount_never_keeps_more_than_its_room(
            requests in proptest::collection::vec((0..20_u64, 1..50_u32, any::<bool>()), 1..200),
            room in 1..400_u64,
        ) {
            let mut quota = Quota::default();
            let mut store = std::collections::BTreeMap::new();
            for (index, len, hold) in requests {
                let len = *store.get(&id(index).index).unwrap_or(&len);
                let policy = if hold { Policy::Hold } else { Policy::Pin };
                if let Some(gone) = quota.admit(Demand::Read, id(index), len, policy, room) {
                    for block in gone {
                        prop_assert!(store.remove(&block.index).is_some());
                    }
                    store.insert(index, len);
                }
                let held: u64 = store.values().map(|len| u64::from(*len)).sum();
                prop_assert!(held <= room);
                prop_assert_eq!(held, quota.bytes());
                prop_assert_eq!(quota.blocks().count(), store.len());
            }
            prop_assert_eq!(quota.reconcile(|_| false, 0), []);
            prop_assert_eq!(quota.bytes(), 0);
        }
    }
}
