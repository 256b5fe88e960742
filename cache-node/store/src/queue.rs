//! A map of blocks in the order of their eviction, without an allocation for each. Pure.

use std::ops::{Index, IndexMut};

use millpond_proto::BlockId;

use crate::slot_table::SlotTable;

/// Number of nodes in one allocation. A single vector would be copied whenever it grows.
const CHUNK_LEN: usize = 512;

/// The link beyond both ends.
const END: u32 = u32::MAX;

/// Fewer than 2³² blocks with their values. Each takes about 41 bytes beside its value.
#[derive(Debug)]
pub(crate) struct BlockQueue<V> {
    nodes: Nodes<V>,
    slots: SlotTable,
    front: u32,
    back: u32,
}

#[derive(Debug)]
struct Node<V> {
    id: BlockId,
    value: V,
    before: u32,
    after: u32,
}

/// The nodes by slot, without gaps. No chunk is empty.
#[derive(Debug)]
struct Nodes<V>(Vec<Vec<Node<V>>>);

impl<V> Default for BlockQueue<V> {
    fn default() -> Self {
        Self {
            nodes: Nodes(Vec::new()),
            slots: SlotTable::default(),
            front: END,
            back: END,
        }
    }
}

impl<V> BlockQueue<V> {
    pub(crate) fn len(&self) -> usize {
        let chunks = self.nodes.0.split_last();
        chunks.map_or(0, |(last, full)| full.len() * CHUNK_LEN + last.len())
    }

    pub(crate) const fn is_empty(&self) -> bool {
        self.front == END
    }

    pub(crate) fn get(&self, id: &BlockId) -> Option<&V> {
        Some(&self.nodes[self.find(id)?].value)
    }

    pub(crate) fn get_mut(&mut self, id: &BlockId) -> Option<&mut V> {
        let slot = self.find(id)?;
        Some(&mut self.nodes[slot].value)
    }

    /// Returns the first block.
    pub(crate) fn front(&self) -> Option<BlockId> {
        (!self.is_empty()).then(|| self.nodes[self.front].id)
    }

    /// Appends a block that is not in the queue.
    pub(crate) fn push_back(&mut self, id: BlockId, value: V) {
        let slot = self.len() as u32;
        let node = Node {
            id,
            value,
            before: END,
            after: END,
        };
        match self.nodes.0.last_mut() {
            Some(chunk) if chunk.len() < CHUNK_LEN => chunk.push(node),
            _ => self.nodes.0.push(vec![node]),
        }
        self.slots.insert(slot, |slot| self.nodes[slot].id);
        self.link(self.back, slot, END);
    }

    /// Makes a block the last one, and returns its value.
    pub(crate) fn move_to_back(&mut self, id: &BlockId) -> Option<&mut V> {
        let slot = self.unlink(id)?;
        self.link(self.back, slot, END);
        Some(&mut self.nodes[slot].value)
    }

    /// Makes a block the first one, and returns its value.
    pub(crate) fn move_to_front(&mut self, id: &BlockId) -> Option<&mut V> {
        let slot = self.unlink(id)?;
        self.link(END, slot, self.front);
        Some(&mut self.nodes[slot].value)
    }

    pub(crate) fn remove(&mut self, id: &BlockId) -> Option<V> {
        let slot = self.unlink(id)?;
        let last = self.len() as u32 - 1;
        self.slots.remove(slot, |slot| self.nodes[slot].id);
        self.slots.remove(last, |slot| self.nodes[slot].id);
        let mut node = self.nodes.0.last_mut()?.pop()?;
        self.nodes.0.pop_if(|chunk| chunk.is_empty());
        if slot != last {
            // The node of the last slot fills the gap.
            std::mem::swap(&mut node, &mut self.nodes[slot]);
            self.slots.insert(slot, |slot| self.nodes[slot].id);
            self.link(self.nodes[slot].before, slot, self.nodes[slot].after);
        }
        Some(node.value)
    }

    /// Returns the blocks from the first to the last.
    pub(crate) fn iter(&self) -> impl Iterator<Item = (&BlockId, &V)> {
        let node = move |slot: u32| (slot != END).then(|| &self.nodes[slot]);
        std::iter::successors(node(self.front), move |at| node(at.after))
            .map(|at| (&at.id, &at.value))
    }

    /// Returns the blocks in no order, which is much faster.
    pub(crate) fn ids(&self) -> impl Iterator<Item = BlockId> {
        self.nodes.0.iter().flatten().map(|node| node.id)
    }

    fn find(&self, id: &BlockId) -> Option<u32> {
        if self.is_empty() {
            return None;
        }
        self.slots.find(id, |slot| self.nodes[slot].id)
    }

    /// Takes a block out of the order, and returns its slot.
    fn unlink(&mut self, id: &BlockId) -> Option<u32> {
        let slot = self.find(id)?;
        self.join(self.nodes[slot].before, self.nodes[slot].after);
        Some(slot)
    }

    fn link(&mut self, before: u32, slot: u32, after: u32) {
        self.join(before, slot);
        self.join(slot, after);
    }

    fn join(&mut self, before: u32, after: u32) {
        match before {
            END => self.front = after,
            _ => self.nodes[before].after = after,
        }
        match after {
            END => self.back = before,
            _ => self.nodes[after].before = before,
        }
    }
}

impl<V> Index<u32> for Nodes<V> {
    type Output = Node<V>;

    fn index(&self, slot: u32) -> &Node<V> {
        &self.0[slot as usize / CHUNK_LEN][slot as usize % CHUNK_LEN]
    }
}

impl<V> IndexMut<u32> for Nodes<V> {
    fn index_mut(&mut self, slot: u32) -> &mut Node<V> {
        &mut self.0[slot as usize / CHUNK_LEN][slot as usize % CHUNK_LEN]
    }
}

#[cfg(test)]
mod tests {
    use hashlink::LinkedHashMap;
    use millpond_proto::FileId;
    use rand::rngs::StdRng;
    use rand::{RngExt as _, SeedableRng as _};

    use super::*;

    #[test]
    fn a_queue_that_grows_and_empties_matches_a_linked_map() {
        let mut random = StdRng::seed_from_u64(1);
        let mut queue = BlockQueue::default();
        let mut model = LinkedHashMap::new();
        for step in 0..30_000 {
            let id = BlockId::new(FileId([1; 16]), random.random_range(0..3000));
            match random.random_range(0..5) {
                0 => assert_eq!(queue.remove(&id), model.remove(&id)),
                1 => assert_eq!(queue.move_to_back(&id), model.to_back(&id)),
                2 => assert_eq!(queue.move_to_front(&id), model.to_front(&id)),
                _ if model.contains_key(&id) => assert_eq!(queue.get(&id), model.get(&id)),
                _ => {
                    queue.push_back(id, step);
                    model.insert(id, step);
                }
            }
        }
        assert!(queue.len() > 2 * CHUNK_LEN && queue.iter().eq(model.iter()));
        while let Some(id) = queue.front() {
            assert_eq!(Some(id).zip(queue.remove(&id)), model.pop_front());
        }
        assert!(model.is_empty() && queue.nodes.0.is_empty());
    }
}
