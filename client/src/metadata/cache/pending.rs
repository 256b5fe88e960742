//! The changes that this client and others are making right now. Nothing that they concern is cached.

use std::collections::{HashMap, HashSet};
use std::sync::atomic::{AtomicBool, Ordering};

use millpond_proto::PathChange;
use parking_lot::RwLock;

use crate::metadata::append_note::AppendNote;

/// The [pending](millpond_proto::lease) changes.
#[derive(Debug, Default)]
pub(crate) struct PendingChanges {
    state: RwLock<PendingState>,
    /// False while there are none, so that most look-ups take no lock.
    has_any: AtomicBool,
}

#[derive(Debug, Default)]
pub(crate) struct PendingState {
    /// The changes of this client, by the numbers of their calls.
    pub(crate) own: HashMap<u64, Vec<PathChange>>,
    /// The changes of other clients.
    pub(crate) others: HashSet<PathChange>,
}

impl PendingChanges {
    /// Adds or removes changes. The cache must forget a change after it is added, and before it is removed.
    pub(crate) fn update(&self, update: impl FnOnce(&mut PendingState)) {
        let mut state = self.state.write();
        update(&mut state);
        self.has_any.store(
            !state.own.is_empty() || !state.others.is_empty(),
            Ordering::SeqCst,
        );
    }

    /// Reports whether a pending change of another client concerns `path`.
    pub(crate) fn is_changed_by_others(&self, path: &str) -> bool {
        let state = self.state.read();
        state.others.iter().any(|change| change.concerns(path))
    }

    /// Returns the bytes that other clients are appending to `path`; `None` if none is changing it.
    pub(crate) fn appends_by_others(&self, path: &str) -> Option<Vec<AppendNote>> {
        let others = &self.state.read().others;
        let appends = others.iter().filter_map(|it| AppendNote::parse(it, path));
        others
            .iter()
            .any(|it| it.concerns(path))
            .then(|| appends.collect())
    }

    /// Reports whether a pending change fulfils `concerned`.
    pub(crate) fn any(&self, concerned: impl FnMut(&PathChange) -> bool) -> bool {
        self.has_any.load(Ordering::SeqCst) && {
            let state = self.state.read();
            state
                .own
                .values()
                .flatten()
                .chain(&state.others)
                .any(concerned)
        }
    }
}
