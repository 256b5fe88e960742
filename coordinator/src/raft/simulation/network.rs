//! A simulated network that loses messages, or delivers them late and out of order.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use millpond_proto::ErrorKind;
use millpond_proto::wire::pb::{ConsensusKind, GroupKnowledge, IntroduceResponse};
use parking_lot::Mutex;
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use tokio::time::sleep;

use crate::failure::Failure;
use crate::founding::GroupSearch;
use crate::raft::{Consensus, GroupStanding, RaftTransport};

/// The network between the coordinators of a group. The coordinator at place `n` has the address `10.0.0.n:7000`.
pub(super) struct SimulatedNetwork {
    ends: Mutex<Vec<Option<Arc<Consensus>>>>,
    state: Mutex<NetworkFaults>,
}

/// The current faults of the network.
struct NetworkFaults {
    /// Pairs of places that cannot reach each other, the smaller one first.
    cut: BTreeSet<(usize, usize)>,
    /// Pairs of places of which the first cannot call the second, although it can answer it.
    walls: BTreeSet<(usize, usize)>,
    /// Probability with which a request or an answer is lost.
    loss: f64,
    /// Least delay of a message.
    distance: Duration,
    /// Largest further delay of a message, in milliseconds.
    late: u64,
    /// Further delay of each piece of a snapshot, and of each message with long entries.
    long_delay: Duration,
    rng: StdRng,
}

/// Time limit for the answer to a question.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(3);

/// Time limit for an entry into the group, in which the log is sent.
const ENTER_TIMEOUT: Duration = Duration::from_secs(30);

impl SimulatedNetwork {
    /// Creates a network without faults that has `ends` places.
    pub(super) fn new(ends: usize, seed: u64) -> Arc<Self> {
        Arc::new(Self {
            ends: Mutex::new((0..ends).map(|_| None).collect()),
            state: Mutex::new(NetworkFaults {
                cut: BTreeSet::new(),
                walls: BTreeSet::new(),
                loss: 0.0,
                distance: Duration::ZERO,
                late: 5,
                long_delay: Duration::ZERO,
                rng: StdRng::seed_from_u64(seed),
            }),
        })
    }

    /// Returns the addresses of all places.
    pub(super) fn addrs(&self) -> Vec<String> {
        (0..self.ends.lock().len()).map(addr).collect()
    }

    /// Returns the coordinator at `place`. `None` while its power is off.
    pub(super) fn coordinator_at(&self, place: usize) -> Option<Arc<Consensus>> {
        self.ends.lock()[place].clone()
    }

    /// Connects a coordinator at `place`, or removes it with `None`.
    pub(super) fn set_coordinator(&self, place: usize, consensus: Option<Arc<Consensus>>) {
        self.ends.lock()[place] = consensus;
    }

    /// Disconnects the coordinator at `place` from all others.
    pub(super) fn cut_off(&self, place: usize) {
        let others = 0..self.ends.lock().len();
        others
            .filter(|other| *other != place)
            .for_each(|other| self.cut(place, other));
    }

    /// Disconnects two places from each other.
    pub(super) fn cut(&self, one: usize, other: usize) {
        self.state
            .lock()
            .cut
            .insert((one.min(other), one.max(other)));
    }

    /// Drops the calls of `caller` to `callee`, as a firewall does. Those in the other direction work.
    pub(super) fn wall(&self, caller: usize, callee: usize) {
        self.state.lock().walls.insert((caller, callee));
    }

    /// Drops all calls to the coordinator at `place`.
    pub(super) fn close_port(&self, place: usize) {
        let all = 0..self.ends.lock().len();
        all.for_each(|caller| self.wall(caller, place));
    }

    /// Sets the probability of loss, and the largest delay in milliseconds.
    pub(super) fn set_faults(&self, loss: f64, late: u64) {
        let mut state = self.state.lock();
        (state.loss, state.late) = (loss, late);
    }

    /// Sets the least time from a request to its answer. [`heal`](Self::heal) leaves it.
    pub(super) fn set_round_trip(&self, time: Duration) {
        self.state.lock().distance = time / 2;
    }

    /// Delays pieces of snapshots and long entries, as a slow link or a busy receiver does.
    pub(super) fn delay_long_messages(&self, delay: Duration) {
        self.state.lock().long_delay = delay;
    }

    /// Ends all faults.
    pub(super) fn heal(&self) {
        let mut state = self.state.lock();
        state.cut.clear();
        state.walls.clear();
        (state.loss, state.late) = (0.0, 5);
    }

    /// Waits for the delay of a message. Returns `false` if the message is lost.
    async fn deliver(&self, from: usize, to: usize) -> bool {
        let (arrives, after) = {
            let mut state = self.state.lock();
            let NetworkFaults {
                cut,
                loss,
                late,
                distance,
                rng,
                ..
            } = &mut *state;
            let arrives = !cut.contains(&(from.min(to), from.max(to))) && !rng.random_bool(*loss);
            (
                arrives,
                *distance + Duration::from_millis(rng.random_range(0..=*late)),
            )
        };
        sleep(after).await;
        arrives
    }
}

/// Returns the address of the coordinator at `place`.
pub(super) fn addr(place: usize) -> String {
    format!("10.0.0.{place}:7000")
}

/// Returns the place with the address `addr`.
fn place(addr: &str) -> usize {
    let (_, number) = addr.trim_end_matches(":7000").rsplit_once('.').unwrap();
    number.parse().unwrap()
}

/// Returns the error of a simulated call to `addr`.
fn call_error(addr: &str, kind: ErrorKind) -> Failure {
    Failure::new(kind, format!("coordinator {addr}: simulated"))
}

/// The connection of one coordinator to the network.
pub(super) struct NetworkEndpoint {
    pub(super) network: Arc<SimulatedNetwork>,
    pub(super) place: usize,
}

impl NetworkEndpoint {
    /// Has the coordinator at `addr` answer `call`, if it is running and neither the request nor the answer is lost.
    async fn call<T, F>(
        &self,
        addr: &str,
        limit: Duration,
        call: impl FnOnce(Arc<Consensus>) -> F + Send,
    ) -> Result<T, Failure>
    where
        T: Send,
        F: Future<Output = Result<T, ErrorKind>> + Send,
    {
        let to = place(addr);
        let call = async {
            // A lost message gives no error, so the caller waits until its time limit.
            let is_walled = self.network.state.lock().walls.contains(&(self.place, to));
            if is_walled || !self.network.deliver(self.place, to).await {
                return std::future::pending().await;
            }
            let there = self
                .network
                .coordinator_at(to)
                .ok_or(ErrorKind::Unavailable)?;
            let answer = call(there).await;
            if !self.network.deliver(to, self.place).await {
                return std::future::pending().await;
            }
            answer
        };
        let answer = tokio::time::timeout(limit, call).await;
        let answer = answer.unwrap_or(Err(ErrorKind::Timeout));
        answer.map_err(|kind| call_error(addr, kind))
    }
}

#[tonic::async_trait]
impl RaftTransport for NetworkEndpoint {
    async fn send(
        &self,
        target: u64,
        addr: &str,
        kind: ConsensusKind,
        body: Vec<u8>,
        limit: Duration,
    ) -> Result<Vec<u8>, Failure> {
        let answer = async |there: Arc<Consensus>| {
            if there.id() != target {
                return Err(ErrorKind::Unavailable);
            }
            if kind == ConsensusKind::Snapshot || body.len() > 64 << 10 {
                let delay = self.network.state.lock().long_delay;
                sleep(delay).await;
            }
            let answer = there.receive(kind, &body).await;
            answer.map_err(|_| ErrorKind::Internal)
        };
        self.call(addr, limit, answer).await
    }
}

impl GroupSearch for NetworkEndpoint {
    async fn introduce(&self, addr: &str) -> Result<IntroduceResponse, Failure> {
        let peers = self.network.addrs();
        let answer = async |there: Arc<Consensus>| {
            let standing = there.standing().await;
            let group = match standing.map_err(|_| ErrorKind::Unavailable)? {
                GroupStanding::NoGroup => GroupKnowledge::None,
                _ if there.has_leader() => GroupKnowledge::Led,
                _ => GroupKnowledge::Leaderless,
            };
            Ok(IntroduceResponse {
                id: there.id(),
                group: group.into(),
                peers,
                release: String::new(),
            })
        };
        self.call(addr, ANSWER_TIMEOUT, answer).await
    }

    async fn request_entry(&self, addr: &str, id: u64, own: &str) -> Result<(), Failure> {
        let answer = async |there: Arc<Consensus>| {
            let entered = there.add_member(id, own).await;
            entered.map_err(|error| error.kind())
        };
        self.call(addr, ENTER_TIMEOUT, answer).await
    }
}
