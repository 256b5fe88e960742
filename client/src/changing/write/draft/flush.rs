//! Turns a draft into a version of its file.
//!
//! An attempt has three steps, and only the second does I/O: the state plans it, [`run`] sends it, and
//! the [upload](super::upload) says what follows.

use std::sync::Arc;

use millpond_proto::{ErrorKind, Refusal, compiled_once};
use millpond_ufs::inodes::Patched;
use millpond_ufs::{AttributeChange, Attributes, Condition, Metadata};
use tokio::time::{Instant, sleep};

use crate::attr::Attr;
use crate::changing::names::entry_changes;
use crate::changing::write::recovery::note::{NoteLine, Whole};
use crate::changing::write::upload::plan::Edit;
use crate::changing::write::upload::run::{Stored, run};
use crate::cluster::target::Target;
use crate::error::ClientError;
use crate::metadata::change_of;
use crate::metadata::seen::SeenEntry;
use crate::metadata::turns::Turn;
use crate::reading::file::FileHandle;

use super::merge::{CaughtUp, Merge};
use super::naming::UploadRight;
use super::reading::DraftBytes;
use super::state::Maturity;
use super::upload::{FailedUploads, Next};
use super::{Draft, cache_fill, early_parts};

/// Most times that the changes of other clients are merged while one file is sent. Each time,
/// another client was faster.
const MAX_MERGES: u32 = 1000;

/// Most refusals of a file although the store shows its base version.
const MAX_GROUNDLESS_REFUSALS: u32 = 8;

/// Longest pause after a lost race, as a multiple of the time of the attempt.
const MAX_PAUSE_FACTOR: u32 = 2;

/// Makes the draft the store's new version, if it has a name and there is a change. In a
/// volume, `edit` follows its changes. The caller must have locked it.
#[compiled_once]
pub(super) async fn send_changes(
    draft: &Draft,
    maturity: Maturity,
    edit: Option<Edit>,
) -> Result<(), ClientError> {
    let Some(path) = draft
        .path()
        .filter(|_| edit.is_some() || draft.is_changed())
    else {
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
    // No other client need hear of an upload that is known not to happen.
    draft.check_heard_name();
    let was_unlinked = draft.is_unlinked();
    if was_unlinked && Box::pin(draft.upload_right()).await? == UploadRight::None {
        return Ok(());
    }
    let metadata = &draft.service.metadata;
    // Without a base version there is no note, and readers would take the append for a replacement.
    if draft.below().is_none()
        && Box::pin(Merge::new(draft, &target).follow_other_writers()).await? == CaughtUp::Stored
    {
        metadata.forget_here(&[change_of(&target.path)]);
        return Ok(());
    }
    let mut changes = entry_changes(&target);
    if draft.below().is_some() {
        changes.truncate(1);
    }
    if let Some(note) = draft.state().append_note() {
        changes.insert(0, note.to_change(&target.path));
    }
    let seen = metadata.seen(&target.path);
    let mut flush = Flush {
        draft,
        target: &target,
        maturity,
        edit,
        attributes_set: Ok(()),
        is_dated: true,
    };
    let sending = flush.send(seen, path);
    let begun = metadata.coherence.seq();
    draft.state().upload.on_flush();
    let turn = Turn::of_upload(&draft.state().condition(maturity));
    let change = Box::pin(async {
        let sent = metadata.change(&changes, turn, Box::pin(sending)).await;
        let known_change = metadata.coherence.seq();
        let mut state = draft.state();
        state.upload.on_idle();
        state.others.on_known_change(known_change);
        sent
    });
    // Another client may have moved or removed the directory since the file was opened.
    let sent = draft.service.with_new_parents(&target, change).await;
    // A new file in a volume has got its inode.
    if draft.inode_id() != inode
        && let Some(shared) = draft.shared_ref()
    {
        draft.service.drafts.insert(&target.path, &shared);
    }
    if let Some(attr) = sent? {
        draft.service.note_written(&target, &attr);
        if flush.is_dated {
            metadata.cache_written(&target.path, attr, begun);
        } else {
            // Only a program that asks for the attributes waits for the store's time.
            let (metadata, path) = (Arc::clone(metadata), target.path.clone());
            let dating = async move { drop(metadata.look_up(&path).await) };
            draft.service.cluster.tasks.start(dating);
        }
    }
    if was_unlinked || draft.shows_former_file() {
        // A kernel has seen these writes go to another file than that of the path.
        Box::pin(metadata.publish_and_wait(change_of(&target.path))).await;
    }
    flush.attributes_set
}

/// The work of one flush during its turn.
struct Flush<'a> {
    draft: &'a Draft,
    target: &'a Target,
    maturity: Maturity,
    edit: Option<Edit>,
    /// The content can be stored although its attributes are not.
    attributes_set: Result<(), ClientError>,
    /// False if the store has not told the time of the new version.
    is_dated: bool,
}

impl Flush<'_> {
    /// Stores the draft, whose file is at `path`, and makes the new version its base. Returns the
    /// attributes that the target has got.
    async fn send(
        &mut self,
        seen: Option<SeenEntry<'_>>,
        path: String,
    ) -> Result<Option<Arc<Attr>>, ClientError> {
        match self.store(seen).await {
            Ok(Some(Stored::Object(mut metadata))) => {
                self.is_dated = metadata.mtime.is_some();
                (metadata.mtime).get_or_insert_with(|| self.draft.state().attributes.modified());
                let (attr, version) = self.open_stored(metadata)?;
                self.adopt_version(version).await;
                Ok(Some(attr))
            }
            Ok(Some(Stored::Patch(patched))) => Box::pin(self.adopt_patch(patched)).await,
            Ok(None) => Ok(None),
            Err(error) => Err(self.handle_failure(path, error).await),
        }
    }

    /// Makes attempts until the store has the draft. If other clients share the file and were
    /// faster, merges their changes. Returns `None` if their version has everything, or they have
    /// removed the file.
    #[compiled_once]
    async fn store(
        &mut self,
        mut seen: Option<SeenEntry<'_>>,
    ) -> Result<Option<Stored>, ClientError> {
        let (draft, target) = (self.draft, self.target);
        let merge = Merge::new(draft, target);
        let right = Box::pin(draft.upload_right()).await?;
        if right == UploadRight::None {
            return Ok(None);
        }
        // A patch extends the file to the end of its ranges.
        if let (Some(Edit::Punch(hole)), Some(volume), Some(inode)) =
            (&mut self.edit, target.ufs.inodes(), draft.inode())
        {
            hole.end = hole.end.min(volume.stat_inode(inode).await?.size);
        }
        let (mut failed, mut merges) = (FailedUploads::default(), 0);
        let mut groundless = 0;
        let had_base = draft.below().is_some();
        let mut noted_base = draft.below();
        if Box::pin(merge.follow_other_writers()).await? == CaughtUp::Stored {
            return Ok(None);
        }
        loop {
            // An append that continues another version by now needs another note.
            let note = draft.state().append_note();
            if let Some(note) = note.filter(|note| Some(note.base) != noted_base) {
                let changes = [note.to_change(&target.path), change_of(&target.path)];
                Box::pin(draft.service.metadata.announce(&changes)).await;
                noted_base = Some(note.base);
            }
            let began = Instant::now();
            // After a refusal, the store is asked.
            let seen = seen.take();
            let present = seen.as_ref().and_then(SeenEntry::current);
            let attributes = draft.attributes_to_send(target, present).await?;
            // The next client may send a file that the note calls complete.
            let whole = {
                let state = draft.state();
                let (initial, change) = state.attributes.unsent();
                Whole::new(state.content.size(), initial, change)
            };
            draft.io().note(NoteLine::Whole(whole)).await;
            early_parts::finish(draft, &target.below).await;
            let abilities = failed.abilities(target);
            let only_appends = draft.state().only_appends();
            let condition = match right {
                UploadRight::OverBase => draft.state().base_condition(),
                _ => draft.state().condition(self.maturity),
            };
            let plan = draft
                .state()
                .plan_flush(&abilities, condition, self.edit.as_ref());
            // A lone host that only makes a file spares the store its trial.
            let is_alone = only_appends && plan.base.is_none() && merges == 0;
            if plan.condition != Condition::Any && draft.inode().is_none() && !is_alone {
                draft.service.cluster.test_conditions(target).await;
            }
            let adds_doubt = only_appends && draft.state().others.on_upload(plan.size);
            let bytes = DraftBytes(draft);
            let outcome = run(&draft.service.staging, target, &plan, &attributes, &bytes).await;
            let next = {
                let mut state = draft.state();
                let has_released = state.content.has_released();
                (state.upload).finish_attempt(has_released, &plan.requests, outcome, &mut failed)
            };
            match next.is_certain_refusal() {
                true if adds_doubt => draft.state().others.on_refusal(),
                true => {}
                false if matches!(next, Next::Done(..)) => {}
                false => draft.state().note_unanswered_upload(),
            }
            match next {
                Next::Done(mut stored, begun_with) => {
                    // The file was removed meanwhile, so its name is a new one.
                    if had_base && plan.base.is_none() {
                        Box::pin(draft.service.metadata.announce(&entry_changes(target))).await;
                    }
                    if let Stored::Object(metadata) = &mut *stored {
                        self.attributes_set =
                            set_late_attributes(target, begun_with, &attributes, metadata).await;
                    }
                    return Ok(Some(*stored));
                }
                Next::SendAgain(error) => {
                    tracing::info!(path = target.path, %error, "the upload failed, sending the file again");
                }
                Next::Resolve(error)
                    if error.kind() == ErrorKind::NotFound
                        && only_appends
                        && target.abilities.local_files
                        && groundless < MAX_GROUNDLESS_REFUSALS
                        && draft.state().content.has_written() =>
                {
                    Box::pin(self.restore_parents()).await?;
                    groundless += 1;
                }
                Next::Resolve(error) => {
                    let may_be_stored = draft.state().upload.is_uncertain();
                    if may_be_stored
                        && !only_appends
                        && draft.service.has_all_bytes(draft, target).await?
                    {
                        return Ok(Some(Stored::Object(target.ufs.stat(&target.below).await?)));
                    }
                    if right == UploadRight::OverBase {
                        draft.strand();
                        return match Box::pin(draft.upload_right()).await? {
                            UploadRight::None => Ok(None),
                            _ => Err(error),
                        };
                    }
                    let may_merge = merges < MAX_MERGES && draft.state().can_be_merged(&error);
                    if !may_merge || groundless == MAX_GROUNDLESS_REFUSALS {
                        return Err(error);
                    }
                    // Those who have lost together must not come back together.
                    let longest = began.elapsed() * merges.min(MAX_PAUSE_FACTOR);
                    sleep(longest.mul_f64(rand::random())).await;
                    let refused = draft.below();
                    match merge.run().await? {
                        Some(CaughtUp::ToSend) => {}
                        Some(CaughtUp::Stored) => return Ok(None),
                        None => return Err(error),
                    }
                    groundless += u32::from(draft.below() == refused);
                    (failed, merges) = (FailedUploads::default(), merges + 1);
                }
                Next::Fail(error) => return Err(error),
            }
        }
    }

    /// Makes the directories above the target again, as an upload to an object store does.
    async fn restore_parents(&self) -> Result<(), ClientError> {
        let target = self.target;
        for (end, _) in target.below.match_indices('/') {
            let dir = &target.below[..end];
            match target.ufs.create_dir(dir, &Attributes::default()).await {
                Err(error) if error.refusal() == Some(Refusal::Exists) => continue,
                made => made?,
            }
            self.draft
                .service
                .metadata
                .announce(&[change_of(&target.path_of(dir))])
                .await;
        }
        Ok(())
    }

    /// Brings the draft and its note into the right state after it could not be sent because of
    /// `error`. Returns the error for the caller.
    async fn handle_failure(&self, path: String, error: ClientError) -> ClientError {
        let was_created_by_other = error.refusal() == Some(Refusal::Exists);
        if was_created_by_other && self.draft.state().identity.is_exclusive() {
            // The file may be a lock. It must not appear later, after the other client has removed
            // its own.
            self.draft.note_name_taken();
            return error;
        }
        // The caller learns that the call failed. So the next client must not send the file.
        self.draft.io().note(NoteLine::Changing).await;
        match was_created_by_other {
            // For the caller that is the same as if its base version had been replaced.
            true => ClientError::Stale { path },
            false => error,
        }
    }

    /// Opens the version with this `metadata` that the store has at the target.
    fn open_stored(&self, metadata: Metadata) -> Result<(Arc<Attr>, FileHandle), ClientError> {
        let attr = Arc::new(self.target.attr(metadata));
        let reading = &self.draft.service.reading;
        Ok((Arc::clone(&attr), reading.open_target(self.target, attr)?))
    }

    /// Makes `version`, which has exactly the draft's content, the base. So open handles keep
    /// reading the same bytes without the staging file.
    async fn adopt_version(&self, version: FileHandle) {
        let version = Arc::new(version);
        self.draft.state().upload.on_stored(Arc::clone(&version));
        self.draft.io().note(NoteLine::Stored).await;
        // The blocks are sent while this client still shows the draft.
        let is_patch = self.draft.state().patches();
        cache_fill::fill_cache(self.draft.io(), version.source(), is_patch).await;
        self.draft.state().commit(version);
        self.draft.regain_name();
    }

    /// Makes the version that a patch has made the base. Returns the new attributes if the target
    /// is still a name of the file.
    async fn adopt_patch(
        &self,
        Patched { metadata, path }: Patched,
    ) -> Result<Option<Arc<Attr>>, ClientError> {
        let version = metadata.version.as_ref().and_then(|it| it.inode());
        let base = self.draft.state().attributes.base_inode();
        let is_foreign = version != base.map(|(inode, generation)| (inode, generation + 1));
        let (attr, version) = self.open_stored(metadata)?;
        if !is_foreign && self.edit.is_none() {
            self.adopt_version(version).await;
        } else {
            let unneeded = self.draft.state().finish_patch(version, is_foreign);
            if let Some(file) = unneeded {
                let noting = move || file.append_to_note(Some(NoteLine::Stored));
                self.draft
                    .io()
                    .blocking("write the note of", noting)
                    .await?;
            }
        }
        let Some(below) = path else { return Ok(None) };
        if below == self.target.below {
            return Ok(Some(attr));
        }
        // The file was renamed, so other clients know it by another path.
        let path = self.target.path_of(&below);
        self.draft.set_last_path(path.clone());
        let changes = [change_of(&path)];
        Box::pin(self.draft.service.metadata.announce(&changes)).await;
        Ok(None)
    }
}

/// Sets `attributes` on the new file if the upload began with others, and updates its `metadata`.
async fn set_late_attributes(
    target: &Target,
    begun_with: Option<Attributes>,
    attributes: &Attributes,
    metadata: &mut Metadata,
) -> Result<(), ClientError> {
    let is_same = |with| {
        let replaces = attributes.replaces;
        Attributes { replaces, ..with } == *attributes
    };
    if !target.abilities.attributes || begun_with.is_none_or(is_same) {
        return Ok(());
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
    *metadata = target
        .ufs
        .set_attributes(&target.below, None, &change)
        .await?;
    Ok(())
}

#[cfg(test)]
mod tests;
