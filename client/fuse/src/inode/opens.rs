//! The open handles of one inode, and the file version that they read.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use fuser::{FileAttr, FileType};
use millpond_client::Draft;
use millpond_proto::FileId;

use super::kernel_file::{CachedPages, KernelFile, Sizing};
use super::version_end::VersionEnd;
use super::{Actions, Event, HandleGroup, Inode, InodeBinding};

/// A version that no file has.
pub(super) const NO_VERSION: FileId = FileId([0; 16]);

/// The open handles of one inode.
///
/// The kernel has one page cache per inode, whichever handle filled it. So all handles that are
/// open at the same time read one version, and a second version needs a second inode.
///
/// A file that is written through this mount moves from version to version while it is open. Its
/// pages are those of its draft, which the kernel itself has written.
#[derive(Debug, Default)]
pub(crate) struct InodeOpens {
    /// Their number, and the version whose pages the kernel may have.
    pub(super) pages: CachedPages,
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

impl Inode {
    /// Passes `event` to the file's [`KernelFile`]. The table's files have this `binding`.
    pub(super) fn on(&mut self, event: Event, binding: InodeBinding) -> Actions {
        let sizing = match self.kind == FileType::RegularFile && binding != InodeBinding::Version {
            true => Sizing::Variable,
            false => Sizing::Bound {
                is_in_use: self.is_in_use(),
            },
        };
        let attributes = &mut self.cached;
        let Some(opens) = &mut self.opens else {
            let pages = &mut CachedPages::default();
            return KernelFile {
                attributes,
                pages,
                sizing,
            }
            .on(event);
        };
        let pages = &mut opens.pages;
        let was_truncating = pages.is_truncating();
        let actions = KernelFile {
            attributes,
            pages,
            sizing,
        }
        .on(event);
        if !actions.steps.is_empty() && !opens.is_closed() {
            opens.group.page_fills.watch();
        }
        if opens.pages.is_truncating() != was_truncating {
            opens
                .group
                .is_truncating
                .store(!was_truncating, Ordering::SeqCst);
        }
        actions
    }

    /// Records a look-up that gets the attributes of `version`, before it is counted.
    pub(super) fn note_lookup(&mut self, version: Option<FileId>, binding: InodeBinding) {
        let event = match self.lookups {
            0 => Event::Assigned(version),
            _ => Event::LookedUp(version),
        };
        self.on(event, binding);
    }

    /// Makes `version`, which has the attributes `attr`, the one that handles are opened on.
    pub(super) fn choose_version(
        &mut self,
        version: FileId,
        attr: FileAttr,
        binding: InodeBinding,
    ) {
        let opens = self.opens.get_or_insert_default();
        opens.attr = Some(attr);
        if opens.group.draft().is_none() {
            self.on(Event::ContentChosen(Some(version)), binding);
        }
    }

    /// Lets the open handles read `draft` if it was written over the version that they read.
    /// Returns false, and changes nothing, if it was not.
    pub(super) fn join_draft(&mut self, draft: &Arc<Draft>, binding: InodeBinding) -> bool {
        let opens = self.opens.get_or_insert_default();
        let may_join =
            (opens.is_closed() || opens.matches_open_version(draft)) && !is_other_file(draft);
        if may_join {
            self.switch_to_draft(draft, binding);
        }
        may_join
    }

    /// Lets the open handles read `draft`, whatever version it belongs to.
    pub(super) fn switch_to_draft(&mut self, draft: &Arc<Draft>, binding: InodeBinding) {
        let opens = self.opens.get_or_insert_default();
        let before = opens.group.draft();
        let is_first = before.is_none();
        if before.is_none_or(|it| !Arc::ptr_eq(&it, draft)) {
            draft.note_view();
            if !opens.is_closed() {
                draft.note_readers();
            }
        }
        opens.group.set_draft(Some(Arc::clone(draft)));
        if is_first {
            self.on(Event::ContentChosen(draft.below()), binding);
        }
    }

    /// Counts the handle of an open, which is this `event`.
    pub(super) fn on_open(&mut self, event: Event, binding: InodeBinding) -> Actions {
        let draft = self.opens.as_ref().and_then(|opens| opens.group.draft());
        // What was written through another inode has passed these pages by.
        if draft.is_some_and(|draft| draft.stamp().is_none()) {
            self.on(Event::ContentChosen(None), binding);
        }
        self.on(event, binding)
    }

    /// Takes a closed handle off the count of open ones. After the last one, also drops the draft.
    pub(super) fn release(&mut self, binding: InodeBinding) {
        self.on(Event::Released, binding);
        let Some(opens) = self.opens.as_mut().filter(|opens| opens.is_closed()) else {
            return;
        };
        opens.previous = None;
        opens.group.is_direct.store(false, Ordering::Relaxed);
        opens.group.was_locked.store(false, Ordering::Relaxed);
        opens.group.has_filled_pages.store(false, Ordering::Relaxed);
        opens.group.page_fills.forget();
        opens.group.set_successor(None);
        if let Some(draft) = opens.group.draft() {
            opens.attr = None;
            opens.group.set_draft(None);
            // A draft that was not uploaded has no version yet, so its pages cannot be
            // identified later.
            let has_its_pages = !draft.take_foreign_changes() && draft.stamp().is_some();
            let version = draft.version().filter(|_| has_its_pages);
            self.on(Event::DraftClosed(version), binding);
        }
    }
}

/// Reports whether `draft` shows another file than its path holds, whatever their versions are.
fn is_other_file(draft: &Draft) -> bool {
    draft.is_unlinked() || draft.shows_former_file()
}

impl InodeOpens {
    /// Reports whether `draft` is open already, or was written over the open version.
    fn matches_open_version(&self, draft: &Arc<Draft>) -> bool {
        match self.group.draft() {
            Some(open) => {
                Arc::ptr_eq(&open, draft)
                    || (open.version()).is_some_and(|version| draft.below() == Some(version))
                        && !open.is_unlinked()
            }
            None => self.pages.version().is_some() && self.pages.version() == draft.below(),
        }
    }

    /// Returns the version that is open. `None` if the file is closed or not in the store yet.
    pub(crate) fn open_version(&self) -> Option<FileId> {
        if let Some((previous, _)) = self.previous {
            return Some(previous);
        }
        if self.pages.handles() == 0 {
            return None;
        }
        match self.group.draft() {
            Some(draft) if is_other_file(&draft) => Some(NO_VERSION),
            Some(draft) => draft.version(),
            None => self.pages.version(),
        }
    }

    /// Returns the attributes of the open version, unless the file is being written.
    pub(crate) fn pinned_attr(&self) -> Option<FileAttr> {
        if let Some((_, previous)) = self.previous {
            return Some(previous);
        }
        let pinned = self.attr.filter(|_| self.pages.handles() > 0);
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
        self.pages.handles() > 1
    }

    /// Reports whether no handle is open.
    pub(crate) const fn is_closed(&self) -> bool {
        self.pages.handles() == 0
    }
}
