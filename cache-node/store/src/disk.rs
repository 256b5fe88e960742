//! The disk tier: one file per block.
//!
//! ```text
//! <dir>/millpond-store.json     format and cluster of the directory
//! <dir>/lock                    locked by the process that has the directory open
//! <dir>/tmp/…                   files being written
//! <dir>/1f/a0/1fa0….17          block 17 of file 1fa0…
//! ```
//!
//! A file holds the block's pages from offset 0, and then a footer. So it can be sent or passed to another process
//! as it is. `codec.rs` decides whether the pages are plain (`format.rs`) or sealed (`encrypted.rs`).
//!
//! - A file is written under `tmp/` and then renamed, so it is complete or absent.
//! - Long blocks are written past the page cache, as `write_route.rs` decides.
//! - Every page is verified when it is read. A damaged page drops the block.
//! - The permission bits of a file say whether the block is held ([`Policy::Hold`]), pinned, or
//!   due to expire. A restart need not open the files to know.
//! - All files together, including those being written, never exceed the capacity. Evicted files are unlinked before
//!   new ones are written. Only the few blocks that are being unsealed have two files.
//! - A restart finds every block again. Blocks are not synced to the medium. After a power failure the checksums tell
//!   which ones survived.
//! - A failing disk delays nobody: if it completes nothing for too long, requests bypass it.
//!   `monitor.rs` decides that, and `probe.rs` finds out when the disk works again.
//! - Every insert is stored, refused for a counted reason, or evicted by others.

mod block_dir;
mod codec;
mod encrypted;
mod files;
mod format;
#[cfg(fuzzing)]
pub mod fuzzing;
mod index;
mod layout;
mod monitor;
mod open_files;
mod pin_room;
mod probe;
mod scrub;
mod shared_file;
mod upkeep;
mod write_route;

use std::path::{Path, PathBuf};
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::{Duration, Instant, SystemTime};

use millpond_disk::DiskError;
use millpond_proto::{BlockId, ClusterId};
use parking_lot::MutexGuard;
use tokio::sync::Semaphore;
use tokio::time::timeout;
use tokio_util::sync::{CancellationToken, DropGuard};

use crate::admission::{Admission, RefusalReason};
use crate::block::{Block, Hit};
use crate::policy::Policy;
use crate::stats::{DiskCounters, DiskHealth, TierStats};

pub use block_dir::DiskReserve;
pub use encrypted::DiskKey;
pub use files::{DiskFaults, FileOp};
pub use monitor::DiskAccess;
pub use pin_room::PinRoom;
pub use scrub::ScrubConfig;
pub use shared_file::{FileRange, SharedFile};
pub(crate) use write_route::{LONG_BLOCK, WriteRoute, unless_hurried};

use block_dir::{BlockDir, FoundEntry};
use files::ReadFrom;
use index::BlockIndex;

/// Most bytes that are read from the kernel's page cache on the thread of the caller, whose other
/// tasks wait meanwhile.
const MAX_READ_IN_PLACE: u32 = 1 << 20;

/// Location and limits of a [`DiskTier`].
#[derive(Debug, Clone)]
pub struct DiskConfig {
    /// The directory. It is created if missing, and must be empty or a block directory.
    pub dir: PathBuf,
    /// Largest size of all files in bytes, where each file counts as whole 4 KiB units.
    pub capacity: u64,
    /// The cluster that the blocks belong to. `None` for a client without a cluster.
    pub cluster: Option<ClusterId>,
    /// Number of concurrent reads. A hanging disk blocks at most this many reading threads.
    pub readers: usize,
    /// Number of concurrent writes. A hanging disk blocks at most this many writing threads.
    pub writers: usize,
    /// Longest time in which the disk may complete no read before it counts as failing.
    pub read_limit: Duration,
    /// The same for writes.
    pub write_limit: Duration,
    /// The key that encrypts the blocks; `None` for plain files. Blocks that were written otherwise are removed.
    pub key: Option<DiskKey>,
    /// Faults that tests inject into file operations.
    pub faults: Option<Arc<dyn DiskFaults>>,
}

impl DiskConfig {
    /// Returns the default limits for a tier at `dir` of at most `capacity` bytes.
    pub const fn new(dir: PathBuf, capacity: u64, cluster: Option<ClusterId>) -> Self {
        Self {
            dir,
            capacity,
            cluster,
            // A thread that hangs in the kernel cannot be ended. These numbers bound how many a dead disk can take.
            readers: 16,
            writers: 5,
            read_limit: Duration::from_secs(2),
            write_limit: Duration::from_secs(5),
            key: None,
            faults: None,
        }
    }
}

/// The blocks in one directory. Cheap to clone. The last clone unlocks the directory.
///
/// [`maintain`](Self::maintain) must run while the tier is open. Only it finds out that a failing disk works again.
#[derive(Clone)]
pub struct DiskTier {
    inner: Arc<DiskTierInner>,
}

/// The state that all clones of a [`DiskTier`] share.
struct DiskTierInner {
    blocks: BlockDir,
    /// One permit for each thread that may read.
    reads: Arc<Semaphore>,
    /// Number of threads that may read.
    readers: usize,
    /// One permit for each thread that may write.
    writes: Arc<Semaphore>,
    /// Bytes that are set aside for pinned blocks.
    arriving_pins: AtomicU64,
    /// Cancels its token once the directory is unlocked, so it must come after `blocks`.
    closed: DropGuard,
}

impl DiskTier {
    /// Opens the directory, removes files that an earlier process left incomplete, and finds the blocks in it. If they
    /// exceed the capacity, the oldest are removed. Blocks the thread for about a second per 100,000 blocks.
    ///
    /// # Errors
    /// - `Busy` when another process has the directory open.
    /// - `Invalid` when the directory belongs to another cluster, has another format, or holds foreign files.
    /// - `Denied` or `Unavailable` when it cannot be read or written.
    pub fn open(config: DiskConfig) -> Result<Self, DiskError> {
        let tier = Self::open_unscanned(config)?;
        tier.scan(u64::MAX, &CancellationToken::new())?;
        Ok(tier)
    }

    /// Opens the directory. It takes no blocks before [`scan`](Self::scan) has ended.
    pub(crate) fn open_unscanned(config: DiskConfig) -> Result<Self, DiskError> {
        let (readers, writers) = (config.readers.max(1), config.writers.max(1));
        let inner = DiskTierInner {
            blocks: BlockDir::open(config)?,
            reads: Arc::new(Semaphore::new(readers)),
            readers,
            writes: Arc::new(Semaphore::new(writers)),
            arriving_pins: AtomicU64::new(0),
            closed: CancellationToken::new().drop_guard(),
        };
        Ok(Self {
            inner: Arc::new(inner),
        })
    }

    /// Finds the blocks in the directory, and keeps at most `max_blocks`. Blocks the thread.
    pub(crate) fn scan(&self, max_blocks: u64, stop: &CancellationToken) -> Result<(), DiskError> {
        self.inner.blocks.scan(max_blocks, stop)
    }

    /// Reports whether the scan has not ended, and is worth waiting for. Never waits.
    pub(crate) fn is_scanning(&self) -> bool {
        let blocks = &self.inner.blocks;
        blocks.is_scanning() && !blocks.is_scan_hanging()
    }

    /// Locks the index of the blocks. Never waits for the disk.
    pub(crate) fn index(&self) -> MutexGuard<'_, BlockIndex> {
        self.inner.blocks.index()
    }

    /// Looks for the file of a block that the scan may not have reached.
    pub(crate) async fn discover(&self, id: &BlockId) {
        let discover = |blocks: &BlockDir, id: &BlockId| {
            blocks.discover(id);
            Some(())
        };
        if self.is_scanning() && self.inner.blocks.monitor.admits_read(id) {
            self.read_unless_hanging(id, discover).await;
        }
    }

    /// Reads `len` bytes from `offset` of a block and verifies the pages around them.
    ///
    /// Returns `None` if the tier lacks the block, the range exceeds it, the disk does not answer in time, or a page is
    /// damaged. A damaged block is dropped and counted.
    ///
    /// # Cancel safety
    /// Safe. A read that has started continues in the background.
    pub async fn read(&self, id: &BlockId, offset: u32, len: u32) -> Option<Hit> {
        let read = move |blocks: &BlockDir, id: &BlockId, found: &FoundEntry| {
            let may_read = found.from == ReadFrom::Disk || len <= MAX_READ_IN_PLACE;
            may_read.then(|| blocks.read(id, offset, len, found))?
        };
        self.read_cached_first(id, read).await
    }

    /// Tries `read` on the kernel's caches, which takes no other thread, and then on the disk.
    /// Returns `None` if the tier lacks the block or the disk hangs.
    async fn read_cached_first<T: Send + 'static>(
        &self,
        id: &BlockId,
        read: impl Fn(&BlockDir, &BlockId, &FoundEntry) -> Option<T> + Send + 'static,
    ) -> Option<T> {
        // Most misses end here, in memory. They must not wait for a thread behind slow reads.
        let mut found = self.inner.blocks.find(id, ReadFrom::Cache)?;
        if let Some(cached) = read(&self.inner.blocks, id, &found) {
            return Some(cached);
        }
        found.from = ReadFrom::Disk;
        let read = move |blocks: &BlockDir, id: &BlockId| read(blocks, id, &found);
        Box::pin(self.read_unless_hanging(id, read)).await
    }

    /// Reads and verifies a whole block with its policy and expiry time. Returns `None` in the cases of
    /// [`read`](Self::read).
    pub(crate) async fn read_whole(&self, id: &BlockId) -> Option<Block> {
        match self.contains(id) {
            true => self.read_unless_hanging(id, BlockDir::read_whole).await,
            false => None,
        }
    }

    /// Runs `read` on a blocking thread, even if the tier has dropped the block. Returns `None` if the disk or the
    /// file hangs. Waits for a busy disk however long it takes.
    async fn read_unless_hanging<T: Send + 'static>(
        &self,
        id: &BlockId,
        read: impl FnOnce(&BlockDir, &BlockId) -> Option<T> + Send + 'static,
    ) -> Option<T> {
        let monitor = &self.inner.blocks.monitor;
        let mut read = pin!(self.read_on_thread(id, read));
        loop {
            if let Ok(found) = timeout(monitor.check_interval(), &mut read).await {
                return found;
            }
            monitor.check_overdue(Instant::now(), self.counters());
            if !monitor.admits_read(id) {
                return None;
            }
        }
    }

    /// Waits for one of the reading threads and runs `read` on it. Returns `None` if reads bypass the disk before that.
    async fn read_on_thread<T: Send + 'static>(
        &self,
        id: &BlockId,
        read: impl FnOnce(&BlockDir, &BlockId) -> Option<T> + Send + 'static,
    ) -> Option<T> {
        let free_thread = Arc::clone(&self.inner.reads).acquire_owned();
        let monitor = &self.inner.blocks.monitor;
        // The semaphore is never closed, so only a bypassed disk ends the wait without a permit.
        let permit = monitor
            .unless_bypassed(DiskAccess::Read, free_thread)
            .await?
            .ok()?;
        let (inner, id) = (Arc::clone(&self.inner), *id);
        // Nothing can end a thread that hangs in the kernel. It keeps its permit, so that no more threads than
        // `readers` ever hang.
        let read = tokio::task::spawn_blocking(move || {
            let found = read(&inner.blocks, &id);
            drop(permit);
            found
        });
        read.await.ok()?
    }

    /// Does the same as [`read`](Self::read) on the calling thread, without a time limit.
    pub fn read_blocking(&self, id: &BlockId, offset: u32, len: u32) -> Option<Hit> {
        let blocks = &self.inner.blocks;
        blocks.read(id, offset, len, &blocks.find(id, ReadFrom::Disk)?)
    }

    /// Writes a block and evicts others if there is no room. The outcome is counted.
    ///
    /// # Cancel safety
    /// A write that has started continues in the background.
    pub async fn write(&self, id: BlockId, block: Block) -> Admission {
        self.write_directly_until(id, block, async {}).await
    }

    /// Does the same past the page cache, unless `hurry` ends before the disk is free for that.
    pub(crate) async fn write_directly_until(
        &self,
        id: BlockId,
        block: Block,
        hurry: impl Future<Output = ()>,
    ) -> Admission {
        let turn = self
            .inner
            .blocks
            .files
            .direct
            .wait(block.len(), hurry)
            .await;
        let free_thread = Arc::clone(&self.inner.writes).acquire_owned();
        let monitor = &self.inner.blocks.monitor;
        let waited = monitor.unless_bypassed(DiskAccess::Write, free_thread);
        let Some(Ok(permit)) = waited.await else {
            return self.count_refusal(RefusalReason::Bypassed);
        };
        let this = self.clone();
        // Not limited in time like a read: the write buffer waits in the background, and `watch_operations` finds a
        // write that hangs.
        let write = tokio::task::spawn_blocking(move || {
            let route = match turn {
                Some(_) => WriteRoute::Direct,
                None => WriteRoute::PageCache,
            };
            let admission = this.inner.blocks.write(id, &block, route);
            drop((permit, turn));
            admission
        });
        match write.await {
            Ok(admission) => admission,
            Err(_) => self.count_refusal(RefusalReason::Closed),
        }
    }

    /// Does the same as [`write`](Self::write) on the calling thread, without a time limit.
    pub fn write_blocking(&self, id: BlockId, block: &Block) -> Admission {
        self.inner.blocks.write(id, block, WriteRoute::PageCache)
    }

    /// Counts an insert that was refused before it reached the disk, and returns the refusal.
    pub(crate) fn count_refusal(&self, why: RefusalReason) -> Admission {
        self.counters().count_insert(Admission::Refused(why))
    }

    /// Reports whether the block can be read: it is complete, and the disk is not bypassed. Never waits and never opens
    /// the file.
    pub fn contains(&self, id: &BlockId) -> bool {
        self.inner.blocks.contains(id)
    }

    /// Reports whether the index has the block, even if it cannot be read now. Never waits.
    pub(crate) fn has_entry(&self, id: &BlockId) -> bool {
        self.index().peek(id).is_some()
    }

    /// Reports whether requests of this kind use the disk. `false` while they bypass it. Never waits.
    pub fn admits(&self, access: DiskAccess) -> bool {
        self.inner.blocks.monitor.admits(access)
    }

    /// Returns the path of the directory.
    pub fn dir(&self) -> &Path {
        self.inner.blocks.monitor.dir()
    }

    /// Returns the states of the breakers for reads and writes.
    pub fn health(&self) -> DiskHealth {
        let monitor = &self.inner.blocks.monitor;
        DiskHealth {
            dir: monitor.dir().to_owned(),
            reads: monitor.state(DiskAccess::Read),
            writes: monitor.state(DiskAccess::Write),
            is_full: self.inner.blocks.is_full(),
        }
    }

    /// Counts a use of the block without reading it. Never waits.
    pub(crate) fn touch(&self, id: &BlockId) {
        self.index().get_ready(id);
    }

    /// Lets loaded blocks take the room of held ones that are not used from now on.
    pub(crate) fn begin_load(&self) {
        self.inner.blocks.begin_load();
    }

    /// Gives a block another policy, and reports whether that changed it. Blocks the thread for one `chmod`.
    pub(crate) fn set_policy(&self, id: &BlockId, policy: Policy) -> bool {
        self.contains(id) && self.inner.blocks.set_policy(id, policy)
    }

    /// Removes a block and its file. Blocks the thread for one unlink.
    pub fn remove(&self, id: &BlockId) {
        self.inner.blocks.remove(id);
    }

    /// Removes a block if its expiry time has passed. Blocks the thread for one unlink.
    pub(crate) fn remove_expired(&self, id: &BlockId) {
        self.inner.blocks.remove_expired(id);
    }

    /// Returns the blocks with an expiry time that the scan has found since the last call.
    pub(crate) fn take_expiries(&self) -> Vec<(SystemTime, BlockId)> {
        self.inner.blocks.take_expiries()
    }

    /// Returns the size of all files in bytes. It never exceeds [`capacity`](Self::capacity).
    pub fn used(&self) -> u64 {
        self.inner.blocks.used()
    }

    /// Returns the size of the files of held and pinned blocks in bytes.
    pub fn held_bytes(&self) -> u64 {
        self.index().held_bytes()
    }

    /// Returns the limit in bytes.
    pub fn capacity(&self) -> u64 {
        self.inner.blocks.capacity()
    }

    /// Returns the number of blocks, including those being written.
    pub fn blocks(&self) -> u64 {
        self.index().len()
    }

    /// Returns the tier's counters. The memory fields are 0.
    pub fn stats(&self) -> TierStats {
        let mut stats = TierStats::default();
        self.add_to(&mut stats);
        stats
    }

    /// Adds the tier's counters to `stats`.
    pub(crate) fn add_to(&self, stats: &mut TierStats) {
        stats.disk_used += self.used();
        stats.disk_capacity += self.inner.blocks.reported_capacity();
        stats.disk_held += self.held_bytes();
        stats.disk_blocks += self.blocks();
        self.counters().add_to(stats);
    }

    /// Probes the disk at once on the calling thread and updates its breakers. [`maintain`](Self::maintain) does that
    /// in the background when a probe is due.
    pub fn probe_blocking(&self) {
        let probed = self.inner.blocks.probe();
        self.inner.blocks.record_probe(&DiskAccess::ALL, &probed);
    }

    /// Drops this clone, and waits until the last one has unlocked the directory. Threads whose callers
    /// have given up still hold clones. They may hang, so the wait ends after the read limit.
    pub(crate) async fn close(self) {
        let limit = self.inner.blocks.monitor.limit(DiskAccess::Read);
        let closed = self.inner.closed.token().clone();
        drop(self);
        let _ = timeout(limit, closed.cancelled()).await;
    }

    /// Returns the counters of the directory.
    pub(crate) fn counters(&self) -> &DiskCounters {
        &self.inner.blocks.counters
    }
}

millpond_proto::debug_fields!(DiskTier as it {
    dir: it.dir(),
    used: it.used(),
    capacity: it.capacity(),
});
