//! Rebuilds lost shards, moves those of leaving nodes, and deletes those that the log has released.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use millpond_proto::NodeId;
use millpond_write_log::{LogOp, Record, TERM_MS, WriteLog};
use tokio::time::sleep;

use super::{TICK, WriteBackNode};
use crate::LogCopy;
use crate::cluster::NodeCall;
use crate::failure::{Result, blocking};
use crate::shards::reader::ShardReader;
use crate::shards::store::Seal;
use crate::shards::writer::{MAX_SPARES, rebuild};
use crate::shards::{Label, ShardId};

/// Age of a record at which its lost shards are rebuilt. A healthy store has most files by then.
const REPAIR_AFTER_MS: u64 = 10_000;

/// Time in which a living writer commits the shards that it has sealed.
const COMMIT_TIME: Duration = Duration::from_secs(5);

/// The log's verdict on a sealed shard.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Fate {
    /// A record names it.
    Needed,
    /// None does, but one may still come.
    Loose,
    /// It belongs to a log that the coordinators have lost, and is kept for an export.
    Orphaned,
    Released,
}

impl WriteBackNode {
    pub(super) async fn release_shards(&self, log: &Arc<LogCopy>) {
        while log.refresh().await.is_err() {
            sleep(TICK).await;
        }
        let mut has_warned = false;
        loop {
            sleep(TICK).await;
            let kept = self.sweep(log).await;
            let orphans = kept
                .iter()
                .filter(|(fate, _)| *fate == Fate::Orphaned)
                .count();
            if orphans > 0 && !std::mem::replace(&mut has_warned, true) {
                tracing::error!(
                    orphans,
                    "the coordinators have lost the records of shards: save their files with `millpond write-back export --shards`"
                );
            }
            let is_short = self.shards.is_short()
                || self
                    .was_full
                    .lock()
                    .is_some_and(|at| at.elapsed() < 2 * TICK);
            let awaits_term = kept
                .iter()
                .any(|(fate, age)| *fate == Fate::Loose && *age > COMMIT_TIME);
            let now_ms = log.now_ms();
            let is_useful = log.read(|log| {
                is_short && log.can_release(true, now_ms)
                    || awaits_term && now_ms.abs_diff(log.header().term_since_ms) >= TERM_MS
            });
            if is_useful && log.change(LogOp::Tidy { is_short }).await.is_ok() {
                self.sweep(log).await;
            }
        }
    }

    /// Deletes released shards. Returns fate and age of those that stay without a record.
    async fn sweep(&self, log: &Arc<LogCopy>) -> Vec<(Fate, Duration)> {
        let (shards, log, me) = (Arc::clone(&self.shards), Arc::clone(log), self.me);
        let sweep = move || {
            let mut kept = Vec::new();
            shards.retain(log.mount, |id, seal, age| {
                let fate = log.read(|log| judge(log, me, id, seal));
                kept.extend(matches!(fate, Fate::Loose | Fate::Orphaned).then_some((fate, age)));
                fate != Fate::Released
            });
            Ok(kept)
        };
        blocking(sweep).await.unwrap_or_default()
    }

    /// Waits until every unshipped file has all its shards on other nodes.
    pub async fn wait_until_unneeded(&self) {
        for mount in self.shards.mounts().into_iter().collect::<BTreeSet<_>>() {
            let log = self.cluster.log(mount);
            for round in 0_u64.. {
                let is_fresh = log.refresh().await.is_ok();
                let awaits_commit = self
                    .sweep(&log)
                    .await
                    .iter()
                    .any(|(fate, age)| *fate == Fate::Loose && *age < COMMIT_TIME);
                let files = log.read(|log| {
                    log.pending()
                        .filter_map(|it| it.shards())
                        .filter(|it| it.nodes.contains(&self.me))
                        .count()
                });
                if is_fresh && !awaits_commit && files == 0 {
                    break;
                }
                if round % 30 == 0 {
                    tracing::info!(
                        files,
                        "waiting until unshipped files are in the store or on other nodes"
                    );
                }
                sleep(TICK).await;
            }
        }
    }

    pub(super) async fn repair_shards(&self, log: &LogCopy) {
        loop {
            sleep(TICK).await;
            let now_ms = log.now_ms();
            let numbers: Vec<u64> = log.read(|now| {
                let old = now
                    .pending()
                    .filter(|record| now_ms.abs_diff(record.since_ms) >= REPAIR_AFTER_MS);
                old.filter(|record| self.lost_place(log, record).is_some())
                    .map(|record| record.number)
                    .collect()
            });
            let mut failure = None;
            for number in numbers {
                failure = self.repair(log, number).await.err().or(failure);
            }
            if let Some(error) = failure {
                tracing::warn!(%error, "an unshipped file has fewer shards than it should, and cannot be repaired yet");
                sleep(5 * TICK).await;
            }
        }
    }

    /// Returns the shard of `record` that this node has to rebuild: its own if that is gone, and as
    /// the first running holder, those of nodes that are dead or leaving.
    fn lost_place(&self, log: &LogCopy, record: &Record) -> Option<usize> {
        let (nodes, content) = (&record.shards()?.nodes, record.content()?.id);
        let place = nodes.iter().position(|node| *node == self.me)?;
        if !self.shards.has(log.mount, ShardId { content, place })
            && self.cluster.may_keep_shards(self.me)
        {
            return Some(place);
        }
        let is_first = nodes[..place]
            .iter()
            .all(|node| !self.cluster.is_running(*node));
        nodes
            .iter()
            .position(|node| is_first && !self.cluster.may_keep_shards(*node))
    }

    async fn repair(&self, log: &LogCopy, number: u64) -> Result<()> {
        let Some(record) = log.read(|log| log.record(number).filter(|it| it.is_pending()).cloned())
        else {
            return Ok(());
        };
        let (Some(place), Some(shards), Some(reader)) = (
            self.lost_place(log, &record),
            record.shards(),
            ShardReader::of(&self.cluster, log.mount, &record),
        ) else {
            return Ok(());
        };
        let old = shards.nodes[place];
        let mut spares = self.cluster.choose_nodes(&shards.nodes, MAX_SPARES);
        if self.cluster.may_keep_shards(old) {
            spares.insert(0, old);
        }
        let label = Label {
            written_ms: record.since_ms,
            ..Label::new(log, &record.path, shards.layout, shards.parts.clone())
        };
        let node = rebuild(&self.cluster, log.mount, &reader, &label, place, spares).await?;
        if node != old {
            // A long shard takes more than a term. Sealing it again only renews that.
            let label = Label::new(log, &record.path, shards.layout, label.parts);
            let (id, term) = (
                ShardId {
                    content: reader.content,
                    place,
                },
                label.term,
            );
            self.cluster
                .call(node, log.mount, NodeCall::Seal(id, label, 0), None)
                .await?;
            log.change(LogOp::Moved {
                id: reader.content,
                place,
                node,
                term,
            })
            .await?;
        }
        tracing::info!(path = record.path, from = %old, to = %node, "rebuilt a shard");
        Ok(())
    }
}

/// Decides about the shard `id` of the node `me`, and notes in `seal` which record needs it.
fn judge(log: &WriteLog, me: NodeId, id: ShardId, seal: &mut Seal) -> Fate {
    let header = log.header();
    let latest = log.with_content(id.content).next();
    match latest {
        Some(record)
            if record
                .shards()
                .is_some_and(|shards| shards.nodes.get(id.place) == Some(&me)) =>
        {
            (seal.log, seal.record) = (header.position.log, Some(record.number));
            Fate::Needed
        }
        _ if seal.log != header.position.log => Fate::Orphaned,
        None if seal.record.is_some_and(|number| number <= header.low_water) => Fate::Released,
        _ if log.has_expired(seal.term) => Fate::Released,
        _ => Fate::Loose,
    }
}

#[cfg(test)]
mod tests {
    use millpond_write_log::WriteId;

    use super::*;

    #[test]
    fn a_shard_without_a_record_goes_only_when_its_own_log_can_no_longer_take_it() {
        let id = ShardId {
            content: WriteId(1),
            place: 0,
        };
        let fate = |log: &WriteLog| {
            judge(
                log,
                NodeId(1),
                id,
                &mut Seal {
                    log: 7,
                    term: 0,
                    record: None,
                },
            )
        };
        let mut log = WriteLog::default();
        assert_eq!(fate(&log), Fate::Orphaned);
        log.renew_identity(7);
        for term in 1..=2 {
            assert_eq!(fate(&log), Fate::Loose);
            log.apply(&LogOp::Tidy { is_short: true }, 7 + term * TERM_MS)
                .unwrap();
        }
        assert_eq!(fate(&log), Fate::Released);
        log.renew_identity(8);
        assert_eq!(fate(&log), Fate::Orphaned);
    }
}
