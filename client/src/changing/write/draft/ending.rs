//! Does what the [life](super::life) of a draft decides, and tells the
//! [record of lost writes](crate::changing::write::recovery::lost) what becomes of it.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use millpond_proto::error::error_chain;
use millpond_proto::{ErrorKind, compiled_once};
use millpond_ufs::AttributeChange;
use tokio::time::timeout;

use crate::changing::write::recovery::lost::{LostFile, Place, Rewrite};
use crate::changing::write::recovery::rescue;
use crate::changing::write::upload::plan::Edit;
use crate::error::ClientError;

use super::life::{Action, Change, Event, Flaw, Life, NOT_CLOSED, WRITER_KILLED};
use super::state::Maturity;
use super::{Draft, flush, log_timer};

/// Longest wait for a store to abort an upload. If it takes longer, `millpond gc` or the next mount removes its parts.
const ABORT_TIME: Duration = Duration::from_secs(2);

impl Draft {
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

    /// [Flushes](Self::flush) a draft that the caller has locked.
    pub(crate) async fn flush_locked(&self) -> Result<(), ClientError> {
        self.handle_locked(Event::Sync).await
    }

    /// Commits `change` together with the written bytes. Returns `false`, and does nothing, if there
    /// are none.
    pub(crate) async fn flush_with(&self, change: &AttributeChange) -> Result<bool, ClientError> {
        let _lock = self.lock().await;
        if !self.attributes_changed(change) {
            return Ok(false);
        }
        Box::pin(self.flush_locked()).await.map(|()| true)
    }

    /// Records that a write has failed before it reached the draft. A replacement is then not sent.
    pub fn note_failed_write(&self) {
        self.state().note(Event::Failed(Flaw::FailedWrite));
    }

    /// Records that a change of the size has failed before it reached the draft. A replacement is then not
    /// sent before its next change.
    pub fn note_failed_resize(&self) {
        self.state().note(Event::Failed(Flaw::FailedResize));
    }

    /// Records that a write was refused because its lock is lost. The draft is then not sent.
    pub fn note_lost_lock(&self) {
        self.state().note(Event::LockLost);
    }

    /// Records that the kernel has written a page of a mapping, and that this has failed. No call of
    /// the program fails by that, so the file must not be sent.
    pub fn note_refused_page(&self) {
        {
            let mut state = self.state();
            state.note(Event::Failed(Flaw::RefusedPage));
            state.losses.on_refused_change();
        }
        self.note_lost(&Flaw::RefusedPage.to_string());
    }

    /// Reports whether all bytes of the store's version were cut off, and that is not sent yet.
    pub fn is_replacement(&self) -> bool {
        self.state().difference() == Change::Replacement
    }

    /// Reports whether the file was emptied or made for a save, whose upload replaces any version
    /// once a program has finished it.
    pub fn is_first_save(&self) -> bool {
        self.state().is_first_save()
    }

    /// Reports whether the file is a [log](crate::Writer::make_log).
    pub fn is_log(&self) -> bool {
        self.state().life.is_log()
    }

    /// Reports whether the draft is given up with its last handle: a writer of this replacement was
    /// killed and no other has gone on since, or a page of a mapping was refused.
    pub fn is_unfinished(&self) -> bool {
        self.state().life.is_unfinished()
    }

    /// Reports whether other handles must not join the draft.
    pub(crate) fn is_private(&self) -> bool {
        self.state().life.is_private()
    }

    /// Reports whether a handle may write the draft.
    pub fn has_writers(&self) -> bool {
        self.life().handles() > 0
    }

    /// Waits for what follows the drop of the last handle. Does nothing while there is a handle.
    pub fn settle(&self) -> BoxFuture<'_, ()> {
        // No program waits for the result. Bytes that could not be sent are kept.
        Box::pin(async move { drop(self.handle(Event::Settle).await) })
    }

    /// Reports whether the draft has lost its name because it cannot be finished. Its path shows the store's version.
    pub fn is_given_up(&self) -> bool {
        self.state().life.given_up().is_some()
    }

    /// Fails if the draft was given up.
    pub(super) fn check_changeable(&self) -> Result<(), ClientError> {
        let flaw = self.state().life.given_up();
        flaw.map_or(Ok(()), |flaw| Err(self.flaw_error(flaw)))
    }

    /// Returns a copy of the state that decides whether the draft is sent.
    pub(crate) fn life(&self) -> Life {
        self.state().life
    }

    /// Records that a handle will never be closed, because its mount ends.
    pub(crate) fn note_left_open(&self) {
        self.state().note(Event::LeftOpen);
    }

    /// Counts a handle that may write. With the first one, the draft is saved.
    pub(crate) fn add_writer(&self) {
        // Not earlier: the next process sends a changed draft without writers, and a new one counts as changed.
        let mut state = self.state();
        state.note(Event::Opened);
        if self.number.get().is_none()
            && let Some(records) = self.service.staging.records()
        {
            let number = *self.number.get_or_init(|| records.unique_number());
            state.start_saving(records, number);
        }
    }

    /// Counts a dropped handle. After the last one, sees to the changes in the background.
    pub(crate) fn remove_writer(self: &Arc<Self>) {
        let action = self.state().raise(Event::Released);
        match action {
            Action::Settle => {
                let draft = Arc::clone(self);
                let settling = async move { draft.settle().await };
                self.service.cluster.tasks.start(settling);
            }
            Action::Free => self.release_staged(),
            _ => {}
        }
    }

    /// Makes the draft a log, until its last handle is dropped.
    pub(crate) fn make_log(self: &Arc<Self>) {
        let mut state = self.state();
        if state.raise(Event::BecameLog) == Action::StartTimer {
            state.log_timer = log_timer::start(self);
        }
    }

    /// Locks the draft, applies `event`, and does what follows from it.
    #[compiled_once]
    pub(crate) async fn handle(&self, event: Event) -> Result<(), ClientError> {
        let _lock = self.lock().await;
        self.handle_locked(event).await
    }

    /// Applies `event` to a draft that the caller has locked, and does what follows from it.
    #[compiled_once]
    pub(super) async fn handle_locked(&self, event: Event) -> Result<(), ClientError> {
        let action = self.state().raise(event);
        let maturity = match event {
            Event::Sync | Event::Close => Maturity::Finished,
            _ => Maturity::Unfinished,
        };
        match action {
            // A shutdown that meets a failing upload would keep the file a second time.
            Action::SendOrKeep if self.is_rescued() => {}
            Action::Send | Action::SendOrKeep => {
                let is_linked = self.state().attributes.stored().has_other_names();
                let sent = self.send(maturity, None).await;
                match (sent, action) {
                    // The program learns of it now, and must be able to open the file anew.
                    (Err(error), Action::Send)
                        if self.state().others.is_stuck()
                            && matches!(event, Event::Sync | Event::Close) =>
                    {
                        rescue::keep_unsent(self, &error).await;
                        self.note_name_taken();
                        return Err(error);
                    }
                    (Err(error), Action::Send) if self.has_lost_its_place(event, &error) => {
                        // Later opens must find the store's version.
                        self.strand();
                        return Err(error);
                    }
                    (sent, Action::Send) => return sent,
                    (Ok(()), _) => {
                        // No call waits for the links, so the mount may end first.
                        if is_linked && self.has_outdated_links() {
                            self.note_links(false);
                        }
                        self.release_staged();
                    }
                    (Err(error), _) => rescue::keep_unsent(self, &error).await,
                }
            }
            Action::Refuse(flaw) => return Err(self.flaw_error(flaw)),
            Action::Discard(flaw) => {
                if let Some(flaw) = flaw {
                    self.note_lost(&flaw.to_string());
                }
                let error = flaw.map(|flaw| self.flaw_error(flaw));
                self.discard();
                return error.map_or(Ok(()), Err);
            }
            Action::Keep => self.keep_for_user().await,
            Action::LeaveInStaging => self.leave_in_staging().await,
            // The others answer events that are raised without the lock.
            Action::Nothing
            | Action::Report
            | Action::Settle
            | Action::Free
            | Action::StartTimer => {}
        }
        Ok(())
    }

    /// Reports whether `error`, which `event` has met, says that another version has taken the place
    /// of the changes for good.
    fn has_lost_its_place(&self, event: Event, error: &ClientError) -> bool {
        let tries_again = match event {
            // Once it is finished, it may replace that version.
            Event::LogIsDue => self.is_first_save(),
            // Its beginning exists only in the upload, and so cannot be kept.
            Event::Sync => self.state().content.has_released(),
            _ => false,
        };
        error.kind() == ErrorKind::Stale && !self.state().can_be_merged(error) && !tries_again
    }

    /// Commits `edit` together with the changes, if they may be sent. The caller has locked the draft.
    pub(super) async fn send_edit(&self, edit: Edit) -> Result<(), ClientError> {
        let action = self.state().raise(Event::Sync);
        match action {
            Action::Send => self.send(Maturity::Finished, Some(edit)).await,
            Action::Refuse(flaw) => Err(self.flaw_error(flaw)),
            _ => Err(self.io().stale()),
        }
    }

    /// Sends the changes and `edit`, and records the outcome among the lost writes.
    async fn send(&self, maturity: Maturity, edit: Option<Edit>) -> Result<(), ClientError> {
        let rewrite = self.plan_rewrite(edit.as_ref());
        let sent = flush::send_changes(self, maturity, edit).await;
        self.note_sent(&sent, rewrite).await;
        sent
    }

    /// Gives up a draft whose name another client has taken: by creating a file that had to be new, or
    /// by renaming one that was appended to.
    pub(super) fn note_name_taken(&self) {
        let action = self.state().raise(Event::NameTaken);
        if let Action::Discard(_) = action {
            self.note_lost_bytes(&Flaw::NameTaken.to_string());
            self.discard();
        }
    }

    /// Takes the draft's name away, so that its path shows the store's version again.
    pub(crate) fn discard(&self) {
        if let Some(path) = self.path() {
            self.service.drafts.forget(&path, self);
            self.set_path(None);
        }
        if self.is_given_up() {
            self.state().stop_saving();
        }
    }

    /// Releases the staged bytes if the store has all of them.
    fn release_staged(&self) {
        let staged = {
            let mut state = self.state();
            if state.content.is_changed() {
                return;
            }
            state.content.take_staged()
        };
        if let Some(file) = staged.file() {
            file.unlink();
        }
    }

    fn flaw_error(&self, flaw: Flaw) -> ClientError {
        ClientError::Unfinished {
            path: self.path().unwrap_or_else(|| "the file".to_owned()),
            why: flaw.to_string(),
        }
    }

    /// Reports whether the unsent files have a copy with the last change.
    fn is_rescued(&self) -> bool {
        let state = self.state();
        state.losses.is_rescued(state.attributes.modified())
    }

    /// Ends the early upload for good. Returns the path, if there are written bytes that must be kept.
    async fn stop_sending(&self) -> Option<String> {
        let path = self.path().filter(|_| self.is_changed())?;
        // A write that still comes must not begin another upload.
        let upload = self.state().upload.stop();
        if let Some(upload) = upload {
            let _ = timeout(ABORT_TIME, upload.abort()).await;
        }
        self.state().has_written_bytes().then_some(path)
    }

    /// Takes the name of a draft whose writer was killed, and moves its bytes to the unsent files.
    async fn keep_for_user(&self) {
        self.note_lost_bytes(WRITER_KILLED);
        if let Some(path) = self.path() {
            self.service.drafts.forget(&path, self);
        }
        let Some(path) = self.stop_sending().await else {
            return self.discard();
        };
        let staged = self.staged_file().await;
        // If this process dies from here on, the next one takes the file for one that a crash has left.
        self.state().stop_saving();
        let kept = match staged {
            Ok(file) if self.state().content.is_recoverable() => {
                rescue::keep_staged(self.io(), &file, WRITER_KILLED)
                    .await
                    .map(Some)
            }
            Ok(_) => Ok(None),
            Err(error) => Err(error),
        };
        self.state().identity.set_path(None);
        let copy = kept.as_ref().ok().and_then(Option::as_ref);
        self.note_not_stored(WRITER_KILLED, copy.map(|it| &*it.kept));
        const KILLED: &str = "a program was killed while it wrote this file, so its store keeps the version that it has";
        match kept {
            Ok(Some(unsent)) => tracing::warn!(path, kept = %unsent.kept.display(), "{KILLED}"),
            Ok(None) => tracing::warn!(
                path,
                "{KILLED}; there is no --staging-dir for what was written"
            ),
            Err(error) => tracing::error!(
                path,
                error = &error as &dyn std::error::Error,
                "{KILLED}; what was written cannot be moved to the unsent files"
            ),
        }
    }

    /// Leaves the written bytes in the staging directory, where the next mount finds them as after a crash.
    async fn leave_in_staging(&self) {
        let Some(path) = self.stop_sending().await else {
            return;
        };
        let staged = self.staged_file().await;
        if self.state().raise(Event::Staged) != Action::Report {
            return;
        }
        self.note_not_stored(NOT_CLOSED, None);
        match staged {
            Ok(_) if self.state().content.is_recoverable() => tracing::warn!(
                path,
                "the mount ends while this file is open for writing: its store keeps the version that \
                 it has; what was written since is in the staging directory, and the next mount names it"
            ),
            Ok(_) => tracing::error!(
                path,
                "what was written is lost: the mount ends while this file is open for writing, and \
                 there is no --staging-dir to keep it in"
            ),
            Err(error) => tracing::error!(
                path,
                error = &error as &dyn std::error::Error,
                "what was written is lost: the mount ends while this file is open for writing, and it \
                 cannot be kept in the staging directory"
            ),
        }
    }

    /// Records that the store lacks the changes. This comes before the draft loses its name, and
    /// before its program hears of the failure, because a new save may follow at once.
    pub(super) fn note_lost(&self, why: &str) {
        let number = *self.number.get_or_init(rand::random);
        // Under the lock, so that no rename or removal falls between the path and its entry.
        let mut state = self.state();
        let modified = state.attributes.modified();
        // An entry that a new save has ended must not come back for the same changes.
        if state.losses.on_lost(modified)
            && let Some(file) = state.lost_file(why)
            && self.service.staging.lost.add(number, file)
        {
            let path = state.identity.path();
            tracing::warn!(path, why, "the store lacks what was written to a file");
        }
    }

    /// Records the changes as lost, if they include bytes.
    fn note_lost_bytes(&self, why: &str) {
        if self.state().has_written_bytes() {
            self.note_lost(why);
        }
    }

    /// Records the changes as lost. They are in `copy`, or else in the staging directory or nowhere.
    pub(crate) fn note_not_stored(&self, why: &str, copy: Option<&Path>) {
        self.note_lost(why);
        if copy.is_some() {
            let state = &mut *self.state();
            state.losses.on_rescued(state.attributes.modified());
        }
        let staging = &self.service.staging;
        let notes = staging
            .notes()
            .filter(|_| self.state().content.is_recoverable());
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
    fn plan_rewrite(&self, edit: Option<&Edit>) -> Option<Rewrite> {
        if self.service.staging.lost.is_empty() {
            return None;
        }
        let state = self.state();
        Some(Rewrite {
            path: state.identity.path()?.to_owned(),
            inode: state.attributes.stored().inode_id(),
            covered: state.covered_len(edit)?,
        })
    }

    /// Records the outcome of an upload, for which `rewrite` was [planned](Self::plan_rewrite).
    async fn note_sent(&self, sent: &Result<(), ClientError>, rewrite: Option<Rewrite>) {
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
