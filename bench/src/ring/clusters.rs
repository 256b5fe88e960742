//! Clusters of one size with their rings, and the blocks that are looked up.

use std::collections::BTreeSet;

use anyhow::{Context, Result};
use millpond_proto::ring::NORMAL_WEIGHT;
use millpond_proto::{BlockId, Epoch, FileId, Member, MemberState, NodeId, Ring};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

/// Number of blocks of a file: 1 GiB in blocks of 4 MiB.
const FILE_BLOCKS: u64 = 256;

/// The ids of a cluster's nodes, after some nodes have joined and left.
#[derive(Debug, Clone)]
pub(super) struct ClusterNodes {
    nodes: Vec<u64>,
}

impl ClusterNodes {
    /// Creates a cluster of `nodes` nodes. The cluster with the number 0 is new and has the ids 1 to `nodes`. In all
    /// others, three of four ids are gone.
    pub(super) fn new(nodes: usize, seed: u64, cluster: usize) -> Self {
        let mut ids: BTreeSet<u64> = BTreeSet::new();
        if cluster == 0 {
            ids.extend(1..=nodes as u64);
        }
        let mut random = StdRng::seed_from_u64(seed ^ ((cluster as u64) << 32));
        while ids.len() < nodes {
            ids.insert(random.random_range(1..=4 * nodes as u64));
        }
        Self {
            nodes: ids.into_iter().collect(),
        }
    }

    /// Returns the number of nodes.
    pub(super) const fn len(&self) -> usize {
        self.nodes.len()
    }

    /// Returns the node that leaves: the one with the middle id.
    pub(super) fn leaving_node(&self) -> NodeId {
        NodeId(self.nodes[self.nodes.len() / 2])
    }

    /// Returns the node that joins: it gets the next id.
    pub(super) fn joining_node(&self) -> NodeId {
        NodeId(self.nodes.last().map_or(1, |last| last + 1))
    }

    /// Returns the ring of all nodes.
    pub(super) fn ring(&self) -> Ring {
        ring_of(self.nodes.iter().copied())
    }

    /// Returns the ring after [`leaving_node`](Self::leaving_node) has left.
    pub(super) fn ring_without(&self) -> Ring {
        let leaver = self.leaving_node();
        ring_of(
            self.nodes
                .iter()
                .copied()
                .filter(|node| NodeId(*node) != leaver),
        )
    }

    /// Returns the ring after [`joining_node`](Self::joining_node) has joined.
    pub(super) fn ring_with(&self) -> Ring {
        ring_of(self.nodes.iter().copied().chain([self.joining_node().0]))
    }
}

/// Returns the ring of nodes with equal weights.
pub(super) fn ring_of(nodes: impl Iterator<Item = u64>) -> Ring {
    let members: Vec<Member> = nodes.map(member).collect();
    Ring::new(Epoch(1), &members)
}

/// Returns an active member with the usual weight.
fn member(node: u64) -> Member {
    Member {
        id: NodeId(node),
        addr: String::new(),
        admin: String::new(),
        zone: String::new(),
        weight: NORMAL_WEIGHT,
        capacity: 1 << 30,
        state: MemberState::Active,
        incarnation: 1,
    }
}

/// Returns the ids of `count` blocks of random files. They depend only on `seed`.
pub(super) fn random_blocks(seed: u64, count: usize) -> impl Iterator<Item = BlockId> + Clone {
    let mut random = StdRng::seed_from_u64(seed);
    let count = count as u64;
    let files: Vec<_> = (0..count.div_ceil(FILE_BLOCKS))
        .map(|_| FileId(random.random()))
        .collect();
    (0..count).map(move |number| {
        BlockId::new(files[(number / FILE_BLOCKS) as usize], number % FILE_BLOCKS)
    })
}

/// Returns the owner of each of `blocks`, in the same order. Fails if a block has none.
pub(super) fn owners(ring: &Ring, blocks: impl Iterator<Item = BlockId>) -> Result<Vec<NodeId>> {
    blocks
        .map(|block| {
            ring.owner(&block)
                .with_context(|| format!("nobody owns {block:?}"))
        })
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clusters_of_one_size_differ_and_repeat() {
        let young = ClusterNodes::new(20, 1, 0);
        assert_eq!(young.nodes, (1..=20).collect::<Vec<_>>());
        let old = ClusterNodes::new(20, 1, 1);
        assert_eq!(old.len(), 20);
        assert_ne!(old.nodes, young.nodes);
        assert_eq!(old.nodes, ClusterNodes::new(20, 1, 1).nodes);
        assert_ne!(old.nodes, ClusterNodes::new(20, 2, 1).nodes);
        assert!(!old.nodes.contains(&old.joining_node().0));
    }

    #[test]
    fn the_same_seed_gives_the_same_blocks() {
        let all: Vec<BlockId> = random_blocks(7, 1000).collect();
        assert_eq!(all, random_blocks(7, 1000).collect::<Vec<_>>());
        let unique: std::collections::HashSet<_> = all.iter().collect();
        assert_eq!(unique.len(), 1000);
        assert_ne!(all[0], random_blocks(8, 1).next().unwrap());
    }
}
