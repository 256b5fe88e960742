//! Watches the disk below a directory and decides which requests bypass it.

mod progress;

use std::fmt;
use std::io;
use std::path::{Path, PathBuf};
use std::pin::pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use millpond_disk::{BreakerState, DiskBreaker, IoFailure};
use millpond_proto::BlockId;
use parking_lot::Mutex;
use tokio::sync::Notify;
use tracing::{info, warn};

use self::progress::{CHECKS_PER_LIMIT, Progress};
use super::DiskConfig;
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
    /// The blocks whose reads hung at the last check. They count as missing.
    stuck: Mutex<Vec<BlockId>>,
    /// False while `stuck` is empty, which spares look-ups its lock.
    has_stuck: AtomicBool,
    /// Wakes the task that probes the disk when a breaker leaves `Normal`.
    newly_failing: Notify,
}

/// The breaker of one kind of access.
#[derive(Debug)]
struct AccessBreaker {
    /// Longest time in which the disk may complete nothing.
    limit: Duration,
    progress: Mutex<Progress>,
    inner: Mutex<DiskBreaker>,
    /// `true` while the breaker admits requests. A copy that is read without its lock.
    admits: AtomicBool,
    /// Wakes the callers of [`DiskMonitor::unless_bypassed`] when the breaker leaves `Normal`.
    left_normal: Notify,
}

impl DiskMonitor {
    pub(super) fn new(config: &DiskConfig) -> Self {
        Self {
            dir: config.dir.clone(),
            read: AccessBreaker::new(config.read_limit, config.readers, READ_ERRORS),
            write: AccessBreaker::new(config.write_limit, config.writers, WRITE_ERRORS),
            stuck: Mutex::default(),
            has_stuck: AtomicBool::new(false),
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

    /// Reports whether reads use the disk, and none of this block hangs.
    pub(super) fn admits_read(&self, id: &BlockId) -> bool {
        self.admits(DiskAccess::Read)
            && !(self.has_stuck.load(Ordering::Acquire) && self.stuck.lock().contains(id))
    }

    /// Returns the interval at which [`check_overdue`](Self::check_overdue) must be called.
    pub(super) fn check_interval(&self) -> Duration {
        // At least a millisecond, because a limit of 0 would make a busy loop.
        (self.read.limit.min(self.write.limit) / CHECKS_PER_LIMIT).max(Duration::from_millis(1))
    }

    /// Returns the breaker's state.
    pub(super) fn state(&self, access: DiskAccess) -> BreakerState {
        self.breaker(access).inner.lock().state()
    }

    /// Returns the longest time in which the disk may complete nothing.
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
        self.start_at(access, None)
    }

    /// Does the same as [`start`](Self::start) for a read of this block's file.
    pub(super) fn start_read(&self, id: &BlockId) -> DiskOperation<'_> {
        self.start_at(DiskAccess::Read, Some(*id))
    }

    fn start_at(&self, access: DiskAccess, block: Option<BlockId>) -> DiskOperation<'_> {
        let progress = &self.breaker(access).progress;
        DiskOperation {
            monitor: self,
            number: progress.lock().start(block, Instant::now()),
            access,
        }
    }

    /// Makes requests bypass the disk if it hangs at `now`, or else the files that do.
    pub(super) fn check_overdue(&self, now: Instant, counters: &DiskCounters) {
        for access in DiskAccess::ALL {
            let mut progress = self.breaker(access).progress.lock();
            progress.advance(now);
            if self.admits(access) && progress.hangs() {
                self.record_timeout(access, now, counters);
            }
        }
        let mut stuck = self.stuck.lock();
        let found = self.read.progress.lock().stuck_blocks();
        for block in found.iter().filter(|block| !stuck.contains(block)) {
            counters.overdue.inc();
            warn!(dir = %self.dir.display(), %block, "a read hangs: its block counts as missing until it ends");
        }
        self.has_stuck.store(!found.is_empty(), Ordering::Release);
        *stuck = found;
    }

    /// Reports whether an operation has taken `times` its limit, even if its caller has given up.
    pub(super) fn has_late(&self, access: DiskAccess, times: u32) -> bool {
        self.breaker(access).progress.lock().has_late(times)
    }

    /// Records that the disk hangs.
    fn record_timeout(&self, access: DiskAccess, now: Instant, counters: &DiskCounters) {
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
            Ok(()) if self.has_late(access, 1) => &hangs,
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
}

impl AccessBreaker {
    /// Creates a breaker that admits requests until `tolerance` of them fail in a row, or the disk hangs.
    fn new(limit: Duration, threads: usize, tolerance: u32) -> Self {
        Self {
            limit,
            progress: Mutex::new(Progress::new(limit, threads, Instant::now())),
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
}

impl DiskOperation<'_> {
    /// Reports success to the breaker.
    pub(super) fn succeeded(self) {
        self.monitor.breaker(self.access).inner.lock().succeeded();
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
        let progress = &self.monitor.breaker(self.access).progress;
        progress.lock().end(self.number, Instant::now());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn monitor() -> DiskMonitor {
        DiskMonitor::new(&DiskConfig::new("/nowhere".into(), 0, None))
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
        assert_eq!(monitor.probe_at(), None);
    }

    #[test]
    fn an_operation_that_nobody_waits_for_is_found_overdue() {
        let (monitor, counters) = (monitor(), DiskCounters::default());
        let before = Instant::now();
        let read = monitor.start(DiskAccess::Read);
        let now = Instant::now();
        monitor.check_overdue(before + Duration::from_secs(1), &counters);
        assert!(monitor.admits(DiskAccess::Read));
        for check in 1..=12 {
            monitor.check_overdue(now + check * monitor.check_interval(), &counters);
        }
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
