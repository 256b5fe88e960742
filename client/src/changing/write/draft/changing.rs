//! Changes the content of a draft.

use std::io;
use std::ops::Range;
use std::sync::Arc;
use std::time::SystemTime;

use bytes::Bytes;
use futures::future::BoxFuture;
use millpond_proto::{ErrorKind, Refusal};

use crate::changing::ChangeService;
use crate::changing::write::content::ByteSource;
use crate::changing::write::recovery::note::NoteLine;
use crate::changing::write::staging::StagedBytes;
use crate::changing::write::staging::staged::{IN_MEMORY, Staged, StagedFile};
use crate::changing::write::upload::plan::Edit;
use crate::error::ClientError;

use super::life::Event;
use super::other_writers::Placement;
use super::{Draft, DraftState, usize_of};

impl Draft {
    /// Most bytes of a base version that is staged completely when it is first changed.
    // So the flushed file is complete, even if the store loses the base version meanwhile.
    #[doc(hidden)]
    pub const COPIED_UP: u64 = 8 << 20;

    /// Writes `data` at `offset`.
    ///
    /// # Errors
    /// Refused: `TooLarge`; `NoSpace` if the staging directory is full. `Stale` if the rest of the file would have to
    /// be read from the store first, and was replaced there; errors of reading from the store and of the staging
    /// directory. Nothing is written then. A [replacement](Self::is_replacement) or a private file is not sent
    /// any more, unless it is emptied.
    pub async fn write(&self, offset: u64, data: Bytes) -> Result<(), ClientError> {
        let _lock = self.lock().await;
        self.write_locked(offset, data, Placement::Fixed)
            .await
            .map(drop)
    }

    /// Writes `data` at the end of the file, and returns its offset. If a file was only appended to,
    /// a flush moves these bytes behind those that other clients have stored meanwhile.
    ///
    /// # Errors
    /// The errors of [`write`](Self::write).
    pub async fn append(&self, data: Bytes) -> Result<u64, ClientError> {
        let _lock = self.lock().await;
        let offset = self.state.lock().content.size();
        let offset = self
            .write_locked(offset, data.clone(), Placement::End)
            .await?;
        Ok(match self.former() {
            Some(former) => self.append_to_former(former, data).await,
            None => offset,
        })
    }

    /// Writes `data` at `offset`, for a caller that has locked the draft. Returns where it has landed.
    pub(super) async fn write_locked(
        &self,
        mut offset: u64,
        data: Bytes,
        placement: Placement,
    ) -> Result<u64, ClientError> {
        loop {
            let appends = self.appends_before(placement);
            match self.try_write_locked(offset, data.clone(), placement).await {
                Ok(true) => return Ok(offset),
                Ok(false) if placement == Placement::End => offset = self.size(),
                Ok(false) => {}
                Err(error) => {
                    self.keep_appends(appends);
                    self.note_failed_write();
                    return Err(error);
                }
            }
        }
    }

    /// Makes one attempt of [`write_locked`](Self::write_locked). Returns `false`, and writes nothing,
    /// if the draft has got another staging file while room was made.
    async fn try_write_locked(
        &self,
        offset: u64,
        data: Bytes,
        placement: Placement,
    ) -> Result<bool, ClientError> {
        self.check_changeable()?;
        // A write waits for a flush of its own file. Programs that call `fsync` do the same, and the store gets the
        // file as it was between two writes.
        let end = offset.checked_add(data.len() as u64);
        let range = offset..self.checked_end("write", offset, end)?;
        if range.is_empty() {
            return Ok(true);
        }
        self.note_placement(placement)?;
        self.copy_up(&range, u64::MAX).await?;
        if self.write_in_memory(&range, &data) {
            return Ok(true);
        }
        self.prepare_change(&range).await?;
        let file = self.staged_file().await?;
        let is_written = self.write_to_file(&file, &range, data, false).await?;
        if is_written {
            // A log may have been sent to make room.
            self.note_placement(placement)?;
            self.finish_file_write(range);
        }
        Ok(is_written)
    }

    /// Reports whether `file` is still the staging file.
    pub(super) fn stages_in(&self, file: &StagedFile) -> bool {
        let state = self.state();
        state
            .staged
            .file()
            .is_some_and(|own| std::ptr::eq(Arc::as_ptr(own), file))
    }

    /// Records that `range` was written to the staging file, and sends the parts that are complete.
    pub(super) fn finish_file_write(&self, range: Range<u64>) {
        {
            let mut state = self.state.lock();
            state.pages.on_current(range.clone());
            state.content.write(range);
            state.touch();
        }
        self.send_early();
    }

    /// Writes `data` to `range` in memory. Returns `false` if the draft is in a file, or there is no room.
    pub(super) fn write_in_memory(&self, range: &Range<u64>, data: &[u8]) -> bool {
        let mut state = self.state.lock();
        if state.is_too_scattered_to_save() || !state.stage_in_memory(&self.service, range, data) {
            return false;
        }
        state.pages.on_current(range.clone());
        state.content.write(range.clone());
        state.touch();
        true
    }

    /// Writes `data` to `range` of the staging file, and makes room for it if necessary. `copied` says that the bytes
    /// come from the base version. Returns `false` if making room has replaced `file`.
    async fn write_to_file(
        &self,
        file: &Arc<StagedFile>,
        range: &Range<u64>,
        data: Bytes,
        copied: bool,
    ) -> Result<bool, ClientError> {
        loop {
            self.reserve_room(file, range, copied).await?;
            if !self.stages_in(file) {
                return Ok(false);
            }
            let (offset, line) = (range.start, self.staged_line(range, copied));
            let (cut, mut data) = (self.state.lock().layout_for_append(offset), data.clone());
            // Bytes beyond the base version count without a line. If they came first, a crash could keep the end of
            // this write and lose its beginning.
            let base = self.state.lock().content.base();
            let rest = (line.is_some() && range.end > base)
                .then(|| data.split_off(usize_of(base - offset)));
            let write = move |file: &StagedFile| match cut {
                Some(cut) => file.append(&cut, offset, &data),
                None => file.write(offset, &data),
            };
            let mut written = self.change_file("write", file, line, write).await;
            if let (Ok(()), Some(rest)) = (&written, rest) {
                let write = move |file: &StagedFile| file.write(base, &rest);
                written = self.change_file("write", file, None, write).await;
            }
            let Err(error) = written else {
                return Ok(true);
            };
            self.clear_rest(file, range).await;
            let fitted = file.held.bytes();
            if error.refusal() != Some(Refusal::NoSpace) || !self.drop_stored_bytes(copied).await? {
                return Err(error);
            }
            // The caches have nothing left to give, so later writes do not wait for them.
            file.held.set_ceiling(Some(fitted / 4 * 3));
        }
    }

    /// Clears the bytes that a failed write to `range` may have left beyond the base version.
    async fn clear_rest(&self, file: &Arc<StagedFile>, range: &Range<u64>) {
        // After a crash, the next client takes all bytes beyond the base version for written ones. So a write that
        // failed must leave none there. Bytes within the base version stay: the note may have a line for them, and
        // the next client would then send zeros.
        let (rest, size) = {
            let content = &self.state.lock().content;
            file.held.set(content.staged_len());
            let beyond = content.base().clamp(range.start, range.end)..range.end;
            (content.not_staged(&beyond), content.size())
        };
        let file = Arc::clone(file);
        let clearing = self.blocking("clear", move || {
            for range in rest {
                file.clear(range)?;
            }
            file.resize(size)
        });
        if let Err(error) = clearing.await {
            tracing::debug!(path = self.path(), %error, "cannot remove the rest of a failed write");
        }
    }

    /// Cuts the file to `size`, or extends it with zeros. For a [log](crate::Writer::make_log) in a
    /// volume that is committed when this returns, as are [`extend`](Self::extend) and
    /// [`punch`](Self::punch): a later flush would undo what other hosts have written meanwhile.
    ///
    /// # Errors
    /// The errors of [`write`](Self::write).
    pub fn truncate(&self, size: u64) -> BoxFuture<'_, Result<(), ClientError>> {
        Box::pin(async move {
            let _lock = self.lock().await;
            self.truncate_locked(size).await
        })
    }

    /// Does the same as [`truncate`](Self::truncate) for a caller that has locked the draft.
    async fn truncate_locked(&self, size: u64) -> Result<(), ClientError> {
        self.check_changeable()?;
        if self.state().writes_back() {
            self.checked_end("truncate", size, Some(size))?;
            // Bytes that are cut off need not be sent.
            if self.is_changed() && size < self.size() {
                self.resize(size).await?;
            }
            if size == 0 {
                self.state().note(Event::Emptied);
            }
            return self.send_edit(Edit::Resize(size)).await;
        }
        let appends = self.appends_before(Placement::Fixed);
        self.note_placement(Placement::Fixed)?;
        let resized = self.resize(size).await;
        match resized {
            Ok(()) if size == 0 => {
                let mut state = self.state();
                state.note(Event::Emptied);
                state.others.on_emptied();
            }
            Ok(()) => {}
            Err(_) => {
                self.keep_appends(appends);
                self.note_failed_resize();
            }
        }
        resized
    }

    /// Sets the length of the file, for a caller that has locked the draft.
    async fn resize(&self, size: u64) -> Result<(), ClientError> {
        self.checked_end("truncate", size, Some(size))?;
        match self.size() < size {
            true => self.prepare_change(&(size..size)).await?,
            false => self.prepare_cut(size).await?,
        }
        self.copy_up(&(size..size), size).await?;
        let (base, file) = {
            let mut state = self.state.lock();
            if state.content.size() == size {
                return Ok(());
            }
            let base = state.content.base();
            state.content.truncate(size);
            state.truncations += 1;
            state.touch();
            (base, state.cut(size))
        };
        let Some(file) = file else { return Ok(()) };
        let line = (size < base).then_some(NoteLine::Cut(size));
        self.change_file("cut", &file, line, move |file| file.resize(size))
            .await
    }

    /// Extends the file with zeros to at least `end` bytes.
    ///
    /// # Errors
    /// The errors of [`write`](Self::write).
    pub fn extend(&self, end: u64) -> BoxFuture<'_, Result<(), ClientError>> {
        Box::pin(async move {
            let _lock = self.lock().await;
            self.extend_locked(end).await
        })
    }

    /// Does the same as [`extend`](Self::extend) for a caller that has locked the draft.
    pub(crate) async fn extend_locked(&self, end: u64) -> Result<(), ClientError> {
        if self.state().writes_back() {
            self.checked_end("extend", end, Some(end))?;
            return self.send_edit(Edit::Extend(end)).await;
        }
        let size = self.state.lock().content.size();
        match end > size {
            true => self.truncate_locked(end).await,
            false => Ok(()),
        }
    }

    /// Fills `range` with zeros, cut at the end of the file.
    ///
    /// # Errors
    /// The errors of [`write`](Self::write).
    pub fn punch(&self, range: Range<u64>) -> BoxFuture<'_, Result<(), ClientError>> {
        Box::pin(async move {
            let _lock = self.lock().await;
            let appends = self.appends_before(Placement::Fixed);
            self.punch_locked(range).await.inspect_err(|_| {
                self.keep_appends(appends);
                self.note_failed_write();
            })
        })
    }

    /// Does the same as [`punch`](Self::punch) for a caller that has locked the draft, but does not record a failure.
    async fn punch_locked(&self, range: Range<u64>) -> Result<(), ClientError> {
        self.check_changeable()?;
        if self.state().writes_back() {
            self.flush_locked().await?;
            return self.send_edit(Edit::Punch(range)).await;
        }
        let range = {
            let state = self.state.lock();
            range.start..range.end.min(state.content.size())
        };
        if range.is_empty() {
            return Ok(());
        }
        self.note_placement(Placement::Fixed)?;
        self.copy_up(&range, u64::MAX).await?;
        if self.punch_in_memory(&range) {
            return Ok(());
        }
        self.prepare_change(&range).await?;
        let file = self.staged_file().await?;
        // Ranges that are not staged may be cleared too, since the staging file is not read there.
        let (line, cleared) = (self.staged_line(&range, false), range.clone());
        self.change_file("clear", &file, line, move |file| {
            file.clear(cleared.clone())
        })
        .await?;
        let mut state = self.state.lock();
        state.content.punch(range);
        state.touch();
        file.held.set(state.content.staged_len());
        Ok(())
    }

    /// Fills `range` with zeros in memory. Returns `false` if the draft is in a file, or there is no room.
    fn punch_in_memory(&self, range: &Range<u64>) -> bool {
        let mut state = self.state.lock();
        let end = range.end.min(state.content.base());
        // The base version has to be covered with real zeros.
        let covered = range.start..end;
        if !covered.is_empty() {
            let zeros = vec![0; usize_of((end - range.start).min(IN_MEMORY))];
            if !state.stage_in_memory(&self.service, &covered, &zeros) {
                return false;
            }
        }
        let Staged::Memory { bytes, .. } = &mut state.staged else {
            return false;
        };
        bytes.clear(usize_of(range.start)..usize_of(range.end));
        state.content.punch(range.clone());
        state.touch();
        true
    }

    /// Reports whether the rest of the base version has to be staged before `range` is written and everything from
    /// `size` on is cut off.
    pub(super) fn needs_copy_up(&self, range: &Range<u64>, size: u64) -> bool {
        let state = self.state.lock();
        // Appends and removed files can do without the base version, so only the first change tries to get it.
        if (state.only_appends() || state.is_removed_elsewhere()) && state.content.is_changed() {
            return false;
        }
        let kept = state.content.base().min(size);
        let covers = range.start == 0 && range.end >= kept;
        let is_short = state
            .base
            .as_ref()
            .is_some_and(|base| base.attr().size <= Self::COPIED_UP);
        !state.patches() && is_short && kept > 0 && !covers && state.content.needs_base()
    }

    /// Prepares a write to `range` and a cut to `size`: stages the rest of the base version if necessary, and keeps
    /// its [original](super::old_bytes) bytes. Merges the changes of other clients if it was replaced.
    pub(super) async fn copy_up(&self, range: &Range<u64>, size: u64) -> Result<(), ClientError> {
        loop {
            let error = match self.copy_up_once(range, size).await {
                Err(error) if matches!(error.kind(), ErrorKind::Stale | ErrorKind::NotFound) => {
                    error
                }
                copied => return copied,
            };
            if self.state().only_appends() || Box::pin(self.was_removed()).await {
                return Ok(());
            }
            // Without changes yet, it is as if the file had been opened later.
            let may_move_on = !self.is_changed() && self.is_edited_in_place(&self.state());
            if !may_move_on && !self.can_be_merged(&error) {
                return Err(error);
            }
            self.merge_locked().await?;
        }
    }

    /// Does the same as [`copy_up`](Self::copy_up), but fails if the base version was replaced.
    async fn copy_up_once(&self, range: &Range<u64>, size: u64) -> Result<(), ClientError> {
        if self.needs_copy_up(range, size) {
            self.stage_base(size).await?;
        }
        self.keep_original(range).await
    }

    /// Stages the bytes of the base version up to `size` that are not staged yet.
    async fn stage_base(&self, size: u64) -> Result<(), ClientError> {
        let plan = {
            let state = self.state.lock();
            state.content.plan(0..state.content.base().min(size))
        };
        for stretch in plan
            .into_iter()
            .filter(|stretch| stretch.from == ByteSource::Base)
        {
            let data = self.read_base(stretch.range.clone()).await?;
            let in_memory = {
                let mut state = self.state.lock();
                let staged = state.stage_in_memory(&self.service, &stretch.range, &data);
                if staged {
                    state.content.copy_up(stretch.range.clone());
                }
                staged
            };
            if !in_memory {
                let file = self.staged_file().await?;
                self.write_to_file(&file, &stretch.range, data, true)
                    .await?;
                self.state.lock().content.copy_up(stretch.range);
            }
        }
        Ok(())
    }

    /// Returns the staging file. Creates it if the bytes are in memory.
    pub(crate) async fn staged_file(&self) -> Result<Arc<StagedFile>, ClientError> {
        let bytes = match &mut self.state.lock().staged {
            Staged::File(file) => return Ok(Arc::clone(file)),
            Staged::Memory { bytes, .. } => bytes.share(),
        };
        let first_line = self.first_line().await?;
        let staging = Arc::clone(&self.service.staging);
        let (held, size) = {
            let content = &self.state.lock().content;
            (content.staged_len(), content.size())
        };
        // At shutdown there is no later time at which there could be room.
        // In a volume, the write that follows makes room.
        let may_exceed = self.service.drafts.are_ending() || self.state().writes_back();
        let draft = self.shared_ref();
        let created = self.blocking("make a file in", move || {
            let file = match first_line {
                Some(_) => StagedFile::create(&staging)?,
                None => StagedFile::unnamed(&staging)?,
            };
            if let Some(draft) = &draft {
                draft.state().save_note_name(&file);
            }
            if may_exceed {
                file.held.set_beyond_budget(held);
            } else {
                while !file.held.set(held) {
                    if !staging.free_unsent() {
                        return Err(io::ErrorKind::StorageFull.into());
                    }
                }
            }
            file.resize(size)?;
            staging.with_disk_room(|| file.write(0, &bytes))?;
            staging.with_disk_room(|| file.append_to_note(first_line.clone()))?;
            Ok(file)
        });
        let file = Arc::new(created.await?);
        // No other caller changes the staged bytes, since this one has locked the draft.
        let has_name = {
            let mut state = self.state.lock();
            state.staged = Staged::File(Arc::clone(&file));
            state.path.is_some()
        };
        if !has_name {
            self.disown_staging_file();
        }
        Ok(file)
    }
}

impl DraftState {
    /// Writes `data` to the staged bytes in memory, at `range`. Returns `false` if the draft is in a file, or there is
    /// no room.
    fn stage_in_memory(
        &mut self,
        service: &ChangeService,
        range: &Range<u64>,
        data: &[u8],
    ) -> bool {
        let Staged::Memory { bytes, held } = &mut self.staged else {
            return false;
        };
        if range.end > IN_MEMORY {
            return false;
        }
        if usize_of(range.end) > bytes.len() {
            let held = held.get_or_insert_with(|| StagedBytes::in_memory(&service.staging));
            if !held.set(range.end) {
                return false;
            }
        }
        bytes.write(usize_of(range.start), data);
        true
    }

    /// Cuts the staged bytes to `size`. Returns the staging file if there is one, which the caller has to cut.
    fn cut(&mut self, size: u64) -> Option<Arc<StagedFile>> {
        match &mut self.staged {
            Staged::Memory { bytes, held } => {
                bytes.truncate(usize_of(size.min(bytes.len() as u64)));
                if let Some(held) = held {
                    held.set(bytes.len() as u64);
                }
                None
            }
            Staged::File(file) => {
                file.held.set(self.content.staged_len());
                Some(Arc::clone(file))
            }
        }
    }

    /// Records a change of the content, and updates the modification time.
    fn touch(&mut self) {
        self.modified = SystemTime::now();
        // A time that was set explicitly is valid until the next write.
        self.change.mtime = None;
        // A flush that was cancelled has left its progress, which does not cover this change.
        self.progress.end();
        self.note(Event::Wrote);
    }
}
