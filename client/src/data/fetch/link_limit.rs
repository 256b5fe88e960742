//! Finds the bytes in flight that fill the link to the nodes. Pure: time is an argument.
//!
//! As in TCP Vegas, the limit is what the link carries while a piece would be under way alone, and a
//! little more. So it grows as long as pieces take no longer for it, and queues stay short.

use std::collections::HashMap;
use std::time::Duration;

use millpond_proto::NodeId;
use tokio::time::Instant;

use crate::pieces::TRANSFER;

/// Factor by which the limit exceeds what the link carries, beside one more piece.
const GAIN: f64 = 1.125;

/// Bytes per second that any link is offered. Over a long distance, connections start too slowly to
/// show their rate.
const MIN_RATE: f64 = 300e6;

/// Most bytes that are in flight for that reason.
const MAX_UNPROVEN: f64 = 32e6;

/// Weight of a new sample in the averages.
const WEIGHT: f64 = 0.125;

/// Time after which the shortest time of a node is measured anew.
const SHORTEST_TIME_LIFE: Duration = Duration::from_secs(60);

/// The arrival of a whole piece.
#[derive(Debug, Clone, Copy)]
pub(super) struct PieceSample {
    pub(super) node: NodeId,
    /// The time since its request, without that for which the node has waited for the store.
    pub(super) took: Duration,
    /// The part of it in which the node was busy with its disk.
    pub(super) busy: Duration,
    /// The shortest round trip to the node.
    pub(super) round_trip: Duration,
}

/// The measurements of one client's link.
#[derive(Debug, Default)]
pub(super) struct LinkLimit {
    /// The shortest time in which a piece has come from each node, and when that was.
    shortest: HashMap<NodeId, (Duration, Instant)>,
    /// The average seconds that a piece takes.
    took: f64,
    /// The average product of the bytes in flight and the seconds that they have to cover.
    needed: f64,
}

impl LinkLimit {
    /// Records a piece that has arrived with so many bytes `in_flight`, and returns the new limit.
    pub(super) fn record(&mut self, sample: PieceSample, in_flight: u64, now: Instant) -> u64 {
        let on_link = (sample.took.saturating_sub(sample.busy), now);
        let shortest = self.shortest.entry(sample.node).or_insert(on_link);
        if on_link.0 < shortest.0 || now > shortest.1 + SHORTEST_TIME_LIFE {
            *shortest = on_link;
        }
        let round_trip = sample.round_trip.as_secs_f64();
        let covered = (GAIN * (shortest.0 + sample.busy).as_secs_f64()).max(2.0 * round_trip);
        self.took += WEIGHT * (sample.took.as_secs_f64() - self.took);
        self.needed += WEIGHT * (in_flight as f64 * covered - self.needed);
        let measured = self.needed / self.took + TRANSFER as f64;
        measured.max((MIN_RATE * round_trip).min(MAX_UNPROVEN)) as u64
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the pieces in flight at which the limit settles, if the link carries one in 5 ms.
    fn settled_pieces(round_trip_ms: u64, busy_ms: u64) -> u64 {
        let mut limit = LinkLimit::default();
        (0..1000).fold(1, |pieces, _| {
            let sample = PieceSample {
                node: NodeId(1),
                took: Duration::from_millis((5 * pieces).max(round_trip_ms + busy_ms + 5)),
                busy: Duration::from_millis(busy_ms),
                round_trip: Duration::from_millis(round_trip_ms),
            };
            limit.record(sample, pieces * TRANSFER, Instant::now()) / TRANSFER
        })
    }

    #[test]
    fn distance_and_slow_disks_raise_the_limit_but_queueing_does_not() {
        assert_eq!(settled_pieces(6, 0), 3);
        assert!((11..=22).contains(&settled_pieces(50, 0)));
        assert!((11..=14).contains(&settled_pieces(1, 50)));
    }
}
