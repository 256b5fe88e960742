//! The bytes of files: held in local memory and on local disk, and fetched once for all concurrent readers.
//!
//! | module | holds |
//! |---|---|
//! | `fetch` | fetches in flight, and the race of the sources: owner, next replica, store |
//! | `budget`, `memory`, `disk` | the memory limit; the two local tiers |
//! | `readahead` | what to fetch ahead, and the account that pays for it: pure |
//! | `block_names` | the names under which cache nodes keep the blocks of a file |
//! | `load`, `location` | filling the cache nodes; where the blocks of a file are |

pub(crate) mod block_names;
pub(crate) mod budget;
pub(crate) mod disk;
pub(crate) mod fetch;
pub(crate) mod load;
pub(crate) mod location;
pub(crate) mod memory;
pub(crate) mod readahead;

use std::sync::Arc;
use std::sync::atomic::AtomicU64;

use parking_lot::Mutex;

use crate::attr::StatFs;
use crate::cluster::ClusterService;
use crate::cluster::pace::Pace;
use crate::error::ClientError;
use crate::metadata::MetadataService;
use crate::pieces::Layout;
use crate::shareable::shareable;
use budget::MemoryBudget;
use disk::LocalDisk;
use fetch::ahead_queue::AheadQueue;
use fetch::in_flight::FetchesInFlight;
use memory::LocalMemory;

/// File data of one client: its tiers, and its fetches in flight.
#[derive(Debug)]
pub struct DataService {
    pub(crate) cluster: Arc<ClusterService>,
    metadata: Arc<MetadataService>,
    pub(crate) layout: Layout,
    pub(crate) budget: MemoryBudget,
    pub(crate) memory: Arc<LocalMemory>,
    pub(crate) disk: Option<LocalDisk>,
    /// Ranges of pieces that are being fetched.
    pub(crate) fetches: Arc<FetchesInFlight>,
    /// Read-ahead that waits for the link to the nodes.
    pub(crate) ahead_queue: Arc<AheadQueue>,
    /// The speed at which the cache nodes answer.
    pub(crate) peer_pace: Mutex<Pace>,
    /// Earned by requests to a store, and spent on sending late ones a second time.
    repeat_credit: AtomicU64,
}

shareable!(DataService {
    cluster,
    metadata,
    layout,
    budget,
    memory,
    disk,
    fetches,
    ahead_queue,
    peer_pace,
    repeat_credit
});

impl DataService {
    /// Divides the memory limit, and opens the local disk tier if one is configured.
    ///
    /// # Errors
    /// [`ClientError::Disk`].
    pub(crate) async fn open(
        cluster: Arc<ClusterService>,
        metadata: Arc<MetadataService>,
    ) -> Result<Arc<Self>, ClientError> {
        let config = &cluster.config;
        let budget = MemoryBudget::divide(config.memory, config.disk.is_some());
        let view = Arc::clone(cluster.snapshot().view());
        let disk = match &config.disk {
            Some((dir, capacity)) => {
                let id = cluster.peers.is_some().then_some(view.cluster);
                let (metrics, tasks) = (cluster.metrics.disk.clone(), cluster.tasks.clone());
                match LocalDisk::open(dir, *capacity, id, metrics, tasks).await {
                    Err(ClientError::Disk(error)) if error.is_full() => {
                        tracing::warn!(%error, "the disk is too full for a new cache directory, so only memory caches data; free some room and start again");
                        None
                    }
                    opened => Some(opened?),
                }
            }
            None => None,
        };
        Ok(Arc::new(Self {
            layout: Layout::new(view.block_size),
            memory: LocalMemory::new(budget.tier),
            budget,
            disk,
            fetches: Arc::default(),
            ahead_queue: AheadQueue::new(),
            peer_pace: Mutex::default(),
            repeat_credit: AtomicU64::new(0),
            cluster,
            metadata,
        }))
    }

    /// Returns the figures for `statfs`. The capacity is that of the nodes in service, or of the local tiers if there
    /// are none.
    pub(crate) fn statfs(&self) -> StatFs {
        let snapshot = self.cluster.snapshot();
        let view = snapshot.view();
        let nodes = view.serving().count();
        let tiers = || {
            let disk = self.cluster.config.disk.as_ref();
            self.memory.capacity() + disk.map_or(0, |(_, size)| *size)
        };
        StatFs {
            block_size: view.block_size.bytes() as u32,
            capacity: if nodes > 0 {
                view.serving().map(|member| member.capacity).sum()
            } else {
                tiers()
            },
            nodes,
            mounts: view.mounts.iter().len(),
        }
    }
}
