//! Files that several clients append to, without locks.
//!
//! A draft that has nothing but appends may replace only its base version. If the store has another
//! one, [`OtherWriters`](super::other_writers::OtherWriters) decides where they go, and this moves them.

use std::ops::Range;
use std::sync::{Arc, Once};

use bytes::Bytes;
use millpond_proto::{ErrorKind, Refusal};
use millpond_ufs::{AttributeChange, Attributes};

use crate::changing::write::content::ContentMap;
use crate::changing::write::recovery::note::NoteLine;
use crate::changing::write::staging::StagedBytes;
use crate::changing::write::staging::buffer::Buffer;
use crate::changing::write::staging::staged::{IN_MEMORY, Staged, StagedFile};
use crate::cluster::target::Target;
use crate::error::ClientError;
use crate::metadata::change_of;
use crate::reading::file::FileHandle;

use super::former::Comparison;
use super::other_writers::{AppendAction, Appends, Conflict, Placement};
use super::{Draft, DraftState, usize_of};

/// Bytes that are compared or moved at a time.
const STEP: u32 = 1 << 20;

/// The outcome of looking at the store's present version before an upload.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum CaughtUp {
    /// The draft has changes that the store lacks.
    ToSend,
    /// The store has all that the draft has.
    Stored,
}

/// The unsent appends of a draft, as they were before a change at a fixed offset began.
pub(super) struct EarlierAppends {
    appends: Appends,
    base: Option<Arc<FileHandle>>,
    truncations: u64,
}

impl DraftState {
    /// Reports whether the unsent bytes belong at the end of whatever version the store has.
    pub(super) fn only_appends(&self) -> bool {
        self.others.only_appends() && !self.exclusive && !self.patches() && !self.life.is_private()
    }
}

impl Draft {
    /// Records the `placement` of a change that is about to be made. Fails for an offset in a former file.
    pub(super) fn note_placement(&self, placement: Placement) -> Result<(), ClientError> {
        let mut state = self.state();
        if placement == Placement::Fixed && state.former.is_some() {
            drop(state);
            return Err(self.stale());
        }
        let is_first = !state.content.is_changed();
        // Each assignment saves the state.
        if state.others.is_changed_by(placement, is_first) {
            state.others.on_write(placement, is_first);
        }
        Ok(())
    }

    /// Returns what [`keep_appends`](Self::keep_appends) needs, if a change with `placement` would end the appends.
    pub(super) fn appends_before(&self, placement: Placement) -> Option<EarlierAppends> {
        let state = self.state();
        let appends = state.others.appends();
        Some(EarlierAppends {
            appends: appends.filter(|_| placement == Placement::Fixed)?.clone(),
            base: state.base.clone(),
            truncations: state.truncations,
        })
    }

    /// Takes back the placement of a change that has failed without an effect. Otherwise the
    /// `earlier` appends would replace the file, and with it what other hosts have appended.
    pub(super) fn keep_appends(&self, earlier: Option<EarlierAppends>) {
        let Some(earlier) = earlier else { return };
        let mut state = self.state();
        let address = |base: &Option<Arc<FileHandle>>| base.as_ref().map(Arc::as_ptr);
        if state.truncations == earlier.truncations
            && address(&state.base) == address(&earlier.base)
        {
            state.others.on_failed_write(earlier.appends);
        }
    }

    /// Reports whether the draft has changes, and they belong at the end of whatever its path has.
    pub(crate) fn has_moving_appends(&self) -> bool {
        let state = self.state();
        state.only_appends() && state.content.is_changed()
    }

    /// Reports whether the draft has bytes that the store lacks, and all were appended.
    #[doc(hidden)]
    pub fn has_unsent_appends(&self) -> bool {
        let state = self.state();
        state.others.appends().is_some() && state.content.has_written()
    }

    /// Does the same as [`append`](Self::append) for a call that an earlier process may have made in
    /// whole or in part. Its caller takes `offset` for the end of the file.
    ///
    /// # Errors
    /// The errors of [`write`](Self::write).
    #[doc(hidden)]
    pub async fn append_again(&self, offset: u64, data: Bytes) -> Result<u64, ClientError> {
        let size = self.size();
        // With bytes of other clients in between, the offset tells nothing.
        let grown = size.checked_sub(offset).unwrap_or(size);
        let end = size - grown.min(data.len() as u64)..size;
        let done = match self.read_range(end).await {
            Ok(end) if data.starts_with(&end) => end.len(),
            Err(error) if error.kind() != ErrorKind::Stale => return Err(error),
            _ => 0,
        };
        let rest_at = self.append(data.slice(done..)).await?;
        Ok(rest_at.saturating_sub(done as u64))
    }

    /// Ties the unsent appends to their offsets, because the lock under which they were made has
    /// ended without them. Its next holder may write the same bytes.
    pub fn fix_appends(&self) {
        self.state().others.on_write(Placement::Fixed, false);
    }

    /// Moves appends behind the store's version, if the cluster has told of other writers of the file.
    pub(super) async fn follow_other_writers(
        &self,
        target: &Target,
    ) -> Result<CaughtUp, ClientError> {
        let since = self.state().known_change;
        let has_changed = || self.service.metadata.has_other_change(&target.path, since);
        if !self.state().only_appends() || has_changed() != Some(true) {
            return Ok(CaughtUp::ToSend);
        }
        // A single writer does not pay for this test. After a failure the next upload repeats it.
        self.service.cluster.test_conditions(target).await;
        self.catch_up(target).await
    }

    /// Makes the directories above `target` again, as an upload to an object store does.
    pub(super) async fn restore_parents(&self, target: &Target) -> Result<(), ClientError> {
        for (end, _) in target.below.match_indices('/') {
            let dir = &target.below[..end];
            match target.ufs.create_dir(dir, &Attributes::default()).await {
                Err(error) if error.refusal() == Some(Refusal::Exists) => continue,
                made => made?,
            }
            self.service
                .metadata
                .announce(&[change_of(&target.path_of(dir))])
                .await;
        }
        Ok(())
    }

    /// Moves the appended bytes to the end of the store's present version, or into a new file if there
    /// is none. The caller must have locked the draft.
    pub(super) async fn catch_up(&self, target: &Target) -> Result<CaughtUp, ClientError> {
        if self.state().content.has_released() {
            return Ok(CaughtUp::ToSend);
        }
        let (stored, conflict, compared) = loop {
            let stored = match target.stat(None).await? {
                Some(metadata) => Some(self.open_stored(target, metadata)?.1),
                None => None,
            };
            if stored.is_some() && stored.as_ref().map(FileHandle::file_id) == self.below() {
                return Ok(CaughtUp::ToSend);
            }
            self.is_same_file(stored.as_ref().map(FileHandle::file_id))
                .await;
            let examining = async {
                let conflict = self.compare_appends(&target.path, stored.as_ref()).await?;
                let compared = self
                    .compare_for_readers(&target.path, stored.as_ref())
                    .await?;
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
        let action = self.state().others.place_appends(conflict);
        match action {
            AppendAction::MoveFrom(_) if stored.is_none() && self.below().is_none() => {}
            AppendAction::MoveFrom(from) => {
                self.move_appends(target, from..self.size(), stored, compared)
                    .await?;
            }
            AppendAction::Fail => {
                tracing::warn!(
                    path = target.path,
                    "appended bytes are not uploaded: another host has renamed or removed the file, and they \
                     could be stored twice"
                );
                return Err(self.stale());
            }
        }
        Ok(match self.is_changed() {
            true => CaughtUp::ToSend,
            false => CaughtUp::Stored,
        })
    }

    /// Makes `base` the base version, and stages the bytes `unsent` behind it. `compared` is its
    /// comparison with the last one, if that has readers.
    async fn move_appends(
        &self,
        target: &Target,
        unsent: Range<u64>,
        base: Option<FileHandle>,
        compared: Option<Comparison>,
    ) -> Result<(), ClientError> {
        if self.service.cluster.peers.is_none() {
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
        self.note(NoteLine::Changing).await;
        let staged = self.restage(start, unsent, base.as_ref(), &content).await?;
        let old = {
            let mut state = self.state();
            let old = state.staged.file().map(Arc::clone);
            // The first reader may have come since the comparison.
            let is_other_file =
                compared.map_or_else(|| state.content.base() > 0, |it| it.is_other_file);
            if is_other_file && state.has_readers_of_base() {
                state.split_off_former(&self.service, target);
            }
            if let Some(base) = &base {
                state.shown = base.attr().clone();
                state.attributes = Attributes::default();
            } else if state.abilities.attributes {
                state.attributes = Attributes {
                    mode: state.shown.mode,
                    uid: state.shown.uid,
                    gid: state.shown.gid,
                    ..Attributes::default()
                };
            }
            if !content.is_changed() {
                state.change = AttributeChange::default();
            }
            state.others.on_moved(content.is_changed());
            state.stamp = rand::random();
            state.base = base.map(Arc::new);
            state.content = content;
            state.truncations += 1;
            state.upload.abort();
            state.staged = staged;
            old
        };
        self.regain_name();
        if let Some(draft) = self.shared_ref().filter(|it| it.shows_former_file()) {
            self.service.drafts.unlist(&target.path, &draft);
        }
        if let Some(file) = old {
            file.unlink();
        }
        Ok(())
    }

    /// Finds out how `stored`, the version at `path`, relates to the draft. Reads it, and asks the
    /// nodes, only if an answer was lost.
    async fn compare_appends(
        &self,
        path: &str,
        stored: Option<&FileHandle>,
    ) -> Result<Conflict, ClientError> {
        let appended = self.state().content.beyond_base();
        let end = self.state().others.compared_end();
        let mut conflict = Conflict {
            base_len: appended.start,
            stored_len: stored.map(|stored| stored.attr().size),
            equal_end: appended.start,
            was_unlinked: self.is_unlinked(),
            was_rotated: false,
        };
        let base = self.state().base.clone();
        if let Some(base) = base.filter(|_| self.state().others.has_unanswered()) {
            let renamed = base.renamed_to().await;
            conflict.was_rotated =
                renamed.is_some_and(|to| to.rsplit('/').next() != path.rsplit('/').next());
        }
        let Some(stored) = stored else {
            return Ok(conflict);
        };
        for step in steps(appended.start..end.min(stored.attr().size)) {
            let theirs = stored
                .read(step.start, (step.end - step.start) as u32)
                .await?;
            let ours = self.read_range(step.clone()).await?;
            if ours != theirs {
                let equal = ours.iter().zip(&theirs).take_while(|(a, b)| a == b);
                conflict.equal_end += equal.count() as u64;
                break;
            }
            conflict.equal_end = step.end;
        }
        Ok(conflict)
    }

    /// Stages a copy of the bytes `unsent` at the place that `content` has for them behind `base`,
    /// and the bytes `start` of that. They replace others, so they may exceed the budget.
    async fn restage(
        &self,
        start: Bytes,
        unsent: Range<u64>,
        base: Option<&FileHandle>,
        content: &ContentMap,
    ) -> Result<Staged, ClientError> {
        if unsent.is_empty() {
            return Ok(Staged::new());
        }
        let staging = Arc::clone(&self.service.staging);
        if content.size() <= IN_MEMORY {
            let mut bytes = Buffer::default();
            bytes.write(0, &start);
            bytes.write(usize_of(content.base()), &self.read_range(unsent).await?);
            let held = StagedBytes::in_memory(&staging);
            held.set_beyond_budget(content.size());
            return Ok(Staged::Memory {
                bytes,
                held: Some(held),
            });
        }
        let creating = self.blocking("make a file in", move || StagedFile::for_copy(&staging));
        let file = Arc::new(creating.await?);
        file.held.set_beyond_budget(content.staged_len());
        let write = |offset: u64, data: Bytes| {
            let file = Arc::clone(&file);
            self.blocking("write", move || {
                file.held
                    .staging()
                    .with_disk_room(|| file.write(offset, &data))
            })
        };
        if !start.is_empty() {
            write(0, start).await?;
        }
        for step in steps(unsent.clone()) {
            let offset = content.base() + (step.start - unsent.start);
            write(offset, self.read_range(step).await?).await?;
        }
        let mut line = self.first_line().await?;
        if let Some(NoteLine::Begun(begun)) = &mut line {
            begun.below = base.map(|base| base.source().version.clone());
            begun.content = content.clone();
        }
        let noting = move || file.append_to_note(line).map(|()| Staged::File(file));
        self.blocking("write the note of", noting).await
    }
}

/// Divides `range` into parts of at most [`STEP`] bytes.
pub(super) fn steps(range: Range<u64>) -> impl Iterator<Item = Range<u64>> {
    let end = range.end;
    range
        .step_by(STEP as usize)
        .map(move |at| at..end.min(at + u64::from(STEP)))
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
