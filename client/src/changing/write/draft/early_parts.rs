//! Starts the early upload of a draft, and sends its parts in the background.

use std::sync::Arc;

use millpond_ufs::Condition;
use millpond_ufs::parts::{FIRST, PartLayout};

use crate::changing::write::recovery::note::NoteLine;
use crate::changing::write::upload::early_upload::{EarlyUpload, PartToSend, UploadState};
use crate::changing::write::upload::send_part;
use crate::error::ClientError;

use super::flush::Maturity;
use super::reading::DraftBytes;
use super::{Draft, DraftState};

/// The beginning of an early upload, until this is dropped.
// It is dropped also if its task is cancelled. Otherwise a flush would wait for it forever.
struct UploadStart {
    draft: Arc<Draft>,
    /// The state that follows.
    outcome: UploadState,
}

impl Drop for UploadStart {
    fn drop(&mut self) {
        let parts = {
            let mut state = self.draft.state();
            if matches!(state.upload, UploadState::Starting) {
                // The file may have lost its name meanwhile, or got a base version.
                state.upload = match state.may_send_early() {
                    true => std::mem::take(&mut self.outcome),
                    false => UploadState::None,
                };
            }
            // Under the same lock, so that a write that waits for room finds parts in flight.
            state.next_parts()
        };
        self.draft.start_parts(parts);
        self.draft.ended.notify_waiters();
    }
}

impl DraftState {
    /// Reports whether parts may be sent while the file is written.
    fn may_send_early(&self) -> bool {
        let has_failed = matches!(self.upload, UploadState::Failed);
        self.path.is_some() && (self.content.base() == 0 || self.patches()) && !has_failed
    }

    /// Returns the number of the first part behind the base version. Only volumes send the parts of a
    /// file that has one early, and theirs all have the first length.
    fn first_early_part(&self) -> u32 {
        self.content.base().div_ceil(FIRST) as u32
    }

    /// Reports whether an early upload has to begin, because the file is long enough now. Then marks it as starting.
    fn begins_early_upload(&mut self) -> bool {
        let is_idle = matches!(self.upload, UploadState::None);
        let first =
            PartLayout::for_unknown_size(&self.abilities.parts).part(self.first_early_part());
        let begins = is_idle && self.may_send_early() && self.content.prefix() > first.end;
        if begins {
            self.upload = UploadState::Starting;
        }
        begins
    }

    /// Returns the layout of the early upload if a write at `offset` appends to a file that needs one.
    pub(super) fn layout_for_append(&self, offset: u64) -> Option<PartLayout> {
        let cut = PartLayout::for_unknown_size(&self.abilities.parts);
        let appends = offset == self.content.size() && offset == self.content.prefix();
        (appends && self.may_send_early() && offset >= cut.part(self.first_early_part()).end)
            .then_some(cut)
    }

    /// Marks all parts that may be sent now as in flight, and returns them.
    fn next_parts(&mut self) -> Vec<PartToSend> {
        std::iter::from_fn(|| self.next_part()).collect()
    }

    /// Marks the next part as in flight, and returns it, if it is complete and may be sent now.
    fn next_part(&mut self) -> Option<PartToSend> {
        if !self.may_send_early() || self.staged.file().is_none() {
            return None;
        }
        self.upload.running_mut()?.start_part(&self.content)
    }
}

impl Draft {
    /// Starts the early upload if the file is long enough, and otherwise sends the parts that are
    /// complete. Does not wait for the store.
    pub(super) fn send_early(&self) {
        let Some(draft) = self.shared_ref() else {
            return;
        };
        if !self.state().begins_early_upload() {
            let parts = self.state().next_parts();
            return draft.start_parts(parts);
        }
        let start = UploadStart {
            draft,
            outcome: UploadState::None,
        };
        self.service.cluster.tasks.start(async move {
            // The whole guard has to move into the task.
            let mut start = start;
            let started = start.draft.start_early_upload().await;
            start.outcome = started.unwrap_or_else(|error| {
                tracing::debug!(
                    path = start.draft.path(),
                    %error,
                    "the early upload could not be started; the file is sent when it is closed"
                );
                UploadState::Failed
            });
        });
    }

    /// Starts the upload, without sending a part yet.
    async fn start_early_upload(&self) -> Result<UploadState, ClientError> {
        let Some(path) = self.path() else {
            return Ok(UploadState::None);
        };
        let target = self.service.cluster.writable_target("write", &path).await?;
        let attributes = self.attributes_to_send(&target, None).await?;
        let is_conditional = self.state().condition(Maturity::Finished) != Condition::Any;
        let begun = (target.ufs).upload_with(&target.below, &attributes, is_conditional);
        let upload = begun.await?;
        self.note(NoteLine::Upload(upload.id().to_owned())).await;
        let first = self.state().first_early_part();
        let service = &self.service;
        let upload = EarlyUpload::new(service, upload, target, attributes, first, is_conditional);
        Ok(UploadState::Running(Box::new(upload)))
    }

    /// Starts to send `parts`. Each that ends starts the next.
    fn start_parts(self: &Arc<Self>, parts: Vec<PartToSend>) {
        for part in parts {
            let draft = Arc::clone(self);
            self.service.cluster.tasks.start(async move {
                let bytes = DraftBytes(&draft);
                let place = (part.number, part.range.clone());
                let staging = &draft.service.staging;
                let start_more = || draft.send_early();
                let upload = &*part.upload;
                let sent = send_part(staging, &part.window, upload, place, &bytes, start_more);
                draft.start_parts(draft.end_part(&part, sent.await));
            });
        }
    }

    /// Records whether `part` was sent, and wakes callers that wait for parts. Returns the next
    /// parts to send.
    fn end_part(&self, part: &PartToSend, sent: Result<(), ClientError>) -> Vec<PartToSend> {
        if let Err(error) = &sent {
            tracing::debug!(path = self.path(), number = part.number, %error, "a part was not sent");
        }
        let next = {
            let mut state = self.state();
            if let Some(upload) = state.upload.running_mut() {
                upload.end_part(part, sent);
            }
            // Under the same lock, so that a flush never finds no part in flight before the last
            // one was sent.
            state.next_parts()
        };
        self.ended.notify_waiters();
        next
    }

    /// Sends the rest of the early upload, up to its last part, and waits until no part is in
    /// flight. Aborts the upload if it cannot become the file `below`. The caller must have locked
    /// the draft.
    pub(super) async fn finish_early_parts(&self, below: &str) {
        if matches!(self.state().upload, UploadState::None | UploadState::Failed) {
            return;
        }
        let parts = self.wait_until(|state| {
            if matches!(state.upload, UploadState::Starting) {
                return None;
            }
            let (below, size) = ((!state.patches()).then_some(below), state.content.size());
            if let Some(upload) = state.upload.running_mut() {
                upload.begin_flush(below, size);
            }
            Some(state.next_parts())
        });
        let parts = parts.await;
        // Only a shared draft has an early upload.
        if let Some(draft) = self.shared_ref() {
            draft.start_parts(parts);
        }
        self.wait_until(|state| {
            match state.upload.running() {
                Some(upload) if upload.has_parts_in_flight() => return None,
                Some(upload) if !upload.fits_flush() => state.upload.abort(),
                _ => {}
            }
            Some(())
        })
        .await;
    }

    /// Waits until `done` returns a value for the state, which is checked whenever a part has ended.
    pub(super) async fn wait_until<T>(
        &self,
        mut done: impl FnMut(&mut DraftState) -> Option<T>,
    ) -> T {
        loop {
            // It is registered before the check: a part that ends in between wakes only those who
            // wait already.
            let ended = self.ended.notified();
            tokio::pin!(ended);
            ended.as_mut().enable();
            if let Some(found) = done(&mut self.state()) {
                return found;
            }
            ended.await;
        }
    }
}
