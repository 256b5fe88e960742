//! Adapts the number of concurrent requests to what the store serves best. The module is pure: time
//! and chance are arguments.
//!
//! - **The limit grows while throughput grows.** If requests wait for a slot, the controller raises
//!   the limit and compares the throughput before and after. The limit rises again if throughput
//!   grew by a fair part of the rise. After two measurements without a gain it returns to the old
//!   value and stays there for a while. It doubles at first; later it grows by a quarter.
//! - **The limit falls when the store refuses requests** (429, 503, timeouts), once for all
//!   requests that were sent before it was lowered. Then it stays, for longer after each refusal in
//!   a row.
//! - **A process with much memory has a head start.** No measurement supports that limit, so it
//!   falls faster, down to the usual first one.
//! - **The limit stays without demand.** A measurement during which no request waited says nothing
//!   about it.

// Additive increase and multiplicative decrease is Chiu and Jain's (Computer Networks and ISDN
// Systems 17, 1989). The controller looks for a gain in throughput and not for low latency, since
// most of a store's latency does not depend on the load. The pause after a refusal is random, so
// that clients which met the same store do not return together.

use std::time::Duration;

use millpond_proto::sizing::Limits;
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use tokio::time::Instant;

/// The concurrency limit of one mount, with the measurements that change it.
#[derive(Debug)]
pub(super) struct LimitController {
    most: u32,
    limit: u32,
    /// True until a rise has had a gain.
    is_unproven: bool,
    state: LimitPhase,
    window: ThroughputWindow,
    /// Average duration of recent requests.
    request: Duration,
    /// Time at which a refusal last lowered the limit.
    last_cut: Option<Instant>,
    /// Refusals that lowered the limit since the last rise with a gain.
    cuts_in_a_row: u32,
    chance: SmallRng,
}

/// The controller's current activity.
#[derive(Debug, Clone, Copy)]
enum LimitPhase {
    /// Measures the throughput of the current limit, to raise it by `factor` afterwards.
    Measuring { factor: f64 },
    /// Measures whether the raised limit has more throughput than the limit `from` with its `rate`.
    Trying {
        from: u32,
        rate: f64,
        factor: f64,
        misses: u32,
    },
    /// Keeps the limit until this time.
    Resting { until: Instant },
}

/// A period over which throughput is measured.
#[derive(Debug, Clone, Copy)]
struct ThroughputWindow {
    began: Instant,
    work: u64,
    /// A request waited for a slot.
    was_full: bool,
    /// The limit was just raised, so results of requests from before the rise still arrive.
    settling: bool,
}

/// Limit at the start, unless the largest allowed one is smaller.
pub(super) const FIRST: u32 = Limits::SMALL.first_requests;

/// Lowest limit after refusals: one read and one question.
const LEAST: u32 = 2;

/// Factor of a rise at the start.
const DOUBLE: f64 = 2.0;
/// Factor of a rise after the first measurement without a gain or the first refusal.
const QUARTER: f64 = 1.25;

/// Part of the limit's rise by which throughput must grow for the rise to count as a gain.
// Throughput decides, not latency: the first byte of an object store takes 30 ms to 100 ms however
// little it has to do, so latency tells of load much too late.
const PAYS: f64 = 0.2;

/// Measurements without a gain after which a rise is taken back.
// One may be an outlier.
const MISSES: u32 = 2;

/// Factor by which a refusal lowers the limit.
const CUT: f64 = 0.7;

/// Average time without changes after a rise that had no gain.
const REST: Duration = Duration::from_secs(3);

/// Average time without changes after the first refusal. It doubles with each further one, up to
/// [`LONGEST_PAUSE`].
const PAUSE: Duration = Duration::from_secs(1);
/// Longest average time without changes after a refusal.
const LONGEST_PAUSE: Duration = Duration::from_secs(32);

/// Shortest measurement of throughput.
const SHORTEST_WINDOW: Duration = Duration::from_millis(50);
/// Longest measurement of throughput.
const LONGEST_WINDOW: Duration = Duration::from_secs(2);

impl LimitController {
    /// Creates a controller whose limit is at most `most`, and at least 1.
    pub(super) fn new(most: u32, seed: u64, now: Instant) -> Self {
        let most = most.max(1);
        Self {
            most,
            limit: FIRST.min(most),
            is_unproven: true,
            state: LimitPhase::Measuring { factor: DOUBLE },
            window: ThroughputWindow::begin(now, 0),
            request: SHORTEST_WINDOW,
            last_cut: None,
            cuts_in_a_row: 0,
            chance: SmallRng::seed_from_u64(seed),
        }
    }

    /// Sets the limit before the first request.
    pub(super) fn start_at(&mut self, limit: u32) {
        self.limit = limit.clamp(1, self.most);
    }

    /// Returns the number of requests that may be in flight.
    pub(super) const fn limit(&self) -> u32 {
        self.limit
    }

    /// Notes that a request has to wait for a slot.
    pub(super) const fn note_waiter(&mut self) {
        self.window.was_full = true;
    }

    /// Adds the duration of a successful request to the average.
    pub(super) fn served(&mut self, took: Duration) {
        self.request = (self.request * 7 + took.min(LONGEST_WINDOW)) / 8;
    }

    /// Ends the current measurement if it has lasted long enough, and changes the limit by its
    /// result. `work` is the total work of the store so far, in any unit.
    pub(super) fn tick(&mut self, now: Instant, work: u64) {
        let past = now.saturating_duration_since(self.window.began);
        let span = (self.request * 2).clamp(SHORTEST_WINDOW, LONGEST_WINDOW);
        if past < span {
            return;
        }
        let ended = std::mem::replace(&mut self.window, ThroughputWindow::begin(now, work));
        // Results of requests from before the rise are in this measurement.
        if ended.settling {
            return;
        }
        let rate = work.saturating_sub(ended.work) as f64 / past.as_secs_f64();
        match self.state {
            LimitPhase::Resting { until } if now < until => {}
            // Fewer requests came than the limit allows, so the effect of the rise cannot be
            // measured.
            LimitPhase::Trying { from, factor, .. } if !ended.was_full => {
                self.limit = from;
                self.state = LimitPhase::Measuring { factor };
            }
            _ if !ended.was_full => {}
            LimitPhase::Resting { .. } => self.raise(now, rate, QUARTER),
            LimitPhase::Measuring { factor } => self.raise(now, rate, factor),
            LimitPhase::Trying {
                from,
                rate: before,
                factor,
                misses,
            } => {
                let rise = f64::from(self.limit) / f64::from(from) - 1.0;
                if rate >= before * (1.0 + PAYS * rise) && rate > 0.0 {
                    self.cuts_in_a_row = 0;
                    self.is_unproven = false;
                    self.raise(now, rate, factor);
                // A single measurement without a gain may be an outlier.
                } else if misses + 1 < MISSES {
                    self.state = LimitPhase::Trying {
                        from,
                        rate: before,
                        factor,
                        misses: misses + 1,
                    };
                } else {
                    self.limit = from;
                    self.rest(now, REST);
                }
            }
        }
    }

    /// Lowers the limit because the store refused a request that was sent at `sent`, or did not
    /// answer it in time. Returns `false` if the limit was lowered after that time already.
    pub(super) fn refused(&mut self, now: Instant, sent: Instant, work: u64) -> bool {
        // Requests that were sent before the last reduction tell of the same moment.
        if self.last_cut.is_some_and(|cut| sent <= cut) {
            return false;
        }
        self.last_cut = Some(now);
        let mut cut = (f64::from(self.limit) * CUT) as u32;
        if self.is_unproven {
            cut = cut.min((self.limit / 4).max(FIRST));
        }
        // A mount that may send only one request at a time must not get a higher limit by a
        // refusal.
        self.limit = cut.max(LEAST).min(self.limit);
        let pause = PAUSE * (1 << self.cuts_in_a_row.min(10));
        self.cuts_in_a_row += 1;
        self.rest(now, pause.min(LONGEST_PAUSE));
        self.window = ThroughputWindow::begin(now, work);
        true
    }

    /// Raises the limit by `factor` and begins to measure the effect.
    fn raise(&mut self, now: Instant, rate: f64, factor: f64) {
        let from = self.limit;
        let raised = (f64::from(from) * factor).ceil() as u32;
        self.limit = raised.max(from + 1).min(self.most);
        if self.limit == from {
            self.rest(now, REST);
            return;
        }
        self.window.settling = true;
        self.state = LimitPhase::Trying {
            from,
            rate,
            factor,
            misses: 0,
        };
    }

    /// Keeps the limit for a random time around `about`.
    fn rest(&mut self, now: Instant, about: Duration) {
        let until = now + about.mul_f64(self.chance.random_range(0.5..1.5));
        self.state = LimitPhase::Resting { until };
    }
}

impl ThroughputWindow {
    /// Begins a measurement at `now`.
    const fn begin(now: Instant, work: u64) -> Self {
        Self {
            began: now,
            work,
            was_full: false,
            settling: false,
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const STEP: Duration = Duration::from_millis(10);

    /// A simulated store that serves `capacity` requests at a time and delays the others.
    struct Sim {
        controller: LimitController,
        now: Instant,
        work: f64,
        capacity: u32,
    }

    impl Sim {
        fn new(most: u32, capacity: u32) -> Self {
            let now = Instant::now();
            Self {
                controller: LimitController::new(most, 7, now),
                now,
                work: 0.0,
                capacity,
            }
        }

        /// Lets time pass. With `full`, requests wait for a slot meanwhile.
        fn run(&mut self, time: Duration, full: bool) {
            let end = self.now + time;
            while self.now < end {
                self.now += STEP;
                self.work += f64::from(self.controller.limit().min(self.capacity)) * 1000.0;
                if full {
                    self.controller.note_waiter();
                }
                self.controller.tick(self.now, self.work as u64);
            }
        }

        fn refuse(&mut self, sent: Instant) -> bool {
            self.controller.refused(self.now, sent, self.work as u64)
        }
    }

    #[test]
    fn the_limit_doubles_while_throughput_grows() {
        let mut sim = Sim::new(1000, 5000);
        assert_eq!(sim.controller.limit(), 32);
        sim.run(Duration::from_secs(2), true);
        assert_eq!(sim.controller.limit(), 1000);
    }

    #[test]
    fn a_head_start_ends_with_two_refusals() {
        let mut sim = Sim::new(1000, 10);
        sim.controller.start_at(384);
        for limit in [96, 32, 22] {
            sim.run(STEP, true);
            assert!(sim.refuse(sim.now));
            assert_eq!(sim.controller.limit(), limit);
        }
    }

    #[test]
    fn the_limit_stays_without_demand() {
        let mut sim = Sim::new(1000, 5000);
        sim.run(Duration::from_secs(20), false);
        assert_eq!(sim.controller.limit(), 32);
    }

    #[test]
    fn a_rise_without_a_gain_is_taken_back() {
        let mut sim = Sim::new(1000, 10);
        let mut most = 0;
        for _ in 0..6000 {
            sim.run(STEP, true);
            most = most.max(sim.controller.limit());
        }
        assert!(most <= 64, "{most}");
        sim.run(Duration::from_secs(1), false);
        assert_eq!(sim.controller.limit(), 32);
    }

    #[test]
    fn requests_from_before_a_reduction_do_not_reduce_the_limit_again() {
        let mut sim = Sim::new(128, 5000);
        sim.run(Duration::from_secs(3), true);
        let sent = sim.now;
        sim.run(STEP, true);
        assert!(sim.refuse(sent));
        assert_eq!(sim.controller.limit(), 89);
        assert!(!sim.refuse(sent));
        assert!(!sim.refuse(sim.now));
        assert_eq!(sim.controller.limit(), 89);
        sim.run(STEP, true);
        assert!(sim.refuse(sim.now));
        assert_eq!(sim.controller.limit(), 62);
    }

    #[test]
    fn the_limit_rises_after_a_pause_that_grows_with_each_refusal() {
        let mut sim = Sim::new(128, 5000);
        sim.run(Duration::from_secs(3), true);
        let mut pauses = Vec::new();
        for _ in 0..4 {
            sim.run(STEP, true);
            assert!(sim.refuse(sim.now));
            let low = sim.controller.limit();
            let began = sim.now;
            while sim.controller.limit() == low {
                sim.run(STEP, true);
            }
            pauses.push(sim.now - began);
        }
        assert!(
            pauses[0] >= PAUSE / 2 && pauses[0] < PAUSE * 2,
            "{pauses:?}"
        );
        assert!(pauses[3] >= PAUSE * 4, "{pauses:?}");
        sim.run(Duration::from_secs(60), true);
        assert_eq!(sim.controller.limit(), 128);
    }

    #[test]
    fn pauses_differ_between_clients_that_were_refused_together() {
        let now = Instant::now();
        let pauses = (0..16).map(|seed| {
            let mut controller = LimitController::new(128, seed, now);
            controller.refused(now, now, 0);
            match controller.state {
                LimitPhase::Resting { until } => until - now,
                other => panic!("not resting: {other:?}"),
            }
        });
        let distinct: std::collections::BTreeSet<_> = pauses.collect();
        assert!(distinct.len() > 8, "{distinct:?}");
    }

    proptest! {
        /// The limit uses the store's whole capacity, and does not exceed it many times.
        #[test]
        fn the_limit_settles_near_the_capacity_of_the_store(capacity in 1u32..600, most in 1u32..1000) {
            let mut sim = Sim::new(most, capacity);
            sim.run(Duration::from_secs(60), true);
            let limit = sim.controller.limit();
            let needed = capacity.min(most);
            prop_assert!(f64::from(limit) >= f64::from(needed) * 0.8, "{limit} for {needed}");
            let bound = (4 * capacity).max(2 * FIRST).min(most);
            prop_assert!(limit <= bound, "{limit} over {bound}");
        }

        /// The limit stays within its bounds after any events, and a refusal never raises it.
        #[test]
        fn the_limit_stays_within_its_bounds(
            most in 1u32..70_000,
            seed in any::<u64>(),
            events in prop::collection::vec((0u8..4, 0u64..100_000), 1..400),
        ) {
            let start = Instant::now();
            let mut controller = LimitController::new(most, seed, start);
            let (mut now, mut work) = (start, 0u64);
            for (what, amount) in events {
                let before = controller.limit();
                match what {
                    0 => {
                        now += Duration::from_micros(amount * 10);
                        controller.tick(now, work);
                    }
                    1 => work += amount,
                    2 => {
                        let sent = now - Duration::from_micros(amount).min(now - start);
                        controller.refused(now, sent, work);
                        prop_assert!(controller.limit() <= before);
                    }
                    _ => {
                        controller.note_waiter();
                        controller.served(Duration::from_micros(amount * 100));
                    }
                }
                prop_assert!((1..=most).contains(&controller.limit()));
                prop_assert!(controller.limit() >= LEAST.min(before));
            }
        }
    }
}
