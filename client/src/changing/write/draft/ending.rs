//! Does what the [life](super::life) of a draft decides.

use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use millpond_proto::ErrorKind;
use tokio::time::timeout;

use crate::changing::write::recovery::rescue;
use crate::changing::write::staging::staged::Staged;
use crate::changing::write::upload::early_upload::UploadState;
use crate::changing::write::upload::plan::Edit;
use crate::error::ClientError;

use super::flush::Maturity;
use super::life::{Action, Change, Event, Flaw, Life, NOT_CLOSED, WRITER_KILLED};
use super::{Draft, DraftState, log_timer};

/// Longest wait for a store to abort an upload. If it takes longer, `millpond gc` or the next mount removes its parts.
const ABORT_TIME: Duration = Duration::from_secs(2);

impl DraftState {
    /// Applies `event` to the life of the draft. The caller has to do what is returned.
    fn raise(&mut self, event: Event) -> Action {
        let change = self.difference();
        let action = self.life.on(event, change);
        if !self.life.is_log() {
            self.log_timer = None;
        }
        action
    }

    /// Applies an `event` that causes no work.
    pub(super) fn note(&mut self, event: Event) {
        let action = self.raise(event);
        debug_assert_eq!(action, Action::Nothing, "{event:?}");
    }

    /// Reports whether there are bytes to lose. A file that was only created or cut has none.
    fn has_written_bytes(&self) -> bool {
        let has_bytes = matches!(self.staged, Staged::File(_)) || self.content.has_written();
        has_bytes && self.difference() != Change::None
    }

    /// Returns how the draft differs from the base version.
    fn difference(&self) -> Change {
        let has_stored_bytes = self.base.as_ref().is_some_and(|base| base.attr().size > 0);
        if !self.content.is_changed() && self.change.is_empty() {
            Change::None
        } else if has_stored_bytes && self.content.base() == 0 && !self.writes_back() {
            Change::Replacement
        } else {
            Change::Addition
        }
    }
}

impl Draft {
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
    pub(crate) fn handle(&self, event: Event) -> BoxFuture<'_, Result<(), ClientError>> {
        Box::pin(async move {
            let _lock = self.lock().await;
            self.handle_locked(event).await
        })
    }

    /// Does the same as [`handle`](Self::handle) for a caller that has locked the draft.
    pub(crate) async fn handle_locked(&self, event: Event) -> Result<(), ClientError> {
        let action = self.state().raise(event);
        let maturity = match event {
            Event::Sync | Event::Close => Maturity::Finished,
            _ => Maturity::Unfinished,
        };
        match action {
            // A shutdown that meets a failing upload would keep the file a second time.
            Action::SendOrKeep if self.is_rescued() => {}
            Action::Send | Action::SendOrKeep => {
                let rewrite = self.plan_rewrite(None);
                let is_linked = self.state().shown.has_other_names();
                let sent = self.send_changes(maturity, None).await;
                self.note_sent(&sent, rewrite).await;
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
        error.kind() == ErrorKind::Stale && !self.can_be_merged(error) && !tries_again
    }

    /// Commits `edit` together with the changes, if they may be sent. The caller has locked the draft.
    pub(super) async fn send_edit(&self, edit: Edit) -> Result<(), ClientError> {
        let action = self.state().raise(Event::Sync);
        match action {
            Action::Send => {
                let rewrite = self.plan_rewrite(Some(&edit));
                let sent = self.send_changes(Maturity::Finished, Some(edit)).await;
                self.note_sent(&sent, rewrite).await;
                sent
            }
            Action::Refuse(flaw) => Err(self.flaw_error(flaw)),
            _ => Err(self.stale()),
        }
    }

    /// Gives up a draft whose name another client has taken: by creating a file that had to be new, or
    /// by renaming one that was appended to.
    pub(crate) fn note_name_taken(&self) {
        let action = self.state().raise(Event::NameTaken);
        if let Action::Discard(_) = action {
            self.note_lost_bytes(&Flaw::NameTaken.to_string());
            self.discard();
        }
    }

    /// Records the changes as lost, if they include bytes.
    fn note_lost_bytes(&self, why: &str) {
        if self.state().has_written_bytes() {
            self.note_lost(why);
        }
    }

    /// Takes the draft's name away, so that its path shows the store's version again.
    pub(crate) fn discard(&self) {
        if let Some(path) = self.path() {
            self.service.drafts.forget(&path, self);
            self.set_path(None);
        }
        if self.is_given_up() {
            self.stop_saving();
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
        state.rescued == Some(state.modified)
    }

    /// Ends the early upload for good. Returns the path, if there are written bytes that must be kept.
    async fn stop_sending(&self) -> Option<String> {
        let path = self.path().filter(|_| self.is_changed())?;
        // A write that still comes must not begin another upload.
        let upload = std::mem::replace(&mut self.state().upload, UploadState::Failed);
        if let UploadState::Running(upload) = upload {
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
        self.stop_saving();
        let kept = match staged {
            Ok(file) if self.is_recoverable() => rescue::keep_staged(self, &file, WRITER_KILLED)
                .await
                .map(Some),
            Ok(_) => Ok(None),
            Err(error) => Err(error),
        };
        self.state().path = None;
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
            Ok(_) if self.is_recoverable() => tracing::warn!(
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
}
