//! State shared by all handles that are open on one inode.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use millpond_client::Draft;
use millpond_proto::FileId;
use parking_lot::Mutex;

use super::truncation::Truncation;

/// State shared by all open handles of one inode. Through it, handles that only read see at once
/// what another handle writes.
#[derive(Debug, Default)]
pub(crate) struct HandleGroup {
    /// True if `draft` is set. Lets reads of unwritten files go without a lock.
    has_draft: AtomicBool,
    /// The draft of the file, if this mount writes it.
    draft: Mutex<Option<Arc<Draft>>>,
    /// The version that the kernel's pages belonged to when the file was last locked or unlocked.
    pages_version: Mutex<Option<FileId>>,
    /// True if the handles of the draft bypass the page cache.
    pub(crate) is_direct: AtomicBool,
    /// True if the kernel has filled pages since the first of the handles was opened.
    pub(crate) has_filled_pages: AtomicBool,
    /// True if the kernel may have pages that do not match the file's hash. All reads fail then.
    pub(crate) is_condemned: AtomicBool,
    /// The latest change of the size by `setattr`.
    pub(crate) truncation: Truncation,
    /// Held while a request decides whether the handles switch to another version.
    pub(crate) switch_lock: Arc<tokio::sync::Mutex<()>>,
    /// Held while the [kept locks](crate::open_files::kept_locks) of the file are changed or renewed.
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

    /// Records that the kernel's pages belong to `version`, or with `None` that this is unknown.
    /// Reports whether they already did.
    pub(crate) fn set_pages_version(&self, version: Option<FileId>) -> bool {
        let before = std::mem::replace(&mut *self.pages_version.lock(), version);
        version.is_some() && before == version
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
