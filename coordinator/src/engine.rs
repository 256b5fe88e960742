//! The state of the cluster as a pure state machine: [`ClusterState::apply`] takes a command and returns its result.
//!
//! The engine uses no clock, disk, network or random number, so the same commands give the same state on every
//! coordinator. It returns everything else that a command causes as [`Effect`]s, which the service logs and counts.
//!
//! | module | holds |
//! |---|---|
//! | [`audit`] | the latest changes, with their authors and times |
//! | [`backup`] | the content of backups, and the rules of a restore |
//! | [`certificates`] | rules for revoked certificates |
//! | [`command`] | the commands, as they are written to the log |
//! | [`state`] | the state, and the dispatch of commands to their rules |
//! | [`jobs`] | rules for cache jobs and pins |
//! | [`locks`] | rules for file locks |
//! | [`members`], `mounts` | rules for joins, leaves and deaths of nodes, and for the mount table |
//! | `operator_settings` | settings that operators make for a node: cordon, drain, weight |
//! | [`tokens`] | rules for tokens |
//! | [`weights`] | the weight of nodes that leave it to the cluster |
//! | [`write_back`] | the logs of write-back mounts |
//! | [`outcome`] | the result of a command: answer or refusal, and effects |
//!
//! # The log can be read by later releases
//! Commands and snapshots are JSON with a format number. A later release may add commands and optional fields. It may
//! never change the effect of an existing command on a state, because replaying an old log must give the old result: a
//! changed rule is a new command. Checks that may grow stricter (paths, URIs, sizes) are therefore not made here, but
//! in `service/validation.rs`, before a command is proposed. A format number that this release does not know is an
//! error, never a guess.

pub(crate) mod audit;
pub(crate) mod backup;
pub(crate) mod certificates;
pub(crate) mod command;
pub(crate) mod jobs;
pub(crate) mod locks;
pub(crate) mod members;
mod mounts;
mod operator_settings;
pub(crate) mod outcome;
pub(crate) mod state;
#[cfg(test)]
mod tests;
pub(crate) mod tokens;
pub(crate) mod weights;
pub(crate) mod write_back;

pub(crate) use audit::{AuditTrail, CommandOrigin};
pub(crate) use command::{
    AccessKeyRecord, ClusterCommand, ClusterOp, MountChange, NewMount, NewToken, NodeJoin,
    OperatorChange, SecretText, TokenRole,
};
pub(crate) use locks::LockRegistry;
pub(crate) use members::is_live;
pub(crate) use outcome::{AppliedCommand, CommandAnswer, Effect};
pub(crate) use state::ClusterState;
pub(crate) use weights::RequestedWeights;
