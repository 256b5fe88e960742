//! Prometheus metrics of formatted volumes.

use std::time::Duration;

use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;

type Labels = [(&'static str, String); 1];

millpond_proto::metrics! {
    /// The metrics of all volumes that a process has open.
    #[derive(Clone)]
    pub(super) struct VolumeFamilies {
        /// Time since the last backup of a volume's database began, or since its format
        backup_age: Family<Labels, Gauge> = "millpond_volume_backup_age_seconds",
        /// Intended time between the backups of a volume, or 0 for none
        backup_interval: Family<Labels, Gauge> = "millpond_volume_backup_interval_seconds",
        /// Time for which the oldest unused block has waited for its deletion
        garbage_age: Family<Labels, Gauge> = "millpond_volume_garbage_age_seconds",
        /// Bytes of unused blocks, at the process that collects them
        garbage_bytes: Family<Labels, Gauge> = "millpond_volume_garbage_bytes",
        /// Transactions that failed because of a volume's database
        database_errors: Family<Labels, Counter> = "millpond_volume_database_errors",
        /// Failed rounds of garbage collection, compaction and backup
        upkeep_failures: Family<Labels, Counter> = "millpond_volume_upkeep_failures",
    }
}

impl VolumeFamilies {
    pub(super) fn of(&self, uri: &str) -> VolumeMetrics {
        VolumeMetrics {
            all: self.clone(),
            labels: [("volume", uri.to_owned())],
        }
    }
}

/// The metrics of one open volume. Dropping this removes its gauges, which would keep its alerts
/// firing.
#[derive(Debug)]
pub struct VolumeMetrics {
    all: VolumeFamilies,
    labels: Labels,
}

impl VolumeMetrics {
    /// Sets the age of the last backup, the intended interval, and the age of the oldest garbage.
    pub fn show_ages(&self, backup: Duration, interval: Duration, garbage: Duration) {
        self.set(&self.all.backup_age, backup.as_secs());
        self.set(&self.all.backup_interval, interval.as_secs());
        self.set(&self.all.garbage_age, garbage.as_secs());
        // A rate needs a sample from before the first error.
        for counter in [&self.all.database_errors, &self.all.upkeep_failures] {
            counter.get_or_create(&self.labels).inc_by(0);
        }
    }

    /// Sets the bytes of the blocks that wait for their deletion.
    pub fn show_garbage(&self, bytes: u64) {
        self.set(&self.all.garbage_bytes, bytes);
    }

    /// Counts a transaction that failed because of the database.
    pub fn count_database_error(&self) {
        self.all.database_errors.get_or_create(&self.labels).inc();
    }

    /// Counts a failed round of background work.
    pub fn count_upkeep_failure(&self) {
        self.all.upkeep_failures.get_or_create(&self.labels).inc();
    }

    fn set(&self, gauge: &Family<Labels, Gauge>, value: u64) {
        gauge.get_or_create(&self.labels).set(value.cast_signed());
    }
}

impl Drop for VolumeMetrics {
    fn drop(&mut self) {
        for gauge in [
            &self.all.backup_age,
            &self.all.backup_interval,
            &self.all.garbage_age,
            &self.all.garbage_bytes,
        ] {
            gauge.remove(&self.labels);
        }
    }
}
