//! A token bucket that may be overdrawn. The module is pure: time is an argument.

use std::time::Duration;

use tokio::time::Instant;

/// Limits an amount per second, and allows a burst after a pause.
///
/// A caller may take more than is available. Then nobody gets anything until the debt is paid. So
/// in any period at most this amount is taken: rate times time, the burst, and the last amount.
// The crate `governor` counts cells of at least a nanosecond. At 3 GB/s a byte would take no time,
// and a read of more than its burst would be an error in place of a debt.
#[derive(Debug)]
pub(in crate::layer) struct TokenBucket {
    rate: f64,
    burst: f64,
    /// Available amount. A negative one is a debt.
    level: f64,
    at: Instant,
}

/// Amount available at once after a pause, as time at the full rate.
const BURST: Duration = Duration::from_millis(100);

impl TokenBucket {
    /// Creates a full bucket that gets `rate` units per second, which is above 0. Its burst is at
    /// least `least` units.
    pub(in crate::layer) fn new(rate: f64, least: f64, now: Instant) -> Self {
        let burst = (rate * BURST.as_secs_f64()).max(least);
        Self {
            rate,
            burst,
            level: burst,
            at: now,
        }
    }

    /// Returns when `need` is available, or the whole burst if that is less. Returns `None` if it
    /// is available now.
    pub(in crate::layer) fn ready_at(&mut self, now: Instant, need: f64) -> Option<Instant> {
        self.refill(now);
        let missing = need.min(self.burst) - self.level;
        // A missing amount below this is a rounding error.
        (missing > 1e-6).then(|| now + Duration::from_secs_f64(missing / self.rate))
    }

    /// Takes `amount`, even if less is available.
    pub(in crate::layer) fn take(&mut self, now: Instant, amount: f64) {
        self.refill(now);
        self.level -= amount;
    }

    /// Returns an amount that was taken and not used.
    pub(super) fn give_back(&mut self, amount: f64) {
        self.level = (self.level + amount).min(self.burst);
    }

    /// Adds what has accrued up to `now`.
    fn refill(&mut self, now: Instant) {
        let past = now.saturating_duration_since(self.at);
        self.at = self.at.max(now);
        self.level = (self.level + past.as_secs_f64() * self.rate).min(self.burst);
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn a_debt_is_paid_before_the_next_caller_is_served() {
        let start = Instant::now();
        let mut bucket = TokenBucket::new(100.0, 1.0, start);
        assert_eq!(bucket.ready_at(start, 1.0), None);
        bucket.take(start, 210.0);
        // A burst of 10 was there; 200 are owed, and 1 is needed.
        let due = bucket.ready_at(start, 1.0).expect("a debt");
        assert!((due - start).abs_diff(Duration::from_millis(2010)) < Duration::from_millis(1));
        assert_eq!(bucket.ready_at(due, 1.0), None);
        bucket.give_back(1e9);
        assert_eq!(bucket.ready_at(due, 10.0), None);
        bucket.take(due, 10.0);
        assert!(
            bucket.ready_at(due, 1.0).is_some(),
            "not more than the burst"
        );
    }

    #[test]
    fn a_need_above_the_burst_waits_only_for_a_full_bucket() {
        let start = Instant::now();
        let mut bucket = TokenBucket::new(10.0, 1.0, start);
        assert_eq!(bucket.ready_at(start, 50.0), None);
    }

    proptest! {
        /// In any period, callers that wait until the bucket is ready take at most rate times time,
        /// the burst and the last amount.
        #[test]
        fn at_most_the_rate_the_burst_and_the_last_amount_are_taken(
            rate in 1.0f64..1e9,
            takings in prop::collection::vec((0.0f64..3.0, 0u64..500), 1..100),
        ) {
            let start = Instant::now();
            let mut bucket = TokenBucket::new(rate, 1.0, start);
            let burst = bucket.burst;
            let mut now = start;
            let mut taken: Vec<(Instant, f64)> = Vec::new();
            for (seconds, idle_ms) in takings {
                now += Duration::from_millis(idle_ms);
                if let Some(due) = bucket.ready_at(now, 1.0) {
                    prop_assert!(due > now && due - now < Duration::from_secs(5));
                    now = due + Duration::from_nanos(1);
                }
                let amount = seconds * rate;
                bucket.take(now, amount);
                taken.push((now, amount));
                let mut sum = 0.0;
                for (at, amount) in taken.iter().rev() {
                    let before_last = sum;
                    sum += amount;
                    let time = (now - *at).as_secs_f64();
                    let most = rate * time + burst + taken[taken.len() - 1].1;
                    prop_assert!(sum <= most * 1.0001 + 1.0, "{sum} of {most}, {before_last}");
                }
            }
        }
    }
}
