//! A file that is being written in this client.
//!
//! Its state consists of parts. Each keeps its fields to itself, and none knows [`Draft`]:
//!
//! | module | type | holds |
//! |---|---|---|
//! | `content` | `Content`, `ContentIo` | the staged bytes over the base version; their reads, writes and notes |
//! | `upload` | `DraftUpload` | the parts that are sent early, and the steps of a flush |
//! | `other_writers` | `OtherWriters` | what other clients have done, and what follows from it |
//! | `identity` | `Identity` | the path, and whether the file still has it |
//! | `attributes` | `DraftAttributes` | the stored attributes and their changes |
//! | `life` | `Life` | decides whether the draft is sent |
//! | `old_bytes`, `mapping` | `Original`, `KernelPages` | the bytes that a merge compares with |
//! | `losses` | `Losses` | the changes that were reported as lost |
//!
//! `state` joins them under one lock, and `saved` records them for the next process of the mount,
//! which continues them in `resume`. `cache_fill`, `copied`, `former`, `overlap` and `retained` work on
//! the content alone.
//!
//! `Draft` takes the calls, in `reading`, `changing`, `naming`, `sharing` and `ending`. Work that has
//! several steps under its lock is in `editor`, `room`, `flush` and `merge`. The tasks are in
//! `early_parts` and `log_timer`.

mod attributes;
mod cache_fill;
mod changing;
pub(super) mod content;
mod copied;
mod early_parts;
mod editor;
mod ending;
mod flush;
mod former;
mod identity;
pub(super) mod life;
mod log_timer;
mod losses;
mod mapping;
mod merge;
mod naming;
mod old_bytes;
mod other_writers;
mod overlap;
mod reading;
mod resume;
mod retained;
mod room;
mod saved;
mod sharing;
mod state;
mod upload;

use std::fmt;
use std::sync::atomic::{AtomicBool, AtomicU32};
use std::sync::{Arc, OnceLock, Weak};
use std::time::Instant;

use millpond_proto::{ErrorKind, FileId, FileVersion};
use millpond_ufs::{AttributeChange, Attributes, Metadata};
use millpond_write_back::is_saved_version;
use tokio::sync::Notify;

use crate::attr::{Attr, InodeId};
use crate::changing::ChangeService;
use crate::changing::file_ref::FileRef;
use crate::cluster::target::Target;
use crate::error::ClientError;
use crate::reading::file::FileHandle;

use super::content_map::ContentMap;
use super::recovery::note::RecoveredNote;
use super::staging::staged::{Staged, StagedFile};
use content::Content;
use content::io::{ContentIo, ContentOwner as _};
use life::{Event, Life, Purpose};
use other_writers::Placement;
pub use resume::ResumedDraft;
use saved::{DraftRecord, SavingLock, StateGuard};
use state::DraftState;

/// A file that is being written in this client: the written bytes, over the version that the store has.
///
/// - All handles of a client on one path share one draft, unless it is private. What is written through one is at once read through all.
/// - Changes and flushes lock the draft. So the version that the store gets is the file as it was between two changes.
/// - A draft without a name, since its path was removed or replaced, remains usable for its handles and is never sent.
/// - In a volume, a draft belongs to the file's inode in place of its path, and is sent whatever names that has.
// Programs append, seek, map and truncate through several handles at once, while object stores take whole objects. One
// kind of state serves all of this; sequential writing is not a separate mode.
pub struct Draft {
    service: Arc<ChangeService>,
    /// Locked by the caller that changes or flushes the file.
    change_lock: Arc<tokio::sync::Mutex<()>>,
    state: SavingLock,
    /// Identifies the draft in the shared records and among the lost writes, once it is there.
    number: OnceLock<u64>,
    /// Wakes callers when a part in flight has ended.
    ended: Notify,
    me: OnceLock<Weak<Self>>,
    /// The number of inodes of a mount that have shown the draft.
    views: AtomicU32,
    /// True while the inode that shows the draft has lost its name.
    is_set_aside: AtomicBool,
}

/// The moment before a file is looked up for an open.
#[derive(Debug, Clone, Copy)]
pub(crate) struct OpenStart {
    pub(crate) time: Instant,
    /// The number of the last known change in the cluster.
    pub(crate) known_change: u64,
}

impl Draft {
    /// Most bytes of a base version that is staged completely when it is first changed.
    pub const COPIED_UP: u64 = content::COPIED_UP;

    /// Returns the draft of a new file at `target`. With `exclusive` the file must not exist when it is sent.
    pub(crate) fn new_file(
        service: &Arc<ChangeService>,
        target: &Target,
        attributes: Attributes,
        exclusive: bool,
    ) -> Self {
        let content = Content::new(ContentMap::new_file(), Staged::new(), None);
        let mut state = DraftState::new(service, target, content);
        state.attributes.set_initial(attributes);
        state.identity.set_exclusive(exclusive);
        Self::new(service, state, None)
    }

    /// Returns the draft of the existing file at `target`, with the base version `base`.
    pub(crate) fn with_base(
        service: &Arc<ChangeService>,
        target: &Target,
        base: FileHandle,
    ) -> Self {
        let map = ContentMap::of_base(base.attr().size);
        let content = Content::new(map, Staged::new(), Some(Arc::new(base)));
        Self::new(service, DraftState::new(service, target, content), None)
    }

    /// Rebuilds the draft that a crashed client left in `file`, from its `note`. It does not appear in look-ups.
    pub(crate) fn recovered(
        service: &Arc<ChangeService>,
        target: &Target,
        base: Option<FileHandle>,
        note: &RecoveredNote,
        file: &Arc<StagedFile>,
    ) -> Self {
        let mut map = note.content.clone();
        if (base.as_ref()).is_some_and(|base| base.attr().inode().is_some()) {
            // The note counts holes as written, and sending a long one would take as long as data.
            for hole in file.holes(map.beyond_base()).unwrap_or_default() {
                map.unstage(hole);
            }
        }
        let content = Content::new(map, Staged::File(Arc::clone(file)), base.map(Arc::new));
        let mut state = DraftState::new(service, target, content);
        state.others.on_recovered();
        // Another mount has accepted these bytes.
        state.losses.on_lost(state.attributes.modified());
        if let Some(whole) = &note.whole {
            state.attributes.apply(&whole.change(), false);
        }
        Self::new(service, state, None)
    }

    /// Returns a [former file](former) with this `content` and the attributes `shown`.
    fn nameless(
        service: &Arc<ChangeService>,
        target: &Target,
        content: Content,
        shown: &Attr,
    ) -> Arc<Self> {
        let mut state = DraftState::new(service, target, content);
        state.attributes.on_base(shown);
        state.identity.set_path(None);
        state.note(Event::Removed);
        state.others.on_write(Placement::End, true);
        Self::new(service, state, None).shared()
    }

    fn new(service: &Arc<ChangeService>, state: DraftState, record: Option<DraftRecord>) -> Self {
        Self {
            service: Arc::clone(service),
            change_lock: Arc::default(),
            state: SavingLock::new(state, record),
            number: OnceLock::new(),
            ended: Notify::new(),
            me: OnceLock::new(),
            views: AtomicU32::new(0),
            is_set_aside: AtomicBool::new(false),
        }
    }

    /// Sets the purpose and the beginning of the open that has made a draft without handles.
    pub(crate) fn opened(mut self, purpose: Purpose, start: OpenStart) -> Self {
        let state = self.state.get_mut();
        state.life = Life::new(purpose);
        state.others.on_known_change(start.known_change);
        state.identity.on_opened(start.time);
        self
    }

    /// Moves the draft into an `Arc` that its own tasks can clone.
    pub(crate) fn shared(self) -> Arc<Self> {
        let draft = Arc::new(self);
        let _ = draft.me.set(Arc::downgrade(&draft));
        draft
    }

    /// Returns another reference to this draft, for a task; `None` if it was not [shared](Self::shared).
    fn shared_ref(&self) -> Option<Arc<Self>> {
        self.me.get()?.upgrade()
    }

    /// Locks the state.
    fn state(&self) -> StateGuard<'_> {
        self.state.lock()
    }

    /// Returns the calls on the content that wait for a disk or a store.
    pub(crate) fn io(&self) -> ContentIo<'_> {
        ContentIo::new(&self.service, &self.state)
    }

    /// Keeps other callers from changing and flushing the draft, until the guard is dropped.
    pub(crate) async fn lock(&self) -> tokio::sync::OwnedMutexGuard<()> {
        // Without this lock a flush could send a file with half a write in it.
        Arc::clone(&self.change_lock).lock_owned().await
    }

    /// Waits until `done` returns a value for the state, which is checked whenever a part has ended.
    async fn wait_until<T>(&self, mut done: impl FnMut(&mut DraftState) -> Option<T>) -> T {
        loop {
            // It is registered before the check: a part that ends in between wakes only those who
            // wait already.
            let ended = self.ended.notified();
            tokio::pin!(ended);
            ended.as_mut().enable();
            if let Some(found) = done(&mut self.state()) {
                return found;
            }
            ended.await;
        }
    }

    /// Returns the number by which [`ResumedDraft`] names this draft in the next process; `None`
    /// if drafts are not saved.
    pub fn number(&self) -> Option<u64> {
        self.number.get().copied()
    }

    /// Reports whether the draft has changes that the store does not have.
    pub fn is_changed(&self) -> bool {
        let state = self.state();
        state.content.is_changed() || state.attributes.is_changed()
    }

    /// Returns the store's version that has this content; `None` if the content was changed.
    pub fn version(&self) -> Option<FileId> {
        let state = self.state();
        match state.content.is_changed() || state.former.is_some() {
            true => None,
            false => state.content.base_id(),
        }
    }

    /// Returns the base version; `None` if no store has the file yet.
    pub fn below(&self) -> Option<FileId> {
        self.state().content.base_id()
    }

    /// Returns the present length in bytes.
    pub fn size(&self) -> u64 {
        self.state().content.size()
    }

    /// Returns the path in the namespace; `None` if the file was removed or replaced. A file in a
    /// volume keeps the last one that is known.
    pub fn path(&self) -> Option<String> {
        self.state.path()
    }

    /// Returns the number of the file's inode, if a formatted volume has the file.
    pub fn inode(&self) -> Option<u64> {
        self.state().attributes.stored().inode()
    }

    pub(crate) fn inode_id(&self) -> Option<InodeId> {
        self.state().attributes.stored().inode_id()
    }

    /// Returns the file, if a formatted volume has it and the draft was not discarded.
    pub fn file(&self) -> Option<FileRef> {
        let inode = self.inode_id()?;
        Some(FileRef::new(&self.service, self.path()?, Some(inode)))
    }

    /// Returns the permission bits, where the store keeps any.
    pub fn mode(&self) -> Option<u32> {
        self.state().attributes.mode()
    }

    /// Returns the present attributes. They name a version only while the content is unchanged. In a
    /// volume they always name the base version, for the number of its inode.
    pub fn attr(&self) -> Attr {
        let state = self.state();
        if let Some(former) = &state.former {
            return former.attr();
        }
        let mut attr = state.attributes.present(&state.content);
        if state.identity.is_removed() {
            attr.nlink = Some(0);
        }
        attr
    }

    /// Returns the attributes of the base version.
    pub(crate) fn stored_attr(&self) -> Attr {
        self.state().attributes.stored().clone()
    }

    /// Gives the unsent changes the present time.
    pub fn touch(&self) {
        self.state().attributes.touch();
    }

    /// Reports whether extended attributes were set that the store does not have yet.
    pub(crate) fn has_xattrs(&self) -> bool {
        let state = self.state();
        let (initial, change) = state.attributes.unsent();
        !initial.xattrs.is_empty() || !change.xattrs.is_empty()
    }

    /// Adds a change of attributes to the draft, if it has changes to be sent or has no name. Returns `false` if the
    /// caller has to make the change in the store.
    pub fn attributes_changed(&self, change: &AttributeChange) -> bool {
        let mut state = self.state();
        let is_stored = !state.content.is_changed() && state.identity.path().is_some();
        if is_stored && !state.identity.is_removed_elsewhere() {
            return false;
        }
        // No flush must follow for a stored file: it would end the draft, whose appends may follow
        // the path.
        if !state.attributes.apply(change, is_stored)
            && let Some(path) = state.identity.path()
        {
            self.service.hints.note_ignored(path, change);
        }
        true
    }

    /// Returns the attributes for the new version: those of the present one, with the draft's changes.
    /// The caller may have just `seen` the present one.
    pub(crate) async fn attributes_to_send(
        &self,
        target: &Target,
        seen: Option<&Metadata>,
    ) -> Result<Attributes, ClientError> {
        // Stores replace an object together with its attributes. Those of the present version would be lost if they
        // were not sent again.
        let (mut attributes, change, mut replaces) = {
            let state = self.state();
            let (initial, change) = state.attributes.unsent();
            (
                initial.clone(),
                change.clone(),
                state.content.base_file().is_some(),
            )
        };
        let placeholders = &self.service.placeholders;
        let made = seen.and_then(|seen| placeholders.attributes(&target.path, seen));
        if let Some(made) = made.filter(|_| replaces) {
            attributes = made;
            replaces = false;
        }
        // A patch leaves the attributes as they are.
        if target.abilities.attributes && self.inode().is_none() {
            if replaces {
                attributes = match target.attributes(seen).await {
                    Ok(kept) => kept,
                    // The file was removed meanwhile. The condition of the upload decides.
                    Err(error) if error.kind() == ErrorKind::NotFound => attributes,
                    Err(error) => return Err(error.into()),
                };
                // These times belong to the old content.
                attributes.mtime = None;
                attributes.atime = None;
            }
            attributes.apply(&change);
        }
        let is_own =
            |base: &FileVersion| is_saved_version(base, &target.ufs.object_uri(&target.below));
        attributes.replaces = replaces;
        attributes.is_new = self.state().content.base_version().is_none_or(is_own);
        Ok(attributes)
    }
}

impl Drop for Draft {
    fn drop(&mut self) {
        let path = self.path().or_else(|| self.inode().map(|_| String::new()));
        if let Some(path) = path {
            self.service.drafts.forget(&path, self);
        }
    }
}

impl fmt::Debug for Draft {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let state = self.state();
        f.debug_struct("Draft")
            .field("path", &state.identity.path())
            .field("size", &state.content.size())
            .field("changed", &state.content.is_changed())
            .finish_non_exhaustive()
    }
}
