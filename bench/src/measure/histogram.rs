//! Latency histogram with a relative error of at most 1 %.

use std::time::Duration;

/// A histogram of nanoseconds, which grows with the highest one.
#[derive(Debug, Clone)]
pub struct Histogram(hdrhistogram::Histogram<u64>);

impl Default for Histogram {
    fn default() -> Self {
        Self(hdrhistogram::Histogram::new(2).expect("up to 5 digits are supported"))
    }
}

impl Histogram {
    /// Adds one latency.
    pub fn record(&mut self, latency: Duration) {
        // Only values of more than a century do not fit.
        let _ = self.0.record(latency.as_nanos() as u64);
    }

    /// Adds all latencies of `other`.
    pub fn merge(&mut self, other: &Self) {
        self.0 += &other.0;
    }

    /// Returns the latency that the share `fraction` of the recorded ones does not exceed: with 0.5 the median. Returns
    /// zero for an empty histogram.
    pub fn quantile(&self, fraction: f64) -> Duration {
        Duration::from_nanos(self.0.value_at_quantile(fraction))
    }

    /// Returns the highest latency, or zero for an empty histogram.
    pub fn max(&self) -> Duration {
        Duration::from_nanos(self.0.max())
    }
}
