//! Counters of the local disk tier.

use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use serde::{Deserialize, Serialize};

use super::Label;

millpond_proto::metrics! {
    /// The tier's metrics, all named `millpond_client_disk_…`. Clones count together.
    #[derive(Clone, Default)]
    pub(crate) struct DiskMetrics {
        /// Fetched ranges offered to the local disk tier, by outcome
        offers: Family<Label<WriteOutcome>, Counter> = "inserts",
        /// Failures of the local disk
        errors: Family<Label<DiskFailure>, Counter> = "errors",
        /// Pages on the local disk that did not match their checksums
        pub(crate) corrupt_pages: Counter = "corrupt_pages",
        /// Bytes written to the local disk tier
        pub(crate) written_bytes: Counter = "written_bytes",
        /// Files removed to make room for others
        pub(crate) evicted_files: Counter = "evicted_files",
        /// Files removed because a later version is known
        pub(crate) replaced_files: Counter = "replaced_files",
        /// Disk space that the local disk tier uses
        pub(crate) used_bytes: Gauge = "used_bytes",
        /// Files in the local disk tier, whole or in part
        pub(crate) files: Gauge = "files",
    }
}

/// Counters of the local disk tier since the client started.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct DiskStats {
    /// Capacity in bytes.
    pub capacity: u64,
    /// Bytes of disk space in use.
    pub used: u64,
    /// Ranges of files that wait to be written.
    pub waiting: u64,
    /// Ranges that were not written because too many were waiting.
    pub busy: u64,
    /// Ranges that were not written because the tier is full.
    pub full: u64,
    /// Ranges that were not written because the disk failed.
    pub failed: u64,
    /// Files that were evicted to make room for others.
    pub evicted_files: u64,
}

millpond_proto::label_enum! {
    /// The outcome of writing a fetched range to the tier.
    pub(crate) enum WriteOutcome {
        /// Its whole pages are stored.
        Stored = "stored",
        /// It contains no whole page.
        Partial = "partial",
        /// Too many ranges were waiting.
        Busy = "busy",
        /// All space is taken by files in use, or by this one.
        Full = "full",
        /// The disk failed, or is not used for a while because it did.
        Failed = "failed",
    }
}

millpond_proto::label_enum! {
    /// The operation that failed.
    pub(crate) enum DiskFailure {
        /// Opening or reading a file.
        Read = "read",
        /// Writing or removing a file.
        Write = "write",
        /// Writing back data that the kernel had accepted.
        Sync = "sync",
    }
}

impl DiskMetrics {
    /// Counts a range that was to be written to the tier, by its outcome.
    pub(crate) fn count_offer(&self, outcome: WriteOutcome) {
        self.offers.get_or_create(&[("outcome", outcome)]).inc();
    }

    /// Returns the counters of this object in the form of [`DiskStats`]. The other fields are 0.
    pub(crate) fn stats(&self) -> DiskStats {
        let count = |outcome| self.offers.get_or_create(&[("outcome", outcome)]).get();
        DiskStats {
            busy: count(WriteOutcome::Busy),
            full: count(WriteOutcome::Full),
            failed: count(WriteOutcome::Failed),
            evicted_files: self.evicted_files.get(),
            ..DiskStats::default()
        }
    }

    /// Counts a failure of the disk.
    pub(crate) fn count_failure(&self, op: DiskFailure) {
        self.errors.get_or_create(&[("op", op)]).inc();
    }

    /// Returns the number of damaged pages.
    #[cfg(test)]
    pub(crate) fn corrupt(&self) -> u64 {
        self.corrupt_pages.get()
    }

    /// Returns the number of failed writes.
    #[cfg(test)]
    pub(crate) fn failures(&self) -> u64 {
        let op = DiskFailure::Write;
        self.errors.get_or_create(&[("op", op)]).get()
    }
}
