//! The parts of a draft, and the rules that concern several of them. Nothing here waits.

use std::ops::Range;
use std::sync::Arc;
use std::time::SystemTime;

use millpond_names::Sighting;
use millpond_net::clock;
use millpond_proto::{ErrorKind, Refusal};
use millpond_ufs::parts::PartLayout;
use millpond_ufs::{Abilities, Condition, Metadata};
use tokio_util::sync::DropGuard;

use crate::attr::Attr;
use crate::changing::ChangeService;
use crate::changing::write::content_map::ContentMap;
use crate::changing::write::recovery::lost::{LostFile, Place};
use crate::changing::write::staging::staged::{Staged, StagedFile};
use crate::changing::write::upload::early_upload::PartToSend;
use crate::changing::write::upload::plan::{Edit, FlushPlan, PatchPlan, Requests};
use crate::cluster::target::Target;
use crate::error::ClientError;
use crate::metadata::append_note::AppendNote;
use crate::reading::file::FileHandle;
use crate::reading::saved_version::SavedOpenTime;

use super::Draft;
use super::attributes::DraftAttributes;
use super::content::Content;
use super::copied::BaseCopy;
use super::identity::Identity;
use super::life::{Action, Change, Event, Life};
use super::losses::Losses;
use super::mapping::KernelPages;
use super::old_bytes::{OldBytes, Original};
use super::other_writers::{OtherWriters, Placement};
use super::upload::DraftUpload;

/// The state of a draft. Its parts share one lock, because they are saved together.
#[derive(Debug)]
pub(super) struct DraftState {
    pub(super) identity: Identity,
    pub(super) content: Content,
    pub(super) attributes: DraftAttributes,
    pub(super) upload: DraftUpload,
    pub(super) others: OtherWriters,
    pub(super) original: Original,
    pub(super) pages: KernelPages,
    pub(super) life: Life,
    pub(super) losses: Losses,
    /// The copy of the base version that the running rename or change of attributes has made.
    pub(super) base_copy: Option<Box<BaseCopy>>,
    /// The [former file](super::former), which reads and attributes show in place of the content.
    pub(super) former: Option<Arc<Draft>>,
    /// Ends the regular uploads of a log when it is dropped.
    pub(super) log_timer: Option<DropGuard>,
}

/// The state of a file at its upload: finished by its program, or not.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Maturity {
    /// A living program has closed, synced or renamed the file.
    Finished,
    /// Its writer was killed, or is still at work.
    Unfinished,
}

impl DraftState {
    /// Returns the state of the file at `target` with this `content`. Without a base version, the
    /// file is new.
    pub(super) fn new(service: &ChangeService, target: &Target, content: Content) -> Self {
        let cluster = &service.cluster;
        let known_change = service.metadata.coherence.seq();
        let mut others = OtherWriters::new(
            cluster.config.if_match,
            cluster.peers.is_some(),
            known_change,
        );
        let stored = match content.base_file() {
            Some(base) => base.attr().clone(),
            None => {
                others.on_write(Placement::End, true);
                Attr {
                    metadata: Metadata::file(0, None, None),
                    ..Attr::mount_root(target.mount, &target.ufs.object_uri(&target.below))
                }
            }
        };
        Self {
            identity: Identity::new(&target.path, content.base_id()),
            content,
            attributes: DraftAttributes::new(stored, target.abilities.attributes),
            upload: DraftUpload::new(target.abilities),
            others,
            original: Original::default(),
            pages: KernelPages::default(),
            life: Life::default(),
            losses: Losses::default(),
            base_copy: None,
            former: None,
            log_timer: None,
        }
    }

    /// Reports whether a flush sends only the written bytes, because a volume has the file.
    pub(super) fn patches(&self) -> bool {
        self.attributes.base_inode().is_some()
    }

    /// Reports whether the file may be patched at any time, as on a local disk.
    pub(super) fn writes_back(&self) -> bool {
        self.patches() && self.life.is_log()
    }

    /// Reports whether the unsent bytes belong at the end of whatever version the store has.
    pub(super) fn only_appends(&self) -> bool {
        self.others.only_appends()
            && !self.identity.is_exclusive()
            && !self.patches()
            && !self.life.is_private()
    }

    /// Reports whether all changes are appends. A file that was only created has none, unless it is a log.
    pub(super) fn has_appends(&self) -> bool {
        self.others.appends().is_some() && (self.content.has_written() || self.life.is_log())
    }

    /// Reports whether the changes go to the path, whatever file that has.
    pub(super) fn follows_path(&self) -> bool {
        // A file with several names may have been opened by another one.
        let is_linked =
            (self.content.base_file()).is_some_and(|base| base.attr().has_other_names());
        self.has_appends() && self.only_appends() && !is_linked
    }

    /// Reports whether the file was emptied since its base version, and is being saved anew.
    pub(super) fn is_first_save(&self) -> bool {
        self.others.is_emptied() && !self.only_appends() && !self.patches()
    }

    /// Reports whether changes without a lock may be laid over another version of the file.
    pub(super) fn is_edited_in_place(&self) -> bool {
        self.others.may_lay_over()
            && !self.only_appends()
            && !self.content.is_cut()
            && !self.patches()
    }

    /// Reports whether `error` means that another client changed the file, and its changes can be merged.
    pub(super) fn can_be_merged(&self, error: &ClientError) -> bool {
        let is_from_other = match error.refusal() {
            Some(refusal) => refusal == Refusal::Exists,
            None => error.kind() == ErrorKind::Stale,
        };
        let is_changed = self.content.is_changed();
        // It may have to read pages for its next ranges. A program that has neither written nor
        // mapped the file for writing keeps its version.
        let is_writer = self.others.has_stored() || self.pages.is_mapped();
        let writes_on = is_writer && self.life.handles() > 0 && !self.life.is_log();
        let has_own_place = (is_changed && self.only_appends())
            || ((is_changed || writes_on) && self.is_edited_in_place());
        is_from_other
            && (self.others.is_locked() || has_own_place)
            && !self.identity.is_exclusive()
            && !self.content.has_released()
    }

    /// Reports whether programs rely on the bytes of the base version.
    pub(super) const fn has_readers_of_base(&self) -> bool {
        // Under a lock they expect the writes of others, but no other file.
        let expect_writes = self.others.is_locked() && self.identity.unlinked().is_none();
        self.others.has_readers() && !expect_writes && self.former.is_none()
    }

    /// Returns how the draft differs from the base version.
    pub(super) fn difference(&self) -> Change {
        let has_stored_bytes = self.content.base_size() > 0;
        if !self.content.is_changed() && !self.attributes.is_changed() {
            Change::None
        } else if has_stored_bytes && self.content.base() == 0 && !self.writes_back() {
            Change::Replacement
        } else {
            Change::Addition
        }
    }

    /// Reports whether there are bytes to lose. A file that was only created or cut has none.
    pub(super) fn has_written_bytes(&self) -> bool {
        let has_bytes = self.content.file().is_some() || self.content.has_written();
        has_bytes && self.difference() != Change::None
    }

    /// Applies `event` to the life of the draft. The caller has to do what is returned.
    pub(super) fn raise(&mut self, event: Event) -> Action {
        let change = self.difference();
        let action = self.life.on(event, change);
        if !self.life.is_log() {
            self.log_timer = None;
        }
        action
    }

    /// Applies an `event` that causes no work.
    pub(super) fn note(&mut self, event: Event) {
        let action = self.raise(event);
        debug_assert_eq!(action, Action::Nothing, "{event:?}");
    }

    /// Returns the path and the last sighting there, if notes can still concern the draft.
    pub(super) fn sighting(&self) -> Option<(&str, Sighting)> {
        let is_concerned = !self.patches() && !self.life.is_private();
        let is_blank = self.content.base() == 0 && !self.others.has_stored();
        let seen = self.identity.sighting().filter(|_| is_concerned)?;
        Some((self.identity.path()?, Sighting { is_blank, ..seen }))
    }

    /// Records that the path has the base version, or no file if there is none.
    pub(super) fn confirm_name(&mut self) {
        (self.identity).on_seen(Sighting::at(clock::now(), self.content.base_id()));
    }

    /// Records that an upload has got no answer.
    pub(super) fn note_unanswered_upload(&mut self) {
        self.others.on_doubt();
        self.identity.on_doubt();
    }

    /// Reports whether the rest of the base version has to be staged before `range` is written and everything from
    /// `size` on is cut off.
    pub(super) fn needs_copy_up(&self, range: &Range<u64>, size: u64) -> bool {
        // Appends and removed files can do without the base version, so only the first change tries to get it.
        let has_tried = (self.only_appends() || self.identity.is_removed_elsewhere())
            && self.content.is_changed();
        !has_tried && !self.patches() && self.content.lacks_short_base(range, size)
    }

    /// Reports whether a write to `range` is the first one over the base version, and may have to
    /// be merged.
    pub(super) fn lacks_original(&self, range: &Range<u64>) -> bool {
        self.original.lacks(&self.content, range) && self.is_edited_in_place()
    }

    /// Records a change of the content.
    pub(super) fn touch(&mut self) {
        self.attributes.on_write();
        // A flush that was cancelled has left its progress, which does not cover this change.
        self.upload.on_idle();
        self.note(Event::Wrote);
    }

    /// Reports whether parts may be sent while the file is written.
    pub(super) fn may_send_early(&self) -> bool {
        self.identity.path().is_some() && (self.content.base() == 0 || self.patches())
    }

    /// Returns the layout of the early upload if a write at `offset` appends to a file that needs one.
    pub(super) fn layout_for_append(&self, offset: u64) -> Option<PartLayout> {
        (self.upload.layout_for_append(&self.content, offset)).filter(|_| self.may_send_early())
    }

    /// Prepares the early upload for a change of `range`: see [`DraftUpload::free_parts`].
    pub(super) fn free_parts(&mut self, range: &Range<u64>) -> Option<bool> {
        self.upload.free_parts(&self.content, range)
    }

    /// Marks all parts that may be sent now as in flight, and returns them.
    pub(super) fn next_parts(&mut self) -> Vec<PartToSend> {
        match self.may_send_early() && self.content.file().is_some() {
            true => self.upload.start_parts(&self.content),
            false => Vec::new(),
        }
    }

    /// Returns the note for the readers of an object, if only bytes behind its base version were changed.
    pub(super) fn append_note(&self) -> Option<AppendNote> {
        let base = self.content.base_file().filter(|_| !self.patches())?;
        let bytes = base.attr().size..self.content.size();
        let is_append = !bytes.is_empty() && self.content.is_clean(&(0..bytes.start));
        is_append.then(|| AppendNote {
            base: base.file_id(),
            bytes,
        })
    }

    /// Returns the condition of an upload, which replaces only what the draft has seen. A finished
    /// first save owes nothing to that, and a volume merges patches itself.
    pub(super) fn condition(&self, maturity: Maturity) -> Condition {
        let is_free = self.patches() || (self.is_first_save() && maturity == Maturity::Finished);
        match is_free && !self.identity.is_exclusive() && !self.others.is_always_conditional() {
            true => Condition::Any,
            false => self.base_condition(),
        }
    }

    /// Returns the condition that the store still has the base version, or still no file.
    pub(super) fn base_condition(&self) -> Condition {
        (self.content.base_version().cloned()).map_or(Condition::Absent, Condition::Version)
    }

    /// Plans an attempt to store the draft, and in a volume then `edit`. No part may be in flight.
    pub(super) fn plan_flush(
        &mut self,
        abilities: &Abilities,
        condition: Condition,
        edit: Option<&Edit>,
    ) -> FlushPlan {
        self.upload.fit_to(&self.content, &condition);
        let attributes = &self.attributes;
        let requests = if let Some((inode, _)) = attributes.base_inode() {
            let modified = edit.map_or_else(|| attributes.modified(), |_| SystemTime::now());
            Requests::Patch(PatchPlan::new(
                (inode, attributes.stored().size),
                &self.content,
                edit,
                (modified, attributes.unsent().1.clone()),
                self.upload.running(),
            ))
        } else {
            self.upload.plan_object(&self.content, abilities)
        };
        FlushPlan {
            size: self.content.size(),
            condition,
            base: self.content.base_file().map(Arc::clone),
            requests,
        }
    }

    /// Makes `version` the base, which an upload has made of exactly the draft.
    pub(super) fn commit(&mut self, version: Arc<FileHandle>) {
        self.attributes.on_existing(version.attr());
        self.attributes.on_sent();
        self.content.commit(version);
        self.upload.on_committed();
        self.identity.on_stored();
        self.others.on_stored();
        self.original = Original::default();
        self.pages.on_stored();
    }

    /// Makes `base` the base version of an unchanged draft.
    pub(super) fn replace_base(&mut self, base: Arc<FileHandle>) {
        self.attributes.on_base(base.attr());
        self.others
            .on_resized(self.content.size(), base.attr().size);
        self.content.reset_to(base);
        self.upload.reset();
    }

    /// Makes `base` the base version. It has all changes of the draft, and more than is staged; with
    /// `is_foreign` also changes of other clients. Returns the staging file, which is not needed any
    /// more.
    pub(super) fn finish_patch(
        &mut self,
        base: FileHandle,
        is_foreign: bool,
    ) -> Option<Arc<StagedFile>> {
        let staged = self.content.file().map(Arc::clone);
        self.replace_base(Arc::new(base));
        self.attributes.on_sent();
        if is_foreign {
            self.others.on_foreign_changes();
        }
        staged
    }

    /// Makes `base` the base version, and keeps the bytes written here.
    pub(super) fn rebase_onto(&mut self, base: &Arc<FileHandle>) {
        if self.is_edited_in_place() {
            let old = OldBytes::of_left_base(&self.content, &self.original);
            self.pages.on_rebase(&self.content.written(), old);
        }
        let old_size = self.content.size();
        self.content.rebase(Arc::clone(base));
        match self.content.is_changed() {
            true => self.attributes.on_base(base.attr()),
            false => self.attributes.on_existing(base.attr()),
        }
        self.original = Original::default();
        self.confirm_name();
        self.others.on_rebased(old_size, self.content.size());
        self.upload.abort();
    }

    /// Makes `base` the base version, behind which the appends are `staged` as `map` says. Returns
    /// the content that the draft had.
    pub(super) fn move_appends(
        &mut self,
        map: ContentMap,
        staged: Staged,
        base: Option<FileHandle>,
    ) -> Content {
        match &base {
            Some(base) => self.attributes.on_existing(base.attr()),
            None => self.attributes.on_missing(),
        }
        if !map.is_changed() {
            self.attributes.on_sent();
        }
        self.others.on_moved(map.is_changed());
        self.upload.abort();
        self.content.replace(map, staged, base.map(Arc::new))
    }

    /// Reports whether the file has no name any more, so that no program can miss its changes.
    fn is_gone(&self) -> bool {
        // Appends go on to the next file at the path.
        (self.identity.is_removed_elsewhere() && self.others.appends().is_none())
            || (self.patches() && self.attributes.stored().nlink == Some(0))
    }

    /// Returns the entry of the changes among the lost writes; `None` if the file is gone.
    pub(super) fn lost_file(&self, why: &str) -> Option<LostFile> {
        let path = self.identity.path().filter(|_| !self.is_gone())?;
        let named_at = self.identity.named_at().unwrap_or_else(clock::now);
        let note = self.content.file().and_then(|file| file.note_name());
        Some(LostFile {
            path: path.to_owned(),
            place: match self.identity.is_moved() {
                true => Place::Elsewhere,
                false => Place::AtPath,
            },
            inode: self.attributes.stored().inode_id(),
            version: self.content.base_id(),
            size: self.content.size(),
            why: why.to_owned(),
            kept: String::new(),
            note: note.map(str::to_owned),
            named_at: SavedOpenTime::from_time(Some(named_at)),
        })
    }

    /// Returns the length of the longest earlier content of which the changes and `edit` leave nothing.
    pub(super) fn covered_len(&self, edit: Option<&Edit>) -> Option<u64> {
        let is_made = self.identity.is_exclusive() || self.identity.is_just_made();
        if is_made || self.others.is_emptied() || matches!(edit, Some(Edit::Resize(0))) {
            return Some(u64::MAX);
        }
        let size = self.content.size();
        let has_gap = self.content.written().gaps(&(0..size)).next().is_some();
        let appends = self.others.appends().is_some() && size > 0;
        (!has_gap && !appends).then_some(size)
    }
}
