//! State shared by all handles that are open on one inode.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use millpond_client::{Draft, FileHandle};
use millpond_proto::FileId;
use parking_lot::Mutex;

use super::page_fills::PageFills;

/// State shared by all open handles of one inode. Through it, handles that only read see at once
/// what another handle writes.
#[derive(Debug, Default)]
pub(crate) struct HandleGroup {
    /// True if `draft` is set. Lets reads of unwritten files go without a lock.
    has_draft: AtomicBool,
    /// The draft of the file, if this mount writes it.
    draft: Mutex<Option<Arc<Draft>>>,
    /// True if `successor` is set.
    has_successor: AtomicBool,
    /// A version that is gone, and the later one from which its bytes are read.
    successor: Mutex<Option<(FileId, Arc<FileHandle>)>>,
    /// True if the handles of the draft bypass the page cache.
    pub(crate) is_direct: AtomicBool,
    /// True if the kernel has filled pages since the first of the handles was opened.
    pub(crate) has_filled_pages: AtomicBool,
    pub(crate) page_fills: PageFills,
    /// True if the kernel may have pages that do not match the file's hash. All reads fail then.
    pub(crate) is_condemned: AtomicBool,
    /// True while the kernel may lack the size that a `setattr` has set. Only the table sets it.
    pub(crate) is_truncating: AtomicBool,
    /// True if one of the handles has taken a lock that the coordinators keep.
    pub(crate) was_locked: AtomicBool,
    /// Held while a request decides whether the handles switch to another version.
    pub(crate) switch_lock: Arc<tokio::sync::Mutex<()>>,
    /// Held while the file's locks are changed on this mount or in a volume, or its claim changes.
    pub(crate) lock_turn: tokio::sync::Mutex<()>,
}

impl HandleGroup {
    /// Returns the draft of the file, if it is being written, or was since the first of the handles
    /// was opened.
    pub(crate) fn draft(&self) -> Option<Arc<Draft>> {
        if !self.has_draft.load(Ordering::Acquire) {
            return None;
        }
        self.draft.lock().as_ref().map(Arc::clone)
    }

    /// Returns the file that is read in place of the `version` of the handles, if there is one.
    pub(crate) fn successor(
        &self,
        version: impl FnOnce() -> Option<FileId>,
    ) -> Option<Arc<FileHandle>> {
        if !self.has_successor.load(Ordering::Acquire) {
            return None;
        }
        let (gone, later) = self.successor.lock().clone()?;
        (version() == Some(gone)).then_some(later)
    }

    /// Sets the version that is gone, and the file that is read in its place.
    pub(crate) fn set_successor(&self, successor: Option<(FileId, Arc<FileHandle>)>) {
        if successor.is_some() || self.has_successor.load(Ordering::Acquire) {
            let mut present = self.successor.lock();
            self.has_successor
                .store(successor.is_some(), Ordering::Release);
            *present = successor;
        }
    }

    /// Replaces the draft.
    pub(super) fn set_draft(&self, draft: Option<Arc<Draft>>) {
        let mut present = self.draft.lock();
        self.has_draft.store(draft.is_some(), Ordering::Release);
        let before = std::mem::replace(&mut *present, draft);
        // The old draft is dropped after the lock is released: this may close files.
        drop(present);
        drop(before);
    }
}
