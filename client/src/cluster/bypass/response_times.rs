//! The recent response times of one source, by request size. Pure.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use crate::pieces::TRANSFER;

/// Answers per request size that are remembered.
const LATEST: usize = 16;

/// Time after which an answer does not count any more.
const RECENT: Duration = Duration::from_secs(60);

/// Number of request sizes that are distinguished.
const SIZES: usize = (TRANSFER / SMALLEST).ilog2() as usize + 1;

/// Bytes of the smallest request size.
const SMALLEST: u64 = 4 << 10;

/// A class of request sizes: each covers requests of up to twice the bytes of the class before.
// So a source that takes less than half as long for a class is faster for every request in it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) struct RequestSize(usize);

impl RequestSize {
    /// Returns the class of a request for `bytes`. Requests of more than a piece count as one piece.
    pub(crate) const fn of(bytes: u64) -> Self {
        let least = if bytes > SMALLEST { bytes } else { SMALLEST };
        let doubled = least.div_ceil(SMALLEST).next_power_of_two().ilog2() as usize;
        Self(if doubled < SIZES { doubled } else { SIZES - 1 })
    }

    /// Returns the most bytes of a request in this class.
    pub(crate) const fn max_bytes(self) -> u64 {
        SMALLEST << self.0
    }
}

/// The latest response times of one source.
#[derive(Debug, Default)]
pub(crate) struct ResponseTimes {
    sizes: [VecDeque<TimedAnswer>; SIZES],
}

/// A response time, and when it was measured.
#[derive(Debug, Clone, Copy)]
struct TimedAnswer {
    at: Instant,
    took: Duration,
}

impl ResponseTimes {
    /// Records that a request took `took`, or longer if it was abandoned.
    pub(crate) fn add(&mut self, size: RequestSize, took: Duration, now: Instant) {
        let answers = &mut self.sizes[size.0];
        if answers.len() == LATEST {
            answers.pop_front();
        }
        answers.push_back(TimedAnswer { at: now, took });
    }

    /// Records a request that another source overtook. Its own response time is unknown, and counts as infinite.
    pub(crate) fn record_overtaken(&mut self, size: RequestSize, now: Instant) {
        self.add(size, Duration::MAX, now);
    }

    /// Forgets all response times.
    pub(crate) fn forget(&mut self) {
        self.sizes.iter_mut().for_each(VecDeque::clear);
    }

    /// Forgets the response times for requests of one size.
    pub(crate) fn forget_size(&mut self, size: RequestSize) {
        self.sizes[size.0].clear();
    }

    /// Returns the median of the recent response times; `None` if there are fewer than `least`.
    pub(crate) fn median(&self, size: RequestSize, least: usize, now: Instant) -> Option<Duration> {
        let is_recent = |a: &&TimedAnswer| now.saturating_duration_since(a.at) < RECENT;
        let recent = self.sizes[size.0].iter().filter(is_recent);
        let mut took: Vec<Duration> = recent.map(|a| a.took).collect();
        took.sort_unstable();
        took.get(took.len() / 2)
            .filter(|_| took.len() >= least)
            .copied()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: Duration = Duration::from_millis(1);

    #[test]
    fn a_size_is_a_power_of_two_of_pages() {
        let most = |bytes| RequestSize::of(bytes).max_bytes();
        assert_eq!(most(0), 4096);
        assert_eq!(most(4096), 4096);
        assert_eq!(most(4097), 8192);
        assert_eq!(most(TRANSFER - 1), TRANSFER);
        assert_eq!(most(TRANSFER), TRANSFER);
        assert_eq!(most(u64::MAX), TRANSFER);
    }

    #[test]
    fn the_median_ignores_single_slow_answers_and_old_ones() {
        let (mut response_times, now) = (ResponseTimes::default(), Instant::now());
        let size = RequestSize::of(10_000);
        for ms in [1, 900, 1, 1, 800, 1, 1] {
            response_times.add(size, ms * MS, now);
        }
        assert_eq!(response_times.median(size, 7, now), Some(MS));
        assert_eq!(response_times.median(size, 8, now), None);
        assert_eq!(response_times.median(RequestSize::of(100), 1, now), None);
        assert_eq!(response_times.median(size, 1, now + RECENT), None);
        response_times.forget_size(size);
        assert_eq!(response_times.median(size, 0, now), None);
    }
}
