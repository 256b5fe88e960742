//! Times as messages and records carry them.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

/// Returns `time` in Unix milliseconds; 0 for a time before 1970.
pub fn unix_ms(time: SystemTime) -> u64 {
    time.duration_since(UNIX_EPOCH)
        .map_or(0, |since| since.as_millis() as u64)
}

/// Converts milliseconds since 1970 to a time.
pub fn from_unix_ms(millis: u64) -> SystemTime {
    UNIX_EPOCH + Duration::from_millis(millis)
}

/// Converts nanoseconds since 1970 to a time.
pub fn from_unix_ns(nanos: i64) -> SystemTime {
    let distance = Duration::from_nanos(nanos.unsigned_abs());
    match nanos < 0 {
        true => UNIX_EPOCH - distance,
        false => UNIX_EPOCH + distance,
    }
}
