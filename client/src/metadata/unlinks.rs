//! Finds out whether an open file still has its name, from the
//! [notes](millpond_names::UnlinkNote) of those who remove or rename files.

use std::time::Duration;

use futures::FutureExt as _;
use futures::future::join_all;
use millpond_names::calls::changes::AskFate;
use millpond_names::{NameFate, Sighting, UnlinkId, UnlinkLog, UnlinkNote, UnlinkOutcome};
use millpond_net::block_client::PeerAddr;
use millpond_net::clock::{self, Age as _};
use millpond_proto::change::parent;
use millpond_proto::wire::query::LeaseAnswer;
use millpond_proto::{PathChange, compiled_once};
use parking_lot::Mutex;

use crate::cluster::target::Target;
use crate::coherence::reader::Scope;
use crate::metadata::MetadataService;

/// Longest time of a question to a node whose answer is believed at once. The question gives the
/// age of a file, so it misses calls that came within that time after the file was opened.
const QUICK_ANSWER: Duration = Duration::from_millis(2);

/// Pause between two questions while a call that may take the name is running.
const SETTLE_PAUSE: Duration = Duration::from_millis(5);

/// The notes that a client knows.
#[derive(Debug, Default)]
pub(super) struct Unlinks {
    others: Mutex<UnlinkLog>,
    own: Mutex<UnlinkLog>,
}

impl MetadataService {
    /// Returns the first note of a call that takes the name of `target` from its file or directory.
    pub(crate) fn unlink_note<'a>(&self, target: &'a Target) -> Option<UnlinkNote<'a>> {
        // The files of a volume have inodes.
        let is_needed = self.cluster.peers.is_some() && target.ufs.inodes().is_none();
        is_needed.then(|| UnlinkNote {
            path: &target.path,
            id: UnlinkId::new(self.announcements.turn_id(), rand::random()),
            outcome: None,
        })
    }

    /// Records the notes among `changes`, which this client announces.
    pub(super) fn hear_own_unlinks(&self, changes: &[PathChange]) {
        for note in changes.iter().filter_map(UnlinkNote::parse) {
            let time_left = self.cluster.timeouts().pending();
            self.unlinks.own.lock().hear(note, clock::now(), time_left);
        }
    }

    /// Records the notes that come with a lease. Must be called before the reader takes `answer`.
    pub(super) fn hear_notes(&self, answer: &LeaseAnswer) {
        // Without a lease, writers have not waited for this client. Their notes come late, and would
        // seem to follow the next open. So do those of directories that it does not watch.
        let is_timely = self.coherence.is_cache_usable();
        let changes = answer.news.changes.as_deref().filter(|_| is_timely);
        let reader = self.coherence.reader();
        let mut log = self.unlinks.others.lock();
        if changes.is_none_or(|changes| changes.contains(&PathChange::everything())) {
            log.note_gap(clock::now());
        }
        let changes = changes.unwrap_or_default();
        for change in changes {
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

    /// Has the writers of `path` wait until this client has heard their notes.
    pub(crate) async fn watch_name(&self, path: &str) {
        self.watch(entries_beside(path)).await;
    }

    /// Returns what this client has done to the name of the file that was `seen` at `path`.
    pub(crate) fn own_fate(&self, path: &str, seen: Sighting) -> NameFate {
        let log = self.unlinks.own.lock();
        log.fate(path, seen, clock::now(), |_| true)
    }

    /// Returns what other clients have done to it; `None` if this one may have missed their notes.
    pub(crate) fn heard_fate(&self, path: &str, seen: Sighting) -> Option<NameFate> {
        if self.cluster.peers.is_none() {
            return Some(NameFate::Kept);
        }
        let is_listening = self.coherence.ticket(entries_beside(path)).is_valid;
        let log = self.unlinks.others.lock();
        let is_complete = is_listening && log.is_complete_since(seen.asked);
        is_complete.then(|| log.fate(path, seen, clock::now(), |_| true))
    }

    /// Does the same, and asks the nodes if need be. If none has heard of a call, the name is kept:
    /// otherwise the restart of a node would fail every open file.
    ///
    /// Moves `seen` to the present once the nodes have confirmed it, so that they are asked only once.
    pub(crate) async fn fate(&self, path: &str, seen: &mut Sighting) -> NameFate {
        match self.heard_fate(path, *seen) {
            Some(fate) => fate,
            None => self.ask_nodes_for_fate(path, seen).boxed().await,
        }
    }

    async fn ask_nodes_for_fate(&self, path: &str, seen: &mut Sighting) -> NameFate {
        self.watch_name(path).await;
        let asked = clock::now();
        let nodes = self.announcements.answering_nodes();
        let questions = nodes.iter().map(|node| self.ask_fate(node, path, *seen));
        let answers = join_all(questions).await;
        let heard = (self.unlinks.others.lock()).fate(path, *seen, clock::now(), |_| true);
        let fate = answers.iter().flatten().copied().fold(heard, NameFate::max);
        if fate == NameFate::Kept && !nodes.is_empty() && answers.iter().all(Option::is_some) {
            *seen = Sighting::at(asked, seen.version);
        }
        fate
    }

    /// Does the same as [`fate`](Self::fate), and waits for the outcome of running calls. Must be
    /// called after the version at `path` was looked up, since a call is announced before it is made.
    pub(crate) async fn settled_fate(&self, path: &str, seen: &mut Sighting) -> NameFate {
        let deadline = clock::now() + self.cluster.timeouts().pending();
        loop {
            match self.fate(path, seen).await {
                // It is this client's turn, and the others wait for it.
                NameFate::Changing if self.is_changing(path) => return NameFate::Kept,
                NameFate::Changing if clock::now() >= deadline => return NameFate::Unsure,
                NameFate::Changing => tokio::time::sleep(SETTLE_PAUSE).await,
                fate => return fate,
            }
        }
    }

    /// Reports whether this client is making a change of `path`.
    pub(crate) fn is_changing(&self, path: &str) -> bool {
        self.coherence.reader().is_changing(path)
    }

    /// Asks `node` for the fate of the file that was `seen` at `path`; `None` if it does not answer.
    #[compiled_once]
    async fn ask_fate(&self, node: &PeerAddr, path: &str, seen: Sighting) -> Option<NameFate> {
        let began = clock::now();
        let deadline = began + self.cluster.timeouts().hint();
        let ask = || {
            let call = AskFate {
                path: path.to_owned(),
                version: seen.version,
                is_blank: seen.is_blank,
                asked_age_us: seen.asked.age().as_micros() as u64,
                answered_age_us: seen.answered.age().as_micros() as u64,
                client: self.announcements.turn_id(),
            };
            self.ask_node(node, call, deadline)
        };
        let fate = ask().await.ok()?;
        // The first question may have had to wait for a connection.
        if began.age() > QUICK_ANSWER {
            return Some(ask().await.map_or(fate, |it| it.max(fate)));
        }
        Some(fate)
    }
}

/// Returns the change that announces `outcome` for the call whose first note is `first`.
pub(crate) fn outcome_note(
    first: Option<UnlinkNote<'_>>,
    outcome: UnlinkOutcome,
) -> Option<PathChange> {
    first.map(|note| note.with_outcome(outcome).to_change())
}

fn entries_beside(path: &str) -> Scope<'_> {
    Scope::Entries(parent(path).unwrap_or(path))
}
