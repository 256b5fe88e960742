//! Tells a file that was written in place from another file of the same name. Stores show only a
//! new version for both.
//!
//! A call that removes, renames or replaces a name announces a note with its changes, and a second
//! one with its outcome before its turn ends. So whoever has the next turn knows what has become of
//! the file, and no other file gets the name before that is known.
//!
//! A note is the change of a path below that name which no file can have, so nodes of every release pass it on.

mod note;

use std::time::{Duration, Instant};

use hashlink::LinkedHashMap;
use millpond_proto::FileId;
use millpond_proto::change::parent;
use serde::{Deserialize, Serialize};

pub use note::{UnlinkId, UnlinkNote, UnlinkOutcome};

/// Most bytes that one log takes.
const MAX_BYTES: usize = 8 << 20;

/// Bytes that a name takes beside its path and its calls.
const NAME_BYTES: usize = 128;

/// Bytes that a call takes.
const CALL_BYTES: usize = 128;

/// Most ended calls of one name that are kept apart. Earlier ones are merged.
const MAX_CALLS: usize = 8;

/// A look-up that has found a file under its name, or found the name free for a new one.
#[derive(Debug, Clone, Copy)]
pub struct Sighting {
    /// The time at which the look-up began.
    pub asked: Instant,
    /// The time of its answer.
    pub answered: Instant,
    /// The version that it found; `None` if the store had no file.
    pub version: Option<FileId>,
    /// True if the opener keeps none of its bytes, and so might as well have made a new file.
    pub is_blank: bool,
}

/// The fate of a file's name since a [`Sighting`]. Of two answers, the greater one holds.
// The order of the variants also numbers them in the answers of nodes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum NameFate {
    /// No call is known to have taken it.
    Kept,
    /// A call that may take it is running, or waits for its turn.
    Changing,
    /// A call may have taken it. Only the store's version can tell.
    Unsure,
    /// The file was removed or replaced, and exists no more.
    Removed,
    /// The file has lost the name, and may live on under another one.
    Moved,
}

/// The names that a node or a client has heard notes of.
#[derive(Debug, Default)]
pub struct UnlinkLog {
    /// The calls of each name in the order of their beginning. The least recently heard name first.
    by_path: LinkedHashMap<Box<str>, Vec<Call>>,
    bytes: usize,
    /// The time up to which notes may be missing.
    gap_end: Option<Instant>,
}

/// A call that takes a name, with the times at which its notes were heard.
#[derive(Debug, Clone, Copy)]
struct Call {
    id: UnlinkId,
    began: Instant,
    /// While it runs, the time at which its client counts as dead.
    ended: Instant,
    /// `None` while it runs.
    outcome: Option<UnlinkOutcome>,
}

impl Sighting {
    /// Returns the sighting of `version` at one instant.
    pub const fn at(now: Instant, version: Option<FileId>) -> Self {
        Self {
            asked: now,
            answered: now,
            version,
            is_blank: false,
        }
    }
}

impl Call {
    /// Records a further note of the call, which may go on for `time_left`.
    fn hear(&mut self, outcome: Option<UnlinkOutcome>, now: Instant, time_left: Duration) {
        // Others may have used the name since its client counted as dead.
        let has_lapsed = self.outcome == Some(UnlinkOutcome::Unknown) || self.ended <= now;
        match (self.outcome, outcome) {
            (None, None) if !has_lapsed && !time_left.is_zero() => self.ended = now + time_left,
            (None, Some(outcome)) if !has_lapsed => self.end(outcome, now),
            (None, _) => self.end(UnlinkOutcome::Unknown, now),
            // It may have taken effect only now.
            (Some(UnlinkOutcome::Unknown), Some(outcome)) if outcome != UnlinkOutcome::Unknown => {
                self.ended = now;
            }
            (Some(_), _) => {}
        }
    }

    const fn end(&mut self, outcome: UnlinkOutcome, now: Instant) {
        self.outcome = Some(outcome);
        self.ended = now;
    }

    /// Returns what the call has done to the file that was `seen`. `is_own_name` is false if it has
    /// taken the name of a directory above the file.
    fn fate_of(&self, seen: Sighting, is_own_name: bool, now: Instant) -> NameFate {
        if self.ended <= seen.asked {
            return NameFate::Kept;
        }
        let fate = match self.outcome {
            None if now < self.ended => return NameFate::Changing,
            None | Some(UnlinkOutcome::Unknown) => return NameFate::Unsure,
            Some(UnlinkOutcome::Failed) => return NameFate::Kept,
            // No other host can rename a file that no store has. It has renamed one of its own.
            Some(UnlinkOutcome::Renamed) if is_own_name && seen.version.is_none() => {
                return NameFate::Kept;
            }
            // Nor can it remove one, so the file must only not replace what that host has made since.
            Some(UnlinkOutcome::Removed) if is_own_name && seen.version.is_none() => {
                NameFate::Unsure
            }
            Some(UnlinkOutcome::Renamed) => NameFate::Moved,
            Some(UnlinkOutcome::TreeRemoved) => NameFate::Removed,
            Some(UnlinkOutcome::Removed | UnlinkOutcome::Replaced(_)) => match is_own_name {
                true => NameFate::Removed,
                false => return NameFate::Kept,
            },
        };
        if seen.answered < self.began {
            return fate;
        }
        // The file was looked up while the call ran.
        match (seen.version.filter(|_| !seen.is_blank), self.outcome) {
            // A file cannot be made in a directory that has just been renamed away.
            (None, _) if fate == NameFate::Moved && !is_own_name => fate,
            (None, _) => NameFate::Kept,
            (version, Some(UnlinkOutcome::Replaced(new))) if version == new => NameFate::Kept,
            (_, Some(UnlinkOutcome::Replaced(None))) => NameFate::Unsure,
            _ if seen.answered < self.ended => fate,
            _ => NameFate::Unsure,
        }
    }

    /// Lets this call also stand for the `earlier` one. Unless both have removed a file, or had the
    /// same outcome, no file counts as removed by them.
    fn absorb(&mut self, earlier: Self) {
        use UnlinkOutcome::{Failed, Removed, Renamed, Replaced, Unknown};
        match (earlier.outcome, self.outcome) {
            (_, Some(Failed)) => *self = earlier,
            (Some(Failed), _) | (Some(Removed | Replaced(_)), Some(Removed | Replaced(_))) => {}
            (first, second) if first == second => {}
            (Some(Renamed), _) | (_, Some(Renamed)) => self.outcome = Some(Renamed),
            _ => self.outcome = Some(Unknown),
        }
    }
}

impl UnlinkLog {
    /// Records `note`, whose call may go on for `time_left`. An outcome counts only if the beginning
    /// of its call was heard before: a file that was opened in between could be either one.
    pub fn hear(&mut self, note: UnlinkNote<'_>, now: Instant, time_left: Duration) {
        if self.by_path.to_back(note.path).is_none() {
            self.by_path.insert(note.path.into(), Vec::with_capacity(1));
            self.bytes += note.path.len() + NAME_BYTES;
        }
        let Some(calls) = self.by_path.get_mut(note.path) else {
            return;
        };
        if let Some(call) = calls.iter_mut().find(|call| call.id == note.id) {
            return call.hear(note.outcome, now, time_left);
        }
        let mut call = Call {
            id: note.id,
            began: now,
            ended: now + time_left,
            outcome: None,
        };
        match note.outcome {
            None if !time_left.is_zero() => {}
            Some(UnlinkOutcome::Failed) => call.end(UnlinkOutcome::Failed, now),
            _ => call.end(UnlinkOutcome::Unknown, now),
        }
        calls.push(call);
        self.bytes += CALL_BYTES;
        while calls.len() > MAX_CALLS && calls[..2].iter().all(|call| call.ended <= now) {
            let earlier = calls.remove(0);
            calls[0].absorb(earlier);
            self.bytes -= CALL_BYTES;
        }
        while self.bytes > MAX_BYTES
            && let Some((path, calls)) = self.by_path.pop_front()
        {
            self.bytes -= path.len() + NAME_BYTES + calls.len() * CALL_BYTES;
            self.gap_end = (self.gap_end).max(calls.iter().map(|call| call.ended).max());
        }
    }

    /// Records that notes may have been missed until `end`.
    pub fn note_gap(&mut self, end: Instant) {
        self.gap_end = self.gap_end.max(Some(end));
    }

    /// Reports whether no note was missed since `time`.
    pub fn is_complete_since(&self, time: Instant) -> bool {
        self.gap_end < Some(time)
    }

    /// Returns what the calls that `counts` accepts have done to the file that was `seen` at `path`.
    /// The first one that has taken its name decides: later ones concern other files.
    pub fn fate(
        &self,
        path: &str,
        seen: Sighting,
        now: Instant,
        counts: impl Fn(UnlinkId) -> bool,
    ) -> NameFate {
        let mut first: Option<(Instant, NameFate)> = None;
        let mut greatest = NameFate::Kept;
        for name in std::iter::successors(Some(path), |it| parent(it)) {
            let calls = self.by_path.get(name).into_iter().flatten();
            for call in calls.filter(|call| counts(call.id)) {
                let fate = call.fate_of(seen, name == path, now);
                greatest = greatest.max(fate);
                // If a removal may have missed the file, the next call decides in either case.
                let decides = match fate {
                    NameFate::Kept | NameFate::Changing => false,
                    NameFate::Unsure => call.outcome != Some(UnlinkOutcome::Removed),
                    NameFate::Removed | NameFate::Moved => true,
                };
                if decides && first.is_none_or(|(ended, _)| call.ended < ended) {
                    first = Some((call.ended, fate));
                }
            }
        }
        match first {
            // The name is gone in any case, but the first call may have been a rename.
            Some((_, NameFate::Unsure)) if greatest > NameFate::Unsure => NameFate::Moved,
            Some((_, fate)) => fate,
            None => greatest,
        }
    }
}

#[cfg(test)]
mod tests;
