//! Finds out whether an open file still has its name, from the
//! [notes](millpond_names::UnlinkNote) of those who remove or rename files.

use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::future::join_all;
use millpond_names::calls::added::WasUnlinked;
use millpond_names::{UnlinkLog, UnlinkNote};
use millpond_net::clock::{self, Age as _};
use millpond_proto::change::parent;
use millpond_proto::wire::query::LeaseAnswer;
use millpond_proto::{FileId, PathChange};
use parking_lot::Mutex;

use crate::cluster::target::Target;
use crate::coherence::reader::Scope;
use crate::metadata::MetadataService;

/// The notes that a client knows.
#[derive(Debug, Default)]
pub(super) struct Unlinks {
    others: Mutex<UnlinkLog>,
    own: Mutex<UnlinkLog>,
}

impl MetadataService {
    /// Returns the note for a call that takes the name of `target` from its file or directory.
    pub(crate) fn unlink_note(&self, target: &Target) -> Option<PathChange> {
        // The files of a volume have inodes.
        let is_needed = self.cluster.peers.is_some() && target.ufs.inodes().is_none();
        is_needed.then(|| {
            let note = UnlinkNote {
                path: &target.path,
                id: rand::random(),
                successor: None,
            };
            note.to_change()
        })
    }

    /// Follows the note `first` of a rename that has ended, and has given the name to `successor`.
    /// Whoever opens the name after this has returned knows that it is the new file.
    pub(crate) async fn announce_successor(
        self: &Arc<Self>,
        first: &PathChange,
        successor: Option<FileId>,
    ) {
        if let Some(first) = UnlinkNote::parse(first) {
            let second = UnlinkNote {
                successor: Some(successor),
                ..first
            };
            self.announce(&[second.to_change()]).await;
        }
    }

    /// Records the notes among `changes`, which this client has just made.
    pub(crate) fn hear_own_unlinks(&self, changes: &[PathChange]) {
        for note in changes.iter().filter_map(UnlinkNote::parse) {
            let mut own = self.unlinks.own.lock();
            own.hear(note, clock::now(), Duration::ZERO);
        }
    }

    /// Records the notes that come with a lease. Must be called before the reader takes `answer`.
    pub(super) fn hear_unlinks(&self, answer: &LeaseAnswer) {
        let reader = self.coherence.reader();
        let mut log = self.unlinks.others.lock();
        let changes = answer.news.changes.iter().flatten();
        let is_unbroken = reader.lease().is_some() && answer.news.changes.is_some();
        if !is_unbroken || changes.clone().any(|it| *it == PathChange::everything()) {
            log.note_gap(clock::now());
        }
        for change in changes {
            // The notes of other directories come late, and would seem to follow the next open.
            if let Some(note) = UnlinkNote::parse(change).filter(|it| reader.watches_near(it.path))
            {
                let time_left = match answer.pending.contains(change) {
                    true => self.cluster.timeouts().pending(),
                    false => Duration::ZERO,
                };
                log.hear(note, clock::now(), time_left);
            }
        }
    }

    /// Reports whether this client has taken the name `path` from the file that had `version` when it
    /// was `opened`.
    pub(crate) fn was_unlinked_here(&self, path: &str, version: FileId, opened: Instant) -> bool {
        self.unlinks.own.lock().was_unlinked(path, version, opened)
    }

    /// Reports the same of other clients. Asks the nodes if this client may have missed their notes.
    pub(crate) async fn was_unlinked_by_others(
        &self,
        path: &str,
        version: FileId,
        opened: Instant,
    ) -> bool {
        let dir = Scope::Entries(parent(path).unwrap_or(path));
        let is_listening = self.coherence.ticket(dir).is_valid;
        {
            let log = self.unlinks.others.lock();
            let is_heard = log.was_unlinked(path, version, opened);
            if is_heard || (is_listening && log.is_complete_since(opened)) {
                return is_heard;
            }
        }
        let call = WasUnlinked {
            path: path.to_owned(),
            version,
            age_ms: opened.age().as_millis() as u64,
        };
        let deadline = clock::now() + self.cluster.timeouts().hint();
        let nodes = self.answering_nodes();
        let questions = nodes
            .iter()
            .map(|node| self.ask_node(node, call.clone(), deadline));
        let answers = join_all(questions).await;
        answers.into_iter().any(|it| matches!(it, Ok(true)))
    }
}
