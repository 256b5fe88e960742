//! A store in memory that records its requests, and delays or fails them on demand.

use std::collections::HashMap;
use std::ops::Deref;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use millpond_proto::ErrorKind;
use millpond_ufs::UfsOp;
use millpond_ufs::memory::{MemoryStore, RequestGate};
use parking_lot::Mutex;
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use tokio::time::sleep;

use super::network::{HostId, Network};
use crate::tests::fresh_store;

/// Derefs to its objects, which a test can change without a request.
pub(crate) struct SimulatedStore {
    pub(crate) uri: String,
    objects: Arc<MemoryStore>,
    gate: Arc<Gate>,
}

#[derive(Debug, Clone, Copy)]
pub(crate) struct StoreRequest {
    pub(crate) op: UfsOp,
    pub(super) host: HostId,
    /// The bytes that it reads.
    pub(super) len: u64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Trouble {
    Refusing(ErrorKind),
    /// Requests wait until the trouble ends.
    Silent,
    /// Those of one host do.
    SilentFor(HostId),
    /// Requests that change an object wait until the trouble ends.
    SlowChanges,
    /// The next request gets no answer.
    IgnoresOne,
    /// The store acts, but half of its answers are lost.
    LosingAnswers,
}

#[derive(Debug)]
struct Gate {
    network: Arc<Mutex<Network>>,
    state: Mutex<GateState>,
}

#[derive(Debug)]
struct GateState {
    requests: Vec<StoreRequest>,
    trouble: Option<Trouble>,
    /// The last time at which a change of each host was waiting.
    held_changes: HashMap<HostId, Duration>,
    has_latency: bool,
    /// The time of each request without random latency.
    round_trip: Duration,
    has_changed: bool,
    rng: StdRng,
}

impl SimulatedStore {
    /// Returns an empty store for the hosts of `network`, which answers at once.
    pub(crate) fn new(network: &Arc<Mutex<Network>>, seed: u64) -> Self {
        let (objects, uri) = fresh_store();
        let gate = Arc::new(Gate {
            network: Arc::clone(network),
            state: Mutex::new(GateState {
                requests: Vec::new(),
                trouble: None,
                held_changes: HashMap::new(),
                has_latency: false,
                round_trip: Duration::ZERO,
                has_changed: false,
                rng: StdRng::seed_from_u64(seed),
            }),
        });
        objects.set_gate(Arc::<Gate>::clone(&gate));
        Self { uri, objects, gate }
    }

    /// Returns such a store for a client without a cluster.
    pub(crate) fn alone() -> Self {
        Self::new(&Arc::new(Mutex::new(Network::new(0))), 0)
    }

    /// Lets each request, and each answer, take a random time.
    pub(super) fn add_latency(&self) {
        self.gate.state.lock().has_latency = true;
    }

    /// Lets each request take `millis`.
    pub(crate) fn set_round_trip_ms(&self, millis: u64) {
        self.gate.state.lock().round_trip = Duration::from_millis(millis);
    }

    pub(crate) fn set_trouble(&self, trouble: Option<Trouble>) {
        self.gate.state.lock().trouble = trouble;
    }

    pub(crate) fn requests(&self) -> Vec<StoreRequest> {
        self.gate.state.lock().requests.clone()
    }

    pub(crate) fn bytes_read(&self) -> u64 {
        self.requests().iter().map(|request| request.len).sum()
    }

    pub(crate) fn forget_requests(&self) {
        self.gate.state.lock().requests.clear();
    }

    /// Reports whether a change of `host` was held back in this step, by [`Trouble::SlowChanges`].
    pub(super) fn holds_change_of(&self, host: HostId) -> bool {
        let now = self.gate.network.lock().now;
        self.gate.state.lock().held_changes.get(&host) == Some(&now)
    }

    /// Reports whether a request may have changed an object since the last call.
    pub(super) fn take_changed(&self) -> bool {
        std::mem::take(&mut self.gate.state.lock().has_changed)
    }
}

impl Deref for SimulatedStore {
    type Target = MemoryStore;

    fn deref(&self) -> &MemoryStore {
        &self.objects
    }
}

impl Gate {
    /// Waits for as long as one way takes. Some take long enough for a whole change to pass them.
    async fn travel(&self) {
        let millis = match &mut *self.state.lock() {
            state if !state.has_latency => state.round_trip.as_millis() as u64 / 2,
            state => match state.rng.random_bool(0.02) {
                true => state.rng.random_range(20..300),
                false => state.rng.random_range(1..20),
            },
        };
        if millis > 0 {
            sleep(Duration::from_millis(millis)).await;
        }
    }
}

#[async_trait]
impl RequestGate for Gate {
    async fn before(&self, op: UfsOp, len: u64) -> Result<(), ErrorKind> {
        let host = self.network.lock().running;
        self.state
            .lock()
            .requests
            .push(StoreRequest { op, host, len });
        self.travel().await;
        loop {
            let trouble = self.state.lock().trouble;
            match trouble {
                Some(Trouble::Refusing(kind)) => return Err(kind),
                Some(Trouble::IgnoresOne) => {
                    self.state.lock().trouble = None;
                    return std::future::pending().await;
                }
                Some(Trouble::Silent) => {}
                Some(Trouble::SilentFor(ignored)) if ignored == host => {}
                Some(Trouble::SlowChanges) if op.changes() => {
                    let now = self.network.lock().now;
                    self.state.lock().held_changes.insert(host, now);
                }
                Some(Trouble::SlowChanges | Trouble::SilentFor(_) | Trouble::LosingAnswers)
                | None => return Ok(()),
            }
            sleep(Duration::from_millis(10)).await;
        }
    }

    async fn after(&self, op: UfsOp) -> Result<(), ErrorKind> {
        self.state.lock().has_changed |= op.changes();
        self.travel().await;
        let mut state = self.state.lock();
        match state.trouble == Some(Trouble::LosingAnswers) && state.rng.random() {
            true => Err(ErrorKind::Unavailable),
            false => Ok(()),
        }
    }
}
