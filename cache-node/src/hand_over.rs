//! Lets blocks follow the ring: after each change of it, a node moves the blocks that it no longer
//! owns to their owners. Until a block has arrived, its owner [finds](crate::peers) it here.

mod places;

use std::collections::{BTreeMap, HashSet};
use std::sync::Arc;
use std::time::Duration;

use futures::future::{BoxFuture, join_all};
use futures::{FutureExt as _, StreamExt as _, stream};
use millpond_net::block_client::BlockClient;
use millpond_proto::backoff::Backoff;
use millpond_proto::wire::frame::Tier;
use millpond_proto::wire::manage::{Locate, MAX_CALL_BLOCKS};
use millpond_proto::{BlockId, ErrorKind, NodeId};
use millpond_store::Policy;
use parking_lot::Mutex;
use tokio::task::spawn_blocking;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;
use tracing::info;

use self::places::{Afterwards, Places, RingChange};
use crate::jobs::JobNodes;
use crate::metrics::PutOutcome;
use crate::priority::blocks_by_priority;
use crate::quotas::account_of;
use crate::server::NodeService;
use crate::transfer::{PUT_TIMEOUT, Pace, send_block};
use crate::view::Placement;

/// Pauses between two passes. The first one lets fills end that began under the earlier ring.
const PASS_PAUSES: Backoff = Backoff::new(Duration::from_secs(10), Duration::from_secs(300));

/// Longest wait for a node to say which blocks it has.
const LOCATE_TIMEOUT: Duration = Duration::from_secs(10);

/// A block on its way to other nodes.
#[derive(Debug, Clone)]
struct Move {
    block: BlockId,
    to: Vec<NodeId>,
    afterwards: Afterwards,
}

/// Moves the blocks of a node in the background.
#[derive(Debug)]
pub struct HandOver {
    service: Arc<NodeService>,
    peers: BlockClient,
    rate: u64,
    crosses_zones: bool,
    /// The blocks that count towards no quota until a pass ends.
    unaccounted: Mutex<HashSet<BlockId>>,
}

impl HandOver {
    /// Prepares the hand-over of a node. `rate` is about the most bytes per second that it sends,
    /// and that an owner gets from all nodes together.
    pub fn new(
        service: Arc<NodeService>,
        peers: BlockClient,
        rate: u64,
        crosses_zones: bool,
    ) -> Self {
        Self {
            service,
            peers,
            rate,
            crosses_zones,
            unaccounted: Mutex::default(),
        }
    }

    /// Follows the ring until `stop` is cancelled.
    pub fn run(self, stop: CancellationToken) -> BoxFuture<'static, ()> {
        let mut settled = self.service.view.load();
        Box::pin(async move {
            let view = &self.service.view;
            while !stop.is_cancelled() {
                let placement = view.load();
                let has_changed =
                    |now: &Placement| (now.epoch() != placement.epoch()).then_some(());
                tokio::select! {
                    biased;
                    () = stop.cancelled() => {}
                    _ = view.wait_for(Duration::MAX, has_changed) => {}
                    () = self.settle(&placement, &mut settled) => {}
                }
            }
        })
    }

    /// Makes passes until no block is left to move. `settled` is the last placement in which that
    /// was so. Never returns.
    async fn settle(&self, placement: &Arc<Placement>, settled: &mut Arc<Placement>) {
        self.service.view.misplaced.end_pass();
        // A cordoned node keeps its blocks, and a drained one hands them over by itself.
        if placement
            .view()
            .serving()
            .any(|it| it.id == self.service.me)
        {
            let mut pauses = PASS_PAUSES;
            loop {
                let failed = self.pass(placement, settled).await;
                if failed == 0 && pauses.failures() > 0 {
                    break;
                }
                let _shown = self.service.metrics.start_drain(failed);
                sleep(pauses.fail()).await;
            }
            *settled = Arc::clone(placement);
        }
        std::future::pending().await
    }

    /// Moves each misplaced block. Returns the number of those that stay because a node has failed.
    async fn pass(&self, placement: &Arc<Placement>, settled: &Arc<Placement>) -> usize {
        let NodeService {
            view,
            quotas,
            store,
            ..
        } = &*self.service;
        let (misplaced, epoch) = (&view.misplaced, placement.epoch());
        misplaced.begin_pass();
        let blocks = self.blocks_of_others(placement, settled).await;
        let (moves, undecided) = self.plan(placement, settled, &blocks).await;
        let waiting = |moves: &[Move]| {
            Vec::from_iter(
                moves
                    .iter()
                    .flat_map(|it| it.to.iter().copied())
                    .chain(undecided.iter().copied()),
            )
        };
        misplaced.set_owners(epoch, waiting(&moves));

        // This node's share of a quota has shrunk, and must not evict what is about to move.
        let leaving = moves
            .iter()
            .filter(|it| it.afterwards == Afterwards::Remove);
        let leaving = Vec::from_iter(leaving.map(|it| it.block));
        quotas.remove(&leaving);
        self.unaccounted.lock().extend(leaving);
        let (left, refused) = self.move_all(placement, &moves).await;
        for block in std::mem::take(&mut *self.unaccounted.lock()) {
            let present = view.load();
            let view = present.view();
            let entry = quotas.main_entry(block.file, &view.mounts);
            if let Some(entry) = entry.filter(|_| store.locate(&block) != Tier::None) {
                let len = view.block_size.block_len(block.index, entry.size);
                quotas.charge(
                    account_of(entry.mount, &view.mounts),
                    &[(block, len)],
                    store,
                );
            }
        }
        misplaced.set_owners(epoch, waiting(&left));
        if undecided.is_empty() {
            misplaced.set_left(epoch, left.iter().map(|it| it.block));
        }
        misplaced.end_pass();
        refused + undecided.len()
    }

    /// Returns the blocks that may belong to other nodes, the most important ones first.
    async fn blocks_of_others(
        &self,
        placement: &Arc<Placement>,
        settled: &Arc<Placement>,
    ) -> Vec<BlockId> {
        self.service.blocks().warmed_up().await;
        let mut blocks = blocks_by_priority(&self.service).await;
        let (service, crosses_zones) = (Arc::clone(&self.service), self.crosses_zones);
        let (placement, settled) = (Arc::clone(placement), Arc::clone(settled));
        let found = spawn_blocking(move || {
            let mut owners = HashSet::new();
            let change = RingChange {
                me: service.me,
                now: &placement,
                before: settled.ring(),
                crosses_zones,
            };
            blocks.retain(|block| {
                let places = places_of(&service, &change, block);
                owners.extend(places.iter().flat_map(Places::nodes).copied());
                places.is_some()
            });
            (blocks, placement.epoch(), owners)
        });
        // Fails only if the task panics.
        let Ok((blocks, epoch, owners)) = found.await else {
            return Vec::new();
        };
        self.service.view.misplaced.set_owners(epoch, owners);
        blocks
    }

    /// Returns the moves of `blocks`, and the owner of each about which a node did not answer.
    async fn plan(
        &self,
        placement: &Placement,
        settled: &Placement,
        blocks: &[BlockId],
    ) -> (Vec<Move>, Vec<NodeId>) {
        let change = RingChange {
            me: self.service.me,
            now: placement,
            before: settled.ring(),
            crosses_zones: self.crosses_zones,
        };
        let (mut moves, mut undecided, mut silent) = (Vec::new(), Vec::new(), HashSet::new());
        for batch in blocks.chunks(MAX_CALL_BLOCKS) {
            let places = |block| places_of(&self.service, &change, block);
            let batch = Vec::from_iter(
                batch
                    .iter()
                    .filter_map(|block| Some((*block, places(block)?))),
            );
            let held = self.locate(&batch, &mut silent).await;
            for (block, places) in batch {
                if let Some(node) = places.nodes().iter().find(|it| silent.contains(it)) {
                    undecided.push(*node);
                    continue;
                }
                let holds = |node| held.contains(&(node, block));
                let offers = places.offers(holds, self.service.store.is_pinned(&block));
                moves.extend(offers.map(|(to, afterwards)| Move {
                    block,
                    to,
                    afterwards,
                }));
            }
        }
        (moves, undecided)
    }

    /// Returns the copies that other nodes have of `batch`. Adds those that fail to `silent`.
    async fn locate(
        &self,
        batch: &[(BlockId, Places)],
        silent: &mut HashSet<NodeId>,
    ) -> HashSet<(NodeId, BlockId)> {
        let mut asked: BTreeMap<NodeId, Vec<BlockId>> = BTreeMap::new();
        for (block, places) in batch {
            for node in places.nodes() {
                asked.entry(*node).or_default().push(*block);
            }
        }
        asked.retain(|node, _| !silent.contains(node));
        let nodes = &JobNodes::new(self.peers.clone(), Arc::clone(&self.service.view));
        let answers = asked.into_iter().map(|(node, blocks)| async move {
            let call = Locate {
                blocks: blocks.clone(),
            };
            let answer = nodes.call_once(node, &call, LOCATE_TIMEOUT);
            (node, blocks, answer.await)
        });
        let mut held = HashSet::new();
        for (node, blocks, answer) in join_all(answers).await {
            silent.extend(answer.is_err().then_some(node));
            let found = blocks
                .into_iter()
                .zip(answer.ok().flatten().unwrap_or_default());
            let found = found.filter(|(_, presence)| presence.tier != Tier::None);
            held.extend(found.map(|(block, _)| (node, block)));
        }
        held
    }

    /// Carries out `moves`. Returns those that were not, and how many of them failed for another
    /// reason than lack of room.
    async fn move_all(&self, placement: &Placement, moves: &[Move]) -> (Vec<Move>, usize) {
        if moves.is_empty() {
            return (Vec::new(), 0);
        }
        info!(
            blocks = moves.len(),
            "handing blocks over to their new owners"
        );
        let metrics = &self.service.metrics;
        // All nodes may be sending to the same few.
        let owners = moves
            .iter()
            .flat_map(|it| &it.to)
            .collect::<HashSet<_>>()
            .len();
        let pace = &Pace::new(self.rate / placement.ring().len() as u64 * owners as u64);
        let (progress, refusing) = (
            &metrics.start_drain(moves.len()),
            &Mutex::new(HashSet::new()),
        );
        let is_refused = |it: &Move| it.to.iter().any(|node| refusing.lock().contains(node));
        let outcomes = stream::iter(moves.iter().cloned()).map(|it| async move {
            // A node that has refused a block would refuse the next ones too.
            if is_refused(&it) {
                return Some(it);
            }
            let outcome = self.move_one(&it, pace, refusing).await;
            progress.finish_one();
            let outcome = outcome?;
            metrics.count_drained(outcome);
            (outcome != PutOutcome::Kept).then_some(it)
        });
        let left = outcomes
            .buffer_unordered(pace.parallel_blocks())
            .filter_map(std::future::ready);
        let left: Vec<Move> = left.collect().boxed().await;
        info!(left = left.len(), "the hand-over has ended");
        let refused = left.iter().filter(|it| is_refused(it)).count();
        (left, refused)
    }

    /// Sends a block, and deals with the copy here once it has arrived. Returns `None` if it is
    /// gone. Adds the nodes that refuse it to `refusing`.
    async fn move_one(
        &self,
        order: &Move,
        pace: &Pace,
        refusing: &Mutex<HashSet<NodeId>>,
    ) -> Option<PutOutcome> {
        let id = order.block;
        let NodeService {
            view,
            quotas,
            store,
            fills,
            ..
        } = &*self.service;
        let entry = quotas.main_entry(id.file, &view.load().view().mounts);
        let entry = entry.filter(|it| !it.is_gone)?;
        let len = view
            .load()
            .view()
            .block_size
            .block_len(id.index, entry.size);
        pace.wait(len as usize).await;
        let Some(_memory) = fills.reserve_memory(len, PUT_TIMEOUT).await else {
            refusing.lock().extend(&order.to);
            return Some(PutOutcome::Refused(ErrorKind::Busy));
        };
        let (block, source) = (store.read_whole(&id).await?, entry.source());
        let file = source.as_ref().map(|source| (source, entry.size));
        let mut outcome = PutOutcome::Kept;
        for node in &order.to {
            match send_block(view, &self.peers, Some(*node), id, &block, file).await {
                PutOutcome::Kept => {}
                failed => {
                    let is_refusal = matches!(failed, PutOutcome::Refused(_));
                    refusing.lock().extend(is_refusal.then_some(*node));
                    outcome = failed;
                }
            }
        }
        if outcome == PutOutcome::Kept && !view.misplaced.is_kept(&id) {
            match order.afterwards {
                Afterwards::Keep => {}
                Afterwards::Unpin => {
                    let blocks = self.service.blocks();
                    blocks.set_policy(&[id], Policy::default()).await;
                }
                Afterwards::Remove => {
                    store.remove(&id).await;
                }
            }
        }
        Some(outcome)
    }
}

/// Returns the places for the copy that `service` has of `block`; `None` if it stays as it is.
fn places_of(service: &NodeService, change: &RingChange<'_>, block: &BlockId) -> Option<Places> {
    if change.now.ring().owner(block) == Some(service.me) {
        return None;
    }
    // Blocks without a file, such as pages of listings, are of use only to this process.
    let paths = service.quotas.catalog.paths(block.file);
    if paths.iter().all(|it| it.is_gone) {
        return None;
    }
    // Not the mounts of `change`, which lack those that were added in this ring.
    let replicas = (service.pins).most_replicas(&service.view.load().view().mounts, &paths);
    change.places(block, replicas)
}
