//! Changes of a file whose early upload is in progress.

use std::ops::Range;
use std::sync::Arc;

use millpond_proto::Refusal;

use crate::changing::write::draft::{Draft, DraftState};
use crate::changing::write::recovery::note::NoteLine;
use crate::changing::write::staging::staged::Staged;
use crate::error::ClientError;

use super::early_upload;
use super::early_upload::{PartState, UploadState};

impl DraftState {
    /// Prepares a change of `range`: parts that overlap it will be sent again. Returns `false` if bytes of it were sent
    /// and released, and `None` if a part in flight has to be waited for.
    pub(crate) fn free_parts(&mut self, range: &Range<u64>) -> Option<bool> {
        if self.content.is_released(range) {
            return Some(false);
        }
        // A write beyond the end of the file also changes the bytes before it, to zeros.
        let range = range.start.min(self.content.size())..range.end;
        let Some(sending) = self.upload.running_mut() else {
            return Some(true);
        };
        let parts = sending.overlapping(&range);
        let is_any = |fate| {
            let mut parts = parts.iter();
            parts.any(|number| sending.parts.get(number) == Some(&fate))
        };
        // A part in flight arrives with its old bytes. Only after that is it certain that the repeated part replaces
        // it.
        if is_any(PartState::InFlight) {
            return None;
        }
        if is_any(PartState::Failed) {
            // The failed part could still arrive, and replace the one that is sent again.
            self.upload.abort();
            return Some(true);
        }
        for number in parts {
            sending.parts.remove(&number);
        }
        sending.is_whole = false;
        Some(true)
    }
}

/// Prepares a change of `range`: parts that overlap it will be sent again. Must be called before the change.
///
/// # Errors
/// Refused as `NoSpace` if bytes of it were sent and released.
pub(crate) async fn prepare_change(draft: &Draft, range: &Range<u64>) -> Result<(), ClientError> {
    match early_upload::wait_until(draft, |state| state.free_parts(range)).await {
        true => Ok(()),
        false => Err(released_error(draft)),
    }
}

/// Prepares a cut to `size`: abandons the upload if parts beyond it were sent.
pub(crate) async fn prepare_cut(draft: &Draft, size: u64) -> Result<(), ClientError> {
    let is_free = early_upload::wait_until(draft, |state| {
        let Some(sending) = state.upload.running() else {
            return Some(true);
        };
        let last = sending.parts.keys().next_back();
        if last.is_none_or(|last| sending.cut.part(*last).end <= size) {
            return Some(true);
        }
        if sending.has_parts_in_flight() {
            return None;
        }
        if size > 0 && state.content.has_released() {
            return Some(false);
        }
        state.upload.abort();
        Some(true)
    })
    .await;
    match is_free {
        true => Ok(()),
        false => Err(released_error(draft)),
    }
}

/// Returns the error for a change of released bytes, and logs its cause.
fn released_error(draft: &Draft) -> ClientError {
    tracing::warn!(
        path = draft.path(),
        limit = draft.service.staging.limit(),
        "cannot change bytes that were uploaded and removed to stay within --staging-size; close the file first, or raise the limit"
    );
    draft.refusal_error("change", Refusal::NoSpace)
}

/// Releases staged bytes that the store has, so that others can be staged. Returns `false` if there are none.
pub(crate) async fn make_room(draft: &Draft) -> Result<bool, ClientError> {
    // Sent parts go first, and then unchanged ranges: the store has both.
    let found = early_upload::wait_until(draft, |state| {
        let Staged::File(file) = &state.staged else {
            return Some(None);
        };
        let file = Arc::clone(file);
        if matches!(state.upload, UploadState::Starting) {
            return None;
        }
        if let Some(sending) = state.upload.running() {
            let mut sent = sending
                .parts
                .iter()
                .filter(|(_, fate)| **fate == PartState::Sent);
            let there = sent.find_map(|(number, _)| {
                let part = sending.cut.part(*number);
                state.content.is_staged(&part).then_some(part)
            });
            // Released bytes cannot be read or changed, so a file in a volume is flushed instead.
            let may_release = state.content.base() == 0 && !state.writes_back();
            if let Some(part) = there.filter(|_| may_release) {
                state.content.release(part.clone());
                return Some(Some((file, NoteLine::Released(part.clone()), part)));
            }
            if sending.has_parts_in_flight() {
                return None;
            }
        }
        let clean = state.content.unstage_clean_range();
        Some(clean.map(|range| (file, NoteLine::Dropped(range.clone()), range)))
    })
    .await;
    let Some((file, line, range)) = found else {
        return Ok(false);
    };
    let at = Arc::clone(&file);
    draft
        .blocking("clear", move || {
            // The note comes first. Otherwise the next client would take the cleared bytes for written zeros.
            at.append_to_note(Some(line))?;
            at.clear(range)
        })
        .await?;
    file.held.set(draft.state().content.staged_len());
    Ok(true)
}
