//! The files of blocks that were sent a moment ago, kept open for the next request.

use std::fs::File;
use std::sync::Arc;

use hashlink::LruCache;
use millpond_net::seal::PageChecks;
use millpond_proto::BlockId;
use parking_lot::Mutex;

use super::index::BlockEntry;

/// The most files of one directory that stay open.
const CAPACITY: usize = 64;

/// The open file of a block, with what its readers need to verify it.
#[derive(Debug)]
pub(super) struct OpenedBlock {
    pub(super) file: File,
    /// Length of the block in bytes.
    pub(super) len: u32,
    pub(super) checks: PageChecks,
    pub(super) entry: BlockEntry,
}

/// Recently used files, the least recently used of which are closed. A file is closed when its block is removed, so
/// that its disk space is free then.
#[derive(Debug)]
pub(super) struct OpenFiles(Mutex<LruCache<BlockId, Arc<OpenedBlock>>>);

impl OpenFiles {
    pub(super) fn new() -> Self {
        Self(Mutex::new(LruCache::new(CAPACITY)))
    }

    /// Returns the open file of a block.
    pub(super) fn get(&self, id: &BlockId) -> Option<Arc<OpenedBlock>> {
        self.0.lock().get(id).cloned()
    }

    /// Keeps the file of a block open, unless the block was removed in the meantime.
    pub(super) fn keep(
        &self,
        id: &BlockId,
        opened: Arc<OpenedBlock>,
        is_current: impl FnOnce() -> bool,
    ) {
        let mut files = self.0.lock();
        // Checked with the lock: a removal changes the index first, and then waits for the lock to close the file.
        if is_current() {
            files.insert(*id, opened);
        }
    }

    /// Closes the file of a removed block, unless somebody still sends it.
    pub(super) fn close(&self, id: &BlockId) {
        self.0.lock().remove(id);
    }

    /// Closes all files.
    pub(super) fn clear(&self) {
        self.0.lock().clear();
    }
}
