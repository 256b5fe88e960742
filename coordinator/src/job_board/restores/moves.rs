//! Tells copies that have only got new owners from copies that may be lost. Nodes count only the
//! blocks that they own, so after a cordon their counts are as low as after a death.

use std::collections::{HashMap, HashSet};

use millpond_proto::{ClusterView, Epoch, Member, MemberState, NodeId};

/// The way in which a node has gone. The later variant is the worse one.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Departure {
    /// It has left in order: after a drain that was too short to be seen, or with its blocks.
    Left,
    /// It has gone with its blocks.
    Lost,
}

/// Notices nodes that go.
#[derive(Debug, Default)]
pub(super) struct Departures {
    /// The incarnation of each node that served blocks in the last round.
    holders: HashMap<NodeId, u64>,
    /// The nodes that have been seen in a drain. Nothing goes with them when they leave.
    draining: HashSet<NodeId>,
}

impl Departures {
    /// Returns the worst departure since the last call. `is_moving` is true during a hand-over.
    pub(super) fn note(&mut self, view: &ClusterView, is_moving: bool) -> Option<Departure> {
        let holds = |it: &&Member| matches!(it.state, MemberState::Active | MemberState::Draining);
        let departures = self.holders.iter().filter_map(|(node, incarnation)| {
            let member = view.member(*node);
            match member.filter(|it| it.incarnation == *incarnation) {
                Some(it) if holds(&it) => None,
                Some(it) if it.state == MemberState::Left => {
                    (!self.draining.contains(node)).then_some(Departure::Left)
                }
                _ => Some(Departure::Lost),
            }
        });
        let worst = departures.max();
        let holders = view.members.iter().filter(holds);
        self.holders = holders.map(|it| (it.id, it.incarnation)).collect();
        let drains = |it: &&Member| {
            it.state == MemberState::Draining && (is_moving || self.draining.contains(&it.id))
        };
        self.draining = view.members.iter().filter(drains).map(|it| it.id).collect();
        worst
    }
}

/// The knowledge of where the copies of a pinned load are.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Copies {
    /// The nodes had all in this ring, and none of them has gone since.
    CompleteIn(Epoch),
    /// The nodes had all, and one has left since. The others may have yet to count its blocks.
    HandedOver,
    MayBeLost,
}

impl Copies {
    /// Reports whether a low count in the ring of `epoch` means no loss.
    pub(super) fn are_moving(self, epoch: Epoch) -> bool {
        match self {
            Self::CompleteIn(earlier) => earlier != epoch,
            Self::HandedOver => true,
            Self::MayBeLost => false,
        }
    }

    pub(super) const fn note_departure(&mut self, departure: Option<Departure>) {
        *self = match (departure, *self) {
            (None, same) => same,
            (Some(Departure::Lost), _) | (_, Self::MayBeLost) => Self::MayBeLost,
            (Some(Departure::Left), _) => Self::HandedOver,
        };
    }

    /// Notes a count in the ring of `epoch`.
    pub(super) fn note_count(&mut self, is_complete: bool, epoch: Epoch) {
        if is_complete {
            *self = Self::CompleteIn(epoch);
        } else if !self.are_moving(epoch) {
            *self = Self::MayBeLost;
        }
    }

    /// Notes that a restore runs. It cannot get any copy from a node that has left.
    pub(super) fn note_restore(&mut self) {
        if *self == Self::HandedOver {
            *self = Self::MayBeLost;
        }
    }
}
