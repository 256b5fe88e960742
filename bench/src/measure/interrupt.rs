//! Ctrl-C: measurements end between two runs, so that clusters and mounts are taken down.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};

use crate::cluster::sleep_until;

/// `true` once a signal has asked the process to end.
// A global, because a signal concerns the whole process.
static INTERRUPTED: AtomicBool = AtomicBool::new(false);

/// Time between two checks while a thread sleeps.
const TICK: Duration = Duration::from_millis(50);

/// Makes all measurements end at their next [`check`].
pub fn interrupt() {
    INTERRUPTED.store(true, Ordering::Relaxed);
}

/// Fails if the process has been interrupted. Long loops call this between their steps.
///
/// # Errors
/// After [`interrupt`].
pub fn check() -> Result<()> {
    ensure!(!INTERRUPTED.load(Ordering::Relaxed), "interrupted");
    Ok(())
}

/// Blocks this thread for `time`.
///
/// # Errors
/// Fails as soon as the process is interrupted.
pub(crate) fn sleep(time: Duration) -> Result<()> {
    let end = Instant::now() + time;
    while Instant::now() < end {
        check()?;
        sleep_until(end.min(Instant::now() + TICK));
    }
    Ok(())
}
