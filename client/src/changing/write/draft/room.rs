//! Makes room in the staging directory for the bytes of a draft.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt as _;
use futures::future::BoxFuture;
use millpond_proto::Refusal;
use tokio::time::timeout;

use crate::changing::write::recovery::note::NoteLine;
use crate::changing::write::staging::staged::{Staged, StagedFile};
use crate::changing::write::upload::early_upload::UploadState;
use crate::error::ClientError;

use super::Draft;
use super::life::Event;

/// Longest wait for another draft whose room is wanted. A rename may have locked that one, and
/// wait for the draft of the caller.
const ROOM_TIMEOUT: Duration = Duration::from_secs(60);

impl Draft {
    /// Drops staged bytes that the store has or can take now. Reports whether there were any.
    pub(super) fn drop_stored_bytes(
        &self,
        copied: bool,
    ) -> BoxFuture<'_, Result<bool, ClientError>> {
        Box::pin(async move {
            Ok(self.make_room().await? || (!copied && self.send_log_for_room().await?))
        })
    }

    /// Takes the room for `range` from the staging budget, and frees some if necessary.
    pub(super) async fn reserve_room(
        &self,
        file: &StagedFile,
        range: &Range<u64>,
        copied: bool,
    ) -> Result<(), ClientError> {
        loop {
            let after = self.state.lock().content.staged_len_with(range);
            if !self.stages_in(file) || file.held.set(after) {
                return Ok(());
            }
            // Sent parts of a stranded file would be in neither the store nor its unsent file.
            let is_stranded = self.is_stranded();
            let has_more_room = self.free_unsent().await?
                || (!is_stranded && self.drop_stored_bytes(copied).await?)
                || self.take_room_from_others().boxed().await;
            if has_more_room {
                continue;
            }
            // Other drafts and programs may have freed room meanwhile.
            file.held.set_ceiling(None);
            if !file.held.set(after) {
                if is_stranded {
                    return Err(self.stale());
                }
                tracing::warn!(
                    path = self.path(),
                    limit = self.service.staging.limit(),
                    unsent = self.service.staging.unsent_bytes(),
                    "no room for written data: staged files and files that could not be sent have reached --staging-size or --staging-reserve; remove unsent files or raise the limit"
                );
                return Err(self.refusal_error("write", Refusal::NoSpace));
            }
        }
    }

    /// Does the same as [`Staging::free_unsent`](crate::changing::write::Staging::free_unsent).
    pub(super) async fn free_unsent(&self) -> Result<bool, ClientError> {
        let staging = Arc::clone(&self.service.staging);
        if staging.unsent_bytes() == 0 {
            return Ok(false);
        }
        self.blocking("look through", move || Ok(staging.free_unsent()))
            .await
    }

    /// Sends a log, so that its staged bytes can be dropped. Reports whether it has sent any.
    // Only once the store has its beginning. Until then its parts are sent early, as those of any new file.
    async fn send_log_for_room(&self) -> Result<bool, ClientError> {
        let has_written = || self.state().content.has_written();
        let is_stored = self.inode().is_some() || self.state().content.base() > 0;
        if !self.is_log() || !is_stored || !has_written() {
            return Ok(false);
        }
        Box::pin(self.handle_locked(Event::LogIsDue)).await?;
        Ok(!has_written())
    }

    /// Releases staged bytes that the store has, so that others can be staged. Returns `false` if there are none.
    async fn make_room(&self) -> Result<bool, ClientError> {
        // Sent parts go first, and then unchanged ranges: the store has both.
        let found = self
            .wait_until(|state| {
                let Staged::File(file) = &state.staged else {
                    return Some(None);
                };
                let file = Arc::clone(file);
                if matches!(state.upload, UploadState::Starting) {
                    return None;
                }
                if let Some(sending) = state.upload.running() {
                    let there = sending
                        .sent_ranges()
                        .find(|part| state.content.is_staged(part));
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
        self.blocking("clear", move || {
            // The note comes first. Otherwise the next client would take the cleared bytes for written zeros.
            at.append_to_note(Some(line))?;
            at.clear(range)
        })
        .await?;
        file.held.set(self.state().content.staged_len());
        Ok(true)
    }

    /// Flushes the file of a volume that has the most staged bytes, and drops them, because this
    /// locked draft has none left to drop. Reports whether another attempt to stage bytes may succeed.
    async fn take_room_from_others(&self) -> bool {
        let droppable = |draft: &Self| {
            let state = draft.state();
            state
                .staged
                .file()
                .filter(|_| state.writes_back())
                .map_or(0, |_| state.content.staged_len())
        };
        // Only drafts without such bytes wait, and only for drafts with some, so there is no cycle.
        if self.inode().is_none() || droppable(self) > 0 {
            return false;
        }
        let others = self.service.drafts.all().into_iter();
        let fullest = others
            .map(|other| (droppable(&other), other))
            .max_by_key(|(len, _)| *len);
        let Some((1.., other)) = fullest else {
            return false;
        };
        let Ok(_lock) = timeout(ROOM_TIMEOUT, other.lock()).await else {
            return false;
        };
        // Its own writer hears of a failure at the next flush.
        let _ = other.send_log_for_room().await;
        while let Ok(true) = other.make_room().await {}
        droppable(&other) == 0
    }
}
