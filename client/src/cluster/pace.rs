//! Measures how fast a source delivers, and derives how much to request at a time. Pure: time is an argument.
//!
//! This follows BBR (Cardwell et al., "BBR: Congestion-Based Congestion Control", ACM Queue 14(5), 2016): the amount in
//! flight is the highest recent delivery rate, times the latency of a request to an idle source. Requesting a multiple
//! of that lets the rate grow as long as more requests bring more, and no longer.

use std::time::{Duration, Instant};

use millpond_ufs::ahead_gate::HORIZON;

use crate::cluster::bypass::ResponseTimes;
use crate::cluster::hedge_budget::HedgeBudget;

/// The measured speed of one source, for all readers together.
#[derive(Debug, Default)]
pub(crate) struct Pace {
    /// The latest times to the first byte, in microseconds. Older ones are overwritten in turn.
    recent: Vec<u32>,
    answers: usize,
    /// The median of these times.
    first_byte: Option<Duration>,
    /// Their 95th percentile, but at least twice the median.
    late: Duration,
    /// Their 90th percentile, but at least twice the median. A request without a byte after this time is sent again.
    overdue: Duration,
    /// The highest recent rate of a single request, in bytes per second.
    stream: MaxRate,
    /// The highest recent rate of all requests together, in bytes per second.
    rate: MaxRate,
    round: Option<RateSample>,
    /// The shortest recent time that a request and its answer were on the way, and when that was seen.
    round_trip: Option<(Duration, Instant)>,
    /// The response times for whole requests.
    pub(crate) response_times: ResponseTimes,
    /// For a store, the bytes that may be read from it in place of slow nodes.
    pub(crate) hedges: HedgeBudget,
}

/// Bytes that arrived since a given time.
#[derive(Debug, Clone, Copy)]
struct RateSample {
    since: Instant,
    bytes: u64,
}

/// The highest of the latest values.
#[derive(Debug, Default)]
struct MaxRate {
    values: [f64; Self::LATEST],
    count: usize,
}

/// Bytes in flight before anything was measured.
const UNKNOWN: u64 = 64 << 20;

/// Bytes per second that a source is assumed to deliver until its rate is known: 10 Gbit/s.
// A distant source needs half a second to show its rate, and many files are read by then.
const ASSUMED_RATE: f64 = 1.25e9;

/// The same for readers that are known to want everything: 100 Gbit/s.
const FULL_RATE: f64 = 12.5e9;

/// Fewest bytes in flight.
// A source that answers at once needs no more.
const LEAST: u64 = 8 << 20;

/// Multiple of the bandwidth-delay product that is requested.
// With less, the source runs out of requests while the reader waits for one late answer.
const GAIN: f64 = 3.0;

/// Shortest period over which the rate is measured.
const ROUND: Duration = Duration::from_millis(20);

/// Time after which a round trip is measured anew.
const ROUND_TRIP_LIFE: Duration = Duration::from_secs(10);

/// Rate samples that are needed to trust the bandwidth-delay product.
const ENOUGH: usize = 4;

/// Times to the first byte that are remembered.
const RECENT: usize = 64;

/// Fewest bytes of a request whose rate is measured.
// A shorter answer arrives almost whole with its first byte, so its rate would seem far too high.
const MEASURABLE: u64 = 256 << 10;

/// Most bytes of one request.
// A reader gets the beginning of a file no faster than one connection delivers it.
pub(crate) const LONGEST_REQUEST: u64 = 4 * MIB;

const MIB: u64 = 1 << 20;

impl Pace {
    /// Records the time to the first byte of a request.
    pub(crate) fn record_first_byte(&mut self, first_byte: Duration) {
        let micros = u32::try_from(first_byte.as_micros()).unwrap_or(u32::MAX);
        match self.recent.get_mut(self.answers % RECENT) {
            Some(oldest) => *oldest = micros,
            None => self.recent.push(micros),
        }
        self.answers = self.answers.wrapping_add(1);
        let mut sorted = self.recent.clone();
        sorted.sort_unstable();
        let p50 = sorted[sorted.len() / 2];
        let quantile =
            |percent: usize| sorted[(sorted.len() * percent / 100).min(sorted.len() - 1)];
        self.first_byte = Some(Duration::from_micros(u64::from(p50)));
        // If all requests take about the same time, a small delay is no reason to hedge.
        let unlike = |micros: u32| Duration::from_micros(u64::from(micros.max(2 * p50)));
        self.late = unlike(quantile(95));
        self.overdue = unlike(quantile(90));
    }

    /// Records the time to the first byte of a node's answer, which has waited for `filling` from the store. The time
    /// that it waited behind other answers does not count: with it, a wide window would justify itself.
    pub(crate) fn record_answer(&mut self, first_byte: Duration, filling: Duration, now: Instant) {
        let on_the_way = first_byte.saturating_sub(filling);
        let known = (self.round_trip)
            .filter(|(least, at)| *least < on_the_way && now < *at + ROUND_TRIP_LIFE);
        let (round_trip, _) = *self.round_trip.insert(known.unwrap_or((on_the_way, now)));
        self.record_first_byte(filling + round_trip);
    }

    /// Records that `bytes` of one request arrived within `took` after its first byte.
    pub(crate) fn record_transfer(&mut self, bytes: u64, took: Duration) {
        if bytes >= MEASURABLE && !took.is_zero() {
            self.stream.add(bytes as f64 / took.as_secs_f64());
        }
    }

    /// Records that `bytes` arrived at `now`, of any request.
    pub(crate) fn record_arrival(&mut self, bytes: u64, now: Instant) {
        let long = self.idle_latency().max(ROUND);
        let round = self.round.get_or_insert(RateSample {
            since: now,
            bytes: 0,
        });
        let took = now.saturating_duration_since(round.since);
        // After a pause, a new sample begins: the source is not to blame for the gap.
        if took > 4 * long {
            *round = RateSample { since: now, bytes };
        } else if took >= long {
            self.rate
                .add((round.bytes + bytes) as f64 / took.as_secs_f64());
            *round = RateSample {
                since: now,
                bytes: 0,
            };
        } else {
            round.bytes += bytes;
        }
    }

    /// Returns how many bytes to have in flight or fetched ahead, at most `most`.
    pub(crate) fn window(&self, most: u64) -> u64 {
        let (rate, least) = match self.rate.count < ENOUGH {
            true => (ASSUMED_RATE, UNKNOWN),
            false => (self.rate.best(), LEAST),
        };
        let product = rate * self.lead_time().mul_f64(GAIN).min(HORIZON).as_secs_f64();
        (product as u64).max(least).min(most)
    }

    /// Returns the window for a fast link, whatever rate was measured, at most `most`.
    pub(crate) fn full_width(&self, most: u64) -> u64 {
        let product = FULL_RATE * self.lead_time().as_secs_f64() * GAIN;
        (product as u64).max(UNKNOWN).min(most)
    }

    /// Returns how many bytes one request should ask for if `window` bytes are to be in flight.
    pub(crate) fn request_len(&self, window: u64) -> u64 {
        // As much as arrives during one and a half latencies. With shorter requests, a connection mostly waits, and more
        // of them are late.
        let worth = match (self.first_byte, self.stream.count) {
            (Some(first_byte), 1..) => self.stream.best() * first_byte.as_secs_f64() * 1.5,
            _ => LONGEST_REQUEST as f64,
        };
        let most = (window / 16).clamp(MIB, LONGEST_REQUEST);
        // A power of two, so that requests still end at the same places when their length changes.
        (1 << worth.log2().round().clamp(0.0, 63.0) as u32).clamp(MIB, 1 << most.ilog2())
    }

    /// Returns the time after which a request without a byte is sent a second time; `None` while too few times are
    /// known.
    pub(crate) fn hedge_after(&self) -> Option<Duration> {
        (self.answers >= RECENT / 8).then_some(self.overdue)
    }

    /// Returns how far, in time, a stream has to be ahead of its reader.
    fn lead_time(&self) -> Duration {
        // The reader takes the answers in order, and so waits for the slowest of a window. That is why the late answers
        // count, and not only the median.
        self.first_byte.unwrap_or_default() + self.late
    }

    /// Returns the latency of a request to an idle source, its transfer included.
    fn idle_latency(&self) -> Duration {
        // The transfer counts as no longer than the first byte takes: it is longer if many requests share the link, and
        // then more requests would not help.
        self.first_byte.unwrap_or_default() * 2
    }
}

impl MaxRate {
    /// Values that are remembered.
    const LATEST: usize = 32;

    /// Records a value, in place of the oldest.
    const fn add(&mut self, value: f64) {
        self.values[self.count % Self::LATEST] = value;
        self.count = self.count.wrapping_add(1);
    }

    /// Returns the highest value, or 1 if it is less.
    fn best(&self) -> f64 {
        self.values.iter().copied().fold(1.0, f64::max)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// Reads a simulated source for a while, with the windows that the measure suggests. Each request has its first
    /// byte after `latency`, and then `stream` bytes per second; all requests together get `total` bytes per second.
    /// Returns the last window, and the rate that it reached.
    fn simulate(latency: Duration, stream: f64, total: f64, most: u64) -> (u64, f64) {
        let mut pace = Pace::default();
        let mut now = Instant::now();
        let mut last = (0, 0.0);
        for _ in 0..200 {
            let window = pace.window(most);
            let request_len = pace.request_len(window);
            let requests = (window / request_len).max(1);
            let alone = request_len as f64 / stream;
            let together = requests as f64 * request_len as f64 / total;
            let transfer = alone.max(together);
            for _ in 0..requests {
                pace.record_first_byte(latency);
                pace.record_transfer(request_len, Duration::from_secs_f64(transfer));
            }
            let took = latency.as_secs_f64() + transfer;
            // Requests end at even intervals, since each begins when another one ends.
            for _ in 0..requests {
                now += Duration::from_secs_f64(took / requests as f64);
                pace.record_arrival(request_len, now);
            }
            last = (window, window as f64 / took);
        }
        last
    }

    #[test]
    fn answers_that_queue_behind_each_other_do_not_widen_the_window() {
        let (mut pace, mut now) = (Pace::default(), Instant::now());
        for place in (0..2000).map(|answer| answer % 64 + 1) {
            now += Duration::from_millis(1);
            pace.record_answer(
                Duration::from_millis(place),
                Duration::from_micros(100),
                now,
            );
            pace.record_arrival(MIB, now);
        }
        assert!(pace.window(256 * MIB) <= 16 * MIB);
        (0..64).for_each(|_| {
            pace.record_answer(Duration::from_millis(31), Duration::from_millis(30), now)
        });
        assert_eq!(
            pace.window(256 * MIB),
            256 * MIB,
            "the node waits for the store"
        );
    }

    #[test]
    fn the_window_of_a_fast_and_near_source_is_small() {
        let (window, rate) = simulate(Duration::from_micros(300), 2e9, 2e9, 256 << 20);
        assert!(window <= 16 << 20, "{window}");
        assert!(rate > 1.8e9, "{rate}");
    }

    #[test]
    fn the_window_of_a_far_source_grows_to_what_it_can_deliver() {
        let (window, rate) = simulate(Duration::from_millis(100), 40e6, 625e6, 1 << 30);
        assert!(rate > 0.7 * 625e6, "{rate} with {window}");
        assert!(window < 600 << 20, "{window}");
    }

    #[test]
    fn the_first_late_answer_widens_the_window() {
        let window_after = |millis| {
            let mut pace = Pace::default();
            pace.record_first_byte(Duration::from_millis(millis));
            pace.window(256 << 20)
        };
        assert_eq!((window_after(1), window_after(30)), (UNKNOWN, 256 << 20));
    }

    #[test]
    fn requests_are_longer_for_a_source_with_more_latency() {
        let mut pace = Pace::default();
        assert_eq!(pace.request_len(64 << 20), 4 << 20);
        for _ in 0..20 {
            pace.record_first_byte(Duration::from_millis(15));
            pace.record_transfer(8 << 20, Duration::from_millis(80));
        }
        assert_eq!(pace.request_len(64 << 20), 2 << 20);
        for _ in 0..100 {
            pace.record_first_byte(Duration::from_millis(200));
        }
        assert_eq!(pace.request_len(64 << 20), 4 << 20);
        assert_eq!(pace.request_len(1 << 30), LONGEST_REQUEST);
    }

    #[test]
    fn only_the_slowest_tenth_of_requests_is_hedged() {
        let mut pace = Pace::default();
        assert_eq!(pace.hedge_after(), None);
        for ms in 0..100 {
            let slow = if ms % 5 == 0 { 200 } else { 30 };
            pace.record_first_byte(Duration::from_millis(slow));
        }
        assert_eq!(pace.hedge_after(), Some(Duration::from_millis(200)));
        for _ in 0..100 {
            pace.record_first_byte(Duration::from_millis(30));
        }
        assert_eq!(pace.hedge_after(), Some(Duration::from_millis(60)));
    }

    proptest! {
        /// Whatever is measured, windows and requests keep to their limits.
        #[test]
        fn windows_are_within_bounds(
            events in proptest::collection::vec((0u64..10_000_000, 0u64..5_000_000, 0u64..100_000), 0..100),
            most in 1u64 << 20..1 << 30,
        ) {
            let mut pace = Pace::default();
            let mut now = Instant::now();
            for (bytes, micros, pause) in events {
                pace.record_first_byte(Duration::from_micros(micros));
                pace.record_transfer(bytes, Duration::from_micros(micros / 2));
                now += Duration::from_micros(pause);
                pace.record_arrival(bytes, now);
                let window = pace.window(most);
                prop_assert!(window <= most);
                prop_assert!(window >= most.min(8 << 20));
                let request_len = pace.request_len(window);
                prop_assert!((1..=4).contains(&(request_len >> 20)) && request_len.is_multiple_of(1 << 20));
            }
        }
    }
}
