//! Shrinks a cache while memory is short or the process exceeds its limit, and returns freed memory to the system.

use std::time::{Duration, Instant};

use super::overrun::{self, Trims};
use super::relief::{CacheAllowance, MemoryShortage};
use super::system::SystemMemory;
use super::{huge_pages, short_buffers, trimming};
use crate::config::Size;

/// Interval between two readings of the system's memory.
const READ_INTERVAL: Duration = Duration::from_secs(1);

/// Time after which unused huge pages go back to the system, and an overrun is measured again.
const IDLE_INTERVAL: Duration = Duration::from_secs(10);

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
    short_buffers::enable();
    // The limit of a process that has stated none is that of its cache.
    trimming::raise_limit(most);
    let mut watcher = MemoryWatcher {
        cache,
        system: SystemMemory::detect(),
        allowance: CacheAllowance::new(least, most),
        most,
        share: most,
        room: most,
        limit: most,
        read_at: Instant::now(),
        released_at: Instant::now(),
    };
    let trims = Trims::listen();
    loop {
        match &trims {
            Some(trims) => _ = tokio::time::timeout(READ_INTERVAL, watcher.follow(trims)).await,
            None => tokio::time::sleep(READ_INTERVAL).await,
        }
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
    /// The limit of the cache while memory is not short.
    most: u64,
    /// The part of its allowance that the cache has not lent.
    share: u64,
    /// The bytes that the rest of the process left to the cache at the last trim.
    room: u64,
    /// The limit that the cache was given last.
    limit: u64,
    read_at: Instant,
    /// The time at which idle huge pages were last given back.
    released_at: Instant,
}

impl<C: ShrinkableCache> MemoryWatcher<C> {
    /// Adjusts the limit of the cache after each trim. Never returns.
    async fn follow(&mut self, trims: &Trims) {
        loop {
            trims.next().await;
            let (used, before) = (self.cache.used(), self.limit);
            self.room = overrun::room_for_cache(trimming::after_trim(), used);
            self.apply_limit();
            // Otherwise the process would grow on, while the allocator keeps what was evicted.
            if self.limit + trimming::MIN_GROWTH <= used.min(before) {
                trimming::trim();
            }
        }
    }

    /// Limits the cache to its share and its room.
    fn apply_limit(&mut self) {
        // Reads need some of the cache, however much other uses take.
        let limit = (self.share.min(self.room)).max(self.allowance.allowed() / 4);
        if std::mem::replace(&mut self.limit, limit) != limit {
            self.cache.limit(limit);
        }
    }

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
        self.share = allowed.saturating_sub(lent);
        self.apply_limit();
        match (gave_way, self.allowance.gives_way()) {
            (false, true) => warn_of_shortage(shortage.as_ref(), allowed),
            (true, false) => {
                tracing::info!("memory is no longer short: the cache may grow to its full size")
            }
            _ => {}
        }
        trimming::yield_bytes(self.most - allowed);
        match allowed < before {
            // Other processes gain nothing while the allocator keeps what the cache has freed.
            true => trimming::trim(),
            false => trimming::trim_if_due(),
        }
        if self.released_at.elapsed() >= IDLE_INTERVAL {
            if self.room < self.share {
                // Only a trim shows whether the cache may grow again.
                trimming::trim();
            } else if let Some(pages) = huge_pages::reserved() {
                pages.release_idle();
            }
            self.released_at = Instant::now();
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
