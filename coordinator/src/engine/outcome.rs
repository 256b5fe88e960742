//! The result of a command: an answer or a refusal, and its effects.

use millpond_proto::job::Job;
use millpond_proto::mount::MountTableError;
use millpond_proto::{ClusterId, Epoch, ErrorKind, LockAnswer, MemberState, Mount, NodeId};
use millpond_write_log::LogRefusal;
use serde::{Deserialize, Serialize};

use super::locks::MAX_SESSIONS;
use super::tokens::MAX_TOKENS;

/// The result of one command. A refused command has changed nothing, and has no effects.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct AppliedCommand {
    /// The answer for the caller.
    pub result: Result<CommandAnswer, CommandRefused>,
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

/// The reason why the engine refused a command.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[serde(rename_all = "snake_case")]
pub enum CommandRefused {
    /// The cluster has no id yet.
    #[error("the cluster has not been bootstrapped yet; try again in a moment")]
    NotBootstrapped,
    /// The token is unknown, expired, used up or revoked, or is for another role.
    #[error(
        "the token is not valid for this: it may be expired, used up or revoked, or be for another \
         role; millpond token create makes a new one"
    )]
    BadToken,
    /// No token has this id.
    #[error("there is no token {id}; millpond token ls lists the valid ones")]
    NoSuchToken {
        /// The token's id.
        id: String,
    },
    /// The limit of tokens is reached.
    #[error(
        "there are {MAX_TOKENS} valid tokens, which is the limit; revoke some with millpond token revoke"
    )]
    TooManyTokens,
    /// The lock session is not open, or the request has a wrong number.
    #[error(
        "this client has lost its locks: its lease was not renewed in time, and other clients may \
         have them now"
    )]
    LocksEnded,
    /// The limit of clients with locks is reached.
    #[error("there are {MAX_SESSIONS} clients with file locks, which is the limit")]
    TooManyLockClients,
    /// The node's data directory is that of another cluster.
    #[error(
        "data directory belongs to cluster {theirs}, this is {ours}; start the node with an \
         empty --data-dir, or point --join at the coordinator of its own cluster"
    )]
    WrongCluster {
        /// The cluster that the data directory names.
        theirs: ClusterId,
        /// This cluster.
        ours: ClusterId,
    },
    /// A backup would replace another cluster, which is in use.
    #[error(
        "the backup is of cluster {theirs}, and this is {ours}, which has nodes or mounts; \
         restore it to its own cluster, or to coordinators with empty data directories"
    )]
    ForeignBackup {
        /// The cluster of the backup.
        theirs: ClusterId,
        /// This cluster.
        ours: ClusterId,
    },
    /// The cluster never gave out this node id.
    #[error(
        "cluster {cluster} never assigned the id {node}: the coordinator's data directory was \
         replaced by an older copy, or the node's identity file was edited"
    )]
    NeverGiven {
        /// The id.
        node: NodeId,
        /// This cluster.
        cluster: ClusterId,
    },
    /// The node is not a member.
    #[error("{node} is not a member; it must join")]
    NotMember {
        /// The id.
        node: NodeId,
    },
    /// An operator names a node that is not a member.
    #[error("there is no {node}; millpond node ls lists the nodes")]
    NoSuchNode {
        /// The id.
        node: NodeId,
    },
    /// An operator wants to drain a node that is dead or has left.
    #[error("{node} is dead or has left, so it cannot hand over its blocks")]
    Gone {
        /// The id.
        node: NodeId,
    },
    /// An operator wants to remove a live node.
    #[error(
        "{node} is running: stop it first (millpond node drain also hands its blocks over), or wait until it is declared dead"
    )]
    StillLive {
        /// The id.
        node: NodeId,
    },
    /// A later process of the same node has joined.
    #[error(
        "another process uses the data directory of {node}: it started later (incarnation \
         {current}, this process is {incarnation}) and has taken over; stop one of them, or \
         give each its own --data-dir"
    )]
    Superseded {
        /// The node.
        node: NodeId,
        /// The process that sent the request.
        incarnation: u64,
        /// The current process of the node.
        current: u64,
    },
    /// The member is dead or has left.
    #[error("{node} is {state} to the cluster; it must join again")]
    NotLive {
        /// The node.
        node: NodeId,
        /// `dead` or `left`.
        state: String,
    },
    /// The process has not joined.
    #[error("this process of {node} has not joined (incarnation {incarnation}); it must join")]
    NotJoined {
        /// The node.
        node: NodeId,
        /// The process that sent the request.
        incarnation: u64,
    },
    /// The node id belongs to another data directory.
    #[error(
        "{node} belongs to another data directory; the identity file was copied: start the node \
         with an empty --data-dir"
    )]
    OtherDataDir {
        /// The id.
        node: NodeId,
    },
    /// The limit of members is reached.
    #[error("the cluster has {limit} live members, which is the limit")]
    Full {
        /// The limit.
        limit: usize,
    },
    /// The mount table refuses the change.
    #[error("{message}")]
    Mount {
        /// The kind of the error.
        kind: ErrorKind,
        /// The message of the mount table.
        message: String,
    },
    /// The table of jobs refuses the change.
    #[error("{message}")]
    Job {
        /// The kind of the error.
        kind: ErrorKind,
        /// The cause and the remedy.
        message: String,
    },
    /// A mount would lose its write-back log while records wait.
    #[error(
        "{path} has a write-back backlog (changes that its store lacks: {records}); stop its \
         writers and run `millpond write-back flush {path}`, or give the changes up with \
         `millpond write-back discard`"
    )]
    Backlog {
        /// The mount.
        path: String,
        /// The number of pending records.
        records: usize,
    },
    /// An option to be removed is not set.
    #[error("cannot unset option {option:?} of the mount at {path}: it is not set")]
    OptionNotSet {
        /// The mount.
        path: String,
        /// The option.
        option: String,
    },
}

impl CommandRefused {
    /// Returns the kind of the error, which tells the caller whether to retry.
    pub const fn kind(&self) -> ErrorKind {
        match self {
            Self::NotBootstrapped => ErrorKind::Unavailable,
            Self::WrongCluster { .. }
            | Self::ForeignBackup { .. }
            | Self::NeverGiven { .. }
            | Self::OtherDataDir { .. }
            | Self::StillLive { .. }
            | Self::Gone { .. }
            | Self::Backlog { .. }
            | Self::OptionNotSet { .. } => ErrorKind::Invalid,
            Self::NotMember { .. }
            | Self::Superseded { .. }
            | Self::NotLive { .. }
            | Self::LocksEnded
            | Self::NotJoined { .. } => ErrorKind::Stale,
            Self::BadToken => ErrorKind::Denied,
            Self::NoSuchToken { .. } | Self::NoSuchNode { .. } => ErrorKind::NotFound,
            Self::Full { .. } | Self::TooManyTokens | Self::TooManyLockClients => ErrorKind::Busy,
            Self::Mount { kind, .. } | Self::Job { kind, .. } => *kind,
        }
    }
}

impl From<MountTableError> for CommandRefused {
    fn from(error: MountTableError) -> Self {
        Self::Mount {
            kind: error.kind(),
            message: error.to_string(),
        }
    }
}
