//! Watches the disk below a directory and decides which requests bypass it.

use std::collections::HashMap;
use std::fmt;
use std::io;
use std::path::{Path, PathBuf};
use std::pin::pin;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use millpond_disk::{BreakerState, DiskBreaker, IoFailure};
use parking_lot::Mutex;
use tokio::sync::Notify;
use tracing::{info, warn};

use crate::stats::DiskCounters;

/// Failed reads in a row after which reads bypass the disk. A few bad sectors do not make a bad disk.
const READ_ERRORS: u32 = 3;

/// Failed writes in a row after which writes bypass the disk. The cause of one failure, such as a full disk, fails the
/// next write too.
const WRITE_ERRORS: u32 = 1;

millpond_proto::named_enum! {
    /// A kind of access to a disk. Each has a breaker of its own, because a full disk can still be read.
    #[derive(PartialOrd, Ord)]
    pub enum DiskAccess {
        /// Reading blocks.
        Read = "read",
        /// Writing and removing blocks.
        Write = "write",
    }
}

impl fmt::Display for DiskAccess {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

/// The operations on one disk and their breakers. No method touches the disk; only `unless_bypassed` and
/// `wait_for_failure` wait.
#[derive(Debug)]
pub(super) struct DiskMonitor {
    dir: PathBuf,
    read: AccessBreaker,
    write: AccessBreaker,
    /// Start times of the running operations by number, including those whose callers have given up.
    operations: Mutex<HashMap<u64, (DiskAccess, Instant)>>,
    next: AtomicU64,
    /// Wakes the task that probes the disk when a breaker leaves `Normal`.
    newly_failing: Notify,
}

/// The breaker of one kind of access.
#[derive(Debug)]
struct AccessBreaker {
    /// Longest time for one operation.
    limit: Duration,
    inner: Mutex<DiskBreaker>,
    /// `true` while the breaker admits requests. A copy that is read without its lock.
    admits: AtomicBool,
    /// Wakes the callers of [`DiskMonitor::unless_bypassed`] when the breaker leaves `Normal`.
    left_normal: Notify,
}

impl DiskMonitor {
    pub(super) fn new(dir: PathBuf, read_limit: Duration, write_limit: Duration) -> Self {
        Self {
            dir,
            read: AccessBreaker::new(read_limit, READ_ERRORS),
            write: AccessBreaker::new(write_limit, WRITE_ERRORS),
            operations: Mutex::default(),
            next: AtomicU64::new(0),
            newly_failing: Notify::new(),
        }
    }

    /// Returns the directory whose disk is watched.
    pub(super) fn dir(&self) -> &Path {
        &self.dir
    }

    /// Returns the breaker of this kind of access.
    const fn breaker(&self, access: DiskAccess) -> &AccessBreaker {
        match access {
            DiskAccess::Read => &self.read,
            DiskAccess::Write => &self.write,
        }
    }

    /// Reports whether requests of this kind use the disk. `false` while they bypass it.
    pub(super) fn admits(&self, access: DiskAccess) -> bool {
        self.breaker(access).admits.load(Ordering::Acquire)
    }

    /// Returns the breaker's state.
    pub(super) fn state(&self, access: DiskAccess) -> BreakerState {
        self.breaker(access).inner.lock().state()
    }

    /// Returns the longest time for one operation.
    pub(super) const fn limit(&self, access: DiskAccess) -> Duration {
        self.breaker(access).limit
    }

    /// Returns the output of `waiting`, or `None` as soon as requests bypass the disk.
    pub(super) async fn unless_bypassed<T>(
        &self,
        access: DiskAccess,
        waiting: impl Future<Output = T>,
    ) -> Option<T> {
        let breaker = self.breaker(access);
        let mut left_normal = pin!(breaker.left_normal.notified());
        // Registered before the flag is read, so that a failure between the two still ends the wait.
        left_normal.as_mut().enable();
        if !breaker.admits.load(Ordering::Acquire) {
            return None;
        }
        tokio::select! {
            outcome = waiting => Some(outcome),
            () = left_normal => None,
        }
    }

    /// Registers the start of an operation. The returned value ends it.
    pub(super) fn start(&self, access: DiskAccess) -> DiskOperation<'_> {
        let number = self.next.fetch_add(1, Ordering::Relaxed);
        let started = Instant::now();
        self.operations.lock().insert(number, (access, started));
        DiskOperation {
            monitor: self,
            number,
            access,
            started,
        }
    }

    /// Makes requests bypass the disk if an operation has run for longer than its limit at `now`.
    pub(super) fn check_overdue(&self, now: Instant, counters: &DiskCounters) {
        for access in DiskAccess::ALL {
            if self.admits(access) && self.has_overdue(access, now) {
                self.record_timeout(access, now, counters);
            }
        }
    }

    /// Reports whether an operation has run for longer than its limit, even if its caller has given up.
    fn has_overdue(&self, access: DiskAccess, now: Instant) -> bool {
        let limit = self.limit(access);
        let operations = self.operations.lock();
        operations.values().any(|(kind, started)| {
            *kind == access && now.saturating_duration_since(*started) > limit
        })
    }

    /// Records that a request was given up because the disk did not answer in time.
    pub(super) fn record_timeout(&self, access: DiskAccess, now: Instant, counters: &DiskCounters) {
        counters.overdue.inc();
        let limit = self.limit(access);
        let why = format_args!("not done after {limit:?}");
        self.record_failure(access, IoFailure::Overdue, now, &why);
    }

    /// Passes a failure to the breaker. If requests bypass the disk from now on, logs that and wakes all waiting
    /// callers.
    pub(super) fn record_failure(
        &self,
        access: DiskAccess,
        failure: IoFailure,
        now: Instant,
        why: &dyn fmt::Display,
    ) {
        let breaker = self.breaker(access);
        // Locked until the flag is set, so that it always agrees with the state.
        let mut inner = breaker.inner.lock();
        if !inner.failed(failure, now) {
            return;
        }
        breaker.admits.store(false, Ordering::Release);
        breaker.left_normal.notify_waiters();
        self.newly_failing.notify_one();
        let dir = self.dir.display();
        warn!(%dir, %access, %why, "the disk fails: requests bypass it until a probe succeeds");
    }

    /// Returns the time at which the next probe is due, or `None` while requests of both kinds use the disk.
    pub(super) fn probe_at(&self) -> Option<Instant> {
        let at = |access| self.breaker(access).inner.lock().probe_at();
        DiskAccess::ALL.into_iter().filter_map(at).min()
    }

    /// Returns the kinds of access whose probe is due at `now`.
    pub(super) fn due_probes(&self, now: Instant) -> Vec<DiskAccess> {
        let due = |access: &DiskAccess| {
            let at = self.breaker(*access).inner.lock().probe_at();
            at.is_some_and(|at| at <= now)
        };
        DiskAccess::ALL.into_iter().filter(due).collect()
    }

    /// Passes the result of a probe to the breaker. A successful probe counts as failed while another operation still
    /// hangs.
    pub(super) fn record_probe(
        &self,
        access: DiskAccess,
        outcome: &Result<(), String>,
        now: Instant,
    ) {
        let hangs = Err("an operation still hangs".to_owned());
        let outcome = match outcome {
            // The small file of a probe may work on a disk where reads of whole blocks hang.
            Ok(()) if self.has_overdue(access, now) => &hangs,
            outcome => outcome,
        };
        let breaker = self.breaker(access);
        let mut inner = breaker.inner.lock();
        if !inner.probed(outcome.is_ok(), now) {
            return;
        }
        let works = inner.state() == BreakerState::Normal;
        breaker.admits.store(works, Ordering::Release);
        let dir = self.dir.display();
        match outcome {
            Ok(()) => info!(%dir, %access, "the disk works again"),
            Err(why) => {
                warn!(%dir, %access, %why, "the disk still fails: requests bypass it until a probe succeeds")
            }
        }
    }

    /// Waits until a breaker leaves `Normal`. For one waiter only; a failure between two calls is not missed.
    pub(super) async fn wait_for_failure(&self) {
        self.newly_failing.notified().await;
    }

    /// Returns the number of running operations.
    #[cfg(test)]
    fn running_operations(&self) -> usize {
        self.operations.lock().len()
    }
}

impl AccessBreaker {
    /// Creates a breaker that admits requests until `tolerance` of them fail in a row, or one exceeds `limit`.
    const fn new(limit: Duration, tolerance: u32) -> Self {
        Self {
            limit,
            inner: Mutex::new(DiskBreaker::new(tolerance)),
            admits: AtomicBool::new(true),
            left_normal: Notify::const_new(),
        }
    }
}

/// A running operation. Dropping it ends the operation without a result for the breaker.
#[derive(Debug)]
pub(super) struct DiskOperation<'a> {
    monitor: &'a DiskMonitor,
    number: u64,
    access: DiskAccess,
    started: Instant,
}

impl DiskOperation<'_> {
    /// Reports success to the breaker, unless the operation exceeded its limit.
    pub(super) fn succeeded(self) {
        let breaker = self.monitor.breaker(self.access);
        // A late success must not clear the count of failures.
        if self.started.elapsed() <= breaker.limit {
            breaker.inner.lock().succeeded();
        }
    }

    /// Reports a failure to the breaker.
    pub(super) fn failed(self, error: &io::Error) {
        let now = Instant::now();
        self.monitor
            .record_failure(self.access, IoFailure::Error, now, error);
    }
}

impl Drop for DiskOperation<'_> {
    fn drop(&mut self) {
        self.monitor.operations.lock().remove(&self.number);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn monitor() -> DiskMonitor {
        let limits = (Duration::from_secs(2), Duration::from_secs(5));
        DiskMonitor::new(PathBuf::from("/nowhere"), limits.0, limits.1)
    }

    #[test]
    fn failed_writes_do_not_make_reads_bypass_the_disk() {
        let monitor = monitor();
        let error = io::Error::from(io::ErrorKind::StorageFull);
        monitor.start(DiskAccess::Write).failed(&error);
        assert!(monitor.admits(DiskAccess::Read) && !monitor.admits(DiskAccess::Write));
        let now = Instant::now();
        assert_eq!(monitor.due_probes(now), [DiskAccess::Write]);
        monitor.record_probe(DiskAccess::Write, &Ok(()), now);
        assert!(monitor.admits(DiskAccess::Write));
        assert_eq!(
            (monitor.probe_at(), monitor.running_operations()),
            (None, 0)
        );
    }

    #[test]
    fn an_operation_that_nobody_waits_for_is_found_overdue() {
        let (monitor, counters) = (monitor(), DiskCounters::default());
        let before = Instant::now();
        let read = monitor.start(DiskAccess::Read);
        let now = Instant::now();
        monitor.check_overdue(before + Duration::from_secs(1), &counters);
        assert!(monitor.admits(DiskAccess::Read));
        monitor.check_overdue(now + Duration::from_secs(3), &counters);
        assert!(!monitor.admits(DiskAccess::Read) && monitor.admits(DiskAccess::Write));
        assert_eq!(counters.overdue.value(), 1);
        read.succeeded();
        assert_eq!(monitor.state(DiskAccess::Read), BreakerState::Probing);
        monitor.check_overdue(now + Duration::from_secs(9), &counters);
        assert_eq!(counters.overdue.value(), 1, "known already");
    }

    #[tokio::test]
    async fn a_wait_ends_when_the_disk_fails() {
        let monitor = monitor();
        let waiting = monitor.unless_bypassed(DiskAccess::Read, std::future::pending::<()>());
        let failing = async {
            monitor.record_timeout(DiskAccess::Read, Instant::now(), &DiskCounters::default());
        };
        let (outcome, ()) = tokio::join!(biased; waiting, failing);
        assert_eq!(outcome, None);
        let late = monitor.unless_bypassed(DiskAccess::Read, async { 1 }).await;
        assert_eq!(late, None);
        assert_eq!(
            monitor
                .unless_bypassed(DiskAccess::Write, async { 1 })
                .await,
            Some(1)
        );
    }
}
