//! Chooses the records that this node ships.
//!
//! A record falls to the first of its nodes. Long files are uploaded ahead, and only their last
//! request waits for its turn. The log's claims settle any disagreement between nodes.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use millpond_proto::Mount;
use millpond_write_log::{Change, LogOp, Record, WriteLog, ancestors};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use super::sending::part_len;
use super::{NodeHooks, Shipper, TICK};
use crate::failure::Failure;

/// Pending records that are looked at.
const LOOKAHEAD: usize = 256;

/// Most records that a node ships at a time, and most while it starts uploads ahead of their turn.
const MAX_RUNNING: usize = 32;
const MAX_AHEAD: usize = 4;

/// Interval at which waiting records are checked for being due.
const DUE_INTERVAL: Duration = Duration::from_millis(100);

/// Time for which each node leaves an unclaimed record to those before it.
const TAKEOVER_DELAY: Duration = Duration::from_secs(3);

/// Failures after which the next node tries, since it may have a better way to the store.
const FAILURES_PER_NODE: u64 = 3;

/// Longest cause of a failure in the log, in characters.
const MAX_CAUSE: usize = 900;

impl Shipper {
    pub(super) async fn ship_records(self: &Arc<Self>) {
        let (mut changes, mut tasks, mut running) =
            (self.log.subscribe(), JoinSet::new(), HashMap::new());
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
                for record in log
                    .pending()
                    .take(LOOKAHEAD)
                    .filter(|record| log.is_due(record, now_ms))
                {
                    let may_start = match log.is_turn_of(record) {
                        true => running.len() < MAX_RUNNING,
                        false => running.len() < MAX_AHEAD && can_upload_ahead(log, record),
                    };
                    let waited = stalled
                        .filter(|(number, _)| *number == record.number)
                        .map(|(_, since)| since.elapsed());
                    if may_start
                        && running.values().all(|number| *number != record.number)
                        && self.is_mine(log, record, waited.unwrap_or_default())
                    {
                        running.insert(
                            tasks
                                .spawn(Arc::clone(self).attempt(Arc::clone(record)))
                                .id(),
                            record.number,
                        );
                    }
                }
                log.backlog() == 0
            });
            tokio::select! {
                _ = changes.changed() => {}
                () = sleep(DUE_INTERVAL), if !is_idle => {}
                Some(ended) = tasks.join_next_with_id() => {
                    running.remove(&ended.map_or_else(|error| error.id(), |(id, ())| id));
                }
            }
        }
    }

    /// Reports whether this node should claim `record`, which nobody has claimed for `waited`.
    fn is_mine(&self, log: &WriteLog, record: &Record, waited: Duration) -> bool {
        let (me, cluster) = (self.node.me, &self.node.cluster);
        let holder = record
            .claim()
            .filter(|claim| claim.holds(self.log.now_ms()))
            .map(|claim| claim.node);
        if holder.is_some() && (holder != Some(me) || log.header().blocked.is_none()) {
            return holder == Some(me);
        }
        let mut nodes: Vec<_> = record
            .shards()
            .iter()
            .flat_map(|it| &it.nodes)
            .copied()
            .filter(|node| cluster.is_running(*node))
            .collect();
        if nodes.is_empty() {
            nodes = cluster.running_nodes();
        }
        let first = (log.header().failures / FAILURES_PER_NODE) as usize % nodes.len().max(1);
        nodes.rotate_left(first);
        nodes
            .iter()
            .position(|node| *node == me)
            .is_some_and(|rank| waited >= TAKEOVER_DELAY * rank as u32)
    }

    /// Ships `record` once. After a failure, the pause keeps it from being started again at once.
    async fn attempt(self: Arc<Self>, record: Arc<Record>) {
        let error = match Box::pin(self.ship(&record)).await {
            Ok(()) => return,
            // Another node has it, or it has changed.
            Err(Failure::Log(_)) => return sleep(DUE_INTERVAL).await,
            Err(error) => error,
        };
        let (number, me) = (record.number, self.node.me);
        tracing::warn!(number, path = record.path, %error, "cannot ship a record yet");
        if self.log.read(|log| {
            log.pending()
                .next()
                .is_some_and(|first| first.number == number)
        }) {
            let cause = format!("{me} cannot ship {}: {error}", record.path)
                .chars()
                .take(MAX_CAUSE)
                .collect();
            let _ = self.log.change(LogOp::Failed { number, cause }).await;
        }
        sleep(if error.kind().is_transient() {
            TICK
        } else {
            3 * TICK
        })
        .await;
    }

    /// Tests whether the store checks conditions, once there is a backlog that gains from it.
    pub(super) async fn test_conditions(&self) {
        let _ = self
            .log
            .subscribe()
            .wait_for(|log| log.backlog() > LOOKAHEAD)
            .await;
        while self.store.find_conditions().await.is_err() {
            sleep(10 * TICK).await;
        }
        self.knows_conditions.store(true, Ordering::Relaxed);
    }

    /// Drops cached metadata where a record ends otherwise than its writer has announced.
    pub(super) async fn correct_caches(&self, mount: &Mount, hooks: &dyn NodeHooks) {
        let mut changes = self.log.subscribe();
        let mut seen = self.log.read(|log| log.header().clone());
        while changes.changed().await.is_ok() {
            let log = changes.borrow_and_update();
            let before = std::mem::replace(&mut seen, log.header().clone());
            let is_new_log = before.position.log != 0 && before.position.log != seen.position.log;
            if is_new_log
                || (before.conflicts, before.discarded) != (seen.conflicts, seen.discarded)
            {
                hooks.forget(mount.path.to_string(), true);
            }
            // The directories of an object store vanish with their last key.
            let removals = log
                .changed_since(before.position.revision)
                .filter(|it| it.change == Change::RemoveMember && !it.is_pending());
            for dir in removals.flat_map(|record| ancestors(&record.path)) {
                hooks.forget(
                    format!("{}/{dir}", mount.path.as_str().trim_end_matches('/')),
                    false,
                );
            }
        }
    }
}

/// Reports whether the parts of `record` can be sent while earlier records wait. Not while one is at
/// its path or above: Azure keeps one set of parts per name, and local uploads lie in their directory.
fn can_upload_ahead(log: &WriteLog, record: &Record) -> bool {
    let is_earlier = |other: &Arc<Record>| other.number < record.number && other.is_pending();
    record
        .content()
        .is_some_and(|content| content.source.is_none() && part_len(content).is_some())
        && !ancestors(&record.path)
            .chain([&*record.path])
            .any(|path| log.history(path).any(is_earlier))
}
