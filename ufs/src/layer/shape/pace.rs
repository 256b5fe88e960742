//! A limit on bandwidth. The module is pure: time is an argument.

use std::time::Duration;

use tokio::time::Instant;

/// A line of limited bandwidth, on which data queues up.
#[derive(Debug)]
pub(super) struct Pacer {
    bytes_per_second: u64,
    free_at: Option<Instant>,
}

/// Longest idle time that a line may catch up on.
// A short delay comes from a timer or a busy machine, or is hidden by a socket's buffer. After a
// longer one the lost time is lost.
const SLACK: Duration = Duration::from_millis(10);

impl Pacer {
    /// Creates an idle line of `bytes_per_second`, above 0.
    pub(super) const fn new(bytes_per_second: u64) -> Self {
        Self {
            bytes_per_second,
            free_at: None,
        }
    }

    /// Queues `bytes` at `now`, and returns the time at which the last of them has arrived.
    pub(super) fn send(&mut self, now: Instant, bytes: u64) -> Instant {
        // A line that was idle for less than the slack goes on from where its last transfer ended.
        let earliest = match self.free_at {
            Some(free_at) => now.checked_sub(SLACK).map_or(free_at, |at| at.max(free_at)),
            None => now,
        };
        let end = earliest + Duration::from_secs_f64(bytes as f64 / self.bytes_per_second as f64);
        self.free_at = Some(end);
        end
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn seconds(duration: Duration) -> f64 {
        duration.as_secs_f64()
    }

    #[test]
    fn two_streams_share_a_line_equally() {
        let start = Instant::now();
        let mut line = Pacer::new(1_000_000);
        let mut streams = [(start, 0u64); 2];
        // Each stream sends its next piece as soon as the last one has arrived.
        for _ in 0..200 {
            let next = usize::from(streams[1].0 < streams[0].0);
            let (at, sent) = &mut streams[next];
            *at = line.send(*at, 10_000);
            *sent += 10_000;
        }
        let end = streams[0].0.max(streams[1].0);
        assert!((seconds(end - start) - 2.0).abs() < 1e-3);
        assert_eq!(streams[0].1, streams[1].1);
    }

    #[test]
    fn a_line_does_not_catch_up_on_a_longer_idle_time() {
        let start = Instant::now();
        let mut line = Pacer::new(1_000_000);
        line.send(start, 1000);
        let later = start + Duration::from_secs(5);
        let end = line.send(later, 100_000);
        assert_eq!(end, later - SLACK + Duration::from_millis(100));
    }

    proptest! {
        /// Transfers stay within bandwidth times time and the slack. A sender that is never later
        /// than the slack gets the whole bandwidth.
        #[test]
        fn a_line_carries_at_most_its_bandwidth(
            rate in 1_000u64..1_000_000_000,
            pieces in prop::collection::vec((1u64..200_000, 0u64..20_000), 1..200),
        ) {
            let start = Instant::now();
            let mut line = Pacer::new(rate);
            let (mut now, mut sent, mut on_time) = (start, 0, true);
            for (bytes, late_us) in pieces {
                let end = line.send(now, bytes);
                sent += bytes;
                let needed = sent as f64 / rate as f64;
                let took = seconds(end - start);
                prop_assert!(took + seconds(SLACK) >= needed - 1e-5);
                if on_time {
                    prop_assert!((took - needed).abs() < 1e-5, "{took} {needed}");
                }
                now = end.max(now) + Duration::from_micros(late_us);
                on_time &= now - end <= SLACK;
            }
        }
    }
}
