//! The block store of a process: the memory tier first, then the disk tier.

mod change;
mod expiry;
mod scan;
mod write_buffer;

use std::collections::HashSet;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::{Duration, Instant};

use hashlink::LinkedHashSet;
use millpond_disk::DiskError;
use millpond_proto::error::error_chain;
use millpond_proto::wire::frame::Tier;
use millpond_proto::{BlockId, ClusterId};
use parking_lot::Mutex;
use tokio::sync::Semaphore;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use crate::admission::{Admission, InsertOutcome, RefusalReason};
use crate::block::{Block, Hit};
use crate::disk::{DiskConfig, DiskTier, FileRange, ScrubConfig, SharedFile, WriteRoute};
use crate::disks::Disks;
use crate::memory::MemoryTier;
use crate::policy::Policy;
use crate::stats::{AtomicCounter, DiskHealth, TierStats};

use expiry::Expiries;
use write_buffer::WriteBuffer;

/// Longest time that shutdown waits for pending writes. On a hanging disk they may never end.
const SHUTDOWN_LIMIT: Duration = Duration::from_secs(20);

/// Smallest range in bytes that is sent from its file although memory has the block, too.
// Opening the file takes a thread and several system calls, which pays only if it saves a large copy.
const MIN_RANGE_BESIDE_MEMORY: u32 = 512 << 10;

/// Time after a reader of files during which new blocks go through the page cache. Such readers get
/// them faster from there than from the memory tier.
const SHARED_FOR: Duration = Duration::from_secs(600);

/// Most files that are read into the page cache at a time without a reader waiting for them.
const MAX_WARMERS: usize = 4;

/// Limits of a [`BlockStore`].
#[derive(Debug, Clone)]
pub struct StoreConfig {
    /// Limit of the memory tier in bytes. 0 for no memory tier.
    pub memory: u64,
    /// The directories of the disk tier, one per device. Those with capacity 0 are ignored.
    pub disks: Vec<DiskConfig>,
    /// Bytes of blocks that may wait to be written to disk. This memory is not part of the memory tier.
    pub write_buffer: u64,
    /// Longest time that an insert waits for room in the write buffer. After that the block is not
    /// written to disk. Loads wait longer.
    pub write_wait: Duration,
    /// Speed and schedule of the scrub in each directory.
    pub scrub: ScrubConfig,
}

impl StoreConfig {
    /// Returns the configuration of a store with `memory` bytes of memory and at most one directory, `disk`, of the
    /// given capacity. The write buffer has 32 MiB, and the scrub is off.
    pub fn new(memory: u64, disk: Option<(PathBuf, u64)>, cluster: Option<ClusterId>) -> Self {
        let disk = disk.map(|(dir, capacity)| DiskConfig::new(dir, capacity, cluster));
        Self {
            memory,
            disks: Vec::from_iter(disk),
            write_buffer: 32 << 20,
            write_wait: Duration::from_secs(1),
            scrub: ScrubConfig::OFF,
        }
    }
}

/// Blocks in memory and on disk. Cheap to clone.
///
/// An inserted block can be read at once and until it is evicted: from memory, from the write buffer, or from disk.
#[derive(Clone)]
pub struct BlockStore {
    inner: Arc<BlockStoreInner>,
}

/// The state that all clones of a [`BlockStore`] share.
struct BlockStoreInner {
    memory: MemoryTier,
    disks: Arc<Disks>,
    writes: WriteBuffer,
    opened_at: Instant,
    /// The second, counted from `opened_at`, until which [readers of files](BlockStore::note_file_reader) count.
    shared_until: AtomicU64,
    /// One permit for each of [`MAX_WARMERS`].
    warmers: Arc<Semaphore>,
    /// The blocks with an expiry time.
    expiries: Expiries,
    /// The blocks that go first when room is needed, in this order.
    released: Mutex<LinkedHashSet<BlockId>>,
    /// One permit for each thread that may change or remove blocks.
    changers: Semaphore,
    /// Background work of the disk tier and the removal of expired blocks.
    tasks: TaskTracker,
    stop: CancellationToken,
    memory_refused: AtomicCounter,
}

impl BlockStore {
    /// Opens the directories of the disk tier and finds the blocks in them.
    ///
    /// # Errors
    /// As [`DiskTier::open`](crate::DiskTier::open).
    pub async fn open(config: StoreConfig) -> Result<Self, DiskError> {
        Self::open_by(config, DiskTier::open).await
    }

    /// Does the same as [`open`](Self::open), but scans the disks in the background; see
    /// [`discover`](Self::discover). Keeps at most `max_found` of their blocks, pinned ones first.
    ///
    /// # Errors
    /// As [`open`](Self::open), except that files which cannot be listed are only logged.
    pub async fn start(config: StoreConfig, max_found: u64) -> Result<Self, DiskError> {
        let store = Self::open_by(config, DiskTier::open_unscanned).await?;
        let inner = &store.inner;
        for tier in inner.disks.iter() {
            let max_blocks = inner.disks.share(tier, max_found);
            let tier = tier.clone();
            let stop = inner.stop.clone();
            // Not among the tasks, because a shutdown must not wait for a disk that hangs.
            tokio::task::spawn_blocking(move || {
                if let Err(error) = tier.scan(max_blocks, &stop) {
                    let error = error_chain(&error);
                    tracing::warn!(%error, "some blocks on disk are left out until the next start");
                }
            });
        }
        if !inner.disks.is_empty() {
            let writing = scan::write_afterwards(Arc::downgrade(inner), Arc::clone(&inner.disks));
            inner
                .tasks
                .spawn(inner.stop.clone().run_until_cancelled_owned(writing));
        }
        Ok(store)
    }

    async fn open_by(
        config: StoreConfig,
        open: fn(DiskConfig) -> Result<DiskTier, DiskError>,
    ) -> Result<Self, DiskError> {
        let disks = Arc::new(Disks::open(config.disks, open).await?);
        let (tasks, stop) = (TaskTracker::new(), CancellationToken::new());
        for tier in disks.iter() {
            let (maintained, scrubbed) = (tier.clone(), tier.clone());
            let (stop_maintenance, stop_scrub) = (stop.clone(), stop.clone());
            tasks.spawn(async move { maintained.maintain(stop_maintenance).await });
            tasks.spawn(async move { scrubbed.scrub(config.scrub, stop_scrub).await });
        }
        let memory = MemoryTier::new(config.memory);
        let expiries = Expiries::default();
        let (expiring, stop_expiring) = (expiries.clone(), stop.clone());
        let (from_memory, from_disks) = (memory.clone(), Arc::clone(&disks));
        tasks.spawn(async move {
            let removal = expiring.remove_expired_blocks(&from_memory, &from_disks);
            stop_expiring.run_until_cancelled(removal).await;
        });
        Ok(Self {
            inner: Arc::new(BlockStoreInner {
                memory,
                expiries,
                released: Mutex::default(),
                opened_at: Instant::now(),
                shared_until: AtomicU64::new(0),
                warmers: Arc::new(Semaphore::new(MAX_WARMERS)),
                changers: Semaphore::new(change::MAX_THREADS),
                writes: WriteBuffer::new(
                    Arc::clone(&disks),
                    config.write_buffer,
                    config.write_wait,
                ),
                disks,
                tasks,
                stop,
                memory_refused: AtomicCounter::default(),
            }),
        })
    }

    /// Returns `len` bytes from `offset` of a block in the memory tier or the write buffer. Returns `None` if neither
    /// has it. Never waits.
    pub fn read_memory(&self, id: &BlockId, offset: u32, len: u32) -> Option<Hit> {
        let block = self.inner.block_in_memory(id)?;
        let hit = block.range(offset, len, Tier::Memory)?;
        if block.policy == Policy::Hold {
            // Otherwise the most read blocks would look idle on disk.
            self.inner.disks.iter().for_each(|disk| disk.touch(id));
        }
        Some(hit)
    }

    /// Reads `len` bytes from `offset` of a block, from memory or else from disk, where they are verified. Returns
    /// `None` if no tier has them in time.
    pub async fn read(&self, id: &BlockId, offset: u32, len: u32) -> Option<Hit> {
        if let Some(hit) = self.read_memory(id, offset, len) {
            return Some(hit);
        }
        self.inner.disks.read(id, offset, len).await
    }

    /// Reads a whole block with its policy and expiry time, from memory or else from disk.
    pub async fn read_whole(&self, id: &BlockId) -> Option<Block> {
        match self.inner.block_in_memory(id) {
            Some(block) => Some(block),
            None => self.inner.disks.read_whole(id).await,
        }
    }

    /// Returns the memory that the memory tier's blocks take in bytes.
    pub fn memory_used(&self) -> u64 {
        self.inner.memory.used()
    }

    /// Returns the part of [`memory_used`](Self::memory_used) whose blocks are on disk too.
    pub fn memory_also_on_disk(&self) -> u64 {
        self.inner
            .memory
            .used_by(|id| self.inner.disks.contains(id))
    }

    /// Limits the memory tier to `bytes`; see [`MemoryTier::limit`].
    pub fn limit_memory(&self, bytes: u64) {
        self.inner.memory.limit(bytes);
    }

    /// Keeps the number of blocks on the disks from growing beyond `count`.
    pub fn limit_disk_blocks(&self, count: u64) {
        let disks = &self.inner.disks;
        for tier in disks.iter() {
            tier.index().set_memory_limit(disks.share(tier, count));
        }
    }

    /// Makes the disks evict blocks to keep `reserve` of their file systems free.
    pub fn keep_disks_free(&self, reserve: crate::DiskReserve) {
        for tier in self.inner.disks.iter() {
            tier.keep_free(reserve);
        }
    }

    /// Returns the limit that [`limit_disk_blocks`](Self::limit_disk_blocks) has set.
    pub fn max_disk_blocks(&self) -> u64 {
        let disks = self.inner.disks.iter();
        disks.map(|disk| disk.index().memory_limit()).sum()
    }

    /// Waits for the scan, and returns every block in the store once. Those in memory come first.
    pub async fn list(&self) -> Vec<BlockId> {
        self.wait_for_scan().await;
        self.list_found().await
    }

    /// Does the same at once, without the blocks that the scans have yet to find.
    pub async fn list_found(&self) -> Vec<BlockId> {
        let in_memory = self.inner.memory.list();
        if self.inner.disks.is_empty() {
            return in_memory;
        }
        let disks = Arc::clone(&self.inner.disks);
        let listed = tokio::task::spawn_blocking(move || {
            let count: u64 = disks.iter().map(DiskTier::blocks).sum();
            let mut blocks = Vec::with_capacity(count as usize + in_memory.len());
            for disk in disks.iter() {
                blocks.extend(disk.index().ids());
            }
            blocks.sort_unstable();
            blocks.dedup();
            let first: HashSet<BlockId> = in_memory.iter().copied().collect();
            blocks.retain(|id| !first.contains(id));
            blocks.splice(..0, in_memory);
            blocks
        });
        // Fails only if the task panics.
        listed.await.unwrap_or_default()
    }

    /// Records a reader that is served best from the page cache. New blocks then go through it for a while.
    pub fn note_file_reader(&self) {
        let until = (self.inner.opened_at.elapsed() + SHARED_FOR).as_secs();
        // Looked at first, so that readers write to this cache line only once a second.
        if self.inner.shared_until.load(Relaxed) < until {
            self.inner.shared_until.store(until, Relaxed);
        }
    }

    /// Opens the file of a block for a process that maps it, and unseals it for that. Returns
    /// `None` if the block is not on disk, or stays sealed.
    pub async fn open_file_to_map(&self, id: &BlockId) -> Option<SharedFile> {
        self.note_file_reader();
        self.inner.disks.open_plain_file(id).await
    }

    /// Opens the file of a block for a process that reads `len` bytes from `offset`, unless memory has these and the
    /// page cache has not. The file is then read into that in the background, for later readers.
    pub async fn open_file_to_read(
        &self,
        id: &BlockId,
        offset: u32,
        len: u32,
    ) -> Option<SharedFile> {
        let inner = &self.inner;
        self.note_file_reader();
        let shared = inner.disks.open_file(id).await?;
        if self.locate(id) != Tier::Memory || !shared.is_uncached(offset, len) {
            return Some(shared);
        }
        if let Ok(permit) = Arc::clone(&inner.warmers).try_acquire_owned() {
            let disks = Arc::clone(&inner.disks);
            let id = *id;
            let warming = async move {
                disks.open_range(&id, 0, shared.len, false).await;
                drop(permit);
            };
            inner
                .tasks
                .spawn(inner.stop.clone().run_until_cancelled_owned(warming));
        }
        None
    }

    /// Opens `len` bytes from `offset` of a block, which the kernel can send from the block's file without a copy in
    /// this process. Returns `None` if the block is not on disk, the range has parts of
    /// pages, or reading the bytes from memory costs less.
    pub async fn open_range(&self, id: &BlockId, offset: u32, len: u32) -> Option<FileRange> {
        let inner = &self.inner;
        let in_memory = inner.memory.contains(id) || inner.writes.contains(id);
        if in_memory && len < MIN_RANGE_BESIDE_MEMORY {
            return None;
        }
        // Memory is faster than a disk, but not than the kernel's page cache.
        inner.disks.open_range(id, offset, len, in_memory).await
    }

    /// Reads and verifies `len` bytes from `offset` of a block on disk, even if the block is in memory too. Returns
    /// `None` if that fails. Drops the file if it is damaged.
    pub async fn read_disk(&self, id: &BlockId, offset: u32, len: u32) -> Option<Hit> {
        self.inner.disks.read(id, offset, len).await
    }

    /// Stores a block: in memory at once, on disk in the background. Waits only while the write buffer is full, at most
    /// for [`StoreConfig::write_wait`].
    ///
    /// # Cancel safety
    /// After a cancelled insert the block may be in memory only.
    pub async fn insert(&self, id: BlockId, block: Block) -> InsertOutcome {
        self.insert_ahead(id, block, 0).await
    }

    /// Does the same for a block that is among `unread` bytes whose readers are still to come. It
    /// stays in memory for them: in the memory tier if all of them fit, and else in the page cache.
    pub async fn insert_ahead(&self, id: BlockId, block: Block, unread: u64) -> InsertOutcome {
        self.evict_released(block.len() as u64).await;
        if let Some(expires_at) = block.expires_at {
            self.inner.expiries.add(expires_at, id);
        }
        let mut in_memory = block.clone();
        if crate::is_name_page(&id) && !self.inner.disks.is_empty() && self.disks_scanning() == 0 {
            in_memory.policy = Policy::ScanResistant;
        }
        let memory = self.inner.memory.insert(id, in_memory);
        if memory == Admission::Refused(RefusalReason::TooLarge) {
            self.inner.memory_refused.inc();
        }
        if self.inner.disks.is_empty() {
            return InsertOutcome::Known(None);
        }
        let is_shared =
            self.inner.opened_at.elapsed().as_secs() < self.inner.shared_until.load(Relaxed);
        let route = match is_shared || unread > self.unheld_memory() {
            true => WriteRoute::PageCache,
            false => WriteRoute::Direct,
        };
        if route == WriteRoute::Direct && unread > 0 {
            // The memory tier would evict it before the blocks that were read already.
            self.inner.memory.favour(&id);
        }
        self.inner.writes.insert(id, block, route).await
    }

    /// Waits until a stored block is on disk, and offers it to the disks again if only memory has it.
    /// Returns `None` if the store has no disk. One that hangs counts as bypassed.
    pub async fn write_through(&self, id: &BlockId) -> Option<Admission> {
        let inner = &self.inner;
        if inner.disks.is_empty() {
            return None;
        }
        let written = async {
            inner.writes.wait_until_written(id).await;
            if inner.disks.contains(id) {
                return Some(Admission::Present);
            }
            match inner.block_in_memory(id) {
                Some(block) => self.insert(*id, block).await.on_disk().await,
                None => Some(Admission::Evicted),
            }
        };
        let written = tokio::time::timeout(write_buffer::LOAD_WAIT, written).await;
        written.unwrap_or(Some(Admission::Refused(RefusalReason::Bypassed)))
    }

    /// Returns the bytes of the memory tier that held and pinned blocks leave to others.
    pub fn unheld_memory(&self) -> u64 {
        let memory = &self.inner.memory;
        memory.capacity().saturating_sub(memory.held_bytes())
    }

    /// Returns the fastest tier that has the block, or `Tier::None`. Does not count as a use.
    pub fn locate(&self, id: &BlockId) -> Tier {
        let inner = &self.inner;
        if inner.memory.contains(id) || inner.writes.contains(id) {
            Tier::Memory
        } else if inner.disks.contains(id) {
            Tier::Disk
        } else {
            Tier::None
        }
    }

    /// Removes a block from every tier. If it is being written to disk, waits for that first.
    pub async fn remove(&self, id: &BlockId) {
        self.inner.released.lock().remove(id);
        self.inner.memory.remove(id);
        // A pending write would bring the block back after its removal.
        self.inner.writes.wait_until_written(id).await;
        let id = *id;
        self.change_on_thread(move |store| store.disks.remove(&id))
            .await;
    }

    /// Returns the state of each directory of the disk tier: whether requests use or bypass its disk.
    pub fn disk_health(&self) -> Vec<DiskHealth> {
        self.inner.disks.iter().map(DiskTier::health).collect()
    }

    /// Returns a snapshot of the counters.
    pub fn stats(&self) -> TierStats {
        let inner = &self.inner;
        let mut stats = TierStats {
            memory_used: inner.memory.used(),
            memory_capacity: inner.memory.capacity(),
            memory_held: inner.memory.held_bytes(),
            memory_blocks: inner.memory.blocks(),
            memory_refused: inner.memory_refused.value(),
            writing_bytes: inner.writes.bytes(),
            ..TierStats::default()
        };
        inner.disks.add_to(&mut stats);
        stats
    }

    /// Waits until every accepted block is on disk or was refused there.
    pub async fn flush(&self) {
        self.inner.writes.flush().await;
    }

    /// Writes the accepted blocks and stops the background work. On the last clone, also waits until the
    /// directories are unlocked, unless a disk hangs.
    pub async fn shutdown(self) {
        // The background work goes on until the writes have ended: it finds out that a disk hangs, which ends the wait
        // of the writes for it.
        self.inner.writes.close(SHUTDOWN_LIMIT).await;
        self.inner.stop.cancel();
        self.inner.tasks.close();
        self.inner.tasks.wait().await;
        let tiers: Vec<_> = self.inner.disks.iter().cloned().collect();
        if Arc::into_inner(self.inner).is_some() {
            for tier in tiers {
                tier.close().await;
            }
        }
    }
}

impl Drop for BlockStoreInner {
    fn drop(&mut self) {
        // The background tasks hold clones of the tiers, which would keep the directories locked.
        self.stop.cancel();
    }
}

impl BlockStoreInner {
    /// Returns a whole block from the memory tier or from the write buffer.
    fn block_in_memory(&self, id: &BlockId) -> Option<Block> {
        self.memory.get(id).or_else(|| self.writes.block(id))
    }
}

millpond_proto::debug_fields!(BlockStore as it { memory: it.inner.memory, disks: it.inner.disks });
