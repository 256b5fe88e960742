//! The troubles that nodes report while they last: files that the store refuses, and shards that
//! cannot be read.
//!
//! Nodes repeat their reports, so the leader keeps them in memory only. No data depends on them.
//! They make saves fail early, and show in the status.

use std::collections::{BTreeMap, BTreeSet};

use millpond_proto::{ErrorKind, MountId, NodeId, Refusal};
use serde::{Deserialize, Serialize};

use crate::refusal::top;
use crate::{Change, Record, WriteId, WriteLog};

/// Time after which the leader forgets a report that was not repeated.
pub const REPORT_LIFETIME_MS: u64 = 10_000;

/// A file or directory that the store refuses, or has no room for.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RefusedFile {
    /// Path below the mount.
    pub path: String,
    /// The [first number](Record::first_number) of its record.
    pub number: u64,
    /// The last record that keeps the refusal in force while it waits. It is the file's own, unless
    /// the writer had removed the file and gone on before the refusal was known.
    pub last: u64,
    /// The kind of the store's error.
    pub kind: ErrorKind,
    /// The exact reason, if the store has given one.
    pub refusal: Option<Refusal>,
    /// The store's error.
    pub cause: String,
}

/// The present troubles of one node with one mount. It is a document of the call `WriteBack`, and
/// is answered with `null`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ShipperReport {
    /// The mount.
    pub mount: MountId,
    /// The sender.
    pub node: NodeId,
    /// The files that the store has refused to it.
    pub refused: Vec<RefusedFile>,
    /// The waiting contents of which it should have a shard, and cannot read that.
    pub lost_shards: BTreeSet<WriteId>,
}

/// The latest report of each node about each mount, with the time of its arrival.
#[derive(Debug, Default)]
pub struct ShipperReports(BTreeMap<(MountId, NodeId), (u64, ShipperReport)>);

impl RefusedFile {
    /// Returns the refusal of `record` in `log`, with the fields of the store's error.
    pub fn new(
        log: &WriteLog,
        record: &Record,
        kind: ErrorKind,
        refusal: Option<Refusal>,
        cause: String,
    ) -> Self {
        Self {
            path: record.path.clone(),
            number: record.first_number(),
            last: match log.is_dispensable(record) {
                true => log.header().head,
                false => record.first_number(),
            },
            kind,
            refusal,
            cause,
        }
    }

    /// Reports whether the store would take the file if it had room.
    pub const fn lacks_room(&self) -> bool {
        matches!(self.refusal, Some(Refusal::NoSpace | Refusal::Quota))
    }

    /// Reports whether `path` has the same top-level directory, or both lie in the root.
    pub fn is_beside(&self, path: &str) -> bool {
        top(&self.path) == top(path) || !self.path.contains('/') && !path.contains('/')
    }

    /// Reports whether further saves beside the file have to fail.
    pub fn is_in_force(&self, log: &WriteLog) -> bool {
        log.pending().any(|it| {
            (self.number..=self.last).contains(&it.first_number())
                && matches!(it.change, Change::Put(_) | Change::MakeDir)
                && self.is_beside(&it.path)
                && !log.is_dispensable(it)
        })
    }
}

impl ShipperReport {
    /// Returns the report of `node` that it has no trouble with `mount`.
    pub const fn new(mount: MountId, node: NodeId) -> Self {
        Self {
            mount,
            node,
            refused: Vec::new(),
            lost_shards: BTreeSet::new(),
        }
    }

    /// Reports whether it names no trouble.
    pub fn is_empty(&self) -> bool {
        self.refused.is_empty() && self.lost_shards.is_empty()
    }
}

impl ShipperReports {
    /// Replaces the last report of the same node and mount.
    pub fn add(&mut self, report: ShipperReport, now_ms: u64) {
        self.0.insert((report.mount, report.node), (now_ms, report));
        self.0
            .retain(|_, (at, report)| is_recent(*at, now_ms) && !report.is_empty());
    }

    /// Returns the refused files of `mount`, each once.
    pub fn refused(&self, mount: MountId, now_ms: u64) -> Vec<RefusedFile> {
        let reports = self.0.range((mount, NodeId(0))..);
        let reports = reports.take_while(|((of, _), _)| *of == mount);
        let recent = reports.filter(|(_, (at, _))| is_recent(*at, now_ms));
        let mut files: Vec<_> = recent.flat_map(|(_, (_, it))| &it.refused).collect();
        files.sort_by_key(|it| (it.number, it.last));
        files.dedup_by_key(|it| it.number);
        files.into_iter().cloned().collect()
    }

    /// Reports whether `node` cannot read its shard of the content `id` in `mount`.
    pub fn is_lost(&self, mount: MountId, node: NodeId, id: WriteId, now_ms: u64) -> bool {
        let report = self.0.get(&(mount, node));
        report.is_some_and(|(at, it)| is_recent(*at, now_ms) && it.lost_shards.contains(&id))
    }
}

const fn is_recent(at_ms: u64, now_ms: u64) -> bool {
    now_ms.abs_diff(at_ms) < REPORT_LIFETIME_MS
}
