//! Latency histograms. Bucket widths grow with the time, each a quarter of an octave at most.

use std::array;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use serde::{Deserialize, Serialize};

/// Number of buckets: four for each power of two, from 1 µs to about 16 s.
const BUCKETS: usize = 4 * 25;

/// Latencies of one kind of request. Recording one takes a single atomic addition.
#[derive(Debug)]
pub(crate) struct LatencyHistogram {
    buckets: [AtomicU64; BUCKETS],
}

impl LatencyHistogram {
    pub(crate) fn new() -> Self {
        Self {
            buckets: array::from_fn(|_| AtomicU64::new(0)),
        }
    }

    /// Records a request that took `took`.
    pub(crate) fn note(&self, took: Duration) {
        let micros = u64::try_from(took.as_micros()).unwrap_or(u64::MAX);
        self.buckets[bucket_of(micros)].fetch_add(1, Ordering::Relaxed);
    }

    /// Returns the counts so far.
    pub(crate) fn counts(&self) -> LatencyCounts {
        let load = |(at, bucket): (usize, &AtomicU64)| {
            let count = bucket.load(Ordering::Relaxed);
            (count > 0).then(|| (upper_bound(at), count))
        };
        LatencyCounts(self.buckets.iter().enumerate().filter_map(load).collect())
    }
}

/// Numbers of requests by latency: pairs of an upper bound in microseconds and the number of
/// requests between it and the previous bound. Bounds ascend; empty buckets are left out.
#[derive(Debug, Default, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LatencyCounts(pub Vec<(u64, u64)>);

impl LatencyCounts {
    /// Returns the number of requests.
    pub fn total(&self) -> u64 {
        self.0.iter().map(|(_, count)| count).sum()
    }

    /// Returns the latency in microseconds that the fraction `share` (0 to 1) of all requests
    /// stayed below. It is too large by a quarter at most. `None` if there were no requests.
    pub fn quantile(&self, share: f64) -> Option<u64> {
        let total = self.total();
        let wanted = ((total as f64 * share).ceil() as u64).clamp(1, total.max(1));
        let mut seen = 0;
        self.0.iter().find_map(|(bound, count)| {
            seen += count;
            (seen >= wanted).then_some(*bound)
        })
    }

    /// Returns the requests that were recorded after `before` was taken.
    pub fn since(&self, before: &Self) -> Self {
        let of = |bound: u64| {
            before
                .0
                .iter()
                .find(|(b, _)| *b == bound)
                .map_or(0, |b| b.1)
        };
        let more = |(bound, count): &(u64, u64)| {
            let more = count.saturating_sub(of(*bound));
            (more > 0).then_some((*bound, more))
        };
        Self(self.0.iter().filter_map(more).collect())
    }
}

/// Returns the index of the bucket for `micros`.
fn bucket_of(micros: u64) -> usize {
    // Below 4 µs each bucket is one microsecond wide.
    if micros < 4 {
        return micros as usize;
    }
    let octave = micros.ilog2() as usize;
    let quarter = (micros >> (octave - 2)) as usize & 3;
    (4 * (octave - 1) + quarter).min(BUCKETS - 1)
}

/// Returns the smallest latency in microseconds that falls into a later bucket.
fn upper_bound(bucket: usize) -> u64 {
    if bucket < 4 {
        return bucket as u64 + 1;
    }
    let (octave, quarter) = (bucket / 4 + 1, bucket as u64 % 4);
    (4 + quarter + 1) << (octave - 2)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        /// Each time is below the bound of its bucket, and not below that of the one before.
        #[test]
        fn each_latency_is_within_the_bounds_of_its_bucket(micros in 0u64..1 << 24) {
            let bucket = bucket_of(micros);
            prop_assert!(micros < upper_bound(bucket));
            prop_assert!(bucket == 0 || micros >= upper_bound(bucket - 1));
            prop_assert!(upper_bound(bucket) <= micros + micros / 4 + 1);
        }

        #[test]
        fn a_quantile_exceeds_the_exact_latency_by_a_quarter_at_most(times in proptest::collection::vec(0u64..1 << 24, 1..200)) {
            let latencies = LatencyHistogram::new();
            let mut sorted = times.clone();
            sorted.sort_unstable();
            for micros in &times {
                latencies.note(Duration::from_micros(*micros));
            }
            let counts = latencies.counts();
            prop_assert_eq!(counts.total(), times.len() as u64);
            for share in [0.5, 0.99, 1.0] {
                let rank = ((times.len() as f64 * share).ceil() as usize).max(1);
                let exact = sorted[rank - 1];
                let told = counts.quantile(share).unwrap();
                prop_assert!(told > exact && told <= exact + exact / 4 + 1, "{} for {}", told, exact);
            }
        }
    }

    #[test]
    fn the_longest_latencies_share_the_last_bucket() {
        let latencies = LatencyHistogram::new();
        latencies.note(Duration::from_secs(3600));
        latencies.note(Duration::MAX);
        assert_eq!(latencies.counts().0.len(), 1);
    }

    #[test]
    fn since_returns_only_later_requests() {
        let latencies = LatencyHistogram::new();
        latencies.note(Duration::from_micros(10));
        let before = latencies.counts();
        latencies.note(Duration::from_micros(10));
        latencies.note(Duration::from_millis(10));
        let since = latencies.counts().since(&before);
        assert_eq!(since.total(), 2);
        assert_eq!(
            since.0,
            latencies
                .counts()
                .0
                .iter()
                .map(|(bound, _)| (*bound, 1))
                .collect::<Vec<_>>()
        );
    }
}
