//! Shrinks a cache while memory is short, and returns freed memory to the system.

use std::time::{Duration, Instant};

use super::relief::{CacheAllowance, MemoryShortage};
use super::system::SystemMemory;
use super::{allocator, huge_pages};
use crate::config::Size;

/// Interval between two readings of the system's memory.
const READ_INTERVAL: Duration = Duration::from_secs(1);

/// Interval between two checks of the allocator's free memory.
// Asking more often would cost time: the allocator walks through all its free memory to answer.
const TRIM_INTERVAL: Duration = Duration::from_secs(10);

/// Bytes of freed memory that the allocator may keep.
const MAX_KEPT: u64 = 16 << 20;

/// Bytes in which lent memory is counted, so that the cache is not resized for every change.
const LENDING_STEP: u64 = 1 << 20;

/// A cache in memory whose size can be limited at any time.
pub trait ShrinkableCache: Send + Sync + 'static {
    /// Returns the present size of the cache in bytes.
    fn used(&self) -> u64;

    /// Limits the cache to `bytes`, and evicts what exceeds them.
    fn limit(&self, bytes: u64);

    /// Returns the bytes of the cache's memory that the process uses for something else right now.
    fn lent(&self) -> u64 {
        0
    }
}

/// Keeps `cache` within the memory of the host and its control groups. It may hold `most` bytes, and needs at least
/// `least`. Runs until it is dropped.
pub async fn watch(cache: impl ShrinkableCache, least: u64, most: u64) {
    huge_pages::keep_until_idle();
    let mut watcher = MemoryWatcher {
        cache,
        system: SystemMemory::detect(),
        allowance: CacheAllowance::new(least, most),
        limit: most,
        read_at: Instant::now(),
        trimmed_at: Instant::now(),
    };
    loop {
        tokio::time::sleep(READ_INTERVAL).await;
        // The files of the system may take some milliseconds, and longer when memory is short.
        let turn = tokio::task::spawn_blocking(move || {
            watcher.check();
            watcher
        });
        match turn.await {
            Ok(same) => watcher = same,
            // The runtime ends.
            Err(_) => return,
        }
    }
}

/// The state of [`watch`] between two readings.
struct MemoryWatcher<C> {
    cache: C,
    system: SystemMemory,
    allowance: CacheAllowance,
    /// The limit that the cache was given last.
    limit: u64,
    read_at: Instant,
    trimmed_at: Instant,
}

impl<C: ShrinkableCache> MemoryWatcher<C> {
    /// Reads the system's memory, adjusts the limit of the cache, and returns freed memory to the system.
    fn check(&mut self) {
        let (before, gave_way) = (self.allowance.allowed(), self.allowance.gives_way());
        let passed = self.read_at.elapsed();
        self.read_at = Instant::now();
        let readings = self.system.readings();
        let lent = self.cache.lent().next_multiple_of(LENDING_STEP);
        let used = self.cache.used() + lent;
        let shortage = self.allowance.update(readings, passed, used);
        let allowed = self.allowance.allowed();
        // Reads need some of the cache, however much is lent.
        let limit = allowed.saturating_sub(lent).max(allowed / 4);
        let old_limit = std::mem::replace(&mut self.limit, limit);
        if old_limit != limit {
            self.cache.limit(limit);
        }
        match (gave_way, self.allowance.gives_way()) {
            (false, true) => warn_of_shortage(shortage.as_ref(), allowed),
            (true, false) => {
                tracing::info!("memory is no longer short: the cache may grow to its full size")
            }
            _ => {}
        }
        let is_due = self.trimmed_at.elapsed() >= TRIM_INTERVAL;
        // The allocator may keep what the cache has freed, and other processes would gain nothing.
        if allowed < before {
            allocator::trim();
        } else if is_due && kept().is_some_and(|kept| kept > MAX_KEPT) {
            super::recycler::release();
            allocator::trim_heap();
        }
        if let Some(pages) = huge_pages::reserved() {
            pages.release_bytes(old_limit.saturating_sub(limit) as usize);
            if is_due {
                pages.release_idle();
            }
        }
        if is_due {
            self.trimmed_at = Instant::now();
        }
    }
}

/// Logs that the cache shrinks to `allowed` bytes, and why.
fn warn_of_shortage(shortage: Option<&MemoryShortage>, allowed: u64) {
    let Some(MemoryShortage { reading, .. }) = shortage else {
        return;
    };
    let group = reading.group.as_ref();
    tracing::warn!(
        of = group.map_or_else(|| "the host".into(), |dir| dir.display().to_string()),
        limit = %Size(reading.limit),
        free_mib = reading.free >> 20,
        cache_mib = allowed >> 20,
        "memory is short: the cache shrinks until more is free"
    );
}

/// Returns the bytes that the allocator keeps although they are freed: the process's own memory without what is
/// allocated, and without huge pages.
fn kept() -> Option<u64> {
    let (heap, resident) = (allocator::heap()?, allocator::resident()?);
    let huge = huge_pages::reserved().map_or(0, |pages| pages.used_and_kept().1);
    Some((resident.all - resident.files).saturating_sub(heap.in_use + huge))
}
