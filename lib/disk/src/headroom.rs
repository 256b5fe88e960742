//! Keeps room on a disk for data that exist nowhere else.
//!
//! Each cache directory shrinks so that its file system keeps some bytes and inodes free, whatever
//! its own limit is. A writer that finds the disk full waits a moment for that. So the two need not
//! know each other, nor be in one process.

mod reserve;

use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use self::reserve::{Reserve, Sample};
use crate::dir::DirKind;

/// Most room that a node leaves free.
const MAX_RESERVE: Room = Room {
    bytes: 256 << 20,
    files: 4096,
};

/// Pause between two checks of an almost full file system, and between two attempts of a writer.
const SHORT_PAUSE: Duration = Duration::from_millis(100);

/// Pause between two checks of other file systems.
const LONG_PAUSE: Duration = Duration::from_secs(1);

/// Longest time that a writer waits for caches to shrink.
const ROOM_TIMEOUT: Duration = Duration::from_millis(2500);

/// Time after a refused write for which a disk counts as full, unless it is seen to have room.
const FULL_FOR: Duration = Duration::from_secs(30);

/// Free bytes from which on a full disk has room again. A refused write has left fewer.
const LEAST_ROOM: u64 = 1 << 20;

/// The magic numbers of btrfs and ZFS, which free removed files only with their next commit.
const FREE_AT_COMMIT: [u32; 2] = [0x9123_683e, 0x2fc1_2fc1];

/// An amount of both things that a file system can run out of.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub struct Room {
    /// Disk space.
    pub bytes: u64,
    /// Inodes.
    pub files: u64,
}

/// The limit of one cache directory, which follows the free room of its file system.
#[derive(Debug, Clone)]
pub struct CacheLimit {
    dir: PathBuf,
    bytes: Reserve,
    files: Reserve,
    pause: Duration,
}

impl CacheLimit {
    /// Returns the limit of `dir`, which is `capacity` bytes while there is room.
    pub fn new(dir: &Path, kind: DirKind, capacity: u64) -> Self {
        Self {
            dir: dir.to_owned(),
            bytes: Reserve::new(kind, capacity, MAX_RESERVE.bytes),
            files: Reserve::new(kind, u64::MAX, MAX_RESERVE.files),
            pause: SHORT_PAUSE,
        }
    }

    /// Leaves a further `percent` of the file system's bytes and inodes free.
    pub const fn keep_free(&mut self, percent: u8) {
        self.bytes.kept_percent = percent;
        self.files.kept_percent = percent;
    }

    /// Measures the free room, and returns the limit for a cache that takes `used`, of which
    /// `pinned` is evicted last. Blocks the thread.
    pub fn check(&mut self, used: Room, pinned: Room) -> Room {
        let before = (self.bytes, self.files);
        self.measure(used, pinned);
        let evicts = self.bytes.limit() < before.0.limit().min(used.bytes);
        if evicts && self.commit_removals() {
            (self.bytes, self.files) = before;
            self.measure(used, pinned);
        }
        Room {
            bytes: self.bytes.limit(),
            files: self.files.limit(),
        }
    }

    /// Returns the time until the next check.
    pub const fn pause(&self) -> Duration {
        self.pause
    }

    /// Adapts both limits to the figures of the file system.
    fn measure(&mut self, used: Room, pinned: Room) {
        let Ok(space) = rustix::fs::statvfs(&self.dir) else {
            return;
        };
        let bytes = Sample {
            total: space.f_blocks.saturating_mul(space.f_frsize),
            free: space.f_bavail.saturating_mul(space.f_frsize),
            used: used.bytes,
            pinned: pinned.bytes,
        };
        let files = Sample {
            total: space.f_files,
            free: space.f_favail,
            used: used.files,
            pinned: pinned.files,
        };
        let now = Instant::now();
        self.bytes.follow(bytes, now);
        // XFS and ZFS make inodes from free space, so they lack inodes whenever they lack bytes.
        if !self.bytes.is_short() {
            self.files.follow(files, now);
        }
        self.pause = match self.bytes.is_near(bytes) || self.files.is_near(files) {
            true => SHORT_PAUSE,
            false => LONG_PAUSE,
        };
    }

    /// Has the file system free its removed files now, if it would do so later. Reports whether it has.
    fn commit_removals(&self) -> bool {
        rustix::fs::statfs(&self.dir).is_ok_and(|fs| FREE_AT_COMMIT.contains(&(fs.f_type as u32)))
            && File::open(&self.dir).is_ok_and(|dir| rustix::fs::syncfs(dir).is_ok())
    }
}

/// Reports whether `error` says that space or inodes are used up, on the disk or in a quota.
pub fn is_full(error: &io::Error) -> bool {
    matches!(
        error.kind(),
        io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded
    )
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
                    && Instant::now()
                        < *end.get_or_insert_with(|| Instant::now() + ROOM_TIMEOUT) =>
            {
                std::thread::sleep(SHORT_PAUSE);
            }
            written => return written,
        }
    }
}

/// Lets the writes to one directory [wait for room](wait_for_room), but only once for each time
/// that its disk fills. After a wait in vain, the caches have nothing left to give.
#[derive(Debug)]
pub struct RoomWaiter {
    dir: PathBuf,
    /// The time of the last refused write, while the disk stays full.
    refused_at: Mutex<Option<Instant>>,
}

impl RoomWaiter {
    /// Returns the waiter for `dir`, which need not exist yet.
    pub const fn new(dir: PathBuf) -> Self {
        Self {
            dir,
            refused_at: Mutex::new(None),
        }
    }

    /// Runs `write`. Blocks the thread.
    ///
    /// # Errors
    /// The last error of `write`.
    pub fn write<T>(&self, mut write: impl FnMut() -> io::Result<T>) -> io::Result<T> {
        let was_full = (self.refused_at.lock()).is_some_and(|at| at.elapsed() < FULL_FOR);
        let written = match was_full {
            true => write(),
            false => wait_for_room(write),
        };
        match &written {
            Err(error) if is_full(error) => *self.refused_at.lock() = Some(Instant::now()),
            // Success alone proves nothing: a few bytes fit into a block that a file already has.
            Ok(_) if was_full && self.has_room() => *self.refused_at.lock() = None,
            _ => {}
        }
        written
    }

    fn has_room(&self) -> bool {
        rustix::fs::statvfs(&self.dir)
            .is_ok_and(|space| space.f_bavail.saturating_mul(space.f_frsize) >= LEAST_ROOM)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn writes_fail_at_once_until_the_disk_has_had_room() {
        let root = tempfile::tempdir().unwrap();
        // A missing directory shows no room.
        let dir = root.path().join("staging");
        let waiter = RoomWaiter::new(dir.clone());
        let attempts = |refusals: u32| {
            let mut count = 0;
            let _ = waiter.write(|| {
                count += 1;
                match count <= refusals {
                    true => Err(io::ErrorKind::StorageFull.into()),
                    false => Ok(()),
                }
            });
            count
        };
        assert!(attempts(u32::MAX) > 1);
        assert_eq!([attempts(1), attempts(0), attempts(1)], [1; 3]);
        std::fs::create_dir(dir).unwrap();
        assert_eq!([attempts(0), attempts(1)], [1, 2]);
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
