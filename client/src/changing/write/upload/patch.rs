//! Flushes the draft of a file in a volume: sends only the written bytes, to the file's inode.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use bytes::BytesMut;
use futures::{StreamExt as _, TryStreamExt as _, stream};
use millpond_proto::{ErrorKind, Refusal};
use millpond_ufs::inodes::{Patch, PatchUpload, Patched};
use millpond_ufs::{Attributes, Condition};
use rangemap::RangeSet;
use tokio::time::timeout;

use crate::attr::Attr;
use crate::changing::write::draft::{Draft, DraftState, OnConflict};
use crate::changing::write::recovery::note::NoteLine;
use crate::cluster::target::Target;
use crate::error::ClientError;

use super::changed_parts::make_room;
use super::commit;
use super::early_upload::{PARALLEL_PARTS, PartState};
use super::parts::FIRST;

/// Longest wait for another draft whose room is wanted. A rename may have locked that one, and
/// wait for the draft of the caller.
const ROOM_TIMEOUT: Duration = Duration::from_secs(60);

/// Makes the locked draft the next generation of its inode. Returns the new attributes if `target`
/// is still a name of it.
pub(super) async fn send(draft: &Draft, target: &Target) -> Result<Option<Arc<Attr>>, ClientError> {
    draft.note_complete().await;
    let Patched { metadata, path } = match apply(draft, target).await {
        Err(error) if commit::needs_new_upload(&error) => {
            draft.state().upload.abort();
            apply(draft, target).await?
        }
        patched => patched?,
    };
    if let Some(early) = draft.state().upload.running_mut() {
        early.mark_ended();
    }
    let expected = draft
        .state()
        .base_inode()
        .map(|(inode, generation)| (inode, generation + 1));
    let attr = if metadata
        .version
        .as_ref()
        .and_then(|version| version.inode())
        == expected
    {
        commit::adopt_version(draft, target, metadata).await?
    } else {
        let attr = Attr::from_metadata(metadata, target.mount, &*target.ufs, &target.below);
        adopt_merged(draft, target, Arc::new(attr)).await?
    };
    // Another client may have removed or renamed the file.
    match path {
        Some(below) if below == target.below => return Ok(Some(attr)),
        Some(below) => {
            let (drafts, path) = (&draft.service.drafts, target.path_of(&below));
            drafts.forget(&target.path, draft);
            if let Some(shared) = draft.shared_ref() {
                drafts.insert(&path, &shared);
            }
            draft.set_path(Some(path));
        }
        None => draft.discard(),
    }
    Ok(None)
}

/// Sends the written bytes that no early upload has sent, and commits all.
async fn apply(draft: &Draft, target: &Target) -> Result<Patched, ClientError> {
    let (size, mut condition) = commit::size_and_condition(draft);

    let upload = match commit::finish_early_parts(draft, target, size).await {
        Some(upload) => upload,
        None => target
            .ufs
            .upload(&target.below, &Attributes::default())
            .await?
            .into(),
    };
    let planned = draft.state().plan_patch();
    let (Some(upload), Some((patch, unsent))) = (upload.as_patch(), planned) else {
        return Err(draft.refusal_error("patch", Refusal::NotPermitted));
    };
    let _buffers = draft.service.staging.buffers.begin_upload();
    let sends = stream::iter(batches(unsent)).map(|ranges| send_batch(draft, upload, ranges));
    sends
        .buffer_unordered(PARALLEL_PARTS)
        .try_collect::<()>()
        .await?;
    let Some(volume) = target.ufs.inodes().filter(|_| draft.state().is_shared()) else {
        return Ok(upload.apply(patch, &condition).await?);
    };
    loop {
        let outdated = match upload.apply(patch.clone(), &condition).await {
            Err(error) if error.kind() == ErrorKind::Stale => error,
            applied => return Ok(applied?),
        };
        // While the lock holds, others have written only other ranges. It is checked after the
        // version is read, so that a process which freezes here overwrites no later holder.
        let version = volume.stat_inode(patch.inode).await?.version;
        let is_lost = draft
            .state()
            .lock_lease
            .as_deref()
            .is_some_and(|(locks, lease)| locks.is_over(*lease));
        condition = Condition::Version(version.filter(|_| !is_lost).ok_or(outdated)?);
    }
}

impl DraftState {
    /// Returns the patch of this draft, and its ranges that are not sent yet.
    fn plan_patch(&self) -> Option<(Patch, RangeSet<u64>)> {
        let (base, content) = (self.base.as_ref()?.attr(), &self.content);
        let mut unsent = content.written();
        let patch = Patch {
            inode: base.inode()?,
            cut: Some(content.base()).filter(|kept| *kept < base.size),
            written: unsent.iter().cloned().collect(),
            // A length that was not changed here must not undo the cut of another client.
            min_size: if content.size() > content.base() {
                content.size()
            } else {
                0
            },
            modified: self.modified,
            attributes: self.change.clone(),
        };
        if let Some(early) = self.upload.running() {
            let sent = early
                .parts
                .iter()
                .filter(|(_, state)| **state == PartState::Sent);
            sent.for_each(|(number, _)| unsent.remove(early.cut.part(*number)));
        }
        Some((patch, unsent))
    }
}

/// Groups `ranges` into batches of one part's length, so that scattered writes share their blocks.
fn batches(ranges: RangeSet<u64>) -> Vec<Vec<Range<u64>>> {
    let (mut batches, mut batch, mut room) = (Vec::new(), Vec::new(), FIRST);
    for Range { mut start, end } in ranges {
        while start < end {
            let len = room.min(end - start);
            batch.push(start..start + len);
            (start, room) = (start + len, room - len);
            if room == 0 {
                batches.push(std::mem::take(&mut batch));
                room = FIRST;
            }
        }
    }
    batches.extend((!batch.is_empty()).then_some(batch));
    batches
}

async fn send_batch(
    draft: &Draft,
    upload: &dyn PatchUpload,
    ranges: Vec<Range<u64>>,
) -> Result<(), ClientError> {
    let len: u64 = ranges.iter().map(|range| range.end - range.start).sum();
    let _memory = draft.service.staging.memory_to_send(len).await;
    let data = match &ranges[..] {
        [range] => draft.read_part(range.clone()).await?,
        ranges => {
            let mut data = BytesMut::with_capacity(len as usize);
            for range in ranges {
                data.extend_from_slice(&draft.read_range(range.clone()).await?);
            }
            data.freeze()
        }
    };
    Ok(upload.send(&ranges, data).await?)
}

/// Makes `attr` the base version. It also has changes of another client, so nothing stays staged.
async fn adopt_merged(
    draft: &Draft,
    target: &Target,
    attr: Arc<Attr>,
) -> Result<Arc<Attr>, ClientError> {
    let reading = &draft.service.reading;
    let version = reading.handle(reading.file_at_target(target, &attr)?, Arc::clone(&attr));
    let staged = {
        let mut state = draft.state();
        let staged = state.staged.file().map(Arc::clone);
        state.replace_base(Arc::new(version));
        (state.change, state.has_foreign_changes) = (Default::default(), true);
        if state.is_shared() {
            state.on_conflict = OnConflict::Merge { has_merged: true };
        }
        staged
    };
    if let Some(file) = staged {
        let noting = move || file.append_to_note(Some(NoteLine::Stored));
        draft.blocking("write the note of", noting).await?;
    }
    Ok(attr)
}

/// Flushes the file of a volume that has the most staged bytes, and drops them, because the locked
/// `draft` has none left to drop. Reports whether another attempt to stage bytes may succeed.
pub(crate) async fn take_room_from_others(draft: &Draft) -> bool {
    let droppable = |draft: &Draft| {
        let state = draft.state();
        state
            .staged
            .file()
            .filter(|_| state.writes_back())
            .map_or(0, |_| state.content.staged_len())
    };
    // Only drafts without such bytes wait, and only for drafts with some, so there is no cycle.
    if draft.inode().is_none() || droppable(draft) > 0 {
        return false;
    }
    let others = draft.service.drafts.in_tree("/").into_iter();
    let fullest = others
        .map(|(_, other)| (droppable(&other), other))
        .max_by_key(|(len, _)| *len);
    let Some((1.., other)) = fullest else {
        return false;
    };
    let Ok(_lock) = timeout(ROOM_TIMEOUT, other.lock()).await else {
        return false;
    };
    // Its own writer hears of a failure at the next flush.
    let _ = other.send_log_for_room().await;
    while let Ok(true) = make_room(&other).await {}
    droppable(&other) == 0
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn short_ranges_share_a_batch_and_long_ones_are_cut() {
        let ranges = [0..10, 20..20 + FIRST, 2 * FIRST..2 * FIRST + 1];
        let first = [0..10, 20..10 + FIRST];
        let second = [10 + FIRST..20 + FIRST, 2 * FIRST..2 * FIRST + 1];
        assert_eq!(batches(ranges.into_iter().collect()), [first, second]);
    }
}
