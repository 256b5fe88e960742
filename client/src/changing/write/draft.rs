//! A file that is being written in this client.
//!
//! | module | holds |
//! |---|---|
//! | `life`, `ending` | decides whether the draft is sent: pure; does what was decided |
//! | `losses` | tells the record of lost writes what becomes of the draft |
//! | `log_timer` | sends logs while they are open |
//! | `flush`, `cache_fill` | makes it a version of its file; puts that into the cache |
//! | `early_parts`, `changed_parts` | sends parts while it is written; changes of parts that were sent |
//! | `reading`, `changing`, `local_write` | reads; changes; writes that do not wait for a store |
//! | `size_limits`, `room` | the sizes that a file may have; room in the staging directory |
//! | `identity` | answers whether its file still has its path |
//! | `copied` | the versions that renames and changes of attributes make of its base |
//! | `hard_links` | the other names of a local file |
//! | `other_writers` | decides what happens if other clients write the file too: pure |
//! | `sharing`, `appending` | files that several clients write under locks; that they append to |
//! | `overlap`, `old_bytes` | finds out whether another client has changed the same bytes; what they were before |
//! | `mapping` | takes the changed bytes out of the pages of a mapping |
//! | `former` | the file that readers keep when appends go to another one |
//! | `inode` | files of a volume: their patches, sizes and later versions |
//! | `retained` | base versions that their store is about to lose |
//! | `noting` | notes for the next client, if this one dies |
//! | `saved`, `resume` | drafts in shared records; how the next process of the same mount continues them |

mod appending;
mod cache_fill;
mod changed_parts;
mod changing;
mod copied;
mod early_parts;
mod ending;
mod flush;
mod former;
pub(super) mod hard_links;
pub(super) mod identity;
mod inode;
pub(super) mod life;
mod local_write;
mod log_timer;
mod losses;
mod mapping;
mod noting;
mod old_bytes;
mod other_writers;
mod overlap;
mod reading;
mod resume;
mod retained;
mod room;
mod saved;
mod sharing;
mod size_limits;

use std::fmt;
use std::io;
use std::ops::Range;
use std::sync::atomic::{AtomicBool, AtomicU32};
use std::sync::{Arc, OnceLock, Weak};
use std::time::SystemTime;

use futures::future::BoxFuture;
use millpond_proto::{ErrorKind, FileId, Refusal};
use millpond_ufs::{Abilities, AttributeChange, Attributes, Metadata};
use millpond_write_back::is_saved_version;
use tokio::sync::Notify;
use tokio_util::sync::DropGuard;

use crate::attr::{Attr, FileKind};
use crate::changing::ChangeService;
use crate::cluster::target::Target;
use crate::error::ClientError;
use crate::reading::file::FileHandle;

use super::content::ContentMap;
use super::recovery::note::RecoveredNote;
use super::staging::staged::{Staged, StagedFile};
use super::upload::early_upload::UploadState;
use copied::BaseCopy;
use identity::Identity;
use life::{Event, Life, Purpose};
use mapping::KernelPages;
use old_bytes::Original;
use other_writers::{OtherWriters, Placement};
pub use resume::ResumedDraft;
use saved::{DraftRecord, SavingLock, SendProgress, StateGuard};
use sharing::HeldLock;

/// A file that is being written in this client: the written bytes, over the version that the store has.
///
/// - All handles of a client on one path share one draft, unless it is private. What is written through one is at once read through all.
/// - Changes and flushes lock the draft. So the version that the store gets is the file as it was between two changes.
/// - A draft without a name, since its path was removed or replaced, remains usable for its handles and is never sent.
/// - In a volume, a draft belongs to the file's inode in place of its path, and is sent whatever names that has.
// Programs append, seek, map and truncate through several handles at once, while object stores take whole objects. One
// kind of state serves all of this; sequential writing is not a separate mode.
pub struct Draft {
    pub(crate) service: Arc<ChangeService>,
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

/// The state of a draft.
#[derive(Debug)]
struct DraftState {
    /// The normalized path in the namespace; `None` if the file has no name any more. In a volume it
    /// is the last one known, and `None` only if the draft was discarded.
    path: Option<Box<str>>,
    identity: Identity,
    /// True if the file has lost its name to another one, and not by a rename.
    is_overtaken: bool,
    content: ContentMap,
    /// A random number that changes whenever the draft gets bytes that were not written to it.
    stamp: u64,
    /// The `stamp` at the last call of [`Draft::share`].
    shared_stamp: u64,
    /// The number of truncations and moves of appended bytes, by which a read notices that one has overtaken it.
    truncations: u64,
    staged: Staged,
    /// The base version; `None` if no store has the file yet.
    base: Option<Arc<FileHandle>>,
    /// The copy of the base version that the running rename or change of attributes has made.
    base_copy: Option<Box<BaseCopy>>,
    /// The local files that its uploads have replaced, and that its [other names](hard_links) still hold.
    replaced_inodes: Vec<u64>,
    /// Attributes of a new file.
    attributes: Attributes,
    /// Changes of attributes since the base version.
    change: AttributeChange,
    /// Time of the last change of the content.
    modified: SystemTime,
    /// The time of the last change that a copy among the unsent files has.
    rescued: Option<SystemTime>,
    /// The time of the last change that was recorded as lost.
    lost: Option<SystemTime>,
    /// True if the file must not exist when it is sent.
    exclusive: bool,
    /// True if the store has the file only as the empty one that its exclusive creation has made.
    is_just_made: bool,
    others: OtherWriters,
    /// Bytes of the base version that were overwritten here.
    original: Option<Box<Original>>,
    pages: KernelPages,
    /// The [former file](former), which reads and attributes show in place of the content.
    former: Option<Arc<Draft>>,
    /// The number of the last change in the cluster when the file was opened or sent.
    known_change: u64,
    /// The abilities of the store when the file was opened.
    abilities: Abilities,
    /// The upload of the parts that are sent while the file is written.
    upload: UploadState,
    life: Life,
    /// Ends the regular uploads of a log when it is dropped.
    log_timer: Option<DropGuard>,
    /// The steps of the present flush that are done.
    progress: SendProgress,
    /// The draft's place in the shared records, if it is saved there.
    record: Option<Box<DraftRecord>>,
    /// The attributes of the base version, or of a new file.
    shown: Attr,
    /// The lease under which the file was last locked.
    lock_lease: Option<HeldLock>,
}

impl Draft {
    /// Returns the draft of a new file at `target`. With `exclusive` the file must not exist when it is sent.
    pub(crate) fn new_file(
        service: &Arc<ChangeService>,
        target: &Target,
        attributes: Attributes,
        exclusive: bool,
    ) -> Self {
        let shown = Attr {
            kind: FileKind::File,
            ..Attr::mount_root(target.mount, &target.ufs.object_uri(&target.below))
        };
        let content = ContentMap::new_file();
        let mut draft = Self::new(service, target, content, shown);
        let state = draft.state.get_mut();
        if state.abilities.attributes {
            state.attributes = attributes;
        }
        state.exclusive = exclusive;
        state.others.on_write(Placement::End, true);
        draft
    }

    /// Returns the draft of the existing file at `target`, with the base version `base`.
    pub(crate) fn with_base(
        service: &Arc<ChangeService>,
        target: &Target,
        base: FileHandle,
    ) -> Self {
        let shown = base.attr().clone();
        let content = ContentMap::of_base(shown.size);
        let mut draft = Self::new(service, target, content, shown);
        let state = draft.state.get_mut();
        state.base = Some(Arc::new(base));
        state.confirm_name();
        draft
    }

    /// Rebuilds the draft that a crashed client left in `file`, from its `note`. It does not appear in look-ups.
    pub(crate) fn recovered(
        service: &Arc<ChangeService>,
        target: &Target,
        base: Option<FileHandle>,
        note: &RecoveredNote,
        file: &Arc<StagedFile>,
    ) -> Self {
        let mut draft = match base {
            Some(base) => Self::with_base(service, target, base),
            None => Self::new_file(service, target, Attributes::default(), false),
        };
        let state = draft.state.get_mut();
        state.others = OtherWriters::new(true);
        // Another mount has accepted these bytes.
        state.lost = Some(state.modified);
        state.content = note.content.clone();
        if state.patches() {
            // The note counts holes as written, and sending a long one would take as long as data.
            let holes = file
                .holes(note.content.base()..note.content.size())
                .unwrap_or_default();
            holes
                .into_iter()
                .for_each(|hole| state.content.unstage(hole));
        }
        state.staged = Staged::File(Arc::clone(file));
        if let Some(whole) = note.whole.as_ref().filter(|_| state.abilities.attributes) {
            state.change = whole.change();
        }
        draft
    }

    /// Returns a draft of `target` with this `content`, without a base version and changes of attributes.
    fn new(
        service: &Arc<ChangeService>,
        target: &Target,
        content: ContentMap,
        shown: Attr,
    ) -> Self {
        let stamp = rand::random();
        Self {
            views: AtomicU32::new(0),
            is_set_aside: AtomicBool::new(false),
            service: Arc::clone(service),
            change_lock: Arc::default(),
            ended: Notify::new(),
            me: OnceLock::new(),
            number: OnceLock::new(),
            state: SavingLock::new(DraftState {
                truncations: 0,
                path: Some(target.path.as_str().into()),
                identity: Identity::named_now(None),
                is_overtaken: false,
                rescued: None,
                lost: None,
                content,
                stamp,
                shared_stamp: stamp,
                staged: Staged::new(),
                base: None,
                base_copy: None,
                replaced_inodes: Vec::new(),
                attributes: Attributes::default(),
                change: AttributeChange::default(),
                modified: SystemTime::now(),
                exclusive: false,
                is_just_made: false,
                others: OtherWriters::new(service.cluster.config.if_match),
                original: None,
                pages: KernelPages::default(),
                former: None,
                known_change: service.metadata.coherence.seq(),
                abilities: target.abilities,
                upload: UploadState::None,
                life: Life::default(),
                log_timer: None,
                progress: SendProgress::Idle,
                record: None,
                shown,
                lock_lease: None,
            }),
        }
    }

    /// Sets the purpose of a draft that has no handle yet.
    pub(crate) fn with_purpose(mut self, purpose: Purpose) -> Self {
        self.state.get_mut().life = Life::new(purpose);
        self
    }

    /// Reports whether other handles must not join the draft.
    pub(crate) fn is_private(&self) -> bool {
        self.state().life.is_private()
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

    /// Keeps other callers from changing and flushing the draft, until the guard is dropped.
    pub(crate) async fn lock(&self) -> tokio::sync::OwnedMutexGuard<()> {
        // Without this lock a flush could send a file with half a write in it.
        Arc::clone(&self.change_lock).lock_owned().await
    }

    /// Sends the draft, so that the store has the file as it is now. Bytes that did not change are not sent.
    ///
    /// # Errors
    /// Refused: `Exists` if the file had to be new and is not; the refusals of [`Ufs::put`](millpond_ufs::Ufs::put).
    /// `Stale` if bytes of the base version are not available any more. [`Unfinished`](ClientError::Unfinished) if a
    /// change of the file has failed, or its writer was killed. Errors of the store.
    ///
    /// The store then shows the old file, but after `Timeout` and `Unavailable` possibly the new one. The draft keeps
    /// its changes.
    pub fn flush(&self) -> BoxFuture<'_, Result<(), ClientError>> {
        self.handle(Event::Sync)
    }

    /// Does the same as [`flush`](Self::flush) for a caller that has locked the draft.
    pub(crate) async fn flush_locked(&self) -> Result<(), ClientError> {
        self.handle_locked(Event::Sync).await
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
            let replaces = state.base.is_some();
            (state.attributes.clone(), state.change.clone(), replaces)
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
        let is_own = |base: &Arc<FileHandle>| {
            is_saved_version(
                &base.source().version,
                &target.ufs.object_uri(&target.below),
            )
        };
        attributes.replaces = replaces;
        attributes.is_new = self.state().base.as_ref().is_none_or(is_own);
        Ok(attributes)
    }

    /// Reports whether the draft has changes that the store does not have.
    pub fn is_changed(&self) -> bool {
        let state = self.state.lock();
        state.content.is_changed() || !state.change.is_empty()
    }

    /// Returns the store's version that has this content; `None` if the content was changed.
    pub fn version(&self) -> Option<FileId> {
        let state = self.state.lock();
        match state.content.is_changed() || state.former.is_some() {
            true => None,
            false => state.base.as_ref().map(|base| base.file_id()),
        }
    }

    /// Returns the base version; `None` if no store has the file yet.
    pub fn below(&self) -> Option<FileId> {
        let state = self.state.lock();
        state.base.as_ref().map(|base| base.file_id())
    }

    /// Returns the present length in bytes.
    pub fn size(&self) -> u64 {
        self.state.lock().content.size()
    }

    /// Returns the path in the namespace; `None` if the file was removed or replaced. A file in a
    /// volume keeps the last one that is known.
    pub fn path(&self) -> Option<String> {
        self.state.lock().path.as_deref().map(str::to_owned)
    }

    /// Returns the permission bits, where the store keeps any.
    pub fn mode(&self) -> Option<u32> {
        let state = self.state.lock();
        state
            .change
            .mode
            .or(state.attributes.mode)
            .or(state.shown.mode)
    }

    /// Returns the present attributes. They name a version only while the content is unchanged. In a
    /// volume they always name the base version, for the number of its inode.
    pub fn attr(&self) -> Attr {
        let state = self.state.lock();
        if let Some(former) = &state.former {
            return former.attr();
        }
        let mut attr = state.shown.clone();
        attr.size = state.content.size();
        let (initial, change) = (&state.attributes, &state.change);
        attr.mode = change.mode.or(initial.mode).or(attr.mode);
        attr.uid = change.uid.or(initial.uid).or(attr.uid);
        attr.gid = change.gid.or(initial.gid).or(attr.gid);
        if state.path.is_none() || state.is_removed_elsewhere() {
            attr.nlink = Some(0);
        }
        if state.content.is_changed() {
            attr.version.take_if(|version| version.inode().is_none());
            attr.file_id = None;
            attr.mtime = Some(state.modified);
            attr.ctime = Some(state.modified);
        }
        attr.mtime = change.mtime.or(attr.mtime);
        attr.atime = change.atime.or(attr.atime);
        attr
    }

    /// Gives the unsent changes the present time.
    pub fn touch(&self) {
        self.state.lock().modified = SystemTime::now();
    }

    /// Reports whether extended attributes were set that the store does not have yet.
    pub(crate) fn has_xattrs(&self) -> bool {
        let state = self.state.lock();
        !state.attributes.xattrs.is_empty() || !state.change.xattrs.is_empty()
    }

    /// Adds a change of attributes to the draft, if it has changes to be sent or has no name. Returns `false` if the
    /// caller has to make the change in the store.
    pub fn attributes_changed(&self, change: &AttributeChange) -> bool {
        let mut state = self.state.lock();
        let is_stored = !state.content.is_changed() && state.path.is_some();
        if is_stored && !state.is_removed_elsewhere() {
            return false;
        }
        if is_stored && state.abilities.attributes {
            // No flush must follow from this: it would end the draft, whose appends may follow the path.
            let shown = &mut state.shown;
            shown.mode = change.mode.or(shown.mode);
            shown.uid = change.uid.or(shown.uid);
            shown.gid = change.gid.or(shown.gid);
            shown.mtime = change.mtime.or(shown.mtime);
            shown.atime = change.atime.or(shown.atime);
        } else if state.abilities.attributes {
            let merged = &mut state.change;
            merged.mode = change.mode.or(merged.mode);
            merged.uid = change.uid.or(merged.uid);
            merged.gid = change.gid.or(merged.gid);
            merged.mtime = change.mtime.or(merged.mtime);
            merged.atime = change.atime.or(merged.atime);
            merged.xattrs.extend(change.xattrs.clone());
        } else if let Some(path) = &state.path {
            self.service.hints.note_ignored(path, change);
        }
        true
    }

    /// Sets the path; `None` if the file has no name any more. Its early upload then ends, unless bytes exist only
    /// there.
    pub(crate) fn set_path(&self, path: Option<String>) {
        let is_gone = path.is_none();
        {
            let mut state = self.state.lock();
            state.path = path.map(String::into_boxed_str);
            match is_gone {
                true => state.note(Event::Removed),
                false => state.confirm_name(),
            }
            if is_gone && !state.content.has_released() {
                state.upload.abort();
            }
        }
        if is_gone {
            self.disown_staging_file();
        }
    }

    /// Runs blocking `work` on the staging file. `action` names it in errors.
    pub(crate) async fn blocking<T: Send + 'static>(
        &self,
        action: &'static str,
        work: impl FnOnce() -> io::Result<T> + Send + 'static,
    ) -> Result<T, ClientError> {
        let Ok(done) = tokio::task::spawn_blocking(work).await else {
            // The runtime is shutting down.
            return Err(ClientError::ShutDown);
        };
        done.map_err(|error| match error.kind() {
            // These failures come from the file system of the staging directory.
            io::ErrorKind::FileTooLarge => self.refusal_error(action, Refusal::TooLarge),
            io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => {
                tracing::warn!(path = self.path(), %error, "the staging directory is full");
                self.refusal_error(action, Refusal::NoSpace)
            }
            _ => ClientError::State {
                action,
                path: format!("the staging file of {}", self.path().unwrap_or_default()),
                source: Arc::new(error),
            },
        })
    }

    /// Returns the error for a refused `action` on this file.
    pub(crate) fn refusal_error(&self, action: &'static str, refusal: Refusal) -> ClientError {
        ClientError::refused(action, &self.path().unwrap_or_default(), refusal)
    }

    /// Releases the staged bytes if the store has all of them.
    pub(crate) fn release_staged(&self) {
        let staged = {
            let mut state = self.state.lock();
            if state.content.is_changed() {
                return;
            }
            state.content.drop_clean();
            std::mem::replace(&mut state.staged, Staged::new())
        };
        if let Some(file) = staged.file() {
            file.unlink();
        }
    }
}

impl DraftState {
    /// Returns the inode and the generation of the base version, if a volume has it.
    fn base_inode(&self) -> Option<(u64, u64)> {
        self.shown.version.as_ref()?.inode()
    }

    /// Reports whether a flush sends only the written bytes, because a volume has the file.
    fn patches(&self) -> bool {
        self.base_inode().is_some()
    }

    /// Reports whether the file may be patched at any time, as on a local disk.
    fn writes_back(&self) -> bool {
        self.patches() && self.life.is_log()
    }

    /// Reports whether the store keeps holes, so that bytes that were never written need not be sent.
    fn keeps_holes(&self) -> bool {
        // Encrypted and compressed files have no holes, and their stores copy no parts.
        (self.abilities.local_files && self.abilities.copy_parts) || self.patches()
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
        let state = self.state.lock();
        f.debug_struct("Draft")
            .field("path", &state.path)
            .field("size", &state.content.size())
            .field("changed", &state.content.is_changed())
            .finish_non_exhaustive()
    }
}

/// Returns the byte range that starts at `offset`.
fn range(offset: u64, len: u64) -> Range<u64> {
    offset..offset.saturating_add(len)
}

/// Converts a length that is limited by the memory of this host.
fn usize_of(bytes: u64) -> usize {
    usize::try_from(bytes).unwrap_or(usize::MAX)
}
