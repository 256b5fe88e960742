//! Chooses the records that this node ships.
//!
//! A record falls to the first of its nodes that has not failed lately. Records are claimed ahead and
//! long files are uploaded, so that only their last request waits for its turn. The log's claims
//! settle any disagreement between nodes.

use std::cell::LazyCell;
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::fmt::Display;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use millpond_proto::{Mount, NodeId};
use millpond_write_log::{Change, LogOp, Record, WriteLog, ancestors};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use super::sending::part_len;
use super::{NodeHooks, Shipper, TICK};
use crate::LogCopy;
use crate::failure::Failure;
use crate::overlay::split;

/// Pending records that are looked at.
const LOOKAHEAD: usize = 256;

/// Most records that a node ships at a time. Half as many may be claimed ahead of their turn.
const MAX_RUNNING: usize = 64;

/// Number of running uploads from which no further one starts ahead of its turn.
const MAX_UPLOADS: usize = 4;

/// Backlog from which it pays to test whether the store checks conditions.
const LONG_BACKLOG: usize = 64;

/// Interval at which waiting records are checked for being due.
const DUE_INTERVAL: Duration = Duration::from_millis(100);

/// Time for which each node leaves an unclaimed record to those before it.
const TAKEOVER_DELAY: Duration = Duration::from_secs(3);

/// Nodes that may ship a record without having one of its shards.
const MAX_HELPERS: usize = 3;

/// Longest cause of a failure in the log, in characters.
const MAX_CAUSE: usize = 900;

impl Shipper {
    pub(super) async fn ship_records(self: &Arc<Self>) {
        let mut changes = self.log.watched().subscribe();
        let mut tasks = JoinSet::new();
        // The record of each task, and whether each of these records is a long file.
        let (mut numbers, mut running) = (HashMap::new(), HashMap::<u64, bool>::new());
        // The first record, while nobody works on it, and the time since which that is so.
        let mut stalled: Option<(u64, Instant)> = None;
        loop {
            let now_ms = self.log.now_ms();
            let is_idle = self.log.read(|log| {
                let first = log.pending().next().filter(|it| {
                    log.is_due(it, now_ms) && !it.claim().is_some_and(|claim| claim.holds(now_ms))
                });
                stalled = first.map(|first| {
                    stalled
                        .filter(|(number, _)| *number == first.number)
                        .unwrap_or_else(|| (first.number, Instant::now()))
                });
                let helpers = LazyCell::new(|| self.helpers(log, now_ms));
                for record in log.pending().take(LOOKAHEAD) {
                    let claim = record.claim().filter(|claim| claim.holds(now_ms));
                    if claim.is_some_and(|claim| claim.node != self.node.me)
                        || running.contains_key(&record.number)
                        || !log.is_due(record, now_ms)
                    {
                        continue;
                    }
                    let is_long = record
                        .content()
                        .is_some_and(|it| it.source.is_none() && part_len(it).is_some());
                    let may_start = match log.is_turn_of(record) {
                        true => running.len() < MAX_RUNNING,
                        false => {
                            running.len() < MAX_RUNNING / 2
                                && (!is_long
                                    || running.values().filter(|it| **it).count() < MAX_UPLOADS)
                                && can_start_ahead(log, record, is_long)
                                && (!is_long || self.can_get_own_second(log, record))
                                && !self.log.is_store_full()
                        }
                    };
                    let waited = stalled
                        .filter(|(number, _)| *number == record.number)
                        .map_or(Duration::ZERO, |(_, since)| since.elapsed());
                    if may_start && self.is_mine(log, record, &helpers, waited, now_ms) {
                        let task = tasks.spawn(Arc::clone(self).attempt(Arc::clone(record)));
                        numbers.insert(task.id(), record.number);
                        running.insert(record.number, is_long);
                    }
                }
                log.backlog() == 0
            });
            tokio::select! {
                biased;
                Some(ended) = tasks.join_next_with_id() => {
                    let others = std::iter::from_fn(|| tasks.try_join_next_with_id());
                    for ended in [ended].into_iter().chain(others) {
                        let task = ended.map_or_else(|error| error.id(), |(id, ())| id);
                        numbers.remove(&task).and_then(|number| running.remove(&number));
                    }
                }
                () = changes.next() => {}
                () = sleep(DUE_INTERVAL), if !is_idle => {}
            }
        }
    }

    /// Returns the nodes that ship records without shards, and those whose own nodes have failed.
    fn helpers(&self, log: &WriteLog, now_ms: u64) -> Vec<NodeId> {
        let mut nodes = self.node.cluster.running_nodes();
        nodes.sort_by_key(|node| log.failed_at(*node, now_ms));
        nodes.truncate(MAX_HELPERS);
        nodes
    }

    /// Reports whether this node should claim `record`, which nobody has claimed for `waited`.
    fn is_mine(
        &self,
        log: &WriteLog,
        record: &Record,
        helpers: &[NodeId],
        waited: Duration,
        now_ms: u64,
    ) -> bool {
        let (me, cluster) = (self.node.me, &self.node.cluster);
        if let Some(claim) = record.claim().filter(|claim| claim.holds(now_ms)) {
            return claim.node == me;
        }
        let holders = record.shards().map_or(&[][..], |shards| &shards.nodes);
        let running = holders.iter().filter(|node| cluster.is_running(**node));
        let others = helpers.iter().filter(|node| !holders.contains(node));
        let mut nodes: Vec<_> = running.chain(others).copied().collect();
        // When all have failed, they take turns.
        nodes.sort_by_key(|node| log.failed_at(*node, now_ms));
        let rank = nodes.iter().position(|node| *node == me);
        rank.is_some_and(|rank| waited >= TAKEOVER_DELAY * rank as u32)
    }

    /// Ships `record` once. After a failure, the pause keeps it from being started again at once.
    async fn attempt(self: Arc<Self>, record: Arc<Record>) {
        let Err(error) = Box::pin(self.ship(&record)).await else {
            return;
        };
        // After a refusal of the log, another node has the record, or it has changed.
        let failure = Some(&error).filter(|error| !matches!(error, Failure::Log(_)));
        give_up(&self.log, &record, self.node.me, failure).await;
        sleep(match failure {
            None => DUE_INTERVAL,
            Some(error) if error.kind().is_transient() => TICK,
            Some(_) => 3 * TICK,
        })
        .await;
    }

    /// Tests whether the store checks conditions, once there is a backlog that gains from it.
    pub(super) async fn test_conditions(&self) {
        let log = self.log.watched();
        log.wait_for(|log| log.backlog() > LONG_BACKLOG).await;
        while self.store.find_conditions().await.is_err() {
            sleep(10 * TICK).await;
        }
        self.knows_conditions.store(true, Ordering::Relaxed);
    }

    /// Drops cached metadata where a record ends otherwise than its writer has announced.
    pub(super) async fn correct_caches(&self, mount: &Mount, hooks: &dyn NodeHooks) {
        let root = mount.path.as_str().trim_end_matches('/');
        let keeps_times = self.store.abilities().attributes;
        let mut changes = self.log.watched().subscribe();
        let mut seen = self.log.read(|log| log.header().clone());
        // The paths of the files whose time the log gives, by the numbers of their records.
        let (mut timed, mut revision) = (BTreeMap::new(), 0);
        loop {
            changes.next().await;
            let log = self.log.watched().borrow();
            let before = std::mem::replace(&mut seen, log.header().clone());
            let is_new_log = before.position.log != 0 && before.position.log != seen.position.log;
            if is_new_log
                || (before.conflicts, before.discarded) != (seen.conflicts, seen.discarded)
            {
                hooks.forget(mount.path.to_string(), true);
            }
            let since = std::mem::replace(&mut revision, seen.position.revision);
            for record in log.changed_since(if is_new_log { 0 } else { since }) {
                // The directories of an object store vanish with their last key.
                if record.change == Change::RemoveMember && !record.is_pending() {
                    for dir in ancestors(&record.path) {
                        hooks.forget(format!("{root}/{dir}"), false);
                    }
                }
                if let (false, Some(_), Some(at)) =
                    (keeps_times, record.content(), record.written_ms)
                {
                    timed
                        .entry(record.number)
                        .or_insert_with(|| (at, record.path.clone()));
                }
            }
            if seen.low_water == before.low_water {
                continue;
            }
            // A cached time could now be earlier than that of a file which was written before.
            let moved = timed.values().take_while(|(at, _)| *at <= seen.released_ms);
            let outdated: BTreeSet<_> = moved
                .map(|(_, path)| {
                    Some(split(path).0)
                        .filter(|it| !it.is_empty())
                        .unwrap_or(path)
                })
                .collect();
            for path in outdated {
                hooks.forget(format!("{root}/{path}"), true);
            }
            timed = timed.split_off(&(seen.low_water + 1));
        }
    }
}

/// Ends the claim of the node `me` on `record`. After a `failure`, other nodes are preferred.
pub(super) async fn give_up(log: &LogCopy, record: &Record, me: NodeId, failure: Option<&Failure>) {
    let number = record.number;
    let now = log.read(|log| log.record(number).filter(|it| it.is_pending()).cloned());
    let is_mine = |now: &Arc<Record>| now.claim().is_some_and(|claim| claim.node == me);
    let Some(now) = now.filter(|now| failure.is_some() || is_mine(now)) else {
        return;
    };
    let cause = failure.map(|error| {
        tracing::warn!(number, path = record.path, %error, "cannot ship a record yet");
        cause_of(me, record, error)
    });
    let op = LogOp::GiveUp {
        number,
        revision: now.revision,
        node: me,
        cause,
    };
    // Otherwise the claim ends with its lease.
    let _ = log.change(op).await;
}

/// Returns the text by which `status` names the `error` of the node `me`.
pub(super) fn cause_of(me: NodeId, record: &Record, error: &Failure) -> String {
    shortened(&format_args!("{me} cannot ship {}: {error}", record.path))
}

/// Returns as much of `cause` as the log and its reports take.
pub(super) fn shortened(cause: &dyn Display) -> String {
    cause.to_string().chars().take(MAX_CAUSE).collect()
}

/// Reports whether `record` can be claimed, and its file be sent if it `is_long`, while earlier
/// records wait. A claim keeps it from being skipped, so any other has to be urgent.
fn can_start_ahead(log: &WriteLog, record: &Record, is_long: bool) -> bool {
    if is_long {
        // Azure keeps one set of parts per name, and local uploads lie in their directory.
        let is_earlier = |other: &Arc<Record>| other.number < record.number && other.is_pending();
        let mut paths = ancestors(&record.path).chain([&*record.path]);
        return !paths.any(|path| log.history(path).any(is_earlier));
    }
    // The log refuses a claim behind a change of attributes, whose own claim means "perhaps done".
    let mut amendments = log.amendments(&record.path, record.number + 1);
    log.is_urgent(record) && log.header().blocked.is_none() && !amendments.any(|it| it.is_pending())
}
