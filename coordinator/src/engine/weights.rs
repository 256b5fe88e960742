//! The weight of nodes that leave it to the cluster: every node gets the same number of blocks per byte that it can
//! hold. The leader computes the weight and writes it into the join. It is not a rule of the engine, so it may differ
//! between releases.

use std::collections::BTreeMap;

use millpond_proto::NodeId;
use millpond_proto::ring::{MAX_WEIGHT, NORMAL_WEIGHT};

use super::state::{ClusterState, MemberRecord};

/// A node that comes back keeps its weight if that differs from the fair one by at most one part in this number. Each
/// change of a weight moves blocks.
const UNCHANGED_WITHIN: u32 = 20;

/// The weight that each node requests, and its capacity.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct RequestedWeights(BTreeMap<NodeId, RequestedWeight>);

/// The requested weight and the capacity of one node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct RequestedWeight {
    weight: u32,
    /// Bytes that the node can hold; 0 if it does not say.
    capacity: u64,
}

impl ClusterState {
    /// Returns the weights that the nodes request, without those that operators set.
    pub(crate) fn requested_weights(&self) -> RequestedWeights {
        let requested = |record: &MemberRecord| {
            let weight = record.operator_settings.requested_weight(&record.member);
            let capacity = record.member.capacity;
            (record.member.id, RequestedWeight { weight, capacity })
        };
        RequestedWeights(self.members.values().map(requested).collect())
    }
}

impl RequestedWeights {
    /// Returns the weight for a node with `capacity` bytes. `node` is its id if it was a member before. `first` is the
    /// capacity that gets the normal weight while there is no other node to compare with.
    pub(crate) fn fair_weight(&self, node: Option<NodeId>, capacity: u64, first: u64) -> u32 {
        if capacity == 0 {
            return NORMAL_WEIGHT;
        }
        let typical = self.typical_bytes_per_weight();
        let bytes_per_weight = typical.unwrap_or_else(|| first / u64::from(NORMAL_WEIGHT));
        let bytes_per_weight = bytes_per_weight.max(1);
        // Rounded to the nearest weight.
        let fair = capacity.saturating_add(bytes_per_weight / 2) / bytes_per_weight;
        let fair = fair.clamp(1, MAX_WEIGHT.into()) as u32;
        match node.and_then(|node| self.0.get(&node)) {
            Some(known) if known.weight.abs_diff(fair) <= known.weight / UNCHANGED_WITHIN => {
                known.weight
            }
            _ => fair,
        }
    }

    /// Returns the median over all bytes of capacity. So it follows neither one node with an unusual weight, nor nodes
    /// that are so small that their weight is rounded up.
    fn typical_bytes_per_weight(&self) -> Option<u64> {
        let known = self.0.values().filter(|known| known.capacity > 0);
        let mut ratios: Vec<(u64, u128)> = known
            .map(|known| {
                (
                    known.capacity / u64::from(known.weight.max(1)),
                    known.capacity.into(),
                )
            })
            .collect();
        ratios.sort_unstable();
        let total: u128 = ratios.iter().map(|(_, capacity)| capacity).sum();
        let mut passed = 0;
        ratios.into_iter().find_map(|(ratio, capacity)| {
            passed += capacity;
            (2 * passed >= total).then_some(ratio)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const GIB: u64 = 1 << 30;

    /// Returns the weights of nodes 1, 2, …, each given as its weight and its capacity.
    fn requested(all: &[(u32, u64)]) -> RequestedWeights {
        let node = |(id, (weight, capacity)): (u64, &(u32, u64))| {
            let (weight, capacity) = (*weight, *capacity);
            (NodeId(id), RequestedWeight { weight, capacity })
        };
        RequestedWeights((1..).zip(all).map(node).collect())
    }

    #[test]
    fn a_node_with_twice_the_capacity_gets_twice_the_weight() {
        let none = RequestedWeights::default();
        assert_eq!(none.fair_weight(None, 7 * GIB, 7 * GIB), 100);
        assert_eq!(none.fair_weight(None, 14 * GIB, 7 * GIB), 200);
        let some = requested(&[(100, 20 * GIB), (100, 20 * GIB), (300, 20 * GIB)]);
        assert_eq!(some.fair_weight(None, 40 * GIB, GIB), 200);
        assert_eq!(some.fair_weight(None, 0, GIB), 100);
        assert_eq!(some.fair_weight(None, 1, GIB), 1);
        assert_eq!(some.fair_weight(None, u64::MAX, GIB), MAX_WEIGHT);
    }

    #[test]
    fn nodes_that_have_lost_their_space_change_no_other_weight() {
        let (healthy, squeezed) = ((100, 80 * GIB), (1, GIB / 10));
        let some = requested(&[healthy, healthy, squeezed, squeezed, squeezed]);
        let back = |node| some.fair_weight(Some(NodeId(node)), 80 * GIB, GIB);
        assert_eq!([back(1), back(3)], [100, 100]);
    }

    #[test]
    fn a_small_change_of_capacity_keeps_the_weight() {
        let some = requested(&[(100, 20 * GIB), (250, 50 * GIB)]);
        let back = |gib| some.fair_weight(Some(NodeId(2)), gib * GIB, GIB);
        assert_eq!(
            [back(50), back(51), back(49), back(100)],
            [250, 250, 250, 500]
        );
    }
}
