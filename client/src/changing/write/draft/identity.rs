//! Answers whether the file of a draft is still the one that has its path. Look-ups, opens, locks
//! and uploads all ask here.
//!
//! A file lasts from the creation of its name until a client of the cluster removes, replaces or
//! renames it, whatever versions it gets meanwhile. After that, its path no longer leads to the draft:
//!
//! | the file is | its changes |
//! |---|---|
//! | removed | are dropped, as on a local disk |
//! | moved, or in doubt while the store has another version | fail with `Stale`, and are kept as an unsent file |
//! | in doubt otherwise | may replace only the base version |
//!
//! Appends follow the path instead. A private draft is one upload, and a volume has inodes.

use std::time::Instant;

use futures::future::BoxFuture;
use millpond_names::{NameFate, Sighting};
use millpond_net::clock;
use millpond_proto::FileId;
use serde::{Deserialize, Serialize};

use crate::error::ClientError;
use crate::metadata::cache::PathState;

use super::saved::SavedSharing;
use super::{Draft, DraftState};

/// Stands for the version that an upload without an answer has made.
pub(super) const UNKNOWN_VERSION: FileId = FileId([0; 16]);

/// The relation of a draft's file to its path.
#[derive(Debug, Clone, Copy)]
pub(super) enum Identity {
    /// The file had the name at this sighting, and is not known to have lost it.
    Named(Sighting),
    Unlinked(Unlinked),
}

/// The way in which a file has lost its name on another host.
// The order of the variants is part of the format of the shared records.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Unlinked {
    /// It exists no more.
    Removed,
    /// Its changes have no place, but somebody may want them.
    Stranded,
}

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

/// The moment before a file is looked up for an open.
#[derive(Debug, Clone, Copy)]
pub(crate) struct OpenStart {
    pub(crate) time: Instant,
    /// The number of the last known change in the cluster.
    pub(crate) known_change: u64,
}

impl Identity {
    /// Returns the identity of a file that has its name now, in `version`.
    pub(super) fn named_now(version: Option<FileId>) -> Self {
        Self::Named(Sighting::at(clock::now(), version))
    }

    /// Returns the identity that an earlier process has saved for a draft with the base `version`.
    pub(super) fn resume(saved: &SavedSharing, version: Option<FileId>) -> Self {
        let named_at = saved.named_at.time().unwrap_or_else(clock::now);
        let named = Self::Named(Sighting::at(named_at, version));
        saved.unlinked.map_or(named, Self::Unlinked)
    }

    pub(super) const fn named_at(self) -> Option<Instant> {
        match self {
            Self::Named(seen) => Some(seen.answered),
            Self::Unlinked(_) => None,
        }
    }

    pub(super) const fn unlinked(self) -> Option<Unlinked> {
        match self {
            Self::Named(_) => None,
            Self::Unlinked(how) => Some(how),
        }
    }
}

impl DraftState {
    /// Returns the path and the last sighting there, if notes can still concern the draft.
    fn sighting(&self) -> Option<(&str, Sighting)> {
        let is_concerned = !self.patches() && !self.life.is_private();
        let is_blank = self.content.base() == 0 && !self.others.has_stored();
        match (self.identity, &self.path) {
            (Identity::Named(seen), Some(path)) if is_concerned => {
                Some((path, Sighting { is_blank, ..seen }))
            }
            _ => None,
        }
    }

    /// Records that the path has the base version, or no file if there is none.
    pub(super) fn confirm_name(&mut self) {
        self.identity = Identity::named_now(self.base.as_ref().map(|base| base.file_id()));
    }

    /// Records that the store may have taken a new file, so that other hosts may have renamed it.
    pub(super) fn note_unanswered_upload(&mut self) {
        self.others.on_doubt();
        if let Identity::Named(seen) = &mut self.identity {
            seen.version.get_or_insert(UNKNOWN_VERSION);
        }
    }

    /// Reports whether all changes are appends. A file that was only created has none, unless it is a log.
    fn has_appends(&self) -> bool {
        self.others.appends().is_some() && (self.content.has_written() || self.life.is_log())
    }

    /// Reports whether the changes go to the path, whatever file that has.
    fn follows_path(&self) -> bool {
        // A file with several names may have been opened by another one.
        let is_linked = (self.base.as_ref()).is_some_and(|base| base.attr().has_other_names());
        self.has_appends() && self.only_appends() && !is_linked
    }

    /// Reports whether the file exists no more, because another host has removed it.
    pub(super) fn is_removed_elsewhere(&self) -> bool {
        self.identity.unlinked() == Some(Unlinked::Removed)
    }
}

impl Draft {
    /// Sets the beginning of the open that has made a draft without handles.
    pub(crate) fn opened_since(mut self, start: OpenStart) -> Self {
        let state = self.state.get_mut();
        state.known_change = start.known_change;
        if let Identity::Named(seen) = &mut state.identity {
            seen.asked = start.time;
        }
        self
    }

    /// Reports whether another host is known to have removed, replaced or renamed the file.
    #[doc(hidden)]
    pub fn is_unlinked(&self) -> bool {
        self.state().identity.unlinked().is_some()
    }

    /// Records that the base version is the empty file of an exclusive creation.
    pub(crate) fn note_just_made(&self) {
        self.state().is_just_made = true;
    }

    /// Reports whether the file was created exclusively, and the store lacks its name or its maker's first
    /// writes. Until then, appends cannot move behind those of other hosts.
    #[doc(hidden)]
    pub fn awaits_its_maker(&self) -> bool {
        let state = self.state();
        let has_header = state.content.is_changed() && !state.only_appends();
        state.exclusive || (state.is_just_made && has_header)
    }

    /// Reports whether the file was removed or replaced, by this client or by another.
    #[doc(hidden)]
    pub fn is_removed(&self) -> bool {
        let state = self.state();
        state.path.is_none() || state.is_removed_elsewhere()
    }

    /// Reports whether changes of names at the draft's path concern it: its file has that name, or
    /// its appends go there.
    pub(crate) fn belongs_to_path(&self) -> bool {
        let state = self.state();
        state.identity.unlinked().is_none() || (state.follows_path() && state.content.is_changed())
    }

    /// Reports whether this client has heard that the changes have no place, and are to be kept.
    pub(super) fn is_stranded(&self) -> bool {
        self.check_heard_name();
        !self.belongs_to_path() && !self.is_removed()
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
    #[doc(hidden)]
    pub fn check_name(&self) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            if self.ask_fate().await == NameFate::Unsure && Box::pin(self.is_replaced()).await {
                self.strand();
            }
        })
    }

    /// Finds out whether a call of another host has taken the file while this client was making it.
    /// The call may also have taken the file before it, so only the store can tell.
    #[doc(hidden)]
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
        let is_overtaken = self.state().is_overtaken;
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
                Err(self.stale())
            }
        }
    }

    /// Records that the path holds another file by now, or a version that the changes must neither
    /// replace nor be merged with.
    pub(super) fn strand(&self) {
        if self.sighting().is_some() {
            self.state().is_overtaken = true;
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

    /// Does the same, and waits for the outcome of running calls.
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
            state.identity = Identity::Named(latest);
        }
        let how = match fate {
            // A file that must be new has its own condition, and is not one that another host has made.
            NameFate::Removed | NameFate::Unsure if state.exclusive => return NameFate::Kept,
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
    #[doc(hidden)]
    pub fn list_at_path(&self) {
        if let Some((draft, path)) = self.shared_ref().zip(self.path()) {
            self.service.drafts.list(&path, &draft);
        }
    }

    fn unlink(&self, how: Unlinked) {
        self.state().identity = Identity::Unlinked(how);
        if let Some((draft, path)) = self.shared_ref().zip(self.path()) {
            self.service.drafts.unlist(&path, &draft);
        }
    }
}
