//! Distinguishes a slow peer from a dead one. A live peer acknowledges packets even if its answer takes long.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use quinn::Connection;
use tokio::time::{Instant, timeout_at};

use super::health::NodeHealth;
use crate::quic::KEEP_ALIVE;

/// Delay of a timer beyond which this process is taken to lack CPU time.
pub(super) const STARVATION: Duration = Duration::from_millis(100);

/// Number of times that one wait is extended because this process lacked CPU time.
pub(super) const MAX_EXCUSES: u32 = 3;

/// Watches one connection while an answer is awaited.
#[derive(Debug)]
pub(super) enum PeerLiveness {
    /// A QUIC connection, watched by the packets that it receives.
    Quic(QuicLiveness),
    /// A TCP connection. The kernel ends it when the peer acknowledges nothing.
    Kernel,
}

#[derive(Debug)]
pub(super) struct QuicLiveness {
    connection: Connection,
    health: Arc<NodeHealth>,
    /// Datagrams that the connection had received at the last check.
    received_before: u64,
    silence: Duration,
    /// Longest silence that is accepted at present.
    patience: Duration,
}

/// The reason for which a wait failed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum WaitFailure {
    /// The deadline passed.
    Deadline,
    /// The peer sent nothing at all for this long.
    Silent(Duration),
}

impl PeerLiveness {
    /// Starts to watch a QUIC connection on which the peer has to acknowledge only keep-alives.
    pub(super) fn new(connection: Connection, health: &Arc<NodeHealth>, silence: Duration) -> Self {
        let received_before = connection.stats().udp_rx.datagrams;
        Self::Quic(QuicLiveness {
            connection,
            health: Arc::clone(health),
            received_before,
            silence,
            patience: KEEP_ALIVE + silence,
        })
    }

    /// Returns the QUIC connection; `None` for TCP.
    pub(super) const fn connection(&self) -> Option<&Connection> {
        match self {
            Self::Quic(watched) => Some(&watched.connection),
            Self::Kernel => None,
        }
    }

    /// Prepares for data that the peer must acknowledge: from here on it may be silent for a shorter time.
    pub(super) fn expect_acknowledgement(&mut self) {
        if let Self::Quic(watched) = self {
            watched.received_before = watched.connection.stats().udp_rx.datagrams;
            watched.patience = watched.silence;
        }
    }

    /// Waits for `future` until `deadline`, or until the peer has been silent for too long.
    pub(super) async fn watch<T>(
        &mut self,
        future: impl Future<Output = T>,
        deadline: Instant,
    ) -> Result<T, WaitFailure> {
        match self {
            Self::Quic(watched) => watched.watch(future, deadline).await,
            Self::Kernel => {
                let done = timeout_at(deadline, future).await;
                done.map_err(|_| WaitFailure::Deadline)
            }
        }
    }
}

impl QuicLiveness {
    /// Waits for `future` until `deadline`, or until the connection has received nothing for too long.
    async fn watch<T>(
        &mut self,
        future: impl Future<Output = T>,
        deadline: Instant,
    ) -> Result<T, WaitFailure> {
        let mut future = pin!(future);
        let (mut excuses, mut heard) = (MAX_EXCUSES, Instant::now());
        let mut now = heard;
        loop {
            let until = deadline.min(now + self.patience);
            if let Ok(done) = timeout_at(until - self.silence / 4, &mut future).await {
                return Ok(done);
            }
            let rest = timeout_at(until, &mut future);
            let done = match self.connection.stats().udp_rx.datagrams == self.received_before {
                true => self.health.probe_port_during(rest).await,
                false => rest.await,
            };
            if let Ok(done) = done {
                return Ok(done);
            }
            now = Instant::now();
            let received = self.connection.stats().udp_rx.datagrams;
            if now >= deadline {
                return Err(WaitFailure::Deadline);
            }
            if received == self.received_before {
                // Packets may have arrived that this process had no time to look at. Without this check, clients on
                // busy machines took live nodes for dead and read from the store what those were already fetching.
                if until.elapsed() > STARVATION && excuses > 0 {
                    excuses -= 1;
                    continue;
                }
                if now < heard + self.health.stall_allowance() {
                    continue;
                }
                return Err(WaitFailure::Silent(self.patience));
            }
            (self.received_before, heard) = (received, now);
            // Once the request is acknowledged, only keep-alives show that the peer lives.
            self.patience = KEEP_ALIVE + self.silence;
        }
    }
}
