//! Settings that operators make for cache nodes: cordon, drain and weight.

use millpond_proto::{ErrorKind, Member, MemberState, NodeId};
use serde::{Deserialize, Serialize};

use super::command::OperatorChange;
use super::members::is_live;
use super::outcome::{CommandAnswer, Effect};
use super::state::ClusterState;
use crate::failure::Failure;

/// The settings of one node. They stay when its process restarts.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct OperatorSettings {
    /// `true`: the node owns no blocks.
    #[serde(default)]
    cordoned: bool,
    /// `true`: the node hands over the blocks that it holds, and leaves.
    #[serde(default)]
    drains: bool,
    #[serde(default)]
    weight: Option<OperatorWeight>,
}

/// A weight that an operator set, and the one that the node requests itself.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
struct OperatorWeight {
    // The stored names are those of existing snapshots.
    #[serde(rename = "given")]
    set_by_operator: u32,
    #[serde(rename = "asked")]
    requested: u32,
}

impl OperatorSettings {
    /// Returns the state of a member that serves: `Draining` if it is cordoned, otherwise `Active`.
    pub(super) const fn serving_state(self) -> MemberState {
        match self.cordoned {
            true => MemberState::Draining,
            false => MemberState::Active,
        }
    }

    /// Reports whether the node is to hand over the blocks that it holds, and to leave.
    pub(super) const fn drains(self) -> bool {
        self.drains
    }

    /// Ends the drain, because the node has left. It stays cordoned, so that it owns no blocks when it is started
    /// again.
    pub(super) const fn clear_drain(&mut self) {
        self.drains = false;
    }

    /// Returns the changes that lead to `wanted`. A drain is neither begun nor interrupted.
    pub(super) fn changes_to(self, wanted: Self) -> impl Iterator<Item = OperatorChange> {
        let cordon = match (self.cordoned, wanted.cordoned) {
            (false, true) => Some(OperatorChange::Cordon),
            (true, false) if !self.drains => Some(OperatorChange::Uncordon),
            _ => None,
        };
        let [own, weight] = [self, wanted].map(|it| it.weight.map(|weight| weight.set_by_operator));
        cordon
            .into_iter()
            .chain((own != weight).then_some(OperatorChange::SetWeight(weight)))
    }

    /// Returns the weight that `member` requests, whatever the operator set.
    pub(super) fn requested_weight(&self, member: &Member) -> u32 {
        self.weight.map_or(member.weight, |weight| weight.requested)
    }

    /// Replaces the weight that `member` requested by the operator's, if one is set.
    pub(super) const fn apply_weight(&mut self, member: &mut Member) {
        if let Some(weight) = &mut self.weight {
            weight.requested = member.weight;
            member.weight = weight.set_by_operator;
        }
    }
}

impl ClusterState {
    /// Applies an operator's `change` to `node`.
    pub(super) fn change_node(
        &mut self,
        node: NodeId,
        change: OperatorChange,
        effects: &mut Vec<Effect>,
    ) -> Result<CommandAnswer, Failure> {
        let record = self.members.get_mut(&node);
        let record = record.ok_or_else(|| {
            let message = format!("there is no {node}; millpond node ls lists the nodes");
            Failure::new(ErrorKind::NotFound, message)
        })?;
        let (member, settings) = (&mut record.member, &mut record.operator_settings);
        let (before, settings_before) = ((member.state, member.weight), *settings);
        match change {
            OperatorChange::Drain if !is_live(before.0) => {
                return Err(Failure::invalid(format!(
                    "{node} is dead or has left, so it cannot hand over its blocks"
                )));
            }
            OperatorChange::Cordon | OperatorChange::Drain | OperatorChange::Uncordon => {
                settings.cordoned = change != OperatorChange::Uncordon;
                settings.drains = change == OperatorChange::Drain;
                // The state of any other member does not depend on the cordon. It is set when the node is activated.
                if matches!(before.0, MemberState::Active | MemberState::Draining) {
                    member.state = settings.serving_state();
                }
            }
            OperatorChange::SetWeight(given) => {
                let requested = settings.requested_weight(member);
                settings.weight = given.map(|set_by_operator| OperatorWeight {
                    set_by_operator,
                    requested,
                });
                member.weight = given.unwrap_or(requested);
            }
            OperatorChange::Remove if is_live(before.0) => {
                return Err(Failure::invalid(format!(
                    "{node} is running: stop it first (millpond node drain also hands its blocks \
                     over), or wait until it is declared dead"
                )));
            }
            OperatorChange::Remove => {
                self.members.remove(&node);
                effects.push(Effect::Forgotten { node });
                return Ok(CommandAnswer::Done);
            }
        }
        if (member.state, member.weight) != before {
            effects.push(Effect::Member {
                node,
                from: Some(before.0),
                to: member.state,
                incarnation: member.incarnation,
            });
        // The state is published only after an effect. Without one, a cordoned node would not learn that it is to
        // drain.
        } else if *settings != settings_before {
            effects.push(Effect::OutsideView);
        }
        Ok(CommandAnswer::Done)
    }
}
