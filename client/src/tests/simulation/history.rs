//! Records what the store had when, and checks the clients' answers against that.

use std::collections::BTreeMap;
use std::ops::Range;
use std::time::Duration;

use millpond_ufs::memory::MemoryStore;

use super::network::HostId;
use super::workload::KEYS;

/// The size of a file, which differs for each write; `None` if there is no file.
pub(super) type FileState = Option<u64>;

#[derive(Debug, Default)]
pub(super) struct History {
    /// The states of each key, with the times at which they began.
    states: BTreeMap<&'static str, Vec<(Duration, FileState)>>,
    pub(super) answers: Vec<Answer>,
    /// The faults, for the report.
    pub(super) events: Vec<(Duration, String)>,
    /// The calls that have changed a key, or tried to: the key, their time, and a description.
    pub(super) changes: Vec<(&'static str, Range<Duration>, String)>,
    /// Calls that failed, and reads with wrong bytes.
    pub(super) failures: Vec<String>,
    /// The last time in which the store failed requests. Calls may fail with them.
    pub(super) store_failures: Range<Duration>,
    /// Number of look-ups that a client's cache had the answer to.
    pub(super) hits: usize,
    /// Number of answers that were not checked, since their host was writing the file.
    pub(super) excused: usize,
    /// Number of times that a client was found without a lease.
    pub(super) lapses: usize,
    /// Number of writes that were begun.
    pub(super) writes: u64,
}

/// The state of one key, as a call has returned it.
#[derive(Debug)]
pub(super) struct Answer {
    pub(super) host: HostId,
    pub(super) call: &'static str,
    pub(super) key: &'static str,
    pub(super) state: FileState,
    pub(super) began: Duration,
    pub(super) ended: Duration,
}

impl History {
    pub(super) fn new() -> Self {
        Self {
            states: KEYS.map(|key| (key, vec![(Duration::ZERO, None)])).into(),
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

    /// Describes the last changes of `key` that have begun by the time `at`, each in a line.
    fn last_changes(&self, key: &str, at: Duration) -> String {
        let earlier = self
            .changes
            .iter()
            .rev()
            .filter(|(of, time, _)| *of == key && time.start <= at);
        let lines = earlier
            .take(4)
            .map(|(_, time, what)| format!("\n    {time:?}: {what}"));
        lines.collect()
    }

    /// Describes the first failures, and the first answers that were true at no moment of their call.
    pub(super) fn violations(&self) -> Vec<String> {
        let describe = |answer: &Answer| {
            let states = &self.states[answer.key];
            let first = states
                .partition_point(|(at, _)| *at < answer.began)
                .saturating_sub(1);
            let during = &states[first..states.partition_point(|(at, _)| *at <= answer.ended)];
            let is_wrong = during.iter().all(|(_, state)| *state != answer.state);
            let Answer {
                host,
                call,
                key,
                state,
                began,
                ended,
            } = answer;
            is_wrong.then(|| {
                let changes = self.last_changes(key, *ended);
                format!("{began:?} to {ended:?}: {call} of host {host} found {key} as {state:?}, but the store had {during:?}{changes}")
            })
        };
        let wrong = self.answers.iter().filter_map(describe).take(3);
        self.failures.iter().take(3).cloned().chain(wrong).collect()
    }
}
