//! Waits for conditions instead of fixed times.

use std::time::{Duration, Instant};

use anyhow::{Result, bail};

/// Time between two checks of a condition.
const POLL: Duration = Duration::from_millis(20);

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
pub fn wait_for<T>(within: Duration, mut look: impl FnMut() -> Option<T>) -> Result<T> {
    let deadline = Instant::now() + within;
    loop {
        if let Some(value) = look() {
            return Ok(value);
        }
        // After the look, so that a thread that slept too long still looks once more.
        if Instant::now() >= deadline {
            bail!("the condition was not met within {within:?}");
        }
        sleep_until(Instant::now() + POLL);
    }
}

/// Blocks this thread until `moment`.
pub(crate) fn sleep_until(moment: Instant) {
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
}
