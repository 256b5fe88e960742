//! Brings the changes of a draft together with a version that another client has stored.
//!
//! [`OtherWriters`](super::other_writers::OtherWriters) decides where they go. Appends are moved behind
//! that version, and ranges that were written in place are laid over it.

use std::ops::Range;
use std::sync::{Arc, Once};

use millpond_proto::{ErrorKind, compiled_once};

use crate::changing::write::content_map::ContentMap;
use crate::changing::write::recovery::note::NoteLine;
use crate::cluster::target::Target;
use crate::error::ClientError;
use crate::reading::file::FileHandle;

use super::content::steps;
use super::former::{self, AnnouncedAppends, Comparison};
use super::old_bytes::OldBytes;
use super::other_writers::{AppendAction, Conflict};
use super::{Draft, overlap};

/// The outcome of looking at the store's present version before an upload.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum CaughtUp {
    /// The draft has changes that the store lacks.
    ToSend,
    /// The store has all that the draft has.
    Stored,
}

/// The merges of a draft that the caller has locked, with the versions at `target`.
#[derive(Clone, Copy)]
pub(super) struct Merge<'a> {
    draft: &'a Draft,
    target: &'a Target,
}

/// Merges the changes of other clients, for a caller that has locked the draft and found bytes of the base version
/// gone.
#[compiled_once]
pub(super) async fn replace_lost_base(draft: &Draft) -> Result<(), ClientError> {
    let before = draft.below();
    with_present(draft).await?;
    // If the version is the same, the missing bytes will not come back.
    match draft.below() != before {
        true => Ok(()),
        false => Err(draft.io().stale()),
    }
}

/// [Merges](Merge::run) a locked draft outside an upload, as far as its changes allow it.
pub(super) async fn with_present(draft: &Draft) -> Result<(), ClientError> {
    if draft.state().content.has_released() {
        return Ok(());
    }
    let path = draft.path().ok_or_else(|| draft.io().stale())?;
    let target = draft.service.cluster.find_target(&path).await?;
    let target = target.ok_or_else(|| draft.io().stale())?;
    Merge::new(draft, &target).run().await?;
    Ok(())
}

impl<'a> Merge<'a> {
    pub(super) const fn new(draft: &'a Draft, target: &'a Target) -> Self {
        Self { draft, target }
    }

    /// Fetches the store's present version, and puts the bytes written here behind it or over it.
    /// Returns `None` if they have no place, because the file was removed or is another one, their
    /// lock is lost, or they overlap the changes of others.
    pub(super) async fn run(self) -> Result<Option<CaughtUp>, ClientError> {
        let draft = self.draft;
        if draft.state().only_appends() && draft.is_changed() {
            return Box::pin(self.catch_up()).await.map(Some);
        }
        let stored = self.stat(draft.inode()).await?;
        let present = stored.as_ref().map(FileHandle::file_id);
        if !draft.is_same_file(present).await {
            return Ok(None);
        }
        let has_place = match &stored {
            _ if draft.below() == present => true,
            // Asked after the store, so that its version cannot be that of the lock's next holder.
            _ if draft.is_locked() => !draft.is_changed() || draft.state().others.holds_lock(),
            Some(stored) => Box::pin(self.fit_over(stored)).await?,
            None => false,
        };
        if !has_place {
            draft.strand();
            return Ok(None);
        }
        let is_blank = draft.is_changed() && draft.state().content.base() == 0;
        match stored {
            // Clients write different ranges at the same time, while stores only
            // take whole objects. So each lays its own ranges over the version of the others.
            Some(stored) => draft.state().rebase_onto(&Arc::new(stored)),
            // It owes nothing to the old file, as with a lock file that was opened during its removal.
            None if is_blank && draft.inode().is_none() => {
                draft.state().content.exchange_base(None)
            }
            None => return Ok(None),
        }
        if let Some(begun) = draft.io().first_line().await? {
            draft.io().note(begun).await;
        }
        Ok(Some(self.caught_up()))
    }

    /// Moves appends behind the store's version, if the cluster has told of other writers of the file.
    pub(super) async fn follow_other_writers(self) -> Result<CaughtUp, ClientError> {
        let Self { draft, target } = self;
        let since = draft.state().others.known_change();
        let has_changed = || draft.service.metadata.has_other_change(&target.path, since);
        if !draft.state().only_appends() || has_changed() != Some(true) {
            return Ok(CaughtUp::ToSend);
        }
        // A single writer does not pay for this test. After a failure the next upload repeats it.
        draft.service.cluster.test_conditions(target).await;
        self.catch_up().await
    }

    /// Opens the store's present version, in a volume that of `inode`.
    async fn stat(self, inode: Option<u64>) -> Result<Option<FileHandle>, ClientError> {
        let Self { draft, target } = self;
        let attr = target
            .stat(inode)
            .await?
            .map(|it| Arc::new(target.attr(it)));
        (attr.map(|attr| draft.service.reading.open_target(target, attr))).transpose()
    }

    fn caught_up(self) -> CaughtUp {
        match self.draft.is_changed() {
            true => CaughtUp::ToSend,
            false => CaughtUp::Stored,
        }
    }

    /// Reports whether the written ranges can be laid over `other` without undoing a change of it.
    /// Then they no longer include bytes that a mapping has only carried along.
    async fn fit_over(self, other: &FileHandle) -> Result<bool, ClientError> {
        let (old_bytes, is_mapped) = {
            let state = self.draft.state();
            (
                OldBytes::of_base(&state.content, &state.original),
                state.pages.has_unsent(),
            )
        };
        let comparing = overlap::carried_ranges(self.draft.io(), old_bytes, is_mapped, other);
        let Some(carried) = comparing.await? else {
            return Ok(false);
        };
        self.draft.state().content.unwrite(carried);
        Ok(true)
    }

    /// Moves the appended bytes to the end of the store's present version, or into a new file if there
    /// is none.
    #[compiled_once]
    async fn catch_up(self) -> Result<CaughtUp, ClientError> {
        let Self { draft, target } = self;
        if draft.state().content.has_released() {
            return Ok(CaughtUp::ToSend);
        }
        let (stored, conflict, compared) = loop {
            let stored = self.stat(None).await?;
            if stored.is_some() && stored.as_ref().map(FileHandle::file_id) == draft.below() {
                return Ok(CaughtUp::ToSend);
            }
            draft
                .is_same_file(stored.as_ref().map(FileHandle::file_id))
                .await;
            let examining = async {
                let conflict = self.compare_appends(stored.as_ref()).await?;
                let compared = self.compare_for_readers(stored.as_ref()).await?;
                Ok::<_, ClientError>((conflict, compared))
            };
            match examining.await {
                Ok((conflict, compared)) => break (stored, conflict, compared),
                Err(error) if error.kind() == ErrorKind::Stale => {
                    let now = target.stat(None).await?.and_then(|now| now.version);
                    if now.as_ref() == stored.as_ref().map(|it| &it.source().version) {
                        return Err(error);
                    }
                }
                Err(error) => return Err(error),
            }
        };
        let action = draft.state().others.place_appends(conflict);
        match action {
            AppendAction::MoveFrom(_) if stored.is_none() && draft.below().is_none() => {}
            AppendAction::MoveFrom(from) => {
                self.move_appends(from..draft.size(), stored, compared)
                    .await?;
            }
            AppendAction::Fail => {
                tracing::warn!(
                    path = target.path,
                    "appended bytes are not uploaded: another host has renamed or removed the file, and they \
                     could be stored twice"
                );
                return Err(draft.io().stale());
            }
        }
        Ok(self.caught_up())
    }

    /// Makes `base` the base version, and stages the bytes `unsent` behind it. `compared` is its
    /// comparison with the last one, if that has readers.
    #[compiled_once]
    async fn move_appends(
        self,
        unsent: Range<u64>,
        base: Option<FileHandle>,
        compared: Option<Comparison>,
    ) -> Result<(), ClientError> {
        let Self { draft, target } = self;
        if draft.service.cluster.peers.is_none() {
            warn_without_conditions(target);
        }
        let mut content = match &base {
            Some(base) => ContentMap::of_base(base.attr().size),
            None => ContentMap::new_file(),
        };
        content.write(content.base()..content.base() + (unsent.end - unsent.start));
        let start = compared
            .as_ref()
            .filter(|_| !unsent.is_empty())
            .map(|it| it.bytes.clone())
            .unwrap_or_default();
        content.copy_up(0..start.len() as u64);
        // After a crash from here on, no later mount may send the old staging file.
        draft.io().note(NoteLine::Changing).await;
        let staged = draft
            .io()
            .restage(start, unsent, base.as_ref(), &content)
            .await?;
        let old = {
            let mut state = draft.state();
            // The first reader may have come since the comparison.
            let is_other_file =
                compared.map_or_else(|| state.content.base() > 0, |it| it.is_other_file);
            let keeps_former = is_other_file && state.has_readers_of_base();
            let shown = keeps_former.then(|| state.attributes.stored().clone());
            let left = state.move_appends(content, staged, base);
            let old = left.file().map(Arc::clone);
            if let Some(shown) = shown {
                state.former = Some(Draft::nameless(&draft.service, target, left, &shown));
            }
            old
        };
        draft.regain_name();
        if let Some(draft) = draft.shared_ref().filter(|it| it.shows_former_file()) {
            draft.service.drafts.unlist(&target.path, &draft);
        }
        if let Some(file) = old {
            file.unlink();
        }
        Ok(())
    }

    /// Finds out how `stored` relates to the draft. Reads it, and asks the
    /// nodes, only if an answer was lost.
    async fn compare_appends(self, stored: Option<&FileHandle>) -> Result<Conflict, ClientError> {
        let Self { draft, target } = self;
        let appended = draft.state().content.beyond_base();
        let end = draft.state().others.compared_end();
        let mut conflict = Conflict {
            base_len: appended.start,
            stored_len: stored.map(|stored| stored.attr().size),
            equal_end: appended.start,
            was_unlinked: draft.is_unlinked(),
            was_rotated: false,
        };
        let base = draft.state().content.base_file().cloned();
        if let Some(base) = base.filter(|_| draft.state().others.has_unanswered()) {
            let renamed = base.renamed_to().await;
            conflict.was_rotated =
                renamed.is_some_and(|to| to.rsplit('/').next() != target.path.rsplit('/').next());
        }
        let Some(stored) = stored else {
            return Ok(conflict);
        };
        for step in steps(appended.start..end.min(stored.attr().size)) {
            let theirs = stored
                .read(step.start, (step.end - step.start) as u32)
                .await?;
            let ours = draft.io().read_range(step.clone()).await?;
            if ours != theirs {
                let equal = ours.iter().zip(&theirs).take_while(|(a, b)| a == b);
                conflict.equal_end += equal.count() as u64;
                break;
            }
            conflict.equal_end = step.end;
        }
        Ok(conflict)
    }

    /// Compares `stored` with the base version, if that has readers.
    async fn compare_for_readers(
        self,
        stored: Option<&FileHandle>,
    ) -> Result<Option<Comparison>, ClientError> {
        let appends = {
            let state = self.draft.state();
            if !state.has_readers_of_base() {
                return Ok(None);
            }
            AnnouncedAppends {
                path: &self.target.path,
                since: state.others.known_change(),
                own: state.append_note(),
            }
        };
        former::compare(self.draft.io(), stored, appends)
            .await
            .map(Some)
    }
}

/// Warns once if the store cannot keep the writers of `target`, who take no turns, from overwriting
/// each other.
fn warn_without_conditions(target: &Target) {
    static WARNED: Once = Once::new();
    if !target.ufs.abilities().if_version {
        WARNED.call_once(|| {
            tracing::warn!(
                path = target.path,
                "another host also writes this file, and its store has no conditional writes: \
                 appends that are uploaded at the same moment can be lost; use a cluster, or give each host its own file"
            );
        });
    }
}

#[cfg(test)]
mod tests;
