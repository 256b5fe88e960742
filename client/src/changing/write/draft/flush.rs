//! Turns a draft into a version of its file.
//!
//! An attempt has three steps, and only the second does I/O: [`DraftState::plan_flush`], [`run`],
//! and [`DraftState::finish_flush`].

use std::sync::Arc;
use std::time::SystemTime;

use millpond_proto::{ErrorKind, Refusal};
use millpond_ufs::{Abilities, AttributeChange, Attributes, Condition, Metadata};
use tokio::time::{Instant, sleep};

use crate::attr::Attr;
use crate::changing::names::entry_changes;
use crate::changing::write::recovery::note::NoteLine;
use crate::changing::write::upload::early_upload::{EarlyUpload, UploadState};
use crate::changing::write::upload::plan::{Edit, FlushPlan, PatchPlan, Requests};
use crate::changing::write::upload::run::{Stored, run};
use crate::cluster::target::Target;
use crate::error::ClientError;
use crate::metadata::append_note::AppendNote;
use crate::metadata::change_of;
use crate::metadata::seen::SeenEntry;
use crate::metadata::turns::Turn;
use crate::reading::file::FileHandle;

use super::appending::CaughtUp;
use super::identity::UploadRight;
use super::reading::DraftBytes;
use super::{Draft, DraftState, SendProgress, cache_fill};

/// Most times that the changes of other clients are merged while one file is sent. Each time,
/// another client was faster.
const MAX_MERGES: u32 = 1000;

/// Most refusals of a file although the store shows its base version.
const MAX_GROUNDLESS_REFUSALS: u32 = 8;

/// Longest pause after a lost race, as a multiple of the time of the attempt.
const MAX_PAUSE_FACTOR: u32 = 2;

/// Most uploads of one long file.
// A store that copies no parts needs three: one that refuses copies, one that refuses copies without checksums, and one
// with all bytes.
const MAX_UPLOADS: u32 = 4;

/// The state of a file at its upload: finished by its program, or not.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Maturity {
    /// A living program has closed, synced or renamed the file.
    Finished,
    /// Its writer was killed, or is still at work.
    Unfinished,
}

/// The failed uploads of one flush, without the early upload of an object.
#[derive(Debug, Default)]
struct FailedUploads {
    count: u32,
    /// True if the store has refused the parts of the last one.
    had_unfit_parts: bool,
}

impl FailedUploads {
    /// Returns the abilities for which the next attempt is planned.
    fn abilities(&self, target: &Target) -> Abilities {
        if self.count == 0 {
            return target.abilities;
        }
        // The store may know its limits better after the refusal. If not, equal parts without
        // copies are accepted by every store.
        let mut abilities = target.ufs.abilities();
        abilities.parts.equal |= self.had_unfit_parts;
        abilities.copy_parts &= !self.had_unfit_parts || self.count < MAX_UPLOADS - 1;
        abilities
    }
}

/// The step that follows an attempt.
#[derive(Debug)]
enum Next {
    /// The store has the draft. An early upload has given it these attributes.
    Done(Box<Stored>, Option<Attributes>),
    /// The store has lost the parts, or wants others.
    SendAgain(ClientError),
    /// The store has another version than the base: that of another client or of an earlier attempt.
    Resolve(ClientError),
    Fail(ClientError),
}

impl Next {
    /// Reports whether the store has certainly not taken the attempt.
    fn is_certain_refusal(&self) -> bool {
        match self {
            Self::Done(..) => false,
            Self::SendAgain(error) | Self::Resolve(error) => {
                !matches!(error, ClientError::Ufs(error) if error.follows_lost_answer())
            }
            Self::Fail(error) => error.kind() == ErrorKind::Denied,
        }
    }
}

impl DraftState {
    /// Returns the note for the readers of an object, if only bytes behind its base version were changed.
    pub(super) fn append_note(&self) -> Option<AppendNote> {
        let base = self.base.as_ref().filter(|_| self.base_inode().is_none())?;
        let bytes = base.attr().size..self.content.size();
        let is_append = !bytes.is_empty() && self.content.is_clean(&(0..bytes.start));
        is_append.then(|| AppendNote {
            base: base.file_id(),
            bytes,
        })
    }

    /// Reports whether the file was emptied since its base version, and is being saved anew.
    pub(super) fn is_first_save(&self) -> bool {
        self.others.is_emptied() && !self.only_appends() && !self.patches()
    }

    /// Returns the condition of an upload, which replaces only what the draft has seen. A finished
    /// first save owes nothing to that, and a volume merges patches itself.
    pub(super) fn condition(&self, maturity: Maturity) -> Condition {
        let is_free = self.patches() || (self.is_first_save() && maturity == Maturity::Finished);
        match is_free && !self.exclusive && !self.others.is_always_conditional() {
            true => Condition::Any,
            false => self.base_condition(),
        }
    }

    /// Returns the condition that the store still has the base version, or still no file.
    fn base_condition(&self) -> Condition {
        match &self.base {
            Some(base) => Condition::Version(base.source().version.clone()),
            None => Condition::Absent,
        }
    }

    /// Plans an attempt to store the draft, and in a volume then `edit`. No part may be in flight.
    fn plan_flush(
        &mut self,
        abilities: &Abilities,
        condition: Condition,
        edit: Option<&Edit>,
    ) -> FlushPlan {
        let keeps_holes = self.keeps_holes();
        // The file may have been locked since its early upload began. Released bytes exist only in
        // that upload, so it has to be continued then.
        let is_unfit = |early: &EarlyUpload| !early.fits_condition(&condition);
        if self.upload.running().is_some_and(is_unfit) && !self.content.has_released() {
            self.upload.abort();
        }
        let requests = if let Some((inode, _)) = self.base_inode() {
            let modified = edit.map_or(self.modified, |_| SystemTime::now());
            Requests::Patch(PatchPlan::new(
                (inode, self.shown.size),
                &self.content,
                edit,
                (modified, self.change.clone()),
                self.upload.running(),
            ))
        } else if let Some(early) = self.upload.running_mut() {
            early.plan_rest(&self.content, keeps_holes)
        } else {
            Requests::whole(&self.content, abilities, keeps_holes)
        };
        FlushPlan {
            size: self.content.size(),
            condition,
            base: self.base.as_ref().map(Arc::clone),
            requests,
        }
    }

    /// Records the `outcome` of the attempt with these `requests`, and returns what follows.
    fn finish_flush(
        &mut self,
        requests: &Requests,
        outcome: Result<Stored, ClientError>,
        failed: &mut FailedUploads,
    ) -> Next {
        let error = match outcome {
            Ok(stored) => {
                let early = self.upload.running_mut();
                return Next::Done(Box::new(stored), early.map(EarlyUpload::mark_completed));
            }
            Err(error) => error,
        };
        let has_unfit_parts = error.kind() == ErrorKind::Unsupported;
        let needs_new_upload = has_unfit_parts || error.refusal() == Some(Refusal::InUse);
        let may_send_again = match requests {
            Requests::Put => false,
            // Released bytes exist only in this upload, so it has to be continued.
            Requests::Rest { .. } if self.content.has_released() => false,
            Requests::Rest { .. } => {
                self.upload = UploadState::Failed;
                true
            }
            Requests::Parts(_) => {
                (failed.count, failed.had_unfit_parts) = (failed.count + 1, has_unfit_parts);
                failed.count < MAX_UPLOADS
            }
            Requests::Patch(_) if needs_new_upload && failed.count == 0 => {
                failed.count += 1;
                self.upload.abort();
                true
            }
            Requests::Patch(_) => return Next::Fail(error),
        };
        let is_conflict = error.refusal() == Some(Refusal::Exists)
            || matches!(error.kind(), ErrorKind::Stale | ErrorKind::NotFound);
        match (needs_new_upload && may_send_again, is_conflict) {
            (true, _) => Next::SendAgain(error),
            (false, true) => Next::Resolve(error),
            (false, false) => Next::Fail(error),
        }
    }
}

impl Draft {
    /// Makes the draft the store's new version, if it has a name and there is a change. In a
    /// volume, `edit` follows its changes. The caller must have locked it.
    pub(super) async fn send_changes(
        &self,
        maturity: Maturity,
        edit: Option<Edit>,
    ) -> Result<(), ClientError> {
        let Some(path) = self.path().filter(|_| edit.is_some() || self.is_changed()) else {
            return Ok(());
        };
        let target = self.service.cluster.writable_target("write", &path).await?;
        let inode = self.inode_id();
        // The same number means another file in another volume.
        if inode.is_some_and(|(mount, _)| mount != target.mount) {
            return Err(ClientError::Stale { path });
        }
        // No other client need hear of an upload that is known not to happen.
        self.check_heard_name();
        let was_unlinked = self.is_unlinked();
        if was_unlinked && Box::pin(self.upload_right()).await? == UploadRight::None {
            return Ok(());
        }
        let metadata = &self.service.metadata;
        // Without a base version there is no note, and readers would take the append for a replacement.
        if self.below().is_none()
            && Box::pin(self.follow_other_writers(&target)).await? == CaughtUp::Stored
        {
            metadata.forget_here(&[change_of(&target.path)]);
            return Ok(());
        }
        let mut changes = entry_changes(&target);
        if self.state().base.is_some() {
            changes.truncate(1);
        }
        if let Some(note) = self.state().append_note() {
            changes.insert(0, note.to_change(&target.path));
        }
        let seen = metadata.seen(&target.path);
        let mut is_dated = true;
        // The content can be stored although its attributes are not.
        let mut attributes_set = Ok(());
        let sending = async {
            let has_edit = edit.is_some();
            match (self.store(&target, seen, maturity, edit, &mut attributes_set)).await {
                Ok(Some(Stored::Object(mut metadata))) => {
                    is_dated = metadata.mtime.is_some();
                    metadata.mtime.get_or_insert_with(|| self.state().modified);
                    let (attr, version) = self.open_stored(&target, metadata)?;
                    self.adopt_version(version).await;
                    Ok(Some(attr))
                }
                Ok(Some(Stored::Patch(patched))) => {
                    Box::pin(self.adopt_patch(&target, patched, has_edit)).await
                }
                Ok(None) => Ok(None),
                Err(error) => Err(self.handle_failure(path, error).await),
            }
        };
        let begun = metadata.coherence.seq();
        self.state().progress.begin();
        let turn = Turn::of_upload(&self.state().condition(maturity));
        let change = Box::pin(async {
            let sent = metadata.change(&changes, turn, Box::pin(sending)).await;
            let known_change = metadata.coherence.seq();
            let mut state = self.state();
            state.progress.end();
            state.known_change = known_change;
            sent
        });
        // Another client may have moved or removed the directory since the file was opened.
        let sent = self.service.with_new_parents(&target, change).await;
        // A new file in a volume has got its inode.
        if self.inode_id() != inode
            && let Some(shared) = self.shared_ref()
        {
            self.service.drafts.insert(&target.path, &shared);
        }
        if let Some(attr) = sent? {
            self.service.note_written(&target, &attr);
            if is_dated {
                metadata.cache_written(&target.path, attr, begun);
            } else {
                // Only a program that asks for the attributes waits for the store's time.
                let (metadata, path) = (Arc::clone(metadata), target.path.clone());
                let dating = async move { drop(metadata.look_up(&path).await) };
                self.service.cluster.tasks.start(dating);
            }
        }
        if was_unlinked || self.shows_former_file() {
            // A kernel has seen these writes go to another file than that of the path.
            Box::pin(metadata.publish_and_wait(change_of(&target.path))).await;
        }
        attributes_set
    }

    /// Makes attempts until the store has the draft. If other clients share the file and were
    /// faster, merges their changes. Returns `None` if their version has everything, or they have
    /// removed the file.
    async fn store(
        &self,
        target: &Target,
        mut seen: Option<SeenEntry<'_>>,
        maturity: Maturity,
        mut edit: Option<Edit>,
        attributes_set: &mut Result<(), ClientError>,
    ) -> Result<Option<Stored>, ClientError> {
        let right = Box::pin(self.upload_right()).await?;
        if right == UploadRight::None {
            return Ok(None);
        }
        // A patch extends the file to the end of its ranges.
        if let (Some(Edit::Punch(hole)), Some(volume), Some(inode)) =
            (&mut edit, target.ufs.inodes(), self.inode())
        {
            hole.end = hole.end.min(volume.stat_inode(inode).await?.size);
        }
        let (mut failed, mut merges) = (FailedUploads::default(), 0);
        let mut groundless = 0;
        let had_base = self.below().is_some();
        let mut noted_base = self.below();
        if Box::pin(self.follow_other_writers(target)).await? == CaughtUp::Stored {
            return Ok(None);
        }
        loop {
            // An append that continues another version by now needs another note.
            let note = self.state().append_note();
            if let Some(note) = note.filter(|note| Some(note.base) != noted_base) {
                let changes = [note.to_change(&target.path), change_of(&target.path)];
                Box::pin(self.service.metadata.announce(&changes)).await;
                noted_base = Some(note.base);
            }
            let began = Instant::now();
            // After a refusal, the store is asked.
            let seen = seen.take();
            let present = seen.as_ref().and_then(SeenEntry::current);
            let attributes = self.attributes_to_send(target, present).await?;
            self.note_complete().await;
            self.finish_early_parts(&target.below).await;
            let abilities = failed.abilities(target);
            let only_appends = self.state().only_appends();
            let condition = match right {
                UploadRight::OverBase => self.state().base_condition(),
                _ => self.state().condition(maturity),
            };
            let plan = self
                .state()
                .plan_flush(&abilities, condition, edit.as_ref());
            // A lone host that only makes a file spares the store its trial.
            let is_alone = only_appends && plan.base.is_none() && merges == 0;
            if plan.condition != Condition::Any && self.inode().is_none() && !is_alone {
                self.service.cluster.test_conditions(target).await;
            }
            let adds_doubt = only_appends && self.state().others.on_upload(plan.size);
            let bytes = DraftBytes(self);
            let outcome = run(&self.service.staging, target, &plan, &attributes, &bytes).await;
            let next = (self.state()).finish_flush(&plan.requests, outcome, &mut failed);
            match next.is_certain_refusal() {
                true if adds_doubt => self.state().others.on_refusal(),
                true => {}
                false if matches!(next, Next::Done(..)) => {}
                false => self.state().note_unanswered_upload(),
            }
            match next {
                Next::Done(mut stored, begun_with) => {
                    // The file was removed meanwhile, so its name is a new one.
                    if had_base && plan.base.is_none() {
                        Box::pin(self.service.metadata.announce(&entry_changes(target))).await;
                    }
                    if let Stored::Object(metadata) = &mut *stored {
                        *attributes_set =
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
                        && self.state().content.has_written() =>
                {
                    Box::pin(self.restore_parents(target)).await?;
                    groundless += 1;
                }
                Next::Resolve(error) => {
                    let may_be_stored = matches!(self.state().progress, SendProgress::Uncertain);
                    if may_be_stored
                        && !only_appends
                        && self.service.has_all_bytes(self, target).await?
                    {
                        return Ok(Some(Stored::Object(target.ufs.stat(&target.below).await?)));
                    }
                    if right == UploadRight::OverBase {
                        self.strand();
                        return match Box::pin(self.upload_right()).await? {
                            UploadRight::None => Ok(None),
                            _ => Err(error),
                        };
                    }
                    let may_merge = merges < MAX_MERGES && self.can_be_merged(&error);
                    if !may_merge || groundless == MAX_GROUNDLESS_REFUSALS {
                        return Err(error);
                    }
                    // Those who have lost together must not come back together.
                    let longest = began.elapsed() * merges.min(MAX_PAUSE_FACTOR);
                    sleep(longest.mul_f64(rand::random())).await;
                    let refused = self.below();
                    match self.merge(target).await? {
                        Some(CaughtUp::ToSend) => {}
                        Some(CaughtUp::Stored) => return Ok(None),
                        None => return Err(error),
                    }
                    groundless += u32::from(self.below() == refused);
                    (failed, merges) = (FailedUploads::default(), merges + 1);
                }
                Next::Fail(error) => return Err(error),
            }
        }
    }

    /// Brings the draft and its note into the right state after it could not be sent because of
    /// `error`. Returns the error for the caller.
    async fn handle_failure(&self, path: String, error: ClientError) -> ClientError {
        let was_created_by_other = error.refusal() == Some(Refusal::Exists);
        if was_created_by_other && self.state().exclusive {
            // The file may be a lock. It must not appear later, after the other client has removed
            // its own.
            self.note_name_taken();
            return error;
        }
        // The caller learns that the call failed. So the next client must not send the file.
        self.note(NoteLine::Changing).await;
        match was_created_by_other {
            // For the caller that is the same as if its base version had been replaced.
            true => ClientError::Stale { path },
            false => error,
        }
    }

    /// Opens the version with this `metadata` that the store has at `target`.
    pub(super) fn open_stored(
        &self,
        target: &Target,
        metadata: Metadata,
    ) -> Result<(Arc<Attr>, FileHandle), ClientError> {
        let (attr, reading) = (Arc::new(target.attr(metadata)), &self.service.reading);
        Ok((Arc::clone(&attr), reading.open_target(target, attr)?))
    }

    /// Makes `version`, which has exactly the draft's content, the base. So open handles keep
    /// reading the same bytes without the staging file.
    pub(super) async fn adopt_version(&self, version: FileHandle) {
        let version = Arc::new(version);
        self.state().progress = SendProgress::Stored(Arc::clone(&version));
        self.note(NoteLine::Stored).await;
        // The blocks are sent while this client still shows the draft.
        cache_fill::fill_cache(self, version.source()).await;
        let mut state = self.state();
        state.shown = version.attr().clone();
        state.note_base_replaced();
        state.base = Some(version);
        state.content.mark_committed();
        state.progress = SendProgress::Committed;
        state.attributes = Attributes::default();
        state.change = AttributeChange::default();
        state.exclusive = false;
        state.is_just_made = false;
        state.others.on_stored();
        state.original = None;
        state.pages.on_stored();
        state.upload = UploadState::None;
        drop(state);
        self.regain_name();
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
    *metadata = target.ufs.set_attributes(&target.below, &change).await?;
    Ok(())
}

#[cfg(test)]
mod tests;
