//! The write buffer in front of the disk tier.

use std::collections::HashMap;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use millpond_proto::BlockId;
use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, oneshot, watch};
use tokio::time::timeout;
use tokio_util::task::TaskTracker;
use tracing::warn;

use crate::admission::{Admission, InsertOutcome, RefusalReason};
use crate::block::{Block, has_expired};
use crate::disk::{LONG_BLOCK, WriteRoute, unless_hurried};
use crate::disks::Disks;
use crate::policy::Demand;

/// Longest wait of a loaded block for room. Its job has no use for it unless it is kept, and a busy
/// disk may pause for seconds.
pub(super) const LOAD_WAIT: Duration = Duration::from_secs(10);

/// Wait of a reader's block for room, after which the buffer is emptied into the page cache.
const HURRY_AFTER: Duration = Duration::from_millis(100);

/// Interval at which that is repeated while the block waits.
const HURRY_AGAIN: Duration = Duration::from_millis(10);

// tokio counts the permits of one request in 32 bits. In units of 1 KiB they suffice for any buffer below 4 TiB.
/// Bytes per permit of the buffer's semaphore.
const PERMIT_BYTES: u64 = 1024;

/// The blocks that wait to be written to disk. They can be read from here until the disk tier has stored or refused
/// them.
#[derive(Debug)]
pub(super) struct WriteBuffer {
    disks: Arc<Disks>,
    pending: Arc<PendingWrites>,
    /// The free room of the buffer, in units of [`PERMIT_BYTES`].
    room: Arc<Semaphore>,
    /// The half of the buffer that direct writes may take. Nothing can hurry them once they run.
    direct_room: Arc<Semaphore>,
    /// Number of permits of the whole buffer.
    permits: usize,
    max_wait: Duration,
    /// Tells the pending writes that a caller cannot wait for the disk.
    hurry: watch::Sender<()>,
    tasks: TaskTracker,
}

/// The blocks in the buffer by id.
type PendingWrites = Mutex<HashMap<BlockId, PendingWrite>>;

/// A block that is being written.
#[derive(Debug)]
struct PendingWrite {
    block: Block,
    /// Callers that wait for the outcome.
    listeners: Vec<oneshot::Sender<Admission>>,
}

/// The chance of one block to be written past the page cache.
struct DirectChance {
    room: Arc<Semaphore>,
    /// The block's size in permits of `room`.
    permits: u32,
    hurry: watch::Receiver<()>,
}

impl DirectChance {
    /// Waits until a caller cannot wait for the disk, or the buffer is gone.
    async fn hurried(&self) {
        let _ = self.hurry.clone().changed().await;
    }
}

impl WriteBuffer {
    /// Creates a buffer of `bytes` bytes. An insert waits for room in it at most for `max_wait`.
    pub(super) fn new(disks: Arc<Disks>, bytes: u64, max_wait: Duration) -> Self {
        let permits = bytes.div_ceil(PERMIT_BYTES) as usize;
        let permits = permits.clamp(1, u32::MAX as usize);
        Self {
            disks,
            pending: Arc::default(),
            room: Arc::new(Semaphore::new(permits)),
            direct_room: Arc::new(Semaphore::new(permits / 2)),
            permits,
            max_wait,
            hurry: watch::Sender::new(()),
            tasks: TaskTracker::new(),
        }
    }

    /// Reports whether the block is in the buffer and has not expired.
    pub(super) fn contains(&self, id: &BlockId) -> bool {
        self.block(id).is_some()
    }

    /// Returns the block if it is in the buffer and has not expired.
    pub(super) fn block(&self, id: &BlockId) -> Option<Block> {
        let pending = self.pending.lock();
        let block = &pending.get(id)?.block;
        (!has_expired(block.expires_at)).then(|| block.clone())
    }

    /// Returns the total size of the blocks in the buffer in bytes.
    pub(super) fn bytes(&self) -> u64 {
        let pending = self.pending.lock();
        pending.values().map(|write| write.block.len() as u64).sum()
    }

    /// Accepts a block and writes it to disk in the background. Refuses it if the disks fail, or if the buffer has no
    /// room for it in time. Joins the pending write if the block is already in the buffer.
    pub(super) async fn insert(
        &self,
        id: BlockId,
        block: Block,
        route: WriteRoute,
    ) -> InsertOutcome {
        if let Some(present) = self.join_present(&id) {
            return present;
        }
        let refused = |why| InsertOutcome::Known(Some(self.disks.count_refusal(&id, why)));
        // While every disk fails, the buffer does not empty, and waiting for room would be in vain.
        if !self.disks.admits_writes() {
            return refused(RefusalReason::Bypassed);
        }
        let permits = (block.len() as u64).div_ceil(PERMIT_BYTES).max(1) as usize;
        // A block larger than the whole buffer takes all permits, so it is written alone.
        let permits = u32::try_from(permits.min(self.permits)).unwrap_or(u32::MAX);
        let acquire = Arc::clone(&self.room).acquire_many_owned(permits);
        let acquired = match block.demand == Demand::Load {
            true => timeout(self.max_wait.max(LOAD_WAIT), acquire).await,
            false => timeout(self.max_wait, self.hurry_for(acquire)).await,
        };
        let permit = match acquired {
            Ok(Ok(permit)) => permit,
            Ok(Err(_)) => return refused(RefusalReason::Closed),
            Err(_) => return refused(RefusalReason::Busy),
        };
        // Another insert of the same block may have come first while this one waited.
        let mut pending = self.pending.lock();
        if let Some(write) = pending.get_mut(&id) {
            self.disks.count_present(&id);
            return write.subscribe();
        }
        let mut write = PendingWrite {
            block: block.clone(),
            listeners: Vec::new(),
        };
        let outcome = write.subscribe();
        pending.insert(id, write);
        drop(pending);
        let (disks, pending) = (Arc::clone(&self.disks), Arc::clone(&self.pending));
        let suits = block.len() >= LONG_BLOCK && permits as usize <= self.permits / 2;
        let direct = (route == WriteRoute::Direct && suits).then(|| DirectChance {
            room: Arc::clone(&self.direct_room),
            permits,
            hurry: self.hurry.subscribe(),
        });
        self.tasks
            .spawn(write_pending(disks, pending, id, block, permit, direct));
        outcome
    }

    /// Awaits `room`. If that takes long, the blocks that wait for the disk go through the page cache.
    async fn hurry_for<T>(&self, room: impl Future<Output = T>) -> T {
        let mut room = pin!(room);
        let mut pause = HURRY_AFTER.min(self.max_wait / 4);
        loop {
            if let Ok(room) = timeout(pause, &mut room).await {
                return room;
            }
            self.hurry.send_replace(());
            // Others may be before it in the queue for room.
            pause = HURRY_AGAIN;
        }
    }

    /// Returns the outcome of an insert whose block is already on disk or being written, and counts it. Returns `None`
    /// for a new block.
    fn join_present(&self, id: &BlockId) -> Option<InsertOutcome> {
        if let Some(write) = self.pending.lock().get_mut(id) {
            self.disks.count_present(id);
            return Some(write.subscribe());
        }
        let on_disk = self.disks.contains(id);
        on_disk.then(|| InsertOutcome::Known(Some(self.disks.count_present(id))))
    }

    /// Waits until the block is no longer in the buffer, if it is there.
    pub(super) async fn wait_until_written(&self, id: &BlockId) {
        let outcome = {
            let mut pending = self.pending.lock();
            pending.get_mut(id).map(PendingWrite::subscribe)
        };
        if let Some(outcome) = outcome {
            outcome.on_disk().await;
        }
    }

    /// Waits until the buffer is empty.
    pub(super) async fn flush(&self) {
        // All permits are free only while no write is pending.
        let all = u32::try_from(self.permits).unwrap_or(u32::MAX);
        drop(self.room.acquire_many(all).await);
    }

    /// Refuses new blocks and waits for the pending writes, at most for `limit`.
    pub(super) async fn close(&self, limit: Duration) {
        self.room.close();
        self.hurry.send_replace(());
        self.tasks.close();
        if timeout(limit, self.tasks.wait()).await.is_err() {
            let blocks = self.pending.lock().len();
            warn!(
                blocks,
                "the disk does not accept the pending blocks in time: they are dropped"
            );
        }
    }
}

impl PendingWrite {
    /// Adds a caller that waits for the outcome.
    fn subscribe(&mut self) -> InsertOutcome {
        let (listener, outcome) = oneshot::channel();
        // Cancelled callers are removed here. Otherwise a block that many insert at once would collect them.
        self.listeners.retain(|listener| !listener.is_closed());
        self.listeners.push(listener);
        InsertOutcome::Pending(outcome)
    }
}

/// Writes one block, removes it from the buffer, and tells the waiting callers the outcome.
async fn write_pending(
    disks: Arc<Disks>,
    pending: Arc<PendingWrites>,
    id: BlockId,
    block: Block,
    permit: OwnedSemaphorePermit,
    direct: Option<DirectChance>,
) {
    let outcome = if let Some(direct) = &direct
        && let Some(_room) =
            unless_hurried(direct.room.acquire_many(direct.permits), direct.hurried()).await
    {
        disks.write(id, block, || direct.hurried()).await
    } else {
        disks.write(id, block, || async {}).await
    };
    // Removed only now, so that readers find the block here until it is on disk.
    let write = pending.lock().remove(&id);
    // Released last, because `flush` takes a free buffer as proof that no write is pending.
    drop(permit);
    for listener in write.into_iter().flat_map(|write| write.listeners) {
        // The caller may have been cancelled.
        let _ = listener.send(outcome);
    }
}
