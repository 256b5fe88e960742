//! Records what the store had when, and checks the clients' answers against that.

use std::collections::BTreeMap;
use std::time::Duration;

use millpond_ufs::memory::MemoryStore;

/// The size of a file, which differs for each write; `None` if there is no file.
pub(super) type FileState = Option<u64>;

#[derive(Debug, Default)]
pub(super) struct History {
    /// The states of each key, with the times at which they began.
    states: BTreeMap<String, Vec<(Duration, FileState)>>,
    answers: Vec<Answer>,
    /// The faults, for the report.
    pub(super) events: Vec<(Duration, String)>,
    /// Calls that failed, and reads with wrong bytes.
    pub(super) failures: Vec<String>,
    /// Number of look-ups that a client's cache had the answer to.
    pub(super) hits: usize,
    /// Number of writes that were begun.
    pub(super) writes: u64,
}

/// The state of one key, as a call has returned it.
#[derive(Debug)]
pub(super) struct Answer {
    pub(super) call: String,
    pub(super) key: String,
    pub(super) state: FileState,
    pub(super) began: Duration,
    pub(super) ended: Duration,
}

impl History {
    pub(super) fn new(keys: impl Iterator<Item = String>) -> Self {
        Self {
            states: keys
                .map(|key| (key, vec![(Duration::ZERO, None)]))
                .collect(),
            ..Self::default()
        }
    }

    /// Records the changes of `store` since the last call.
    pub(super) fn observe(&mut self, store: &MemoryStore, now: Duration) {
        for (key, states) in &mut self.states {
            let state = store.get(key).map(|bytes| bytes.len() as u64);
            if states.last().unwrap().1 != state {
                states.push((now, state));
            }
        }
    }

    pub(super) fn add(&mut self, answer: Answer) {
        self.answers.push(answer);
    }

    /// Describes the first failures, and the first answers that were true at no moment of their call.
    pub(super) fn violations(&self) -> Vec<String> {
        let describe = |answer: &Answer| {
            let states = &self.states[&answer.key];
            let first = states
                .partition_point(|(at, _)| *at < answer.began)
                .saturating_sub(1);
            let during = &states[first..states.partition_point(|(at, _)| *at <= answer.ended)];
            let Answer {
                call,
                key,
                state,
                began,
                ended,
            } = answer;
            during.iter().all(|(_, it)| it != state).then(|| format!("{began:?} to {ended:?}: {call} found {key} as {state:?}, but the store had {during:?}"))
        };
        self.failures
            .iter()
            .take(3)
            .cloned()
            .chain(self.answers.iter().filter_map(describe).take(3))
            .collect()
    }
}
