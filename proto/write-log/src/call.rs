//! The documents of the coordinators' call `WriteBack`, and the status of a log.

use std::collections::BTreeMap;

use millpond_proto::{Mount, MountId, NodeId};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::{
    LogDelta, LogOp, LogPosition, LogRefusal, ShipperReports, WRITE_BACK_OPTION, WriteLog,
};

/// A call about write-back. Each answer includes all changes that were acknowledged before it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum LogCall {
    /// Reads a log, after changing it if there is an operation. Answered with a [`LogAnswer`].
    Sync {
        /// The log's mount.
        mount: MountId,
        /// The state of the caller's copy.
        known: LogPosition,
        /// The change.
        op: Option<LogOp>,
        /// Longest wait for the log to leave the state `known`.
        wait_ms: u64,
    },
    /// Answered with the [`LogStatus`] of each write-back mount.
    Status,
    /// Makes several changes, each by itself, and reads the log once. Answered with a
    /// [`BatchAnswer`]. It cannot discard.
    Batch {
        /// The log's mount.
        mount: MountId,
        /// The state of the caller's copy.
        known: LogPosition,
        /// The changes.
        ops: Vec<LogOp>,
    },
}

/// The answer to [`LogCall::Batch`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct BatchAnswer {
    /// The refusal of each operation.
    pub refusals: Vec<Option<LogRefusal>>,
    /// The log after all of them.
    pub answer: LogAnswer,
}

/// The answer to [`LogCall::Sync`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LogAnswer {
    /// The reason for which the operation has changed nothing.
    pub refusal: Option<LogRefusal>,
    /// The changes of the log, including the operation's.
    pub delta: LogDelta,
    /// The leader's clock, in Unix milliseconds.
    pub now_ms: u64,
}

/// The backlog of one write-back mount.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct LogStatus {
    /// Path of the mount.
    pub mount: String,
    /// Its option `write_back`.
    pub layout: String,
    /// Records up to this number are dropped.
    pub low_water: u64,
    /// The store has all records up to this number.
    pub high_water: u64,
    /// Number of the last record.
    pub head: u64,
    /// Records that the store does not have yet.
    pub records: u64,
    /// Bytes of their files.
    pub bytes: u64,
    /// Unshipped files with a shard whose node is not running, or cannot read it.
    pub degraded: u64,
    /// Unshipped files that cannot be read until nodes return.
    pub unreadable: u64,
    /// True if writers have to wait.
    pub is_full: bool,
    /// The first record that waits.
    pub oldest: Option<OldestRecord>,
    /// The last failure of a record that still waits.
    pub blocked: Option<String>,
    /// Records that have met the change of another program, since the log began.
    pub conflicts: u64,
}

/// The first record that waits.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct OldestRecord {
    /// Its number.
    pub number: u64,
    /// Its path below the mount.
    pub path: String,
    /// Milliseconds for which it has waited.
    pub age_ms: u64,
}

impl WriteLog {
    /// Sums up this log of `mount`. `is_running` tells which nodes answer.
    /// Shards that these have reported as lost count as missing.
    pub fn status(
        &self,
        mount: &Mount,
        is_running: impl Fn(NodeId) -> bool,
        reports: &ShipperReports,
        now_ms: u64,
    ) -> LogStatus {
        let (mut degraded, mut unreadable) = (0, 0);
        // The store can make a copy without its shards.
        let uploads = self.pending().filter(|it| it.change.source().is_none());
        for (content, shards) in uploads.filter_map(|it| it.content().zip(it.shards())) {
            let has_lost = |node: &&NodeId| {
                !is_running(**node) || reports.is_lost(mount.id, **node, content.id, now_ms)
            };
            let lost = shards.nodes.iter().filter(has_lost).count();
            degraded += u64::from(lost > 0);
            unreadable += u64::from(lost > shards.layout.parity());
        }
        // A renamed file may wait under both names.
        let contents = self.pending().filter_map(|it| it.content());
        let sizes: BTreeMap<_, _> = contents.map(|it| (it.id, it.size)).collect();
        let oldest = self.ordinary().min_by_key(|it| it.first_number());
        LogStatus {
            mount: mount.path.to_string(),
            layout: mount
                .options
                .get(WRITE_BACK_OPTION)
                .cloned()
                .unwrap_or_default(),
            low_water: self.header.low_water,
            high_water: self.high_water(),
            head: self.header.head,
            records: self.backlog() as u64,
            bytes: sizes.into_values().fold(0, u64::saturating_add),
            degraded,
            unreadable,
            is_full: self.is_full(),
            oldest: oldest
                .or_else(|| self.pending().next())
                .map(|record| OldestRecord {
                    number: record.number,
                    path: record.path.clone(),
                    age_ms: now_ms.saturating_sub(record.since_ms),
                }),
            blocked: self.header.blocked.as_ref().map(|(_, cause)| cause.clone()),
            conflicts: self.header.conflicts,
        }
    }
}
