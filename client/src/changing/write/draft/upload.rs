//! The upload of a draft: the parts that are sent while it is written, and the steps of a flush.
//! It says what has to be sent, and sends nothing itself.

use std::ops::Range;
use std::sync::Arc;

use millpond_proto::{ErrorKind, Refusal};
use millpond_ufs::parts::{FIRST, PartLayout};
use millpond_ufs::{Abilities, Attributes, Condition};

use crate::changing::write::content_map::ContentMap;
use crate::changing::write::upload::early_upload::{EarlyUpload, Effect, PartState, PartToSend};
use crate::changing::write::upload::plan::Requests;
use crate::changing::write::upload::run::Stored;
use crate::cluster::target::Target;
use crate::error::ClientError;
use crate::reading::file::FileHandle;

/// Most uploads of one long file.
// A store that copies no parts needs three: one that refuses copies, one that refuses copies without checksums, and one
// with all bytes.
const MAX_UPLOADS: u32 = 4;

/// The state of a draft's way to its store.
#[derive(Debug)]
pub(super) struct DraftUpload {
    /// The abilities of the store when the file was opened.
    abilities: Abilities,
    early: Early,
    progress: Progress,
}

/// The state of the upload whose parts are sent while the file is written.
#[derive(Debug, Default)]
pub(super) enum Early {
    /// None has begun.
    #[default]
    None,
    /// The store is being asked for one.
    Starting,
    Running(Box<EarlyUpload>),
    /// One has failed, so the file is sent only when it is flushed.
    Failed,
}

/// The steps of a flush that are done. The next process must not take a version that this one sent for another's.
#[derive(Debug)]
enum Progress {
    /// No flush is in progress.
    Idle,
    /// The store may have the draft.
    Sending,
    /// An earlier attempt has ended without an answer, so the store may have the draft.
    Uncertain,
    /// The store has the draft as this version, which is not the base yet.
    Stored(Arc<FileHandle>),
    /// The new version is the base, but other clients have not heard of it.
    Committed,
}

/// The failed uploads of one flush, without the early upload of an object.
#[derive(Debug, Default)]
pub(super) struct FailedUploads {
    count: u32,
    /// True if the store has refused the parts of the last one.
    had_unfit_parts: bool,
}

impl FailedUploads {
    /// Returns the abilities for which the next attempt is planned.
    pub(super) fn abilities(&self, target: &Target) -> Abilities {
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
pub(super) enum Next {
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
    pub(super) fn is_certain_refusal(&self) -> bool {
        match self {
            Self::Done(..) => false,
            Self::SendAgain(error) | Self::Resolve(error) => {
                !matches!(error, ClientError::Ufs(error) if error.follows_lost_answer())
            }
            Self::Fail(error) => error.kind() == ErrorKind::Denied,
        }
    }
}

impl DraftUpload {
    pub(super) const fn new(abilities: Abilities) -> Self {
        Self {
            abilities,
            early: Early::None,
            progress: Progress::Idle,
        }
    }

    pub(super) const fn abilities(&self) -> &Abilities {
        &self.abilities
    }

    /// Reports whether the store keeps holes, so that unwritten bytes need not be sent.
    pub(super) const fn keeps_holes(&self) -> bool {
        // Encrypted and compressed files have no holes, and their stores copy no parts.
        self.abilities.local_files && self.abilities.copy_parts
    }

    /// Returns the early upload if it is running.
    pub(super) fn running(&self) -> Option<&EarlyUpload> {
        match &self.early {
            Early::Running(upload) => Some(upload),
            _ => None,
        }
    }

    fn running_mut(&mut self) -> Option<&mut EarlyUpload> {
        match &mut self.early {
            Early::Running(upload) => Some(upload),
            _ => None,
        }
    }

    /// Reports whether the store is being asked for an early upload.
    pub(super) const fn is_starting(&self) -> bool {
        matches!(self.early, Early::Starting)
    }

    /// Reports whether an early upload is starting or running.
    pub(super) const fn has_begun(&self) -> bool {
        matches!(self.early, Early::Starting | Early::Running(_))
    }

    /// Reports whether the start of the early upload or one of its parts is in flight.
    pub(super) fn is_busy(&self) -> bool {
        self.is_starting() || (self.running()).is_some_and(EarlyUpload::has_parts_in_flight)
    }

    /// Returns the number of the first part behind the base version. Only volumes send the parts of a
    /// file that has one early, and theirs all have the first length.
    pub(super) const fn first_early_part(content: &ContentMap) -> u32 {
        content.base().div_ceil(FIRST) as u32
    }

    /// Reports whether an early upload has to begin, because `content` is long enough now. Then
    /// marks it as starting.
    pub(super) fn begins_early(&mut self, content: &ContentMap) -> bool {
        let layout = PartLayout::for_unknown_size(&self.abilities.parts);
        let first = layout.part(Self::first_early_part(content));
        let begins = matches!(self.early, Early::None) && content.prefix() > first.end;
        if begins {
            self.early = Early::Starting;
        }
        begins
    }

    /// Takes the `outcome` of the start of an early upload, if that is still awaited and wanted.
    pub(super) fn on_started(&mut self, outcome: &mut Early, is_wanted: bool) {
        if self.is_starting() {
            self.early = match is_wanted {
                true => std::mem::take(outcome),
                false => Early::None,
            };
        }
    }

    /// Returns the layout of the early upload if a write at `offset` appends to a file that needs one.
    pub(super) fn layout_for_append(
        &self,
        content: &ContentMap,
        offset: u64,
    ) -> Option<PartLayout> {
        let cut = PartLayout::for_unknown_size(&self.abilities.parts);
        let appends = offset == content.size() && offset == content.prefix();
        let has_failed = matches!(self.early, Early::Failed);
        (appends && !has_failed && offset >= cut.part(Self::first_early_part(content)).end)
            .then_some(cut)
    }

    /// Marks all parts that are complete and may be sent now as in flight, and returns them.
    pub(super) fn start_parts(&mut self, content: &ContentMap) -> Vec<PartToSend> {
        std::iter::from_fn(|| self.running_mut()?.start_part(content)).collect()
    }

    /// Records whether `part` was sent.
    pub(super) fn end_part(&mut self, part: &PartToSend, sent: Result<(), ClientError>) {
        if let Some(upload) = self.running_mut() {
            upload.end_part(part, sent);
        }
    }

    /// Records the state of the part `number` while the early upload is being completed.
    pub(super) fn record_part(&mut self, number: u32, state: PartState) {
        if let Some(upload) = self.running_mut() {
            upload.record_part(number, state);
        }
    }

    /// Returns a part that the store has, and that is still staged.
    pub(super) fn sent_part(&self, content: &ContentMap) -> Option<Range<u64>> {
        (self.running()?.sent_ranges()).find(|part| content.is_staged(part))
    }

    /// Prepares a change of `range`: parts that overlap it will be sent again. Returns `false` if bytes of it were sent
    /// and released, and `None` if a part in flight has to be waited for.
    pub(super) fn free_parts(&mut self, content: &ContentMap, range: &Range<u64>) -> Option<bool> {
        if content.is_released(range) {
            return Some(false);
        }
        // A write beyond the end of the file also changes the bytes before it, to zeros.
        let range = range.start.min(content.size())..range.end;
        let effect = self.running_mut().map(|it| it.before_change(&range));
        self.accept(effect, content.has_released())
    }

    /// Prepares a cut to `size`, and answers as [`free_parts`](Self::free_parts) does.
    pub(super) fn free_parts_beyond(&mut self, content: &ContentMap, size: u64) -> Option<bool> {
        let effect = self.running().map(|it| it.before_cut(size));
        self.accept(effect, size > 0 && content.has_released())
    }

    /// Applies the `effect` of a change to the early upload, and answers as
    /// [`free_parts`](Self::free_parts) does. `is_needed` says that bytes exist only in it.
    fn accept(&mut self, effect: Option<Effect>, is_needed: bool) -> Option<bool> {
        match effect {
            Some(Effect::Wait) => return None,
            Some(Effect::Abort) if is_needed => return Some(false),
            Some(Effect::Abort) => self.abort(),
            Some(Effect::Continue) | None => {}
        }
        Some(true)
    }

    /// Aborts the early upload if it is running. Another one may begin.
    pub(super) fn abort(&mut self) {
        if self.running().is_some() {
            self.reset();
        }
    }

    /// Forgets the early upload in any state. Another one may begin.
    pub(super) fn reset(&mut self) {
        self.early = Early::None;
    }

    /// Ends early uploads for good. Returns the running one, which the caller has to abort.
    pub(super) fn stop(&mut self) -> Option<Box<EarlyUpload>> {
        match std::mem::replace(&mut self.early, Early::Failed) {
            Early::Running(upload) => Some(upload),
            _ => None,
        }
    }

    /// Lets the early upload send its last part, for a file of `size` bytes at `below`.
    pub(super) fn on_whole(&mut self, below: Option<&str>, size: u64) {
        if let Some(upload) = self.running_mut() {
            upload.begin_flush(below, size);
        }
    }

    /// Aborts the early upload if it cannot become the file. Returns `None` if a part in flight has
    /// to be waited for.
    pub(super) fn finish_parts(&mut self) -> Option<()> {
        match self.running() {
            Some(upload) if upload.has_parts_in_flight() => return None,
            Some(upload) if !upload.fits_flush() => self.abort(),
            _ => {}
        }
        Some(())
    }

    /// Aborts the early upload if a new one would check `condition` better.
    pub(super) fn fit_to(&mut self, content: &ContentMap, condition: &Condition) {
        // The file may have been locked since its early upload began. Released bytes exist only in
        // that upload, so it has to be continued then.
        let is_unfit = |early: &EarlyUpload| !early.fits_condition(condition);
        if self.running().is_some_and(is_unfit) && !content.has_released() {
            self.abort();
        }
    }

    /// Returns the requests that make an object of `content`. No part may be in flight.
    pub(super) fn plan_object(&mut self, content: &ContentMap, abilities: &Abilities) -> Requests {
        let keeps_holes = self.keeps_holes();
        match self.running_mut() {
            Some(early) => early.plan_rest(content, keeps_holes),
            None => Requests::whole(content, abilities, keeps_holes),
        }
    }

    /// Records the `outcome` of the attempt with these `requests`, and returns what follows.
    pub(super) fn finish_attempt(
        &mut self,
        has_released: bool,
        requests: &Requests,
        outcome: Result<Stored, ClientError>,
        failed: &mut FailedUploads,
    ) -> Next {
        let error = match outcome {
            Ok(stored) => {
                let early = self.running_mut();
                return Next::Done(Box::new(stored), early.map(EarlyUpload::mark_completed));
            }
            Err(error) => error,
        };
        let has_unfit_parts = error.kind() == ErrorKind::Unsupported;
        let needs_new_upload = has_unfit_parts || error.refusal() == Some(Refusal::InUse);
        let may_send_again = match requests {
            Requests::Put => false,
            // Released bytes exist only in this upload, so it has to be continued.
            Requests::Rest { .. } if has_released => false,
            Requests::Rest { .. } => {
                self.early = Early::Failed;
                true
            }
            Requests::Parts(_) => {
                (failed.count, failed.had_unfit_parts) = (failed.count + 1, has_unfit_parts);
                failed.count < MAX_UPLOADS
            }
            Requests::Patch(_) if needs_new_upload && failed.count == 0 => {
                failed.count += 1;
                self.abort();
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

    /// Records that a flush begins.
    pub(super) fn on_flush(&mut self) {
        if !self.is_uncertain() {
            self.progress = Progress::Sending;
        }
    }

    /// Records that no flush is in progress.
    pub(super) fn on_idle(&mut self) {
        if !self.is_uncertain() {
            self.progress = Progress::Idle;
        }
    }

    /// Records that an earlier process has got no answer to its upload.
    pub(super) fn on_doubt(&mut self) {
        self.progress = Progress::Uncertain;
    }

    /// Records that the store has the draft as `version`.
    pub(super) fn on_stored(&mut self, version: Arc<FileHandle>) {
        self.progress = Progress::Stored(version);
    }

    /// Records that the stored version has become the base.
    pub(super) fn on_committed(&mut self) {
        self.progress = Progress::Committed;
        self.reset();
    }

    /// Reports whether an earlier attempt has ended without an answer.
    pub(super) const fn is_uncertain(&self) -> bool {
        matches!(self.progress, Progress::Uncertain)
    }

    /// Reports whether the store may have received the changes, or a part that no note tells of.
    pub(super) const fn may_be_stored(&self) -> bool {
        self.is_starting() || matches!(self.progress, Progress::Sending | Progress::Uncertain)
    }

    /// Returns the version that the store has made of the draft, while that is not the base yet.
    pub(super) const fn stored(&self) -> Option<&Arc<FileHandle>> {
        match &self.progress {
            Progress::Stored(version) => Some(version),
            _ => None,
        }
    }

    /// Reports whether other clients have not heard of the base version that was sent from here.
    pub(super) const fn is_unannounced(&self) -> bool {
        matches!(self.progress, Progress::Committed)
    }
}
