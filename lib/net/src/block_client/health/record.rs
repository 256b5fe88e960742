//! All that this process has observed of one node. Pure: time is an argument.

use std::sync::Arc;
use std::time::{Duration, Instant};

use millpond_proto::backoff::Backoff;
use millpond_proto::lease::QUARANTINE;
use millpond_proto::timeouts::Timeouts;

use super::breaker::PeerBreaker;
use crate::cpu_shortage::STRETCH;

/// Time for which a node that did not respond is suspected to be frozen, unless it answers.
const SUSPICION: Duration = Duration::from_secs(30);

/// Time after a stall has ended for which the next one is expected to end, too.
const RECOVERY_MEMORY: Duration = Duration::from_secs(60);

/// Shortest stall by which a node shows that it is short of CPU time.
const NOTABLE_STALL: Duration = Duration::from_millis(200);

/// A stall that nobody has seen for this time may have ended.
const UNSEEN: Duration = Duration::from_secs(1);

/// Time for which a node that refuses questions as busy is asked again.
// It refuses them for a while after it has stood still. If it goes on, it is cut off.
const LONGEST_REFUSAL: Duration = QUARANTINE.saturating_mul(2);

/// Response times that are remembered.
const RECENT: usize = 64;

/// The health of one node.
#[derive(Debug)]
pub(in crate::block_client) struct HealthRecord {
    /// Pauses attempts to connect after a failure.
    pub(in crate::block_client) breaker: PeerBreaker,
    /// The reason for which the breaker opened last.
    pub(in crate::block_client) last_failure: Arc<str>,
    /// The time at which a call last left the node because it was silent.
    suspected: Option<Instant>,
    /// The start of the present stall, and the time at which it was last seen.
    stall: Option<(Instant, Instant)>,
    /// The end of the latest stall, if that was short.
    recovered: Option<Instant>,
    /// The time since which the node has refused all questions as busy.
    refusing: Option<Instant>,
    /// The latest response times of reads in microseconds. Older ones are overwritten in turn.
    read_micros: Vec<u32>,
    reads: usize,
    pub(super) timeouts: Timeouts,
}

/// The outlook for a node whose process exists, but sends nothing.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum StallOutlook {
    /// It may be frozen for good.
    Unknown,
    /// It is short of CPU time: it has come back from such a stall lately, or this process is short, too.
    Passing,
    /// It has been stalled for too long.
    Lasting,
}

impl HealthRecord {
    /// Returns the record of a new node. After failures it is paused as `backoff` says.
    pub(super) fn new(backoff: Backoff, timeouts: Timeouts) -> Self {
        Self {
            breaker: PeerBreaker::new(backoff),
            last_failure: Arc::default(),
            suspected: None,
            stall: None,
            recovered: None,
            refusing: None,
            read_micros: Vec::new(),
            reads: 0,
            timeouts,
        }
    }

    /// Records that the node did not respond.
    pub(super) const fn suspect(&mut self, now: Instant) {
        self.suspected = Some(now);
    }

    /// Reports whether the node did not respond lately, and has not answered since.
    pub(super) fn is_suspect(&self, now: Instant) -> bool {
        self.suspected.is_some_and(|at| now < at + SUSPICION)
    }

    /// Records that the node has been stalled from `since` until `now`, and suspects it unless that
    /// is expected to pass. `is_shared` says that this process is short of CPU time.
    pub(super) fn record_stall(
        &mut self,
        since: Instant,
        now: Instant,
        is_shared: bool,
    ) -> StallOutlook {
        let factor = if is_shared { STRETCH } else { 1 };
        let present = self.stall.filter(|(_, seen)| now < *seen + UNSEEN * factor);
        let since = present.map_or(since, |(earlier, _)| earlier.min(since));
        self.stall = Some((since, now));
        let outlook = if now >= since + self.longest_stall(now, is_shared) {
            self.recovered = None;
            StallOutlook::Lasting
        } else if is_shared || self.has_recovered(now) {
            return StallOutlook::Passing;
        } else {
            StallOutlook::Unknown
        };
        self.suspect(now);
        outlook
    }

    /// Returns the time after which a stall has lasted. One that is expected to pass gets longer.
    pub(super) fn longest_stall(&self, now: Instant, is_shared: bool) -> Duration {
        let is_starved = is_shared || self.has_recovered(now);
        self.timeouts.longest_stall() * if is_starved { STRETCH } else { 1 }
    }

    /// Reports whether the node has lately come back from a short stall.
    pub(super) fn has_recovered(&self, now: Instant) -> bool {
        self.recovered.is_some_and(|at| now < at + RECOVERY_MEMORY)
    }

    /// Records that the node responds, and by its own account has just been `stalled` so long.
    pub(super) fn record_response(&mut self, stalled: Duration, now: Instant) {
        self.suspected = None;
        let longest = self.timeouts.longest_stall() * STRETCH;
        if let Some((since, _)) = self.stall.take() {
            self.recovered = (now < since + longest).then_some(now);
        }
        if (NOTABLE_STALL..longest).contains(&stalled) {
            self.recovered = Some(now);
        }
    }

    /// Records that the node has refused a question as busy. Reports whether that is expected to pass.
    pub(super) fn record_refusal(&mut self, now: Instant) -> bool {
        let passes = now < *self.refusing.get_or_insert(now) + LONGEST_REFUSAL;
        if passes {
            self.recovered = Some(now);
        }
        passes
    }

    /// Records that the node has answered a question.
    pub(super) const fn record_answer(&mut self) {
        self.refusing = None;
    }

    /// Records the response time of a read, in place of the oldest.
    pub(super) fn record_read(&mut self, took: Duration) {
        let micros = u32::try_from(took.as_micros()).unwrap_or(u32::MAX);
        match self.read_micros.get_mut(self.reads % RECENT) {
            Some(oldest) => *oldest = micros,
            None => self.read_micros.push(micros),
        }
        self.reads = self.reads.wrapping_add(1);
    }

    /// Returns the 95th percentile of the latest response times; zero if there are none.
    pub(super) fn p95(&self) -> Duration {
        // Each read asks for this under a lock, so only the few slowest are sorted.
        let mut slowest = [0; RECENT / 20 + 1];
        for &micros in &self.read_micros {
            if micros > slowest[0] {
                slowest[0] = micros;
                slowest.sort_unstable();
            }
        }
        Duration::from_micros(slowest[RECENT / 20 - self.read_micros.len() / 20].into())
    }
}

#[cfg(test)]
mod tests {
    use super::StallOutlook::{Lasting, Passing, Unknown};
    use super::*;

    fn new_node() -> HealthRecord {
        HealthRecord::new(
            Backoff::new(Duration::ZERO, Duration::ZERO),
            Timeouts::USUAL,
        )
    }

    #[test]
    fn a_stall_is_expected_to_pass_if_the_last_one_has() {
        let (mut node, start) = (new_node(), Instant::now());
        let at = |millis| start + Duration::from_millis(millis);
        let stall = |node: &mut HealthRecord, time| node.record_stall(at(time), at(time), false);
        assert_eq!(stall(&mut node, 0), Unknown);
        assert!(node.is_suspect(at(100)));
        node.record_response(Duration::ZERO, at(500));
        for time in (1000..13_000).step_by(900) {
            assert_eq!(stall(&mut node, time), Passing);
        }
        assert!(!node.is_suspect(at(12_700)));
        assert_eq!(stall(&mut node, 13_000), Lasting);
        assert!(node.is_suspect(at(13_000)));

        node.record_response(Duration::ZERO, at(14_000));
        assert_eq!(stall(&mut node, 15_000), Unknown, "it came back late");
        node.record_response(Duration::ZERO, at(15_100));
        assert_eq!(stall(&mut node, 80_000), Unknown, "that was long ago");
        assert_eq!(stall(&mut node, 90_000), Unknown, "nobody has watched");
        assert_eq!(node.record_stall(at(90_000), at(93_000), false), Lasting);
    }

    #[test]
    fn a_first_stall_is_expected_to_pass_if_this_process_is_starved_too() {
        let (mut node, start) = (new_node(), Instant::now());
        let mut stall =
            |seconds| node.record_stall(start, start + Duration::from_secs(seconds), true);
        assert_eq!([0, 3, 6, 9].map(&mut stall), [Passing; 4]);
        assert_eq!(stall(12), Lasting);
    }

    #[test]
    fn a_node_that_keeps_refusing_is_waited_for_once() {
        let (mut node, start) = (new_node(), Instant::now());
        let at = |seconds| start + Duration::from_secs(seconds);
        let passes = [0, 2, 3, 60].map(|time| node.record_refusal(at(time)));
        assert_eq!(passes, [true, true, false, false]);
        node.record_answer();
        assert!(node.record_refusal(at(62)));
    }

    #[test]
    fn a_starved_node_that_refuses_questions_is_still_expected_to_deliver() {
        let (mut node, start) = (new_node(), Instant::now());
        let at = |seconds| start + Duration::from_secs(seconds);
        node.record_refusal(at(0));
        node.record_response(Duration::from_secs(2), at(4));
        assert!(!node.record_refusal(at(4)));
        assert_eq!(node.record_stall(at(5), at(6), false), Passing);
    }

    #[test]
    fn the_95th_percentile_is_that_of_the_latest_answers() {
        let mut node = new_node();
        assert_eq!(node.p95(), Duration::ZERO);
        for ms in 1..=100 {
            node.record_read(Duration::from_millis(ms));
        }
        // The last 64 are 37..=100; the 61st of them is 97.
        assert_eq!(node.p95(), Duration::from_millis(97));
    }
}
