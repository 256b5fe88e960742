//! Saves a draft in the shared records after each change, so that the next process of the mount can continue it.
//!
//! A short draft is saved with its bytes. A long one has them in its staging file, whose note already tells which were
//! written; the record then has the rest.

use std::borrow::Cow;
use std::ops::{Deref, DerefMut};
use std::sync::Arc;
use std::time::SystemTime;

use millpond_proto::FileId;
use millpond_ufs::{AttributeChange, Attributes};
use parking_lot::{Mutex, MutexGuard};
use serde::{Deserialize, Serialize};

use crate::changing::write::content::ContentMap;
use crate::changing::write::staging::staged::{NotePhase, Staged, StagedFile};
use crate::changing::write::upload::early_upload::UploadState;
use crate::reading::file::FileHandle;
use crate::reading::saved_version::{SavedOpenTime, SavedVersion};
use crate::records::{RecordId, RecordKind, SharedRecords, read_if_there, saved_time};

use super::identity::Unlinked;
use super::life::Event;
use super::other_writers::Appends;
use super::{Draft, DraftState};

/// Most separate ranges of a draft in memory. All are saved at each write, so a draft with more moves to a file.
const MOST_RANGES: usize = 256;

/// A draft in the shared records.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct SavedDraft<'a> {
    pub(super) number: u64,
    /// The path, or the last one if the file has no name any more.
    pub(super) path: Cow<'a, str>,
    pub(super) has_name: bool,
    pub(super) base: Option<SavedVersion<'a>>,
    /// The note of the staging file that has a copy of the base version.
    pub(super) retained_note: Option<Cow<'a, str>>,
    pub(super) attributes: Cow<'a, Attributes>,
    pub(super) change: Cow<'a, AttributeChange>,
    #[serde(with = "saved_time")]
    pub(super) modified: SystemTime,
    pub(super) exclusive: bool,
    pub(super) shared: bool,
    /// True if a handle may write.
    pub(super) is_open: bool,
    /// True if the store may have received the changes, or a part that no note tells of.
    pub(super) may_be_stored: bool,
    /// True if the base version was sent from here, and other clients may not have heard of it.
    pub(super) is_unannounced: bool,
    /// The place of each byte; `None` if the note tells it.
    pub(super) content: Option<Cow<'a, ContentMap>>,
    /// The record of the staged bytes and their length; `None` if they are in a file.
    pub(super) bytes: Option<(Option<RecordId>, usize)>,
    /// The note of the staging file. While there are `bytes`, that file is still being made.
    pub(super) note: Option<Cow<'a, str>>,
    /// Releases up to 0.6.0 neither write nor read this. It has to stay the last field.
    #[serde(
        skip_serializing_if = "SavedSharing::is_empty",
        deserialize_with = "read_if_there"
    )]
    pub(super) sharing: SavedSharing,
}

impl SavedDraft<'_> {
    /// Reports whether the content differs from the base version.
    pub(super) fn is_changed(&self) -> bool {
        self.content.as_ref().is_none_or(|it| it.is_changed())
    }
}

/// The state of a draft that other clients may write too.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct SavedSharing {
    pub(super) unsent: Option<Appends>,
    /// The size of the [former file](super::former). Its bytes are not saved.
    pub(super) former_size: Option<u64>,
    /// True in records of 0.9.0 and earlier if the `unsent` bytes must not move. Releases up to
    /// 0.7.0 neither write nor read the fields from here on.
    #[serde(deserialize_with = "read_if_there")]
    pub(super) keeps_offsets: bool,
    /// The time at which the file was last known to have its name.
    pub(super) named_at: SavedOpenTime,
    /// Releases up to 0.8.0 neither write nor read this.
    #[serde(deserialize_with = "read_if_there")]
    pub(super) unlinked: Option<Unlinked>,
}

impl SavedSharing {
    const fn is_empty(&self) -> bool {
        self.unsent.is_none()
            && self.former_size.is_none()
            && !self.keeps_offsets
            && self.named_at.is_none()
            && self.unlinked.is_none()
    }
}

/// The steps of a flush that are done. The next process must not take a version that this one sent for another's.
#[derive(Debug)]
pub(super) enum SendProgress {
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

impl SendProgress {
    /// Records that a flush begins.
    pub(super) fn begin(&mut self) {
        if !matches!(self, Self::Uncertain) {
            *self = Self::Sending;
        }
    }

    /// Records that no flush is in progress.
    pub(super) fn end(&mut self) {
        if !matches!(self, Self::Uncertain) {
            *self = Self::Idle;
        }
    }
}

/// The records of one draft. They are removed when this is dropped.
#[derive(Debug)]
pub(super) struct DraftRecord {
    pub(super) records: Arc<SharedRecords>,
    pub(super) number: u64,
    pub(super) id: Option<RecordId>,
    pub(super) bytes_id: Option<RecordId>,
    /// The record of the draft's life, which exists only if that is not the default.
    pub(super) life_id: Option<RecordId>,
    /// The last path that the draft had.
    pub(super) last_path: Box<str>,
    /// The note of a staging file that is being made.
    pub(super) next_note: Option<Box<str>>,
    /// A version, and the note of the staging file that has a copy of it.
    pub(super) retained: Option<(FileId, Box<str>)>,
}

/// The lock around the state of a draft. It saves the state after each change, so that no caller can forget that.
#[derive(Debug)]
pub(super) struct SavingLock(Mutex<DraftState>);

/// The locked state of a draft.
pub(super) struct StateGuard<'a> {
    state: MutexGuard<'a, DraftState>,
    is_changed: bool,
}

impl SavingLock {
    pub(super) const fn new(state: DraftState) -> Self {
        Self(Mutex::new(state))
    }

    pub(super) fn lock(&self) -> StateGuard<'_> {
        StateGuard {
            state: self.0.lock(),
            is_changed: false,
        }
    }

    /// Returns the state of a draft that is being built. Changes are not saved.
    pub(super) fn get_mut(&mut self) -> &mut DraftState {
        self.0.get_mut()
    }
}

impl Deref for StateGuard<'_> {
    type Target = DraftState;

    fn deref(&self) -> &DraftState {
        &self.state
    }
}

impl DerefMut for StateGuard<'_> {
    fn deref_mut(&mut self) -> &mut DraftState {
        self.is_changed = true;
        &mut self.state
    }
}

impl Drop for StateGuard<'_> {
    fn drop(&mut self) {
        if self.is_changed
            && let Some(mut record) = self.state.record.take()
        {
            record.save(&mut self.state);
            self.state.record = Some(record);
        }
    }
}

impl Draft {
    /// Returns the number by which [`ResumedDraft`](super::ResumedDraft) names this draft in the next process; `None`
    /// if drafts are not saved.
    pub fn number(&self) -> Option<u64> {
        self.number.get().copied()
    }

    /// Counts a handle that may write. With the first one, the draft is saved.
    pub(crate) fn add_writer(&self) {
        // Not earlier: the next process sends a changed draft without writers, and a new one counts as changed.
        let mut state = self.state();
        state.note(Event::Opened);
        if self.number.get().is_none()
            && let Some(records) = self.service.staging.records()
        {
            state.record = Some(Box::new(DraftRecord {
                records: Arc::clone(records),
                number: *self.number.get_or_init(|| records.unique_number()),
                id: None,
                bytes_id: None,
                life_id: None,
                last_path: Box::default(),
                next_note: None,
                retained: None,
            }));
        }
    }

    /// Removes the draft from the records for good. Its handles fail with EIO in the next process.
    pub(super) fn stop_saving(&self) {
        self.state().record = None;
    }

    /// Reports whether the draft has changes that would be lost with this process.
    pub(crate) fn is_bound_to_process(&self) -> bool {
        let state = self.state();
        let is_unnamed = |file: &Arc<StagedFile>| file.phase() == NotePhase::Gone;
        state.content.is_changed()
            && (state.content.has_released() || state.staged.file().is_some_and(is_unnamed))
    }
}

impl DraftState {
    /// Reports whether saving the draft at each write would cost too much.
    pub(super) fn is_too_scattered_to_save(&self) -> bool {
        self.record.is_some() && self.content.has_more_ranges_than(MOST_RANGES)
    }

    /// Names `file`, which is about to get the staged bytes, so that the next process deletes it if it has not yet.
    pub(super) fn save_note_name(&mut self, file: &StagedFile) {
        if let Some(record) = &mut self.record {
            record.next_note = file.note_name().map(Into::into);
        }
    }

    /// Names `copy` as the file that has the bytes of `version`.
    pub(super) fn save_retained(&mut self, version: FileId, copy: &StagedFile) {
        if let Some(record) = &mut self.record {
            record.retained = copy.note_name().map(|name| (version, name.into()));
        }
    }
}

impl DraftRecord {
    /// Saves `state` and its bytes in one transaction.
    fn save(&mut self, state: &mut DraftState) {
        if let Some(path) = state.path.as_ref().filter(|path| **path != self.last_path) {
            self.last_path.clone_from(path);
        }
        let mut transaction = self.records.begin();
        let bytes = match &mut state.staged {
            Staged::Memory { bytes, .. } => {
                match bytes.take_changes() {
                    ([], _) => transaction.remove(self.bytes_id.take()),
                    (all, changed) => transaction.save_bytes(&mut self.bytes_id, all, changed),
                }
                Some((self.bytes_id, bytes.len()))
            }
            Staged::File(_) => {
                transaction.remove(self.bytes_id.take());
                self.next_note = None;
                None
            }
        };
        match state.life.save() {
            Some(life) => transaction.save(
                &mut self.life_id,
                RecordKind::DraftLife,
                &(self.number, life),
            ),
            None => transaction.remove(self.life_id.take()),
        }
        let mut id = self.id;
        transaction.save(&mut id, RecordKind::Draft, &self.describe(state, bytes));
        self.id = id;
    }

    /// Returns the record of `state`, whose staged bytes are at `bytes`.
    fn describe<'a>(
        &'a self,
        state: &'a DraftState,
        bytes: Option<(Option<RecordId>, usize)>,
    ) -> SavedDraft<'a> {
        let is_base = |(version, _): &&(FileId, Box<str>)| {
            (state.base.as_ref()).is_some_and(|base| base.file_id() == *version)
        };
        let retained = self.retained.as_ref().filter(is_base);
        let note = state.staged.file().and_then(|file| file.note_name());
        let mut saved = SavedDraft {
            number: self.number,
            path: Cow::Borrowed(&self.last_path),
            has_name: state.path.is_some(),
            base: state.base.as_ref().map(|base| base.saved_version()),
            retained_note: retained.map(|(_, note)| Cow::Borrowed(&**note)),
            attributes: Cow::Borrowed(&state.attributes),
            change: Cow::Borrowed(&state.change),
            modified: state.modified,
            exclusive: state.exclusive,
            shared: state.others.is_locked(),
            is_open: state.life.handles() > 0 || state.life.is_left_open(),
            may_be_stored: matches!(state.upload, UploadState::Starting)
                || matches!(
                    state.progress,
                    SendProgress::Sending | SendProgress::Uncertain
                ),
            is_unannounced: matches!(state.progress, SendProgress::Committed),
            content: match bytes {
                Some(_) => Some(Cow::Borrowed(&state.content)),
                None if state.content.is_changed() => None,
                None => Some(Cow::Owned(state.content.copy_for_note())),
            },
            bytes,
            note: note.or(self.next_note.as_deref()).map(Cow::Borrowed),
            sharing: SavedSharing {
                unsent: state.others.appends().cloned(),
                former_size: state.former.as_ref().map(|former| former.size()),
                keeps_offsets: false,
                named_at: SavedOpenTime::from_time(state.identity.named_at()),
                unlinked: state.identity.unlinked(),
            },
        };
        if let SendProgress::Stored(version) = &state.progress {
            let mut content = state.content.clone();
            content.mark_committed();
            saved.content = Some(Cow::Owned(content.copy_for_note()));
            saved.base = Some(version.saved_version());
            saved.sharing.named_at = SavedOpenTime::of(Some(version));
            saved.sharing.unlinked = None;
            saved.retained_note = None;
            saved.sharing.unsent = None;
            (saved.attributes, saved.change) = Default::default();
            (saved.exclusive, saved.may_be_stored, saved.is_unannounced) = (false, false, true);
        }
        saved
    }
}

impl Drop for DraftRecord {
    fn drop(&mut self) {
        let mut transaction = self.records.begin();
        transaction.remove(self.id);
        transaction.remove(self.bytes_id);
        transaction.remove(self.life_id);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_format_is_unchanged() {
        #[rustfmt::skip]
        let first: &[u8] = &[
            // Number and path.
            9, 2, b'/', b'a', 1,
            // The base: path, ETag, id, size, three times, mode, owner, group and links.
            1, 2, b'/', b'a', 1, 1, b'e', 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 5, 1, 2, 3, 0, 0, 1, 4, 0, 0, 0,
            // No retained copy, attributes, their change, the time of the last write, and five flags.
            0, 0, 0, 0, 0, 0, 0, 1, 6, 0, 0, 0, 0, 0, 2, 0, 0, 0, 1, 0, 0,
            // The content: size, base, staged, its length, written, released, changed.
            1, 8, 5, 1, 0, 8, 8, 1, 5, 8, 0, 1,
            // The record of the bytes and their length; no note.
            1, 1, 3, 8, 0,
        ];
        let why = "a changed record needs a new format";
        let saved: SavedDraft<'_> = postcard::from_bytes(first).expect(why);
        assert!(saved.is_open && saved.change.mode == Some(6), "{why}");
        assert_eq!(postcard::to_vec(&saved).unwrap(), first, "{why}");
        assert_eq!(SharedRecords::FORMAT, 1);
        // Release 0.7.0 has added the unanswered uploads and the size of a former file.
        let second = [first, &[1, 1, 8, 1, 5]].concat();
        let saved: SavedDraft<'_> = postcard::from_bytes(&second).expect(why);
        assert_eq!(saved.sharing.former_size, Some(5), "{why}");
    }
}
