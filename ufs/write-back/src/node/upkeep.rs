//! Deletes the shards that the log has released.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use millpond_proto::NodeId;
use millpond_write_log::{LogOp, TERM_MS, WriteLog};
use tokio::time::{Instant, sleep, timeout};

use super::{TICK, WriteBackNode};
use crate::LogCopy;
use crate::failure::blocking;
use crate::shards::ShardId;
use crate::shards::store::Seal;

/// Time in which a living writer commits the shards that it has sealed.
const COMMIT_TIME: Duration = Duration::from_secs(5);

/// The log's verdict on a sealed shard.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Fate {
    /// A record of its file waits, or cannot be released yet.
    Needed,
    /// It only serves reads, and goes when room is short.
    Shipped,
    /// No record names it, but one may still come.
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

    /// Has shipped shards released. Returns `false` if there are none left.
    pub(super) async fn make_room(&self) -> bool {
        *self.was_full.lock() = Some(Instant::now());
        let mut has_shipped = false;
        for mount in BTreeSet::from_iter(self.shards.mounts()) {
            let log = self.cluster.log(mount);
            let _ = timeout(TICK, log.refresh()).await;
            let kept = self.sweep(&log).await;
            has_shipped |= kept.iter().any(|(fate, _)| *fate == Fate::Shipped);
        }
        if has_shipped {
            sleep(TICK / 4).await;
        }
        has_shipped
    }

    /// Deletes released shards. Returns fate and age of those that stay, and that no record needs.
    async fn sweep(&self, log: &Arc<LogCopy>) -> Vec<(Fate, Duration)> {
        let (shards, log, me) = (Arc::clone(&self.shards), Arc::clone(log), self.me);
        let sweep = move || {
            let mut kept = Vec::new();
            shards.retain(log.mount, |id, seal, age| {
                let fate = log.read(|log| judge(log, me, id, seal));
                kept.extend(
                    (!matches!(fate, Fate::Needed | Fate::Released)).then_some((fate, age)),
                );
                fate != Fate::Released
            });
            Ok(kept)
        };
        blocking(sweep).await.unwrap_or_default()
    }

    /// Waits until every file that is unshipped or being written has all its shards on other nodes.
    pub async fn wait_until_unneeded(&self) {
        for mount in self.shards.mounts().into_iter().collect::<BTreeSet<_>>() {
            let log = self.cluster.log(mount);
            for round in 0_u64.. {
                let shards = Arc::clone(&self.shards);
                let has_writer = blocking(move || Ok(shards.has_writer(mount))).await;
                let has_writer = has_writer.unwrap_or(true);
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
                if is_fresh && !has_writer && !awaits_commit && files == 0 {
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
}

/// Decides about the shard `id` of the node `me`, and notes in `seal` which record needs it.
fn judge(log: &WriteLog, me: NodeId, id: ShardId, seal: &mut Seal) -> Fate {
    let header = log.header();
    let latest = log.with_content(id.content).next();
    // Under another node's name it may still be the only one, as when its disk has moved here.
    let waits = log.with_content(id.content).any(|it| it.is_pending());
    let holder = latest.and_then(|record| record.shards()?.nodes.get(id.place));
    match latest {
        Some(record) if waits || holder == Some(&me) => {
            (seal.log, seal.record) = (header.position.log, Some(record.number));
            match record.number <= log.high_water() {
                true => Fate::Shipped,
                false => Fate::Needed,
            }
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
