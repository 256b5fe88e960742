//! Tells the [record of lost writes](crate::changing::write::recovery::lost) what becomes of a draft.

use std::path::Path;

use millpond_net::clock;
use millpond_proto::error::error_chain;

use crate::changing::write::recovery::lost::{LostFile, Place, Rewrite};
use crate::changing::write::upload::plan::Edit;
use crate::error::ClientError;
use crate::reading::saved_version::SavedOpenTime;

use super::identity::Unlinked;
use super::life::{Event, Flaw};
use super::{Draft, DraftState};

impl DraftState {
    /// Reports whether the file has no name any more, so that no program can miss its changes.
    fn is_gone(&self) -> bool {
        // Appends go on to the next file at the path.
        (self.is_removed_elsewhere() && self.others.appends().is_none())
            || (self.patches() && self.shown.nlink == Some(0))
    }

    /// Returns the entry for the changes; `None` if the file is gone.
    fn lost_file(&self, why: &str) -> Option<LostFile> {
        let path = self.path.as_deref().filter(|_| !self.is_gone())?;
        let has_moved = self.identity.unlinked() == Some(Unlinked::Stranded) && !self.is_overtaken;
        let named_at = self.identity.named_at().unwrap_or_else(clock::now);
        let note = self.staged.file().and_then(|file| file.note_name());
        Some(LostFile {
            path: path.to_owned(),
            place: match has_moved {
                true => Place::Elsewhere,
                false => Place::AtPath,
            },
            inode: self.shown.inode_id(),
            version: self.base.as_ref().map(|base| base.file_id()),
            size: self.content.size(),
            why: why.to_owned(),
            kept: String::new(),
            note: note.map(str::to_owned),
            named_at: SavedOpenTime::from_time(Some(named_at)),
        })
    }

    /// Returns the length of the longest earlier content of which the changes and `edit` leave nothing.
    fn covered_len(&self, edit: Option<&Edit>) -> Option<u64> {
        let is_made = self.exclusive || self.is_just_made;
        if is_made || self.others.is_emptied() || matches!(edit, Some(Edit::Resize(0))) {
            return Some(u64::MAX);
        }
        let size = self.content.size();
        let has_gap = self.content.written().gaps(&(0..size)).next().is_some();
        let appends = self.others.appends().is_some() && size > 0;
        (!has_gap && !appends).then_some(size)
    }
}

impl Draft {
    /// Records that the kernel has written a page of a mapping, and that this has failed. No call of
    /// the program fails by that, so the file must not be sent.
    pub fn note_refused_page(&self) {
        {
            let mut state = self.state();
            state.note(Event::Failed(Flaw::RefusedPage));
            state.lost = None;
        }
        self.note_lost(&Flaw::RefusedPage.to_string());
    }

    /// Records that the store lacks the changes. This comes before the draft loses its name, and
    /// before its program hears of the failure, because a new save may follow at once.
    pub(super) fn note_lost(&self, why: &str) {
        let number = *self.number.get_or_init(rand::random);
        // Under the lock, so that no rename or removal falls between the path and its entry.
        let mut state = self.state();
        let modified = state.modified;
        // An entry that a new save has ended must not come back for the same changes.
        if state.lost.replace(modified) != Some(modified)
            && let Some(file) = state.lost_file(why)
            && self.service.staging.lost.add(number, file)
        {
            let path = state.path.as_deref();
            tracing::warn!(path, why, "the store lacks what was written to a file");
        }
    }

    /// Does the same for changes that are in the file `copy`, or else in the staging directory or nowhere.
    pub(crate) fn note_not_stored(&self, why: &str, copy: Option<&Path>) {
        self.note_lost(why);
        if copy.is_some() {
            let mut state = self.state();
            state.rescued = Some(state.modified);
        }
        let staging = &self.service.staging;
        let notes = staging.notes().filter(|_| self.is_recoverable());
        if let Some((number, kept)) = self.number().zip(copy.or_else(|| Some(notes?.dir()))) {
            staging.lost.note_kept(number, kept);
        }
    }

    /// Records whether the other names of a local file have the content that was uploaded.
    pub(super) fn note_links(&self, are_current: bool) {
        let lost = &self.service.staging.lost;
        // These names have an entry of their own, which no later upload of the draft ends.
        let number = !*self.number.get_or_init(rand::random);
        let file = self
            .state()
            .lost_file("its other names keep the old content");
        match file.filter(|_| !are_current) {
            Some(file) => {
                let place = Place::Elsewhere;
                lost.add(number, LostFile { place, ..file });
            }
            None => lost.end(number),
        }
    }

    /// Returns the effect on lost files that an upload of the changes and of `edit` will have.
    pub(super) fn plan_rewrite(&self, edit: Option<&Edit>) -> Option<Rewrite> {
        if self.service.staging.lost.is_empty() {
            return None;
        }
        let state = self.state();
        Some(Rewrite {
            path: state.path.as_deref()?.to_owned(),
            inode: state.shown.inode_id(),
            covered: state.covered_len(edit)?,
        })
    }

    /// Records the outcome of an upload, for which `rewrite` was [planned](Self::plan_rewrite).
    pub(super) async fn note_sent(&self, sent: &Result<(), ClientError>, rewrite: Option<Rewrite>) {
        if let Err(error) = sent
            && self.is_changed()
        {
            return self.note_lost(&error_chain(error));
        }
        let service = &self.service;
        if let Some(number) = self.number() {
            service.staging.lost.end(number);
        }
        // The changes of a file that another host has removed are dropped without an error.
        let is_in_place = sent.is_ok() && !self.is_removed() && !self.is_unlinked();
        if let Some(rewrite) = rewrite.filter(|_| is_in_place)
            && let Ok(Some(target)) = Box::pin(service.cluster.find_target(&rewrite.path)).await
        {
            service.trace_lost(&target).await;
            service.staging.lost.note_rewrite(&rewrite);
        }
    }
}
