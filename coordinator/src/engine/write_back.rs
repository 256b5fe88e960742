//! The life of the logs of write-back mounts. `millpond-write-log` has the rules within a log.

use std::collections::BTreeMap;

use millpond_proto::{Mount, MountId};
use millpond_write_log::{Layout, LogOp, LogPosition, LogRefusal, WriteLog};
use serde::{Deserialize, Serialize};

use super::command::WRITE_BACK_FORMAT;
use super::{ClusterState, CommandAnswer, Effect};
use crate::failure::Failure;

/// The log of each mount that has ever used write-back.
pub(crate) type WriteLogs = BTreeMap<MountId, WriteLog>;

/// A change of one log. The first one creates the log.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct LogChange {
    /// The log's mount.
    pub mount: MountId,
    /// The state of the caller's copy, which may show that the log has lost changes.
    pub known: LogPosition,
    /// `None` only gives the log an identity, if it needs one.
    pub op: Option<LogOp>,
}

impl LogChange {
    /// Returns the first format of the Raft log that has this change.
    pub(crate) fn first_format(&self) -> u32 {
        match &self.op {
            Some(op) if op.needs_format_8() => 8,
            Some(op) if op.needs_format_6() => 6,
            _ => WRITE_BACK_FORMAT,
        }
    }
}

/// Reports whether `mount` has write-back turned on.
pub(crate) fn writes_back(mount: &Mount) -> bool {
    matches!(Layout::from_options(&mount.options), Ok(Some(_)))
}

impl ClusterState {
    /// Makes `changes` in their order.
    pub(super) fn change_write_logs(
        &mut self,
        changes: &[LogChange],
        now_ms: u64,
        effects: &mut Vec<Effect>,
    ) -> CommandAnswer {
        effects.push(Effect::WriteBack);
        let refusals = changes
            .iter()
            .map(|change| self.change_write_log(change, now_ms).err());
        CommandAnswer::WriteBack(refusals.collect())
    }

    fn change_write_log(&mut self, change: &LogChange, now_ms: u64) -> Result<(), LogRefusal> {
        let is_format_8 = self.format >= 8;
        let is_open = self.mounts.by_id(change.mount).is_some_and(writes_back);
        if !is_open && !self.write_back.contains_key(&change.mount) {
            return Err(LogRefusal::Closed);
        }
        let log = self.write_back.entry(change.mount).or_default();
        if log.needs_identity(change.known) {
            log.renew_identity(now_ms);
        }
        let is_foreign = ![0, log.header().position.log].contains(&change.known.log);
        let is_commit = |op: &LogOp| matches!(op, LogOp::Commit(_) | LogOp::Append(_));
        match &change.op {
            None => Ok(()),
            // Without write-back no record answers for a path, so a note has nothing to correct.
            Some(LogOp::Note(_) | LogOp::MarkStore(_)) if !is_open => Ok(()),
            Some(op) if is_commit(op) && !is_open => Err(LogRefusal::Closed),
            // Numbers and terms mean something else in another log. A commit names its log itself.
            Some(op) if is_foreign && !is_commit(op) => Err(LogRefusal::Outdated),
            Some(op) if is_format_8 => log.apply(op, now_ms),
            Some(op) => log.apply_in_format_7(op, now_ms),
        }
    }

    /// Gives each log a new identity, after the coordinators have lost changes.
    pub(super) fn renew_write_logs(&mut self, now_ms: u64, effects: &mut Vec<Effect>) {
        for log in self.write_back.values_mut() {
            log.renew_identity(now_ms);
            effects.push(Effect::WriteBack);
        }
    }

    /// Refuses the end of write-back on `mount` while records wait.
    pub(super) fn check_no_backlog(&self, mount: &Mount) -> Result<(), Failure> {
        match self.write_back.get(&mount.id).map_or(0, WriteLog::backlog) {
            0 => Ok(()),
            records => Err(Failure::invalid(format!(
                "{path} has a write-back backlog (changes that its store lacks: {records}); stop its \
                 writers and run `millpond write-back flush {path}`, or give the changes up with \
                 `millpond write-back discard`",
                path = mount.path
            ))),
        }
    }

    /// Empties the log of a mount that ends write-back. The log itself stays, because nodes keep
    /// all shards that no log has released.
    pub(super) fn close_write_log(&mut self, mount: MountId, effects: &mut Vec<Effect>) {
        if let Some(log) = self.write_back.get_mut(&mount) {
            log.release_shipped();
            effects.push(Effect::WriteBack);
        }
    }
}
