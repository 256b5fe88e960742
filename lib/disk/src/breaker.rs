//! A circuit breaker that makes requests bypass a failing disk. Pure: time is an argument.

use std::fmt;
use std::time::{Duration, Instant};

use millpond_proto::backoff::Backoff;

/// Pause between the first failed probe and the next; doubles with each further one, up to [`LONGEST_PAUSE`].
const FIRST_PAUSE: Duration = Duration::from_secs(1);
const LONGEST_PAUSE: Duration = Duration::from_secs(60);

/// A failure within this time after a recovery counts as a relapse, and makes the next pause longer.
const RELAPSE_PERIOD: Duration = Duration::from_secs(120);

millpond_proto::named_enum! {
    /// The state of a disk for one kind of operation, reads or writes.
    #[derive(PartialOrd, Ord)]
    pub enum BreakerState {
        /// The disk works and gets requests.
        Normal = "normal",
        /// A request failed. Requests bypass the disk until a probe has ended.
        Probing = "probing",
        /// A probe failed. Requests bypass the disk, and further probes follow at growing intervals.
        Out = "out",
    }
}

impl fmt::Display for BreakerState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

/// The way in which a request failed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum IoFailure {
    /// The disk returned an error.
    Error,
    /// The request did not end in time.
    Overdue,
}

/// Decides whether requests go to a disk. Each disk has two: one for reads and one for writes.
///
/// - Requests go to the disk only in state `Normal`.
/// - Several errors in a row, or a single overdue request, end this state.
/// - Only a successful probe restores it.
/// - The pause between probes grows with each failure and each relapse, up to a minute.
#[derive(Debug)]
// Reads and writes are separate because a full or read-only disk can still be read. What it holds is worth most while
// nothing new can be written.
pub struct DiskBreaker {
    tolerance: u32,
    state: BreakerState,
    /// Errors in a row.
    errors: u32,
    /// The pauses between probes. Relapses count as failures too.
    backoff: Backoff,
    probe_at: Option<Instant>,
    recovered_at: Option<Instant>,
}

impl DiskBreaker {
    /// Returns a breaker that ends `Normal` after `tolerance` errors in a row (at least 1).
    pub const fn new(tolerance: u32) -> Self {
        Self {
            tolerance,
            state: BreakerState::Normal,
            errors: 0,
            backoff: Backoff::new(FIRST_PAUSE, LONGEST_PAUSE),
            probe_at: None,
            recovered_at: None,
        }
    }

    /// Returns the present state.
    pub const fn state(&self) -> BreakerState {
        self.state
    }

    /// Returns the time of the next probe; `None` in state `Normal`.
    pub const fn probe_at(&self) -> Option<Instant> {
        self.probe_at
    }

    /// Records that a request succeeded.
    pub fn succeeded(&mut self) {
        if self.state == BreakerState::Normal {
            self.errors = 0;
        }
    }

    /// Records that a request failed. Returns true if this ended the state `Normal`.
    pub fn failed(&mut self, failure: IoFailure, now: Instant) -> bool {
        if self.state != BreakerState::Normal {
            // The request began before the state changed.
            return false;
        }
        self.errors = self.errors.saturating_add(1);
        // A few bad sectors are not a bad disk. But a disk that hangs holds up every reader.
        if failure == IoFailure::Error && self.errors < self.tolerance {
            return false;
        }
        let relapse = |at: Instant| now.saturating_duration_since(at) < RELAPSE_PERIOD;
        let pause = if self.recovered_at.is_some_and(relapse) {
            self.backoff.fail()
        } else {
            self.backoff.succeed();
            // The first probe comes at once, so that a wrong suspicion costs milliseconds.
            Duration::ZERO
        };
        self.state = BreakerState::Probing;
        self.probe_at = Some(now + pause);
        true
    }

    /// Records the result of a probe. Returns true if this changed the state.
    pub fn probed(&mut self, well: bool, now: Instant) -> bool {
        let before = self.state;
        if before == BreakerState::Normal {
            return false;
        }
        if well {
            self.state = BreakerState::Normal;
            self.errors = 0;
            self.probe_at = None;
            self.recovered_at = Some(now);
        } else {
            self.state = BreakerState::Out;
            self.probe_at = Some(now + self.backoff.fail());
        }
        self.state != before
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn only_errors_in_a_row_end_the_normal_state() {
        let now = Instant::now();
        let mut breaker = DiskBreaker::new(3);
        for _ in 0..10 {
            assert!(!breaker.failed(IoFailure::Error, now));
            assert!(!breaker.failed(IoFailure::Error, now));
            breaker.succeeded();
        }
        assert!(!breaker.failed(IoFailure::Error, now));
        assert!(!breaker.failed(IoFailure::Error, now));
        assert!(breaker.failed(IoFailure::Error, now));
        assert_eq!(breaker.state(), BreakerState::Probing);
        assert_eq!(
            breaker.probe_at(),
            Some(now),
            "the first probe comes at once"
        );
    }

    #[test]
    fn one_overdue_request_ends_the_normal_state() {
        let now = Instant::now();
        let mut breaker = DiskBreaker::new(100);
        assert!(breaker.failed(IoFailure::Overdue, now));
        assert!(
            !breaker.failed(IoFailure::Overdue, now),
            "it had ended before"
        );
        breaker.succeeded();
        assert_eq!(
            breaker.state(),
            BreakerState::Probing,
            "the request began before the failure"
        );
    }

    #[test]
    fn failed_probes_follow_at_growing_intervals_until_one_succeeds() {
        let mut now = Instant::now();
        let mut breaker = DiskBreaker::new(1);
        breaker.failed(IoFailure::Error, now);
        let mut pauses = Vec::new();
        for probe in 0..10 {
            assert_eq!(breaker.probed(false, now), probe == 0);
            assert_eq!(breaker.state(), BreakerState::Out);
            let next = breaker.probe_at().unwrap();
            pauses.push((next - now).as_secs());
            now = next;
        }
        assert_eq!(pauses, [1, 2, 4, 8, 16, 32, 60, 60, 60, 60]);
        assert!(breaker.probed(true, now));
        assert_eq!(
            (breaker.state(), breaker.probe_at()),
            (BreakerState::Normal, None)
        );
    }

    #[test]
    fn a_relapse_doubles_the_pause_unless_the_disk_worked_for_two_minutes() {
        let mut now = Instant::now();
        let mut breaker = DiskBreaker::new(1);
        for pause in [0, 1, 2, 4] {
            breaker.failed(IoFailure::Overdue, now);
            assert_eq!(breaker.probe_at(), Some(now + Duration::from_secs(pause)));
            now += Duration::from_secs(pause);
            breaker.probed(true, now);
        }
        now += RELAPSE_PERIOD;
        breaker.failed(IoFailure::Overdue, now);
        assert_eq!(breaker.probe_at(), Some(now));
    }

    #[derive(Debug, Clone)]
    enum Event {
        Succeeded,
        Failed(bool),
        Probed(bool),
        Waited(u64),
    }

    fn events() -> impl Strategy<Value = Vec<Event>> {
        let event = prop_oneof![
            Just(Event::Succeeded),
            any::<bool>().prop_map(Event::Failed),
            any::<bool>().prop_map(Event::Probed),
            (0u64..200_000).prop_map(Event::Waited),
        ];
        proptest::collection::vec(event, 0..200)
    }

    proptest! {
        #[test]
        fn only_a_probe_restores_a_disk_and_the_next_one_is_due_within_a_minute(
            events in events(),
            tolerance in 1u32..5,
        ) {
            let mut now = Instant::now();
            let mut breaker = DiskBreaker::new(tolerance);
            let mut in_a_row = 0;
            for event in events {
                let before = breaker.state();
                match event {
                    Event::Succeeded => {
                        breaker.succeeded();
                        in_a_row = 0;
                        prop_assert_eq!(breaker.state(), before);
                    }
                    Event::Failed(overdue) => {
                        in_a_row += 1;
                        let failure = if overdue { IoFailure::Overdue } else { IoFailure::Error };
                        let ended = breaker.failed(failure, now);
                        let due = overdue || in_a_row >= tolerance;
                        prop_assert_eq!(ended, before == BreakerState::Normal && due);
                        let after = if ended { BreakerState::Probing } else { before };
                        prop_assert_eq!(breaker.state(), after);
                    }
                    Event::Probed(well) => {
                        let changed = breaker.probed(well, now);
                        prop_assert_eq!(changed, breaker.state() != before);
                        match (before, well) {
                            (BreakerState::Normal, _) | (_, true) => {
                                prop_assert_eq!(breaker.state(), BreakerState::Normal);
                            }
                            (_, false) => prop_assert_eq!(breaker.state(), BreakerState::Out),
                        }
                        if before != BreakerState::Normal {
                            in_a_row = 0;
                        }
                    }
                    Event::Waited(ms) => now += Duration::from_millis(ms),
                }
                if breaker.state() != BreakerState::Normal {
                    in_a_row = 0;
                }
                let normal = breaker.state() == BreakerState::Normal;
                prop_assert_eq!(breaker.probe_at().is_none(), normal);
                if let Some(at) = breaker.probe_at() {
                    prop_assert!(at <= now + LONGEST_PAUSE);
                }
            }
        }
    }
}
