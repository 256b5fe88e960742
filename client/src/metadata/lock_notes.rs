//! Remembers under which locks of their own hosts other clients have appended to files.
//!
//! Each such upload announces its locks as notes: changes of paths below the file that no file can have.

use std::collections::HashMap;
use std::time::Instant;

use millpond_net::clock;
use millpond_proto::{FileId, PathChange};
use millpond_ufs::name::UNFINISHED;
use parking_lot::Mutex;

use crate::metadata::change_of;

/// Most notes that are remembered. When there are more, all are forgotten.
const MAX_NOTES: usize = 4096;

/// The notes that a client has heard of others.
#[derive(Debug, Default)]
pub(crate) struct LockNotes(Mutex<Heard>);

#[derive(Debug, Default)]
struct Heard {
    /// The last time at which each note began or ended, by its path.
    notes: HashMap<String, Instant>,
    /// The time up to which notes may be missing.
    gap_end: Option<Instant>,
}

/// Returns the note that the file `path` is written under the `lock` with this hash.
pub(crate) fn lock_note(path: &str, lock: FileId) -> PathChange {
    change_of(&format!("{path}/{UNFINISHED}lock/{lock}"))
}

fn is_lock_note(change: &PathChange) -> bool {
    let dir = change.path.rsplit_once('/').map(|(dir, _)| dir);
    dir.and_then(|dir| dir.strip_suffix("lock"))
        .is_some_and(|dir| dir.ends_with(UNFINISHED))
}

impl LockNotes {
    /// Records the notes among `changes`.
    pub(super) fn hear(&self, changes: &[PathChange]) {
        for note in changes.iter().filter(|change| is_lock_note(change)) {
            let mut heard = self.0.lock();
            if heard.notes.len() >= MAX_NOTES {
                heard.notes.clear();
                heard.gap_end = Some(clock::now());
            }
            heard.notes.insert(note.path.clone(), clock::now());
        }
    }

    /// Records that notes may have been missed until now.
    pub(super) fn note_gap(&self) {
        self.0.lock().gap_end = Some(clock::now());
    }

    /// Reports whether `note` was heard at any time.
    pub(crate) fn was_heard(&self, note: &PathChange) -> bool {
        self.0.lock().notes.contains_key(&note.path)
    }

    /// Reports whether `note` was heard since `time`, or may have been missed.
    pub(crate) fn may_have_come_since(&self, note: &PathChange, time: Instant) -> bool {
        let heard = self.0.lock();
        heard.notes.get(&note.path).copied().max(heard.gap_end) >= Some(time)
    }
}
