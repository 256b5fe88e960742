//! The health of each node, as one record from which all waits for that node follow.
//!
//! | module | holds |
//! |---|---|
//! | `record`, `breaker` | what was observed: stalls, response times, failed connections |
//! | `patience` | the one function that says how long a call waits, and where it goes then |
//! | `late_watch` | the timers, pings and probes for that |
//!
//! A peer that gets no CPU time is as silent as one that is dead or cut off. But its kernel still
//! accepts TCP connections. So a caller that has heard nothing for a while *probes the port*: it
//! connects, and closes the connection at once.

pub(super) mod breaker;
mod late_watch;
mod patience;
mod record;

use std::convert::Infallible;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering};
use std::time::Duration;

use millpond_proto::NodeId;
use millpond_proto::backoff::Backoff;
use millpond_proto::timeouts::Timeouts;
use millpond_proto::wire::frame::NodeEffort;
use parking_lot::Mutex;
use tokio::time::{Instant, sleep_until, timeout, timeout_at};

use super::liveness::{MAX_EXCUSES, STARVATION};
use super::peer::PeerState;
use super::{BlockClient, BlockClientConfig, PeerAddr};
use crate::address::ServerAddress;
use crate::clock;
use crate::cpu_shortage::{self, stretch};
pub use late_watch::{LateEvent, LateWatch};
use patience::Observation;
pub use patience::{CallKind, Caller, NextSource};
use record::HealthRecord;

/// Shortest time between two probes of one port.
const PORT_PROBE_INTERVAL: Duration = Duration::from_millis(200);

/// Time for which an accepted probe of a port counts. One in between may be lost.
const PORT_PROBE_LIFE: Duration = Duration::from_millis(600);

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

/// The health of one node. What each response touches is kept outside the lock.
#[derive(Debug)]
pub struct NodeHealth {
    pub(super) record: Mutex<HealthRecord>,
    pub(super) address: ServerAddress,
    pub(super) timeouts: Timeouts,
    created: Instant,
    /// Number of heads and chunks of responses.
    received: AtomicU64,
    /// Milliseconds after `created` until which the peer counts as delivering.
    delivers_until: AtomicU64,
    reads_in_flight: AtomicU32,
    port_probes: Mutex<PortProbes>,
    /// True while a probe waits for the node that no call waits for any more.
    has_lone_probe: AtomicBool,
}

/// A read in flight to a node, until this is dropped.
#[derive(Debug)]
pub struct ReadInFlight {
    health: Arc<NodeHealth>,
    /// The number of other reads in flight when it began.
    before: u32,
}

/// The times of the latest probes of one port.
#[derive(Debug, Default)]
struct PortProbes {
    sent: Option<Instant>,
    accepted: Option<Instant>,
}

impl NodeHealth {
    pub(super) fn new(addr: &str, config: &BlockClientConfig, timeouts: Timeouts) -> Arc<Self> {
        let backoff = Backoff::new(config.backoff, config.longest_backoff);
        Arc::new(Self {
            record: Mutex::new(HealthRecord::new(backoff, timeouts)),
            timeouts,
            address: ServerAddress::new(addr),
            created: Instant::now(),
            received: AtomicU64::new(0),
            delivers_until: AtomicU64::new(0),
            reads_in_flight: AtomicU32::new(0),
            port_probes: Mutex::default(),
            has_lone_probe: AtomicBool::new(false),
        })
    }

    /// Reports whether the node is suspected to be frozen: it did not respond lately, and has not
    /// answered since.
    pub fn is_suspect(&self) -> bool {
        self.record.lock().is_suspect(clock::now())
    }

    /// Records that the node has not responded.
    pub fn suspect(&self) {
        self.record.lock().suspect(clock::now());
    }

    /// Records that the node is at work for others, which counts as if it had delivered.
    pub fn record_backlog(&self) {
        self.extend_delivery();
    }

    /// Reports whether `caller` may ask the store in place of the node, which has refused it as busy.
    pub fn allows_store(&self, caller: &impl Caller) -> bool {
        let seen = self.observe(Presence::Responsive);
        seen.allows_store(&self.record.lock(), caller)
    }

    /// Records that the node has refused a question as busy. Reports whether to ask it again.
    pub fn record_refusal(&self) -> bool {
        let passes = self.record.lock().record_refusal(clock::now());
        passes || cpu_shortage::is_short()
    }

    /// Records that the node has answered a question about a path.
    pub fn record_answer(&self) {
        self.record.lock().record_answer();
    }

    /// Counts a read as in flight until the returned value is dropped.
    pub fn start_read(self: &Arc<Self>) -> ReadInFlight {
        ReadInFlight {
            before: self.reads_in_flight.fetch_add(1, Ordering::Relaxed),
            health: Arc::clone(self),
        }
    }

    /// Records that the node responds, with the `effort` that it reports.
    pub(super) fn record_response(&self, effort: NodeEffort) {
        let stalled = Duration::from_micros(effort.stalled_us.into());
        self.record.lock().record_response(stalled, clock::now());
    }

    /// Returns the present state, given the node's `presence`.
    fn observe(&self, presence: Presence) -> Observation {
        Observation {
            now: clock::now(),
            presence,
            has_probe_ended: false,
            is_delivering: self.is_delivering(),
            is_short_of_cpu: cpu_shortage::is_short(),
        }
    }

    /// Returns the presence of a node that has sent the signs `now`, and had sent those `before`.
    fn presence(&self, before: SignsOfLife, now: SignsOfLife) -> Presence {
        match now != before {
            true => Presence::Responsive,
            false if self.is_listening() => Presence::Stalled,
            false => Presence::Absent,
        }
    }

    /// Reports whether the node or this process is short of CPU time.
    pub(super) fn is_starved(&self) -> bool {
        cpu_shortage::is_short() || self.record.lock().has_recovered(clock::now())
    }

    fn is_delivering(&self) -> bool {
        let until = self.delivers_until.load(Ordering::Relaxed);
        self.created.elapsed() < Duration::from_millis(until)
    }

    /// Returns how long a silent connection to the node is kept for its sake: not at all, unless it
    /// is stalled.
    pub(super) fn stall_allowance(&self) -> Duration {
        if !self.is_listening() {
            return Duration::ZERO;
        }
        let is_shared = cpu_shortage::is_short();
        self.record.lock().longest_stall(clock::now(), is_shared)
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
        self.extend_delivery();
    }

    fn extend_delivery(&self) {
        let until = self.created.elapsed() + self.timeouts.longest_stall();
        (self.delivers_until).store(until.as_millis() as u64, Ordering::Relaxed);
    }

    /// Reports whether the peer's port has accepted a probe lately.
    fn is_listening(&self) -> bool {
        let accepted = self.port_probes.lock().accepted;
        accepted.is_some_and(|at| at.elapsed() < stretch(PORT_PROBE_LIFE))
    }

    /// Probes the port again and again, except when another caller has just done so.
    async fn keep_probing_port(&self) -> Infallible {
        loop {
            cpu_shortage::observe();
            let now = Instant::now();
            let is_due = {
                let sent = &mut self.port_probes.lock().sent;
                let is_due = sent.is_none_or(|at| now >= at + PORT_PROBE_INTERVAL);
                *sent = if is_due { Some(now) } else { *sent };
                is_due
            };
            if is_due && timeout(PORT_PROBE_LIFE, self.address.is_port_open()).await == Ok(true) {
                self.port_probes.lock().accepted = Some(Instant::now());
            }
            sleep_until(now + PORT_PROBE_INTERVAL).await;
        }
    }

    /// Waits for `future`, and probes the port meanwhile.
    pub(super) async fn probe_port_during<T>(&self, future: impl Future<Output = T>) -> T {
        tokio::select! {
            biased;
            done = future => done,
            // Boxed, because few requests get here.
            never = Box::pin(self.keep_probing_port()) => match never {},
        }
    }

    /// Runs an attempt to connect, and fails it after `limit`. A stalled peer gets `longest_stall` more.
    /// The last third of `limit` begins again if this process has stood still, so that no peer is blamed for that.
    pub(super) async fn connect_within<T>(
        &self,
        limit: Duration,
        attempt: impl Future<Output = Result<T, Arc<str>>>,
    ) -> Result<T, Arc<str>> {
        let mut attempt = std::pin::pin!(attempt);
        if let Ok(done) = timeout(limit / 3 * 2, &mut attempt).await {
            return done;
        }
        let mut excuses = MAX_EXCUSES;
        let mut done = loop {
            let until = Instant::now() + limit / 3;
            let done = timeout_at(until, self.probe_port_during(&mut attempt)).await;
            if done.is_ok() || until.elapsed() <= STARVATION || excuses == 0 {
                break done;
            }
            excuses -= 1;
        };
        let mut cause = "a firewall drops the packets, or the host is down";
        if done.is_err() && self.is_listening() {
            cause = "its TCP port is open, so UDP is blocked or the process hangs";
            done = timeout(self.stall_allowance(), attempt).await;
        }
        done.unwrap_or_else(|_| {
            Err(format!("no answer within {}ms: {cause}", limit.as_millis()).into())
        })
    }
}

impl ReadInFlight {
    /// Returns the average number of reads in flight to the node since this one began, with it.
    pub fn average_load(&self) -> u32 {
        (self.before + 1).midpoint(self.health.reads_in_flight.load(Ordering::Relaxed))
    }

    /// Records that the node `took` so long for the read.
    pub fn record_time(&self, took: Duration) {
        self.health.record.lock().record_read(took);
    }
}

impl Drop for ReadInFlight {
    fn drop(&mut self) {
        self.health.reads_in_flight.fetch_sub(1, Ordering::Relaxed);
    }
}

impl PeerState {
    fn signs_of_life(&self) -> SignsOfLife {
        SignsOfLife(self.health.answered() + self.received_datagrams())
    }
}

impl BlockClient {
    /// Returns the health of `peer`.
    pub fn health(&self, peer: &PeerAddr) -> Arc<NodeHealth> {
        Arc::clone(&self.shared.peer(peer).health)
    }

    /// Reports whether `node` is [suspected](NodeHealth::is_suspect) to be frozen.
    pub fn is_suspect(&self, node: NodeId) -> bool {
        let state = self.shared.known_peer(node);
        state.is_some_and(|state| state.health.is_suspect())
    }

    /// Returns the number of reads that are [in flight](NodeHealth::start_read) to `node`.
    pub fn reads_in_flight(&self, node: NodeId) -> u32 {
        let state = self.shared.known_peer(node);
        state.map_or(0, |it| it.health.reads_in_flight.load(Ordering::Relaxed))
    }

    /// Reports whether this process or any node is short of CPU time.
    pub fn is_any_starved(&self) -> bool {
        let peers: Vec<_> = self.shared.peers.lock().values().cloned().collect();
        let has_recovered =
            |peer: &Arc<PeerState>| peer.health.record.lock().has_recovered(clock::now());
        cpu_shortage::is_short() || peers.iter().any(has_recovered)
    }

    /// For tests: returns a count that grows whenever `node` sends anything.
    pub fn signs_of_life(&self, node: NodeId) -> SignsOfLife {
        let state = self.shared.known_peer(node);
        state.map_or_else(SignsOfLife::default, |state| state.signs_of_life())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn only_a_peer_whose_port_accepts_gets_more_time_to_connect() {
        let limit = Duration::from_millis(900);
        let config = BlockClientConfig::default();
        let late = async {
            tokio::time::sleep(2 * limit).await;
            Ok(())
        };
        // Like a process without CPU time, it never calls `accept`.
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let stalled = NodeHealth::new(
            &listener.local_addr().unwrap().to_string(),
            &config,
            Timeouts::USUAL,
        );
        let unused = tokio::net::TcpSocket::new_v4().unwrap();
        unused.bind("127.0.0.1:0".parse().unwrap()).unwrap();
        let dead = NodeHealth::new(
            &unused.local_addr().unwrap().to_string(),
            &config,
            Timeouts::USUAL,
        );
        let (stalled, dead) = tokio::join!(
            stalled.connect_within(limit, late),
            dead.connect_within(limit, std::future::pending::<Result<(), _>>())
        );
        assert_eq!(stalled, Ok(()));
        let cause = "no answer within 900ms: a firewall drops the packets, or the host is down";
        assert_eq!(dead, Err(cause.into()));
    }

    #[tokio::test(start_paused = true)]
    async fn a_peer_is_not_blamed_for_a_stall_of_this_process() {
        let limit = Duration::from_millis(900);
        let unused = tokio::net::TcpSocket::new_v4().unwrap();
        unused.bind("127.0.0.1:0".parse().unwrap()).unwrap();
        let addr = unused.local_addr().unwrap().to_string();
        let health = NodeHealth::new(&addr, &BlockClientConfig::default(), Timeouts::USUAL);
        let handshake = async {
            tokio::time::sleep(limit * 3 / 4).await;
            tokio::time::advance(limit).await;
            tokio::time::sleep(limit / 10).await;
            Ok(())
        };
        assert_eq!(health.connect_within(limit, handshake).await, Ok(()));
    }
}
