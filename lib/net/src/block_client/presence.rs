//! Tells a peer that gets no CPU time from one that is dead or cut off.
//!
//! Both send nothing. But the kernel of a stalled peer still accepts TCP connections to its port. So a caller that has
//! heard nothing for a while *knocks*: it connects, and closes the connection at once.

use std::convert::Infallible;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use millpond_proto::NodeId;
use parking_lot::Mutex;
use tokio::time::{Instant, sleep_until, timeout, timeout_at};

use super::peer::PeerState;
use super::{BlockClient, PeerAddr};
use crate::address::ServerAddress;
use crate::cpu_shortage::{self, stretch};

/// Longest time for which a stalled peer is waited for. After it, the coordinators call a node silent, too.
/// A process that is [short of CPU time](crate::cpu_shortage) waits longer.
pub const LONGEST_STALL: Duration = Duration::from_secs(3);

/// Shortest time between two knocks at one peer.
const KNOCK_INTERVAL: Duration = Duration::from_millis(200);

/// Time for which an accepted knock counts. One in between may be lost.
const KNOCK_LIFE: Duration = Duration::from_millis(600);

/// The state of a peer that owes an answer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Presence {
    /// Its process has sent something.
    Responsive,
    /// Its process exists, but has sent nothing: it gets no CPU time, or is stopped.
    Stalled,
    /// It is dead, or cut off.
    Absent,
}

/// A count of all that a peer has sent up to some moment.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct SignsOfLife(u64);

/// The latest signs of one peer.
#[derive(Debug)]
pub(super) struct PeerPresence {
    pub(super) address: ServerAddress,
    created: Instant,
    /// Number of heads and chunks of responses.
    received: AtomicU64,
    /// Milliseconds after `created` until which the peer counts as delivering.
    delivers_until: AtomicU64,
    knocks: Mutex<Knocks>,
}

/// The times of the latest knocks at one peer.
#[derive(Debug, Default)]
struct Knocks {
    sent: Option<Instant>,
    accepted: Option<Instant>,
}

impl PeerPresence {
    pub(super) fn new(addr: &str) -> Arc<Self> {
        Arc::new(Self {
            address: ServerAddress::new(addr),
            created: Instant::now(),
            received: AtomicU64::new(0),
            delivers_until: AtomicU64::new(0),
            knocks: Mutex::default(),
        })
    }

    /// Records that the head of a response has arrived.
    pub(super) fn record_head(&self) {
        self.received.fetch_add(1, Ordering::Relaxed);
    }

    /// Returns the number of heads and chunks of responses that have arrived.
    pub(super) fn answered(&self) -> u64 {
        self.received.load(Ordering::Relaxed)
    }

    /// Records that bytes of a block have arrived.
    pub(super) fn record_data(&self) {
        self.record_head();
        let until = self.created.elapsed() + LONGEST_STALL;
        (self.delivers_until).store(until.as_millis() as u64, Ordering::Relaxed);
    }

    /// Reports whether the peer's port has accepted a knock lately.
    pub(super) fn is_listening(&self) -> bool {
        let accepted = self.knocks.lock().accepted;
        accepted.is_some_and(|at| at.elapsed() < stretch(KNOCK_LIFE))
    }

    /// Knocks again and again, except when another caller has just done so.
    async fn keep_knocking(&self) -> Infallible {
        loop {
            cpu_shortage::observe();
            let now = Instant::now();
            let is_due = {
                let sent = &mut self.knocks.lock().sent;
                let is_due = sent.is_none_or(|at| now >= at + KNOCK_INTERVAL);
                *sent = if is_due { Some(now) } else { *sent };
                is_due
            };
            if is_due && timeout(KNOCK_LIFE, self.address.is_port_open()).await == Ok(true) {
                self.knocks.lock().accepted = Some(Instant::now());
            }
            sleep_until(now + KNOCK_INTERVAL).await;
        }
    }

    /// Waits for `future`, and knocks meanwhile.
    pub(super) async fn knock_during<T>(&self, future: impl Future<Output = T>) -> T {
        tokio::select! {
            biased;
            done = future => done,
            // Boxed, because few requests get here.
            never = Box::pin(self.keep_knocking()) => match never {},
        }
    }

    /// Runs an attempt to connect, and fails it after `limit`. A stalled peer gets [`LONGEST_STALL`] more.
    pub(super) async fn connect_within<T>(
        &self,
        limit: Duration,
        attempt: impl Future<Output = Result<T, Arc<str>>>,
    ) -> Result<T, Arc<str>> {
        let (mut attempt, until) = (std::pin::pin!(attempt), Instant::now() + limit);
        if let Ok(done) = timeout(limit / 3 * 2, &mut attempt).await {
            return done;
        }
        let mut done = timeout_at(until, self.knock_during(&mut attempt)).await;
        let mut cause = "a firewall drops the packets, or the host is down";
        if done.is_err() && self.is_listening() {
            cause = "its TCP port is open, so UDP is blocked or the process hangs";
            done = timeout(stretch(LONGEST_STALL), attempt).await;
        }
        done.unwrap_or_else(|_| {
            Err(format!("no answer within {}ms: {cause}", limit.as_millis()).into())
        })
    }
}

impl PeerState {
    fn signs_of_life(&self) -> SignsOfLife {
        SignsOfLife(self.presence.answered() + self.received_datagrams())
    }
}

impl BlockClient {
    /// Returns the count with which [`presence`](Self::presence) later tells whether `node` has sent anything.
    pub fn signs_of_life(&self, node: NodeId) -> SignsOfLife {
        let state = self.shared.known_peer(node);
        state.map_or_else(SignsOfLife::default, |state| state.signs_of_life())
    }

    /// Waits for `future`, and meanwhile finds out whether the port of `peer` accepts connections.
    pub async fn knock_during<T>(&self, peer: &PeerAddr, future: impl Future<Output = T>) -> T {
        self.shared.peer(peer).presence.knock_during(future).await
    }

    /// Returns the state of `node` since it had sent `before`. It is stalled only if somebody has
    /// [knocked](Self::knock_during) meanwhile.
    pub fn presence(&self, node: NodeId, before: SignsOfLife) -> Presence {
        match self.shared.known_peer(node) {
            Some(state) if state.signs_of_life() != before => Presence::Responsive,
            Some(state) if state.presence.is_listening() => Presence::Stalled,
            _ => Presence::Absent,
        }
    }

    /// Reports whether `node` has sent bytes of any block within the last [`LONGEST_STALL`].
    pub fn is_delivering(&self, node: NodeId) -> bool {
        self.shared.known_peer(node).is_some_and(|state| {
            let until = state.presence.delivers_until.load(Ordering::Relaxed);
            state.presence.created.elapsed() < Duration::from_millis(until)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn only_a_peer_whose_port_accepts_gets_more_time_to_connect() {
        let limit = Duration::from_millis(900);
        let late = || async {
            tokio::time::sleep(2 * limit).await;
            Ok(())
        };
        // Like a process without CPU time, it never calls `accept`.
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let stalled = PeerPresence::new(&listener.local_addr().unwrap().to_string());
        let unused = tokio::net::TcpSocket::new_v4().unwrap();
        unused.bind("127.0.0.1:0".parse().unwrap()).unwrap();
        let dead = PeerPresence::new(&unused.local_addr().unwrap().to_string());
        let (stalled, dead) = tokio::join!(
            stalled.connect_within(limit, late()),
            dead.connect_within(limit, late())
        );
        assert_eq!(stalled, Ok(()));
        let cause = "no answer within 900ms: a firewall drops the packets, or the host is down";
        assert_eq!(dead, Err(cause.into()));
    }
}
