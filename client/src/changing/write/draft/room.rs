//! Makes room in the staging directory for the bytes of a draft, which the caller has locked.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt as _;
use futures::future::BoxFuture;
use millpond_proto::{Refusal, compiled_once};
use tokio::time::timeout;

use crate::changing::write::staging::staged::StagedFile;
use crate::error::ClientError;

use super::Draft;
use super::life::Event;

/// Longest wait for another draft whose room is wanted. A rename may have locked that one, and
/// wait for the draft of the caller.
const ROOM_TIMEOUT: Duration = Duration::from_secs(60);

/// Takes the room for `range` from the staging budget, and frees some if necessary.
pub(super) async fn reserve(
    draft: &Draft,
    file: &StagedFile,
    range: &Range<u64>,
    copied: bool,
) -> Result<(), ClientError> {
    loop {
        let after = draft.state().content.staged_len_with(range);
        if !draft.state().content.stages_in(file) || file.held.set(after) {
            return Ok(());
        }
        // Sent parts of a stranded file would be in neither the store nor its unsent file.
        draft.check_heard_name();
        let is_stranded = !draft.belongs_to_path() && !draft.is_removed();
        let has_more_room = draft.io().free_unsent().await?
            || (!is_stranded && drop_stored_bytes(draft, copied).await?)
            || take_room_from_others(draft).boxed().await;
        if has_more_room {
            continue;
        }
        // Other drafts and programs may have freed room meanwhile.
        file.held.set_ceiling(None);
        if !file.held.set(after) {
            if is_stranded {
                return Err(draft.io().stale());
            }
            tracing::warn!(
                path = draft.path(),
                limit = draft.service.staging.limit(),
                unsent = draft.service.staging.unsent_bytes(),
                "no room for written data: staged files and files that could not be sent have reached --staging-size or --staging-reserve; remove unsent files or raise the limit"
            );
            return Err(draft.io().refusal_error("write", Refusal::NoSpace));
        }
    }
}

/// Drops staged bytes that the store has or can take now. Reports whether there were any.
pub(super) fn drop_stored_bytes(
    draft: &Draft,
    copied: bool,
) -> BoxFuture<'_, Result<bool, ClientError>> {
    Box::pin(
        async move { Ok(make_room(draft).await? || (!copied && send_log_for_room(draft).await?)) },
    )
}

/// Sends a log, so that its staged bytes can be dropped. Reports whether it has sent any.
// Only once the store has its beginning. Until then its parts are sent early, as those of any new file.
async fn send_log_for_room(draft: &Draft) -> Result<bool, ClientError> {
    let has_written = || draft.state().content.has_written();
    let is_stored = draft.inode().is_some() || draft.state().content.base() > 0;
    if !draft.is_log() || !is_stored || !has_written() {
        return Ok(false);
    }
    Box::pin(draft.handle_locked(Event::LogIsDue)).await?;
    Ok(!has_written())
}

/// Releases staged bytes that the store has, so that others can be staged. Returns `false` if there are none.
async fn make_room(draft: &Draft) -> Result<bool, ClientError> {
    // Sent parts go first, and then unchanged ranges: the store has both.
    let found = draft
        .wait_until(|state| {
            let Some(file) = state.content.file().map(Arc::clone) else {
                return Some(None);
            };
            // Released bytes cannot be read or changed, so a file in a volume is flushed instead.
            let may_release = state.content.base() == 0 && !state.writes_back();
            let sent = state
                .upload
                .sent_part(&state.content)
                .filter(|_| may_release);
            if sent.is_none() && state.upload.is_busy() {
                return None;
            }
            Some(Some(file).zip(state.content.give_up_range(sent)))
        })
        .await;
    let Some((file, (range, line))) = found else {
        return Ok(false);
    };
    let at = Arc::clone(&file);
    draft
        .io()
        .blocking("clear", move || {
            // The note comes first. Otherwise the next client would take the cleared bytes for written zeros.
            at.append_to_note(Some(line))?;
            at.clear(range)
        })
        .await?;
    file.held.set(draft.state().content.staged_len());
    Ok(true)
}

/// Flushes the file of a volume that has the most staged bytes, and drops them, because this
/// locked draft has none left to drop. Reports whether another attempt to stage bytes may succeed.
#[compiled_once]
async fn take_room_from_others(draft: &Draft) -> bool {
    let droppable = |draft: &Draft| {
        let state = draft.state();
        state
            .content
            .file()
            .filter(|_| state.writes_back())
            .map_or(0, |_| state.content.staged_len())
    };
    // Only drafts without such bytes wait, and only for drafts with some, so there is no cycle.
    if draft.inode().is_none() || droppable(draft) > 0 {
        return false;
    }
    let others = draft.service.drafts.all().into_iter();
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
    let _ = send_log_for_room(&other).await;
    while let Ok(true) = make_room(&other).await {}
    droppable(&other) == 0
}
