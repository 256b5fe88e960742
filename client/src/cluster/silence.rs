//! Remembers when a node did not respond, and whether it came back. Pure: time is an argument.

use std::time::{Duration, Instant};

use millpond_net::block_client::LONGEST_STALL;
use millpond_net::cpu_shortage::STRETCH;
use millpond_proto::lease::QUARANTINE;

/// Time for which a node that did not respond is suspected to be frozen, unless it answers.
// One reader waits 0.55 s to 0.8 s to find out that a node is frozen. During this time the others ask the store almost
// at once.
const SUSPICION: Duration = Duration::from_secs(30);

/// Time after a stall has ended for which the next one is expected to end, too.
const RECOVERY_MEMORY: Duration = Duration::from_secs(60);

/// A stall that nobody has seen for this time may have ended.
const UNSEEN: Duration = Duration::from_secs(1);

/// Time for which a node that refuses questions as busy is asked again.
// It refuses them for a while after it has stood still. If it goes on, it is cut off.
const LONGEST_REFUSAL: Duration = QUARANTINE.saturating_mul(2);

/// The silences of one node.
#[derive(Debug, Default)]
pub(super) struct NodeSilence {
    suspected: Option<Instant>,
    /// The times at which the present stall was seen first and last.
    stall: Option<(Instant, Instant)>,
    /// The end of the latest stall, if that was short.
    recovered: Option<Instant>,
    /// The time since which the node has refused all questions as busy.
    refusing: Option<Instant>,
}

/// The outlook for a node whose process exists, but sends nothing.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum StallOutlook {
    /// It may be frozen for good.
    Unknown,
    /// It is short of CPU time: it has come back from such a stall lately, or this process is short, too.
    Passing,
    /// It has been stalled for too long.
    Lasting,
}

impl NodeSilence {
    /// Records that the node did not respond.
    pub(super) const fn suspect(&mut self, now: Instant) {
        self.suspected = Some(now);
    }

    /// Reports whether the node did not respond lately, and has not answered since.
    pub(super) fn is_suspect(&self, now: Instant) -> bool {
        self.suspected.is_some_and(|at| now < at + SUSPICION)
    }

    /// Records that the node is stalled, and suspects it unless that is expected to pass. `is_shared` says that this
    /// process is short of CPU time.
    pub(super) fn record_stall(&mut self, now: Instant, is_shared: bool) -> StallOutlook {
        let factor = if is_shared { STRETCH } else { 1 };
        let present = self.stall.filter(|(_, seen)| now < *seen + UNSEEN * factor);
        let since = present.map_or(now, |(since, _)| since);
        self.stall = Some((since, now));
        let outlook = match is_shared || self.has_recovered(now) {
            _ if now >= since + LONGEST_STALL * factor => StallOutlook::Lasting,
            true => return StallOutlook::Passing,
            false => StallOutlook::Unknown,
        };
        self.suspect(now);
        outlook
    }

    /// Reports whether the node has lately come back from a short stall.
    pub(super) fn has_recovered(&self, now: Instant) -> bool {
        self.recovered.is_some_and(|at| now < at + RECOVERY_MEMORY)
    }

    /// Records that the node has come back from a short stall which only it has seen.
    pub(super) const fn record_recovery(&mut self, now: Instant) {
        self.recovered = Some(now);
    }

    /// Records that the node has refused a question as busy. Reports whether that is expected to pass.
    pub(super) fn record_refusal(&mut self, now: Instant) -> bool {
        let passes = now < *self.refusing.get_or_insert(now) + LONGEST_REFUSAL;
        self.recovered = passes.then_some(now);
        passes
    }

    /// Records that the node has answered a question.
    pub(super) const fn record_answer(&mut self) {
        self.refusing = None;
    }

    /// Records that the node responds.
    pub(super) fn record_response(&mut self, now: Instant) {
        self.suspected = None;
        if let Some((since, _)) = self.stall.take() {
            self.recovered = (now < since + LONGEST_STALL).then_some(now);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::StallOutlook::{Lasting, Passing, Unknown};
    use super::*;

    #[test]
    fn a_stall_is_expected_to_pass_if_the_last_one_has() {
        let (mut node, start) = (NodeSilence::default(), Instant::now());
        let at = |millis| start + Duration::from_millis(millis);
        assert_eq!(node.record_stall(at(0), false), Unknown);
        assert!(node.is_suspect(at(100)));
        node.record_response(at(500));
        let outlooks = [1000, 1900, 2800, 3700].map(|time| node.record_stall(at(time), false));
        assert_eq!(outlooks, [Passing; 4]);
        assert!(!node.is_suspect(at(3700)));
        assert_eq!(node.record_stall(at(4000), false), Lasting);
        assert!(node.is_suspect(at(4000)));

        node.record_response(at(5000));
        assert_eq!(
            node.record_stall(at(6000), false),
            Unknown,
            "it came back late"
        );
        node.record_response(at(6100));
        assert_eq!(
            node.record_stall(at(70_000), false),
            Unknown,
            "that was long ago"
        );
        assert_eq!(
            node.record_stall(at(80_000), false),
            Unknown,
            "nobody has watched"
        );
    }

    #[test]
    fn a_first_stall_is_expected_to_pass_if_this_process_is_starved_too() {
        let (mut node, start) = (NodeSilence::default(), Instant::now());
        let mut stall = |seconds| node.record_stall(start + Duration::from_secs(seconds), true);
        assert_eq!([0, 3, 6, 9].map(&mut stall), [Passing; 4]);
        assert_eq!(stall(12), Lasting);
    }

    #[test]
    fn a_node_that_keeps_refusing_is_waited_for_once() {
        let (mut node, start) = (NodeSilence::default(), Instant::now());
        let at = |seconds| start + Duration::from_secs(seconds);
        let passes = [0, 2, 3, 60].map(|time| node.record_refusal(at(time)));
        assert_eq!(passes, [true, true, false, false]);
        node.record_answer();
        assert!(node.record_refusal(at(62)));
    }
}
