//! Decides whether a block is written past the page cache.
//!
//! New pages cost several times the CPU time of the rest of a fill, and hold a copy of what the
//! memory tier has. But they take a burst faster than any disk. So a long block waits for its turn
//! at the disk only while that keeps nobody else waiting.

use std::sync::Arc;
use std::time::Duration;

use millpond_disk::DirectWrites;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::sleep;

/// Shortest block that is written directly, in bytes. Shorter ones cost more as files than as pages.
pub(crate) const LONG_BLOCK: usize = 1 << 20;

/// Number of direct writes at a time: two for the disk, while one is being sealed. The other threads
/// stay free for the page cache.
const DIRECT_WRITERS: usize = 3;

/// Bytes per second that most of them have to move. A slower disk is left to the page cache.
const LEAST_RATE: u64 = 100_000_000;

/// Longest wait for a turn.
const MAX_WAIT: Duration = Duration::from_secs(1);

/// The way of a block to its file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum WriteRoute {
    PageCache,
    /// Past the page cache, as far as the block and the disk suit.
    Direct,
}

/// The direct writes to one disk, and the queue for them.
#[derive(Debug)]
pub(super) struct DirectTurns {
    pub(super) writes: DirectWrites,
    turns: Arc<Semaphore>,
}

impl Default for DirectTurns {
    fn default() -> Self {
        Self {
            writes: DirectWrites::new(LEAST_RATE, 1),
            turns: Arc::new(Semaphore::new(DIRECT_WRITERS)),
        }
    }
}

impl DirectTurns {
    /// Waits until `len` bytes may be written directly. Returns `None` if they have to go through
    /// the page cache, which they also do once `hurry` has ended.
    pub(super) async fn wait(
        &self,
        len: usize,
        hurry: impl Future<Output = ()>,
    ) -> Option<OwnedSemaphorePermit> {
        if len < LONG_BLOCK || !self.writes.suit(len) {
            return None;
        }
        unless_hurried(Arc::clone(&self.turns).acquire_owned(), hurry)
            .await?
            .ok()
    }
}

/// Awaits `turn`. Returns `None` if `hurry` ends first, or it takes too long.
pub(crate) async fn unless_hurried<T>(
    turn: impl Future<Output = T>,
    hurry: impl Future<Output = ()>,
) -> Option<T> {
    tokio::select! {
        biased;
        () = hurry => None,
        turn = turn => Some(turn),
        () = sleep(MAX_WAIT) => None,
    }
}
