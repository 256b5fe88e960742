//! The changes that writers are making right now. Pure: time is an argument.

use std::collections::{HashMap, HashSet};
use std::time::Instant;

use millpond_proto::PathChange;
use millpond_proto::timeouts::Timeouts;

/// The [pending](millpond_proto::lease) changes, by the id of their client and the number of its call.
#[derive(Debug, Default)]
pub(super) struct PendingChanges {
    timeouts: Timeouts,
    calls: HashMap<(u64, u64), PendingCall>,
}

#[derive(Debug)]
struct PendingCall {
    changes: Vec<PathChange>,
    expires: Instant,
}

impl PendingChanges {
    pub(super) fn new(timeouts: Timeouts) -> Self {
        Self {
            timeouts,
            ..Self::default()
        }
    }

    /// Makes `change` pending as a part of the call `number` of the client `origin`.
    pub(super) fn begin(&mut self, origin: u64, number: u64, change: &PathChange, now: Instant) {
        let expires = now + self.timeouts.pending();
        let call = self.calls.entry((origin, number)).or_insert(PendingCall {
            changes: Vec::new(),
            expires,
        });
        call.expires = expires;
        if !call.changes.contains(change) {
            call.changes.push(change.clone());
        }
    }

    /// Ends the call `number` of the client `origin`, and returns its changes.
    pub(super) fn end(&mut self, origin: u64, number: u64) -> Vec<PathChange> {
        self.calls
            .remove(&(origin, number))
            .map_or_else(Vec::new, |call| call.changes)
    }

    /// Returns the client and the number of each call whose time is over at `now`.
    pub(super) fn expired(&self, now: Instant) -> Vec<(u64, u64)> {
        self.calls
            .iter()
            .filter(|(_, call)| call.expires <= now)
            .map(|(key, _)| *key)
            .collect()
    }

    /// Reports whether a call is pending that was last begun at `time` or before.
    pub(super) fn has_begun_by(&self, time: Instant) -> bool {
        self.calls
            .values()
            .any(|call| call.expires <= time + self.timeouts.pending())
    }

    /// Returns the time at which the last call of the client `origin` expires.
    pub(super) fn last_expiry(&self, origin: u64) -> Option<Instant> {
        let own = self
            .calls
            .iter()
            .filter(|((client, _), _)| *client == origin);
        own.map(|(_, call)| call.expires).max()
    }

    /// Returns the changes of the call `number` of the client `origin`.
    pub(super) fn of_call(&self, origin: u64, number: u64) -> Option<Vec<PathChange>> {
        Some(self.calls.get(&(origin, number))?.changes.clone())
    }

    /// Returns the changes of each call.
    pub(super) fn calls(&self) -> impl Iterator<Item = &Vec<PathChange>> {
        self.calls.values().map(|call| &call.changes)
    }

    /// Returns all pending changes.
    pub(super) fn all(&self) -> impl Iterator<Item = &PathChange> {
        self.calls.values().flat_map(|call| &call.changes)
    }

    /// Returns the pending changes of all clients but `origin`: those `among` the given ones, or all.
    pub(super) fn of_others(&self, origin: u64, among: Option<&[PathChange]>) -> Vec<PathChange> {
        let among: Option<HashSet<_>> = among.map(|among| among.iter().collect());
        if among.as_ref().is_some_and(HashSet::is_empty) {
            return Vec::new();
        }
        let others = self
            .calls
            .iter()
            .filter(|((client, _), _)| *client != origin);
        let changes = others.flat_map(|(_, call)| &call.changes);
        changes
            .filter(|change| among.as_ref().is_none_or(|among| among.contains(change)))
            .cloned()
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use millpond_proto::lease::PENDING;

    use super::*;

    #[test]
    fn a_change_is_pending_until_each_of_its_calls_has_ended_or_expired() {
        let (mut pending, now) = (PendingChanges::default(), Instant::now());
        let changes = [PathChange {
            path: "/f".to_owned(),
            recursive: false,
        }];
        for origin in [1, 2, 2] {
            pending.begin(origin, 7, &changes[0], now);
        }
        assert_eq!(pending.end(1, 7), changes);
        assert_eq!(pending.of_others(1, Some(&changes)), changes);
        assert_eq!(pending.of_others(2, None), []);
        pending.begin(2, 7, &changes[0], now + PENDING / 2);
        assert_eq!(pending.expired(now + PENDING), []);
        assert_eq!(pending.expired(now + PENDING * 2), [(2, 7)]);
        assert_eq!(pending.end(2, 7), changes);
        assert_eq!(pending.all().count(), 0);
    }
}
