//! The file version that an inode stands for: the one that its handles have open, or that it is
//! bound to. The rest of the table deals with names and look-ups.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use fuser::{FileAttr, FileType};
use millpond_client::Draft;
use millpond_proto::FileId;

use super::opens::NO_VERSION;
use super::{Actions, Event, HandleGroup, Inode, InodeBinding, InodeOpens, InodeTable, VersionEnd};
use crate::attr::CompactAttr;

/// The inode no longer stands for what its name holds. The kernel has to look the name up again.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Replaced;

impl InodeTable {
    /// Records `event` for the file `ino`. Any invalidation among the actions has to be
    /// [carried out](crate::kernel_cache::KernelCache::carry_out).
    pub(crate) fn on(&mut self, ino: u64, event: Event) -> Actions {
        let Some(inode) = self.inodes.get_mut_unnoted(ino) else {
            return Actions::default();
        };
        // A program may open the file while it is being truncated by its name.
        if matches!(event, Event::TruncationAsked { .. }) {
            inode.opens.get_or_insert_default();
        }
        inode.on(event, self.binding)
    }

    /// Reports whether no answer with the attributes of `ino` may be cached for now.
    pub(crate) fn awaits_size(&self, ino: u64) -> bool {
        self.inodes.get(&ino).is_some_and(|inode| {
            (inode.opens.as_ref()).is_some_and(|opens| inode.cached.awaits_size(&opens.pages))
        })
    }

    /// Returns the version that is open on `ino`, or that it is bound to.
    pub(crate) fn pinned_version(&self, ino: u64) -> Option<FileId> {
        self.inodes.get(&ino)?.pinned_version()
    }

    /// Reports whether a version other than `version` is open on `ino`, or bound to it.
    pub(crate) fn has_other_version(&self, ino: u64, version: FileId) -> bool {
        let pinned = self.pinned_version(ino);
        pinned.is_some_and(|pinned| pinned != version)
    }

    /// Reports whether the regular file `ino` may have to switch to a later version: because it is
    /// in use, or bound to an empty version, which every file continues.
    pub(super) fn may_switch(&self, ino: u64) -> bool {
        let may_switch = |inode: &Inode| {
            let is_empty = inode.bound_attr().is_some_and(|attr| attr.size() == 0);
            inode.kind == FileType::RegularFile && (inode.is_in_use() || is_empty)
        };
        self.inodes.get(&ino).is_some_and(may_switch)
    }

    /// Reports whether `ino` has a version open, or is bound to one, that its name does not hold
    /// any more.
    pub(super) fn stands_for_other(
        &self,
        ino: u64,
        kind: FileType,
        version: Option<FileId>,
    ) -> bool {
        let Some(inode) = self.inodes.get(&ino) else {
            return false;
        };
        let pinned = inode.pinned_version();
        pinned.is_some_and(|taken| kind != inode.kind || version.is_some_and(|v| v != taken))
    }

    /// Keeps the attributes of the version that `ino` is bound to. The inode has them until it
    /// switches to a later version, whatever its name holds by then. Also keeps those of a
    /// directory. Does nothing for files whose inodes are bound to names.
    pub(crate) fn keep_attr(&mut self, ino: u64, attr: &FileAttr) {
        let is_dir = attr.kind == FileType::Directory;
        if (is_dir || self.binding == InodeBinding::Version)
            && let Some(inode) = self.inodes.get_mut(&ino)
            && (is_dir || inode.cached.version().is_some())
        {
            inode.version_attr = Some(CompactAttr::new(attr));
        }
    }

    /// Returns the last attributes that the kernel got for `ino`, if it is a directory.
    pub(crate) fn last_directory_attr(&self, ino: u64) -> Option<FileAttr> {
        let kind = FileType::Directory;
        let inode = self.inodes.get(&ino).filter(|inode| inode.kind == kind)?;
        Some(FileAttr {
            kind,
            ..inode.version_attr?.expand(ino)
        })
    }

    /// Returns the version that `ino` is bound to, and its attributes. `None` if it is bound to a
    /// name, or its version is unknown.
    pub(crate) fn bound_version(&self, ino: u64) -> Option<(FileId, FileAttr)> {
        let inode = self.inodes.get(&ino)?;
        Some((inode.cached.version()?, inode.bound_attr()?.expand(ino)))
    }

    /// Detaches `ino`, whose pages may be wrong, and binds it to a version that no file has. Programs
    /// that have it open then cannot complete these pages with others.
    pub(crate) fn condemn(&mut self, ino: u64) {
        self.handle_group(ino)
            .is_condemned
            .store(true, Ordering::Relaxed);
        self.detach(ino);
        if let Some(inode) = self.inodes.get_mut(&ino) {
            inode.on(Event::Assigned(Some(NO_VERSION)), self.binding);
            inode.end = None;
        }
    }

    /// Records that the kernel gets attributes of `version` for `ino`. Returns the attributes to
    /// send instead, if a version is open or bound.
    ///
    /// # Errors
    /// [`Replaced`] if the name belongs to another inode by now, or holds another kind of
    /// file.
    pub(crate) fn note_attributes(
        &mut self,
        ino: u64,
        kind: FileType,
        version: Option<FileId>,
    ) -> Result<Option<FileAttr>, Replaced> {
        let is_replaced = self.is_replaced(ino);
        let inode = self.inodes.get_mut(&ino).ok_or(Replaced)?;
        if let Some(pinned_attr) = inode.pinned_attr(ino) {
            return Ok(Some(pinned_attr));
        }
        if inode.kind != kind || is_replaced {
            return Err(Replaced);
        }
        inode.on(Event::AttributesAnswered(version), self.binding);
        Ok(None)
    }

    /// Returns the attributes of the version that is open on `ino`, or that it is bound to.
    pub(crate) fn pinned_attr(&self, ino: u64) -> Option<FileAttr> {
        self.inodes.get(&ino)?.pinned_attr(ino)
    }

    /// Counts an open of `version` on `ino`. `attr` are the attributes of that version.
    ///
    /// # Errors
    /// [`Replaced`] if another version is open on this inode: its name is then free for a
    /// new inode, which the kernel gets when it looks the name up again. Also if the inode was
    /// replaced before.
    pub(crate) fn open(
        &mut self,
        ino: u64,
        version: FileId,
        attr: FileAttr,
    ) -> Result<Actions, Replaced> {
        let is_replaced = self.is_replaced(ino);
        let inode = self.inodes.get_mut(&ino).ok_or(Replaced)?;
        if is_replaced {
            return Err(Replaced);
        }
        let opens = inode.opens.get_or_insert_default();
        if !opens.is_closed() && opens.open_version().is_some_and(|open| open != version) {
            self.detach_version(ino);
            return Err(Replaced);
        }
        inode.choose_version(version, attr, self.binding);
        Ok(inode.on_open(Event::Opened(Some(version)), self.binding))
    }

    /// Counts an open of `draft` on `ino`. All open handles read the draft from now on. `event` is
    /// [`Event::Opened`] or [`Event::Created`].
    ///
    /// # Errors
    /// [`Replaced`] under the same conditions as for [`open`](Self::open).
    pub(crate) fn open_draft(
        &mut self,
        ino: u64,
        draft: &Arc<Draft>,
        event: fn(Option<FileId>) -> Event,
    ) -> Result<Actions, Replaced> {
        // No name leads to a file that this mount has removed, so another look-up would not help.
        let is_nameless = |open: Arc<Draft>| Arc::ptr_eq(&open, draft) && draft.path().is_none();
        let is_replaced = self.is_replaced(ino) && !self.draft(ino).is_some_and(is_nameless);
        let inode = self.inodes.get_mut(&ino).ok_or(Replaced)?;
        if is_replaced {
            return Err(Replaced);
        }
        if !inode.join_draft(draft, self.binding) {
            self.detach_version(ino);
            return Err(Replaced);
        }
        Ok(inode.on_open(event(draft.version()), self.binding))
    }

    /// Lets the open handles of `ino` read `draft`, if it was written over the version that they
    /// have open. Otherwise they keep their version, and the result is false.
    pub(crate) fn join_draft(&mut self, ino: u64, draft: &Arc<Draft>) -> bool {
        let inode = self.inodes.get_mut(&ino).filter(|inode| inode.is_in_use());
        inode.is_none_or(|inode| inode.join_draft(draft, self.binding))
    }

    /// Like [`join_draft`](Self::join_draft), and frees the name for a new inode if that fails.
    pub(crate) fn join_draft_or_detach(&mut self, ino: u64, draft: &Arc<Draft>) {
        if !self.join_draft(ino, draft) {
            self.detach_version(ino);
        }
    }

    /// Lets the open handles of `ino` read `draft`, whatever version it belongs to.
    pub(crate) fn switch_to_draft(&mut self, ino: u64, draft: &Arc<Draft>) {
        if let Some(inode) = self.inodes.get_mut(&ino)
            && inode.opens.is_some()
        {
            inode.switch_to_draft(draft, self.binding);
            inode.on(Event::Assigned(draft.version()), self.binding);
        }
    }

    /// Lets the open handles of `ino` read `draft`. Until [`finish_switch`](Self::finish_switch),
    /// the inode still shows the version `left` and its attributes `attr`.
    pub(crate) fn begin_switch(
        &mut self,
        ino: u64,
        draft: &Arc<Draft>,
        left: FileId,
        attr: FileAttr,
    ) {
        // The last handle may have been closed since the switch was decided.
        if let Some(inode) = self.inodes.get_mut(&ino)
            && let Some(opens) = inode.opens.as_mut().filter(|opens| !opens.is_closed())
        {
            opens.previous = Some((left, attr));
            inode.switch_to_draft(draft, self.binding);
        }
    }

    /// Like [`begin_switch`](Self::begin_switch), for a `draft` that need not continue `left`. A
    /// process that has to finish the switch then knows no end of the file.
    pub(crate) fn begin_rewrite(
        &mut self,
        ino: u64,
        draft: &Arc<Draft>,
        left: FileId,
        attr: FileAttr,
    ) {
        self.begin_switch(ino, draft, left, attr);
        self.expect_end(ino, VersionEnd::new(left, &[]));
    }

    /// Lets `ino` show `size` for the rest of its switch, if one is running.
    pub(crate) fn show_size(&mut self, ino: u64, size: u64) {
        if let Some((_, shown)) = self
            .opens_mut(ino)
            .and_then(|opens| opens.previous.as_mut())
        {
            shown.size = size;
        }
    }

    /// Binds `ino` to `version`, which continues the one that it is bound to, and has the
    /// attributes `attr`. Until [`finish_switch`](Self::finish_switch), the inode still shows the
    /// old one.
    pub(crate) fn begin_rebind(&mut self, ino: u64, version: FileId, attr: &FileAttr) {
        let previous = self.bound_version(ino);
        if let Some(inode) = self.inodes.get_mut(&ino)
            && let Some(previous) = previous
        {
            let opens = inode.opens.get_or_insert_with(Box::default);
            opens.previous = Some(previous);
            inode.on(Event::Assigned(Some(version)), self.binding);
            inode.version_attr = Some(CompactAttr::new(attr));
        }
    }

    /// Remembers the `end` of the version that `ino` has begun to switch to, for a process that has
    /// to finish the switch.
    pub(crate) fn expect_end(&mut self, ino: u64, end: VersionEnd) {
        if let Some(opens) = self.opens_mut(ino) {
            opens.next_end = Some(end);
        }
    }

    /// Shows the version that `ino` has had since [`begin_switch`](Self::begin_switch) or
    /// [`begin_rebind`](Self::begin_rebind).
    pub(crate) fn finish_switch(&mut self, ino: u64) {
        if let Some(inode) = self.inodes.get_mut(&ino)
            && let Some(opens) = &mut inode.opens
        {
            opens.previous = None;
            if self.binding != InodeBinding::Version {
                let version = opens.open_version();
                inode.on(Event::Assigned(version), self.binding);
            }
        }
    }

    /// Returns the draft of the file, if it was written since its first open handle was opened.
    pub(crate) fn draft(&self, ino: u64) -> Option<Arc<Draft>> {
        self.inodes.get(&ino)?.opens.as_ref()?.group().draft()
    }

    /// Returns the state of the handles of `ino`, to change it.
    pub(super) fn opens_mut(&mut self, ino: u64) -> Option<&mut InodeOpens> {
        self.inodes.get_mut(&ino)?.opens.as_deref_mut()
    }

    /// Returns the state shared by all open handles of `ino`.
    pub(crate) fn handle_group(&mut self, ino: u64) -> Arc<HandleGroup> {
        let Some(inode) = self.inodes.get_mut(&ino) else {
            return Arc::default();
        };
        let opens = inode.opens.get_or_insert_with(Box::default);
        Arc::clone(opens.group())
    }

    /// Notes a read or write through a handle whose open of `version` was answered without
    /// [`keep_pages`](Actions::keep_pages). It proves that the kernel has dropped older pages.
    pub(crate) fn confirm_pages_dropped(&mut self, ino: u64, version: Option<FileId>) {
        if self.draft(ino).is_some() || self.pinned_version(ino) == version {
            self.on(ino, Event::OpenHandled);
        }
    }

    /// Takes a closed handle off the count of open ones, to which [`open`](Self::open) or
    /// [`open_draft`](Self::open_draft) has added it.
    pub(crate) fn release(&mut self, ino: u64) {
        if let Some(inode) = self.inodes.get_mut(&ino) {
            inode.release(self.binding);
        }
    }
}

impl Inode {
    /// Returns the version that is open or bound.
    pub(super) fn pinned_version(&self) -> Option<FileId> {
        let open = self.opens.as_ref().and_then(|opens| opens.open_version());
        open.or_else(|| self.bound_attr().and_then(|_| self.cached.version()))
    }

    /// Returns the attributes of the version that is open or bound.
    pub(super) fn pinned_attr(&self, ino: u64) -> Option<FileAttr> {
        let open = self.opens.as_ref().and_then(|opens| opens.pinned_attr());
        open.or_else(|| Some(self.bound_attr()?.expand(ino)))
    }

    /// Returns the attributes of the version that the inode is bound to.
    pub(super) fn bound_attr(&self) -> Option<CompactAttr> {
        self.version_attr
            .filter(|_| self.kind != FileType::Directory)
    }
}
