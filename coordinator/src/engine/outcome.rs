//! The result of a command: an answer or a refusal, and its effects.

use millpond_proto::job::Job;
use millpond_proto::{Epoch, LockAnswer, MemberState, Mount, NodeId};
use millpond_write_log::LogRefusal;
use serde::{Deserialize, Serialize};

use crate::failure::Failure;

/// The result of one command. A refused command has changed nothing, and has no effects.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct AppliedCommand {
    /// The answer for the caller.
    pub result: Result<CommandAnswer, Failure>,
    /// Events that follow from the command, in order. The service logs and counts them.
    pub effects: Vec<Effect>,
}

impl AppliedCommand {
    /// Returns the result of a log entry that changes nothing.
    pub(crate) const fn unchanged() -> Self {
        Self {
            result: Ok(CommandAnswer::Done),
            effects: Vec::new(),
        }
    }
}

/// The answer to a command that was carried out.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum CommandAnswer {
    /// The state is as the command wants it. It may have been so before.
    Done,
    /// The node is a member with this id.
    Joined(NodeId),
    /// The mount after the change, or as it was before its removal.
    Mount(Mount),
    /// The answers to lock calls, in the order of the calls.
    Locks(Vec<LockAnswer>),
    /// The job after the change.
    Job(Box<Job>),
    /// The refusal of each change of a write-back log, if it has one.
    WriteBack(Vec<Option<LogRefusal>>),
}

/// An event that follows from a command.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Effect {
    /// A member has a new state or a new process.
    Member {
        /// The member.
        node: NodeId,
        /// The old state; `None` for a new member.
        from: Option<MemberState>,
        /// The new state.
        to: MemberState,
        /// The incarnation of its process.
        incarnation: u64,
    },
    /// A later process of a live member has replaced the earlier one.
    Fenced {
        /// The member.
        node: NodeId,
        /// The earlier process. Its requests are refused from now on.
        incarnation: u64,
    },
    /// A member that was dead or had left was removed.
    Forgotten {
        /// The member.
        node: NodeId,
    },
    /// The mount table, the authority or the revocations changed.
    Settings,
    /// A token was added, used or removed.
    Tokens,
    /// Something changed that is not in the view, such as the group of coordinators.
    #[serde(rename = "noted")]
    OutsideView,
    /// File locks or lock sessions changed.
    Locks,
    /// A write-back log changed.
    WriteBack,
    /// The epoch advanced, because the set of serving nodes changed, or the address, weight or zone of one.
    EpochAdvanced(Epoch),
}

impl Effect {
    /// Reports whether the event changes the cluster view, so that watchers get a new version.
    pub(crate) const fn changes_view(&self) -> bool {
        !matches!(
            self,
            Self::Tokens | Self::OutsideView | Self::Locks | Self::WriteBack
        )
    }
}
