//! Decides how many reads queue on one connection before another is used.
//!
//! A connection needs enough of them to stay busy during a round trip. Beyond that, a further one
//! helps where a CPU, a congestion window or a limit for each flow holds the first one back. So the
//! number follows from the round trip, divided by the time that the connection takes for a piece.

use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use millpond_proto::NodeId;

use super::BlockClient;
use super::response::FetchedData;

/// The bytes of a long read.
pub(super) const PIECE: u32 = 1 << 20;

/// Fewest bytes of an answer whose time tells the rate of its connection.
const MIN_TIMED_LEN: u32 = PIECE / 4;

/// Microseconds in which a connection carries a piece at best, since one CPU does its work.
const MIN_PIECE_MICROS: u32 = 1000;

/// Number of round trips for which a connection may have work, beside the read under way.
// A new connection takes seven for its first piece, and must not be left for that.
pub const QUEUED_ROUND_TRIPS: u32 = 12;

/// Microseconds of a round trip that pass within the two hosts. Queued reads do not hide them,
/// because a node serves those of one connection in turn.
const HOST_MICROS: u32 = 250;

/// Most reads on one connection. Linux keeps at most 4 MiB of it in flight.
const MAX_DEPTH: u32 = 6;

/// The shortest times so far on the path to a peer, in microseconds; 0 before the first.
#[derive(Debug, Default)]
pub(super) struct PathTimes {
    round_trip: AtomicU32,
    /// The further time in which one connection carries a piece.
    piece: AtomicU32,
}

/// The recent time in microseconds that a connection takes for a piece; 0 before the first.
#[derive(Debug, Default)]
pub(super) struct PieceTime(AtomicU32);

impl BlockClient {
    /// Returns the shortest round trip to `node` so far; zero if it has not answered yet.
    pub fn round_trip(&self, node: NodeId) -> Duration {
        let micros = self
            .shared
            .known_peer(node)
            .map_or(0, |peer| peer.times.round_trip.load(Ordering::Relaxed));
        Duration::from_micros(micros.into())
    }
}

impl PathTimes {
    /// Records an answer that began after `took`, of which the peer was busy for `busy_micros`.
    pub(super) fn record_head(&self, took: Duration, busy_micros: u32) {
        shorten(&self.round_trip, micros(took).saturating_sub(busy_micros));
    }

    /// Records an answer whose last byte came `took` after its request.
    // The time since its first byte would be too short whenever this host looks late.
    pub(super) fn record_data(&self, fetched: &FetchedData, took: Duration) {
        let waited = u64::from(self.round_trip.load(Ordering::Relaxed))
            + u64::from(fetched.head.effort.busy_us);
        if let Some(sample) = per_piece(fetched, took.saturating_sub(Duration::from_micros(waited)))
        {
            shorten(&self.piece, sample);
        }
    }

    /// Returns the number of reads that a connection with this `piece_time` may have.
    pub(super) fn depth(&self, piece_time: &PieceTime) -> u32 {
        let piece = match self.piece.load(Ordering::Relaxed) {
            0 => return 1,
            shortest => shortest.max(piece_time.micros()).max(MIN_PIECE_MICROS),
        };
        let round_trip = self
            .round_trip
            .load(Ordering::Relaxed)
            .saturating_sub(HOST_MICROS);
        (1 + round_trip.saturating_mul(QUEUED_ROUND_TRIPS) / piece).min(MAX_DEPTH)
    }
}

impl PieceTime {
    /// Records an answer that `took` so long since its request. A short one tells only how long the
    /// peer's disk takes.
    pub(super) fn record(&self, fetched: &FetchedData, took: Duration) {
        let transfer = per_piece(fetched, took.saturating_sub(fetched.first));
        let sample = transfer
            .unwrap_or_else(|| self.micros() / 8 * 7)
            .max(fetched.head.effort.busy_us);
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

/// Returns the microseconds for a piece, if the data of `fetched` `took` so long and are enough to tell.
fn per_piece(fetched: &FetchedData, took: Duration) -> Option<u32> {
    let len = fetched.head.data_len;
    (len >= MIN_TIMED_LEN).then(|| micros(took * PIECE / len))
}

fn shorten(shortest: &AtomicU32, sample: u32) {
    let shorter = |known| (known == 0 || sample < known).then_some(sample.max(1));
    let _ = shortest.try_update(Ordering::Relaxed, Ordering::Relaxed, shorter);
}

fn micros(time: Duration) -> u32 {
    u32::try_from(time.as_micros()).unwrap_or(u32::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn depth(round_trip_micros: u64, path_micros: u32, connection_micros: u32) -> u32 {
        let times = PathTimes {
            piece: path_micros.into(),
            ..PathTimes::default()
        };
        for took in [90_000, round_trip_micros, 70_000] {
            times.record_head(Duration::from_micros(took + 5000), 5000);
        }
        times.depth(&PieceTime(connection_micros.into()))
    }

    #[test]
    fn reads_queue_only_on_a_connection_that_would_otherwise_be_idle() {
        assert_eq!(depth(6000, 2000, 2000), MAX_DEPTH);
        assert_eq!(depth(300, 1000, 1000), 1, "the peer is near");
        assert_eq!(depth(6000, 2000, 100_000), 1, "this connection is slow");
        assert_eq!(depth(6000, 100_000, 0), 1, "each flow is limited");
        assert_eq!(depth(6000, 0, 0), 1, "nothing is known");
    }
}
