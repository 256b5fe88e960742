//! Counts the requests to the store of one mount, for accounting and for diagnosis.

mod health;
mod requests;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use millpond_proto::MountId;
use millpond_proto::health::{StoreComplaint, StoreErrors, StoreState};
use millpond_proto::usage::{Usage, UsageKey};
use parking_lot::Mutex;

pub(crate) use self::requests::{RequestKind, SentRequest};

use self::health::HealthRecord;
use crate::error::{UfsError, UfsOp};

/// Time after which earlier calls count half for [`StoreUsage::limited_percent`].
const HALF_LIFE: Duration = Duration::from_secs(2);

/// The counters of the stores of all mounts that a process has used.
#[derive(Debug, Default)]
pub struct StoreAccounts(Mutex<BTreeMap<MountId, Arc<StoreUsage>>>);

impl StoreAccounts {
    /// Returns the counters of `mount`.
    pub fn of(&self, mount: MountId) -> Arc<StoreUsage> {
        Arc::clone(self.0.lock().entry(mount).or_default())
    }

    /// Returns [`StoreUsage::limited_percent`] of `mount`; 0 if its store was never opened.
    pub fn limited_percent(&self, mount: MountId) -> u8 {
        self.0
            .lock()
            .get(&mount)
            .map_or(0, |store| store.limited_percent())
    }

    /// Returns the counters of each mount, as usage reports name them.
    pub fn totals(&self) -> Vec<(UsageKey, Usage)> {
        let accounts = self.0.lock();
        let totals = accounts
            .iter()
            .map(|(mount, store)| (UsageKey::Store(*mount), store.0.lock().usage));
        totals.collect()
    }

    /// Returns a complaint for each store that is in trouble now.
    pub fn complaints(&self) -> Vec<StoreComplaint> {
        let now = Instant::now();
        let accounts = self.0.lock();
        let complaints = accounts
            .iter()
            .filter_map(|(mount, store)| store.0.lock().health.complaint(*mount, now));
        complaints.collect()
    }

    /// Returns the mounts whose stores have not answered lately.
    pub fn silent(&self) -> Vec<MountId> {
        let now = Instant::now();
        let accounts = self.0.lock();
        let silent = accounts
            .iter()
            .filter(|(_, store)| store.0.lock().health.is_silent(now));
        silent.map(|(mount, _)| *mount).collect()
    }

    /// Returns the errors of all stores since the start of the process.
    pub fn errors(&self) -> StoreErrors {
        let accounts = self.0.lock();
        let totals = accounts.values().map(|store| store.0.lock().health.totals);
        totals.fold(StoreErrors::default(), |sum, more| {
            sum.zip(&more, u64::saturating_add)
        })
    }

    /// Returns the time that look-ups and listings took at all stores.
    pub fn metadata_time(&self) -> Duration {
        self.0
            .lock()
            .values()
            .map(|store| store.0.lock().metadata_time)
            .sum()
    }
}

/// The counters of one mount's store.
#[derive(Debug, Default)]
pub struct StoreUsage(Mutex<StoreCounts>);

#[derive(Debug, Default)]
struct StoreCounts {
    usage: Usage,
    health: HealthRecord,
    metadata_time: Duration,
    /// True if the mount's options set a limit. Without one, calls wait only because the store is slow or refuses them.
    has_limits: bool,
    /// Recent duration of calls, including their waits.
    recent_calls: Duration,
    /// Recent waits for limits.
    recent_waits: Duration,
    /// Time at which the recent durations were last halved.
    aged: Option<Instant>,
}

impl StoreUsage {
    /// Returns the share of the recent calls' time that they waited for limits that the mount's options set.
    pub fn limited_percent(&self) -> u8 {
        let counts = self.0.lock();
        // A wait ends before its call does, so it may be all that is known.
        let whole = counts
            .recent_calls
            .max(counts.recent_waits + Duration::from_millis(1));
        (100.0 * counts.recent_waits.div_duration_f64(whole)) as u8
    }

    /// Records whether the mount's options set a limit.
    pub(crate) fn set_limited(&self, has_limits: bool) {
        let mut counts = self.0.lock();
        counts.has_limits = has_limits;
        counts.recent_waits = Duration::ZERO;
        counts.recent_calls = Duration::ZERO;
    }

    /// Counts the time of a call that has ended.
    pub(crate) fn count_call(&self, op: UfsOp, took: Duration) {
        let mut counts = self.0.lock();
        counts.age(Instant::now());
        counts.recent_calls += took;
        match op {
            UfsOp::Read => counts.usage.store_read_us += took.as_micros() as u64,
            UfsOp::GetAttributes | UfsOp::Stat | UfsOp::List => counts.metadata_time += took,
            _ => {}
        }
    }

    /// Notes for the store's health how a call, or the opening of the store, has ended.
    pub fn count_result(&self, result: Result<(), &UfsError>) {
        let health = &mut self.0.lock().health;
        match result {
            Ok(()) => health.count_answer(Instant::now()),
            Err(error) => health.count_failed_call(error, Instant::now()),
        }
    }

    /// Notes for the store's health `why` a read has gone past the cache. Reports whether the log
    /// should say so, which it does once in ten minutes.
    pub fn count_bypass(&self, why: &str) -> bool {
        self.0.lock().health.count_bypass(why, Instant::now())
    }

    /// Notes for the store's health that one attempt of a call showed `fault`.
    pub(crate) fn count_failed_attempt(&self, fault: StoreState, why: String) {
        let health = &mut self.0.lock().health;
        health.count_failed_attempt(fault, why, Instant::now());
    }

    /// Counts a call that got the last known state in place of an answer of the store.
    pub fn count_stale_answer(&self) {
        self.0.lock().usage.stale_answers += 1;
    }

    /// Counts a second for which the client may cache no metadata.
    pub fn count_suspended_second(&self) {
        self.0.lock().usage.suspended_seconds += 1;
    }

    /// Counts a wait for a slot or a budget.
    pub(crate) fn count_wait(&self, took: Duration) {
        let mut counts = self.0.lock();
        if counts.has_limits {
            counts.age(Instant::now());
            counts.recent_waits += took;
        }
    }

    /// Counts bytes that were read and written.
    pub(crate) fn count_bytes(&self, read: u64, written: u64) {
        let usage = &mut self.0.lock().usage;
        usage.store_read_bytes += read;
        usage.store_written_bytes += written;
    }
}

impl StoreCounts {
    /// Halves the recent durations for each [`HALF_LIFE`] that has passed.
    fn age(&mut self, now: Instant) {
        let aged = *self.aged.get_or_insert(now);
        let halvings = now
            .saturating_duration_since(aged)
            .div_duration_f64(HALF_LIFE) as u32;
        if halvings > 0 {
            let divisor = 1 << halvings.min(31);
            self.recent_calls /= divisor;
            self.recent_waits /= divisor;
            self.aged = Some(now);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn waits_count_as_limited_only_if_the_mount_sets_a_limit() {
        let store = StoreUsage::default();
        let call = || {
            store.count_wait(Duration::from_secs(3));
            store.count_call(UfsOp::Read, Duration::from_secs(4));
            store.limited_percent()
        };
        assert_eq!(call(), 0);
        store.set_limited(true);
        assert!((37..=75).contains(&call()));
    }
}
