//! Accounts for the disk space of the tier's files.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};

use millpond_disk::{CacheLimit, Room};

use super::Inner;

/// The disk space that one cached file takes of the capacity. It is given back when the last holder drops this.
// The holders are the index and everybody who has the file open: an unlinked file takes space until it is closed.
#[derive(Debug)]
pub(super) struct SpaceCharge {
    bytes: AtomicU64,
    used: Arc<AtomicU64>,
}

/// Unit in which file systems allocate space, in bytes.
const ALLOCATION: u64 = 4096;

/// A cached file takes an inode for its bytes, and one for its map.
const INODES_PER_FILE: u64 = 2;

/// Returns the disk space that a file of `bytes` takes.
pub(super) const fn footprint(bytes: u64) -> u64 {
    bytes.next_multiple_of(ALLOCATION)
}

/// Keeps `tier` within `limit`, for as long as it is open.
pub(super) async fn follow_free_space(tier: Weak<Inner>, mut limit: CacheLimit) {
    while let Some(tier) = tier.upgrade().filter(|tier| !tier.is_closed()) {
        let checking = tokio::task::spawn_blocking(move || {
            let files = tier.file_count() * INODES_PER_FILE;
            let bytes = tier.used.load(Ordering::Relaxed);
            let room = limit.check(Room { bytes, files }, Room::default());
            tier.limit.store(room.bytes, Ordering::Relaxed);
            tier.max_files
                .store(room.files / INODES_PER_FILE, Ordering::Relaxed);
            tier.evict_to_limits();
            tier.update_gauges();
            limit
        });
        let Ok(checked) = checking.await else { return };
        limit = checked;
        tokio::time::sleep(limit.pause()).await;
    }
}

impl SpaceCharge {
    /// Returns an empty account. `used` counts the space of all files.
    pub(super) const fn new(used: Arc<AtomicU64>) -> Self {
        Self {
            bytes: AtomicU64::new(0),
            used,
        }
    }

    /// Adds `bytes` to the account.
    pub(super) fn add(&self, bytes: u64) {
        self.bytes.fetch_add(bytes, Ordering::Relaxed);
        self.used.fetch_add(bytes, Ordering::Relaxed);
    }

    /// Gives `bytes` back.
    pub(super) fn sub(&self, bytes: u64) {
        self.bytes.fetch_sub(bytes, Ordering::Relaxed);
        self.used.fetch_sub(bytes, Ordering::Relaxed);
    }
}

impl Drop for SpaceCharge {
    fn drop(&mut self) {
        let bytes = *self.bytes.get_mut();
        self.used.fetch_sub(bytes, Ordering::Relaxed);
    }
}
