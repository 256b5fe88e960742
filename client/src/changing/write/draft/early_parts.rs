//! Starts the early upload of a draft, and sends its parts in the background.

use std::sync::Arc;

use millpond_ufs::Condition;

use crate::changing::write::recovery::note::NoteLine;
use crate::changing::write::upload::early_upload::{EarlyUpload, PartToSend};
use crate::changing::write::upload::send_part;
use crate::error::ClientError;

use super::Draft;
use super::reading::DraftBytes;
use super::state::Maturity;
use super::upload::{DraftUpload, Early};

/// The beginning of an early upload, until this is dropped.
// It is dropped also if its task is cancelled. Otherwise a flush would wait for it forever.
struct UploadStart {
    draft: Arc<Draft>,
    /// The state that follows.
    outcome: Early,
}

impl Drop for UploadStart {
    fn drop(&mut self) {
        let parts = {
            let mut state = self.draft.state();
            // The file may have lost its name meanwhile, or got a base version.
            let is_wanted = state.may_send_early();
            state.upload.on_started(&mut self.outcome, is_wanted);
            // Under the same lock, so that a write that waits for room finds parts in flight.
            state.next_parts()
        };
        start_parts(&self.draft, parts);
        self.draft.ended.notify_waiters();
    }
}

/// Starts the early upload if the file is long enough, and otherwise sends the parts that are
/// complete. Does not wait for the store.
pub(super) fn send(draft: &Draft) {
    let Some(shared) = draft.shared_ref() else {
        return;
    };
    let begins = {
        let state = &mut *draft.state();
        state.may_send_early() && state.upload.begins_early(&state.content)
    };
    if !begins {
        let parts = draft.state().next_parts();
        return start_parts(&shared, parts);
    }
    let start = UploadStart {
        draft: shared,
        outcome: Early::None,
    };
    draft.service.cluster.tasks.start(async move {
        // The whole guard has to move into the task.
        let mut start = start;
        let started = start_upload(&start.draft).await;
        start.outcome = started.unwrap_or_else(|error| {
            tracing::debug!(
                path = start.draft.path(),
                %error,
                "the early upload could not be started; the file is sent when it is closed"
            );
            Early::Failed
        });
    });
}

/// Starts the upload, without sending a part yet.
async fn start_upload(draft: &Draft) -> Result<Early, ClientError> {
    let Some(path) = draft.path() else {
        return Ok(Early::None);
    };
    let target = draft
        .service
        .cluster
        .writable_target("write", &path)
        .await?;
    let attributes = draft.attributes_to_send(&target, None).await?;
    let is_conditional = draft.state().condition(Maturity::Finished) != Condition::Any;
    let begun = (target.ufs).upload(&target.below, &attributes, is_conditional);
    let upload = begun.await?;
    draft
        .io()
        .note(NoteLine::Upload(upload.id().to_owned()))
        .await;
    let first = DraftUpload::first_early_part(&draft.state().content);
    let service = &draft.service;
    let upload = EarlyUpload::new(service, upload, target, attributes, first, is_conditional);
    Ok(Early::Running(Box::new(upload)))
}

/// Starts to send `parts`. Each that ends starts the next.
fn start_parts(draft: &Arc<Draft>, parts: Vec<PartToSend>) {
    for part in parts {
        let tasks = &draft.service.cluster.tasks;
        let draft = Arc::clone(draft);
        tasks.start(async move {
            let bytes = DraftBytes(&draft);
            let place = (part.number, part.range.clone());
            let staging = &draft.service.staging;
            let start_more = || send(&draft);
            let upload = &*part.upload;
            let sent = send_part(staging, &part.window, upload, place, &bytes, start_more);
            let sent = sent.await;
            start_parts(&draft, end_part(&draft, &part, sent));
        });
    }
}

/// Records whether `part` was sent, and wakes callers that wait for parts. Returns the next
/// parts to send.
fn end_part(draft: &Draft, part: &PartToSend, sent: Result<(), ClientError>) -> Vec<PartToSend> {
    if let Err(error) = &sent {
        tracing::debug!(path = draft.path(), number = part.number, %error, "a part was not sent");
    }
    let next = {
        let mut state = draft.state();
        state.upload.end_part(part, sent);
        // Under the same lock, so that a flush never finds no part in flight before the last
        // one was sent.
        state.next_parts()
    };
    draft.ended.notify_waiters();
    next
}

/// Sends the rest of the early upload, up to its last part, and waits until no part is in
/// flight. Aborts the upload if it cannot become the file `below`. The caller must have locked
/// the draft.
pub(super) async fn finish(draft: &Draft, below: &str) {
    if !draft.state().upload.has_begun() {
        return;
    }
    let parts = draft.wait_until(|state| {
        if state.upload.is_starting() {
            return None;
        }
        let below = (!state.patches()).then_some(below);
        let size = state.content.size();
        state.upload.on_whole(below, size);
        Some(state.next_parts())
    });
    let parts = parts.await;
    // Only a shared draft has an early upload.
    if let Some(draft) = draft.shared_ref() {
        start_parts(&draft, parts);
    }
    draft.wait_until(|state| state.upload.finish_parts()).await;
}
