//! Changes the content of a draft, with all that this has to wait for: the base version, parts in
//! flight, and room.

use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use millpond_proto::{ErrorKind, Refusal, compiled_once};
use tokio::sync::OwnedMutexGuard;

use crate::changing::write::content_map::ByteSource;
use crate::changing::write::recovery::note::NoteLine;
use crate::changing::write::staging::staged::StagedFile;
use crate::changing::write::upload::plan::Edit;
use crate::error::ClientError;
use crate::reading::file::FileHandle;

use super::content::io::ContentIo;
use super::content::{range, usize_of};
use super::life::Event;
use super::mapping::OutdatedPages;
use super::old_bytes::OldRanges;
use super::other_writers::{Appends, Placement};
use super::{Draft, merge, room};

/// A draft that is locked for one call that changes it. [`Draft`] documents these calls.
pub(super) struct Editor<'a> {
    draft: &'a Draft,
    io: ContentIo<'a>,
    _lock: OwnedMutexGuard<()>,
}

/// The unsent appends of a draft, as they were before a change at a fixed offset began.
struct EarlierAppends {
    appends: Appends,
    base: Option<Arc<FileHandle>>,
    truncations: u64,
}

impl<'a> Editor<'a> {
    pub(super) async fn lock(draft: &'a Draft) -> Self {
        Self {
            draft,
            io: draft.io(),
            _lock: draft.lock().await,
        }
    }

    /// Writes `data` at `offset`, and returns where it has landed.
    pub(super) async fn write(
        &self,
        mut offset: u64,
        data: Bytes,
        placement: Placement,
    ) -> Result<u64, ClientError> {
        loop {
            let appends = self.appends_before(placement);
            match self.try_write(offset, data.clone(), placement).await {
                Ok(true) => return Ok(offset),
                Ok(false) if placement == Placement::End => offset = self.draft.size(),
                Ok(false) => {}
                Err(error) => {
                    self.keep_appends(appends);
                    self.draft.note_failed_write();
                    return Err(error);
                }
            }
        }
    }

    /// Makes one attempt of [`write`](Self::write). Returns `false`, and writes nothing,
    /// if the draft has got another staging file while room was made.
    async fn try_write(
        &self,
        offset: u64,
        data: Bytes,
        placement: Placement,
    ) -> Result<bool, ClientError> {
        self.draft.check_changeable()?;
        // A write waits for a flush of its own file. Programs that call `fsync` do the same, and the store gets the
        // file as it was between two writes.
        let end = offset.checked_add(data.len() as u64);
        let range = offset..self.draft.checked_end("write", offset, end)?;
        if range.is_empty() {
            return Ok(true);
        }
        self.draft.note_placement(placement)?;
        self.copy_up(&range, u64::MAX).await?;
        if self.draft.write_in_memory(&range, &data) {
            return Ok(true);
        }
        self.prepare_change(&range).await?;
        let file = self.draft.staged_file().await?;
        let is_written = self.write_to_file(&file, &range, data, false).await?;
        if is_written {
            // A log may have been sent to make room.
            self.draft.note_placement(placement)?;
            self.draft.finish_file_write(range);
        }
        Ok(is_written)
    }

    /// Writes `data` to `range` of the staging file, and makes room for it if necessary. `copied` says that the bytes
    /// come from the base version. Returns `false` if making room has replaced `file`.
    #[compiled_once]
    async fn write_to_file(
        &self,
        file: &Arc<StagedFile>,
        range: &Range<u64>,
        data: Bytes,
        copied: bool,
    ) -> Result<bool, ClientError> {
        loop {
            room::reserve(self.draft, file, range, copied).await?;
            if !self.draft.state().content.stages_in(file) {
                return Ok(false);
            }
            let offset = range.start;
            let line = self.draft.state().content.staged_line(range, copied);
            let cut = self.draft.state().layout_for_append(offset);
            let mut data = data.clone();
            // Bytes beyond the base version count without a line. If they came first, a crash could keep the end of
            // this write and lose its beginning.
            let base = self.draft.state().content.base();
            let rest = (line.is_some() && range.end > base)
                .then(|| data.split_off(usize_of(base - offset)));
            let write = move |file: &StagedFile| match cut {
                Some(cut) => file.append(&cut, offset, &data),
                None => file.write(offset, &data),
            };
            let mut written = self.io.change_file("write", file, line, write).await;
            if let (Ok(()), Some(rest)) = (&written, rest) {
                let write = move |file: &StagedFile| file.write(base, &rest);
                written = self.io.change_file("write", file, None, write).await;
            }
            let Err(error) = written else {
                return Ok(true);
            };
            self.io.clear_rest(file, range).await;
            let fitted = file.held.bytes();
            if error.refusal() != Some(Refusal::NoSpace)
                || !room::drop_stored_bytes(self.draft, copied).await?
            {
                return Err(error);
            }
            // The caches have nothing left to give, so later writes do not wait for them.
            file.held.set_ceiling(Some(fitted / 4 * 3));
        }
    }

    pub(super) async fn write_pages(&self, offset: u64, pages: Bytes) -> Result<(), ClientError> {
        self.draft.note_mapping();
        let (data, outdated) = loop {
            match Box::pin(self.merge_pages(offset, &pages)).await {
                Err(error) if self.draft.state().can_be_merged(&error) => {
                    merge::replace_lost_base(self.draft).await?
                }
                merged => break merged?,
            }
        };
        self.write(offset, data, Placement::Fixed).await?;
        self.draft.state().pages.on_written(outdated);
        Ok(())
    }

    /// Replaces the outdated bytes that `pages` at `offset` carry along.
    async fn merge_pages(
        &self,
        offset: u64,
        pages: &Bytes,
    ) -> Result<(Bytes, OutdatedPages), ClientError> {
        let written = range(offset, pages.len() as u64);
        if written.is_empty() || !self.draft.state().is_edited_in_place() {
            return Ok((pages.clone(), OutdatedPages::default()));
        }
        self.draft.check_changeable()?;
        // It may merge, so it comes before the comparison.
        self.copy_up(&written, u64::MAX).await?;
        let unkept = {
            let state = self.draft.state();
            state.original.unkept_uploads(&state.content, &written)
        };
        if !unkept.is_empty() {
            self.keep_original(OldRanges::of_uploads(self.io, unkept).await?);
        }
        let outdated = self.draft.state().pages.outdated_in(&written);
        outdated.merge(self.io, offset, pages).await
    }

    pub(super) async fn truncate(&self, size: u64) -> Result<(), ClientError> {
        self.draft.check_changeable()?;
        if self.draft.state().writes_back() {
            self.draft.checked_end("truncate", size, Some(size))?;
            // Bytes that are cut off need not be sent.
            if self.draft.is_changed() && size < self.draft.size() {
                self.resize(size).await?;
            }
            if size == 0 {
                self.draft.state().note(Event::Emptied);
            }
            return self.draft.send_edit(Edit::Resize(size)).await;
        }
        let appends = self.appends_before(Placement::Fixed);
        self.draft.note_placement(Placement::Fixed)?;
        let resized = self.resize(size).await;
        match resized {
            Ok(()) if size == 0 => {
                let mut state = self.draft.state();
                state.note(Event::Emptied);
                state.others.on_emptied();
            }
            Ok(()) => {}
            Err(_) => {
                self.keep_appends(appends);
                self.draft.note_failed_resize();
            }
        }
        resized
    }

    /// Sets the length of the file.
    async fn resize(&self, size: u64) -> Result<(), ClientError> {
        self.draft.checked_end("truncate", size, Some(size))?;
        match self.draft.size() < size {
            true => self.prepare_change(&(size..size)).await?,
            false => {
                let freeing = self
                    .draft
                    .wait_until(|state| state.upload.free_parts_beyond(&state.content, size));
                self.check_free(freeing.await)?;
            }
        }
        self.copy_up(&(size..size), size).await?;
        let (base, file) = {
            let mut state = self.draft.state();
            if state.content.size() == size {
                return Ok(());
            }
            let base = state.content.base();
            let file = state.content.truncate(size);
            state.touch();
            (base, file)
        };
        let Some(file) = file else { return Ok(()) };
        let line = (size < base).then_some(NoteLine::Cut(size));
        self.io
            .change_file("cut", &file, line, move |file| file.resize(size))
            .await
    }

    pub(super) async fn extend(&self, end: u64) -> Result<(), ClientError> {
        if self.draft.state().writes_back() {
            self.draft.checked_end("extend", end, Some(end))?;
            return self.draft.send_edit(Edit::Extend(end)).await;
        }
        let size = self.draft.state().content.size();
        match end > size {
            true => self.truncate(end).await,
            false => Ok(()),
        }
    }

    pub(super) async fn allocate(
        &self,
        range: Range<u64>,
        extends: bool,
    ) -> Result<(), ClientError> {
        self.draft.checked_end("fallocate", 0, Some(range.end))?;
        let needed = {
            let content = &self.draft.state().content;
            let there = content.plan(range.clone()).into_iter();
            let there = there.filter(|stretch| stretch.from != ByteSource::Zeros);
            let there: u64 = there.map(|it| it.range.end - it.range.start).sum();
            (range.end - range.start).saturating_sub(there)
        };
        if let Some(path) = self.draft.path() {
            let target = self
                .draft
                .service
                .cluster
                .writable_target("fallocate", &path)
                .await?;
            let space = target.ufs.space().await?;
            if space.is_some_and(|space| needed > space.free) {
                return Err(self.io.refusal_error("fallocate", Refusal::NoSpace));
            }
        }
        match extends {
            true => self.extend(range.end).await,
            false => Ok(()),
        }
    }

    pub(super) async fn punch(&self, range: Range<u64>) -> Result<(), ClientError> {
        let appends = self.appends_before(Placement::Fixed);
        self.try_punch(range).await.inspect_err(|_| {
            self.keep_appends(appends);
            self.draft.note_failed_write();
        })
    }

    /// Fills `range` with zeros, and leaves a failure to its caller.
    async fn try_punch(&self, range: Range<u64>) -> Result<(), ClientError> {
        self.draft.check_changeable()?;
        if self.draft.state().writes_back() {
            self.draft.flush_locked().await?;
            return self.draft.send_edit(Edit::Punch(range)).await;
        }
        let range = {
            let state = self.draft.state();
            range.start..range.end.min(state.content.size())
        };
        if range.is_empty() {
            return Ok(());
        }
        self.draft.note_placement(Placement::Fixed)?;
        self.copy_up(&range, u64::MAX).await?;
        {
            let mut state = self.draft.state();
            if (state.content).punch_in_memory(&self.draft.service.staging, &range) {
                state.touch();
                return Ok(());
            }
        }
        self.prepare_change(&range).await?;
        let file = self.draft.staged_file().await?;
        // Ranges that are not staged may be cleared too, since the staging file is not read there.
        let line = self.draft.state().content.staged_line(&range, false);
        let cleared = range.clone();
        self.io
            .change_file("clear", &file, line, move |file| {
                file.clear(cleared.clone())
            })
            .await?;
        let mut state = self.draft.state();
        state.content.on_file_punched(range);
        state.touch();
        file.held.set(state.content.staged_len());
        Ok(())
    }

    /// Returns what [`keep_appends`](Self::keep_appends) needs, if a change with `placement` would end the appends.
    fn appends_before(&self, placement: Placement) -> Option<EarlierAppends> {
        let state = self.draft.state();
        let appends = state.others.appends();
        Some(EarlierAppends {
            appends: appends.filter(|_| placement == Placement::Fixed)?.clone(),
            base: state.content.base_file().cloned(),
            truncations: state.content.truncations(),
        })
    }

    /// Takes back the placement of a change that has failed without an effect. Otherwise the
    /// `earlier` appends would replace the file, and with it what other hosts have appended.
    fn keep_appends(&self, earlier: Option<EarlierAppends>) {
        let Some(earlier) = earlier else { return };
        let mut state = self.draft.state();
        if state.content.truncations() == earlier.truncations
            && state.content.base_file().map(Arc::as_ptr) == earlier.base.as_ref().map(Arc::as_ptr)
        {
            state.others.on_failed_write(earlier.appends);
        }
    }

    /// Prepares a write to `range` and a cut to `size`: stages the rest of the base version if necessary, and keeps
    /// its [original](super::old_bytes) bytes. Merges the changes of other clients if it was replaced.
    #[compiled_once]
    async fn copy_up(&self, range: &Range<u64>, size: u64) -> Result<(), ClientError> {
        loop {
            let error = match self.copy_up_once(range, size).await {
                Err(error) if matches!(error.kind(), ErrorKind::Stale | ErrorKind::NotFound) => {
                    error
                }
                copied => return copied,
            };
            if self.draft.state().only_appends() || Box::pin(self.draft.was_removed()).await {
                return Ok(());
            }
            // Without changes yet, it is as if the file had been opened later.
            let may_move_on = !self.draft.is_changed() && self.draft.state().is_edited_in_place();
            if !may_move_on && !self.draft.state().can_be_merged(&error) {
                return Err(error);
            }
            merge::replace_lost_base(self.draft).await?;
        }
    }

    /// Makes one attempt of [`copy_up`](Self::copy_up). Fails if the base version was replaced.
    async fn copy_up_once(&self, range: &Range<u64>, size: u64) -> Result<(), ClientError> {
        if self.draft.state().needs_copy_up(range, size) {
            self.stage_base(size).await?;
        }
        if self.draft.state().lacks_original(range) {
            self.keep_original(OldRanges::before_first_write(self.io, range).await?);
        }
        Ok(())
    }

    fn keep_original(&self, ranges: OldRanges) {
        let version = self.draft.below();
        self.draft.state().original.add(version, ranges);
    }

    /// Stages the bytes of the base version up to `size` that are not staged yet.
    async fn stage_base(&self, size: u64) -> Result<(), ClientError> {
        let plan = {
            let state = self.draft.state();
            state.content.plan(0..state.content.base().min(size))
        };
        for stretch in plan
            .into_iter()
            .filter(|stretch| stretch.from == ByteSource::Base)
        {
            let data = self.io.read_base(stretch.range.clone()).await?;
            let staging = &self.draft.service.staging;
            let in_memory =
                (self.draft.state().content).write_in_memory(staging, &stretch.range, &data, true);
            if !in_memory {
                let file = self.draft.staged_file().await?;
                self.write_to_file(&file, &stretch.range, data, true)
                    .await?;
                self.draft.state().content.on_staged(stretch.range, true);
            }
        }
        Ok(())
    }

    /// Prepares a change of `range`: parts that overlap it will be sent again. Must be called
    /// before the change.
    ///
    /// # Errors
    /// Refused as `NoSpace` if that needs bytes which were sent and released.
    async fn prepare_change(&self, range: &Range<u64>) -> Result<(), ClientError> {
        self.check_free(self.draft.wait_until(|state| state.free_parts(range)).await)
    }

    /// Fails for a change that needs released bytes, and logs the cause.
    fn check_free(&self, is_free: bool) -> Result<(), ClientError> {
        if is_free {
            return Ok(());
        }
        tracing::warn!(
            path = self.draft.path(),
            limit = self.draft.service.staging.limit(),
            "cannot change bytes that were uploaded and removed to stay within --staging-size; close the file first, or raise the limit"
        );
        Err(self.io.refusal_error("change", Refusal::NoSpace))
    }
}
