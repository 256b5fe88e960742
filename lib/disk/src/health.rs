//! Pauses writes to a failing disk. Pure: time is an argument.

use std::time::{Duration, Instant};

use millpond_proto::backoff::Backoff;

const FIRST_PAUSE: Duration = Duration::from_secs(1);
const LONGEST_PAUSE: Duration = Duration::from_secs(60);

/// Decides whether a write is worth trying. After a failure writes pause, longer after each further one. Then the next
/// write that comes is tried.
#[derive(Debug)]
pub struct Health {
    backoff: Backoff,
    paused_until: Option<Instant>,
}

impl Default for Health {
    fn default() -> Self {
        Self {
            backoff: Backoff::new(FIRST_PAUSE, LONGEST_PAUSE),
            paused_until: None,
        }
    }
}

impl Health {
    /// Reports whether a write may be tried at `now`.
    pub fn admits(&self, now: Instant) -> bool {
        self.paused_until.is_none_or(|until| now >= until)
    }

    /// Records a successful write. Returns true if the one before had failed.
    pub fn succeeded(&mut self) -> bool {
        let recovered = self.backoff.failures() > 0;
        *self = Self::default();
        recovered
    }

    /// Records a failed write. Returns true if it is the first in a row.
    pub fn failed(&mut self, now: Instant) -> bool {
        self.paused_until = Some(now + self.backoff.fail());
        self.backoff.failures() == 1
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_failure_pauses_writes_for_longer() {
        let t0 = Instant::now();
        let mut health = Health::default();
        assert!(health.admits(t0));
        assert!(!health.succeeded(), "no write had failed");
        assert!(health.failed(t0));
        assert!(!health.admits(t0));
        assert!(health.admits(t0 + FIRST_PAUSE));
        assert!(!health.failed(t0), "the second in a row");
        assert!(!health.admits(t0 + FIRST_PAUSE));
        assert!(health.admits(t0 + 2 * FIRST_PAUSE));
        assert!(health.succeeded());
        assert!(health.admits(t0));
    }
}
