//! Times as messages and records carry them.

use std::time::{SystemTime, UNIX_EPOCH};

/// Returns `time` in Unix milliseconds; 0 for a time before 1970.
pub fn unix_ms(time: SystemTime) -> u64 {
    time.duration_since(UNIX_EPOCH)
        .map_or(0, |since| since.as_millis() as u64)
}
