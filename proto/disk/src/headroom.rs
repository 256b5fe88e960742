//! Keeps room on a disk for data that exist nowhere else.
//!
//! Each cache directory shrinks so that its file system keeps some space free, whatever its own limit is. A writer that
//! finds the disk full waits a moment for that. So the two need not know each other, nor be in one process.

use std::io;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

/// Most bytes that caches leave free.
const MOST_HEADROOM: u64 = 256 << 20;

/// On a small file system, they leave this part of it free.
const HEADROOM_DIVISOR: u64 = 32;

/// Pause between two checks of a file system that is almost full, and between two attempts of a writer.
const SHORT_PAUSE: Duration = Duration::from_millis(100);

/// Pause between two checks of other file systems.
const LONG_PAUSE: Duration = Duration::from_secs(1);

/// Longest time that a writer waits for caches to shrink.
const PATIENCE: Duration = Duration::from_millis(2500);

/// The limit of one cache directory, which follows the free space of its file system.
#[derive(Debug, Clone)]
pub struct CacheLimit {
    dir: PathBuf,
    capacity: u64,
    limit: u64,
    pause: Duration,
}

impl CacheLimit {
    /// Returns the limit of `dir`, which is `capacity` bytes while there is room.
    pub fn new(dir: &Path, capacity: u64) -> Self {
        Self {
            dir: dir.to_owned(),
            capacity,
            limit: capacity,
            pause: SHORT_PAUSE,
        }
    }

    /// Asks for the free space, and returns the limit for a cache that takes `used` bytes. Blocks the thread.
    pub fn check(&mut self, used: u64) -> u64 {
        // Some file systems report no size at all.
        if let Ok(space) = rustix::fs::statvfs(&self.dir)
            && space.f_blocks > 0
        {
            let bytes = |blocks: u64| blocks.saturating_mul(space.f_frsize);
            self.follow(used, bytes(space.f_bavail), bytes(space.f_blocks));
        }
        self.limit
    }

    /// Returns the time until the next check.
    pub const fn pause(&self) -> Duration {
        self.pause
    }

    /// Adapts the limit to `free` bytes of `total`.
    fn follow(&mut self, used: u64, free: u64, total: u64) {
        let headroom = (total / HEADROOM_DIVISOR).min(MOST_HEADROOM);
        let fitting = used
            .saturating_add(free)
            .saturating_sub(headroom)
            .min(self.capacity);
        // Small changes are ignored, because resizing a cache costs time.
        if fitting == self.capacity || fitting.abs_diff(self.limit) > headroom / 4 {
            self.limit = fitting;
        }
        self.pause = if free / 16 < headroom {
            SHORT_PAUSE
        } else {
            LONG_PAUSE
        };
    }
}

/// Runs `write` again while it finds the disk full, until caches have had the time to shrink. Blocks the thread.
///
/// # Errors
/// The last error of `write`.
#[allow(
    clippy::disallowed_methods,
    reason = "file operations run on threads that may block"
)]
pub fn wait_for_room<T>(mut write: impl FnMut() -> io::Result<T>) -> io::Result<T> {
    let mut end = None;
    loop {
        match write() {
            Err(error)
                if error.kind() == io::ErrorKind::StorageFull
                    && Instant::now() < *end.get_or_insert_with(|| Instant::now() + PATIENCE) =>
            {
                std::thread::sleep(SHORT_PAUSE);
            }
            written => return written,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cache_shrinks_and_grows_with_the_free_space() {
        let mut limit = CacheLimit::new(Path::new("."), 10 << 30);
        let mut at = |used: u64, free: u64| {
            limit.follow(used << 20, free << 20, 100 << 30);
            (limit.limit >> 20, limit.pause)
        };
        assert_eq!(at(5000, 50_000), (10_240, LONG_PAUSE));
        assert_eq!(at(5000, 0), (4744, SHORT_PAUSE));
        assert_eq!(at(4744, 250), (4744, SHORT_PAUSE));
        assert_eq!(at(100, 0), (0, SHORT_PAUSE));
        assert_eq!(at(0, 50_000), (10_240, LONG_PAUSE));
    }

    #[test]
    fn a_write_is_repeated_only_while_the_disk_is_full() {
        let mut errors = vec![
            io::ErrorKind::NotFound,
            io::ErrorKind::TimedOut,
            io::ErrorKind::StorageFull,
        ];
        let written = wait_for_room(|| errors.pop().map_or(Ok(()), |kind| Err(kind.into())));
        assert_eq!(written.unwrap_err().kind(), io::ErrorKind::TimedOut);
    }
}
