//! Turns a draft into a version of its file.

use std::ops::Range;
use std::sync::Arc;

use futures::{StreamExt as _, TryStreamExt as _, stream};
use millpond_proto::{ErrorKind, Refusal};
use millpond_ufs::{Abilities, AttributeChange, Attributes, Condition, Metadata, Upload};

use crate::attr::Attr;
use crate::changing::names::entry_changes;
use crate::changing::write::draft::inode::Edit;
use crate::changing::write::draft::{Draft, OnConflict, SendProgress};
use crate::changing::write::recovery::note::NoteLine;
use crate::changing::write::staging::staged::IN_MEMORY;
use crate::cluster::target::Target;
use crate::error::ClientError;

use super::cache_fill;
use super::early_upload;
use super::early_upload::{EarlyUpload, PARALLEL_PARTS, PartState, UploadState};
use super::parts::{self, UploadPart};
use super::{holes, patch};

/// Most times that the changes of other clients are merged while one file is sent. Each time, another client was
/// faster.
const MERGES: u32 = 100;

/// Most uploads of one long file.
// A store that copies no parts needs three: one that refuses copies, one that refuses copies without checksums, and one
// with all bytes.
const UPLOADS: u32 = 4;

/// Makes the draft the store's new version, if it has changes and a name. The caller must have locked it.
pub(crate) async fn send_changes(draft: &Draft) -> Result<(), ClientError> {
    match draft.is_changed() {
        true => send_with(draft, None).await,
        false => Ok(()),
    }
}

/// Does the same as [`send_changes`], also without changes. In a volume, `edit` follows them.
pub(crate) async fn send_with(draft: &Draft, edit: Option<Edit>) -> Result<(), ClientError> {
    let Some(path) = draft.path() else {
        return Ok(());
    };
    let target = draft
        .service
        .cluster
        .writable_target("write", &path)
        .await?;
    let inode = draft.inode_id();
    // The same number means another file in another volume.
    if inode.is_some_and(|(mount, _)| mount != target.mount) {
        return Err(ClientError::Stale { path });
    }
    let mut changes = entry_changes(&target);
    if draft.state().base.is_some() {
        changes.truncate(1);
    }
    let sending = async {
        if inode.is_some() {
            return match Box::pin(patch::send(draft, &target, edit)).await {
                Err(error) => Err(handle_failure(draft, path, error).await),
                sent => sent,
            };
        }
        match send_merged(draft, &target).await {
            Ok(Some(metadata)) => adopt_version(draft, &target, metadata).await.map(Some),
            Ok(None) => Ok(None),
            Err(error) => Err(handle_failure(draft, path, error).await),
        }
    };
    let metadata = &draft.service.metadata;
    let begun = metadata.cache.seq();
    draft.state().progress.begin();
    let sent = metadata.change(&changes, Box::pin(sending)).await;
    draft.state().progress.end();
    // A new file in a volume has got its inode.
    if draft.inode_id() != inode
        && let Some(shared) = draft.shared_ref()
    {
        draft.service.drafts.insert(&target.path, &shared);
    }
    if let Some(attr) = sent? {
        metadata.cache_written(&target.path, attr, begun);
    }
    Ok(())
}

/// Sends the draft, and returns the metadata of the new version. If other clients share the file and were faster,
/// merges their changes first. Returns `None` if the store's version already has everything.
async fn send_merged(draft: &Draft, target: &Target) -> Result<Option<Metadata>, ClientError> {
    let mut merges = 0;
    loop {
        let attributes = draft.attributes_to_send(target).await?;
        draft.note_complete().await;
        let sent = match send(draft, target, &attributes).await {
            Err(error) => sent_by_earlier_attempt(draft, target, error).await,
            sent => sent,
        };
        match sent {
            Ok(metadata) => return Ok(Some(metadata)),
            Err(error) if merges < MERGES && draft.can_be_merged(&error) => {
                merges += 1;
                if !draft.merge(target).await? {
                    return Err(error);
                }
                if !draft.is_changed() {
                    return Ok(None);
                }
            }
            Err(error) => return Err(error),
        }
    }
}

/// Returns the metadata of the store's version if `error` only means that an earlier attempt has sent this
/// draft. Returns `error` otherwise.
async fn sent_by_earlier_attempt(
    draft: &Draft,
    target: &Target,
    error: ClientError,
) -> Result<Metadata, ClientError> {
    let is_conflict = error.refusal() == Some(Refusal::Exists)
        || matches!(error.kind(), ErrorKind::Stale | ErrorKind::NotFound);
    let may_be_stored = matches!(draft.state().progress, SendProgress::Uncertain);
    if is_conflict && may_be_stored && draft.service.has_all_bytes(draft, target).await? {
        return Ok(target.ufs.stat(&target.below).await?);
    }
    Err(error)
}

/// Brings the draft and its note into the right state after it could not be sent because of `error`. Returns the
/// error for the caller.
async fn handle_failure(draft: &Draft, path: String, error: ClientError) -> ClientError {
    if was_created_by_other(draft, &error) {
        // The file may be a lock. It must not appear later, after the other client has removed its own.
        draft.note_name_taken();
        return error;
    }
    // The caller learns that the call failed. So the next client must not send the file.
    draft.note(NoteLine::Changing).await;
    match was_replaced_by_other(draft, &error) {
        // Another client created the file meanwhile. For the caller that is the same as if its base version had
        // been replaced.
        true => ClientError::Stale { path },
        false => error,
    }
}

/// Reports whether `error` means that another client created the file, which had to be new.
fn was_created_by_other(draft: &Draft, error: &ClientError) -> bool {
    error.refusal() == Some(Refusal::Exists) && draft.state().exclusive
}

/// Reports whether `error` means that another client created the file, and its version must not be replaced.
fn was_replaced_by_other(draft: &Draft, error: &ClientError) -> bool {
    error.refusal() == Some(Refusal::Exists) && !draft.state().exclusive
}

/// Sends the draft as it is now. Continues the upload that began while the file was written, if there is one.
async fn send(
    draft: &Draft,
    target: &Target,
    attributes: &Attributes,
) -> Result<Metadata, ClientError> {
    let (size, condition) = size_and_condition(draft);
    if condition != Condition::Any {
        draft.service.cluster.find_conditions_of(&target.ufs);
    }
    if let Some(sending) = finish_early_parts(draft, target, size).await {
        match complete_early_upload(draft, target, sending, attributes).await {
            Err(error) if needs_new_upload(&error) && !draft.state().content.has_released() => {
                tracing::info!(path = target.path, %error, "the upload failed, sending the file again");
            }
            sent => return sent,
        }
    }
    if size <= parts::FIRST.min(target.abilities.parts.max) {
        // Shorter files are in memory already, and are sent from there.
        let _memory = match size > IN_MEMORY {
            true => Some(draft.service.staging.memory_to_send(size).await),
            false => None,
        };
        let data = draft.read_range(0..size).await?;
        let put = target.ufs.put(&target.below, data, attributes, &condition);
        return Ok(put.await?);
    }
    let _buffers = draft.service.staging.buffers.begin_upload();
    let mut abilities = target.abilities;
    let mut tries = 0;
    loop {
        tries += 1;
        let upload = target.ufs.upload(&target.below, attributes).await?;
        draft.note(NoteLine::Upload(upload.id().to_owned())).await;
        let sent = send_all(draft, target, &abilities, &*upload).await;
        let Err(error) = sent else {
            return sent;
        };
        abort(&*upload, &target.path).await;
        if !needs_new_upload(&error) || tries == UPLOADS {
            return Err(error);
        }
        tracing::info!(path = target.path, %error, "the upload failed, sending the file again");
        // The store may know its limits better after the refusal. If not, equal parts without copies are accepted
        // by every store.
        let unfit = error.kind() == ErrorKind::Unsupported;
        abilities = target.ufs.abilities();
        abilities.parts.equal |= unfit;
        abilities.copy_parts &= !unfit || tries < UPLOADS - 1;
    }
}

/// Returns the length of the file, and the condition under which it may be replaced.
pub(super) fn size_and_condition(draft: &Draft) -> (u64, Condition) {
    // A file that was locked is written by several clients in turn, so it may only replace the version that it was
    // merged with.
    let state = draft.state();
    let size = state.content.size();
    let is_careful = state.on_conflict != OnConflict::Replace;
    let condition = match (&state.base, is_careful) {
        (None, _) if state.exclusive => Condition::Absent,
        (None, true) => Condition::Absent,
        (Some(base), true) => Condition::Version(base.source().version.clone()),
        (_, false) => Condition::Any,
    };
    (size, condition)
}

/// Sends the rest of the early upload, waits until no part is in flight, and returns the upload; `None` if there is
/// none, or it cannot become the file `target` of `size` bytes.
pub(super) async fn finish_early_parts(
    draft: &Draft,
    target: &Target,
    size: u64,
) -> Option<Arc<dyn Upload>> {
    early_upload::wait_until(draft, |state| {
        (!matches!(state.upload, UploadState::Starting)).then_some(())
    })
    .await;
    let below = {
        let state = draft.state();
        // A patch goes to the inode, whichever path its upload began with.
        let patch = state.upload.running().filter(|_| state.patches());
        patch.map_or(&target.below, |patch| &patch.below).clone()
    };
    early_upload::send_last_parts(draft, &below, size);
    early_upload::wait_until(draft, |state| {
        let Some(sending) = state.upload.running() else {
            return Some(None);
        };
        if sending.has_parts_in_flight() {
            return None;
        }
        if !sending.can_become(&below, size) {
            state.upload.abort();
            return Some(None);
        }
        Some(Some(Arc::clone(&sending.upload)))
    })
    .await
}

/// Sends the parts that the early upload still lacks, and completes it.
async fn complete_early_upload(
    draft: &Draft,
    target: &Target,
    upload: Arc<dyn Upload>,
    attributes: &Attributes,
) -> Result<Metadata, ClientError> {
    let (size, condition) = size_and_condition(draft);
    let (rest, failure): (Vec<(u32, Range<u64>)>, _) = {
        let mut state = draft.state();
        let rest = |sending: &EarlyUpload| match state.keeps_holes() {
            true => holes::missing_parts(sending, &state.content),
            false => {
                let parts = (0..).zip(sending.cut.parts(size));
                let is_sent = |number: &u32| sending.parts.get(number) == Some(&PartState::Sent);
                parts.filter(|(number, _)| !is_sent(number)).collect()
            }
        };
        let rest = state.upload.running().map_or_else(Vec::new, rest);
        let sending = state.upload.running_mut();
        let failure = sending.and_then(|sending| {
            sending.is_second_try = true;
            sending.failure.take()
        });
        (rest, failure)
    };
    let parts = rest.into_iter().map(|(number, range)| {
        let upload = &upload;
        async move {
            // The part counts as failed until it is known to have arrived, also if this call is cancelled.
            early_upload::record_part(draft, number, PartState::Failed);
            early_upload::send_part(draft, &**upload, number, range).await?;
            early_upload::record_part(draft, number, PartState::Sent);
            Ok::<(), ClientError>(())
        }
    });
    let all = stream::iter(parts).buffer_unordered(PARALLEL_PARTS);
    let sent = async {
        if let Some(failure) = failure {
            return Err(failure);
        }
        all.try_collect::<()>().await?;
        Ok(upload.complete(size, &condition).await?)
    };
    let sent: Result<Metadata, ClientError> = sent.await;
    let begun_with = {
        let mut state = draft.state();
        let must_go_on = state.content.has_released();
        match (&sent, state.upload.running_mut()) {
            (Ok(_), Some(sending)) => {
                sending.mark_ended();
                Some(std::mem::take(&mut sending.attributes))
            }
            // Released bytes exist only in this upload, so it has to be continued.
            (Err(_), _) if !must_go_on => {
                state.upload = UploadState::Failed;
                None
            }
            _ => None,
        }
    };
    let metadata = sent?;
    set_late_attributes(target, begun_with, attributes, metadata).await
}

/// Sets `attributes` on the new file if the upload began with others. Returns the metadata of the file, which was
/// `metadata` before.
async fn set_late_attributes(
    target: &Target,
    begun_with: Option<Attributes>,
    attributes: &Attributes,
    metadata: Metadata,
) -> Result<Metadata, ClientError> {
    if !target.abilities.attributes || begun_with.is_none_or(|with| with == *attributes) {
        return Ok(metadata);
    }
    let xattrs = attributes.xattrs.iter();
    let change = AttributeChange {
        mode: attributes.mode,
        uid: attributes.uid,
        gid: attributes.gid,
        mtime: attributes.mtime,
        atime: attributes.atime,
        xattrs: xattrs
            .map(|(name, value)| (name.clone(), Some(value.clone())))
            .collect(),
    };
    match target.ufs.set_attributes(&target.below, &change).await {
        Ok(metadata) => Ok(metadata),
        Err(error) => {
            // The content is complete. A missing attribute is logged, and the call succeeds.
            tracing::warn!(
                path = target.path,
                error = &error as &dyn std::error::Error,
                "a file was written, but its attributes could not be set"
            );
            Ok(metadata)
        }
    }
}

/// Sends the whole file in parts, by the new `upload`. Unchanged parts are copied within the store.
async fn send_all(
    draft: &Draft,
    target: &Target,
    abilities: &Abilities,
    upload: &dyn Upload,
) -> Result<Metadata, ClientError> {
    let (size, condition) = size_and_condition(draft);
    let (plan, base) = {
        let state = draft.state();
        let base = state.base.as_ref().map(Arc::clone);
        let copies = abilities.copy_parts && base.is_some();
        let clean = |range: &Range<u64>| copies && state.content.is_clean(range);
        let plan = match state.keeps_holes() {
            true => holes::plan(&state.content, copies),
            false => parts::plan(&abilities.parts, size, clean),
        };
        (plan, base)
    };
    let all = stream::iter((0..).zip(plan)).map(|(number, part): (u32, UploadPart)| {
        let base = base.as_ref();
        async move {
            if let Some(base) = base.filter(|_| part.copied) {
                let source = base.source();
                let (from, version) = (&source.below, &source.version);
                let (at, range) = (part.range.start, part.range.clone());
                // Copied parts may be longer than parts that are sent.
                let copied = upload.copy_part(number, at, from, version, range).await;
                return copied.map_err(|error| ClientError::of_ufs(error, &target.path));
            }
            early_upload::send_part(draft, upload, number, part.range).await
        }
    });
    all.buffer_unordered(PARALLEL_PARTS)
        .try_collect::<()>()
        .await?;
    Ok(upload.complete(size, &condition).await?)
}

/// Makes the store's new version the base of the draft, and returns its attributes.
pub(super) async fn adopt_version(
    draft: &Draft,
    target: &Target,
    metadata: Metadata,
) -> Result<Arc<Attr>, ClientError> {
    // The version becomes the draft's base, so that open handles keep reading the same bytes without the staging
    // file.
    let attr = Attr::from_metadata(metadata, target.mount, &*target.ufs, &target.below);
    let attr = Arc::new(attr);
    let file = draft.service.reading.file_at_target(target, &attr)?;
    let version = Arc::new(draft.service.reading.handle(file, Arc::clone(&attr)));
    draft.state().progress = SendProgress::Stored(Arc::clone(&version));
    draft.note(NoteLine::Stored).await;
    // The blocks are sent while this client still shows the draft.
    cache_fill::fill_cache(draft, version.source()).await;
    draft.mark_committed(version);
    Ok(attr)
}

/// Reports whether a new upload of the whole file may succeed: the store has lost the parts, or wants others.
pub(super) fn needs_new_upload(error: &ClientError) -> bool {
    error.refusal() == Some(Refusal::InUse) || error.kind() == ErrorKind::Unsupported
}

/// Aborts the upload of `path`, so that the store deletes its parts.
pub(crate) async fn abort(upload: &dyn Upload, path: &str) {
    if let Err(error) = upload.abort().await {
        tracing::warn!(
            path,
            upload = upload.id(),
            error = &error as &dyn std::error::Error,
            "a failed upload could not be aborted; `millpond gc` removes its parts"
        );
    }
}

#[cfg(test)]
mod tests;
