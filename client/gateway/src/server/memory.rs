//! The memory that connections and requests hold. The client's cache shrinks by as much, so that
//! both together stay within the limit of the process.
//!
//! Each use has a pool of its own, so that slow clients of one kind do not stop those of another.

use std::fmt::{self, Debug};
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use bytes::Bytes;
use millpond_client::FileSystem;
use parking_lot::Mutex;
use s3s::{S3Error, S3ErrorCode, S3Result};
use tokio::sync::Semaphore;

/// Most bytes of a body that count as part of its connection, and so need no memory of a pool.
pub(crate) const SMALL_BODY: usize = 16 << 10;

/// Bytes by which the cache shrinks at a time. Most requests then need not lock it.
const LOAN_STEP: usize = 2 << 20;

/// Fewest bytes of all pools together. With the smallest limits, they come out of the margin.
const MIN_MEMORY: usize = 48 << 20;

/// Longest time that a request waits for memory.
const MEMORY_TIMEOUT: Duration = Duration::from_secs(20);

/// The pools of a gateway.
#[derive(Debug)]
pub(crate) struct RequestMemory {
    /// Buffers and tasks of connections.
    pub(crate) connections: Arc<MemoryPool>,
    /// Bodies of requests, listings that are being sent, and messages of gRPC.
    pub(crate) bodies: Arc<MemoryPool>,
    /// Pieces of the cache that responses keep from being freed.
    pub(crate) pieces: Arc<MemoryPool>,
    /// Short copies, which responses send when `pieces` is used up.
    pub(crate) copies: Arc<MemoryPool>,
    /// Listings that are being made.
    pub(crate) listings: Arc<MemoryPool>,
}

/// A number of bytes that requests share.
pub(crate) struct MemoryPool {
    limit: usize,
    /// One permit for each byte.
    free: Semaphore,
    fs: FileSystem,
    /// Each keeps [`LOAN_STEP`] bytes from the cache.
    loans: Mutex<Vec<Box<dyn Debug + Send + Sync>>>,
    /// The length of `loans`, readable without the lock.
    loan_count: AtomicUsize,
}

/// Bytes of a pool, which are given back when this is dropped.
#[derive(Debug)]
pub(crate) struct HeldMemory {
    pool: Arc<MemoryPool>,
    bytes: usize,
}

impl RequestMemory {
    pub(crate) fn new(fs: &FileSystem) -> Self {
        let pool = |percent: usize| {
            let limit = (fs.config().memory as usize).max(MIN_MEMORY) / 100 * percent;
            Arc::new(MemoryPool {
                limit,
                free: Semaphore::new(limit),
                fs: fs.clone(),
                loans: Mutex::default(),
                loan_count: AtomicUsize::new(0),
            })
        };
        Self {
            connections: pool(35),
            bodies: pool(30),
            pieces: pool(20),
            copies: pool(8),
            listings: pool(7),
        }
    }
}

impl MemoryPool {
    pub(crate) const fn limit(&self) -> usize {
        self.limit
    }

    pub(crate) fn used(&self) -> usize {
        self.limit - self.free.available_permits()
    }

    /// Takes `bytes` if they are free now.
    pub(crate) fn try_take(self: &Arc<Self>, bytes: usize) -> Option<HeldMemory> {
        self.free
            .try_acquire_many(bytes.try_into().ok()?)
            .ok()?
            .forget();
        Some(self.held(bytes))
    }

    /// Waits for `bytes`, however long that takes. They must be fewer than the limit.
    pub(crate) async fn wait_for(self: &Arc<Self>, bytes: usize) -> HeldMemory {
        self.free
            .acquire_many(bytes as u32)
            .await
            .expect("it is never closed")
            .forget();
        self.held(bytes)
    }

    /// Waits for `bytes` for a while, and then fails with `SlowDown`.
    pub(crate) async fn take(self: &Arc<Self>, bytes: usize) -> S3Result<HeldMemory> {
        tokio::time::timeout(MEMORY_TIMEOUT, self.wait_for(bytes))
            .await
            .map_err(|_| no_memory())
    }

    fn held(self: &Arc<Self>, bytes: usize) -> HeldMemory {
        self.adjust_loans();
        HeldMemory {
            pool: Arc::clone(self),
            bytes,
        }
    }

    /// Makes the loans follow the use. Up to two spare ones stay, for the next requests.
    fn adjust_loans(&self) {
        let needed = self.used() / LOAN_STEP;
        if !(needed..=needed + 2).contains(&self.loan_count.load(Relaxed)) {
            let mut loans = self.loans.lock();
            loans.resize_with(self.used() / LOAN_STEP, || {
                self.fs.lend_memory(LOAN_STEP as u64)
            });
            self.loan_count.store(loans.len(), Relaxed);
        }
    }
}

impl Drop for HeldMemory {
    fn drop(&mut self) {
        self.pool.free.add_permits(self.bytes);
        self.pool.adjust_loans();
    }
}

impl Debug for MemoryPool {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} of {} bytes", self.used(), self.limit)
    }
}

/// Returns `data` without a copy. `guard` lives until the last user of the bytes has dropped them.
pub(crate) fn guarded(data: Bytes, guard: impl Send + 'static) -> Bytes {
    struct Guarded<G>(Bytes, G);

    impl<G> AsRef<[u8]> for Guarded<G> {
        fn as_ref(&self) -> &[u8] {
            &self.0
        }
    }

    Bytes::from_owner(Guarded(data, guard))
}

/// Returns the answer for a request that others leave no memory for.
pub(crate) fn no_memory() -> S3Error {
    let message =
        "Other requests take all memory of the gateway. Try again, or raise its --memory-limit.";
    S3Error::with_message(S3ErrorCode::SlowDown, message)
}
