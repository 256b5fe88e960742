//! Rules for the membership of cache nodes: joins, leaves and deaths.
//!
//! ```text
//!            Join                 Activate (first heartbeat)
//!   (none) ───────► Joining ──────────────────────────────► Active
//!                    ▲   │ silent                 silent │   │ Leave
//!                    │   └─────────────► Dead ◄──────────┘   ▼
//!                    └── Join ─────────── ┴ ─────────────── Left
//! ```
//! A member that restarts before it is declared dead stays `Active`, so a quick restart moves no block. A node that an
//! operator has cordoned is `Draining` wherever it would be `Active`. So is one that is about to leave, and hands its
//! blocks over.

use millpond_proto::{ErrorKind, Member, MemberState, NodeId};

use super::command::NodeJoin;
use super::operator_settings::OperatorSettings;
use super::outcome::{CommandAnswer, Effect};
use super::state::{ClusterState, MemberRecord};
use crate::failure::Failure;

/// Largest number of members, including dead ones and those that left. When it is reached, the one that has been gone
/// for the longest time is removed. It can still come back under its id.
pub(crate) const MAX_MEMBERS: usize = 4096;

impl ClusterState {
    /// Adds a node, or updates one that is back. A process that started earlier than the known one is refused.
    pub(super) fn join(
        &mut self,
        join: &NodeJoin,
        effects: &mut Vec<Effect>,
    ) -> Result<CommandAnswer, Failure> {
        let node = self.id_for_join(join)?;
        let Some(known) = self.members.get_mut(&node) else {
            self.add_new_member(node, join, effects)?;
            return Ok(CommandAnswer::Joined(node));
        };

        let before = known.member.clone();
        if join.incarnation < before.incarnation {
            return Err(superseded(&before, join.incarnation));
        }
        let was_live = is_live(before.state);
        let is_new = join.incarnation > before.incarnation;
        let state = match before.state {
            // The process that was about to leave has ended, so the new one is not draining.
            MemberState::Draining if is_new => known.operator_settings.serving_state(),
            live if was_live => live,
            _ => MemberState::Joining,
        };
        known.member = new_member(node, state, join);
        known.operator_settings.apply_weight(&mut known.member);
        known.gone_at = None;
        // A join with an identity may leave out the id of the data directory, and a later one may have it.
        if known.data_dir.is_empty() {
            known.data_dir.clone_from(&join.data_dir);
        }
        if known.member != before {
            if was_live && is_new {
                effects.push(Effect::Fenced {
                    node,
                    incarnation: before.incarnation,
                });
            }
            effects.push(Effect::Member {
                node,
                from: Some(before.state),
                to: state,
                incarnation: join.incarnation,
            });
        }
        Ok(CommandAnswer::Joined(node))
    }

    /// Returns the id that the joining node has, or the next free one for a new node.
    fn id_for_join(&self, join: &NodeJoin) -> Result<NodeId, Failure> {
        let ours = self.constants()?.id;
        let same_dir = self
            .members
            .values()
            .find(|r| !r.data_dir.is_empty() && r.data_dir == join.data_dir)
            .map(|r| r.member.id);
        let Some(identity) = join.identity else {
            // A first join whose answer was lost is repeated: it must get the same id.
            return Ok(same_dir.unwrap_or(NodeId(self.next_node)));
        };
        let node = identity.node;
        if identity.cluster != ours {
            let theirs = identity.cluster;
            return Err(Failure::invalid(format!(
                "data directory belongs to cluster {theirs}, this is {ours}; start the node with an \
                 empty --data-dir, or point --join at the coordinator of its own cluster"
            )));
        }
        if node.0 == 0 || node.0 >= self.next_node {
            return Err(Failure::invalid(format!(
                "cluster {ours} never assigned the id {node}: the coordinator's data directory was \
                 replaced by an older copy, or the node's identity file was edited"
            )));
        }
        let known_dir = self.members.get(&node).map(|r| r.data_dir.as_str());
        // A copied identity file would make two nodes one member.
        let other_dir = known_dir
            .is_some_and(|d| !d.is_empty() && !join.data_dir.is_empty() && d != join.data_dir);
        if other_dir || same_dir.is_some_and(|other| other != node) {
            return Err(Failure::invalid(format!(
                "{node} belongs to another data directory; the identity file was copied: start the \
                 node with an empty --data-dir"
            )));
        }
        Ok(node)
    }

    /// Adds `node` as a new member. A full list drops the member that has been gone for the longest time.
    fn add_new_member(
        &mut self,
        node: NodeId,
        join: &NodeJoin,
        effects: &mut Vec<Effect>,
    ) -> Result<(), Failure> {
        if self.members.len() >= MAX_MEMBERS {
            let gone = self.members.values().filter(|r| r.gone_at.is_some());
            let oldest = gone.min_by_key(|r| r.gone_at).map(|r| r.member.id);
            let Some(oldest) = oldest else {
                let message =
                    format!("the cluster has {MAX_MEMBERS} live members, which is the limit");
                return Err(Failure::new(ErrorKind::Busy, message));
            };
            self.members.remove(&oldest);
            effects.push(Effect::Forgotten { node: oldest });
        }
        let record = MemberRecord {
            member: new_member(node, MemberState::Joining, join),
            data_dir: join.data_dir.clone(),
            gone_at: None,
            operator_settings: OperatorSettings::default(),
        };
        self.members.insert(node, record);
        // Not simply the next number: a member that was removed from the list may come back with its old, smaller id.
        self.next_node = self.next_node.max(node.0 + 1);
        effects.push(Effect::Member {
            node,
            from: None,
            to: MemberState::Joining,
            incarnation: join.incarnation,
        });
        Ok(())
    }

    /// Makes a joining node the owner of blocks.
    pub(super) fn activate(
        &mut self,
        node: NodeId,
        incarnation: u64,
        effects: &mut Vec<Effect>,
    ) -> Result<CommandAnswer, Failure> {
        let record = self.record_of_process(node, incarnation)?;
        match record.member.state {
            MemberState::Joining => {
                record.set_state(record.operator_settings.serving_state(), effects)
            }
            MemberState::Active | MemberState::Draining => {}
            MemberState::Left | MemberState::Dead => return Err(not_live_refusal(&record.member)),
        }
        Ok(CommandAnswer::Done)
    }

    /// Marks a node as left. A second request changes nothing.
    pub(super) fn leave(
        &mut self,
        node: NodeId,
        incarnation: u64,
        effects: &mut Vec<Effect>,
    ) -> Result<CommandAnswer, Failure> {
        // The version that this command leads to: it is counted up after the rule has been applied.
        let left_at = self.version + 1;
        let record = self.record_of_process(node, incarnation)?;
        if record.member.state != MemberState::Left {
            record.set_state(MemberState::Left, effects);
            record.operator_settings.clear_drain();
            record.gone_at = Some(left_at);
        }
        Ok(CommandAnswer::Done)
    }

    /// Takes the ownership of blocks from a node whose process is about to leave. Others own its blocks from now on,
    /// and fetch them from it.
    pub(super) fn retire(
        &mut self,
        node: NodeId,
        incarnation: u64,
        effects: &mut Vec<Effect>,
    ) -> Result<CommandAnswer, Failure> {
        let record = self.record_of_process(node, incarnation)?;
        match record.member.state {
            MemberState::Joining | MemberState::Active => {
                record.set_state(MemberState::Draining, effects);
            }
            MemberState::Draining => {}
            MemberState::Left | MemberState::Dead => return Err(not_live_refusal(&record.member)),
        }
        Ok(CommandAnswer::Done)
    }

    /// Marks a node as dead, if the silent process is still its current one. A death that was proposed before a restart
    /// must not hit the new process.
    pub(super) fn mark_dead(&mut self, node: NodeId, incarnation: u64, effects: &mut Vec<Effect>) {
        // The version that this command leads to.
        let died_at = self.version + 1;
        let Ok(record) = self.record_of_process(node, incarnation) else {
            return;
        };
        if is_live(record.member.state) {
            record.set_state(MemberState::Dead, effects);
            record.gone_at = Some(died_at);
        }
    }

    /// Returns the record of `node`, if the process `incarnation` is its current one.
    fn record_of_process(
        &mut self,
        node: NodeId,
        incarnation: u64,
    ) -> Result<&mut MemberRecord, Failure> {
        let record = self.members.get_mut(&node);
        let record = record.ok_or_else(|| not_member(node))?;
        check_incarnation(&record.member, incarnation)?;
        Ok(record)
    }
}

impl MemberRecord {
    /// Changes the member's state, and reports that as an effect.
    fn set_state(&mut self, state: MemberState, effects: &mut Vec<Effect>) {
        effects.push(Effect::Member {
            node: self.member.id,
            from: Some(self.member.state),
            to: state,
            incarnation: self.member.incarnation,
        });
        self.member.state = state;
    }
}

/// Reports whether a member in this state is expected to send heartbeats.
pub(crate) const fn is_live(state: MemberState) -> bool {
    match state {
        MemberState::Joining | MemberState::Active | MemberState::Draining => true,
        MemberState::Left | MemberState::Dead => false,
    }
}

/// Checks that the process `incarnation` is the current one of `member`, which may be dead or have left.
///
/// # Errors
/// `Stale` when a later process has joined, or this one has not.
pub(crate) fn check_incarnation(member: &Member, incarnation: u64) -> Result<(), Failure> {
    let node = member.id;
    if incarnation < member.incarnation {
        return Err(superseded(member, incarnation));
    }
    if incarnation > member.incarnation {
        let message = format!(
            "this process of {node} has not joined (incarnation {incarnation}); it must join"
        );
        return Err(Failure::new(ErrorKind::Stale, message));
    }
    Ok(())
}

/// Returns the refusal of a request that only a live member may make.
pub(crate) fn not_live_refusal(member: &Member) -> Failure {
    let message = format!(
        "{} is {} to the cluster; it must join again",
        member.id,
        member.state.name()
    );
    Failure::new(ErrorKind::Stale, message)
}

/// Returns the refusal of a request about a node that is not a member.
pub(crate) fn not_member(node: NodeId) -> Failure {
    let message = format!("{node} is not a member; it must join");
    Failure::new(ErrorKind::Stale, message)
}

/// Returns the refusal of the process `incarnation`, after a later one of `member` has joined.
fn superseded(member: &Member, incarnation: u64) -> Failure {
    let message = format!(
        "another process uses the data directory of {}: it started later (incarnation {}, this \
         process is {incarnation}) and has taken over; stop one of them, or give each its own \
         --data-dir",
        member.id, member.incarnation
    );
    Failure::new(ErrorKind::Stale, message)
}

/// Returns the member that a join describes.
fn new_member(id: NodeId, state: MemberState, join: &NodeJoin) -> Member {
    Member {
        id,
        addr: join.addr.clone(),
        admin: join.admin.clone(),
        zone: join.zone.clone(),
        weight: join.weight,
        capacity: join.capacity,
        state,
        incarnation: join.incarnation,
    }
}
