//! The node's side of the [lease protocol](millpond_proto::lease): the changes that it knows of, and
//! the decision whether an answer may be cached. Pure: time is an argument.
//!
//! A call takes a [`Ticket`] before it asks, and passes it to [`Coherence::may_cache`] with its cache
//! locked. A change is logged before the caches forget it. So the answer is either refused or removed.
//! No other lock is taken while this state is locked.

use std::collections::VecDeque;
use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::time::Instant;

use millpond_names::HeardChanges;
use millpond_net::clock::BootTime;
use millpond_proto::change::is_below;
use millpond_proto::timeouts::Timeouts;
use millpond_proto::{ChangeLog, PathChange};

use super::absences::Absences;
use super::pending::PendingChanges;

/// Number of changes after which a ticket is no longer valid.
const LOGGED_CHANGES: usize = 4096;

/// Number of changes that are kept for nodes which have missed them.
const KEPT_CHANGES: usize = 16_384;

/// The changes that were known before a question was asked.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Ticket(u64);

#[derive(Debug)]
pub(super) struct Coherence {
    log: ChangeLog,
    pub(super) pending: PendingChanges,
    /// Changes that this node has forgotten, but the holder of a flat listing perhaps not yet.
    unsettled: PendingChanges,
    pub(super) absences: Absences,
    /// The calls that clients have finished, the oldest first.
    finished: VecDeque<(BootTime, Vec<PathChange>)>,
    /// The number of their changes.
    finished_changes: usize,
    /// The time of the last one that was dropped, or else the start of this process.
    kept_after: BootTime,
    /// Earlier answers may have missed a change, and serve only as the last known state.
    trusted_from: Option<Instant>,
}

/// Reports whether `change` may outdate what a flat listing says about `path`.
pub(super) fn is_near(change: &PathChange, path: &str) -> bool {
    change.concerns(path) || is_below(&change.path, path)
}

impl Coherence {
    pub(super) fn new(timeouts: Timeouts, now: BootTime) -> Self {
        Self {
            log: ChangeLog::new(LOGGED_CHANGES),
            pending: PendingChanges::new(timeouts),
            unsettled: PendingChanges::new(timeouts),
            absences: Absences::new(timeouts),
            finished: VecDeque::new(),
            finished_changes: 0,
            kept_after: now,
            trusted_from: None,
        }
    }

    /// Returns the ticket for a question to a store.
    pub(super) const fn ticket(&self) -> Ticket {
        Ticket(self.log.seq())
    }

    /// Returns the ticket for a question to the holder about `path`; `None` if the holder may still
    /// have a state that this node has forgotten.
    pub(super) fn ticket_for_holder(&self, path: &str) -> Option<Ticket> {
        let is_settled = !self.unsettled.all().any(|it| is_near(it, path));
        is_settled.then(|| self.ticket())
    }

    /// Reports whether the answer to the question with `ticket` may be cached or shared: no change
    /// that `outdates` it is pending, or has been logged since.
    pub(super) fn may_cache(
        &self,
        ticket: Ticket,
        outdates: impl FnMut(&PathChange) -> bool,
    ) -> bool {
        let later = self.log.since(ticket.0);
        later.is_some_and(|later| !self.pending.all().chain(later).any(outdates))
    }

    /// Returns the changes that a new flat listing must not answer for.
    pub(super) fn unfinished(&self) -> impl Iterator<Item = &PathChange> {
        self.pending.all().chain(self.unsettled.all())
    }

    /// Outdates the tickets so far for all that `change` concerns.
    pub(super) fn log(&mut self, change: PathChange) {
        self.log.push(change);
    }

    /// Refuses tickets for the holder near `changes` of the client `origin`, until they are
    /// [settled](Self::settle).
    pub(super) fn unsettle(&mut self, changes: &[PathChange], origin: u64, now: Instant) {
        let number = call_number(changes);
        for change in changes {
            self.unsettled.begin(origin, number, change, now);
        }
    }

    /// Records that all nodes have forgotten `changes`. Returns false if they were not unsettled.
    pub(super) fn settle(&mut self, changes: &[PathChange], origin: u64) -> bool {
        !self.unsettled.end(origin, call_number(changes)).is_empty()
    }

    /// Settles the changes whose clients have died.
    pub(super) fn settle_expired(&mut self, now: Instant) {
        for (origin, number) in self.unsettled.expired(now) {
            self.unsettled.end(origin, number);
        }
    }

    /// Keeps the changes of one `call` for nodes that have missed it.
    pub(super) fn record_finished(&mut self, call: &[PathChange], now: BootTime) {
        if !call.is_empty() {
            self.finished.push_back((now, call.to_vec()));
            self.finished_changes += call.len();
        }
        while self.finished_changes > KEPT_CHANGES
            && let Some((at, dropped)) = self.finished.pop_front()
        {
            self.finished_changes -= dropped.len();
            self.kept_after = at;
        }
    }

    /// Returns the calls that are pending, or have finished from `since` on; `None` if there were
    /// too many to keep, or an earlier process may have heard some.
    pub(super) fn heard_since(&self, since: BootTime, now: BootTime) -> Option<HeardChanges> {
        let recent = self.finished.iter().filter(|(at, _)| *at >= since);
        let calls = recent.map(|(_, call)| call).chain(self.pending.calls());
        (self.kept_after < since).then(|| HeardChanges {
            calls: calls.cloned().collect(),
            is_complete: self.absences.was_present(since, now),
        })
    }

    /// Puts all answers from before `now` in doubt.
    pub(super) const fn doubt_answers(&mut self, now: Instant) {
        self.trusted_from = Some(now);
    }

    /// Reports whether this node knows all changes since the store was asked at `asked_at`.
    pub(super) fn trusts(&self, asked_at: Instant) -> bool {
        self.trusted_from <= Some(asked_at)
    }
}

/// Returns the same number for both rounds in which a client announces `changes`.
fn call_number(changes: &[PathChange]) -> u64 {
    let mut hasher = DefaultHasher::new();
    changes.hash(&mut hasher);
    hasher.finish()
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    fn change(path: &str) -> PathChange {
        PathChange {
            path: path.to_owned(),
            recursive: false,
        }
    }

    #[test]
    fn a_ticket_is_refused_for_pending_later_and_forgotten_changes() {
        let mut state = Coherence::new(Timeouts::USUAL, BootTime(Duration::ZERO));
        state.log(change("/earlier"));
        state
            .pending
            .begin(1, 1, &change("/pending"), Instant::now());
        let ticket = state.ticket();
        state.log(change("/later"));
        let paths = ["/earlier", "/pending", "/later"];
        let cached = paths.map(|path| state.may_cache(ticket, |it| it.concerns(path)));
        assert_eq!(cached, [true, false, false]);
        (0..LOGGED_CHANGES).for_each(|_| state.log(change("/other")));
        assert!(!state.may_cache(ticket, |_| false));
    }

    #[test]
    fn a_node_tells_no_changes_of_a_time_from_which_it_has_dropped_some() {
        let at = |seconds| BootTime(Duration::from_secs(seconds));
        let mut state = Coherence::new(Timeouts::USUAL, BootTime(Duration::ZERO));
        state.record_finished(&vec![change("/old"); KEPT_CHANGES], at(1));
        state.record_finished(&[change("/new")], at(3));
        assert!(state.heard_since(at(1), at(4)).is_none());
        let heard = state.heard_since(at(2), at(4)).unwrap();
        assert_eq!(heard.calls, [[change("/new")]]);
    }
}
