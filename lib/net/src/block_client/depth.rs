//! Decides how many reads queue on one connection before another is used.
//!
//! A connection needs enough of them to stay busy during a round trip. Beyond that, a further one
//! helps where a CPU, a congestion window or a limit for each flow holds the first one back.

use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use millpond_proto::NodeId;

use super::BlockClient;
use super::response::FetchedData;

/// The bytes of a long read.
pub(super) const PIECE: u32 = 1 << 20;

/// Microseconds in which a connection carries a piece at best, since one CPU does its work.
const MIN_PIECE_MICROS: u32 = 1000;

/// Number of round trips for which a connection may have work, beside the read under way.
const QUEUED_ROUND_TRIPS: u32 = 8;

/// Most reads on one connection. Linux keeps at most 4 MiB of it in flight.
const MAX_DEPTH: u32 = 6;

/// The shortest round trip to a peer so far, in microseconds; 0 before the first.
#[derive(Debug, Default)]
pub(super) struct RoundTrip(AtomicU32);

/// The recent time in microseconds that a connection takes for a piece; 0 before the first.
#[derive(Debug, Default)]
pub(super) struct PieceTime(AtomicU32);

impl BlockClient {
    /// Returns the shortest round trip to `node` so far; zero if it has not answered yet.
    pub fn round_trip(&self, node: NodeId) -> Duration {
        let micros = self
            .shared
            .known_peer(node)
            .map_or(0, |peer| peer.round_trip.0.load(Ordering::Relaxed));
        Duration::from_micros(micros.into())
    }
}

impl RoundTrip {
    /// Records an answer that began after `took`, of which the peer was busy for `busy_micros`.
    pub(super) fn record(&self, took: Duration, busy_micros: u32) {
        let sample = micros(took).saturating_sub(busy_micros).max(1);
        let shorten = |known| (known == 0 || sample < known).then_some(sample);
        let _ = self
            .0
            .fetch_update(Ordering::Relaxed, Ordering::Relaxed, shorten);
    }

    /// Reports whether the peer is so far that a connection would mostly wait for single reads.
    pub(super) fn is_long(&self) -> bool {
        self.0.load(Ordering::Relaxed) >= MIN_PIECE_MICROS
    }

    /// Returns the number of reads that a connection with this `piece_time` may have.
    pub(super) fn depth(&self, piece_time: &PieceTime) -> u32 {
        if !self.is_long() {
            return 1;
        }
        let queued_time = self
            .0
            .load(Ordering::Relaxed)
            .saturating_mul(QUEUED_ROUND_TRIPS);
        (1 + queued_time / piece_time.micros().max(MIN_PIECE_MICROS)).clamp(2, MAX_DEPTH)
    }
}

impl PieceTime {
    /// Records an answer that `took` so long since its request. A short one tells only how long the
    /// peer's disk takes.
    pub(super) fn record(&self, fetched: &FetchedData, took: Duration) {
        let len = fetched.head.data_len;
        let transfer = match len >= PIECE / 2 {
            true => micros(took.saturating_sub(fetched.first) * PIECE / len),
            false => self.micros() / 8 * 7,
        };
        let sample = transfer.max(fetched.head.effort.busy_us);
        let average = match self.micros() {
            0 => sample,
            known if sample < known => known / 2 + sample / 2,
            // A piece also takes longer while other connections share the link.
            known => known + (sample - known) / 4,
        };
        self.0.store(average, Ordering::Relaxed);
    }

    pub(super) fn micros(&self) -> u32 {
        self.0.load(Ordering::Relaxed)
    }
}

fn micros(time: Duration) -> u32 {
    u32::try_from(time.as_micros()).unwrap_or(u32::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reads_queue_only_for_a_far_peer_and_fewer_on_a_slow_connection() {
        let depth = |round_trip_micros, piece_micros| {
            let round_trip = RoundTrip::default();
            for took in [90_000, round_trip_micros, 70_000] {
                round_trip.record(Duration::from_micros(took + 5000), 5000);
            }
            round_trip.depth(&PieceTime(AtomicU32::new(piece_micros)))
        };
        assert_eq!(depth(200, 1000), 1);
        assert_eq!(depth(6000, 2000), MAX_DEPTH);
        assert_eq!(depth(6000, 100_000), 2);
    }
}
