//! Makes the state of each store from the complaints of nodes and clients.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use millpond_proto::health::{StoreComplaint, StoreHealth, StoreState};
use millpond_proto::usage::{JOBS, Reporter};
use millpond_proto::{MountId, MountTable};

/// Time without an answer after which a store is idle.
const IDLE_AFTER: Duration = Duration::from_secs(60);

/// The state of the store of each mount.
#[derive(Debug, Default)]
pub(crate) struct StoreStates {
    last_requests: BTreeMap<MountId, Instant>,
    states: BTreeMap<MountId, StoreHealth>,
}

/// A complaint, with its sender and the time since it arrived.
pub(super) struct HeardComplaint<'a> {
    pub(super) from: &'a Reporter,
    pub(super) complaint: &'a StoreComplaint,
    pub(super) age: Duration,
}

impl StoreStates {
    /// Notes that the store of `mount` has answered requests of a process.
    pub(super) fn note_requests(&mut self, mount: MountId, now: Instant) {
        self.last_requests.insert(mount, now);
    }

    /// Replaces the states by those that `complaints` show, and logs the changes.
    pub(super) fn update<'a>(
        &mut self,
        mounts: &MountTable,
        complaints: impl Iterator<Item = HeardComplaint<'a>>,
        now: Instant,
        now_ms: u64,
    ) {
        let mut by_mount: BTreeMap<MountId, Vec<_>> = BTreeMap::new();
        for heard in complaints {
            let of_mount = by_mount.entry(heard.complaint.mount).or_default();
            of_mount.push(heard);
        }
        self.last_requests
            .retain(|_, at| now.saturating_duration_since(*at) < IDLE_AFTER);
        let mut earlier = std::mem::take(&mut self.states);
        for mount in mounts.iter() {
            let mut health = summarize(by_mount.remove(&mount.id).unwrap_or_default(), now_ms);
            health.mount = mount.path.to_string();
            if self.last_requests.contains_key(&mount.id) {
                health.state = health.state.max(StoreState::Ok);
            }
            let before = earlier.remove(&mount.id).unwrap_or_default();
            if health.state == before.state {
                // The process that saw it first may have ended.
                health.since_ms = before.since_ms;
            } else if let Some(error) = &health.last_error {
                let state = health.state.name();
                tracing::warn!(mount = health.mount, state, error, "a store is in trouble");
            } else if before.last_error.is_some() {
                tracing::info!(mount = health.mount, "a store gives no more errors");
            }
            self.states.insert(mount.id, health);
        }
    }

    /// Returns the state of the store of each of `mounts`.
    pub(crate) fn of(&self, mounts: &MountTable) -> Vec<StoreHealth> {
        let states = mounts.iter().map(|mount| {
            let mut health = self.states.get(&mount.id).cloned().unwrap_or_default();
            health.mount = mount.path.to_string();
            health
        });
        states.collect()
    }

    /// Returns the states as of the last update.
    pub(super) fn all(&self) -> impl Iterator<Item = &StoreHealth> {
        self.states.values()
    }
}

/// Returns the worst state in `complaints` about one store, with those who see it.
fn summarize(mut complaints: Vec<HeardComplaint<'_>>, now_ms: u64) -> StoreHealth {
    let mut health = StoreHealth::default();
    let is_advice = |it: &HeardComplaint<'_>| it.complaint.state == StoreState::Ok;
    health.slow_opens = complaints.iter().any(is_advice);
    complaints.retain(|it| !is_advice(it));
    let worst = complaints.iter().map(|it| it.complaint.state).max();
    health.state = worst.unwrap_or_default();
    complaints.retain(|it| it.complaint.state == health.state);
    let durations = complaints.iter();
    let longest = durations.map(|it| it.age.saturating_add(it.complaint.duration));
    health.since_ms = longest
        .max()
        .map(|time| now_ms.saturating_sub(time.as_millis() as u64));
    let latest = complaints.iter();
    let latest = latest.min_by_key(|it| it.age.saturating_add(it.complaint.error_age));
    health.last_error = latest.map(|it| it.complaint.last_error.clone());
    for heard in complaints {
        match heard.from {
            Reporter::Node(node) => health.nodes.push(*node),
            // The client that lists files for jobs is part of a node.
            Reporter::Client(name) => health.clients += u64::from(name != JOBS),
        }
    }
    health.nodes.sort_unstable();
    health.nodes.dedup();
    health
}
