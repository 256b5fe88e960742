//! Keeps the order of times in a store that gives a file the second in which its upload begins.
//!
//! Programs see that time once the record is released. So a file that was closed in a later second
//! than another is also begun in a later one.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use millpond_write_log::{Record, RecordState, WriteLog};
use tokio::time::sleep;

use super::Shipper;

/// The newest seconds of a backlog that stay apart. It is shipped at most this much later.
const MAX_SECONDS: usize = 10;

/// Records before a file with which it is compared.
const LOOKBACK: u64 = 256;

/// Allowance for the difference between the clocks of the leader and the store.
const CLOCK_MARGIN_MS: u64 = 20;

impl Shipper {
    /// Reports whether the files of earlier seconds have their times, so that `record` can begin.
    pub(super) fn can_get_own_second(&self, log: &WriteLog, record: &Record) -> bool {
        let has_time = |it: &&Arc<Record>| {
            !it.is_pending() || it.claim().is_some_and(|claim| claim.upload.is_some())
        };
        self.store.abilities().attributes || older_files(log, record).iter().all(has_time)
    }

    /// Waits until the last second is over in which an older file may have got its time.
    pub(super) async fn wait_for_own_second(&self, record: &Record) {
        if self.store.abilities().attributes {
            return;
        }
        let now_ms = self.log.now_ms();
        let stamped_ms = |it: &Arc<Record>| match it.is_pending() {
            true => now_ms,
            false => it.since_ms.min(now_ms),
        };
        let last_ms = self
            .log
            .read(|log| older_files(log, record).into_iter().map(stamped_ms).max());
        let start_ms = last_ms.map_or(0, |ms| (ms / 1000 + 1) * 1000 + CLOCK_MARGIN_MS);
        if start_ms > now_ms {
            sleep(Duration::from_millis(start_ms - now_ms)).await;
        }
    }
}

/// Returns the other files that must get an earlier time than that of `record`. There are none
/// in a crowd and far back in a backlog, where shipping has to catch up.
fn older_files<'a>(log: &'a WriteLog, record: &Record) -> Vec<&'a Arc<Record>> {
    let second = |it: &Record| {
        let is_file = it.content().is_some() && !it.is_upload_part();
        (is_file && it.state != RecordState::Skipped).then_some(it.written_ms? / 1000)
    };
    let from = record.number.saturating_sub(LOOKBACK);
    let Some(own) = second(record).filter(|_| log.header().crowded <= from) else {
        return Vec::new();
    };
    let later = log.records_after(record.number).filter_map(|it| second(it));
    if BTreeSet::from_iter(later.filter(|it| *it > own)).len() >= MAX_SECONDS {
        return Vec::new();
    }
    let earlier = log
        .records_after(from)
        .take_while(|it| it.number < record.number);
    earlier
        .filter(|it| it.path != record.path && second(it).is_some_and(|it| it < own))
        .collect()
}
