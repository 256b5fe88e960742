//! The metrics of FUSE mounts.

pub(crate) mod latency;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use fuser::Errno;
use prometheus_client::encoding::EncodeLabelSet;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::metrics::histogram::{Histogram, exponential_buckets};
use prometheus_client::registry::Registry;
use serde::{Deserialize, Serialize};

use crate::reply::{DeviceReply, Reply};
use latency::{LatencyCounts, LatencyHistogram};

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
    /// One gauge per state; the current state's is 1.
    passthrough: [Gauge; Passthrough::ALL.len()],
    pub(crate) exported: Exported,
}

millpond_proto::metrics! {
    /// The metrics that Prometheus reads.
    pub(crate) struct Exported {
        /// Requests from the kernel by operation and outcome
        requests: Family<FuseRequestLabels, Counter> = "requests",
        /// Time from a request to its reply
        // 1 us to about 16 s.
        durations: Family<Label<FuseOp>, Histogram> = "request_duration_seconds" =>
            Family::new_with_constructor(|| Histogram::new(exponential_buckets(1e-6, 4.0, 13))),
        /// Bytes of file data given to the kernel
        pub(crate) read_bytes: Counter = "read_bytes",
        /// Bytes of file data taken from the kernel
        written_bytes: Counter = "written_bytes",
        /// Reads that took 100 ms or more
        pub(crate) stalls: Counter = "stalls",
        /// Inodes that the kernel knows
        pub(crate) inodes: Gauge = "inodes",
        /// Files that are open
        pub(crate) open_files: Gauge = "open_files",
        /// Opens of files that the kernel then reads itself
        pub(crate) passthrough_opens: Counter = "passthrough_opens",
        /// 1 for whether the kernel reads files of the local disk tier itself, or why not
        passthrough: Family<Label<Passthrough>, Gauge> = "passthrough",
    }
}

millpond_proto::label_enum! {
    /// Operations as the metrics distinguish them.
    pub(crate) enum FuseOp {
        Lookup = "lookup",
        Getattr = "getattr",
        /// `open` and `create`.
        Open = "open",
        Read = "read",
        Release = "release",
        Opendir = "opendir",
        Readdir = "readdir",
        Readdirplus = "readdirplus",
        Readlink = "readlink",
        Xattr = "xattr",
        Statfs = "statfs",
        Forget = "forget",
        /// Every call that changes files, names or attributes, and `close` and `fsync`, which upload
        /// them.
        Write = "write",
        /// Lock calls.
        Other = "other",
    }
}

millpond_proto::label_enum! {
    /// Result of a request, as the metrics distinguish them.
    pub(crate) enum FuseOutcome {
        /// Answered from memory, without waiting.
        Hit = "hit",
        /// Answered after waiting for a task.
        Miss = "miss",
        /// The name or attribute does not exist.
        NotFound = "not_found",
        /// Refused because the mount is read-only.
        ReadOnly = "read_only",
        /// Failed.
        Error = "error",
    }
}

millpond_proto::label_enum! {
    /// Tells if the kernel reads files of the cache directory itself, or why not.
    pub(crate) enum Passthrough {
        /// The kernel may.
        Available = "available",
        /// This process lacks CAP_SYS_ADMIN.
        NoRight = "no_right",
        /// The kernel does not support it, or not for the file system of the cache directory.
        NoKernel = "no_kernel",
        /// There is no cache directory, or passthrough is switched off.
        Off = "off",
    }
}

const OPS: usize = FuseOp::ALL.len();
const OUTCOMES: usize = FuseOutcome::ALL.len();

/// A read that takes this long counts as a stall.
const STALL: Duration = Duration::from_millis(100);

#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
struct FuseRequestLabels {
    op: FuseOp,
    outcome: FuseOutcome,
}

/// The name and value of a metric's only label.
type Label<V> = [(&'static str, V); 1];

impl FuseMetrics {
    /// Registers the metrics with `registry`.
    pub fn new(registry: &mut Registry) -> Self {
        let exported = Exported::register(registry.sub_registry_with_prefix("millpond_fuse"));
        let counter = |op, outcome| {
            let labels = FuseRequestLabels { op, outcome };
            exported.requests.get_or_create_owned(&labels)
        };
        let histogram = |op| exported.durations.get_or_create_owned(&[("op", op)]);
        let gauge = |state| {
            let labels = [("state", state)];
            exported.passthrough.get_or_create_owned(&labels)
        };
        Self {
            requests: FuseOp::ALL.map(|op| FuseOutcome::ALL.map(|outcome| counter(op, outcome))),
            durations: FuseOp::ALL.map(histogram),
            latencies: FuseOp::ALL.map(|_| LatencyHistogram::new()),
            total_us: FuseOp::ALL.map(|_| Counter::default()),
            passthrough: Passthrough::ALL.map(gauge),
            exported,
        }
    }

    /// Returns the number of requests of all kinds.
    pub(crate) fn requests(&self) -> u64 {
        self.requests.iter().flatten().map(Counter::get).sum()
    }

    /// Returns the statistics of each operation that was requested at least once, by its label.
    pub(crate) fn operations(&self) -> BTreeMap<String, OperationStats> {
        let stats = FuseOp::ALL.map(|op| {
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
        self.exported.read_bytes.inc_by(bytes as u64);
    }

    /// Counts bytes of file data received from the kernel.
    pub(crate) fn add_written_bytes(&self, bytes: usize) {
        self.exported.written_bytes.inc_by(bytes as u64);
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
    /// Counts a request that has waited for a task and ended with `result`, which it returns.
    pub(crate) fn count<T, E>(self, result: Result<T, E>) -> Result<T, E> {
        self.finish(match result {
            Ok(_) => FuseOutcome::Miss,
            Err(_) => FuseOutcome::Error,
        });
        result
    }

    /// Counts the request as failed, and replies with `errno`.
    pub(crate) fn fail(self, reply: Reply<impl DeviceReply>, errno: Errno) {
        self.finish(FuseOutcome::Error);
        reply.error(errno);
    }

    /// Counts the request with its outcome and latency.
    pub(crate) fn finish(self, outcome: FuseOutcome) {
        let op = self.op as usize;
        let took = self.started.elapsed();
        self.metrics.requests[op][outcome as usize].inc();
        self.metrics.durations[op].observe(took.as_secs_f64());
        self.metrics.latencies[op].note(took);
        self.metrics.total_us[op].inc_by(took.as_micros() as u64);
        if self.op == FuseOp::Read && took >= STALL {
            self.metrics.exported.stalls.inc();
        }
    }
}

#[cfg(test)]
mod tests {
    use prometheus_client::encoding::text::encode;

    use super::*;

    #[test]
    fn tables_are_in_the_order_of_the_enums() {
        for (at, op) in FuseOp::ALL.into_iter().enumerate() {
            assert_eq!(op as usize, at);
        }
        for (at, outcome) in FuseOutcome::ALL.into_iter().enumerate() {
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
