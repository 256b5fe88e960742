//! Limits the window of a stream to what its reader needs in the next seconds.

use std::time::Duration;

use tokio::time::Instant;

/// The bounds of a window that follows its reader.
#[derive(Debug, Clone, Copy)]
pub(crate) struct RateLimit {
    /// Time over which reads are added up. A window lasts for two to four times as long.
    period: Duration,
    /// The window that even the slowest reader may have.
    least: u64,
}

impl RateLimit {
    pub(crate) const BYTES: Self = Self {
        period: Duration::from_secs(2),
        least: 8 << 20,
    };

    /// Returns the limit of a window that is to be read within its `lifetime`.
    pub(super) fn within(lifetime: Duration, least: u64) -> Self {
        let period = Self::BYTES.period.min(lifetime / 5);
        Self { period, least }
    }
}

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
    pub(super) fn widest_window(&mut self, now: Instant, len: u64, limit: RateLimit) -> u64 {
        if now >= self.period_began + limit.period {
            *self = Self {
                last_period: Some(len - self.len_then),
                ..Self::new(now, len)
            };
        }
        // Twice the need, so that a reader which waits for its window can become faster.
        let need = |last: u64| (2 * (last + len - self.len_then)).max(limit.least);
        self.last_period.map_or(u64::MAX, need)
    }
}
