//! The audit: the latest changes of the cluster, with their authors and times.

use std::collections::VecDeque;

use millpond_proto::Epoch;
use serde::{Deserialize, Serialize};

use super::state::ClusterState;

/// Largest number of changes in the audit. The log output of the coordinator that led at the time has all of them.
pub(crate) const MAX_AUDIT_ENTRIES: usize = 1000;

/// The latest changes, oldest first.
pub(crate) type AuditTrail = VecDeque<AuditEntry>;

/// The author of a command, and a description of it. The proposer writes the description into the log, so that all
/// releases show the same text for an old entry.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct CommandOrigin {
    /// The caller's name and address.
    pub by: String,
    /// The time at the proposer, in Unix milliseconds.
    pub at_ms: u64,
    /// The description, without secrets.
    pub what: String,
}

/// One entry of the audit.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct AuditEntry {
    /// The author, time and description.
    #[serde(flatten)]
    pub origin: CommandOrigin,
    /// The epoch after the change.
    pub epoch: Epoch,
}

impl ClusterState {
    /// Adds a change to the audit, and drops the oldest one if the audit is full.
    pub(super) fn record_change(&mut self, origin: &CommandOrigin) {
        if self.audit.len() >= MAX_AUDIT_ENTRIES {
            self.audit.pop_front();
        }
        self.audit.push_back(AuditEntry {
            origin: origin.clone(),
            epoch: self.epoch,
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::engine::{ClusterCommand, ClusterOp};

    /// Returns the command `op` with an author and the description `what`.
    fn command_with_origin(op: ClusterOp, what: &str) -> ClusterCommand {
        let origin = CommandOrigin {
            by: "local".to_owned(),
            at_ms: 7,
            what: what.to_owned(),
        };
        ClusterCommand::new(op).with_origin(origin)
    }

    #[test]
    fn only_effective_commands_with_an_origin_are_in_the_audit() {
        let mut state = ClusterState::default();
        let gone = ClusterOp::RevokeToken { id: "a".into() };
        assert!(
            state
                .apply(&command_with_origin(gone, "refused"))
                .result
                .is_err()
        );
        state.apply(&ClusterCommand::new(ClusterOp::AuditOnly));
        assert!(state.audit.is_empty());
        for n in 0..MAX_AUDIT_ENTRIES + 5 {
            state.apply(&command_with_origin(ClusterOp::AuditOnly, &n.to_string()));
        }
        assert_eq!(state.audit.len(), MAX_AUDIT_ENTRIES);
        assert_eq!(state.audit[0].origin.what, "5");
    }

    #[test]
    fn commands_are_read_with_and_without_an_origin() {
        let command = command_with_origin(ClusterOp::AuditOnly, "x");
        let text = serde_json::to_string(&command).unwrap();
        assert_eq!(
            serde_json::from_str::<ClusterCommand>(&text).unwrap(),
            command
        );
        let plain = ClusterCommand::new(ClusterOp::AuditOnly);
        let text = serde_json::to_string(&plain).unwrap();
        assert_eq!(text, r#"{"v":1,"op":"note"}"#);
        assert_eq!(
            serde_json::from_str::<ClusterCommand>(&text).unwrap(),
            plain
        );
    }
}
