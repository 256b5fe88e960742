//! The open handles of one inode, and the file version that they read.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use fuser::FileAttr;
use millpond_client::Draft;
use millpond_proto::FileId;

use super::handle_group::HandleGroup;
use super::version_end::VersionEnd;

/// Counts the open handles of one inode, and tracks the version whose pages the kernel may have
/// cached.
///
/// The kernel has one page cache per inode, whichever handle filled it. So all handles that are
/// open at the same time read one version, and a second version needs a second inode.
///
/// A file that is written through this mount moves from version to version while it is open. Its
/// pages are those of its draft, which the kernel itself has written.
#[derive(Debug, Default)]
pub(crate) struct InodeOpens {
    /// The version opened last. Its pages may be in the kernel's cache.
    version: Option<FileId>,
    /// True once the kernel has certainly dropped the pages of earlier versions.
    old_pages_dropped: bool,
    /// Number of open handles.
    count: u32,
    /// Attributes of the open version.
    attr: Option<FileAttr>,
    /// The version that the file is switching away from, with its attributes. It is shown until the
    /// kernel has dropped its pages.
    pub(super) previous: Option<(FileId, FileAttr)>,
    /// The end of the version that the file has last begun to switch to.
    pub(super) next_end: Option<VersionEnd>,
    /// State shared by the handles. It has the draft if the file was written while it is open.
    group: Arc<HandleGroup>,
}

/// Tells what the kernel may keep in its caches after an open.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct CacheAdvice {
    /// True if the cached pages belong to the opened version.
    pub(crate) keep_pages: bool,
    /// True if the cached attributes belong to another version, or to an unknown one. The kernel
    /// must then request them again before it relies on the size.
    pub(crate) refresh_attributes: bool,
}

impl InodeOpens {
    /// Counts an open of `version`. Returns whether the kernel may keep its pages, or `None` if
    /// another version is open.
    pub(crate) fn open(&mut self, version: FileId, attr: FileAttr) -> Option<bool> {
        if self.count > 0 && self.open_version().is_some_and(|open| open != version) {
            return None;
        }
        // The kernel drops pages when it handles the answer to an open, and it may handle the
        // answer to a later open first. So every open of a new version drops them, until
        // `confirm_pages_dropped` has shown that one of these answers was handled.
        self.set_version(Some(version));
        self.attr = Some(attr);
        self.count += 1;
        Some(self.old_pages_dropped)
    }

    /// Counts a handle of an earlier process. `stored` is the version that it was opened on, unless
    /// that was a draft.
    pub(super) fn resume(&mut self, stored: Option<(FileId, FileAttr)>) {
        self.count += 1;
        if let Some((version, attr)) = stored {
            (self.version, self.attr) = (Some(version), Some(attr));
        }
    }

    /// Counts an open of `draft`. Returns the same as [`open`](Self::open).
    pub(crate) fn open_draft(&mut self, draft: &Arc<Draft>) -> Option<bool> {
        if self.count > 0 && !self.matches_open_version(draft) {
            return None;
        }
        self.join_draft(draft);
        self.count += 1;
        Some(self.old_pages_dropped)
    }

    /// Lets the open handles read `draft` if it was written over the version that they read.
    /// Returns false, and changes nothing, if it was not.
    pub(crate) fn join_draft(&mut self, draft: &Arc<Draft>) -> bool {
        if self.count > 0 && !self.matches_open_version(draft) {
            return false;
        }
        if self.group.draft().is_none() {
            self.set_version(draft.below());
        }
        self.group.set_draft(Some(Arc::clone(draft)));
        true
    }

    /// Lets the open handles read `draft`, whatever version it belongs to. Called when a lock
    /// requires the current content.
    pub(crate) fn switch_to_draft(&mut self, draft: &Arc<Draft>) {
        self.set_version(draft.below());
        self.group.set_draft(Some(Arc::clone(draft)));
    }

    /// Shows the version `previous` with its attributes until
    /// [`finish_switch`](Self::finish_switch), although reads return another one.
    pub(crate) fn show_previous(&mut self, previous: (FileId, FileAttr)) {
        self.previous = Some(previous);
    }

    /// Shows the version that the handles switched to.
    pub(crate) fn finish_switch(&mut self) {
        self.previous = None;
    }

    /// Reports whether `draft` is open already, or was written over the open version.
    fn matches_open_version(&self, draft: &Arc<Draft>) -> bool {
        match self.group.draft() {
            Some(open) => {
                Arc::ptr_eq(&open, draft)
                    || open
                        .version()
                        .is_some_and(|version| draft.below() == Some(version))
            }
            None => self.version.is_some() && self.version == draft.below(),
        }
    }

    /// Sets the version that the kernel's pages will belong to.
    fn set_version(&mut self, version: Option<FileId>) {
        let same =
            self.group.draft().is_some() || (self.version.is_some() && self.version == version);
        self.old_pages_dropped &= same;
        self.version = version;
    }

    /// Notes a request through a handle whose open dropped the pages: the kernel sends none before
    /// it has handled the answer to that open. `version` is the stored version that the handle
    /// reads, if it reads one.
    pub(crate) fn confirm_pages_dropped(&mut self, version: Option<FileId>) {
        let is_open = self.group.draft().is_some() || self.open_version() == version;
        if self.count > 0 && is_open {
            self.old_pages_dropped = true;
        }
    }

    /// Takes a closed handle off the count of open ones. After the last one, also drops the draft.
    pub(crate) fn release(&mut self) {
        self.count = self.count.saturating_sub(1);
        if self.count == 0 {
            self.previous = None;
            self.group.is_direct.store(false, Ordering::Relaxed);
            self.group.has_filled_pages.store(false, Ordering::Relaxed);
            if let Some(draft) = self.group.draft() {
                // A draft that was not uploaded has no version yet, so its pages cannot be
                // identified later.
                self.version = draft.version();
                self.old_pages_dropped &= self.version.is_some() && !draft.take_foreign_changes();
                self.attr = None;
                self.group.set_draft(None);
            }
        }
    }

    /// Returns the version that is open. `None` if the file is closed or not in the store yet.
    pub(crate) fn open_version(&self) -> Option<FileId> {
        if let Some((previous, _)) = self.previous {
            return Some(previous);
        }
        if self.count == 0 {
            return None;
        }
        match self.group.draft() {
            Some(draft) => draft.version(),
            None => self.version,
        }
    }

    /// Returns the attributes of the open version, unless the file is being written.
    pub(crate) fn pinned_attr(&self) -> Option<FileAttr> {
        if let Some((_, previous)) = self.previous {
            return Some(previous);
        }
        let pinned = self.attr.filter(|_| self.count > 0);
        pinned.filter(|_| self.group.draft().is_none())
    }

    /// Replaces the attributes of the open version, except its size.
    pub(crate) fn update_attr(&mut self, attr: &FileAttr) {
        if let Some(shown) = &mut self.attr {
            // The size has to match the kernel's pages, which belong to the open version.
            *shown = FileAttr {
                size: shown.size,
                blocks: shown.blocks,
                ..*attr
            };
        }
    }

    /// Lowers the link count after a name of the file was removed.
    pub(crate) fn drop_link(&mut self) {
        if let Some(shown) = &mut self.attr {
            shown.nlink = shown.nlink.saturating_sub(1);
            shown.ctime = std::time::SystemTime::now();
        }
    }

    /// Returns the state shared by all handles.
    pub(crate) const fn group(&self) -> &Arc<HandleGroup> {
        &self.group
    }

    /// Reports whether several handles are open.
    pub(crate) const fn is_shared(&self) -> bool {
        self.count > 1
    }

    /// Reports whether no handle is open.
    pub(crate) const fn is_closed(&self) -> bool {
        self.count == 0
    }
}
