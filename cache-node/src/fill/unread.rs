//! The blocks that were filled ahead of their readers, and that these have yet to read.
//!
//! Their sum is limited, so that they do not evict each other. And their first read is no hit: it
//! counts for the source from which they came.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use hashlink::LinkedHashMap;
use millpond_proto::BlockId;
use millpond_proto::wire::frame::Tier;
use parking_lot::{Mutex, MutexGuard};
use tokio::time::Instant;

/// Time after which no reader is expected any more.
const MAX_AGE: Duration = Duration::from_secs(60);

/// The unread blocks of a node.
#[derive(Debug, Default)]
pub(crate) struct UnreadBlocks {
    /// The oldest is first.
    blocks: Mutex<LinkedHashMap<BlockId, UnreadBlock>>,
    /// Their unread bytes. While there are none, reads take no lock.
    bytes: AtomicU64,
}

#[derive(Debug)]
struct UnreadBlock {
    since: Instant,
    unread: u32,
    /// `None` until it has arrived.
    source: Option<Tier>,
}

impl UnreadBlocks {
    /// Adds `block` of `len` bytes if all unread bytes stay within `room`. Reports whether it is
    /// among the blocks now.
    pub(crate) fn admit(&self, block: BlockId, len: u32, room: u64) -> bool {
        let mut blocks = self.current();
        if blocks.contains_key(&block) {
            return true;
        }
        if self.bytes.load(Ordering::Relaxed) + u64::from(len) > room {
            return false;
        }
        self.bytes.fetch_add(len.into(), Ordering::Relaxed);
        let entry = UnreadBlock {
            since: Instant::now(),
            unread: len,
            source: None,
        };
        blocks.insert(block, entry);
        true
    }

    /// Records that `block` comes from `source`. Returns all unread bytes if it is among them, else 0.
    pub(crate) fn note_source(&self, block: &BlockId, source: Tier) -> u64 {
        let mut blocks = self.blocks.lock();
        let Some(entry) = blocks.get_mut(block) else {
            return 0;
        };
        entry.source = Some(source);
        self.bytes.load(Ordering::Relaxed)
    }

    /// Counts `len` bytes of `block` as read. Returns its source if they were unread.
    pub(crate) fn count_read(&self, block: &BlockId, len: u32) -> Option<Tier> {
        if self.bytes.load(Ordering::Relaxed) == 0 {
            return None;
        }
        let mut blocks = self.current();
        let entry = blocks.get_mut(block)?;
        let source = entry.source;
        let read = len.min(entry.unread);
        entry.unread -= read;
        self.bytes.fetch_sub(read.into(), Ordering::Relaxed);
        if entry.unread == 0 {
            blocks.remove(block);
        }
        source
    }

    /// Locks the blocks, and drops those that are too old.
    fn current(&self) -> MutexGuard<'_, LinkedHashMap<BlockId, UnreadBlock>> {
        let mut blocks = self.blocks.lock();
        while let Some((_, oldest)) = blocks
            .front()
            .filter(|(_, it)| it.since.elapsed() > MAX_AGE)
        {
            self.bytes
                .fetch_sub(oldest.unread.into(), Ordering::Relaxed);
            blocks.pop_front();
        }
        blocks
    }
}
