//! Keeps the [notes](UnlinkNote) of removals and renames, for clients that have missed some.

use std::time::Duration;

use millpond_names::calls::changes::AskFate;
use millpond_names::{NameFate, Sighting, UnlinkNote, UnlinkOutcome, instant_before};
use millpond_net::clock::{self, BootTime};
use millpond_proto::PathChange;

use super::NodeMetadata;

impl NodeMetadata {
    /// Records the notes among `changes`, whose calls may go on for `time_left`.
    pub(super) fn hear_unlinks(&self, changes: &[PathChange], time_left: Duration) {
        for mut note in changes.iter().filter_map(UnlinkNote::parse) {
            // A note that has waited for this node would seem to follow the files that were opened
            // meanwhile.
            let is_late = (self.coherence.read().absences).may_miss_changes(BootTime::now());
            if is_late && note.outcome != Some(UnlinkOutcome::Failed) {
                note = note.with_outcome(UnlinkOutcome::Unknown);
            }
            self.unlinks.lock().hear(note, clock::now(), time_left);
        }
    }

    /// Returns what has become of the name that `call` asks for.
    pub(crate) fn fate(&self, call: &AskFate) -> NameFate {
        let now = clock::now();
        let before = |age_us| {
            let exact = now.checked_sub(Duration::from_micros(age_us));
            exact.unwrap_or_else(|| instant_before(age_us / 1000, now))
        };
        let seen = Sighting {
            asked: before(call.asked_age_us),
            answered: before(call.answered_age_us),
            version: call.version,
            is_blank: call.is_blank,
        };
        let log = self.unlinks.lock();
        log.fate(&call.path, seen, now, |id| !id.is_of(call.client))
    }
}
