//! Limits the window of a stream to what its reader needs in the next seconds.

use std::time::Duration;

use tokio::time::Instant;

/// Time over which reads are added up.
const PERIOD: Duration = Duration::from_secs(2);

/// The window that even the slowest reader may have, in bytes.
const LEAST: u64 = 8 << 20;

/// The bytes that a stream has read lately.
///
/// Periods without a read do not count, so a reader that comes in bursts finds its next burst.
#[derive(Debug, Clone, Copy)]
pub(super) struct ReadRate {
    period_began: Instant,
    /// The length of the stream at that time.
    len_then: u64,
    /// The bytes of the period before; `None` in the first one.
    last_period: Option<u64>,
}

impl ReadRate {
    pub(super) const fn new(now: Instant, len: u64) -> Self {
        Self {
            period_began: now,
            len_then: len,
            last_period: None,
        }
    }

    /// Records that the stream has `len` bytes `now`. Returns the widest window that is of use.
    pub(super) fn widest_window(&mut self, now: Instant, len: u64) -> u64 {
        if now >= self.period_began + PERIOD {
            *self = Self {
                last_period: Some(len - self.len_then),
                ..Self::new(now, len)
            };
        }
        // Twice the need, so that a reader which waits for its window can become faster.
        let need = |last: u64| (2 * (last + len - self.len_then)).max(LEAST);
        self.last_period.map_or(u64::MAX, need)
    }
}
