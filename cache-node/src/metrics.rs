//! The node's counters. Prometheus and heartbeats read the same ones.

mod store;

use std::ops::Deref;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::{Duration, Instant};

use prometheus_client::encoding::{EncodeLabelSet, EncodeLabelValue, LabelValueEncoder};
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::metrics::histogram::{Histogram, exponential_buckets};
use prometheus_client::registry::Registry;

use millpond_net::clock::{self, Age as _};
use millpond_net::metrics::CallOutcome;
use millpond_proto::wire::frame::Tier;
use millpond_proto::{ErrorKind, NodeStats};
use millpond_store::{BlockStore, BreakerState, DiskHealth};

pub use self::store::StoreCollector;

millpond_proto::metrics! {
    /// The metrics of one node.
    pub struct NodeMetrics {
        /// The start of the node.
        started: Instant => clock::now(),
        /// Block requests by tier and outcome
        block_reads: Family<ReadLabels, Counter> = "block_reads",
        /// Fills by source and outcome
        fills: Family<FillLabels, Counter> = "fills",
        /// Time from the start of a fill to its end
        fill_duration: Family<FillLabels, Histogram> = "fill_duration" in Seconds =>
            Family::new_with_constructor(|| Histogram::new(exponential_buckets(0.001, 2.0, 16))),
        /// Fills that are running or waiting
        pub fills_in_flight: Gauge = "fills_in_flight",
        /// Block bytes sent to clients and nodes
        pub served_bytes: Counter = "served" in Bytes,
        /// Ranged reads sent to the UFS for block data
        pub ufs_reads: Counter = "ufs_reads",
        /// Fills that the ranged read of another fill served
        pub joined_fills: Counter = "joined_fills",
        /// Block bytes received from the UFS
        pub ufs_bytes: Counter = "ufs_read" in Bytes,
        /// Bytes of blocks received from other nodes.
        pub peer_bytes: Counter,
        /// Blocks that clients and other nodes offered, by outcome
        puts: Family<PutLabels, Counter> = "put_blocks",
        /// Blocks handed over to their new owners, by outcome
        drained: Family<PutLabels, Counter> = "drained_blocks",
        /// Blocks that are still to be handed over
        drain_left: Gauge = "drain_left",
        /// Answered metadata requests by operation and source
        metadata_answers: Family<MetadataLabels, Counter> = "metadata_answers",
        /// Metadata requests sent to the UFS
        // One per path or page of a listing.
        pub metadata_requests: Counter = "metadata_requests",
        /// Memory that cached attributes and listings take
        pub(crate) name_bytes: Gauge = "names" in Bytes,
        /// Free space of named disks that their default capacity leaves unused, at the start
        pub(crate) unused_disk: Gauge = "unused_disk" in Bytes,
        /// Epoch of the view in use
        pub epoch: Gauge = "epoch",
        /// Heartbeats that a coordinator acknowledged
        pub heartbeats: Counter = "heartbeats",
        /// Heartbeats that no coordinator acknowledged
        pub heartbeat_failures: Counter = "heartbeat_failures",
    }
}

impl NodeMetrics {
    /// Registers the node's metrics under `millpond_node_`.
    pub fn new(registry: &mut Registry) -> Arc<Self> {
        let registry = registry.sub_registry_with_prefix("millpond_node");
        Arc::new(Self::register(registry))
    }

    /// Counts an answer about the attributes of a path.
    pub(crate) fn count_stat(&self, from: AnswerSource) {
        self.count_metadata("stat", from);
    }

    /// Counts an answer with a page of a directory.
    pub(crate) fn count_list(&self, from: AnswerSource) {
        self.count_metadata("list", from);
    }

    /// Counts an answer to a metadata request.
    fn count_metadata(&self, op: &'static str, from: AnswerSource) {
        let labels = MetadataLabels { op, from };
        self.metadata_answers.get_or_create(&labels).inc();
    }

    /// Counts a block request that was answered from `tier`.
    pub(crate) fn count_served(&self, tier: Tier) {
        self.reads(tier, CallOutcome::Ok).inc();
    }

    /// Counts a block request that was answered with an error.
    pub(crate) fn count_failed(&self, kind: ErrorKind) {
        self.reads(Tier::None, kind.into()).inc();
    }

    /// Returns the counter of the reads that `tier` has answered with `outcome`.
    fn reads(&self, tier: Tier, outcome: CallOutcome) -> impl Deref<Target = Counter> {
        let labels = ReadLabels {
            tier: tier.name(),
            outcome,
        };
        self.block_reads.get_or_create(&labels)
    }

    /// Counts the end of a fill from `source` and its duration. `failure` is `None` if it succeeded.
    pub fn count_fill(&self, source: Tier, failure: Option<ErrorKind>, elapsed: Duration) {
        let labels = FillLabels {
            source: source.name(),
            outcome: failure.map_or(CallOutcome::Ok, CallOutcome::Failed),
        };
        self.fills.get_or_create(&labels).inc();
        let histogram = self.fill_duration.get_or_create(&labels);
        histogram.observe(elapsed.as_secs_f64());
    }

    /// Counts the outcome of a block that was offered to this node.
    pub(crate) fn count_put(&self, outcome: PutOutcome) {
        self.puts.get_or_create(&PutLabels { outcome }).inc();
    }

    /// Returns how many offered blocks had this outcome.
    pub fn put_count(&self, outcome: PutOutcome) -> u64 {
        self.puts.get_or_create(&PutLabels { outcome }).get()
    }

    /// Returns the number of block requests answered from `tier`.
    pub(crate) fn served_count(&self, tier: Tier) -> u64 {
        self.reads(tier, CallOutcome::Ok).get()
    }

    /// Returns the number of block requests answered with an error.
    fn failed_count(&self) -> u64 {
        let of_kind = |kind| self.reads(Tier::None, CallOutcome::Failed(kind)).get();
        ErrorKind::ALL.into_iter().map(of_kind).sum()
    }

    /// Adds to the number of blocks that are to be handed over. The returned value counts them down, and subtracts the
    /// rest when it is dropped.
    pub(crate) fn start_drain(&self, blocks: usize) -> DrainProgress<'_> {
        let blocks = i64::try_from(blocks).unwrap_or(i64::MAX);
        self.drain_left.inc_by(blocks);
        DrainProgress(&self.drain_left, AtomicI64::new(blocks))
    }

    /// Counts the outcome of a block that this node offered to its new owner.
    pub(crate) fn count_drained(&self, outcome: PutOutcome) {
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
            uptime_ms: self.started.age().as_millis() as u64,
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
    pub(crate) fn finish_one(&self) {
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
            Self::Refused(kind) => return CallOutcome::Failed(*kind).encode(encoder),
        };
        EncodeLabelValue::encode(&name, encoder)
    }
}

millpond_proto::label_enum! {
    /// The source of an answer about a path.
    pub enum AnswerSource {
        /// The node's cache.
        Memory = "memory",
        /// The UFS, asked for this request or for another one that it joined.
        Ufs = "ufs",
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
struct MetadataLabels {
    op: &'static str,
    from: AnswerSource,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
struct ReadLabels {
    tier: &'static str,
    outcome: CallOutcome,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
struct FillLabels {
    source: &'static str,
    outcome: CallOutcome,
}
