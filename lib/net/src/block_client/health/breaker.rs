//! A circuit breaker that pauses requests to a failed peer. Pure: time is an argument.

use std::time::{Duration, Instant};

use millpond_proto::backoff::{Backoff, jittered};

/// The circuit breaker of one peer. While it is closed, requests pass. While it is open, they fail at once. While it is
/// half open, one attempt is in flight and decides.
#[derive(Debug, Clone)]
pub(in crate::block_client) struct PeerBreaker {
    state: CircuitState,
    backoff: Backoff,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum CircuitState {
    Closed,
    Open { until: Instant },
    HalfOpen,
}

/// The rejection of a request because the peer is paused.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::block_client) struct PeerPaused {
    /// Number of failures in a row.
    pub(in crate::block_client) failures: u32,
    /// Time until the next attempt is admitted.
    pub(in crate::block_client) retry_in: Duration,
}

impl PeerBreaker {
    /// Returns a closed breaker that opens for the pauses of `backoff`.
    pub(in crate::block_client) const fn new(backoff: Backoff) -> Self {
        Self {
            state: CircuitState::Closed,
            backoff,
        }
    }

    /// Admits an attempt, or rejects it while the peer is paused. After the pause only one attempt is admitted; the
    /// caller must report its end with [`succeed`](Self::succeed) or [`fail`](Self::fail).
    pub(in crate::block_client) fn admit(&mut self, now: Instant) -> Result<(), PeerPaused> {
        if let Some(rejected) = self.pause(now) {
            return Err(rejected);
        }
        if self.state != CircuitState::Closed {
            self.state = CircuitState::HalfOpen;
        }
        Ok(())
    }

    /// Returns the rejection that an attempt would get at `now`, without admitting one; `None` if it would be admitted.
    pub(in crate::block_client) fn pause(&self, now: Instant) -> Option<PeerPaused> {
        match self.state {
            CircuitState::Closed => None,
            CircuitState::Open { until } if now >= until => None,
            CircuitState::Open { until } => Some(self.paused(until - now)),
            CircuitState::HalfOpen => Some(self.paused(Duration::ZERO)),
        }
    }

    /// Ends a pause, so that the next attempt is admitted.
    pub(in crate::block_client) const fn end_pause(&mut self, now: Instant) {
        if let CircuitState::Open { until } = &mut self.state {
            *until = now;
        }
    }

    /// Returns the number of failures since the last success.
    pub(in crate::block_client) const fn failures(&self) -> u32 {
        self.backoff.failures()
    }

    /// Records that the peer answered, and closes the breaker.
    pub(in crate::block_client) const fn succeed(&mut self) {
        self.state = CircuitState::Closed;
        self.backoff.succeed();
    }

    /// Records a failure and opens the breaker. `chance` is a random number within `0.0..1.0`, see [`jittered`].
    pub(in crate::block_client) fn fail(&mut self, now: Instant, chance: f64) {
        self.state = CircuitState::Open {
            until: now + jittered(self.backoff.fail(), chance),
        };
    }

    /// Returns the rejection of a request that may be repeated after `retry_in`.
    const fn paused(&self, retry_in: Duration) -> PeerPaused {
        PeerPaused {
            failures: self.failures(),
            retry_in,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: Duration = Duration::from_millis(1);
    const BACKOFF: Backoff = Backoff::new(Duration::from_millis(100), Duration::from_millis(1000));

    #[test]
    fn after_a_failure_only_one_attempt_is_admitted() {
        let t0 = Instant::now();
        let mut breaker = PeerBreaker::new(BACKOFF);
        assert!(breaker.admit(t0).is_ok());
        breaker.fail(t0, 1.0);
        assert_eq!(
            breaker.admit(t0 + 40 * MS),
            Err(PeerPaused {
                failures: 1,
                retry_in: 60 * MS
            })
        );
        assert!(breaker.pause(t0 + 100 * MS).is_none());
        assert!(breaker.admit(t0 + 100 * MS).is_ok());
        assert!(
            breaker.admit(t0 + 100 * MS).is_err(),
            "one attempt is in flight"
        );
        breaker.succeed();
        assert!(breaker.admit(t0 + 101 * MS).is_ok());
        assert!(breaker.admit(t0 + 101 * MS).is_ok());
    }

    #[test]
    fn the_pause_doubles_up_to_its_limit() {
        let t0 = Instant::now();
        let mut breaker = PeerBreaker::new(BACKOFF);
        let mut waits = Vec::new();
        for _ in 0..30 {
            breaker.fail(t0, 1.0);
            waits.push(breaker.pause(t0).unwrap().retry_in);
        }
        assert_eq!(waits[..4], [100 * MS, 200 * MS, 400 * MS, 800 * MS]);
        assert!(waits[4..].iter().all(|w| *w == 1000 * MS));
        breaker.fail(t0, 0.0);
        assert_eq!(breaker.pause(t0).unwrap().retry_in, 500 * MS);
    }
}
