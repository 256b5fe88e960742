//! The record of lost writes: the files of which this client has accepted bytes that their stores lack.
//!
//! An entry belongs to a file, and not to a name. It follows the renames of the file and of its
//! directories. It ends when the file's draft is stored after all, or when the file is removed or
//! wholly written anew at its present path. In doubt it stays.
//!
//! Entries are saved in the shared records. So they outlast a takeover, and need no room on a disk.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use millpond_names::{NameFate, Sighting};
use millpond_net::clock;
use millpond_proto::change::is_below;
use millpond_proto::{ErrorKind, FileId, compiled_once};
use millpond_ufs::RenameMode;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use crate::attr::InodeId;
use crate::changing::ChangeService;
use crate::cluster::target::Target;
use crate::reading::saved_version::SavedOpenTime;
use crate::records::{RecordId, RecordKind, SharedRecords};

use super::unsent::Unsent;

/// Most files that have an entry. One more entry stands for all further ones, and never ends.
const MAX_FILES: usize = 10_000;

/// The number of the entry for files whose names are not known. No draft has it.
const UNKNOWN_FILES: u64 = 0;

/// A file that lacks accepted bytes in its store.
// The fields, and the variants of `Place`, are part of the format of the shared records.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(crate) struct LostFile {
    /// The last known path.
    pub(crate) path: String,
    pub(crate) place: Place,
    /// The inode, if a volume has the file.
    pub(crate) inode: Option<InodeId>,
    /// The version that the store had.
    pub(crate) version: Option<FileId>,
    /// The length that the file would have.
    pub(crate) size: u64,
    pub(crate) why: String,
    /// The file or directory with the bytes; empty if there is none.
    pub(crate) kept: String,
    /// The note of the staging file, from which a later process may set the bytes aside.
    pub(crate) note: Option<String>,
    /// The time at which the file was known to have `path`. This has to stay the last field.
    pub(crate) named_at: SavedOpenTime,
}

/// The relation of a lost file to its last known path.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Place {
    #[default]
    AtPath,
    /// It lives on under a name that this client does not know.
    Elsewhere,
}

/// A stored change that has left none of a file's earlier bytes, up to some length.
#[derive(Debug, Clone)]
pub(crate) struct Rewrite {
    pub(crate) path: String,
    pub(crate) inode: Option<InodeId>,
    /// The length of the longest file that it replaces.
    pub(crate) covered: u64,
}

/// The record of one client.
#[derive(Debug, Default)]
pub(crate) struct LostWrites(Mutex<Entries>);

#[derive(Debug, Default)]
struct Entries {
    /// By the number of the draft that had the bytes.
    files: BTreeMap<u64, (LostFile, Option<RecordId>)>,
    records: Option<Arc<SharedRecords>>,
}

/// The effect of an event on one entry.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Effect {
    None,
    Changed,
    Ended,
}

impl LostFile {
    /// Reports whether the file is at `path` or below it.
    fn is_within(&self, path: &str) -> bool {
        self.place != Place::Elsewhere && (self.path == path || is_below(&self.path, path))
    }

    fn move_to(&mut self, path: String) {
        self.path = path;
        self.named_at = SavedOpenTime::from_time(Some(clock::now()));
    }
}

impl Entries {
    fn put(&mut self, number: u64, file: LostFile) {
        let mut id = self.files.get(&number).and_then(|(_, id)| *id);
        if let Some(records) = &self.records {
            (records.begin()).save(&mut id, RecordKind::LostWrite, &(number, &file));
        }
        self.files.insert(number, (file, id));
    }

    fn put_unknown(&mut self, why: String) {
        let file = LostFile {
            place: Place::Elsewhere,
            why,
            ..LostFile::default()
        };
        self.put(UNKNOWN_FILES, file);
    }
}

impl LostWrites {
    /// Takes over the entries that earlier processes have saved in `records`, and saves all there.
    pub(crate) fn save_in(&self, records: &Arc<SharedRecords>) {
        let mut entries = self.0.lock();
        let unsaved = std::mem::take(&mut entries.files);
        entries.records = Some(Arc::clone(records));
        match records.read_all::<(u64, LostFile)>(RecordKind::LostWrite) {
            Ok(saved) => {
                let entry = |(id, (number, file))| (number, (file, Some(id)));
                entries.files.extend(saved.into_iter().map(entry));
            }
            Err(error) => entries.put_unknown(error.to_string()),
        }
        for (number, (file, _)) in unsaved {
            entries.put(number, file);
        }
    }

    /// Records that the store lacks bytes of the draft `number`. If that has an entry, its place
    /// and its copy stay. Reports whether the entry is new.
    pub(crate) fn add(&self, number: u64, file: LostFile) -> bool {
        let mut entries = self.0.lock();
        if let Some((known, _)) = entries.files.get(&number) {
            let file = LostFile {
                size: file.size,
                why: file.why,
                note: file.note,
                ..known.clone()
            };
            entries.put(number, file);
            return false;
        }
        match entries.files.len() < MAX_FILES {
            true => entries.put(number, file),
            false => entries.put_unknown(format!("more than {MAX_FILES} files were not stored")),
        }
        true
    }

    /// Records that any file may lack bytes.
    pub(crate) fn add_unknown(&self, why: &str) {
        self.0.lock().put_unknown(why.to_owned());
    }

    /// Records that the file or directory `kept` has the bytes of the draft `number`.
    pub(crate) fn note_kept(&self, number: u64, kept: &Path) {
        self.edit(number, |file| file.kept = kept.display().to_string());
    }

    /// Records that the staging file of an earlier process, which had this `note`, was moved to
    /// `kept`; for `None`, that it was sent.
    pub(crate) fn note_recovered(&self, note: &str, kept: Option<&Path>) {
        self.apply(|file| match kept {
            _ if file.note.as_deref() != Some(note) => Effect::None,
            Some(kept) => {
                file.kept = kept.display().to_string();
                Effect::Changed
            }
            None => Effect::Ended,
        });
    }

    /// Ends the entry of the draft `number`.
    pub(crate) fn end(&self, number: u64) {
        let mut entries = self.0.lock();
        if let Some((_, id)) = entries.files.remove(&number)
            && let Some(records) = &entries.records
        {
            records.begin().remove(id);
        }
    }

    /// Ends the entries of the file that `rewrite` has replaced.
    pub(crate) fn note_rewrite(&self, rewrite: &Rewrite) {
        self.end_if(|file| {
            let is_same = match file.inode {
                Some(_) => file.inode == rewrite.inode,
                None => file.path == rewrite.path && file.place != Place::Elsewhere,
            };
            is_same && file.size <= rewrite.covered
        });
    }

    /// Ends the entries of the file that was removed from `path`, or replaced by a rename.
    /// [`ChangeService::trace_before_removal`] must have come before that.
    ///
    /// Entries below a removed directory stay. No listing shows a file that was never stored, so the
    /// removal of its directory may be the end of a move that has missed it.
    pub(crate) fn note_removal(&self, path: &str) {
        self.end_if(|file| file.path == path && file.place == Place::AtPath);
    }

    /// Lets the entries follow a rename. Ends none, so it may be repeated, unless it is an exchange.
    pub(crate) fn note_rename(&self, from: &str, to: &str, mode: RenameMode) {
        let is_exchange = mode == RenameMode::Exchange;
        self.apply(|file| {
            if file.is_within(from) {
                file.move_to(format!("{to}{}", &file.path[from.len()..]));
            } else if is_exchange && file.is_within(to) {
                file.move_to(format!("{from}{}", &file.path[to.len()..]));
            } else {
                return Effect::None;
            }
            Effect::Changed
        });
    }

    /// Records that `to` is a copy that stands in for a hard link to `from`. It lacks the same bytes.
    pub(crate) fn note_link_by_copy(&self, from: &str, to: &str) {
        for (_, mut file) in self.within(from) {
            file.move_to(to.to_owned());
            self.add(rand::random(), file);
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.lock().files.is_empty()
    }

    /// Returns all entries, in the order of their paths. Blocks the thread.
    pub(crate) fn list(&self) -> Vec<Unsent> {
        let describe = |(file, _): &(LostFile, Option<RecordId>)| Unsent {
            path: file.path.clone(),
            kept: PathBuf::from(&file.kept),
            why: file.why.clone(),
            missing: Vec::new(),
        };
        let mut files: Vec<Unsent> = self.0.lock().files.values().map(describe).collect();
        // Its user may have removed a copy, or a writer that needed the room.
        for file in files.iter_mut().filter(|file| !file.kept.exists()) {
            file.kept.clear();
        }
        files.sort_by(|a, b| a.path.cmp(&b.path));
        files
    }

    /// Returns the entries at `path` and below it, with their numbers.
    fn within(&self, path: &str) -> Vec<(u64, LostFile)> {
        let entries = self.0.lock();
        let files = entries.files.iter();
        files
            .filter(|(_, (file, _))| file.is_within(path))
            .map(|(number, (file, _))| (*number, file.clone()))
            .collect()
    }

    fn edit(&self, number: u64, change: impl FnOnce(&mut LostFile)) {
        let mut entries = self.0.lock();
        if let Some(mut file) = entries.files.get(&number).map(|(file, _)| file.clone()) {
            change(&mut file);
            entries.put(number, file);
        }
    }

    fn end_if(&self, has_ended: impl Fn(&LostFile) -> bool) {
        self.apply(|file| match has_ended(file) {
            true => Effect::Ended,
            false => Effect::None,
        });
    }

    /// Passes each entry to `event`, and saves all effects in one transaction.
    fn apply(&self, event: impl Fn(&mut LostFile) -> Effect) {
        let mut entries = self.0.lock();
        let Entries { files, records } = &mut *entries;
        let mut transaction = None;
        files.retain(|number, (file, id)| {
            let effect = event(file);
            if let Some(records) = records.as_deref().filter(|_| effect != Effect::None) {
                let transaction = transaction.get_or_insert_with(|| records.begin());
                match effect {
                    Effect::Ended => transaction.remove(*id),
                    _ => transaction.save(id, RecordKind::LostWrite, &(number, &*file)),
                }
            }
            effect != Effect::Ended
        });
    }
}

impl ChangeService {
    /// Finds out whether the lost files at and below `target` are still there. Other hosts may
    /// have renamed them. Moves the entry of a volume's file to another name, if it has one.
    #[compiled_once]
    pub(crate) async fn trace_lost(&self, target: &Target) {
        let lost = &self.staging.lost;
        let lose_track = |number| lost.edit(number, |file| file.place = Place::Elsewhere);
        for (number, file) in lost.within(&target.path) {
            let inode = file.inode.filter(|(mount, _)| *mount == target.mount);
            let Some(((_, inode), volume)) = inode.zip(target.ufs.inodes()) else {
                let named_at = file.named_at.time().unwrap_or_else(clock::now);
                let mut seen = Sighting::at(named_at, file.version);
                if self.metadata.fate(&file.path, &mut seen).await == NameFate::Moved {
                    lose_track(number);
                }
                continue;
            };
            match volume.paths_of(inode).await {
                Ok(names) if names.is_empty() => lost.end(number),
                Ok(names) => {
                    if let Some(other) = names.iter().find(|name| **name != target.below) {
                        lost.edit(number, |file| file.move_to(target.path_of(other)));
                    }
                }
                Err(error) if error.kind() == ErrorKind::NotFound => lost.end(number),
                Err(_) => lose_track(number),
            }
        }
    }

    /// Keeps the entries of files that will outlast the removal or replacement of `target`: those
    /// that have moved, or have further names.
    #[compiled_once]
    pub(crate) async fn trace_before_removal(&self, target: &Target) {
        self.trace_lost(target).await;
        let lost = &self.staging.lost;
        for (number, file) in lost.within(&target.path) {
            if file.path == target.path && target.has_other_names().await {
                lost.edit(number, |file| file.place = Place::Elsewhere);
            }
        }
    }

    /// Prepares the record for a rename of `source` to `target`.
    pub(crate) async fn trace_before_rename(
        &self,
        source: &Target,
        target: &Target,
        mode: RenameMode,
    ) {
        self.trace_lost(source).await;
        match mode {
            RenameMode::Exchange => self.trace_lost(target).await,
            RenameMode::Replace | RenameMode::NoReplace => self.trace_before_removal(target).await,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn file(path: &str) -> LostFile {
        LostFile {
            path: path.to_owned(),
            size: 10,
            ..LostFile::default()
        }
    }

    fn paths(lost: &LostWrites) -> Vec<String> {
        lost.list().into_iter().map(|it| it.path).collect()
    }

    /// Returns the record of the process that follows the one with `records`, and its own records.
    fn take_over(records: &SharedRecords) -> (LostWrites, Arc<SharedRecords>) {
        let records = SharedRecords::open(records.memory().unwrap()).unwrap();
        let lost = LostWrites::default();
        lost.save_in(&records);
        (lost, records)
    }

    #[test]
    fn an_entry_follows_its_file_through_calls_and_takeovers() {
        let cases: &[(&str, &[&str])] = &[
            ("write /d/f 10", &[]),
            ("write /d/f 9", &["/d/f"]),
            ("rm /d/f", &[]),
            ("rm /d", &["/d/f"]),
            ("rm /d/f2; rm /d2; mv /d/g /d/h", &["/d/f"]),
            ("mv /g /d/f", &[]),
            ("mv /d/f /g; write /d/f 10; rm /d", &["/g"]),
            ("mv /d /e; write /d/f 10; rm /d/f", &["/e/f"]),
            ("mv /d /e; mv /e/f /g; write /g 10", &[]),
            ("swap /d /e; write /d/f 10", &["/e/f"]),
            ("swap /g /d/f; rm /d/f", &["/g"]),
            ("link /d/f /g; rm /d/f", &["/g"]),
            ("rm /d; write /d/f 10", &[]),
        ];
        for (calls, left) in cases {
            let (mut lost, mut records) = take_over(&SharedRecords::create().unwrap());
            lost.add(1, file("/d/f"));
            for call in calls.split("; ") {
                match Vec::from_iter(call.split(' '))[..] {
                    ["rm", path] => lost.note_removal(path),
                    ["mv", from, to] => {
                        lost.note_removal(to);
                        lost.note_rename(from, to, RenameMode::Replace);
                    }
                    ["swap", from, to] => lost.note_rename(from, to, RenameMode::Exchange),
                    ["link", from, to] => lost.note_link_by_copy(from, to),
                    ["write", path, len] => lost.note_rewrite(&Rewrite {
                        path: path.to_owned(),
                        inode: None,
                        covered: len.parse().unwrap(),
                    }),
                    _ => unreachable!("{call}"),
                }
                (lost, records) = take_over(&records);
            }
            assert_eq!(paths(&lost), *left, "{calls}");
        }
    }

    #[test]
    fn a_full_record_never_becomes_empty() {
        let lost = LostWrites::default();
        for number in 1..=MAX_FILES as u64 + 5 {
            lost.add(number, file(&format!("/d/{number}")));
        }
        assert_eq!(lost.list().len(), MAX_FILES + 1);
        lost.end_if(|file| file.is_within("/d"));
        assert_eq!(paths(&lost), [""]);
    }

    #[test]
    fn the_saved_format_is_unchanged() {
        let saved = LostFile {
            place: Place::Elsewhere,
            inode: Some((millpond_proto::MountId(3), 4)),
            why: "w".to_owned(),
            kept: "k".to_owned(),
            note: Some("n".to_owned()),
            ..file("/")
        };
        let bytes = [1, b'/', 1, 1, 3, 4, 0, 10, 1, b'w', 1, b'k', 1, 1, b'n', 0];
        assert_eq!(postcard::to_vec(&saved).unwrap(), bytes);
    }
}
