//! The metrics of FUSE mounts.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use prometheus_client::encoding::{EncodeLabelSet, EncodeLabelValue, LabelValueEncoder};
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::metrics::histogram::{Histogram, exponential_buckets};
use prometheus_client::registry::Registry;
use serde::{Deserialize, Serialize};

use crate::kernel_cache::passthrough::Passthrough;
use crate::latency::{LatencyCounts, LatencyHistogram};

/// Counters, histograms and gauges of the FUSE requests. Made once per process and shared by its
/// mounts.
#[derive(Debug)]
pub struct FuseMetrics {
    /// One counter per operation and outcome, so that counting takes no lock.
    requests: [[Counter; OUTCOMES]; OPS],
    durations: [Histogram; OPS],
    /// Finer histograms than `durations`, for `.millpond/stats`.
    latencies: [LatencyHistogram; OPS],
    /// The sum of the durations of each operation, in microseconds.
    total_us: [Counter; OPS],
    /// Reads that took [`STALL`] or longer.
    stalls: Counter,
    read_bytes: Counter,
    written_bytes: Counter,
    pub(crate) inodes: Gauge,
    pub(crate) open_files: Gauge,
    pub(crate) passthrough_opens: Counter,
    /// One gauge per state; the current state's is 1.
    passthrough: [Gauge; 4],
}

/// Operations as the metrics distinguish them.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) enum FuseOp {
    Lookup,
    Getattr,
    /// `open` and `create`.
    Open,
    Read,
    Release,
    Opendir,
    Readdir,
    Readdirplus,
    Readlink,
    Xattr,
    Statfs,
    Forget,
    /// Every call that changes files, names or attributes, and `close` and `fsync`, which upload
    /// them.
    Write,
    /// Lock calls.
    Other,
}

/// Result of a request, as the metrics distinguish them.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) enum FuseOutcome {
    /// Answered from memory, without waiting.
    Hit,
    /// Answered after waiting for a task.
    Miss,
    /// The name or attribute does not exist.
    NotFound,
    /// Refused because the mount is read-only.
    ReadOnly,
    /// Failed.
    Error,
}

const OPS: usize = 14;
const OUTCOMES: usize = 5;

const ALL_OPS: [FuseOp; OPS] = [
    FuseOp::Lookup,
    FuseOp::Getattr,
    FuseOp::Open,
    FuseOp::Read,
    FuseOp::Release,
    FuseOp::Opendir,
    FuseOp::Readdir,
    FuseOp::Readdirplus,
    FuseOp::Readlink,
    FuseOp::Xattr,
    FuseOp::Statfs,
    FuseOp::Forget,
    FuseOp::Write,
    FuseOp::Other,
];

const ALL_OUTCOMES: [FuseOutcome; OUTCOMES] = [
    FuseOutcome::Hit,
    FuseOutcome::Miss,
    FuseOutcome::NotFound,
    FuseOutcome::ReadOnly,
    FuseOutcome::Error,
];

/// A read that takes this long counts as a stall.
const STALL: Duration = Duration::from_millis(100);

impl FuseOp {
    /// Returns the operation's label.
    const fn name(self) -> &'static str {
        match self {
            Self::Lookup => "lookup",
            Self::Getattr => "getattr",
            Self::Open => "open",
            Self::Read => "read",
            Self::Release => "release",
            Self::Opendir => "opendir",
            Self::Readdir => "readdir",
            Self::Readdirplus => "readdirplus",
            Self::Readlink => "readlink",
            Self::Xattr => "xattr",
            Self::Statfs => "statfs",
            Self::Forget => "forget",
            Self::Write => "write",
            Self::Other => "other",
        }
    }
}

impl EncodeLabelValue for FuseOp {
    fn encode(&self, encoder: &mut LabelValueEncoder<'_>) -> Result<(), std::fmt::Error> {
        EncodeLabelValue::encode(&self.name(), encoder)
    }
}

impl EncodeLabelValue for FuseOutcome {
    fn encode(&self, encoder: &mut LabelValueEncoder<'_>) -> Result<(), std::fmt::Error> {
        let name = match self {
            Self::Hit => "hit",
            Self::Miss => "miss",
            Self::NotFound => "not_found",
            Self::ReadOnly => "read_only",
            Self::Error => "error",
        };
        EncodeLabelValue::encode(&name, encoder)
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
struct FuseRequestLabels {
    op: FuseOp,
    outcome: FuseOutcome,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
struct OpLabels {
    op: FuseOp,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
struct PassthroughLabels {
    state: Passthrough,
}

impl EncodeLabelValue for Passthrough {
    fn encode(&self, encoder: &mut LabelValueEncoder<'_>) -> Result<(), std::fmt::Error> {
        EncodeLabelValue::encode(&self.word(), encoder)
    }
}

impl FuseMetrics {
    /// Registers the metrics with `registry`.
    pub fn new(registry: &mut Registry) -> Self {
        let requests = Family::<FuseRequestLabels, Counter>::default();
        let durations = Family::<OpLabels, Histogram>::new_with_constructor(|| {
            // 1 us to about 16 s.
            Histogram::new(exponential_buckets(1e-6, 4.0, 13))
        });
        let read_bytes = Counter::default();
        let written_bytes = Counter::default();
        let stalls = Counter::default();
        let inodes = Gauge::default();
        let open_files = Gauge::default();
        let passthrough_opens = Counter::default();
        let passthrough = Family::<PassthroughLabels, Gauge>::default();
        registry.register(
            "millpond_fuse_requests",
            "Requests from the kernel by operation and outcome",
            requests.clone(),
        );
        registry.register(
            "millpond_fuse_request_duration_seconds",
            "Time from a request to its reply",
            durations.clone(),
        );
        registry.register(
            "millpond_fuse_read_bytes",
            "Bytes of file data given to the kernel",
            read_bytes.clone(),
        );
        registry.register(
            "millpond_fuse_written_bytes",
            "Bytes of file data taken from the kernel",
            written_bytes.clone(),
        );
        registry.register(
            "millpond_fuse_stalls",
            "Reads that took 100 ms or more",
            stalls.clone(),
        );
        registry.register(
            "millpond_fuse_inodes",
            "Inodes that the kernel knows",
            inodes.clone(),
        );
        registry.register(
            "millpond_fuse_open_files",
            "Files that are open",
            open_files.clone(),
        );
        registry.register(
            "millpond_fuse_passthrough_opens",
            "Opens of files that the kernel then reads itself",
            passthrough_opens.clone(),
        );
        registry.register(
            "millpond_fuse_passthrough",
            "1 for whether the kernel reads files of the local disk tier itself, or why not",
            passthrough.clone(),
        );
        let counter = |op, outcome| {
            requests
                .get_or_create(&FuseRequestLabels { op, outcome })
                .clone()
        };
        Self {
            requests: ALL_OPS.map(|op| ALL_OUTCOMES.map(|outcome| counter(op, outcome))),
            durations: ALL_OPS.map(|op| durations.get_or_create(&OpLabels { op }).clone()),
            latencies: ALL_OPS.map(|_| LatencyHistogram::new()),
            total_us: ALL_OPS.map(|_| Counter::default()),
            stalls,
            read_bytes,
            written_bytes,
            inodes,
            open_files,
            passthrough_opens,
            passthrough: Passthrough::ALL.map(|state| {
                passthrough
                    .get_or_create(&PassthroughLabels { state })
                    .clone()
            }),
        }
    }

    /// Returns the bytes of file data sent to the kernel.
    pub fn read_bytes(&self) -> u64 {
        self.read_bytes.get()
    }

    /// Returns the number of requests of all kinds.
    pub fn requests(&self) -> u64 {
        self.requests.iter().flatten().map(Counter::get).sum()
    }

    /// Returns the number of reads that took [`STALL`] or longer.
    pub(crate) fn stalls(&self) -> u64 {
        self.stalls.get()
    }

    /// Returns the statistics of each operation that was requested at least once, by its label.
    pub(crate) fn operations(&self) -> BTreeMap<String, OperationStats> {
        let stats = ALL_OPS.map(|op| {
            let latency_us = self.latencies[op as usize].counts();
            let stats = OperationStats {
                requests: self.requests_of(op),
                errors: self.requests[op as usize][FuseOutcome::Error as usize].get(),
                p50_us: latency_us.quantile(0.5),
                total_us: self.total_us[op as usize].get(),
                p99_us: latency_us.quantile(0.99),
                latency_us,
            };
            (op.name().to_owned(), stats)
        });
        let some = stats.into_iter().filter(|(_, stats)| stats.requests > 0);
        some.collect()
    }

    /// Sets the gauges to the current state of passthrough.
    pub(crate) fn set_passthrough(&self, holds: Passthrough) {
        for (gauge, state) in self.passthrough.iter().zip(Passthrough::ALL) {
            gauge.set(i64::from(state == holds));
        }
    }

    /// Returns the number of requests of one kind.
    pub(crate) fn requests_of(&self, op: FuseOp) -> u64 {
        self.requests[op as usize].iter().map(Counter::get).sum()
    }

    /// Counts bytes of file data sent to the kernel.
    pub(crate) fn add_read_bytes(&self, bytes: usize) {
        self.read_bytes.inc_by(bytes as u64);
    }

    /// Counts bytes of file data received from the kernel.
    pub(crate) fn add_written_bytes(&self, bytes: usize) {
        self.written_bytes.inc_by(bytes as u64);
    }

    /// Starts the timer of one request.
    pub(crate) fn start(self: &Arc<Self>, op: FuseOp) -> OpTimer {
        OpTimer {
            metrics: Arc::clone(self),
            op,
            started: Instant::now(),
        }
    }
}

/// Statistics of one kind of request.
#[derive(Debug, Default, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct OperationStats {
    /// Number of requests.
    pub requests: u64,
    /// Number of failed requests.
    pub errors: u64,
    /// The sum of their durations, in microseconds.
    pub total_us: u64,
    /// Median latency in microseconds. `None` without requests.
    pub p50_us: Option<u64>,
    /// 99th percentile of the latency in microseconds. `None` without requests.
    pub p99_us: Option<u64>,
    /// Requests by latency.
    pub latency_us: LatencyCounts,
}

/// Measures one request until its reply.
#[derive(Debug)]
pub(crate) struct OpTimer {
    metrics: Arc<FuseMetrics>,
    op: FuseOp,
    started: Instant,
}

impl OpTimer {
    /// Counts the request with its outcome and latency.
    pub(crate) fn finish(self, outcome: FuseOutcome) {
        let op = self.op as usize;
        let took = self.started.elapsed();
        self.metrics.requests[op][outcome as usize].inc();
        self.metrics.durations[op].observe(took.as_secs_f64());
        self.metrics.latencies[op].note(took);
        self.metrics.total_us[op].inc_by(took.as_micros() as u64);
        if self.op == FuseOp::Read && took >= STALL {
            self.metrics.stalls.inc();
        }
    }
}

#[cfg(test)]
mod tests {
    use prometheus_client::encoding::text::encode;

    use super::*;

    #[test]
    fn tables_are_in_the_order_of_the_enums() {
        for (at, op) in ALL_OPS.into_iter().enumerate() {
            assert_eq!(op as usize, at);
        }
        for (at, outcome) in ALL_OUTCOMES.into_iter().enumerate() {
            assert_eq!(outcome as usize, at);
        }
    }

    #[test]
    fn requests_bytes_and_times_are_exported() {
        let mut registry = Registry::default();
        let metrics = Arc::new(FuseMetrics::new(&mut registry));
        metrics.start(FuseOp::Read).finish(FuseOutcome::Hit);
        metrics.add_read_bytes(42);
        let mut text = String::new();
        encode(&mut text, &registry).unwrap();
        assert!(
            text.contains(r#"millpond_fuse_requests_total{op="read",outcome="hit"} 1"#),
            "{text}"
        );
        assert!(text.contains("millpond_fuse_read_bytes_total 42"), "{text}");
        assert!(
            text.contains(r#"millpond_fuse_request_duration_seconds_count{op="read"} 1"#),
            "{text}"
        );
    }
}
