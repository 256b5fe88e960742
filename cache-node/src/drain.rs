//! Draining: a node that is about to leave hands its blocks to their new owners, so that nobody has to read them from
//! the UFS again.

mod departure;
mod marked;
mod markers;

use std::collections::HashSet;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use futures::{FutureExt as _, StreamExt as _, stream};
use parking_lot::Mutex;
use tokio::time::{Instant, timeout};
use tokio_util::sync::CancellationToken;
use tracing::{info, warn};

use millpond_net::block_client::BlockClient;
use millpond_proto::{BlockId, ErrorKind, NodeId};

pub use self::departure::Departure;
pub(crate) use self::markers::DrainMarkers;
use crate::catalog::CatalogEntry;
use crate::metrics::PutOutcome;
use crate::priority::blocks_by_priority;
use crate::server::NodeService;
use crate::transfer::{PUT_TIMEOUT, Pace, send_unless_scanning};

/// Longest wait for the cluster view in which other nodes own the blocks.
const VIEW_PATIENCE: Duration = Duration::from_secs(10);

/// Rounds of parallel blocks that reach no owner, despite all retries, after which the drain ends. When a whole cluster
/// is stopped, the last view may name owners that are gone, and each block would wait for them.
const UNANSWERED_ROUNDS: usize = 2;

/// Pause before a node that scans its disks hands over the blocks that it has found since.
const SCAN_PAUSE: Duration = Duration::from_secs(1);

/// Time after which a scanning owner is asked again. Its blocks may outrank those being sent.
const SCAN_RETRY_DELAY: Duration = Duration::from_secs(10);

/// The blocks that a drain has yet to hand over.
enum Remaining {
    All,
    /// The blocks that their owners had no room for, or did not take, the most important ones first.
    Refused(Vec<BlockId>),
}

/// The end of an attempt to hand a block over.
enum Attempt {
    Offered(PutOutcome),
    /// The block or its file no longer exists.
    Gone,
    /// The owner takes no blocks before it has scanned its disks.
    OwnerScans,
}

/// Hands all blocks of a node to their new owners.
///
/// - Each block is offered to its first owner, and that of a pinned load to as many as were ordered: pinned, held and much read blocks first.
/// - The node goes on serving meanwhile, also new owners that lack a block.
/// - A block counts as handed over once its new owner has it on disk. One for which that has no room is left out and counted.
/// - A scan of disks, here or at an owner, holds up only the blocks that it concerns.
/// - The drain ends early if no other node is left, or none answers.
#[derive(Debug)]
pub struct Drain {
    /// The node that drains.
    pub service: Arc<NodeService>,
    /// Client for requests to the other nodes.
    pub peers: BlockClient,
    /// Largest rate in bytes per second.
    pub rate: u64,
}

impl Drain {
    /// Waits until the cluster view says that the node owns no blocks, and then hands over all that it has. Hands over
    /// none if no such view arrives in time.
    ///
    /// # Cancel safety
    /// Blocks that were handed over stay at their new owners. The others stay here.
    pub async fn run(&self) {
        self.run_for(Remaining::All).await;
    }

    /// Does the same for the `remaining` blocks, and returns those that still remain.
    async fn run_for(&self, remaining: Remaining) -> Remaining {
        let NodeService {
            me, view, metrics, ..
        } = &*self.service;
        // Until the new view arrives, this node still owns its blocks, and there is nobody to offer them to.
        let owns_nothing = view.wait_for(VIEW_PATIENCE, |placement| {
            let own = placement.view().member(*me);
            own.is_none_or(|own| !own.state.serves()).then_some(())
        });
        if owns_nothing.await.is_none() {
            warn!(node = %me, "no new view in time, this node still owns its blocks: nothing is handed over");
            return remaining;
        }
        if let Some(node) = &self.service.ufs.write_back {
            node.wait_until_unneeded().await;
        }
        info!(node = %me, "handing blocks over to their owners");
        let refused = Mutex::default();
        let ended = match remaining {
            Remaining::All => self.hand_over_all(&refused).await,
            Remaining::Refused(blocks) => self.hand_over_each(blocks, &refused).await,
        };
        let handed_over = metrics.node_stats(&self.service.store).drained;
        if ended.is_none() {
            warn!(node = %me, handed_over, "no other node takes blocks: the remaining ones stay here");
            return Remaining::All;
        }
        let refused = refused.into_inner();
        info!(node = %me, handed_over, refused = refused.len(), "all blocks are handed over or refused");
        Remaining::Refused(refused)
    }

    /// Offers each block, and adds those that are not taken to `refused`. Returns `None` if no node takes blocks.
    async fn hand_over_all(&self, refused: &Mutex<Vec<BlockId>>) -> Option<()> {
        let service = &self.service;
        service.quotas.catalog.wait_until_loaded().await;
        let mut offered = HashSet::new();
        while service.store.disks_scanning() > 0 {
            let mut found = blocks_by_priority(service).await;
            found.retain(|id| offered.insert(*id));
            for id in self.make_pass(found, refused).await? {
                offered.remove(&id);
            }
            let _ = timeout(SCAN_PAUSE, service.blocks().warmed_up()).await;
        }
        let mut blocks = blocks_by_priority(service).await;
        blocks.retain(|id| !offered.contains(id));
        self.hand_over_each(blocks, refused).await
    }

    /// Makes passes until each of `blocks` has been offered.
    async fn hand_over_each(
        &self,
        mut blocks: Vec<BlockId>,
        refused: &Mutex<Vec<BlockId>>,
    ) -> Option<()> {
        while !blocks.is_empty() {
            blocks = self.make_pass(blocks, refused).await?;
        }
        Some(())
    }

    /// Offers `blocks` to their owners, until it is time to ask a scanning owner again. Returns
    /// those that are left, or `None` if no node takes blocks.
    async fn make_pass(
        &self,
        blocks: Vec<BlockId>,
        refused: &Mutex<Vec<BlockId>>,
    ) -> Option<Vec<BlockId>> {
        let NodeService { view, metrics, .. } = &*self.service;
        let left = &metrics.start_drain(blocks.len());
        let pace = &Pace::new(self.rate);
        let parallel = pace.parallel_blocks();
        let unanswered = &AtomicUsize::new(0);
        let no_owners = &CancellationToken::new();
        let scanning = &Mutex::new(HashSet::new());
        let put_aside = &Mutex::new(Vec::new());
        let retry_at = &OnceLock::<Instant>::new();
        let mut rest = blocks.into_iter();
        let due = std::iter::from_fn(|| match retry_at.get() {
            Some(at) if Instant::now() >= *at => None,
            _ => rest.next(),
        });
        let all = stream::iter(due).for_each_concurrent(parallel, |id| async move {
            tokio::task::coop::consume_budget().await;
            let owner = view.load().ring().owner(&id);
            if owner.is_none() || unanswered.load(Ordering::Relaxed) >= UNANSWERED_ROUNDS * parallel
            {
                no_owners.cancel();
                return;
            }
            let is_scanning = scanning.lock().contains(&owner);
            let attempt = match is_scanning {
                true => Attempt::OwnerScans,
                false => self.hand_over(id, pace).await,
            };
            match attempt {
                Attempt::Offered(outcome) => {
                    metrics.count_drained(outcome);
                    if outcome != PutOutcome::Kept {
                        refused.lock().push(id);
                    }
                    match outcome {
                        PutOutcome::Refused(ErrorKind::Unavailable | ErrorKind::Timeout) => {
                            unanswered.fetch_add(1, Ordering::Relaxed);
                        }
                        _ => unanswered.store(0, Ordering::Relaxed),
                    }
                    left.finish_one();
                }
                Attempt::Gone => left.finish_one(),
                Attempt::OwnerScans => {
                    retry_at.get_or_init(|| Instant::now() + SCAN_RETRY_DELAY);
                    scanning.lock().insert(owner);
                    put_aside.lock().push(id);
                }
            }
        });
        no_owners.run_until_cancelled(all.boxed()).await;
        put_aside.lock().extend(rest);
        (!no_owners.is_cancelled()).then(|| std::mem::take(&mut *put_aside.lock()))
    }

    /// Offers a block to its new owner, and again after temporary failures.
    async fn hand_over(&self, id: BlockId, pace: &Pace) -> Attempt {
        let block_size = self.service.view.load().view().block_size;
        // Shares the memory limit of fills, so that draining takes no additional memory.
        let reserving = self
            .service
            .fills
            .reserve_memory(block_size.into(), PUT_TIMEOUT);
        let Some(_memory) = reserving.await else {
            return Attempt::Offered(PutOutcome::Refused(ErrorKind::Busy));
        };
        let Some(block) = self.service.store.read_whole(&id).await else {
            return Attempt::Gone;
        };
        pace.wait(block.len()).await;
        let entry =
            (self.service.quotas).main_entry(id.file, &self.service.view.load().view().mounts);
        if entry.as_ref().is_some_and(|entry| entry.is_gone) {
            return Attempt::Gone;
        }
        let source = entry.as_ref().and_then(CatalogEntry::source);
        let owners = self.ordered_owners(&id);
        let file = source.as_ref().zip(entry.map(|entry| entry.size));
        let mut outcome = PutOutcome::Kept;
        for to in owners {
            match send_unless_scanning(&self.service.view, &self.peers, to, id, &block, file).await
            {
                None => return Attempt::OwnerScans,
                Some(PutOutcome::Kept) => {}
                Some(failed) => outcome = failed,
            }
        }
        Attempt::Offered(outcome)
    }

    /// Returns the nodes that are to have `block`. `None` stands for its first owner at the time of each offer.
    fn ordered_owners(&self, block: &BlockId) -> Vec<Option<NodeId>> {
        let placement = self.service.view.load();
        let paths = self.service.quotas.catalog.paths(block.file);
        let replicas = (self.service.pins).most_replicas(&placement.view().mounts, &paths);
        let owners = placement.ring().owners(block, replicas.unwrap_or(1).into());
        let further = owners.as_slice().iter().skip(1).copied().map(Some);
        std::iter::once(None).chain(further).collect()
    }
}
