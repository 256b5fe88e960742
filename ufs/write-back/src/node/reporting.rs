//! Tells the leader of this node's troubles, for as long as they last.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use millpond_write_log::{REPORT_LIFETIME_MS, ShipperReport, WriteId};
use tokio::time::{Instant, timeout};

use super::refusals::Refusals;
use super::repair::shards_of;
use super::{TICK, WriteBackNode};
use crate::LogCopy;
use crate::failure::blocking;

/// Time after which an unchanged report is sent again. A new leader knows none.
const REPEAT_AFTER: Duration = Duration::from_millis(REPORT_LIFETIME_MS / 4);

impl WriteBackNode {
    pub(super) async fn report_troubles(&self, log: &LogCopy, refusals: &Refusals) {
        let mut sent = ShipperReport::new(log.mount, self.me);
        let mut sent_at = Instant::now();
        loop {
            let _ = timeout(TICK, refusals.news.notified()).await;
            let mut report = ShipperReport::new(log.mount, self.me);
            report.refused = log.read(|log| refusals.present(log));
            report.lost_shards = self.lost_shards(log).await;
            if report == sent && (report.is_empty() || sent_at.elapsed() < REPEAT_AFTER) {
                continue;
            }
            match self.cluster.leader.report(&report).await {
                Ok(()) => (sent, sent_at) = (report, Instant::now()),
                Err(error) => tracing::debug!(%error, "the leader has not taken a report"),
            }
        }
    }

    /// Returns the waiting contents whose shard this node should have, and cannot read.
    async fn lost_shards(&self, log: &LogCopy) -> BTreeSet<WriteId> {
        let own: Vec<_> = log.read(|log| {
            let all = log.pending().flat_map(|record| shards_of(record));
            all.filter(|(_, node)| *node == self.me).collect()
        });
        if own.is_empty() {
            return BTreeSet::new();
        }
        let shards = Arc::clone(&self.shards);
        let mount = log.mount;
        let find = move || {
            let lost = own.iter().filter(|(id, _)| !shards.is_sound(mount, *id));
            Ok(lost.map(|(id, _)| id.content).collect())
        };
        blocking(find).await.unwrap_or_default()
    }
}
