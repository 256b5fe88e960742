//! Tells other hosts under which locks of this host a file is appended to.
//!
//! Two hosts that have both granted one lock run the same work twice. Writers that hold different
//! locks, such as those of their own PID files, write a common log. Each upload announces the locks
//! as [notes](crate::metadata::lock_notes).

use millpond_proto::change::parent;
use millpond_proto::{FileId, FileVersion, PathChange};

use crate::coherence::reader::Scope;
use crate::metadata::lock_notes::lock_note;

use super::Draft;
use super::other_writers::SameLock;

/// Most locks of one draft that are announced. With more, any other writer may share one.
const MAX_LOCKS: usize = 16;

/// Most bytes that count as a record of a log if they are appended under a lock on the file itself.
/// Programs take such a lock to keep their lines apart.
const MAX_RECORD: u64 = 4096;

impl Draft {
    /// Records that a writer holds locks that other hosts cannot see, on the files `paths` as far as
    /// they are known. Appended bytes that another holder has stored at the same offset are then not
    /// sent again.
    #[doc(hidden)]
    pub fn note_host_locks(&self, paths: &[String]) {
        let mut state = self.state();
        state.others.on_host_lock();
        for path in paths {
            let hash = hash_of(path);
            if state.host_locks.len() < MAX_LOCKS && !state.host_locks.contains(&hash) {
                state.host_locks.push(hash);
            }
        }
    }

    /// Records that the file is a log by its name or as standard output, so that locks do not count.
    #[doc(hidden)]
    pub fn note_plain_log(&self) {
        self.state().others.on_plain_log();
    }

    /// Reports whether another host may be writing the same bytes, under the same lock. The draft
    /// must not follow that host's version then: its next appends would be stored twice.
    #[doc(hidden)]
    pub fn may_be_duplicated(&self) -> bool {
        let keeps_offsets = self.state().others.keeps_offsets();
        let Some(path) = self.path().filter(|_| keeps_offsets) else {
            return false;
        };
        let same_lock = self.same_lock(&path);
        self.state().others.may_be_duplicated(same_lock)
    }

    /// Returns the notes for an upload to `path`.
    pub(super) fn lock_notes(&self, path: &str) -> Vec<PathChange> {
        let state = self.state();
        state
            .host_locks
            .iter()
            .map(|it| lock_note(path, *it))
            .collect()
    }

    /// Returns whether another host has written `path` under one of the draft's locks.
    pub(super) fn same_lock(&self, path: &str) -> SameLock {
        let mut notes = self.lock_notes(path);
        let appended = self.state().content.beyond_base();
        if !notes.is_empty() && (1..=MAX_RECORD).contains(&(appended.end - appended.start)) {
            let own = lock_note(path, hash_of(path));
            notes.retain(|it| *it != own);
            if notes.is_empty() {
                return SameLock::Never;
            }
        }
        let (metadata, since) = (&self.service.metadata, self.state().in_step_at);
        let dir = Scope::Entries(parent(path).unwrap_or(path));
        let hears_all =
            self.service.cluster.peers.is_some() && metadata.coherence.ticket(dir).is_valid;
        let is_recent = |note: &PathChange| {
            metadata.lock_notes.may_have_come_since(note, since)
                || metadata.coherence.is_changed_by_others(&note.path)
        };
        let knows_locks = !notes.is_empty() && self.state().host_locks.len() < MAX_LOCKS;
        if !hears_all || !knows_locks || notes.iter().any(is_recent) {
            SameLock::Meanwhile
        } else if notes.iter().any(|note| metadata.lock_notes.was_heard(note)) {
            SameLock::Earlier
        } else {
            SameLock::Never
        }
    }
}

/// Returns what stands for `path` in a note, where it may be too long itself.
fn hash_of(path: &str) -> FileId {
    FileId::derive(path, &FileVersion::Modified(0), 0)
}
