//! The scrub: a slow pass over all blocks that finds damage before a reader does.

use std::io;
use std::sync::atomic::Ordering;
use std::time::Duration;

use millpond_proto::BlockId;
use tokio::task::spawn_blocking;
use tokio::time::{Instant, sleep, sleep_until};
use tokio_util::sync::CancellationToken;
use tracing::{info, warn};

use super::DiskTier;
use super::block_dir::BlockDir;
use super::files::{DiskFiles, is_cached};
use super::format::BlockReadError;
use super::monitor::DiskAccess;

/// Longest time that the scrub waits for readers to finish before it reads a block.
const MAX_YIELD: Duration = Duration::from_secs(1);
/// Interval at which it checks whether readers have finished.
const IDLE_POLL: Duration = Duration::from_millis(20);

/// Interval at which it checks whether reads still bypass the disk.
const FAILING_POLL: Duration = Duration::from_secs(1);

/// Speed and schedule of the scrub of a disk tier.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ScrubConfig {
    /// Largest rate in bytes per second. 0 disables the scrub.
    pub rate: u64,
    /// Time from the start of the process to the first pass.
    pub first: Duration,
    /// Shortest time from the start of one pass to the start of the next.
    pub every: Duration,
}

impl ScrubConfig {
    /// Disables the scrub.
    pub const OFF: Self = Self::at(0);

    /// Returns a scrub of at most `rate` bytes per second, with one pass a day.
    pub const fn at(rate: u64) -> Self {
        Self {
            rate,
            first: Duration::from_secs(300),
            every: Duration::from_secs(24 * 3600),
        }
    }
}

impl DiskTier {
    /// Verifies all blocks pass after pass, until `stop` is cancelled. A damaged block is dropped, counted and logged.
    /// The next read of it is a miss.
    pub async fn scrub(&self, config: ScrubConfig, stop: CancellationToken) {
        if config.rate == 0 {
            return;
        }
        let passes = async {
            sleep(config.first).await;
            loop {
                let next = Instant::now() + config.every;
                self.scrub_pass(config.rate).await;
                sleep_until(next).await;
            }
        };
        stop.run_until_cancelled(passes).await;
    }

    /// Verifies every block once, at most `rate` bytes per second.
    async fn scrub_pass(&self, rate: u64) {
        let counters = self.counters();
        let before = (counters.scrubbed_bytes.value(), counters.scrub_bad.value());
        // Time at which the next block may be read without exceeding the rate.
        let mut due = Instant::now();
        // One top-level directory at a time: a list of all blocks would be outdated long before a slow pass ends.
        for first in 0..=u8::MAX {
            let done = u64::from(first) * 1000 / 256;
            counters.scrub_permille.store(done, Ordering::Relaxed);
            for id in self.on_thread(move |blocks| blocks.list_fan(first)).await {
                sleep_until(due).await;
                self.yield_to_readers().await;
                let read = self.on_thread(move |blocks| blocks.verify(&id)).await;
                counters.scrubbed_bytes.add(read);
                let time = Duration::from_secs_f64(read as f64 / rate as f64);
                // Counted from now if the scrub is late. Time that was left to readers is not made up for by a burst.
                due = due.max(Instant::now()) + time;
            }
        }
        counters.scrub_permille.store(0, Ordering::Relaxed);
        counters.scrub_passes.inc();
        info!(
            dir = %self.dir().display(),
            bytes = counters.scrubbed_bytes.value() - before.0,
            bad_blocks = counters.scrub_bad.value() - before.1,
            "scrubbed"
        );
    }

    /// Waits while reads bypass the disk. Then waits until no reader uses it, at most for [`MAX_YIELD`].
    async fn yield_to_readers(&self) {
        let end = Instant::now() + MAX_YIELD;
        loop {
            if !self.admits(DiskAccess::Read) {
                sleep(FAILING_POLL).await;
                continue;
            }
            let idle = self.inner.reads.available_permits() == self.inner.readers;
            if idle || Instant::now() >= end {
                return;
            }
            sleep(IDLE_POLL).await;
        }
    }

    /// Runs `work` on a blocking thread and returns its result. After a panic returns the default value.
    async fn on_thread<T: Default + Send + 'static>(
        &self,
        work: impl FnOnce(&BlockDir) -> T + Send + 'static,
    ) -> T {
        let this = self.clone();
        let work = spawn_blocking(move || work(&this.inner.blocks));
        work.await.unwrap_or_else(|panic| {
            warn!(%panic, "some blocks on disk are skipped");
            T::default()
        })
    }
}

impl BlockDir {
    /// Returns the blocks on disk whose file ids begin with the byte `first`. They share a top-level directory.
    fn list_fan(&self, first: u8) -> Vec<BlockId> {
        match self.block_ids(&self.layout.dir().shard(first)) {
            Ok(ids) => ids,
            Err(error) => {
                self.counters.errors.inc();
                self.monitor.start(DiskAccess::Read).failed(&error);
                Vec::new()
            }
        }
    }

    /// Verifies a block and drops it if it is damaged. Returns the number of bytes read. Does not count as a use.
    fn verify(&self, id: &BlockId) -> u64 {
        if !self.contains(id) {
            return 0;
        }
        let operation = self.monitor.start(DiskAccess::Read);
        let mut read = 0;
        let error = match self.verify_file(id, &mut read) {
            Ok(()) => {
                operation.succeeded();
                return read;
            }
            Err(error) => error,
        };
        // A block that was evicted in the meantime has no file, or a new one. That is no damage.
        let gone = matches!(&error, BlockReadError::Io(e) if e.kind() == io::ErrorKind::NotFound);
        let evicted =
            gone && !(self.contains(id) && DiskFiles::is_gone(&self.layout.block_path(id)));
        if !evicted && self.handle_read_error(id, error, operation) {
            self.counters.scrub_bad.inc();
            self.drop_block(id, None);
        }
        read
    }

    /// Verifies the file of a block and adds the bytes that were read to `read`, even if it fails.
    fn verify_file(&self, id: &BlockId, read: &mut u64) -> Result<(), BlockReadError> {
        let path = self.layout.block_path(id);
        let file = self.files.open(&path)?;
        let was_in_memory = is_cached(file.file(), 0, 1);
        let verified = self.codec.verify(&file, id, read);
        if !was_in_memory {
            // The file was not cached before, so no reader needs it in memory. The scrub must not displace what readers
            // use.
            file.forget();
        }
        verified
    }
}
