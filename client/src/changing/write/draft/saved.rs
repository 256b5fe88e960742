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
use parking_lot::{MappedMutexGuard, Mutex, MutexGuard};
use serde::{Deserialize, Serialize};

use crate::changing::write::content_map::ContentMap;
use crate::changing::write::staging::staged::StagedFile;
use crate::reading::saved_version::{SavedOpenTime, SavedVersion};
use crate::records::{RecordId, RecordKind, SharedRecords, read_if_there, saved_time};

use super::content::Content;
use super::content::io::ContentOwner;
use super::identity::Unlinked;
use super::other_writers::Appends;
use super::state::DraftState;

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

/// The records of one draft. They are removed when this is dropped.
#[derive(Debug)]
pub(super) struct DraftRecord {
    records: Arc<SharedRecords>,
    number: u64,
    id: Option<RecordId>,
    bytes_id: Option<RecordId>,
    /// The record of the draft's life, which exists only if that is not the default.
    life_id: Option<RecordId>,
    /// The last path that the draft had.
    last_path: Box<str>,
    /// The note of a staging file that is being made.
    next_note: Option<Box<str>>,
    /// A version, and the note of the staging file that has a copy of it.
    retained: Option<(FileId, Box<str>)>,
}

/// The lock around the state of a draft. It saves the state after each change, so that no caller can forget that.
#[derive(Debug)]
pub(super) struct SavingLock(Mutex<RecordedState>);

#[derive(Debug)]
struct RecordedState {
    state: DraftState,
    /// The draft's place in the shared records, if it is saved there.
    record: Option<Box<DraftRecord>>,
}

/// The locked state of a draft. Any mutable access saves it when this is dropped.
pub(super) struct StateGuard<'a> {
    locked: MutexGuard<'a, RecordedState>,
    is_changed: bool,
}

impl SavingLock {
    pub(super) fn new(state: DraftState, record: Option<DraftRecord>) -> Self {
        let record = record.map(Box::new);
        Self(Mutex::new(RecordedState { state, record }))
    }

    pub(super) fn lock(&self) -> StateGuard<'_> {
        StateGuard {
            locked: self.0.lock(),
            is_changed: false,
        }
    }

    /// Returns the state of a draft that is being built. Changes are not saved.
    pub(super) fn get_mut(&mut self) -> &mut DraftState {
        &mut self.0.get_mut().state
    }
}

impl ContentOwner for SavingLock {
    fn content(&self) -> MappedMutexGuard<'_, Content> {
        MutexGuard::map(self.0.lock(), |locked| &mut locked.state.content)
    }

    fn path(&self) -> Option<String> {
        self.lock().identity.path().map(str::to_owned)
    }
}

impl Deref for StateGuard<'_> {
    type Target = DraftState;

    fn deref(&self) -> &DraftState {
        &self.locked.state
    }
}

impl DerefMut for StateGuard<'_> {
    fn deref_mut(&mut self) -> &mut DraftState {
        self.is_changed = true;
        &mut self.locked.state
    }
}

impl Drop for StateGuard<'_> {
    fn drop(&mut self) {
        let RecordedState { state, record } = &mut *self.locked;
        if let Some(record) = record.as_mut().filter(|_| self.is_changed) {
            record.save(state);
        }
    }
}

impl StateGuard<'_> {
    fn record(&mut self) -> &mut Option<Box<DraftRecord>> {
        self.is_changed = true;
        &mut self.locked.record
    }

    /// Saves the draft in `records` from now on, under `number`.
    pub(super) fn start_saving(&mut self, records: &Arc<SharedRecords>, number: u64) {
        *self.record() = Some(Box::new(DraftRecord {
            records: Arc::clone(records),
            number,
            id: None,
            bytes_id: None,
            life_id: None,
            last_path: Box::default(),
            next_note: None,
            retained: None,
        }));
    }

    /// Removes the draft from the records for good. Its handles fail with EIO in the next process.
    pub(super) fn stop_saving(&mut self) {
        *self.record() = None;
    }

    /// Reports whether saving the draft at each write would cost too much.
    pub(super) fn is_too_scattered_to_save(&self) -> bool {
        self.locked.record.is_some() && self.content.has_more_ranges_than(MOST_RANGES)
    }

    /// Names `file`, which is about to get the staged bytes, so that the next process deletes it if it has not yet.
    pub(super) fn save_note_name(&mut self, file: &StagedFile) {
        if let Some(record) = self.record() {
            record.next_note = file.note_name().map(Into::into);
        }
    }

    /// Names `copy` as the file that has the bytes of `version`.
    pub(super) fn save_retained(&mut self, version: FileId, copy: &StagedFile) {
        if let Some(record) = self.record() {
            record.retained = copy.note_name().map(|name| (version, name.into()));
        }
    }
}

impl DraftRecord {
    /// Takes ownership of the record `id`, which has the value `saved`, and of that of its life.
    pub(super) fn adopt(
        records: &Arc<SharedRecords>,
        (id, life_id): (RecordId, Option<RecordId>),
        saved: &SavedDraft<'_>,
        base: Option<FileId>,
    ) -> Self {
        Self {
            records: Arc::clone(records),
            number: saved.number,
            id: Some(id),
            life_id,
            bytes_id: saved.bytes.and_then(|(id, _)| id),
            last_path: (*saved.path).into(),
            next_note: None,
            retained: base.zip(saved.retained_note.as_deref().map(Into::into)),
        }
    }

    /// Saves `state` and its bytes in one transaction.
    fn save(&mut self, state: &mut DraftState) {
        if let Some(path) = state
            .identity
            .path()
            .filter(|path| **path != *self.last_path)
        {
            self.last_path = path.into();
        }
        let mut transaction = self.records.begin();
        let bytes = match state.content.take_memory_changes() {
            Some((all, changed)) => {
                match all.is_empty() {
                    true => transaction.remove(self.bytes_id.take()),
                    false => transaction.save_bytes(&mut self.bytes_id, all, changed),
                }
                Some((self.bytes_id, all.len()))
            }
            None => {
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
        let is_base =
            |(version, _): &&(FileId, Box<str>)| state.content.base_id() == Some(*version);
        let (attributes, change) = state.attributes.unsent();
        let retained = self.retained.as_ref().filter(is_base);
        let note = state.content.file().and_then(|file| file.note_name());
        let mut saved = SavedDraft {
            number: self.number,
            path: Cow::Borrowed(&self.last_path),
            has_name: state.identity.path().is_some(),
            base: state.content.base_file().map(|base| base.saved_version()),
            retained_note: retained.map(|(_, note)| Cow::Borrowed(&**note)),
            attributes: Cow::Borrowed(attributes),
            change: Cow::Borrowed(change),
            modified: state.attributes.modified(),
            exclusive: state.identity.is_exclusive(),
            shared: state.others.is_locked(),
            is_open: state.life.handles() > 0 || state.life.is_left_open(),
            may_be_stored: state.upload.may_be_stored(),
            is_unannounced: state.upload.is_unannounced(),
            content: match bytes {
                Some(_) => Some(Cow::Borrowed(&*state.content)),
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
        if let Some(version) = state.upload.stored() {
            let mut content = ContentMap::clone(&state.content);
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
