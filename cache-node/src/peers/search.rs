//! Chooses the nodes that are asked for a block which its likely holders lack: the owners in other
//! zones, and the nodes that have not handed over all blocks of its owners.
//!
//! Each answer says whose blocks that node still has. So once the blocks have followed the ring, a
//! miss asks nobody in its own zone.

use std::collections::HashMap;

use millpond_proto::ring::MAX_OWNERS;
use millpond_proto::{BlockId, Epoch, Member, NodeId};
use parking_lot::Mutex;

use crate::view::{Placement, serves_blocks};

/// The blocks that a node has for others.
#[derive(Debug)]
pub(super) enum Leftovers {
    /// It has some for these owners.
    For(Vec<NodeId>),
    /// It is of an earlier release, which neither hands blocks over nor says so.
    Untold,
}

/// The epoch, and a node's incarnation, for which its answer holds.
type Validity = (Epoch, u64);

/// The search of one node.
#[derive(Debug)]
pub(super) struct Search {
    me: NodeId,
    crosses_zones: bool,
    /// The last answer of each node.
    answers: Mutex<HashMap<NodeId, (Validity, Leftovers)>>,
}

impl Search {
    pub(super) fn new(me: NodeId, crosses_zones: bool) -> Self {
        Self {
            me,
            crosses_zones,
            answers: Mutex::default(),
        }
    }

    pub(super) fn record(&self, member: &Member, epoch: Epoch, leftovers: Leftovers) {
        self.answers
            .lock()
            .insert(member.id, ((epoch, member.incarnation), leftovers));
    }

    /// Reports whether `node` has last said that it has blocks for this one.
    pub(super) fn awaits_blocks_from(&self, node: NodeId) -> bool {
        matches!(self.answers.lock().get(&node), Some((_, Leftovers::For(owners))) if owners.contains(&self.me))
    }

    /// Returns the nodes that may have `block`, each with true if it is of an earlier release.
    pub(super) fn candidates<'p>(
        &self,
        placement: &'p Placement,
        block: &BlockId,
    ) -> Vec<(&'p Member, bool)> {
        let (view, owners) = (placement.view(), placement.ring().owners(block, MAX_OWNERS));
        let owners = owners.as_slice();
        let zone_owners = Vec::from_iter(
            owners
                .iter()
                .copied()
                .filter(|it| placement.leads_zone(owners, *it)),
        );
        let others = view.members.iter().filter(|it| !owners.contains(&it.id));
        let members = owners
            .iter()
            .filter_map(|id| view.member(*id))
            .chain(others);
        let (answers, mut candidates, mut untold) = (self.answers.lock(), Vec::new(), 0);
        for member in members.filter(|it| it.id != self.me && serves_blocks(view, it.id)) {
            let answer = answers
                .get(&member.id)
                .filter(|(at, _)| *at == (view.epoch, member.incarnation));
            let may_have_it = match answer {
                _ if !self.crosses_zones && !placement.share_zone(member.id, self.me) => false,
                _ if zone_owners.contains(&member.id) => true,
                None => true,
                Some((_, Leftovers::For(waiting))) => waiting
                    .iter()
                    .any(|it| *it == self.me || zone_owners.contains(it)),
                // Limited, because these never stop being candidates.
                Some((_, Leftovers::Untold)) => {
                    untold += 1;
                    untold <= MAX_OWNERS
                }
            };
            if may_have_it {
                candidates.push((member, matches!(answer, Some((_, Leftovers::Untold)))));
            }
        }
        candidates
    }
}
