//! The client's counters.

pub(crate) mod disk;

use std::time::Duration;

use millpond_proto::ErrorKind;
use prometheus_client::encoding::{EncodeLabelSet, EncodeLabelValue, LabelValueEncoder};
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::metrics::histogram::{Histogram, exponential_buckets};
use prometheus_client::registry::Registry;

use crate::sources::{Origin, OriginBytes, SourceBytes};
use disk::DiskMetrics;

/// The client's metrics, all named `millpond_client_…`.
#[derive(Debug)]
pub(crate) struct ClientMetrics {
    read_bytes: ByOrigin<Counter>,
    fetch_duration: ByOrigin<Histogram>,
    fallbacks: Family<FallbackLabel, Counter>,
    /// Transfers that were sent a second time because the first one was slow.
    pub(crate) hedges: Counter,
    /// Attempts that were repeated because all sources failed.
    pub(crate) retries: Counter,
    /// Bytes of file data that this client itself read from a UFS.
    pub(crate) ufs_read_bytes: Counter,
    /// Bytes of file data received from cache nodes.
    pub(crate) peer_read_bytes: Counter,
    /// Bytes fetched before they were asked for.
    pub(crate) readahead_bytes: Counter,
    /// Bytes that were fetched ahead in vain, since their readers went away.
    pub(crate) recalled_bytes: Counter,
    /// Bytes of pieces in memory.
    pub(crate) cached_bytes: Gauge,
    /// Nodes that are bypassed because the store is faster.
    pub(crate) bypassed_nodes: Gauge,
    metadata: Family<MetadataLabel, Counter>,
    written_blocks: Family<WrittenBlockLabel, Counter>,
    /// Metrics of the local disk tier.
    pub(crate) disk: DiskMetrics,
    /// Look-ups and listing pages that failed at the store and were repeated.
    pub(crate) metadata_retries: Counter,
    /// Look-ups and listings that got the last known state.
    pub(crate) stale_answers: Counter,
    /// Stores that are down.
    pub(crate) unreachable_stores: Gauge,
}

/// One metric per origin of data.
// A struct in place of a map: reads are counted without a look-up.
#[derive(Debug)]
struct ByOrigin<M> {
    memory: M,
    disk: M,
    peer: M,
    ufs: M,
}

impl<M: Clone> ByOrigin<M> {
    /// Returns the metrics that `make` returns for each origin.
    fn from_fn(make: impl Fn(&SourceLabel) -> M) -> Self {
        let at = |source| make(&SourceLabel { source });
        Self {
            memory: at(SourceWord::Memory),
            disk: at(SourceWord::Disk),
            peer: at(SourceWord::Peer),
            ufs: at(SourceWord::Ufs),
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

/// The label of metrics by origin.
#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
struct SourceLabel {
    source: SourceWord,
}

/// The label value for an origin.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
enum SourceWord {
    Memory,
    Disk,
    Peer,
    Ufs,
}

/// The reason why a read went on to the next source.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) enum Fallback {
    /// The cluster has no node in service.
    NoNodes,
    /// The node is skipped, since it did not answer lately.
    BreakerOpen,
    /// The node could not be reached.
    Unreachable,
    /// The node answered too late.
    Timeout,
    /// The node stopped responding in the middle.
    Hung,
    /// The node responds, but takes too long.
    Slow,
    /// The node is bypassed, since the store was faster lately.
    Slower,
    /// The store is measured in place of a node that may be slower.
    Sampled,
    /// The node is overloaded.
    Busy,
    /// The data did not match its checksums.
    Corrupt,
    /// The node reports that the object changed or is gone, or that it may not read it.
    Refused,
    /// The node failed.
    Failed,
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

/// The label of fallbacks.
#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
struct FallbackLabel {
    reason: Fallback,
}

/// The place where a metadata question was answered.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) enum CacheOutcome {
    /// In the cache.
    Hit,
    /// By the store or a node.
    Miss,
}

/// The label of metadata questions.
#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
struct MetadataLabel {
    answer: CacheOutcome,
}

/// The fate of a block that was written here, on a mount whose written blocks go into the cache nodes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) enum CacheFillOutcome {
    /// A node holds it.
    Taken,
    /// Its node has no room for it.
    NotKept,
    /// No owner accepted it.
    Refused,
    /// Its owner fetches it from the store, since its bytes are not here any more.
    Fetched,
}

/// The label of written blocks.
#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
struct WrittenBlockLabel {
    outcome: CacheFillOutcome,
}

impl ClientMetrics {
    /// Registers all metrics.
    pub(crate) fn new(registry: &mut Registry) -> Self {
        let registry = registry.sub_registry_with_prefix("millpond_client");
        let read_bytes = Family::<SourceLabel, Counter>::default();
        registry.register(
            "read_bytes",
            "Bytes handed to readers, by where they came from",
            read_bytes.clone(),
        );
        let fetch_duration = Family::<SourceLabel, Histogram>::new_with_constructor(|| {
            Histogram::new(exponential_buckets(0.000_25, 2.0, 18))
        });
        registry.register(
            "fetch_duration_seconds",
            "Time to get one piece from a source",
            fetch_duration.clone(),
        );
        let fallbacks = Family::<FallbackLabel, Counter>::default();
        registry.register(
            "fallbacks",
            "Reads that went on to the next source",
            fallbacks.clone(),
        );
        let metadata = Family::<MetadataLabel, Counter>::default();
        registry.register(
            "metadata_lookups",
            "Metadata look-ups, by where they were answered",
            metadata.clone(),
        );
        let written_blocks = Family::<WrittenBlockLabel, Counter>::default();
        registry.register(
            "written_blocks",
            "Blocks written with cache_writes=true, by outcome at the cache nodes",
            written_blocks.clone(),
        );
        let disk = DiskMetrics::new(registry);
        let mut counter = |name: &str, help: &str| {
            let counter = Counter::<u64>::default();
            registry.register(name, help, counter.clone());
            counter
        };
        let hedges = counter(
            "hedges",
            "Transfers that were sent a second time because the first was slow",
        );
        let retries = counter(
            "retries",
            "Attempts that were repeated because all sources failed",
        );
        let ufs_read_bytes = counter("ufs_read_bytes", "File data read from a UFS directly");
        let readahead_bytes = counter(
            "readahead_bytes",
            "Bytes fetched before they were asked for",
        );
        let recalled_bytes = counter(
            "readahead_recalled_bytes",
            "Read-ahead that was cancelled because its readers had gone",
        );
        let metadata_retries = counter(
            "metadata_retries",
            "Look-ups and listings that failed and were repeated",
        );
        let stale_answers = counter(
            "stale_answers",
            "Look-ups and listings that got the last known state because the store was down",
        );
        let unreachable_stores = Gauge::<i64>::default();
        registry.register(
            "unreachable_stores",
            "Stores that cannot be reached now",
            unreachable_stores.clone(),
        );
        let cached_bytes = Gauge::<i64>::default();
        registry.register(
            "cached_bytes",
            "Bytes of file data in the local memory tier",
            cached_bytes.clone(),
        );
        let bypassed_nodes = Gauge::<i64>::default();
        registry.register(
            "bypassed_nodes",
            "Cache nodes that are bypassed because the store is faster",
            bypassed_nodes.clone(),
        );
        // Dashboards know this name from the first release.
        registry.register(
            "nodes_gone_round",
            "Former name of bypassed_nodes",
            bypassed_nodes.clone(),
        );
        Self {
            read_bytes: ByOrigin::from_fn(|label| read_bytes.get_or_create(label).clone()),
            fetch_duration: ByOrigin::from_fn(|label| fetch_duration.get_or_create(label).clone()),
            fallbacks,
            hedges,
            retries,
            ufs_read_bytes,
            peer_read_bytes: Counter::default(),
            readahead_bytes,
            recalled_bytes,
            cached_bytes,
            bypassed_nodes,
            metadata,
            written_blocks,
            disk,
            metadata_retries,
            stale_answers,
            unreachable_stores,
        }
    }

    /// Counts bytes handed to a reader.
    pub(crate) fn count_read(&self, bytes: OriginBytes) {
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
        self.fallbacks
            .get_or_create(&FallbackLabel { reason })
            .inc();
    }

    /// Counts a written block by its outcome at the cache nodes.
    pub(crate) fn count_written_block(&self, outcome: CacheFillOutcome) {
        self.written_blocks
            .get_or_create(&WrittenBlockLabel { outcome })
            .inc();
    }

    /// Counts a look-up of metadata, by whether the cache answered it.
    pub(crate) fn count_metadata(&self, answer: CacheOutcome) {
        self.metadata.get_or_create(&MetadataLabel { answer }).inc();
    }
}

impl SourceWord {
    /// Returns the label value.
    const fn label_value(self) -> &'static str {
        match self {
            Self::Memory => "memory",
            Self::Disk => "disk",
            Self::Peer => "peer",
            Self::Ufs => "ufs",
        }
    }
}

impl Fallback {
    /// Returns the label value.
    const fn label_value(self) -> &'static str {
        match self {
            Self::NoNodes => "no_nodes",
            Self::BreakerOpen => "breaker_open",
            Self::Unreachable => "unreachable",
            Self::Timeout => "timeout",
            Self::Hung => "hung",
            Self::Slow => "slow",
            Self::Slower => "slower",
            Self::Sampled => "sampled",
            Self::Busy => "busy",
            Self::Corrupt => "corrupt",
            Self::Refused => "refused",
            Self::Failed => "failed",
        }
    }
}

impl CacheOutcome {
    /// Returns the label value.
    const fn label_value(self) -> &'static str {
        match self {
            Self::Hit => "hit",
            Self::Miss => "miss",
        }
    }
}

impl CacheFillOutcome {
    /// Returns the label value.
    const fn label_value(self) -> &'static str {
        match self {
            Self::Taken => "taken",
            Self::NotKept => "not_kept",
            Self::Refused => "refused",
            Self::Fetched => "fetched",
        }
    }
}

/// Label values are words in lower case, whatever the variants are called.
macro_rules! encode_as_word {
    ($($label:ty),*) => {$(
        impl EncodeLabelValue for $label {
            fn encode(&self, encoder: &mut LabelValueEncoder<'_>) -> Result<(), std::fmt::Error> {
                EncodeLabelValue::encode(&self.label_value(), encoder)
            }
        }
    )*};
}

encode_as_word!(SourceWord, Fallback, CacheOutcome, CacheFillOutcome);
