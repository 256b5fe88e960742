//! Notices when the node's process is not scheduled. Requests wait unseen meanwhile, and clients would blame the network.

use std::time::{Duration, Instant};

use millpond_net::clock;
use parking_lot::Mutex;
use tokio::sync::Notify;

/// Interval of the timer whose delays show the stalls.
const TICK: Duration = Duration::from_millis(10);
/// Time after a stall in which requests are taken to have waited for it.
const AFTERMATH: Duration = Duration::from_millis(10);
/// Time without requests after which the timer rests.
const REST_AFTER: Duration = Duration::from_secs(5);

/// Time over which the stalled share is averaged.
const SHARE_WINDOW: Duration = Duration::from_secs(1);
/// Stalled share above which the timer does not rest: clients may bypass a starved node.
const STARVED_SHARE: f64 = 0.1;

/// The recent stalls of this process.
#[derive(Debug, Default)]
pub struct StallWatch {
    state: Mutex<StallState>,
    requested: Notify,
}

#[derive(Debug, Default)]
struct StallState {
    /// Time at which the timer is due; `None` while it rests.
    due: Option<Instant>,
    last_request: Option<Instant>,
    /// The end and the length of the last stall.
    last_stall: Option<(Instant, Duration)>,
    /// The share of the recent time that was spent in stalls.
    share: f64,
}

impl StallWatch {
    /// Returns the time for which the process stood still just before a request that it takes `now`.
    pub(crate) fn before_request(&self, now: Instant) -> Duration {
        let mut state = self.state.lock();
        state.last_request = Some(now);
        if state.due.is_none() {
            self.requested.notify_one();
        }
        // After a stall, a request may be taken before the overdue timer runs, or after it.
        let recent = state
            .last_stall
            .filter(|(end, _)| now.saturating_duration_since(*end) < AFTERMATH);
        state
            .overdue(now)
            .or_else(|| recent.map(|(_, length)| length))
            .unwrap_or_default()
    }

    /// Returns the thousandths of the recent time in which the process stood still.
    pub(crate) fn permille(&self) -> u64 {
        (1000.0 * self.state.lock().share) as u64
    }

    /// Runs the timer while requests arrive. Never returns.
    pub(crate) async fn watch(&self) {
        loop {
            self.requested.notified().await;
            while self.tick(clock::now()) {
                tokio::time::sleep(TICK).await;
            }
        }
    }

    /// Records a run of the timer. Returns false if it is to rest.
    fn tick(&self, now: Instant) -> bool {
        let mut state = self.state.lock();
        let kept = |time: Duration| (-time.div_duration_f64(SHARE_WINDOW)).exp();
        state.share *= kept(TICK);
        if let Some(length) = state.overdue(now) {
            state.last_stall = Some((now, length));
            state.share = 1.0 - (1.0 - state.share) * kept(length - TICK);
        }
        let is_used = state
            .last_request
            .is_some_and(|at| now.saturating_duration_since(at) < REST_AFTER)
            || state.share > STARVED_SHARE;
        if !is_used {
            state.share = 0.0;
        }
        state.due = is_used.then(|| now + TICK);
        is_used
    }
}

impl StallState {
    /// Returns the time since the timer last ran, if it is late by more than a tick.
    fn overdue(&self, now: Instant) -> Option<Duration> {
        let late = now.saturating_duration_since(self.due?);
        (late > TICK).then(|| late + TICK)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn requests_right_after_a_late_timer_have_waited_for_it() {
        let (watch, start) = (StallWatch::default(), Instant::now());
        let at = |ms| start + Duration::from_millis(ms);
        assert_eq!(watch.before_request(start), Duration::ZERO);
        assert!(watch.tick(start));
        assert_eq!(watch.before_request(at(200)), Duration::from_millis(200));
        assert!(watch.tick(at(200)));
        assert_eq!(watch.before_request(at(201)), Duration::from_millis(200));
        assert_eq!(watch.before_request(at(215)), Duration::ZERO);
    }

    #[test]
    fn the_timer_rests_only_when_the_starvation_has_ended() {
        let (watch, start) = (StallWatch::default(), Instant::now());
        let tick = |ms| watch.tick(start + Duration::from_millis(ms));
        watch.before_request(start);
        assert!((0..9000).step_by(100).all(tick));
        assert!((850..950).contains(&watch.permille()));
        assert!(!(9000..13_000).step_by(10).all(tick));
        assert_eq!(watch.permille(), 0);
    }
}
