//! Keeps the shards of unshipped files whole: rebuilds lost and damaged ones, moves those of leaving
//! nodes, and takes over those that came with another node's disk.

use std::sync::Arc;
use std::time::Duration;

use millpond_proto::{ErrorKind, NodeId};
use millpond_write_log::{LogOp, Record};
use tokio::time::sleep;

use super::{TICK, WriteBackNode};
use crate::LogCopy;
use crate::cluster::NodeCall;
use crate::failure::{Failure, Result, blocking};
use crate::shards::reader::ShardReader;
use crate::shards::target::{MAX_SPARES, RebuildFailure, Target};
use crate::shards::{Label, PIECE, ShardId, Stripe};

/// Age of a record at which its shards are checked and rebuilt. A healthy store has most by then.
const REPAIR_AFTER_MS: u64 = 10_000;

/// Rounds between two questions to a running node whose shard is here, too.
const ROUNDS_PER_QUESTION: u64 = 10;

/// Time that the check of each MiB takes at least, and the pause between two passes.
const SCRUB_TIME: Duration = Duration::from_millis(50);
const SCRUB_PAUSE: Duration = Duration::from_secs(3);

impl WriteBackNode {
    pub(super) async fn repair_shards(&self, log: &LogCopy) {
        for round in 0..u64::MAX {
            sleep(TICK).await;
            let mut failure = None;
            for (id, holder) in self.shards_of_others(log) {
                let may_ask = round % ROUNDS_PER_QUESTION == 0;
                failure = self.adopt(log, id, holder, may_ask).await.err().or(failure);
            }
            for record in old_records(log) {
                failure = self.repair(log, record.number).await.err().or(failure);
            }
            if let Some(error) = failure {
                tracing::warn!(%error, "an unshipped file has fewer shards than it should, and cannot be repaired yet");
                sleep(5 * TICK).await;
            }
        }
    }

    /// Returns the shards here that waiting records expect on other nodes, with those nodes.
    fn shards_of_others(&self, log: &LogCopy) -> Vec<(ShardId, NodeId)> {
        let mut found = Vec::new();
        for record in log.read(|log| Vec::from_iter(log.pending().cloned())) {
            let elsewhere = shards_of(&record)
                .into_iter()
                .filter(|(_, node)| *node != self.me);
            found.extend(elsewhere.filter(|(id, _)| self.shards.is_sound(log.mount, *id)));
        }
        found
    }

    /// Makes this node the holder of the shard `id`, if `holder` is gone or does not have it.
    async fn adopt(&self, log: &LogCopy, id: ShardId, holder: NodeId, may_ask: bool) -> Result<()> {
        if self.cluster.is_running(holder) {
            if !may_ask {
                return Ok(());
            }
            let touched = self.target(log, id, holder).tell(NodeCall::Touch).await;
            if !touched.is_err_and(|error| error.kind() == ErrorKind::NotFound) {
                return Ok(());
            }
        }
        tracing::info!(content = %id.content, from = %holder, "taking over a shard on this disk");
        log.change(LogOp::Adopt {
            id: id.content,
            place: id.place,
            node: self.me,
        })
        .await
    }

    /// Returns the shard of `record` that this node has to rebuild, and whether it stays here: its
    /// own if that cannot be read, and as the first running holder, those that need another node.
    fn lost_shard(&self, log: &LogCopy, record: &Record) -> Option<(ShardId, bool)> {
        let shards = shards_of(record);
        let own = shards.iter().position(|(_, node)| *node == self.me)?;
        if !self.shards.is_sound(log.mount, shards[own].0) && self.cluster.may_keep_shards(self.me)
        {
            return Some((shards[own].0, true));
        }
        if shards[..own]
            .iter()
            .any(|(_, it)| self.cluster.is_running(*it))
        {
            return None;
        }
        let is_misplaced = |(id, node): &&(ShardId, NodeId)| {
            !self.cluster.may_keep_shards(*node)
                || shards[..id.place].iter().any(|it| it.1 == *node)
        };
        shards.iter().find(is_misplaced).map(|(id, _)| (*id, false))
    }

    async fn repair(&self, log: &LogCopy, number: u64) -> Result<()> {
        let Some(record) = still_pending(log, number) else {
            return Ok(());
        };
        let (Some((id, stays)), Some(shards)) = (self.lost_shard(log, &record), record.shards())
        else {
            return Ok(());
        };
        let mut spares = self.cluster.choose_nodes(&shards.nodes, MAX_SPARES);
        if stays {
            // A disk that has damaged the shard twice comes last.
            let is_last = self.shards.was_replaced(log.mount, id);
            spares.insert(if is_last { spares.len() } else { 0 }, self.me);
        }
        let label = Label {
            written_ms: record.written_ms.unwrap_or(record.since_ms),
            ..Label::new(log, &record.path, shards.layout, shards.parts.clone())
        };
        let node = self.rebuild(log, &record, id, &label, spares).await?;
        let old = shards.nodes[id.place];
        if node != old {
            // A long shard takes more than a term. Sealing it again only renews that.
            let label = Label::new(log, &record.path, shards.layout, label.parts);
            self.target(log, id, node).seal(&label, 0).await?;
            log.change(LogOp::Moved {
                id: id.content,
                place: id.place,
                node,
                term: label.term,
            })
            .await?;
        }
        tracing::info!(path = record.path, from = %old, to = %node, "rebuilt a shard");
        Ok(())
    }

    /// Computes the shard `id` from the others, and seals it on the first of `spares` that takes it.
    async fn rebuild(
        &self,
        log: &LogCopy,
        record: &Record,
        id: ShardId,
        label: &Label,
        spares: Vec<NodeId>,
    ) -> Result<NodeId> {
        let cause = "a cache node has failed, and there is no other for its shard";
        let mut failure = Failure::new(ErrorKind::Unavailable, cause);
        let reader = ShardReader::of(&self.cluster, log.mount, record);
        let reader = reader.ok_or_else(Failure::not_found)?;
        for node in spares {
            let target = self.target(log, id, node);
            let stripes = Stripe::within(label.layout, &label.parts, 0..u64::MAX).collect();
            let sealed = match target.rebuild(&reader, stripes).await {
                Ok(digest) => target.seal(label, digest).await,
                Err(RebuildFailure::Source(error) | RebuildFailure::Target(error)) => Err(error),
            };
            match sealed {
                Ok(()) => return Ok(node),
                Err(error) => failure = error,
            }
            let _ = target.tell(NodeCall::Abort).await;
        }
        Err(failure)
    }

    /// Reads this node's shards of waiting files again and again, so that damage is found.
    pub(super) async fn scrub_shards(&self, log: &LogCopy) {
        loop {
            sleep(SCRUB_PAUSE).await;
            for record in old_records(log) {
                for (id, node) in shards_of(&record) {
                    if node == self.me {
                        self.scrub(log, &record, id).await;
                    }
                }
            }
        }
    }

    /// Reads the shard `id` of `record` up to its first failure, which the shard store notes. A
    /// shard that can be read to its end is sound, whatever has failed before.
    async fn scrub(&self, log: &LogCopy, record: &Record, id: ShardId) {
        let (Some(shards), mount) = (record.shards(), log.mount) else {
            return;
        };
        let stripes: Vec<_> = Stripe::within(shards.layout, &shards.parts, 0..u64::MAX).collect();
        for stripe in stripes {
            let (store, slot) = (Arc::clone(&self.shards), stripe.slot);
            if still_pending(log, record.number).is_none()
                || blocking(move || store.read(mount, id, slot)).await.is_err()
            {
                return;
            }
            let mebibytes = stripe.piece_len(shards.layout) as f64 / PIECE as f64;
            sleep(SCRUB_TIME.mul_f64(mebibytes.max(0.25))).await;
        }
        self.shards.note_sound(mount, id);
    }

    fn target(&self, log: &LogCopy, id: ShardId, node: NodeId) -> Target<'_> {
        Target {
            cluster: &self.cluster,
            mount: log.mount,
            node,
            id,
        }
    }
}

/// Returns the records that have waited for long.
fn old_records(log: &LogCopy) -> Vec<Arc<Record>> {
    let now_ms = log.now_ms();
    let is_old = |record: &&Arc<Record>| now_ms.abs_diff(record.since_ms) >= REPAIR_AFTER_MS;
    log.read(|log| log.pending().filter(is_old).cloned().collect())
}

fn still_pending(log: &LogCopy, number: u64) -> Option<Arc<Record>> {
    log.read(|log| log.record(number).filter(|it| it.is_pending()).cloned())
}

/// Returns the shards of `record`, each with its node.
pub(super) fn shards_of(record: &Record) -> Vec<(ShardId, NodeId)> {
    let (Some(content), Some(shards)) = (record.content().map(|it| it.id), record.shards()) else {
        return Vec::new();
    };
    let places = shards.nodes.iter().enumerate();
    places
        .map(|(place, node)| (ShardId { content, place }, *node))
        .collect()
}
