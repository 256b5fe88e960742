//! Limits what one plan asks of a store to what that has shown to deliver in time. Pure.
//!
//! Memory may allow gigabytes, which on a narrow link would make all reads miss their deadline.

use std::time::Duration;

/// Bytes in flight without a measurement.
const FIRST_WIDTH: u64 = 128 << 20;

/// Time within which all bytes in flight should arrive.
const HORIZON: Duration = Duration::from_secs(6);

/// A quicker request counts as this long, since it may have joined one that was nearly done.
const MIN_SAMPLE: Duration = Duration::from_millis(200);

#[derive(Debug, Default)]
pub(crate) struct StoreWidth(u64);

impl StoreWidth {
    /// Returns the most bytes in flight.
    pub(crate) fn bytes(&self) -> u64 {
        self.0.max(FIRST_WIDTH)
    }

    /// Records that the store has `delivered` so many bytes during a request that `took` so long.
    pub(crate) fn record(&mut self, delivered: u64, took: Duration) {
        self.0 = (delivered as f64 * HORIZON.div_duration_f64(took.max(MIN_SAMPLE))) as u64;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_fast_store_widens_it_in_one_round_and_a_narrow_link_does_not() {
        let mut width = StoreWidth::default();
        width.record(FIRST_WIDTH, Duration::from_millis(100));
        assert!(width.bytes() > 3 << 30);
        width.record(FIRST_WIDTH, Duration::from_secs(11));
        assert_eq!(width.bytes(), FIRST_WIDTH);
    }
}
