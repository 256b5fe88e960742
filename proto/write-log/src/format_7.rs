//! Refusals and discards up to format 7 of the Raft log, which kept the removals behind a file
//! that was given up. Coordinators replay old entries by these rules.

use std::sync::Arc;

use millpond_proto::NodeId;

use crate::giving_up::is_only_stored;
use crate::refusal::Renames;
use crate::{Change, LogOp, LogRefusal, WriteLog};

impl WriteLog {
    /// Does the same as [`apply`](Self::apply) for an entry of format 7 or an earlier one.
    ///
    /// # Errors
    /// The reason for which the log stays as it is.
    pub fn apply_in_format_7(&mut self, op: &LogOp, now_ms: u64) -> Result<(), LogRefusal> {
        self.revise(op, |log| match op {
            LogOp::Refused {
                number,
                node,
                cause,
            } => log.refuse_in_format_7(*number, *node, cause, now_ms),
            LogOp::Discard(numbers) => {
                log.discard_only(numbers.clone(), now_ms);
                Ok(())
            }
            _ => log.carry_out(op, now_ms),
        })
    }

    fn refuse_in_format_7(
        &mut self,
        number: u64,
        node: NodeId,
        cause: &str,
        now_ms: u64,
    ) -> Result<(), LogRefusal> {
        let record = Arc::clone(self.claimed_by(number, node)?);
        let latest = self.latest(&record.path);
        let is_removed = latest.is_some_and(|it| it.change.is_removal());
        let is_entry = matches!(record.change, Change::Put(_) | Change::MakeDir);
        if is_entry && (is_only_stored(&record) || !is_removed) {
            return self.let_others_pass(&record, Renames::Save, cause, now_ms);
        }
        let markers = self.outdated_markers(&record, latest.map_or(0, |it| it.number));
        self.drop_refused(number, node, markers, now_ms)
    }
}
