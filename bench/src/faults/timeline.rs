//! All reads of a run with their times, and the effects of a fault on them.

use std::time::Duration;

use crate::measure::{Histogram, Series};

/// Length of the time windows in which throughput and p99 are judged.
const WINDOW: Duration = Duration::from_secs(1);
/// Distance between the starts of two windows.
const STEP: Duration = Duration::from_millis(100);
/// A window has recovered if it is worse than before the fault by this factor at most.
const GOOD: f64 = 1.2;
/// Length of a slot of the plot.
const SLOT: Duration = Duration::from_millis(100);

/// One read. Its times are relative to the start of the run.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct TimedRead {
    /// End of the read.
    pub(crate) end: Duration,
    /// Duration of the read.
    pub(crate) took: Duration,
    /// Number of bytes read, or 0 if the read failed.
    pub(crate) bytes: u32,
}

/// The reads of a run, with start and end of the fault.
#[derive(Debug, Clone, Default)]
pub(super) struct Timeline {
    reads: Vec<TimedRead>,
    fault: Duration,
    heal: Duration,
    end: Duration,
}

/// Bytes and p99 of the latency of a time window.
#[derive(Debug, Clone, Copy, PartialEq)]
struct WindowStats {
    bytes: u64,
    p99: Duration,
}

impl Timeline {
    /// Creates the timeline of a run from 0 to `end`, with a fault from `fault` to `heal`.
    pub(super) fn new(
        mut reads: Vec<TimedRead>,
        fault: Duration,
        heal: Duration,
        end: Duration,
    ) -> Self {
        reads.sort_unstable_by_key(|read| read.end);
        Self {
            reads,
            fault,
            heal: heal.max(fault),
            end: end.max(heal),
        }
    }

    /// Returns the latencies of the reads that ended before the fault.
    pub(super) fn before(&self) -> Histogram {
        latencies(self.reads.iter().filter(|read| read.end < self.fault))
    }

    /// Returns the latencies of the reads that were in progress at any moment of the fault.
    pub(super) fn during(&self) -> Histogram {
        let meets = |read: &&TimedRead| read.end >= self.fault && read.end - read.took < self.heal;
        latencies(self.reads.iter().filter(meets))
    }

    /// Returns the duration of the longest read that ended after the start of the fault.
    pub(super) fn stall(&self) -> Duration {
        let after = self.reads.iter().filter(|read| read.end >= self.fault);
        after.map(|read| read.took).max().unwrap_or_default()
    }

    /// Returns the throughput during the fault, divided by that before it.
    pub(super) fn throughput_kept(&self) -> f64 {
        let rate = |from: Duration, to: Duration| {
            self.window(from, to).bytes as f64 / (to - from).as_secs_f64()
        };
        rate(self.fault, self.heal) / rate(Duration::ZERO, self.fault)
    }

    /// Returns the time from `since` to the start of the first window that is as good as before the fault: its
    /// throughput and its p99 are at most 1.2 times worse than the worst ones then. Returns `None` if there is no such
    /// window.
    fn recovery(&self, since: Duration) -> Option<Duration> {
        // Windows of equal length are compared: the p99 of few reads is their maximum, which varies from second to
        // second even without a fault.
        let before: Vec<WindowStats> = windows(Duration::ZERO, self.fault)
            .map(|(from, to)| self.window(from, to))
            .collect();
        let least = before.iter().map(|state| state.bytes).min()? as f64 / GOOD;
        let most = before.iter().map(|state| state.p99).max()?.mul_f64(GOOD);
        let good = |state: WindowStats| state.bytes as f64 >= least && state.p99 <= most;
        windows(since, self.end)
            .find(|(from, to)| good(self.window(*from, *to)))
            .map(|(from, _)| from - since)
    }

    /// Returns the time from the start of the fault to the recovery of the readers, which may be before the end of the
    /// fault. Returns `None` if they did not recover.
    pub(super) fn recovered_after(&self) -> Option<Duration> {
        self.recovery(self.fault)
    }

    /// Returns the time from the end of the fault to the recovery of the readers, or `None` if they did not recover.
    pub(super) fn recovered_after_heal(&self) -> Option<Duration> {
        self.recovery(self.heal)
    }

    /// Returns the time from the start of the fault to the end of the run.
    pub(super) fn watched(&self) -> Duration {
        self.end - self.fault.min(self.end)
    }

    /// Returns the bytes over time, for a plot.
    pub(super) fn series(&self) -> Series {
        let slots = self.end.as_nanos().div_ceil(SLOT.as_nanos()).max(1);
        let mut bytes = vec![0; usize::try_from(slots).unwrap_or(1)];
        for read in &self.reads {
            let slot = usize::try_from(read.end.as_nanos() / SLOT.as_nanos()).unwrap_or(usize::MAX);
            if let Some(slot) = bytes.get_mut(slot) {
                *slot += u64::from(read.bytes);
            }
        }
        Series {
            slot_seconds: SLOT.as_secs_f64(),
            bytes,
        }
    }

    /// Returns the bytes of the reads that ended between `from` and `to`, and the p99 of all reads that were in
    /// progress then.
    fn window(&self, from: Duration, to: Duration) -> WindowStats {
        // The reads are sorted by their end, so a binary search finds the window. A run has many
        // thousands of reads, and a window every 100 ms.
        let first = self.reads.partition_point(|read| read.end < from);
        let rest = &self.reads[first..];
        let ended = rest.partition_point(|read| read.end < to);
        let bytes = rest[..ended].iter().map(|read| u64::from(read.bytes));
        // Includes reads that hang throughout the window.
        let under_way = rest.iter().filter(|read| read.end - read.took < to);
        WindowStats {
            bytes: bytes.sum(),
            p99: p99(under_way.map(|read| read.took).collect()),
        }
    }
}

/// Returns start and end of all windows of 1 s between `from` and `to`, which start every 100 ms.
fn windows(from: Duration, to: Duration) -> impl Iterator<Item = (Duration, Duration)> {
    let starts = (0..).map(move |n| from + STEP * n);
    starts
        .map(|start| (start, start + WINDOW))
        .take_while(move |(_, end)| *end <= to)
}

/// Returns the histogram of the durations of `reads`.
fn latencies<'a>(reads: impl Iterator<Item = &'a TimedRead>) -> Histogram {
    let mut histogram = Histogram::default();
    for read in reads {
        histogram.record(read.took);
    }
    histogram
}

/// Returns the 99th percentile of some durations, or zero if there are none.
fn p99(mut took: Vec<Duration>) -> Duration {
    took.sort_unstable();
    let rank = (took.len() * 99).div_ceil(100).saturating_sub(1);
    took.get(rank).copied().unwrap_or_default()
}

#[cfg(test)]
mod tests;
