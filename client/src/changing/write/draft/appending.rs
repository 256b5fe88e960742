//! Files that several clients append to, without locks.
//!
//! A draft that has nothing but appends may replace only its base version. If the store has another
//! one, the appended bytes move to the end of that.

use std::ops::Range;
use std::sync::{Arc, Once};

use bytes::Bytes;
use millpond_proto::{ErrorKind, PathChange, Refusal};
use millpond_ufs::{AttributeChange, Attributes};
use serde::{Deserialize, Serialize};
use tokio::time::timeout;

use crate::changing::write::content::ContentMap;
use crate::changing::write::recovery::note::NoteLine;
use crate::changing::write::staging::StagedBytes;
use crate::changing::write::staging::buffer::Buffer;
use crate::changing::write::staging::staged::{IN_MEMORY, Staged, StagedFile};
use crate::cluster::target::Target;
use crate::coherence::reader::Reader;
use crate::error::ClientError;
use crate::metadata::append_note::AppendNote;
use crate::metadata::cache::PathState;
use crate::metadata::change_of;
use crate::reading::file::FileHandle;

use super::{Draft, DraftState, OnConflict, usize_of};

/// Bytes that are compared or moved at a time.
const STEP: u32 = 1 << 20;

/// Most uploads without an answer that are remembered.
const MAX_UNANSWERED: usize = 64;

/// The way in which a write has got its offset.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Placement {
    /// The program has chosen it.
    Fixed,
    /// It is the end of the file, wherever that is.
    End,
}

/// The state of a draft whose unsent changes are all appends.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(super) struct Appends {
    /// The sizes of the uploads that the store may have taken, in ascending order. It has taken at
    /// most one, since all had the same condition.
    unanswered: Vec<u64>,
}

impl Appends {
    /// Records that `size` bytes are about to be uploaded. Returns `false` if that was in doubt already.
    pub(super) fn begin_upload(&mut self, size: u64) -> bool {
        if self.unanswered.last() == Some(&size) {
            return false;
        }
        if self.unanswered.len() == MAX_UNANSWERED {
            // Requests arrive at the beginning of an outage, or at its end.
            self.unanswered.remove(MAX_UNANSWERED / 2);
        }
        self.unanswered.push(size);
        true
    }

    /// Records that the store has certainly not taken the last upload.
    pub(super) fn note_refusal(&mut self) {
        self.unanswered.pop();
    }
}

impl DraftState {
    /// Reports whether the unsent bytes belong at the end of whatever version the store has.
    pub(super) fn only_appends(&self) -> bool {
        self.appends.is_some()
            && self.on_conflict != OnConflict::Fail
            && !self.exclusive
            && !self.patches()
            && !self.life.is_private()
    }
}

impl Draft {
    /// Records the `placement` of a change that is about to be made. Fails for an offset in a former file.
    pub(super) fn note_placement(&self, placement: Placement) -> Result<(), ClientError> {
        let mut state = self.state();
        // Each assignment saves the state.
        match placement {
            Placement::Fixed if state.former.is_some() => {
                drop(state);
                return Err(self.stale());
            }
            Placement::Fixed if state.appends.is_some() => state.appends = None,
            Placement::End if !state.content.is_changed() => {
                state.appends = Some(Appends::default())
            }
            _ => {}
        }
        Ok(())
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

    /// Prepares the upload of appends, if the cluster has told of other writers of the file.
    pub(super) async fn follow_other_writers(&self, target: &Target) -> Result<(), ClientError> {
        let coherence = &self.service.metadata.coherence;
        let known = self.state().known_change;
        if !coherence.is_changed_by_others(&target.path)
            && !coherence.knows_change(known, |change| change.concerns(&target.path))
        {
            return Ok(());
        }
        // A single writer does not pay for this test. After a failure the next upload repeats it.
        let _ = target.ufs.find_conditions().await;
        self.wait_for_turn(&target.path).await;
        self.catch_up(target).await.map(drop)
    }

    /// Reports whether appends are sent without a condition: the store would need a request to check
    /// it, and nothing shows another writer.
    pub(super) fn spares_condition(&self, target: &Target) -> bool {
        if target.abilities.if_version
            || self.state().has_other_writers
            || self.service.cluster.writes_back(target.mount)
        {
            return false;
        }
        match self
            .service
            .metadata
            .cached(&target.path)
            .map(|it| it.known)
        {
            Some(PathState::Present(attr)) => attr.file_id == self.below(),
            Some(PathState::Absent) => self.below().is_none(),
            None => true,
        }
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

    /// Waits for the changes of `path` that other clients have begun. Otherwise the last winner, which
    /// has nothing to download, would always be faster than other appends, and than a rename.
    async fn wait_for_turn(&self, path: &str) {
        let coherence = &self.service.metadata.coherence;
        let appends = |reader: &Reader| -> Vec<AppendNote> {
            let parse = |change: &PathChange| AppendNote::parse(change, path);
            reader.others_pending().filter_map(parse).collect()
        };
        let earlier = appends(&coherence.reader());
        let turn = coherence.wait_for(|reader| {
            let now = appends(reader);
            match now.is_empty() {
                true => !reader.others_pending().any(|change| change.concerns(path)),
                false => !now.iter().any(|note| earlier.contains(note)),
            }
        });
        let _ = timeout(self.service.cluster.timeouts().pending(), turn).await;
    }

    /// Moves the appended bytes to the end of the store's present version, or into a new file if there
    /// is none. Returns `false` if that changes nothing. The caller must have locked the draft.
    pub(super) async fn catch_up(&self, target: &Target) -> Result<bool, ClientError> {
        if self.state().content.has_released() {
            return Ok(false);
        }
        let (base, (unsent, compared)) = loop {
            let base = match target.stat(None).await? {
                Some(metadata) => Some(self.open_stored(target, metadata)?.1),
                None => None,
            };
            if base.as_ref().map(FileHandle::file_id) == self.below() {
                return Ok(false);
            }
            let examining = async {
                let unsent = self.missing_in(base.as_ref()).await?;
                let compared = self
                    .compare_for_readers(&target.path, base.as_ref())
                    .await?;
                Ok::<_, ClientError>((unsent, compared))
            };
            match examining.await {
                Err(error) if error.kind() == ErrorKind::Stale => {
                    let now = target.stat(None).await?.and_then(|now| now.version);
                    if now.as_ref() == base.as_ref().map(|base| &base.source().version) {
                        return Err(error);
                    }
                }
                found => break (base, found?),
            }
        };
        warn_without_conditions(target);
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
            if state.is_shared() {
                state.on_conflict = OnConflict::Merge { has_merged: true };
            }
            state.appends = content.is_changed().then(Appends::default);
            state.base = base.map(Arc::new);
            state.content = content;
            state.truncations += 1;
            state.has_foreign_changes = true;
            state.upload.abort();
            state.has_other_writers = true;
            state.staged = staged;
            old
        };
        if let Some(draft) = self.shared_ref().filter(|it| it.shows_former_file()) {
            self.service.drafts.unlist(&target.path, &draft);
        }
        if let Some(file) = old {
            file.unlink();
        }
        Ok(true)
    }

    /// Returns the appended bytes that `stored` has not got from an upload whose answer was lost.
    async fn missing_in(&self, stored: Option<&FileHandle>) -> Result<Range<u64>, ClientError> {
        let mut missing = self.state().content.beyond_base();
        let appends = self.state().appends.clone().unwrap_or_default();
        let Some(stored) = stored else {
            return Ok(missing);
        };
        for size in appends.unanswered {
            for step in steps(missing.start..size) {
                let theirs = stored
                    .read(step.start, (step.end - step.start) as u32)
                    .await?;
                if theirs != self.read_range(step).await? {
                    return Ok(missing);
                }
            }
            missing.start = size.clamp(missing.start, missing.end);
        }
        Ok(missing)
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

/// Warns once if the store cannot keep the writers of `target` from overwriting each other.
fn warn_without_conditions(target: &Target) {
    static WARNED: Once = Once::new();
    if !target.ufs.abilities().if_version {
        WARNED.call_once(|| {
            tracing::warn!(
                path = target.path,
                "another host also writes this file, and its store has no conditional writes: \
                 appends that are uploaded at the same moment can be lost; give each host its own file"
            );
        });
    }
}

#[cfg(test)]
mod tests;
