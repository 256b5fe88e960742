//! Waits for conditions instead of fixed times.

use std::time::{Duration, Instant};

use anyhow::{Result, bail};

/// The time limit for a condition, and the pause between two looks at it.
#[derive(Debug, Clone, Copy)]
pub struct Wait {
    limit: Duration,
    pause: Duration,
}

impl Wait {
    /// Looks every 20 ms, for `limit` at most.
    pub const fn at_most(limit: Duration) -> Self {
        let pause = Duration::from_millis(20);
        Self { limit, pause }
    }

    /// Returns the same limit with another `pause`.
    #[must_use]
    pub const fn every(self, pause: Duration) -> Self {
        Self { pause, ..self }
    }

    /// Blocks until `condition` holds.
    ///
    /// # Panics
    /// At the time limit, with `what` as the description of the condition.
    #[track_caller]
    pub fn until(self, what: &str, mut condition: impl FnMut() -> bool) {
        let met = self.value(|| condition().then_some(()));
        assert!(met.is_ok(), "waited {:?} for: {what}", self.limit);
    }

    /// Does the same as [`until`](Self::until) on Tokio's clock. The limit also ends a look that
    /// hangs.
    ///
    /// # Panics
    /// At the time limit.
    pub async fn until_async(self, what: &str, mut condition: impl AsyncFnMut() -> bool) {
        let looks = async {
            while !condition().await {
                tokio::time::sleep(self.pause).await;
            }
        };
        let met = tokio::time::timeout(self.limit, looks).await;
        assert!(met.is_ok(), "waited {:?} for: {what}", self.limit);
    }

    /// Blocks until `look` returns a value, and returns that.
    fn value<T>(self, mut look: impl FnMut() -> Option<T>) -> Result<T> {
        let deadline = Instant::now() + self.limit;
        loop {
            if let Some(value) = look() {
                return Ok(value);
            }
            // After the look, so that a thread that slept too long still looks once more.
            if Instant::now() >= deadline {
                bail!("the condition was not met within {:?}", self.limit);
            }
            sleep_until(Instant::now() + self.pause);
        }
    }
}

/// Calls `holds` every 20 ms until it returns `true`.
///
/// # Errors
/// If that takes longer than `within`.
pub fn wait_until(within: Duration, mut holds: impl FnMut() -> bool) -> Result<()> {
    wait_for(within, || holds().then_some(()))
}

/// Calls `look` every 20 ms until it returns a value, and returns that.
///
/// # Errors
/// If that takes longer than `within`.
pub fn wait_for<T>(within: Duration, look: impl FnMut() -> Option<T>) -> Result<T> {
    Wait::at_most(within).value(look)
}

/// Blocks this thread until `moment`.
pub fn sleep_until(moment: Instant) {
    // `park_timeout` may return early without a reason.
    while let Some(left) = moment.checked_duration_since(Instant::now()) {
        std::thread::park_timeout(left);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn waiting_ends_with_the_condition_or_the_time() {
        let mut looks = 0;
        let found = wait_for(Duration::from_secs(10), || {
            looks += 1;
            (looks == 3).then_some("x")
        });
        assert_eq!(found.unwrap(), "x");
        assert!(wait_until(Duration::from_millis(1), || false).is_err());
    }

    #[test]
    #[should_panic(expected = "for: a leader")]
    fn a_condition_that_never_holds_fails_the_test_with_its_description() {
        Wait::at_most(Duration::from_millis(1)).until("a leader", || false);
    }

    #[tokio::test]
    #[should_panic(expected = "for: an answer")]
    async fn a_look_that_hangs_fails_the_test() {
        let wait = Wait::at_most(Duration::from_millis(1));
        wait.until_async("an answer", async || std::future::pending().await)
            .await;
    }
}
