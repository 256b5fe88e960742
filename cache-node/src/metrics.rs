//! The node's counters. Prometheus and heartbeats read the same ones.

mod store;

use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::{Duration, Instant};

use prometheus_client::encoding::{EncodeLabelSet, EncodeLabelValue, LabelValueEncoder};
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::metrics::histogram::{Histogram, exponential_buckets};
use prometheus_client::registry::{Registry, Unit};

use millpond_proto::wire::frame::Tier;
use millpond_proto::{ErrorKind, NodeStats};
use millpond_store::{BlockStore, BreakerState, DiskHealth};

pub use self::store::StoreCollector;

/// The metrics of one node.
#[derive(Debug)]
pub struct NodeMetrics {
    started: Instant,
    block_reads: Family<ReadLabels, Counter>,
    fills: Family<FillLabels, Counter>,
    fill_duration: Family<FillLabels, Histogram>,
    /// Number of fills, including those that wait.
    pub fills_in_flight: Gauge,
    /// Bytes of blocks sent to clients and nodes.
    pub served_bytes: Counter,
    /// Number of reads sent to the UFS for block data.
    pub ufs_reads: Counter,
    /// Number of fills that another fill's read from the UFS has served.
    pub joined_fills: Counter,
    /// Bytes of blocks received from the UFS.
    pub ufs_bytes: Counter,
    /// Bytes of blocks received from other nodes.
    pub peer_bytes: Counter,
    puts: Family<PutLabels, Counter>,
    drained: Family<PutLabels, Counter>,
    drain_left: Gauge,
    metadata_answers: Family<MetadataLabels, Counter>,
    /// Number of metadata requests sent to the UFS: one per path or page of a listing.
    pub metadata_requests: Counter,
    /// Memory that cached names take.
    pub(crate) name_bytes: Gauge,
    /// Epoch of the cluster view in use.
    pub epoch: Gauge,
    /// Number of heartbeats that a coordinator acknowledged.
    pub heartbeats: Counter,
    /// Number of heartbeats that failed.
    pub heartbeat_failures: Counter,
}

impl NodeMetrics {
    /// Registers the node's metrics under `millpond_node_`.
    pub fn new(registry: &mut Registry) -> Arc<Self> {
        let metrics = Self {
            started: Instant::now(),
            block_reads: Family::default(),
            fills: Family::default(),
            fill_duration: Family::new_with_constructor(|| {
                Histogram::new(exponential_buckets(0.001, 2.0, 16))
            }),
            fills_in_flight: Gauge::default(),
            served_bytes: Counter::default(),
            ufs_reads: Counter::default(),
            joined_fills: Counter::default(),
            ufs_bytes: Counter::default(),
            peer_bytes: Counter::default(),
            puts: Family::default(),
            drained: Family::default(),
            drain_left: Gauge::default(),
            metadata_answers: Family::default(),
            metadata_requests: Counter::default(),
            name_bytes: Gauge::default(),
            epoch: Gauge::default(),
            heartbeats: Counter::default(),
            heartbeat_failures: Counter::default(),
        };
        let node = registry.sub_registry_with_prefix("millpond_node");
        node.register(
            "block_reads",
            "Block requests by tier and outcome",
            metrics.block_reads.clone(),
        );
        node.register(
            "fills",
            "Fills by source and outcome",
            metrics.fills.clone(),
        );
        node.register_with_unit(
            "fill_duration",
            "Time from the start of a fill to its end",
            Unit::Seconds,
            metrics.fill_duration.clone(),
        );
        node.register(
            "fills_in_flight",
            "Fills that are running or waiting",
            metrics.fills_in_flight.clone(),
        );
        node.register_with_unit(
            "served",
            "Block bytes sent to clients and nodes",
            Unit::Bytes,
            metrics.served_bytes.clone(),
        );
        node.register(
            "ufs_reads",
            "Ranged reads sent to the UFS for block data",
            metrics.ufs_reads.clone(),
        );
        node.register(
            "joined_fills",
            "Fills that the ranged read of another fill served",
            metrics.joined_fills.clone(),
        );
        node.register_with_unit(
            "ufs_read",
            "Block bytes received from the UFS",
            Unit::Bytes,
            metrics.ufs_bytes.clone(),
        );
        node.register(
            "put_blocks",
            "Blocks that clients and other nodes offered, by outcome",
            metrics.puts.clone(),
        );
        node.register(
            "drained_blocks",
            "Blocks handed over to their new owners, by outcome",
            metrics.drained.clone(),
        );
        node.register(
            "drain_left",
            "Blocks that are still to be handed over",
            metrics.drain_left.clone(),
        );
        node.register(
            "metadata_answers",
            "Answered metadata requests by operation and source",
            metrics.metadata_answers.clone(),
        );
        node.register(
            "metadata_requests",
            "Metadata requests sent to the UFS",
            metrics.metadata_requests.clone(),
        );
        node.register_with_unit(
            "names",
            "Memory that cached attributes and listings take",
            Unit::Bytes,
            metrics.name_bytes.clone(),
        );
        node.register("epoch", "Epoch of the view in use", metrics.epoch.clone());
        node.register(
            "heartbeats",
            "Heartbeats that a coordinator acknowledged",
            metrics.heartbeats.clone(),
        );
        node.register(
            "heartbeat_failures",
            "Heartbeats that no coordinator acknowledged",
            metrics.heartbeat_failures.clone(),
        );
        Arc::new(metrics)
    }

    /// Counts an answer about the attributes of a path.
    pub fn count_stat(&self, from: AnswerSource) {
        self.count_metadata(MetadataOp::Stat, from);
    }

    /// Counts an answer with a page of a directory.
    pub fn count_list(&self, from: AnswerSource) {
        self.count_metadata(MetadataOp::List, from);
    }

    /// Counts an answer to a metadata request.
    fn count_metadata(&self, op: MetadataOp, from: AnswerSource) {
        let labels = MetadataLabels { op, from };
        self.metadata_answers.get_or_create(&labels).inc();
    }

    /// Counts a block request that was answered from `tier`.
    pub fn count_served(&self, tier: Tier) {
        self.count_read(tier, OutcomeLabel::Ok);
    }

    /// Counts a block request that was answered with an error.
    pub fn count_failed(&self, kind: ErrorKind) {
        self.count_read(Tier::None, OutcomeLabel::Error(kind));
    }

    /// Counts a block request with its outcome.
    fn count_read(&self, tier: Tier, outcome: OutcomeLabel) {
        let labels = ReadLabels {
            tier: TierLabel(tier),
            outcome,
        };
        self.block_reads.get_or_create(&labels).inc();
    }

    /// Counts the end of a fill from `source` and its duration. `failure` is `None` if it succeeded.
    pub fn count_fill(&self, source: Tier, failure: Option<ErrorKind>, elapsed: Duration) {
        let labels = FillLabels {
            source: TierLabel(source),
            outcome: failure.map_or(OutcomeLabel::Ok, OutcomeLabel::Error),
        };
        self.fills.get_or_create(&labels).inc();
        let histogram = self.fill_duration.get_or_create(&labels);
        histogram.observe(elapsed.as_secs_f64());
    }

    /// Counts the outcome of a block that was offered to this node.
    pub fn count_put(&self, outcome: PutOutcome) {
        self.puts.get_or_create(&PutLabels { outcome }).inc();
    }

    /// Returns how many offered blocks had this outcome.
    pub fn put_count(&self, outcome: PutOutcome) -> u64 {
        self.puts.get_or_create(&PutLabels { outcome }).get()
    }

    /// Returns the number of block requests answered from `tier`.
    pub fn served_count(&self, tier: Tier) -> u64 {
        let labels = ReadLabels {
            tier: TierLabel(tier),
            outcome: OutcomeLabel::Ok,
        };
        self.block_reads.get_or_create(&labels).get()
    }

    /// Returns the number of block requests answered with an error.
    fn failed_count(&self) -> u64 {
        let of_kind = |kind| {
            let labels = ReadLabels {
                tier: TierLabel(Tier::None),
                outcome: OutcomeLabel::Error(kind),
            };
            self.block_reads.get_or_create(&labels).get()
        };
        ErrorKind::ALL.into_iter().map(of_kind).sum()
    }

    /// Adds to the number of blocks that are to be handed over. The returned value counts them down, and subtracts the
    /// rest when it is dropped.
    pub fn start_drain(&self, blocks: usize) -> DrainProgress<'_> {
        let blocks = i64::try_from(blocks).unwrap_or(i64::MAX);
        self.drain_left.inc_by(blocks);
        DrainProgress(&self.drain_left, AtomicI64::new(blocks))
    }

    /// Counts the outcome of a block that this node offered to its new owner.
    pub fn count_drained(&self, outcome: PutOutcome) {
        let labels = PutLabels { outcome };
        self.drained.get_or_create(&labels).inc();
    }

    /// Returns the counters that heartbeats and `Stats` requests carry.
    pub fn node_stats(&self, store: &BlockStore) -> NodeStats {
        let stored = store.stats();
        let disks = store.disk_health();
        let bypassed = |state: fn(&DiskHealth) -> BreakerState| {
            let is_bypassed = |disk: &&DiskHealth| state(disk) != BreakerState::Normal;
            disks.iter().filter(is_bypassed).count() as u64
        };
        NodeStats {
            memory_used: stored.memory_used,
            memory_capacity: stored.memory_capacity,
            disk_used: stored.disk_used,
            disk_capacity: stored.disk_capacity,
            memory_blocks: stored.memory_blocks,
            disk_blocks: stored.disk_blocks,
            memory_hits: self.served_count(Tier::Memory),
            disk_hits: self.served_count(Tier::Disk),
            misses: self.served_count(Tier::Ufs)
                + self.served_count(Tier::Peer)
                + self.failed_count(),
            served_bytes: self.served_bytes.get(),
            ufs_reads: self.ufs_reads.get(),
            ufs_bytes: self.ufs_bytes.get(),
            peer_bytes: self.peer_bytes.get(),
            corrupt: stored.corrupt,
            errors: self.failed_count(),
            uptime_ms: self.started.elapsed().as_millis() as u64,
            disks_full: disks.iter().filter(|disk| disk.is_full).count() as u64,
            memory_also_on_disk: store.memory_also_on_disk(),
            disks_not_read: bypassed(|disk| disk.reads),
            disks_not_written: bypassed(|disk| disk.writes),
            disk_errors: stored.disk_errors + stored.disk_overdue,
            disk_refused: stored.disk_refused.total(),
            scrub_bytes: stored.scrub.bytes,
            scrub_bad_blocks: stored.scrub.bad_blocks,
            scrub_passes: stored.scrub.passes,
            scrub_permille: stored.scrub.permille,
            drained: {
                let labels = PutLabels {
                    outcome: PutOutcome::Kept,
                };
                self.drained.get_or_create(&labels).get()
            },
            drain_left: u64::try_from(self.drain_left.get()).unwrap_or(0),
            // Only heartbeats carry it.
            stalled_permille: 0,
        }
    }
}

/// Counts down the number of blocks that are still to be handed over.
#[derive(Debug)]
pub struct DrainProgress<'a>(&'a Gauge, AtomicI64);

impl DrainProgress<'_> {
    /// Subtracts one block.
    pub fn finish_one(&self) {
        self.0.dec();
        self.1.fetch_sub(1, Ordering::Relaxed);
    }
}

impl Drop for DrainProgress<'_> {
    fn drop(&mut self) {
        self.0.dec_by(*self.1.get_mut());
    }
}

/// The outcome of a block that was offered to a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum PutOutcome {
    /// A tier has stored it.
    Kept,
    /// The node already had it.
    Present,
    /// It arrived, but the tiers have no room for it.
    Full,
    /// It was refused, or did not arrive intact.
    Refused(ErrorKind),
}

#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
struct PutLabels {
    outcome: PutOutcome,
}

impl EncodeLabelValue for PutOutcome {
    fn encode(&self, encoder: &mut LabelValueEncoder<'_>) -> Result<(), std::fmt::Error> {
        let name = match self {
            Self::Kept => "kept",
            Self::Present => "present",
            Self::Full => "full",
            Self::Refused(kind) => return OutcomeLabel::Error(*kind).encode(encoder),
        };
        EncodeLabelValue::encode(&name, encoder)
    }
}

/// The source of an answer about a path.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum AnswerSource {
    /// The node's cache.
    Memory,
    /// The UFS, asked for this request or for another one that it joined.
    Ufs,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
enum MetadataOp {
    Stat,
    List,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
struct MetadataLabels {
    op: MetadataOp,
    from: AnswerSource,
}

impl EncodeLabelValue for AnswerSource {
    fn encode(&self, encoder: &mut LabelValueEncoder<'_>) -> Result<(), std::fmt::Error> {
        let name = match self {
            Self::Memory => "memory",
            Self::Ufs => "ufs",
        };
        EncodeLabelValue::encode(&name, encoder)
    }
}

impl EncodeLabelValue for MetadataOp {
    fn encode(&self, encoder: &mut LabelValueEncoder<'_>) -> Result<(), std::fmt::Error> {
        let name = match self {
            Self::Stat => "stat",
            Self::List => "list",
        };
        EncodeLabelValue::encode(&name, encoder)
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
struct ReadLabels {
    tier: TierLabel,
    outcome: OutcomeLabel,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
struct FillLabels {
    source: TierLabel,
    outcome: OutcomeLabel,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
struct TierLabel(Tier);

impl EncodeLabelValue for TierLabel {
    fn encode(&self, encoder: &mut LabelValueEncoder<'_>) -> Result<(), std::fmt::Error> {
        let name = match self.0 {
            Tier::None => "none",
            Tier::Memory => "memory",
            Tier::Disk => "disk",
            Tier::Peer => "peer",
            Tier::Ufs => "ufs",
        };
        EncodeLabelValue::encode(&name, encoder)
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
enum OutcomeLabel {
    Ok,
    Error(ErrorKind),
}

impl EncodeLabelValue for OutcomeLabel {
    fn encode(&self, encoder: &mut LabelValueEncoder<'_>) -> Result<(), std::fmt::Error> {
        let name = match self {
            Self::Ok => "ok",
            Self::Error(kind) => kind.label(),
        };
        EncodeLabelValue::encode(&name, encoder)
    }
}
