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

/// The epoch, and a node's incarnation, for which its answer holds.
type Validity = (Epoch, u64);

/// The search of one node.
#[derive(Debug)]
pub(super) struct Search {
    me: NodeId,
    crosses_zones: bool,
    /// The last answer of each node: the owners for which it has blocks.
    answers: Mutex<HashMap<NodeId, (Validity, Vec<NodeId>)>>,
}

impl Search {
    pub(super) fn new(me: NodeId, crosses_zones: bool) -> Self {
        Self {
            me,
            crosses_zones,
            answers: Mutex::default(),
        }
    }

    pub(super) fn record(&self, member: &Member, epoch: Epoch, owners: Vec<NodeId>) {
        self.answers
            .lock()
            .insert(member.id, ((epoch, member.incarnation), owners));
    }

    /// Reports whether `node` has last said that it has blocks for this one.
    pub(super) fn awaits_blocks_from(&self, node: NodeId) -> bool {
        matches!(self.answers.lock().get(&node), Some((_, owners)) if owners.contains(&self.me))
    }

    /// Returns the nodes that may have `block`.
    pub(super) fn candidates<'p>(
        &self,
        placement: &'p Placement,
        block: &BlockId,
    ) -> Vec<&'p Member> {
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
        let answers = self.answers.lock();
        let mut candidates = Vec::new();
        for member in members.filter(|it| it.id != self.me && serves_blocks(view, it.id)) {
            let answer = answers
                .get(&member.id)
                .filter(|(at, _)| *at == (view.epoch, member.incarnation));
            let may_have_it = match answer {
                _ if !self.crosses_zones && !placement.share_zone(member.id, self.me) => false,
                _ if zone_owners.contains(&member.id) => true,
                None => true,
                Some((_, waiting)) => waiting
                    .iter()
                    .any(|it| *it == self.me || zone_owners.contains(it)),
            };
            if may_have_it {
                candidates.push(member);
            }
        }
        candidates
    }
}
