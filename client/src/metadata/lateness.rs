//! Notices that this client holds up writers again and again. Pure: time is an argument.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

/// Time between two requests for changes from which on a client is late. A node holds a request for
/// 0.25 s, and a kernel may take 0.5 s to forget a name.
pub(super) const LATE_AFTER: Duration = Duration::from_secs(1);

/// Time for which a client that is late too often caches nothing.
pub(super) const SUSPENSION: Duration = Duration::from_secs(30);

/// Number of late confirmations within [`MEMORY`] that are too many.
const TOO_MANY: usize = 3;

/// Time for which a late confirmation counts. It outlasts a suspension, so that a client which is
/// still slow afterwards holds up writers only once.
const MEMORY: Duration = Duration::from_secs(60);

/// The times of the recent late confirmations.
#[derive(Debug, Default)]
pub(super) struct Lateness(VecDeque<Instant>);

impl Lateness {
    /// Records a late confirmation at `now`, and reports whether they are too many.
    pub(super) fn record(&mut self, now: Instant) -> bool {
        self.0.retain(|at| now - *at < MEMORY);
        self.0.push_back(now);
        self.0.len() >= TOO_MANY
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_lateness_that_repeats_within_a_minute_is_too_much() {
        let (mut lateness, start) = (Lateness::default(), Instant::now());
        let seconds = [0, 40, 80, 120, 125, 156, 300];
        let verdicts = seconds.map(|at| lateness.record(start + Duration::from_secs(at)));
        assert_eq!(verdicts, [false, false, false, false, true, true, false]);
    }
}
