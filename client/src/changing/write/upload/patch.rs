//! Flushes the draft of a file in a volume: sends only the written bytes, to the file's inode.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use bytes::BytesMut;
use futures::{StreamExt as _, TryStreamExt as _, stream};
use millpond_proto::{ErrorKind, PathChange, Refusal};
use millpond_ufs::inodes::{InodeStore, PatchUpload, Patched};
use millpond_ufs::{Attributes, Condition, Metadata};
use rangemap::RangeSet;
use tokio::time::timeout;

use crate::attr::Attr;
use crate::changing::write::draft::Draft;
use crate::changing::write::draft::inode::Edit;
use crate::changing::write::recovery::note::NoteLine;
use crate::cluster::target::Target;
use crate::error::ClientError;

use super::changed_parts::make_room;
use super::commit;
use super::early_upload::PARALLEL_PARTS;
use super::parts::FIRST;

/// Longest wait for another draft whose room is wanted. A rename may have locked that one, and
/// wait for the draft of the caller.
const ROOM_TIMEOUT: Duration = Duration::from_secs(60);

/// Makes the locked draft, with `edit`, the next generation of its inode. Returns the new attributes
/// if `target` is still a name of it.
pub(super) async fn send(
    draft: &Draft,
    target: &Target,
    edit: Option<Edit>,
) -> Result<Option<Arc<Attr>>, ClientError> {
    let volume = target.ufs.inodes().ok_or_else(|| refusal(draft))?;
    let (inode, generation) = draft.state().base_inode().ok_or_else(|| refusal(draft))?;
    let edit = match edit {
        // A patch extends the file to the end of its ranges.
        Some(Edit::Punch(hole)) => {
            let size = volume.stat_inode(inode).await?.size;
            Some(Edit::Punch(hole.start..hole.end.min(size)))
        }
        other => other,
    };
    draft.note_complete().await;
    let Patched { metadata, path } = match apply(draft, target, volume, edit.as_ref()).await {
        Err(error) if commit::needs_new_upload(&error) => {
            draft.state().upload.abort();
            apply(draft, target, volume, edit.as_ref()).await?
        }
        patched => patched?,
    };
    if let Some(early) = draft.state().upload.running_mut() {
        early.mark_ended();
    }
    let version = metadata
        .version
        .as_ref()
        .and_then(|version| version.inode());
    let is_foreign = version != Some((inode, generation + 1));
    let attr = match is_foreign || edit.is_some() {
        true => adopt_unstaged(draft, target, metadata, is_foreign).await?,
        false => commit::adopt_version(draft, target, metadata).await?,
    };
    let Some(below) = path else { return Ok(None) };
    if below == target.below {
        return Ok(Some(attr));
    }
    // The file was renamed, so other clients know it by another path.
    let path = target.path_of(&below);
    draft.set_last_path(path.clone());
    let changes = [PathChange {
        path,
        recursive: false,
    }];
    Box::pin(draft.service.metadata.announce(&changes)).await;
    Ok(None)
}

/// Sends the written bytes that no early upload has sent, and commits all.
async fn apply(
    draft: &Draft,
    target: &Target,
    volume: &dyn InodeStore,
    edit: Option<&Edit>,
) -> Result<Patched, ClientError> {
    let (size, mut condition) = commit::size_and_condition(draft);
    let upload = match commit::finish_early_parts(draft, target, size).await {
        Some(upload) => upload,
        None => target
            .ufs
            .upload(&target.below, &Attributes::default())
            .await?
            .into(),
    };
    let (Some(upload), Some((patch, unsent))) = (upload.as_patch(), draft.plan_patch(edit)) else {
        return Err(refusal(draft));
    };
    let _buffers = draft.service.staging.buffers.begin_upload();
    let sends = stream::iter(batches(unsent)).map(|ranges| send_batch(draft, upload, ranges));
    sends
        .buffer_unordered(PARALLEL_PARTS)
        .try_collect::<()>()
        .await?;
    if !draft.state().is_shared() {
        return Ok(upload.apply(patch, &condition).await?);
    }
    loop {
        let outdated = match upload.apply(patch.clone(), &condition).await {
            Err(error) if error.kind() == ErrorKind::Stale => error,
            applied => return Ok(applied?),
        };
        // While the lock holds, others have written only other ranges. It is checked after the
        // version is read, so that a process which freezes here overwrites no later holder.
        let version = volume.stat_inode(patch.inode).await?.version;
        condition = Condition::Version(version.filter(|_| !draft.has_lost_lock()).ok_or(outdated)?);
    }
}

fn refusal(draft: &Draft) -> ClientError {
    draft.refusal_error("patch", Refusal::NotPermitted)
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

/// Makes the version `metadata` the base. It has more than the staged changes, so nothing stays
/// staged.
async fn adopt_unstaged(
    draft: &Draft,
    target: &Target,
    metadata: Metadata,
    is_foreign: bool,
) -> Result<Arc<Attr>, ClientError> {
    let reading = &draft.service.reading;
    let attr = Arc::new(Attr::from_metadata(
        metadata,
        target.mount,
        &*target.ufs,
        &target.below,
    ));
    let version = reading.handle(reading.file_at_target(target, &attr)?, Arc::clone(&attr));
    if let Some(file) = draft.finish_patch(version, is_foreign) {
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
