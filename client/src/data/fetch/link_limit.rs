//! Finds the bytes in flight that fill the link to the nodes. Pure: time is an argument.
//!
//! The limit grows with each round of pieces for as long as they take no longer for it, and so the
//! rate grows. It shrinks when they queue, as in TCP Vegas. More pieces in flight take more flows,
//! so this also finds the number of flows where the network limits each.

use std::collections::HashMap;
use std::time::Duration;

use millpond_net::block_client::QUEUED_ROUND_TRIPS;
use millpond_proto::NodeId;
use tokio::time::Instant;

use crate::pieces::TRANSFER;

/// Fewest pieces in flight.
const MIN_PIECES: f64 = 3.0;

/// Share of its time alone by which other flows may delay a piece.
const QUEUED_SHARE: f64 = 0.25;

/// Most growth for each piece where several share a flow. One flow may fill such a link, and it
/// needs some rounds to show that.
const SHARED_FLOW_STEP: f64 = 0.25;

/// The same as a share of the limit. On a link that few pieces fill, one more overflows its queue.
const SHARED_FLOW_GROWTH: f64 = 1.0 / 128.0;

/// Least time after which a piece seems to wait for something else, such as a frozen node.
const MIN_OVERDUE: Duration = Duration::from_millis(250);

/// Bytes per second that any link is offered. Over a long distance, connections start too slowly to
/// show their rate.
const MIN_RATE: f64 = 300e6;

/// Most bytes that are in flight for that reason.
const MAX_UNPROVEN: f64 = 32e6;

/// Time after which the shortest time of a node is measured anew.
const SHORTEST_TIME_LIFE: Duration = Duration::from_secs(60);

/// The arrival of a whole piece.
#[derive(Debug, Clone, Copy)]
pub(super) struct PieceSample {
    pub(super) node: NodeId,
    /// The time since its request, without that for which the node has waited for the store.
    pub(super) took: Duration,
    /// The part of it before its first byte.
    pub(super) first: Duration,
    /// The part of that in which the node was busy with its disk.
    pub(super) busy: Duration,
    /// The shortest round trip to the node.
    pub(super) round_trip: Duration,
}

/// The measurements of one client's link.
#[derive(Debug)]
pub(super) struct LinkLimit {
    /// The shortest time in which a piece has come from each node, and when that was.
    shortest: HashMap<NodeId, (Duration, Instant)>,
    /// The most pieces in flight.
    pieces: f64,
    overdue: Duration,
}

impl LinkLimit {
    /// Returns a limit that begins at `pieces`.
    pub(super) fn new(pieces: u64) -> Self {
        Self {
            shortest: HashMap::new(),
            pieces: MIN_PIECES.max(pieces as f64),
            overdue: MIN_OVERDUE,
        }
    }

    /// Returns the most bytes in flight.
    pub(super) fn bytes(&self) -> u64 {
        (self.pieces * TRANSFER as f64) as u64
    }

    /// Returns the time after which a piece no longer counts as in flight.
    pub(super) const fn overdue(&self) -> Duration {
        self.overdue
    }

    /// Records a piece that has arrived. The limit grows only while it `holds_back` others: else
    /// the readers set the pace, and not the link.
    pub(super) fn record(&mut self, sample: PieceSample, holds_back: bool, now: Instant) {
        let on_link = (sample.took.saturating_sub(sample.busy), now);
        let shortest = self.shortest.entry(sample.node).or_insert(on_link);
        if on_link.0 < shortest.0 || now > shortest.1 + SHORTEST_TIME_LIFE {
            *shortest = on_link;
        }
        self.overdue = MIN_OVERDUE.max(4 * shortest.0);
        let round_trip = sample.round_trip.as_secs_f64();
        let alone = (shortest.0 + sample.busy).as_secs_f64();
        // A wait behind others on its own flow shows a busy flow and not a full link, so it must
        // not keep a further flow from getting work.
        let flow_queue = QUEUED_ROUND_TRIPS * sample.round_trip;
        let waited = sample.first.saturating_sub(sample.busy + sample.round_trip);
        let queued = (on_link.0 - shortest.0).saturating_sub(waited.min(flow_queue));
        let most = match holds_back {
            true if shortest.0 > flow_queue => 1.0,
            true => SHARED_FLOW_STEP.min(SHARED_FLOW_GROWTH * self.pieces),
            false => 0.0,
        };
        // A round of late pieces halves the limit at most.
        let allowed = (QUEUED_SHARE * alone).max(f64::EPSILON);
        let step = (1.0 - queued.as_secs_f64() / allowed).clamp(-0.5, most);
        let unproven = (MIN_RATE * round_trip).min(MAX_UNPROVEN) / TRANSFER as f64;
        self.pieces = (self.pieces + step).max(MIN_PIECES).max(unproven);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the pieces in flight after some `rounds`. All times are microseconds for one piece:
    /// on the whole link, on one flow, and at the node's disk.
    fn pieces_after(rounds: u32, round_trip: u64, [link, flow, busy]: [u64; 3]) -> u64 {
        let mut limit = LinkLimit::new(1);
        // The first piece has the link to itself.
        limit.pieces = 1.0;
        for _ in 0..rounds {
            for _ in 0..limit.bytes() / TRANSFER {
                let shared = link * (limit.bytes() / TRANSFER);
                let sample = PieceSample {
                    node: NodeId(1),
                    took: Duration::from_micros(shared.max(round_trip + busy + flow)),
                    first: Duration::from_micros(round_trip + busy),
                    busy: Duration::from_micros(busy),
                    round_trip: Duration::from_micros(round_trip),
                };
                limit.record(sample, true, Instant::now());
            }
        }
        limit.bytes() / TRANSFER
    }

    #[test]
    fn distance_and_slow_disks_raise_the_limit_but_queueing_does_not() {
        assert!(pieces_after(100, 300, [5000, 5000, 0]) <= 3);
        assert!((11..=22).contains(&pieces_after(100, 50_000, [5000, 5000, 0])));
        assert!((11..=22).contains(&pieces_after(100, 1000, [5000, 5000, 50_000])));
    }

    #[test]
    fn a_large_host_gives_way_when_its_pieces_queue() {
        let mut limit = LinkLimit::new(96);
        for millis in std::iter::once(2).chain([80; 200]) {
            let sample = PieceSample {
                node: NodeId(1),
                took: Duration::from_millis(millis),
                first: Duration::from_millis(millis - 1),
                busy: Duration::ZERO,
                round_trip: Duration::from_micros(100),
            };
            limit.record(sample, true, Instant::now());
        }
        assert_eq!(limit.bytes() / TRANSFER, 3);
    }

    #[test]
    fn limited_flows_fill_a_link_within_a_few_rounds() {
        // Flows of 5 Gbit/s on a card of 400.
        for rounds in [7, 100] {
            let pieces = pieces_after(rounds, 100, [21, 1680, 0]);
            assert!((85..=170).contains(&pieces), "{pieces}");
        }
    }
}
