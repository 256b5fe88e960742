//! The counters of a store.

use std::fmt;
use std::path::PathBuf;
use std::sync::atomic::{AtomicU64, Ordering};

use millpond_disk::BreakerState;

use crate::admission::{Admission, RefusalReason};

/// A snapshot of a store's counters. They start at 0 when the store is opened.
///
/// No inserted block disappears without a count. While no write is running:
///
/// - the number of inserts into the disk tier is `disk_writes` + `disk_present` + `disk_overtaken` + all of
///   `disk_refused`;
/// - `disk_found` + `disk_writes` equals `disk_blocks` + `disk_evictions` + `disk_dropped` + `disk_removed` +
///   `disk_lost`.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub struct TierStats {
    /// Memory that the blocks in the memory tier take, in bytes.
    pub memory_used: u64,
    /// Limit of the memory tier in bytes.
    pub memory_capacity: u64,
    /// Memory that held and pinned blocks take, in bytes.
    pub memory_held: u64,
    /// Number of blocks in the memory tier.
    pub memory_blocks: u64,
    /// Number of blocks that were larger than the memory tier.
    pub memory_refused: u64,
    /// Size of all block files in bytes, including those being written.
    pub disk_used: u64,
    /// Limit of the disk tier in bytes.
    pub disk_capacity: u64,
    /// Disk space that held and pinned blocks take, in bytes.
    pub disk_held: u64,
    /// Number of blocks in the disk tier.
    pub disk_blocks: u64,
    /// Bytes in the write buffer: accepted and not yet on disk.
    pub writing_bytes: u64,
    /// Number of blocks dropped from disk because a page did not match its checksum or bytes were missing.
    pub corrupt: u64,
    /// Number of blocks found on disk when the store was opened.
    pub disk_found: u64,
    /// Number of blocks written to disk.
    pub disk_writes: u64,
    /// Number of inserts of blocks that were already on disk or being written.
    pub disk_present: u64,
    /// Number of blocks that were evicted before their file was complete.
    pub disk_overtaken: u64,
    /// Number of blocks evicted from disk.
    pub disk_evictions: u64,
    /// Number of blocks dropped from disk because they were damaged or unreadable.
    pub disk_dropped: u64,
    /// Number of blocks removed from disk on request.
    pub disk_removed: u64,
    /// Number of blocks lost because their directory was removed.
    pub disk_lost: u64,
    /// Number of inserts that the disk tier refused, by reason.
    pub disk_refused: RefusedInserts,
    /// Number of failed disk operations.
    pub disk_errors: u64,
    /// Number of times that a disk operation exceeded its limit.
    pub disk_overdue: u64,
    /// Counters of the scrub.
    pub scrub: ScrubStats,
}

/// The work of the scrub since the store was opened.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub struct ScrubStats {
    /// Verified bytes.
    pub bytes: u64,
    /// Number of damaged blocks that were found and dropped.
    pub bad_blocks: u64,
    /// Number of complete passes over the tier.
    pub passes: u64,
    /// Progress of the current pass in thousandths. 0 between passes.
    pub permille: u64,
}

/// The state of one directory's breakers.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DiskHealth {
    /// The directory.
    pub dir: PathBuf,
    /// `Normal` if reads use the disk.
    pub reads: BreakerState,
    /// `Normal` if writes use the disk.
    pub writes: BreakerState,
    /// True if the file system leaves the directory less room than its capacity, and that is used up.
    pub is_full: bool,
}

/// The number of refused inserts for each reason.
#[derive(Default, Clone, Copy, PartialEq, Eq)]
pub struct RefusedInserts([u64; RefusalReason::ALL.len()]);

impl RefusedInserts {
    /// Returns the number of inserts refused for this reason.
    pub const fn count(&self, why: RefusalReason) -> u64 {
        self.0[why as usize]
    }

    /// Returns the number of all refused inserts.
    pub fn total(&self) -> u64 {
        self.0.iter().sum()
    }
}

impl fmt::Debug for RefusedInserts {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let reasons = RefusalReason::ALL
            .into_iter()
            .filter(|why| self.count(*why) > 0);
        f.debug_map()
            .entries(reasons.map(|why| (why, self.count(why))))
            .finish()
    }
}

/// The counters of one directory. They make up the disk part of [`TierStats`].
#[derive(Debug, Default)]
pub(crate) struct DiskCounters {
    pub(crate) corrupt: AtomicCounter,
    pub(crate) found: AtomicCounter,
    pub(crate) writes: AtomicCounter,
    pub(crate) present: AtomicCounter,
    pub(crate) overtaken: AtomicCounter,
    pub(crate) evictions: AtomicCounter,
    pub(crate) dropped: AtomicCounter,
    pub(crate) removed: AtomicCounter,
    pub(crate) lost: AtomicCounter,
    pub(crate) errors: AtomicCounter,
    pub(crate) overdue: AtomicCounter,
    pub(crate) scrubbed_bytes: AtomicCounter,
    pub(crate) scrub_bad: AtomicCounter,
    pub(crate) scrub_passes: AtomicCounter,
    /// Progress of the current scrub pass in thousandths.
    pub(crate) scrub_permille: AtomicU64,
    refused: [AtomicCounter; RefusalReason::ALL.len()],
}

impl DiskCounters {
    /// Counts the outcome of an insert and returns it. Callers do this once per insert.
    pub(crate) fn count_insert(&self, admission: Admission) -> Admission {
        match admission {
            Admission::Accepted => self.writes.inc(),
            Admission::Present => self.present.inc(),
            Admission::Evicted => self.overtaken.inc(),
            Admission::Refused(why) => self.refused[why as usize].inc(),
        }
        admission
    }

    /// Adds the counters to `stats`.
    pub(crate) fn add_to(&self, stats: &mut TierStats) {
        stats.corrupt += self.corrupt.value();
        stats.disk_found += self.found.value();
        stats.disk_writes += self.writes.value();
        stats.disk_present += self.present.value();
        stats.disk_overtaken += self.overtaken.value();
        stats.disk_evictions += self.evictions.value();
        stats.disk_dropped += self.dropped.value();
        stats.disk_removed += self.removed.value();
        stats.disk_lost += self.lost.value();
        stats.disk_errors += self.errors.value();
        stats.disk_overdue += self.overdue.value();
        for (sum, refused) in stats.disk_refused.0.iter_mut().zip(&self.refused) {
            *sum += refused.value();
        }
        stats.scrub.bytes += self.scrubbed_bytes.value();
        stats.scrub.bad_blocks += self.scrub_bad.value();
        stats.scrub.passes += self.scrub_passes.value();
        stats.scrub.permille += self.scrub_permille.load(Ordering::Relaxed);
    }
}

/// A counter that threads share.
#[derive(Debug, Default)]
pub(crate) struct AtomicCounter(AtomicU64);

impl AtomicCounter {
    pub(crate) fn inc(&self) {
        self.add(1);
    }

    pub(crate) fn add(&self, n: u64) {
        self.0.fetch_add(n, Ordering::Relaxed);
    }

    pub(crate) fn value(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_refusal_is_counted_under_its_own_reason() {
        let counters = DiskCounters::default();
        for (n, why) in RefusalReason::ALL.into_iter().enumerate() {
            for _ in 0..=n {
                counters.count_insert(Admission::Refused(why));
            }
        }
        let mut stats = TierStats::default();
        counters.add_to(&mut stats);
        for (n, why) in RefusalReason::ALL.into_iter().enumerate() {
            assert_eq!(stats.disk_refused.count(why), n as u64 + 1, "{why:?}");
        }
        assert_eq!(stats.disk_refused.total(), 28);
    }
}
