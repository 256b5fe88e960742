//! The calls that change the content of a draft. Those that have to wait go to an [`Editor`].

use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use millpond_proto::{ErrorKind, Refusal, compiled_once};
use tokio::sync::MutexGuard;

use crate::changing::write::content_map::ContentMap;
use crate::changing::write::staging::staged::{IN_MEMORY, NotePhase, Staged, StagedFile};
use crate::error::ClientError;

use super::content::range;
use super::editor::Editor;
use super::other_writers::Placement;
use super::{Draft, early_parts};

/// Longest file in bytes.
// Offsets are signed in the system's calls.
const LONGEST: u64 = i64::MAX as u64;

/// Number of unwritten bytes that is always allowed, however small the staging directory is.
const LEAST_HOLES: u64 = 1 << 30;

/// A former file may fill one part in so many of the staging directory.
const STAGING_SHARE: u64 = 8;

impl Draft {
    /// Writes `data` at `offset`.
    ///
    /// # Errors
    /// Refused: `TooLarge`; `NoSpace` if the staging directory is full. `Stale` if the rest of the file would have to
    /// be read from the store first, and was replaced there; errors of reading from the store and of the staging
    /// directory. Nothing is written then. A [replacement](Self::is_replacement) or a private file is not sent
    /// any more, unless it is emptied.
    pub async fn write(&self, offset: u64, data: Bytes) -> Result<(), ClientError> {
        let editor = Editor::lock(self).await;
        editor.write(offset, data, Placement::Fixed).await.map(drop)
    }

    /// Writes `data` at the end of the file, and returns its offset. If a file was only appended to,
    /// a flush moves these bytes behind those that other clients have stored meanwhile.
    ///
    /// # Errors
    /// The errors of [`write`](Self::write).
    pub async fn append(&self, data: Bytes) -> Result<u64, ClientError> {
        let editor = Editor::lock(self).await;
        let offset = editor
            .write(self.size(), data.clone(), Placement::End)
            .await?;
        Ok(match self.former() {
            Some(former) => self.append_to_former(former, data).await,
            None => offset,
        })
    }

    /// Repeats an [append](Self::append) that an earlier process may have made in whole or in
    /// part. Its caller takes `offset` for the end of the file.
    ///
    /// # Errors
    /// The errors of [`write`](Self::write).
    pub async fn append_again(&self, offset: u64, data: Bytes) -> Result<u64, ClientError> {
        let size = self.size();
        // With bytes of other clients in between, the offset tells nothing.
        let grown = size.checked_sub(offset).unwrap_or(size);
        let end = size - grown.min(data.len() as u64)..size;
        let done = match self.io().read_range(end).await {
            Ok(end) if data.starts_with(&end) => end.len(),
            Err(error) if error.kind() != ErrorKind::Stale => return Err(error),
            _ => 0,
        };
        let rest_at = self.append(data.slice(done..)).await?;
        Ok(rest_at.saturating_sub(done as u64))
    }

    /// Appends `data` to `former`, the draft's former file, and returns its offset there. Without
    /// room for it, all reads of that file fail from now on.
    #[compiled_once]
    async fn append_to_former(&self, former: Arc<Self>, data: Bytes) -> u64 {
        let offset = former.size();
        let end = offset + data.len() as u64;
        let room = self.service.cluster.config.staging_size / STAGING_SHARE;
        let fits = {
            let state = former.state();
            state.content.base_file().is_some() && end - state.content.base() <= room
        };
        if !fits || former.append(data).await.is_err() {
            let gone = ContentMap::of_base(end);
            former.state().content.replace(gone, Staged::new(), None);
        }
        // The assignment saves the new size.
        self.state().former = Some(former);
        offset
    }

    /// Records that a program has mapped the file for writing. If the base version is gone, reads
    /// then follow what other clients write in place.
    pub fn note_mapping(&self) {
        self.state().pages.on_mapped();
    }

    /// Writes what a program has changed in the mapped `pages` at `offset`.
    ///
    /// # Errors
    /// `Stale` if that cannot be told from the changes of another client; the errors of
    /// [`write`](Self::write).
    pub async fn write_pages(&self, offset: u64, pages: Bytes) -> Result<(), ClientError> {
        Editor::lock(self).await.write_pages(offset, pages).await
    }

    /// Cuts the file to `size`, or extends it with zeros. For a [log](crate::Writer::make_log) in a
    /// volume that is committed when this returns, as are [`extend`](Self::extend) and
    /// [`punch`](Self::punch): a later flush would undo what other hosts have written meanwhile.
    ///
    /// # Errors
    /// The errors of [`write`](Self::write).
    #[compiled_once]
    pub async fn truncate(&self, size: u64) -> Result<(), ClientError> {
        Editor::lock(self).await.truncate(size).await
    }

    /// Extends the file with zeros to at least `end` bytes.
    ///
    /// # Errors
    /// The errors of [`write`](Self::write).
    #[compiled_once]
    pub async fn extend(&self, end: u64) -> Result<(), ClientError> {
        Editor::lock(self).await.extend(end).await
    }

    /// Fills `range` with zeros, cut at the end of the file.
    ///
    /// # Errors
    /// The errors of [`write`](Self::write).
    #[compiled_once]
    pub async fn punch(&self, range: Range<u64>) -> Result<(), ClientError> {
        Editor::lock(self).await.punch(range).await
    }

    /// Checks that the store has room for `range`. With `extends` the file is extended to its end.
    ///
    /// # Errors
    /// Refused as `NoSpace` if the store has no room for it, and the errors of [`truncate`](Self::truncate).
    #[compiled_once]
    pub async fn allocate(&self, range: Range<u64>, extends: bool) -> Result<(), ClientError> {
        Editor::lock(self).await.allocate(range, extends).await
    }

    /// Writes `data` at `offset` if that takes nothing but memory; `None` otherwise. Never waits.
    pub fn try_write(&self, offset: u64, data: &[u8]) -> Option<()> {
        self.try_in_memory(offset, data, Placement::Fixed)
    }

    /// Appends `data` if the file ends at `offset`, and that takes nothing but memory. Never waits.
    pub fn try_append(&self, offset: u64, data: &[u8]) -> Option<()> {
        self.try_in_memory(offset, data, Placement::End)
    }

    /// Writes `data` at `offset` if the file is new and in the staging directory, and nothing but that disk has to be
    /// waited for; `None` otherwise. Blocks the thread for as long as the disk needs.
    pub fn try_write_to_disk(&self, offset: u64, data: &[u8]) -> Option<()> {
        self.try_on_disk(offset, data, Placement::Fixed)
    }

    /// Appends `data` if the file ends at `offset`, on the terms of
    /// [`try_write_to_disk`](Self::try_write_to_disk).
    pub fn try_append_to_disk(&self, offset: u64, data: &[u8]) -> Option<()> {
        self.try_on_disk(offset, data, Placement::End)
    }

    /// Locks the draft for a write at `offset`, if that can begin at once.
    fn try_begin_write(&self, offset: u64, placement: Placement) -> Option<MutexGuard<'_, ()>> {
        let lock = self.change_lock.try_lock().ok()?;
        self.check_changeable().ok()?;
        if placement == Placement::Fixed && self.has_unsent_appends() {
            // Only `write` lets them stay appends if it fails.
            return None;
        }
        self.note_placement(placement).ok()?;
        let is_at_end = || self.size() == offset && !self.shows_former_file();
        (placement == Placement::Fixed || is_at_end()).then_some(lock)
    }

    fn try_in_memory(&self, offset: u64, data: &[u8], placement: Placement) -> Option<()> {
        let _lock = self.try_begin_write(offset, placement)?;
        let range = range(offset, data.len() as u64);
        let must_wait = {
            let state = self.state();
            state.content.file().is_some()
                || state.needs_copy_up(&range, u64::MAX)
                || state.lacks_original(&range)
        };
        if range.end > IN_MEMORY || must_wait {
            return None;
        }
        self.write_in_memory(&range, data).then_some(())
    }

    fn try_on_disk(&self, offset: u64, data: &[u8], placement: Placement) -> Option<()> {
        let _lock = self.try_begin_write(offset, placement)?;
        // Holes and refused sizes are left to `write`, which logs the reason.
        if data.is_empty() || self.size() < offset {
            return None;
        }
        let end = offset.checked_add(data.len() as u64);
        let range = offset..self.checked_end("write", offset, end).ok()?;
        let (file, cut) = {
            let mut state = self.state();
            let file = Arc::clone(state.content.file()?);
            // Otherwise the note would need a line before the write, or after it.
            let is_noted = matches!(file.phase(), NotePhase::Changing | NotePhase::Gone);
            let base = state.content.base();
            let is_new = base == 0 || (state.patches() && base <= offset);
            let is_free = is_noted && is_new && state.free_parts(&range) == Some(true);
            if !is_free || !file.held.set(state.content.staged_len_with(&range)) {
                return None;
            }
            (file, state.layout_for_append(offset))
        };
        // After a failure, `write` tries again, and removes what was written in part if that fails too.
        match cut {
            Some(cut) => file.append(&cut, offset, data).ok()?,
            None => file.write(offset, data).ok()?,
        }
        self.finish_file_write(range);
        Some(())
    }

    /// Records the `placement` of a change that is about to be made. Fails for an offset in a former file.
    pub(super) fn note_placement(&self, placement: Placement) -> Result<(), ClientError> {
        let mut state = self.state();
        if placement == Placement::Fixed && state.former.is_some() {
            drop(state);
            return Err(self.io().stale());
        }
        let is_first = !state.content.is_changed();
        // Each assignment saves the state.
        if state.others.is_changed_by(placement, is_first) {
            state.others.on_write(placement, is_first);
        }
        Ok(())
    }

    /// Checks that the file may extend to `end`, and returns `end`. Bytes between the present end and `written` will be
    /// a hole.
    ///
    /// # Errors
    /// Refused as `TooLarge`.
    pub(super) fn checked_end(
        &self,
        action: &'static str,
        written: u64,
        end: Option<u64>,
    ) -> Result<u64, ClientError> {
        // A store without holes is sent zeros for unwritten bytes, and callers should not wait for that without limit.
        let (longest, holes) = {
            let state = self.state();
            let content = &state.content;
            let holes =
                match state.upload.keeps_holes() || state.patches() || written <= content.size() {
                    true => 0,
                    false => content.holes_up_to(written),
                };
            (state.upload.abilities().parts.object.min(LONGEST), holes)
        };
        let Some(end) = end.filter(|end| *end <= longest) else {
            return Err(self.io().refusal_error(action, Refusal::TooLarge));
        };
        let most = self.service.staging.limit().max(LEAST_HOLES);
        if holes > most {
            tracing::warn!(
                path = self.path(),
                holes,
                most,
                "this store keeps no holes, so unwritten bytes are sent as zeros; they may not exceed --staging-size"
            );
            return Err(self.io().refusal_error(action, Refusal::TooLarge));
        }
        Ok(end)
    }

    /// Writes `data` to `range` in memory. Returns `false` if the draft is in a file, or there is no room.
    pub(super) fn write_in_memory(&self, range: &Range<u64>, data: &[u8]) -> bool {
        let mut state = self.state();
        let staging = &self.service.staging;
        if state.is_too_scattered_to_save()
            || !state.content.write_in_memory(staging, range, data, false)
        {
            return false;
        }
        state.pages.on_current(range.clone());
        state.touch();
        true
    }

    /// Records that `range` was written to the staging file, and sends the parts that are complete.
    pub(super) fn finish_file_write(&self, range: Range<u64>) {
        {
            let mut state = self.state();
            state.pages.on_current(range.clone());
            state.content.on_staged(range, false);
            state.touch();
        }
        early_parts::send(self);
    }

    /// Returns the staging file. Creates it if the bytes are in memory.
    #[compiled_once]
    pub(super) async fn staged_file(&self) -> Result<Arc<StagedFile>, ClientError> {
        let (bytes, writes_back) = {
            let mut state = self.state();
            if let Some(file) = state.content.file() {
                return Ok(Arc::clone(file));
            }
            let bytes = state.content.read_memory(&(0..u64::MAX));
            (bytes.unwrap_or_default(), state.writes_back())
        };
        let draft = self.shared_ref();
        let on_created = move |file: &StagedFile| {
            if let Some(draft) = draft {
                draft.state().save_note_name(file);
            }
        };
        // In a volume, the write that follows makes room.
        let file = self.io().make_file(bytes, writes_back, on_created).await?;
        // No other caller changes the staged bytes, since this one has locked the draft.
        let has_name = {
            let mut state = self.state();
            state.content.on_file_made(Arc::clone(&file));
            state.identity.path().is_some()
        };
        if !has_name {
            self.io().disown_staging_file();
        }
        Ok(file)
    }
}
