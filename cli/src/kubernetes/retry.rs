//! Repetition of a step that fails while pods start, names do not resolve yet or a server restarts.

use std::time::Duration;

use tokio::time::{Instant, sleep};

/// Pause between two attempts.
const PAUSE: Duration = Duration::from_millis(500);

/// Least time between two log lines about the same wait.
const LOG_INTERVAL: Duration = Duration::from_secs(10);

/// The time at which a command stops waiting.
#[derive(Debug, Clone, Copy)]
pub(super) struct Deadline {
    started: Instant,
    timeout: Duration,
}

impl Deadline {
    /// Returns the deadline `timeout` from now.
    pub(super) fn after(timeout: Duration) -> Self {
        Self {
            started: Instant::now(),
            timeout,
        }
    }

    /// Repeats `attempt` while it fails with an error for which `is_transient` holds. Makes at least one attempt.
    ///
    /// # Errors
    /// The first other error, or the last one before the deadline.
    pub(super) async fn retry<T, E, F>(
        self,
        is_transient: fn(&E) -> bool,
        attempt: impl Fn() -> F + Send,
    ) -> anyhow::Result<T>
    where
        T: Send,
        E: std::error::Error + Send + Sync + 'static,
        F: Future<Output = Result<T, E>> + Send,
    {
        let mut log_at = Instant::now();
        loop {
            let error = match attempt().await {
                Ok(value) => return Ok(value),
                Err(error) if is_transient(&error) => anyhow::Error::new(error),
                Err(error) => return Err(error.into()),
            };
            if self.started.elapsed() >= self.timeout {
                let timeout = humantime::format_duration(self.timeout);
                return Err(error.context(format!("gave up after {timeout}")));
            }
            if Instant::now() >= log_at {
                tracing::warn!("will keep trying: {error:#}");
                log_at = Instant::now() + LOG_INTERVAL;
            }
            sleep(PAUSE).await;
        }
    }
}
