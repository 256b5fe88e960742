//! The local disk tier: what this client has read, kept over a restart.
//!
//! ```text
//! <dir>/millpond-cache.json     format and cluster of the directory
//! <dir>/lock                    locked by the process that has the directory open
//! <dir>/trash/…                 files that are being unlinked
//! <dir>/1f/1fa0….data           the bytes of file version 1fa0…: sparse, of full size
//! <dir>/1f/1fa0….map            which pages of it are there, and their checksums
//! ```
//!
//! Each file version is one sparse file, so that the kernel can read or map it directly. It is stored in pages of 64
//! KiB; `map.rs` has the layout of their map.
//!
//! - A page is entered in the map after its bytes were written. Neither is synced for that: after a crash or a power
//!   failure, the checksums tell which pages survived.
//! - Each process verifies a page when it first reads it, and does not check it again. That holds only for pages that
//!   the disk has accepted (`fdatasync` succeeded), since the kernel forgets a page that it could not write. A damaged
//!   page is dropped, counted and fetched again.
//! - All files together never exceed the capacity, their maps and files that are unlinked but open included. Whole
//!   files are evicted, the least recently used first. That also keeps some of the file system free.
//! - No failure here fails a read: other sources have the same bytes.

mod cached;
mod completion;
mod index;
mod layout;
mod map;
mod names;
mod nowait;
mod pages;
mod reader;
mod scan;
mod space;
mod writer;

use std::ops::Range;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use millpond_disk::{CacheLimit, DirKind, DirLock, DiskError, Health};
use millpond_net::clock::{self, Age as _};
use millpond_proto::{ClusterId, FileId};
use parking_lot::Mutex;
use tokio::sync::Semaphore;

use crate::error::ClientError;
use crate::metrics::disk::{DiskMetrics, DiskStats};
use crate::tasks::Tasks;

pub use cached::Backing;

pub(crate) use reader::DiskReader;

use index::Index;
use layout::CacheDirLayout;
use space::SpaceCharge;
use writer::WriteQueue;

/// The local disk tier. Clones share everything.
#[derive(Clone)]
pub(crate) struct LocalDisk {
    inner: Arc<Inner>,
}

/// The state of the tier.
struct Inner {
    layout: CacheDirLayout,
    capacity: u64,
    /// The capacity, or less while the file system is almost full.
    limit: AtomicU64,
    /// The most cached files for which the file system has inodes.
    max_files: AtomicU64,
    /// Locked while a writer makes room. An evicted file's space is free only a moment later, and another writer would
    /// evict a second one. Taken before `names`.
    evicting: Mutex<()>,
    /// Locked while files are created, removed or opened by name. Taken before `index`.
    names: Mutex<()>,
    index: Mutex<Index>,
    /// Disk space that all files take, in bytes.
    used: Arc<AtomicU64>,
    health: Mutex<Health>,
    metrics: DiskMetrics,
    queue: WriteQueue,
    /// Limits the reads at a time to [`READS`].
    reads: Arc<Semaphore>,
    /// Limits the files that are synced at a time to [`SETTLING`].
    settling: Arc<Semaphore>,
    /// Limits the files whose missing pages are being fetched to one.
    completing: Arc<Semaphore>,
    /// True unless the file system has refused a read without waiting, so that it would refuse all others too.
    reads_without_waiting: AtomicBool,
    /// True if the tier was closed. Reads then find nothing, and writes do nothing.
    closed: AtomicBool,
    /// The lock on the directory; `None` once the tier is closed.
    lock: Mutex<Option<DirLock>>,
    tasks: Tasks,
}

/// Most reads of the disk at a time.
const READS: usize = 16;

/// Most files that are synced and verified at a time.
const SETTLING: usize = 2;

impl LocalDisk {
    /// Opens the directory `dir`, and finds the files that an earlier process left. If they take more than `capacity`,
    /// the least recently used ones are removed. Takes about a second per hundred thousand files.
    ///
    /// # Errors
    /// [`ClientError::Disk`].
    pub(crate) async fn open(
        dir: &Path,
        capacity: u64,
        cluster: Option<ClusterId>,
        metrics: DiskMetrics,
        tasks: Tasks,
    ) -> Result<Self, ClientError> {
        let layout = CacheDirLayout::new(dir.to_owned());
        let opening = move || Inner::open(layout, capacity, cluster, metrics, tasks);
        let inner = tokio::task::spawn_blocking(opening)
            .await
            .map_err(|_| ClientError::ShutDown)?
            .map_err(|source| ClientError::Disk(Arc::new(source)))?;
        let inner = Arc::new(inner);
        let limit = CacheLimit::new(dir, DirKind::Files, capacity);
        inner
            .tasks
            .start(space::follow_free_space(Arc::downgrade(&inner), limit));
        Ok(Self { inner })
    }

    /// Reports whether all of `range` of the file `id` is stored, as far as is known without touching the disk. Never
    /// waits.
    pub(crate) fn holds(&self, id: FileId, range: &Range<u64>) -> bool {
        let index = self.inner.index.lock();
        index.peek(&id).is_some_and(|file| file.holds(range))
    }

    /// Reports whether some of the file `id` may be stored. Never waits.
    pub(crate) fn knows(&self, id: FileId) -> bool {
        self.inner.index.lock().contains(&id)
    }

    /// Returns the disk space that all files take, in bytes.
    #[cfg(test)]
    pub(crate) fn used(&self) -> u64 {
        self.inner.used.load(Ordering::Relaxed)
    }

    /// Lets no sync begin until the result is dropped, as on a slow disk.
    #[cfg(test)]
    pub(crate) async fn hold_syncs(&self) -> tokio::sync::SemaphorePermit<'_> {
        let all = self.inner.settling.acquire_many(SETTLING as u32);
        all.await.unwrap()
    }

    /// Returns the tier's counters, and how many ranges wait to be written.
    pub(crate) fn stats(&self) -> DiskStats {
        DiskStats {
            capacity: self.inner.capacity,
            used: self.inner.used.load(Ordering::Relaxed),
            waiting: self.inner.queue.len() as u64,
            ..self.inner.metrics.stats()
        }
    }

    /// Waits until all waiting ranges are written, at most `limit`.
    pub(crate) async fn drain(&self, limit: Duration) {
        self.inner.queue.drain(limit).await;
    }

    /// Closes the tier and unlocks its directory.
    pub(crate) fn close(&self) {
        self.inner.closed.store(true, Ordering::Release);
        // Calls that hold the names end first, and later ones see the flag. So no cached file is created or removed
        // once another process can lock the directory.
        let _names = self.inner.names.lock();
        self.inner.index.lock().clear();
        drop(self.inner.lock.lock().take());
    }
}

impl Inner {
    /// Claims the directory, indexes its files, and evicts those beyond `capacity`.
    fn open(
        layout: CacheDirLayout,
        capacity: u64,
        cluster: Option<ClusterId>,
        metrics: DiskMetrics,
        tasks: Tasks,
    ) -> Result<Self, DiskError> {
        let lock = layout.claim(cluster.as_ref())?;
        let started = clock::now();
        let found = scan::scan(&layout)?;
        let inner = Self {
            layout,
            capacity,
            limit: AtomicU64::new(capacity),
            max_files: AtomicU64::new(u64::MAX),
            evicting: Mutex::default(),
            names: Mutex::default(),
            index: Mutex::new(Index::new(most_open())),
            used: Arc::default(),
            health: Mutex::default(),
            metrics,
            queue: WriteQueue::default(),
            reads: Arc::new(Semaphore::new(READS)),
            settling: Arc::new(Semaphore::new(SETTLING)),
            completing: Arc::new(Semaphore::new(1)),
            reads_without_waiting: AtomicBool::new(true),
            closed: AtomicBool::new(false),
            lock: Mutex::new(Some(lock)),
            tasks,
        };
        for file in found {
            let charge = SpaceCharge::new(Arc::clone(&inner.used));
            charge.add(file.space);
            inner.index.lock().restore(file.id, Arc::new(charge));
        }
        inner.evict_to_limits();
        tracing::debug!(
            dir = %inner.layout.dir().path().display(),
            files = inner.index.lock().len(),
            bytes = inner.used.load(Ordering::Relaxed),
            elapsed_ms = started.age().as_millis() as u64,
            "cache directory scanned"
        );
        Ok(inner)
    }

    /// Reports whether the tier was closed.
    fn is_closed(&self) -> bool {
        self.closed.load(Ordering::Acquire)
    }

    /// Updates the metrics for the space in use and the number of files.
    fn update_gauges(&self) {
        let used = self.used.load(Ordering::Relaxed);
        self.metrics.used_bytes.set(used as i64);
        self.metrics.files.set(self.index.lock().len() as i64);
    }
}

millpond_proto::debug_fields!(LocalDisk as it {
    dir: it.inner.layout.dir().path(),
    used: it.inner.used.load(Ordering::Relaxed),
    capacity: it.inner.capacity,
});

/// Returns how many cached files may be kept open.
fn most_open() -> usize {
    // Each takes two descriptors. Together they take a quarter of those that this process may have.
    let limit = rustix::process::getrlimit(rustix::process::Resource::Nofile);
    let descriptors = limit.current.unwrap_or(u64::MAX);
    (descriptors / 8).clamp(16, 2048) as usize
}
