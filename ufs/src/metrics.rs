//! Prometheus metrics of the calls to stores.

mod volume;

use millpond_proto::ErrorKind;
use prometheus_client::encoding::{EncodeLabelSet, EncodeLabelValue, LabelValueEncoder};
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::metrics::histogram::{Histogram, exponential_buckets};
use prometheus_client::registry::Registry;

use crate::erasure::ErasureMetrics;
use crate::error::UfsOp;
use crate::usage::{RequestKind, StoreUsage};
use std::ops::Deref;
use std::sync::Arc;
use std::time::Duration;
use volume::VolumeFamilies;
pub use volume::VolumeMetrics;

/// The metrics of all stores that a process has open.
///
/// A listing counts by page, and a read by stream. A duration includes the wait for a slot. The
/// limit on requests in flight adapts to the stores, which refuse with 429 or 503.
#[derive(Debug, Clone)]
pub struct UfsMetrics {
    /// The counters of the one store that is opened with this value.
    pub(crate) store: Arc<StoreUsage>,
    /// True if that store's driver counts its requests. Otherwise each call counts as one.
    pub(crate) sends_requests: bool,
    pub(crate) erasure: ErasureMetrics,
    volumes: VolumeFamilies,
    pub(crate) calls: CallMetrics,
}

millpond_proto::metrics! {
    #[derive(Clone)]
    pub(crate) struct CallMetrics {
        /// Calls to the under-store by operation and outcome
        requests: Family<CallLabels, Counter> = "millpond_ufs_requests",
        /// Bytes that reads from the under-store returned
        read_bytes: Counter = "millpond_ufs_read_bytes",
        /// Bytes that writes to the under-store sent
        written_bytes: Counter = "millpond_ufs_written_bytes",
        /// Duration of calls to the under-store, to the last byte
        durations: Family<OpLabel, Histogram, fn() -> Histogram> =
            "millpond_ufs_request_duration_seconds" => Family::new_with_constructor(new_histogram),
        /// Names in listings of the under-store that cannot be shown as files
        pub(crate) hidden_names: Counter = "millpond_ufs_hidden_names",
        /// Requests in flight at a store
        pub(crate) in_flight: Gauge = "millpond_ufs_in_flight_requests",
        /// Limit of requests in flight at a store, over all mounts
        pub(crate) limit: Gauge = "millpond_ufs_in_flight_limit",
        /// Requests that wait for a slot or for the budget of their mount
        pub(crate) waiting: Gauge = "millpond_ufs_waiting_requests",
        /// Attempts that a store refused or did not answer, retries included
        pub(crate) refused_attempts: Counter = "millpond_ufs_refused_attempts",
        /// Reductions of the limit of requests in flight, after a store refused some
        pub(crate) backoffs: Counter = "millpond_ufs_backoffs",
    }
}

/// Labels of the counter of calls.
#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
struct CallLabels {
    op: UfsOp,
    outcome: UfsOutcome,
}

/// Label of the histogram of durations.
#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
struct OpLabel {
    op: UfsOp,
}

/// The end of a call, as a metric label.
// The set is closed, so that the number of time series stays small.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) enum UfsOutcome {
    Ok,
    /// The caller dropped the call or the stream before its end.
    Cancelled,
    Failed(ErrorKind),
}

impl UfsMetrics {
    /// Creates the metrics and registers them under `millpond_ufs_`.
    pub fn new(registry: &mut Registry) -> Self {
        Self {
            store: Arc::default(),
            sends_requests: false,
            erasure: ErasureMetrics::register(registry),
            volumes: VolumeFamilies::register(registry),
            calls: CallMetrics::register(registry),
        }
    }

    /// Returns the metrics of the formatted volume at `uri`.
    pub fn of_volume(&self, uri: &str) -> VolumeMetrics {
        self.volumes.of(uri)
    }

    fn requests(&self, op: UfsOp, outcome: UfsOutcome) -> impl Deref<Target = Counter> {
        self.calls
            .requests
            .get_or_create(&CallLabels { op, outcome })
    }

    /// Counts a finished call and records its duration.
    pub(crate) fn observe(&self, op: UfsOp, outcome: UfsOutcome, seconds: f64) {
        self.store.count_call(op, Duration::from_secs_f64(seconds));
        if let Some(kind) = RequestKind::of_call(op).filter(|_| !self.sends_requests) {
            self.store.count_request(kind);
        }
        self.requests(op, outcome).inc();
        self.calls
            .durations
            .get_or_create(&OpLabel { op })
            .observe(seconds);
    }

    pub(crate) fn add_read_bytes(&self, bytes: u64) {
        self.calls.read_bytes.inc_by(bytes);
        self.store.count_bytes(bytes, 0);
    }

    pub(crate) fn add_written_bytes(&self, bytes: u64) {
        self.calls.written_bytes.inc_by(bytes);
        self.store.count_bytes(0, bytes);
    }
}

impl EncodeLabelValue for UfsOutcome {
    fn encode(&self, encoder: &mut LabelValueEncoder<'_>) -> Result<(), std::fmt::Error> {
        match self {
            Self::Ok => "ok",
            Self::Cancelled => "cancelled",
            Self::Failed(kind) => kind.name(),
        }
        .encode(encoder)
    }
}

/// Creates a histogram with buckets from 1 ms to 65 s.
fn new_histogram() -> Histogram {
    Histogram::new(exponential_buckets(0.001, 2.0, 17))
}

#[cfg(test)]
impl UfsMetrics {
    /// Returns the number of bytes that reads returned, over all mounts of the process.
    pub(crate) fn read_bytes(&self) -> u64 {
        self.calls.read_bytes.get()
    }

    /// Returns the number of successful calls of `op`, over all mounts of the process.
    pub(crate) fn succeeded(&self, op: UfsOp) -> u64 {
        self.requests(op, UfsOutcome::Ok).get()
    }

    /// Returns the number of calls of `op` that failed with `kind`.
    pub(crate) fn failed(&self, op: UfsOp, kind: ErrorKind) -> u64 {
        self.requests(op, UfsOutcome::Failed(kind)).get()
    }

    /// Returns how many times a concurrency limit was lowered because a store refused requests.
    pub(crate) fn backoffs(&self) -> u64 {
        self.calls.backoffs.get()
    }

    /// Returns the current limit on requests in flight, summed over all mounts.
    pub(crate) fn in_flight_limit(&self) -> u64 {
        self.calls.limit.get().unsigned_abs()
    }

    /// Returns the number of requests in flight.
    pub(crate) fn in_flight(&self) -> u64 {
        self.calls.in_flight.get().unsigned_abs()
    }

    /// Returns the number of requests that wait for a slot or for the rate budget of their mount.
    pub(crate) fn waiting(&self) -> u64 {
        self.calls.waiting.get().unsigned_abs()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_follow_the_convention() {
        let mut registry = Registry::default();
        let metrics = UfsMetrics::new(&mut registry);
        metrics.observe(UfsOp::Read, UfsOutcome::Failed(ErrorKind::Stale), 0.5);
        metrics.add_read_bytes(7);
        let mut text = String::new();
        prometheus_client::encoding::text::encode(&mut text, &registry)
            .expect("encoding into a string cannot fail");
        for line in [
            "millpond_ufs_requests_total{op=\"read\",outcome=\"stale\"} 1",
            "millpond_ufs_read_bytes_total 7",
            "millpond_ufs_request_duration_seconds_count{op=\"read\"} 1",
        ] {
            assert!(text.contains(line), "{line} is missing in\n{text}");
        }
    }
}
