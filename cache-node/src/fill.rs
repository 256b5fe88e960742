//! Fills: reading a block that no tier holds into the store, once, however many callers ask.
//!
//! The first caller starts a fill as a task of its own, and all others join it. No caller owns the fill, so a cancelled
//! one changes nothing. Callers get bytes as they arrive. The store gets the block when it is complete and has its
//! checksums. A failed fill returns its error to all callers, and the next caller starts a new one.
//!
//! Fills of adjacent blocks that wait for permission to read from the UFS share one request: see `queue` and
//! `body_splitter`.

mod background;
mod body_splitter;
mod budget;
mod buffer;
mod error;
mod memory;
mod progress;
mod queue;
mod source;
mod types;
mod unread;
mod verified;

use std::collections::HashMap;
use std::collections::hash_map::Entry;
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use tracing::{Instrument, debug, info_span, warn};

use millpond_net::clock::{self, Age as _};
use millpond_proto::wire::frame::Tier;
use millpond_proto::{BlockId, ErrorKind, MountId};
use millpond_store::{BlockStore, Policy};

use crate::metrics::NodeMetrics;
use crate::refusal::RequestRefusal;

pub use self::progress::{FillChunk, FillReader};
pub use self::source::Peek;
pub use self::types::FillJob;

use self::background::BackgroundGate;
use self::budget::FillBudget;
use self::progress::{Fill, FillMemory};
use self::queue::FillQueue;
use self::unread::UnreadBlocks;
use self::verified::VerifiedFiles;

/// The limits of all fills of a node.
#[derive(Debug, Clone, Copy)]
pub struct FillLimits {
    /// Memory for blocks that are being filled, in bytes.
    pub bytes: u64,
    /// Largest number of fills, including those that wait. Further ones are refused with `Busy`.
    pub queued: usize,
    /// Longest time that a fill waits for memory before it fails with `Busy`.
    pub patience: Duration,
    /// Longest time for reading the block from other nodes.
    pub peek: Duration,
    /// Longest time without a byte from the UFS.
    pub stall: Duration,
}

impl FillLimits {
    /// Returns the default limits with `bytes` of memory.
    pub const fn for_memory(bytes: u64) -> Self {
        Self {
            bytes,
            queued: 4096,
            patience: Duration::from_secs(20),
            peek: Duration::from_secs(5),
            stall: Duration::from_secs(30),
        }
    }
}

/// The place from which a caller reads the block after [`Fills::join`].
#[derive(Debug)]
pub enum JoinedFill {
    /// The store already has the block. Read it there.
    Present,
    /// The block is being filled. Read it as it arrives.
    Filling(FillReader),
}

/// The fills of a node. Cheap to clone.
#[derive(Debug, Clone)]
pub struct Fills {
    inner: Arc<FillsInner>,
}

/// The state that all clones of [`Fills`] share.
#[derive(Debug)]
struct FillsInner {
    store: BlockStore,
    peers: Arc<dyn Peek>,
    limits: FillLimits,
    budget: FillBudget,
    /// The part of `budget` that the uploads of write-back mounts may take.
    uploads: FillBudget,
    background: BackgroundGate,
    in_flight: Mutex<HashMap<BlockId, Arc<Fill>>>,
    verified: VerifiedFiles,
    unread: UnreadBlocks,
    queue: FillQueue,
    /// The time at which the UFS last completed a block.
    last_fetched: Mutex<Option<Instant>>,
    metrics: Arc<NodeMetrics>,
    tasks: TaskTracker,
    stop: CancellationToken,
}

impl Fills {
    /// Creates fills that put blocks into `store` and ask other nodes through `peers`.
    pub fn new(
        store: BlockStore,
        peers: Arc<dyn Peek>,
        limits: FillLimits,
        metrics: Arc<NodeMetrics>,
    ) -> Self {
        Self {
            inner: Arc::new(FillsInner {
                store,
                peers,
                limits,
                budget: FillBudget::new(limits.bytes),
                uploads: FillBudget::new(limits.bytes / 2),
                background: BackgroundGate::new(limits.bytes),
                in_flight: Mutex::default(),
                verified: VerifiedFiles::default(),
                unread: UnreadBlocks::default(),
                queue: FillQueue::default(),
                last_fetched: Mutex::default(),
                metrics,
                tasks: TaskTracker::new(),
                stop: CancellationToken::new(),
            }),
        }
    }

    /// Joins the running fill of the job's block, or starts one. Returns at once.
    ///
    /// # Errors
    /// `Busy` if there are too many fills, `Unavailable` after [`shutdown`](Self::shutdown).
    pub fn join(&self, job: FillJob) -> Result<JoinedFill, RequestRefusal> {
        let block = job.block;
        let memory: Arc<FillMemory>;
        let fill = {
            let mut in_flight = self.inner.in_flight.lock();
            if let Some(fill) = in_flight.get(&block) {
                return Ok(JoinedFill::Filling(fill.reader()));
            }
            // Checked again under the lock: a block enters the store before its fill leaves the table, so it is never
            // filled twice.
            if self.inner.store.locate(&block) != Tier::None {
                return Ok(JoinedFill::Present);
            }
            if self.inner.stop.is_cancelled() {
                return Err(error::shutting_down(block));
            }
            if in_flight.len() >= self.inner.limits.queued {
                let why = "too many blocks are being read from the UFS";
                return Err(error::busy(block, why));
            }
            memory = Arc::default();
            let fill = Fill::new(block, job.policy, &memory);
            in_flight.insert(block, Arc::clone(&fill));
            self.inner.metrics.fills_in_flight.inc();
            fill
        };
        // Not left to the task, so that the next request sees what is free.
        if let Some(permit) = self.inner.budget.try_reserve(job.block_len()) {
            memory.0.get_or_init(|| permit);
        }
        self.inner.verified.note_fill(block.file);
        let reader = fill.reader().for_starter();
        let guard = FillGuard {
            inner: Arc::clone(&self.inner),
            fill,
            memory,
        };
        // A task of its own, so that a cancelled caller does not cancel the fill for the others.
        let span = info_span!("fill", %block);
        self.inner
            .tasks
            .spawn(run_fill(guard, job).instrument(span));
        Ok(JoinedFill::Filling(reader))
    }

    /// Does the same as [`join`](Self::join) for a block of `mount` that no reader waits for, once
    /// the readers leave room for it.
    pub(crate) async fn join_behind_readers(
        &self,
        mount: MountId,
        job: FillJob,
    ) -> Result<JoinedFill, RequestRefusal> {
        let inner = &self.inner;
        let block = job.block;
        if self.is_filling_or_cached(&block) {
            return self.join(job);
        }
        let admitted = inner.background.admit(mount, &job, inner.limits.patience);
        let why = "other fills use all that the store and the memory allow";
        let permit = admitted.await.ok_or_else(|| error::busy(block, why))?;
        let joined = self.join(job)?;
        // Several requests may have waited for this block, and it counts once.
        if let JoinedFill::Filling(reader) = &joined
            && reader.is_starter()
        {
            // In a task, because the fill goes on if its caller is cancelled.
            inner.tasks.spawn(permit.hold_during(reader.another()));
        }
        Ok(joined)
    }

    /// Returns a reader of the block's fill, or `None` unless that fill is reading from the UFS.
    pub(crate) fn join_ufs_read(&self, block: &BlockId) -> Option<FillReader> {
        let in_flight = self.inner.in_flight.lock();
        let fill = in_flight.get(block)?;
        // A fill that still asks other nodes is not joined. It may be asking the very node that called here, and both
        // would wait for each other.
        fill.reads_ufs().then(|| fill.reader())
    }

    /// Reports whether `block` is being filled or is in the store.
    pub(crate) fn is_filling_or_cached(&self, block: &BlockId) -> bool {
        // In this order: a block enters the store before its fill leaves the table.
        let is_filling = self.inner.in_flight.lock().contains_key(block);
        is_filling || self.inner.store.locate(block) != Tier::None
    }

    /// Reports whether the UFS has completed any block within the last `period`.
    pub(crate) fn has_fetched_within(&self, period: Duration) -> bool {
        self.inner
            .last_fetched
            .lock()
            .is_some_and(|at| at.age() < period)
    }

    /// Gives `policy` to those of `blocks` that are being filled. One for which that comes too late
    /// is in the store afterwards.
    pub(crate) async fn set_policy(&self, blocks: &[BlockId], policy: Policy) {
        for block in blocks {
            let fill = self.inner.in_flight.lock().get(block).cloned();
            if let Some(fill) = fill {
                *fill.policy.lock().await = policy;
            }
        }
    }

    /// Reports whether the block of `job` may wait for its reader, given `room` bytes for such blocks.
    /// It then counts as unread. One that a reader has begun to fill may not: others join that fill.
    pub(crate) fn admit_ahead(&self, job: &FillJob, room: u64) -> bool {
        let is_running = self.inner.in_flight.lock().contains_key(&job.block);
        let room = if is_running { 0 } else { room };
        self.inner.unread.admit(job.block, job.block_len(), room)
    }

    /// Returns the bytes of unread blocks that need no disk: the running fills, and a part of the memory tier.
    pub(crate) fn room_in_memory(&self) -> u64 {
        self.inner.budget.used() + self.inner.store.unheld_memory() / 4
    }

    /// Reports whether `block` was filled ahead, and its reader has yet to read some of it.
    pub(crate) fn is_unread(&self, block: &BlockId) -> bool {
        self.count_read(block, 0).is_some()
    }

    /// Counts a read of `len` bytes of `block`. Returns its source if it was filled ahead of that read.
    pub(crate) fn count_read(&self, block: &BlockId, len: u32) -> Option<Tier> {
        self.inner.unread.count_read(block, len)
    }

    /// Returns the files that clients have verified. A fill voids the result for its file.
    pub(crate) fn verified(&self) -> &VerifiedFiles {
        &self.inner.verified
    }

    /// Reports whether a fill of `block` would find it at another node.
    pub(crate) async fn is_at_peer(&self, block: BlockId) -> bool {
        let FillsInner { peers, limits, .. } = &*self.inner;
        peers.find(block, &[], limits.peek).await.is_some()
    }

    /// Cancels all fills and waits for their tasks. Their callers get an `Unavailable` error.
    pub async fn shutdown(&self) {
        self.inner.stop.cancel();
        self.inner.tasks.close();
        self.inner.tasks.wait().await;
    }
}

/// Ends a fill when its task ends in any way, even by a panic. The fill then leaves the table, and its callers get an
/// outcome.
#[derive(Debug)]
struct FillGuard {
    inner: Arc<FillsInner>,
    fill: Arc<Fill>,
    memory: Arc<FillMemory>,
}

impl FillGuard {
    /// Removes the fill from the table and tells its callers the outcome. A second call has no effect.
    fn finish(&self, outcome: Result<(), RequestRefusal>) {
        // Removed first, so that a caller that hears of a failure can start a new fill.
        match self.inner.in_flight.lock().entry(self.fill.block()) {
            Entry::Occupied(entry) if Arc::ptr_eq(entry.get(), &self.fill) => entry.remove(),
            _ => return,
        };
        self.inner.metrics.fills_in_flight.dec();
        self.fill.finish(outcome);
    }
}

impl Drop for FillGuard {
    fn drop(&mut self) {
        let block = self.fill.block();
        self.finish(Err(error::lost(block)));
    }
}

/// Runs one fill, records its outcome in metrics and logs, and tells its callers.
async fn run_fill(guard: FillGuard, job: FillJob) {
    let started = clock::now();
    let inner = Arc::clone(&guard.inner);
    let block = job.block;
    // `biased`, so that a fill whose task starts only after the shutdown sends no request.
    let outcome = tokio::select! {
        biased;
        () = inner.stop.cancelled() => Err(error::shutting_down(block)),
        outcome = fill_block(&guard, &job) => outcome,
    };
    let elapsed = started.age();
    let elapsed_ms = elapsed.as_millis() as u64;
    match &outcome {
        Ok(tier) => {
            inner.metrics.count_fill(*tier, None, elapsed);
            debug!(?tier, bytes = job.block_len(), elapsed_ms, "filled");
        }
        Err(cause) => {
            let kind = cause.kind;
            inner.metrics.count_fill(Tier::Ufs, Some(kind), elapsed);
            // The callers get the error. Only a bug is worth a warning in this node's log.
            match kind {
                ErrorKind::Internal => warn!(%cause, elapsed_ms, "fill failed"),
                _ => debug!(%cause, elapsed_ms, "fill failed"),
            }
        }
    }
    guard.finish(outcome.map(|_| ()));
}

/// Reads the block from another node or from the UFS and inserts it into the store. Returns the tier that it came from.
async fn fill_block(guard: &FillGuard, job: &FillJob) -> Result<Tier, RequestRefusal> {
    let FillGuard {
        inner,
        fill,
        memory,
    } = guard;
    let limits = &inner.limits;
    if memory.0.get().is_none() {
        let permit = inner.budget.reserve(job.block_len(), limits.patience).await;
        let why = "slower fills use all of the memory for fills";
        let permit = permit.ok_or_else(|| error::busy(job.block, why))?;
        memory.0.get_or_init(|| permit);
        fill.notify_readers();
    }
    let deadline = clock::now() + limits.peek;
    let from_peer =
        source::read_from_peers(job, inner.peers.as_ref(), deadline, &inner.metrics).await;
    // Its former owner may have handed it over meanwhile.
    let is_here = || inner.store.locate(&job.block) != Tier::None;
    let from_peer = match from_peer {
        None if is_here() => inner.store.read_whole(&job.block).await,
        from_peer => from_peer,
    };
    let (block, tier) = match from_peer {
        Some(block) => {
            fill.set_peer_block(block.clone());
            (block, Tier::Peer)
        }
        None => {
            let block =
                source::read_from_ufs(job, fill, &inner.queue, limits.stall, &inner.metrics)
                    .await?;
            *inner.last_fetched.lock() = Some(clock::now());
            (block, Tier::Ufs)
        }
    };
    let unread = inner.unread.note_source(&job.block, tier);
    if is_here() {
        return Ok(tier);
    }
    let policy = fill.policy.lock().await;
    let block = block
        .with_policy(*policy)
        .with_ttl(job.ttl)
        .with_demand(job.demand);
    let (store, id, len) = (&inner.store, job.block, job.block_len());
    let insert = store.insert_ahead(id, block, unread);
    match &job.allowance {
        None => drop(insert.await),
        // If the quota leaves no room for the block, its readers have the bytes all the same.
        Some(quota) => _ = (quota.insert(store, id, len, *policy, job.demand, insert)).await,
    }
    Ok(tier)
}

#[cfg(test)]
mod tests;
