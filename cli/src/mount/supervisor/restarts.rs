//! Decides when the next process of a mount starts, and when takeovers are given up.

use std::time::Duration;

use tokio::time::Instant;

use super::child::Ending;

/// The history of a mount's processes.
#[derive(Debug)]
pub(super) struct Restarts {
    /// Number of processes in a row that have failed by themselves.
    failures: u32,
    /// The end of the last process that worked.
    last_worked: Instant,
}

impl Restarts {
    pub(super) const fn new(now: Instant) -> Self {
        Self {
            failures: 0,
            last_worked: now,
        }
    }

    /// Notes the `ending` of a process, which `is_planned` in an upgrade. Returns the delay before the next start.
    pub(super) fn delay_after(
        &mut self,
        ending: &Ending,
        is_planned: bool,
        now: Instant,
    ) -> Duration {
        // A kill says nothing about the next process. An early crash does: the kernel repeats the request that caused
        // it.
        let is_blameless = is_planned || ending.was_killed();
        if ending.was_serving && (is_blameless || ending.life >= STABLE_LIFETIME) {
            *self = Self::new(now);
            return Duration::ZERO;
        }
        if is_blameless {
            return DELAY_AFTER_KILL;
        }
        let delay = FIRST_DELAY.saturating_mul(1 << self.failures.min(16));
        self.failures = self.failures.saturating_add(1);
        delay.min(LONGEST_DELAY)
    }

    /// Reports whether programs have waited long enough for a process that works.
    pub(super) fn is_overdue(&self, now: Instant) -> bool {
        now - self.last_worked >= TAKEOVER_LIMIT
    }
}

/// Delay after a process was killed while it started. It keeps a lack of memory from becoming a busy loop.
const DELAY_AFTER_KILL: Duration = Duration::from_millis(10);

/// Delay after the first failure. It doubles with each further one.
const FIRST_DELAY: Duration = Duration::from_millis(50);

/// Upper limit of the delay while programs wait for a takeover.
pub(super) const LONGEST_TAKEOVER_DELAY: Duration = Duration::from_secs(2);

/// Upper limit of the delay before a new mount.
const LONGEST_DELAY: Duration = Duration::from_secs(60);

/// A process that lived this long did not fail for the same reason as the one before.
const STABLE_LIFETIME: Duration = Duration::from_secs(10);

/// Longest time for which programs wait for a takeover. After it they get errors.
const TAKEOVER_LIMIT: Duration = Duration::from_secs(120);

#[cfg(test)]
mod tests {
    use nix::sys::signal::Signal;
    use nix::sys::wait::WaitStatus;
    use nix::unistd::Pid;

    use super::*;
    use crate::mount::background::MountProcessRole;

    /// Returns the end, by `signal`, of a process that served for `seconds`.
    fn ended(signal: Signal, seconds: u64) -> Ending {
        Ending {
            status: Some(WaitStatus::Signaled(Pid::from_raw(1), signal, false)),
            role: MountProcessRole::Replacement,
            life: Duration::from_secs(seconds),
            was_serving: true,
            failure: None,
        }
    }

    #[test]
    fn early_crashes_double_the_delay_and_end_the_takeovers() {
        let mut now = Instant::now();
        let mut restarts = Restarts::new(now);
        let crash = ended(Signal::SIGABRT, 1);
        assert_eq!(restarts.delay_after(&crash, false, now), FIRST_DELAY);
        assert_eq!(restarts.delay_after(&crash, false, now), 2 * FIRST_DELAY);
        for _ in 0..100 {
            now += restarts.delay_after(&crash, false, now);
        }
        assert_eq!(restarts.delay_after(&crash, false, now), LONGEST_DELAY);
        assert!(restarts.is_overdue(now));
        let late_crash = ended(Signal::SIGABRT, STABLE_LIFETIME.as_secs());
        assert_eq!(
            restarts.delay_after(&late_crash, false, now),
            Duration::ZERO
        );
        assert!(!restarts.is_overdue(now));
    }

    #[test]
    fn kills_delay_nothing_however_many_there_are() {
        let mut now = Instant::now();
        let mut restarts = Restarts::new(now);
        for _ in 0..1000 {
            now += Duration::from_secs(1);
            let delay = restarts.delay_after(&ended(Signal::SIGKILL, 0), false, now);
            assert!(delay.is_zero() && !restarts.is_overdue(now));
        }
    }
}
