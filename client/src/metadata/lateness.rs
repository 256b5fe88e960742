//! Notices that this client holds up writers again and again.

use std::collections::VecDeque;
use std::pin::pin;
use std::time::{Duration, Instant};

use tokio::time::timeout_at;

/// Own delay in one renewal from which on a client is late. A kernel may take 0.5 s to forget a name.
pub(super) const LATE_AFTER: Duration = Duration::from_millis(700);

/// Interval of the timer whose delays show stalls. Most renewals end before it is due.
const TICK: Duration = Duration::from_millis(300);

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

/// Awaits `future`, and adds to `stalled` the time for which this process did not run meanwhile.
pub(super) async fn count_stalls<T>(future: impl Future<Output = T>, stalled: &mut Duration) -> T {
    let mut future = pin!(future);
    loop {
        let due = tokio::time::Instant::now() + TICK;
        let outcome = timeout_at(due, &mut future).await;
        *stalled += due.elapsed();
        if let Ok(output) = outcome {
            return output;
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::{advance, sleep};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_slow_node_is_no_stall_of_this_process() {
        let (second, mut stalled) = (Duration::from_secs(1), Duration::ZERO);
        count_stalls(sleep(2 * second), &mut stalled).await;
        assert!(stalled < TICK);
        count_stalls(advance(2 * second), &mut stalled).await;
        assert!(stalled > LATE_AFTER);
    }

    #[test]
    fn only_lateness_that_repeats_within_a_minute_is_too_much() {
        let (mut lateness, start) = (Lateness::default(), Instant::now());
        let seconds = [0, 40, 80, 120, 125, 156, 300];
        let verdicts = seconds.map(|at| lateness.record(start + Duration::from_secs(at)));
        assert_eq!(verdicts, [false, false, false, false, true, true, false]);
    }
}
