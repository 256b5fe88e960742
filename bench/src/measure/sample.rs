//! The measurements of one run.

use std::time::Duration;

use anyhow::{Result, bail};

use super::histogram::Histogram;
use super::series::Series;

/// The measurements of one run of one thing, summed over its workers.
#[derive(Debug, Clone, Default)]
pub struct Sample {
    /// Time from the start of the first worker to the end of the last.
    pub elapsed: Duration,
    /// CPU seconds of all processes that took part.
    pub cpu_seconds: f64,
    /// Bytes that reached the reader or the store.
    pub bytes: u64,
    /// Operations: reads, files or lookups.
    pub ops: u64,
    /// Failed operations.
    pub errors: u64,
    /// Message of the first failure.
    pub first_error: Option<String>,
    /// Latencies of the operations.
    pub latency: Histogram,
    /// Bytes over time, if they were recorded.
    pub series: Option<Series>,
}

impl Sample {
    /// Returns the throughput in GB/s, with 10⁹ bytes to the GB.
    pub fn gb_per_second(&self) -> f64 {
        self.bytes as f64 / 1e9 / self.seconds()
    }

    /// Returns the operations per second.
    pub fn ops_per_second(&self) -> f64 {
        self.ops as f64 / self.seconds()
    }

    /// Returns the CPU seconds per 10⁹ bytes, or NaN without bytes.
    pub fn cpu_seconds_per_gb(&self) -> f64 {
        self.cpu_seconds / (self.bytes as f64 / 1e9)
    }

    /// Returns the length of the run in seconds, which is never zero.
    pub fn seconds(&self) -> f64 {
        self.elapsed.as_secs_f64().max(1e-9)
    }

    /// Returns the latency in µs that the share `fraction` of the operations does not exceed: with 0.5 the median.
    pub fn quantile_us(&self, fraction: f64) -> f64 {
        self.latency.quantile(fraction).as_nanos() as f64 / 1e3
    }

    /// Counts a failed operation and keeps its message if it is the first.
    pub fn fail(&mut self, message: String) {
        self.errors += 1;
        self.first_error.get_or_insert(message);
    }

    /// Returns the sample if none of its operations failed. Otherwise, returns an error with the number of failures and
    /// the message of the first.
    pub(crate) fn without_errors(self) -> Result<Self> {
        match &self.first_error {
            Some(first) => bail!("{} operations failed, the first: {first}", self.errors),
            None => Ok(self),
        }
    }

    /// Adds the operations of another worker of the same run: their number, bytes, errors and latencies. Elapsed time,
    /// CPU time and series stay as they are, because they belong to the whole run.
    pub fn merge(&mut self, other: Self) {
        self.bytes += other.bytes;
        self.ops += other.ops;
        self.errors += other.errors;
        self.first_error = self.first_error.take().or(other.first_error);
        self.latency.merge(&other.latency);
    }

    /// Adds a run that followed this one: its operations, its time, and its series in place of this one's.
    pub(crate) fn append(&mut self, mut later: Self) {
        self.elapsed += later.elapsed;
        self.cpu_seconds += later.cpu_seconds;
        self.series = later.series.take();
        self.merge(later);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_sample_with_errors_is_an_error_with_the_first_message() {
        let mut sample = Sample::default();
        assert!(sample.clone().without_errors().is_ok());
        sample.fail("no disk".to_owned());
        sample.fail("no network".to_owned());
        let error = sample.without_errors().unwrap_err().to_string();
        assert_eq!(error, "2 operations failed, the first: no disk");
    }

    #[test]
    fn rates_are_per_second_and_per_gb() {
        let sample = Sample {
            elapsed: Duration::from_millis(500),
            cpu_seconds: 1.0,
            bytes: 2_000_000_000,
            ops: 100,
            ..Sample::default()
        };
        assert_eq!(sample.gb_per_second(), 4.0);
        assert_eq!(sample.ops_per_second(), 200.0);
        assert_eq!(sample.cpu_seconds_per_gb(), 0.5);
    }

    #[test]
    fn a_merge_adds_work_and_keeps_the_first_error() {
        let mut a = Sample {
            bytes: 1,
            ops: 1,
            ..Sample::default()
        };
        let mut b = Sample {
            bytes: 2,
            ops: 2,
            ..Sample::default()
        };
        b.fail("b".to_owned());
        b.latency.record(Duration::from_micros(5));
        a.merge(b);
        assert_eq!((a.bytes, a.ops, a.errors), (3, 3, 1));
        assert_eq!(a.first_error.as_deref(), Some("b"));
        assert!(a.quantile_us(1.0) >= 5.0);
    }
}
