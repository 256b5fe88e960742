//! The state that the hand-over of blocks shares with requests and jobs.

use std::collections::HashSet;

use millpond_proto::{BlockId, Epoch, NodeId};
use parking_lot::Mutex;

/// The blocks that a node has for others, as far as its other parts deal with them.
#[derive(Debug, Default)]
pub(crate) struct Misplaced {
    /// The owners for which the node has blocks, and the epoch in which that holds.
    owners: Mutex<Option<(Epoch, Vec<NodeId>)>>,
    /// The blocks that the last pass could not hand over, and its epoch.
    left: Mutex<Option<(Epoch, HashSet<BlockId>)>>,
    /// The blocks that jobs have asked the node to keep during this pass; `None` between passes.
    kept: Mutex<Option<HashSet<BlockId>>>,
}

impl Misplaced {
    /// Returns the owners for which the node has blocks in `epoch`; `None` if that is not known.
    pub(crate) fn owners(&self, epoch: Epoch) -> Option<Vec<NodeId>> {
        let known = self.owners.lock().clone();
        known
            .filter(|(of, _)| *of == epoch)
            .map(|(_, owners)| owners)
    }

    pub(crate) fn set_owners(&self, epoch: Epoch, owners: impl IntoIterator<Item = NodeId>) {
        let owners: HashSet<_> = owners.into_iter().collect();
        *self.owners.lock() = Some((epoch, owners.into_iter().collect()));
    }

    /// Records that a pass in `epoch` has placed all blocks but these.
    pub(crate) fn set_left(&self, epoch: Epoch, blocks: impl Iterator<Item = BlockId>) {
        *self.left.lock() = Some((epoch, blocks.collect()));
    }

    /// Reports whether the owners of `block` in `epoch` are known to need no copy from this node.
    pub(crate) fn is_placed(&self, epoch: Epoch, block: &BlockId) -> bool {
        let left = self.left.lock();
        left.as_ref()
            .is_some_and(|(of, blocks)| *of == epoch && !blocks.contains(block))
    }

    /// Begins a pass, in which jobs can [keep](Self::keep) blocks.
    pub(crate) fn begin_pass(&self) {
        *self.kept.lock() = Some(HashSet::new());
    }

    pub(crate) fn end_pass(&self) {
        *self.kept.lock() = None;
    }

    /// Keeps the present pass from removing `blocks`: a job may count them as replicas.
    pub(crate) fn keep(&self, blocks: &[BlockId]) {
        if let Some(kept) = &mut *self.kept.lock() {
            kept.extend(blocks);
        }
    }

    pub(crate) fn is_kept(&self, block: &BlockId) -> bool {
        self.kept
            .lock()
            .as_ref()
            .is_some_and(|kept| kept.contains(block))
    }
}
