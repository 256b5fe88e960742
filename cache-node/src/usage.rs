//! Counts the reads that this node answers, and reports them with its requests to stores, the
//! stores that are in trouble, and the nodes that it cannot reach.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use millpond_net::block_client::{BlockClient, PeerAddr};
use millpond_net::control::{ControlClient, UsageReporter, UsageTotals};
use millpond_proto::usage::{Reporter, Usage, UsageKey};
use millpond_proto::wire::frame::Tier;
use millpond_proto::{MountId, NodeId, compiled_once};
use millpond_store::BlockStore;
use parking_lot::Mutex;
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;

use crate::ufs_table::UfsTable;
use crate::view::CurrentView;

/// Longest time for which the last report delays the shutdown.
const LAST_REPORT: Duration = Duration::from_millis(300);

/// Pause between two checks of the next node.
const NEIGHBOUR_CHECK_PAUSE: Duration = Duration::from_secs(5);

/// The usage counters of a node, apart from those of its stores. Clones share them.
#[derive(Debug, Default, Clone)]
pub struct NodeUsage(Arc<Counters>);

#[derive(Debug, Default)]
struct Counters {
    reads: AtomicU64,
    memory_bytes: AtomicU64,
    disk_bytes: AtomicU64,
    missed_bytes: AtomicU64,
    /// The blocks that jobs made this node read from the stores.
    job_fills: Mutex<BTreeMap<MountId, Usage>>,
}

impl NodeUsage {
    /// Counts a read of `bytes` that was answered from `tier`.
    pub(crate) fn count_read(&self, tier: Tier, bytes: u64) {
        self.0.reads.fetch_add(1, Relaxed);
        match tier {
            Tier::Memory | Tier::Peer | Tier::None => &self.0.memory_bytes,
            Tier::Disk => &self.0.disk_bytes,
            Tier::Ufs => &self.0.missed_bytes,
        }
        .fetch_add(bytes, Relaxed);
    }

    /// Counts a block of `bytes` that a job made this node read from the store of `mount`.
    pub(crate) fn count_job_fill(&self, mount: MountId, bytes: u64) {
        let fill = Usage {
            store_reads: 1,
            store_read_bytes: bytes,
            ..Usage::default()
        };
        self.0.job_fills.lock().entry(mount).or_default().add(&fill);
    }
}

/// Reports the usage and the state of a node to the coordinators.
pub(crate) struct NodeReporter {
    pub(crate) me: NodeId,
    pub(crate) view: Arc<CurrentView>,
    pub(crate) usage: NodeUsage,
    pub(crate) ufs: Arc<UfsTable>,
    pub(crate) store: BlockStore,
    pub(crate) peers: BlockClient,
    pub(crate) control: ControlClient,
}

impl NodeReporter {
    /// Reports until `stop` is cancelled, and once more after that.
    #[compiled_once]
    pub(crate) async fn run(self, stop: CancellationToken) {
        let mut reporter = UsageReporter::new(Reporter::Node(self.me));
        let reporting = async {
            loop {
                reporter.set_unreachable(self.peers.unreachable());
                reporter.set_scanning(self.store.disks_scanning() > 0);
                let stores = &self.ufs.accounts;
                reporter.set_store_health(stores.complaints(), stores.errors());
                let totals = totals(&self.usage.0, &self.ufs);
                reporter.set_silent_stores(stores.silent());
                sleep(reporter.report(&self.control, totals).await).await;
            }
        };
        tokio::select! {
            () = stop.cancelled() => {}
            () = reporting => {}
            () = self.peers.keep_rechecking() => {}
            () = self.check_neighbour() => {}
        }
        let totals = totals(&self.usage.0, &self.ufs);
        let _ = timeout(LAST_REPORT, reporter.report(&self.control, totals)).await;
    }

    /// Keeps checking the node with the next number, so that every node is tried in an idle cluster.
    async fn check_neighbour(&self) {
        loop {
            sleep(NEIGHBOUR_CHECK_PAUSE).await;
            let neighbour = {
                let placement = self.view.load();
                let others = placement.view().serving().filter(|it| it.id != self.me);
                let next = others.min_by_key(|it| (it.id < self.me, it.id));
                next.map(PeerAddr::from)
            };
            if let Some(neighbour) = neighbour {
                self.peers.check(neighbour).await;
            }
        }
    }
}

/// Returns all counters of the node.
fn totals(usage: &Counters, ufs: &UfsTable) -> UsageTotals {
    let [memory, disk, missed] = [&usage.memory_bytes, &usage.disk_bytes, &usage.missed_bytes]
        .map(|bytes| bytes.load(Relaxed));
    let served = Usage {
        reads: usage.reads.load(Relaxed),
        read_bytes: memory + disk + missed,
        node_memory_bytes: memory,
        node_disk_bytes: disk,
        missed_bytes: missed,
        ..Usage::default()
    };
    let mut totals: UsageTotals = ufs.accounts.totals().into_iter().collect();
    totals.insert(UsageKey::Served, served);
    totals.extend(
        usage
            .job_fills
            .lock()
            .iter()
            .map(|(mount, fills)| (UsageKey::Fills(*mount), *fills)),
    );
    totals
}
