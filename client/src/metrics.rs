//! The client's counters.

pub(crate) mod disk;

use std::time::Duration;

use millpond_proto::ErrorKind;
use prometheus_client::encoding::{EncodeMetric, MetricEncoder};
use prometheus_client::metrics::MetricType;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::metrics::histogram::{Histogram, exponential_buckets};
use prometheus_client::registry::Registry;

use crate::sources::{Origin, OriginBytes, SourceBytes};
use disk::DiskMetrics;

millpond_proto::metrics! {
    /// The client's metrics, all named `millpond_client_…`.
    pub(crate) struct ClientMetrics {
        /// Bytes handed to readers, by where they came from
        read_bytes: ByOrigin<Counter> = "read_bytes" => ByOrigin::from_fn(Counter::default),
        /// Time to get one piece from a source
        fetch_duration: ByOrigin<Histogram> = "fetch_duration_seconds" =>
            ByOrigin::from_fn(|| Histogram::new(exponential_buckets(0.000_25, 2.0, 18))),
        /// Reads that went on to the next source
        fallbacks: Family<Label<Fallback>, Counter> = "fallbacks",
        /// Transfers that were sent a second time because the first was slow
        pub(crate) hedges: Counter = "hedges",
        /// Attempts that were repeated because all sources failed
        pub(crate) retries: Counter = "retries",
        /// File data read from a UFS directly
        pub(crate) ufs_read_bytes: Counter = "ufs_read_bytes",
        /// Bytes of file data received from cache nodes.
        pub(crate) peer_read_bytes: Counter,
        /// Bytes fetched before they were asked for
        pub(crate) readahead_bytes: Counter = "readahead_bytes",
        /// Bytes fetched ahead that a program has then read
        pub(crate) readahead_used_bytes: Counter = "readahead_used_bytes",
        /// Read-ahead that was cancelled because its readers had gone
        pub(crate) recalled_bytes: Counter = "readahead_recalled_bytes",
        /// Bytes of file data in the local memory tier
        pub(crate) cached_bytes: Gauge = "cached_bytes",
        /// Cache nodes that are bypassed because the store is faster
        pub(crate) bypassed_nodes: Gauge = "bypassed_nodes",
        /// Metadata lookups, by where they were answered
        metadata: Family<Label<CacheOutcome>, Counter> = "metadata_lookups",
        /// Blocks written with cache_writes=true, by outcome at the cache nodes
        written_blocks: Family<Label<CacheFillOutcome>, Counter> = "written_blocks",
        /// Metrics of the local disk tier.
        pub(crate) disk: DiskMetrics,
        /// Lookups and listings that failed and were repeated
        pub(crate) metadata_retries: Counter = "metadata_retries",
        /// Lookups and listings that got the last known state because the store was down
        pub(crate) stale_answers: Counter = "stale_answers",
        /// Stores that cannot be reached now
        pub(crate) unreachable_stores: Gauge = "unreachable_stores",
    }
}

/// The name and value of a metric's only label.
type Label<V> = [(&'static str, V); 1];

/// One metric per origin of data, which is exported with the label `source`.
// A struct in place of a map: reads are counted without a lookup.
#[derive(Debug, Clone)]
struct ByOrigin<M> {
    memory: M,
    disk: M,
    peer: M,
    ufs: M,
}

impl<M: EncodeMetric> EncodeMetric for ByOrigin<M> {
    fn encode(&self, mut encoder: MetricEncoder<'_>) -> std::fmt::Result {
        for (source, metric) in [
            ("memory", &self.memory),
            ("disk", &self.disk),
            ("peer", &self.peer),
            ("ufs", &self.ufs),
        ] {
            metric.encode(encoder.encode_family(&[("source", source)])?)?;
        }
        Ok(())
    }

    fn metric_type(&self) -> MetricType {
        self.memory.metric_type()
    }
}

impl<M> ByOrigin<M> {
    /// Calls `make` once for each origin.
    fn from_fn(make: impl Fn() -> M) -> Self {
        Self {
            memory: make(),
            disk: make(),
            peer: make(),
            ufs: make(),
        }
    }

    /// Returns the metric for data that came from `origin`.
    const fn for_origin(&self, origin: Origin) -> &M {
        match origin {
            Origin::Memory => &self.memory,
            Origin::Disk => &self.disk,
            Origin::NodeMemory | Origin::NodeDisk => &self.peer,
            Origin::Ufs => &self.ufs,
        }
    }
}

millpond_proto::label_enum! {
    /// The reason why a read went on to the next source.
    pub(crate) enum Fallback {
        /// The cluster has no node in service.
        NoNodes = "no_nodes",
        /// The node is skipped, since it did not answer lately.
        BreakerOpen = "breaker_open",
        /// The node could not be reached.
        Unreachable = "unreachable",
        /// The node answered too late.
        Timeout = "timeout",
        /// The node stopped responding in the middle.
        Hung = "hung",
        /// The node responds, but takes too long.
        Slow = "slow",
        /// The node is bypassed, since the store was faster lately.
        Slower = "slower",
        /// The store is measured in place of a node that may be slower.
        Sampled = "sampled",
        /// The node is overloaded.
        Busy = "busy",
        /// The data did not match its checksums.
        Corrupt = "corrupt",
        /// The node reports that the object changed or is gone, or that it may not read it.
        Refused = "refused",
        /// The node failed.
        Failed = "failed",
    }
}

impl From<ErrorKind> for Fallback {
    /// Returns the reason that is counted for a node's failure of this kind.
    fn from(kind: ErrorKind) -> Self {
        match kind {
            ErrorKind::Busy => Self::Busy,
            ErrorKind::Unavailable => Self::Unreachable,
            ErrorKind::Timeout => Self::Timeout,
            ErrorKind::Corrupt => Self::Corrupt,
            ErrorKind::NotFound
            | ErrorKind::Invalid
            | ErrorKind::Unsupported
            | ErrorKind::Denied
            | ErrorKind::Stale => Self::Refused,
            ErrorKind::Internal => Self::Failed,
        }
    }
}

millpond_proto::label_enum! {
    /// The place where a metadata question was answered.
    pub(crate) enum CacheOutcome {
        /// In the cache.
        Hit = "hit",
        /// By the store or a node.
        Miss = "miss",
    }
}

millpond_proto::label_enum! {
    /// The fate of a block that was written here, on a mount whose written blocks go into the cache nodes.
    pub(crate) enum CacheFillOutcome {
        /// A node holds it.
        Taken = "taken",
        /// Its node has no room for it.
        NotKept = "not_kept",
        /// No owner accepted it.
        Refused = "refused",
        /// Its owner fetches it from the store, since its bytes are not here any more.
        Fetched = "fetched",
    }
}

impl ClientMetrics {
    /// Registers all metrics.
    pub(crate) fn new(registry: &mut Registry) -> Self {
        let registry = registry.sub_registry_with_prefix("millpond_client");
        let metrics = Self {
            disk: DiskMetrics::register(registry.sub_registry_with_prefix("disk")),
            ..Self::register(registry)
        };
        // Dashboards know this name from the first release.
        registry.register(
            "nodes_gone_round",
            "Former name of bypassed_nodes",
            metrics.bypassed_nodes.clone(),
        );
        metrics
    }

    /// Counts bytes handed to a reader.
    pub(crate) fn count_read(&self, bytes: OriginBytes) {
        if bytes.ahead > 0 {
            self.readahead_used_bytes.inc_by(bytes.ahead);
        }
        for origin in [
            Origin::Memory,
            Origin::Disk,
            Origin::NodeMemory,
            Origin::NodeDisk,
            Origin::Ufs,
        ] {
            if bytes.of(origin) > 0 {
                self.read_bytes.for_origin(origin).inc_by(bytes.of(origin));
            }
        }
    }

    /// Returns the bytes handed to readers so far.
    pub(crate) fn sources(&self) -> SourceBytes {
        SourceBytes {
            memory: self.read_bytes.memory.get(),
            disk: self.read_bytes.disk.get(),
            peer: self.read_bytes.peer.get(),
            ufs: self.read_bytes.ufs.get(),
        }
    }

    /// Records how long the fetch of one range from `origin` took.
    pub(crate) fn observe_fetch(&self, origin: Origin, took: Duration) {
        self.fetch_duration
            .for_origin(origin)
            .observe(took.as_secs_f64());
    }

    /// Counts a read that went on to the next source.
    pub(crate) fn count_fallback(&self, reason: Fallback) {
        self.fallbacks.get_or_create(&[("reason", reason)]).inc();
    }

    /// Counts a written block by its outcome at the cache nodes.
    pub(crate) fn count_written_block(&self, outcome: CacheFillOutcome) {
        self.written_blocks
            .get_or_create(&[("outcome", outcome)])
            .inc();
    }

    /// Counts a lookup of metadata, by whether the cache answered it.
    pub(crate) fn count_metadata(&self, answer: CacheOutcome) {
        self.metadata.get_or_create(&[("answer", answer)]).inc();
    }
}
