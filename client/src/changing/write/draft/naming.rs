//! The calls that concern the name of a draft. Look-ups, opens, locks and uploads all ask here whether
//! its file [still has the path](super::identity).
//!
//! An upload replaces a local file under one name, so that readers never see half of it. Its hard
//! links keep the old file until they are linked again. A name that holds any other file by then has
//! been replaced by somebody else, and is left alone. A file whose names are not all known cannot be
//! opened for writing.

use millpond_names::{NameFate, Sighting};
use millpond_proto::{ErrorKind, FileId, FileVersion, compiled_once};

use crate::error::ClientError;
use crate::metadata::cache::PathState;
use crate::reading::file::FileHandle;

use super::Draft;
use super::content::local_inode;
use super::copied::{BaseCopy, has_same_bytes};
use super::identity::Unlinked;
use super::life::Event;

/// The right of an upload to replace the file at its path.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum UploadRight {
    /// All that the draft's other rules allow.
    Full,
    /// It may replace only the base version.
    OverBase,
    /// Nothing: the draft was dropped.
    None,
}

impl Draft {
    /// Sets the path; `None` if the file has no name any more. Its early upload then ends, unless bytes exist only
    /// there.
    pub(crate) fn set_path(&self, path: Option<String>) {
        let is_gone = path.is_none();
        {
            let mut state = self.state();
            state.identity.set_path(path);
            match is_gone {
                true => state.note(Event::Removed),
                false => state.confirm_name(),
            }
            if is_gone && !state.content.has_released() {
                state.upload.abort();
            }
        }
        if is_gone {
            self.io().disown_staging_file();
        }
    }

    /// Records that the file has `path` now.
    pub(crate) fn set_last_path(&self, path: String) {
        let mut state = self.state();
        if state.identity.path().is_some() {
            state.identity.set_path(Some(path));
        }
    }

    /// Reports whether another host is known to have removed, replaced or renamed the file.
    pub fn is_unlinked(&self) -> bool {
        self.state().identity.unlinked().is_some()
    }

    /// Records that the base version is the empty file of an exclusive creation.
    pub(crate) fn note_just_made(&self) {
        self.state().identity.on_just_made();
    }

    /// Reports whether the file was created exclusively, and the store lacks its name or its maker's first
    /// writes. Until then, appends cannot move behind those of other hosts.
    pub fn awaits_its_maker(&self) -> bool {
        let state = self.state();
        let has_header = state.content.is_changed() && !state.only_appends();
        state.identity.is_exclusive() || (state.identity.is_just_made() && has_header)
    }

    /// Reports whether the file was removed or replaced, by this client or by another.
    pub fn is_removed(&self) -> bool {
        self.state().identity.is_removed()
    }

    /// Reports whether changes of names at the draft's path concern it: its file has that name, or
    /// its appends go there.
    pub(crate) fn belongs_to_path(&self) -> bool {
        let state = self.state();
        state.identity.unlinked().is_none() || (state.follows_path() && state.content.is_changed())
    }

    /// Applies the notes that this client has heard. Returns `false` if they may not tell all, so
    /// that [`check_name`](Self::check_name) has to ask.
    pub(crate) fn check_heard_name(&self) -> bool {
        let Some((path, seen)) = self.sighting() else {
            return true;
        };
        let heard = self.service.metadata.heard_fate(&path, seen);
        heard.is_some_and(|fate| self.record_fate(seen, seen, fate) != NameFate::Unsure)
    }

    /// Finds out whether the file [is unlinked](Self::is_unlinked). Waits for no call of another host.
    #[compiled_once]
    pub async fn check_name(&self) {
        if self.ask_fate().await == NameFate::Unsure && Box::pin(self.is_replaced()).await {
            self.strand();
        }
    }

    /// Finds out whether a call of another host has taken the file while this client was making it.
    /// The call may also have taken the file before it, so only the store can tell.
    pub async fn check_creation(&self) {
        let Some((path, seen)) = self.sighting() else {
            return;
        };
        let mut before = Sighting::at(seen.asked, seen.version);
        let how = match self.service.metadata.settled_fate(&path, &mut before).await {
            NameFate::Removed => Unlinked::Removed,
            NameFate::Moved => Unlinked::Stranded,
            _ => return,
        };
        if self.is_replaced().await {
            self.unlink(how);
        }
    }

    /// Reports whether the store is known to have another version than the base, or none.
    async fn is_replaced(&self) -> bool {
        let (metadata, base) = (&self.service.metadata, self.below());
        let Some(path) = self.path() else {
            return false;
        };
        let Ok(found) = metadata.find(&path).await else {
            return false;
        };
        let present = match found.known {
            PathState::Present(attr) => attr.file_id,
            PathState::Absent => None,
        };
        // The other version may be the one that this draft is sending.
        present != base && !metadata.is_changing(&path) && self.below() == base
    }

    /// Reports whether `present`, which was just found at the path, is a version of the draft's file.
    pub(super) async fn is_same_file(&self, present: Option<FileId>) -> bool {
        if self.await_fate().await == NameFate::Unsure {
            if present != self.below() {
                self.strand();
            } else if present.is_some() {
                self.state().confirm_name();
            }
        }
        !self.is_unlinked()
    }

    /// Reports whether the file [is removed](Self::is_removed), after its base version was found gone.
    pub(super) async fn was_removed(&self) -> bool {
        self.await_fate().await;
        self.is_removed()
    }

    /// Returns what an upload may do, and drops a removed file. Holds until the end of the caller's
    /// turn, if it has one.
    ///
    /// # Errors
    /// `Stale` if the changes have no place.
    pub(super) async fn upload_right(&self) -> Result<UploadRight, ClientError> {
        let is_unsure = self.ask_fate().await == NameFate::Unsure;
        let (unlinked, has_appends, follows_path) = {
            let state = self.state();
            let unlinked = state.identity.unlinked();
            (unlinked, state.has_appends(), state.follows_path())
        };
        // A new file without bytes, such as a lock file, has nothing to keep if its name has one.
        let is_overtaken = self.state().identity.is_overtaken();
        let is_needless = is_overtaken && self.below().is_none() && self.size() == 0;
        match unlinked {
            _ if follows_path => Ok(UploadRight::Full),
            None if is_unsure && !self.has_moving_appends() => Ok(UploadRight::OverBase),
            None => Ok(UploadRight::Full),
            Some(how) if (how == Unlinked::Removed || is_needless) && !has_appends => {
                tracing::warn!(
                    path = self.path(),
                    "another host has removed or replaced this file while it was open here, so \
                     what is written to it is not uploaded"
                );
                self.discard();
                Ok(UploadRight::None)
            }
            Some(_) => {
                tracing::warn!(
                    path = self.path(),
                    "a file is not uploaded, because another host has renamed it or its directory, or \
                     has stored another one; what was written is kept when its last descriptor is closed"
                );
                Err(self.io().stale())
            }
        }
    }

    /// Records that the path holds another file by now, or a version that the changes must neither
    /// replace nor be merged with.
    pub(super) fn strand(&self) {
        if self.sighting().is_some() {
            self.state().identity.on_overtaken();
            self.unlink(Unlinked::Stranded);
        }
    }

    /// Returns the fate of the file's name since its last sighting, and records it.
    async fn ask_fate(&self) -> NameFate {
        let Some((path, before)) = self.sighting() else {
            return NameFate::Kept;
        };
        let mut seen = before;
        let fate = self.service.metadata.fate(&path, &mut seen).await;
        self.record_fate(before, seen, fate)
    }

    /// Waits for the outcome of running calls, and returns the fate of the name after them.
    async fn await_fate(&self) -> NameFate {
        let Some((path, before)) = self.sighting() else {
            return NameFate::Kept;
        };
        let mut seen = before;
        let fate = self.service.metadata.settled_fate(&path, &mut seen).await;
        self.record_fate(before, seen, fate)
    }

    fn sighting(&self) -> Option<(String, Sighting)> {
        let state = self.state();
        state.sighting().map(|(path, seen)| (path.to_owned(), seen))
    }

    /// Records the `fate` since the sighting `before`, and the `latest` one. Returns that fate, or
    /// `Kept` if it does not concern the draft.
    fn record_fate(&self, before: Sighting, latest: Sighting, fate: NameFate) -> NameFate {
        let mut state = self.state();
        // An upload or a rename of this client may have ended meanwhile.
        if state
            .sighting()
            .is_none_or(|(_, seen)| seen.asked != before.asked)
        {
            return NameFate::Kept;
        }
        if latest.asked != before.asked {
            state.identity.on_seen(latest);
        }
        let how = match fate {
            // A file that must be new has its own condition, and is not one that another host has made.
            NameFate::Removed | NameFate::Unsure if state.identity.is_exclusive() => {
                return NameFate::Kept;
            }
            NameFate::Removed => Unlinked::Removed,
            NameFate::Moved => Unlinked::Stranded,
            _ => return fate,
        };
        drop(state);
        self.unlink(how);
        fate
    }

    /// Records that the draft is now that of the file at its path, because that has its base version.
    pub(super) fn regain_name(&self) {
        let was_unlinked = self.is_unlinked();
        self.state().confirm_name();
        if was_unlinked && !self.shows_former_file() {
            self.list_at_path();
        }
    }

    /// Lets look-ups and opens of the draft's path find it, unless another draft there has changes.
    pub fn list_at_path(&self) {
        if let Some((draft, path)) = self.shared_ref().zip(self.path()) {
            self.service.drafts.list(&path, &draft);
        }
    }

    fn unlink(&self, how: Unlinked) {
        self.state().identity.on_unlinked(how);
        if let Some((draft, path)) = self.shared_ref().zip(self.path()) {
            self.service.drafts.unlist(&path, &draft);
        }
    }

    /// Records that the store has made the version `new` of the version `old` at the draft's path.
    pub(crate) async fn note_copy(&self, old: &FileVersion, new: Option<&FileVersion>) {
        let Some(base) = self.state().content.base_file().cloned() else {
            return;
        };
        if let Some(copy) = BaseCopy::of(&base, old, new).await {
            self.state().base_copy = Some(Box::new(copy));
        }
    }

    /// Makes the version at the draft's path its base, if it has the same bytes. The caller has
    /// locked the draft.
    pub(crate) async fn rebase_at_path(&self) {
        let Some(path) = self.path() else { return };
        let reading = &self.service.reading;
        match reading.open_file(&path).await {
            Ok((file, attr)) => self.update_base(reading.handle(file, attr)).await,
            // The next read from the base version reports this.
            Err(error) => {
                tracing::debug!(path, %error, "a file is missing at its path after a change of its names")
            }
        }
    }

    /// Makes `stored` the base version, if it has the same bytes. The caller has locked the draft.
    pub(crate) async fn update_base(&self, stored: FileHandle) {
        let (base, copied) = {
            let mut state = self.state();
            (state.content.base_file().cloned(), state.base_copy.take())
        };
        if let Some(base) = base
            && has_same_bytes(&base, copied, &stored).await
        {
            let mut state = self.state();
            state.attributes.on_base(stored.attr());
            state.content.exchange_base(Some(stored.into()));
        }
    }

    /// Reports whether an upload has left other names with the old content.
    pub fn has_outdated_links(&self) -> bool {
        !self.state().content.replaced_inodes().is_empty()
    }

    /// Reports whether an upload of this draft replaces, or has just replaced, the local file `inode`.
    pub fn replaces_inode(&self, inode: u64) -> bool {
        let content = &self.state().content;
        let base = content.base_version().filter(|_| content.is_changed());
        content.replaced_inodes().contains(&inode) || base.and_then(local_inode) == Some(inode)
    }

    /// Reports whether the unchanged file has more names in a local directory than the `known` ones.
    pub fn has_unknown_links(&self, known: usize) -> bool {
        let attr = self.attr();
        attr.version.as_ref().and_then(local_inode).is_some()
            && attr.nlink.is_some_and(|names| names as usize > known)
    }

    /// Links those of the paths `others` to the uploaded file that hold a version which this draft
    /// has replaced. Adds the paths to `lost` that are no names of the file afterwards.
    ///
    /// # Errors
    /// The first error by which a name has kept the old content.
    #[compiled_once]
    pub async fn renew_links(
        &self,
        others: Vec<String>,
        lost: &mut Vec<String>,
    ) -> Result<(), ClientError> {
        let replaced = self.state().content.replaced_inodes().to_vec();
        let mut outcome = Ok(());
        for other in others {
            let Some(path) = self.path() else { break };
            let linked = self.service.link_over(&path, &other, &replaced).await;
            match linked {
                Ok(true) => {}
                Ok(false) => lost.push(other),
                // Somebody has removed one of the two names meanwhile.
                Err(error) if error.kind() == ErrorKind::NotFound => lost.push(other),
                Err(error) => {
                    tracing::warn!(
                        path = other,
                        written = path,
                        error = &error as &dyn std::error::Error,
                        "a hard link keeps the old content: it could not be linked to the uploaded file"
                    );
                    lost.push(other);
                    outcome = outcome.and(Err(error));
                }
            }
        }
        self.state().content.on_relinked(&replaced);
        self.note_links(outcome.is_ok());
        outcome
    }

    /// Uploads the draft, and lets it go on at `link`, which is another name of its file.
    ///
    /// # Errors
    /// The errors of [`flush`](Self::flush).
    #[compiled_once]
    pub async fn move_to_link(&self, link: &str) -> Result<(), ClientError> {
        let Some(path) = self.path() else {
            return Ok(());
        };
        let held = self.service.lock_drafts(&path).await?;
        self.service.drafts.move_paths(&path, link);
        held.rebase_and_unlock().await;
        Ok(())
    }

    /// Lets the draft go on over the version that its file has got by a change of another name.
    #[compiled_once]
    pub async fn follow_link_change(&self) {
        let _lock = self.lock().await;
        self.rebase_at_path().await;
    }
}
