//! The simulated network for a test whose hosts all share its own paused runtime.

use std::cell::Cell;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use millpond_net::simulated_host;
use parking_lot::Mutex;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use super::network::{HostId, Network, Socket};

/// The time that a datagram takes.
const LATENCY: Duration = Duration::from_millis(1);

/// The host that answers for all of them whether a port accepts, and whether CPU time is short.
const TEST_HOST: HostId = 100;

/// Moves the network's time along with that of the runtime. A thread has one at a time.
pub(crate) struct OneRuntime {
    pub(crate) network: Arc<Mutex<Network>>,
    last_client: Cell<HostId>,
    _clock: JoinSet<()>,
}

impl OneRuntime {
    /// Needs `#[tokio::test(start_paused = true)]`.
    pub(crate) fn start() -> Self {
        let mut network = Network::new(0);
        network.latency = LATENCY;
        network.ports.entry(TEST_HOST).or_default();
        let network = Arc::new(Mutex::new(network));
        let mut clock = JoinSet::new();
        clock.spawn(keep_time(Arc::clone(&network)));
        let runtime = Self {
            network,
            last_client: Cell::new(TEST_HOST),
            _clock: clock,
        };
        simulated_host::enter(Some(Rc::new(runtime.socket(TEST_HOST))));
        runtime
    }

    pub(crate) fn socket(&self, id: HostId) -> Socket {
        let network = Arc::clone(&self.network);
        Socket { id, network }
    }

    pub(crate) fn new_client_socket(&self) -> Socket {
        self.last_client.update(|id| id + 1);
        self.socket(self.last_client.get())
    }

    pub(crate) fn set_short_of_cpu(&self, is_short: bool) {
        self.network.lock().short_of_cpu = is_short.then_some(TEST_HOST).into_iter().collect();
    }
}

impl Drop for OneRuntime {
    fn drop(&mut self) {
        simulated_host::enter(None);
    }
}

async fn keep_time(network: Arc<Mutex<Network>>) {
    let start = Instant::now();
    loop {
        sleep(LATENCY).await;
        let mut network = network.lock();
        network.now = start.elapsed();
        for host in network.ports.keys() {
            network.wake_reader(*host);
        }
    }
}

/// Holds all datagrams of one host back until it is dropped. To others, its process is stopped.
pub(crate) struct Frozen(Socket);

impl Frozen {
    pub(crate) fn new(host: &Socket) -> Self {
        host.network.lock().held.insert(host.id);
        Self(host.clone())
    }
}

impl Drop for Frozen {
    fn drop(&mut self) {
        self.0.network.lock().held.remove(&self.0.id);
    }
}
