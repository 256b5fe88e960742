//! A network in memory that delays, loses and blocks datagrams. It also keeps the simulated time.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::io::{self, IoSliceMut};
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use millpond_net::quic;
use millpond_net::simulated_host::SimulatedHost;
use millpond_net::tls::TlsIdentity;
use parking_lot::Mutex;
use quinn::udp::{RecvMeta, Transmit};
use quinn::{AsyncUdpSocket, Endpoint, EndpointConfig, TokioRuntime, UdpPoller};
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};

/// The number of a host, which is also its port and, for a node, its id.
pub(crate) type HostId = u16;

#[derive(Debug)]
pub(crate) struct Network {
    /// The time since the start of the simulation.
    pub(super) now: Duration,
    /// The host whose turn it is.
    pub(super) running: HostId,
    /// The time that each datagram takes.
    pub(super) latency: Duration,
    /// The further time that datagrams take from some hosts.
    pub(super) delays: HashMap<HostId, Duration>,
    /// The share of datagrams that are lost. As many again are late.
    pub(super) loss: f64,
    /// The directions in which nothing arrives.
    pub(super) blocked: Vec<(HostId, HostId)>,
    /// The hosts whose datagrams wait in both directions, while their TCP ports accept.
    pub(super) held: HashSet<HostId>,
    /// The hosts whose TCP ports do not accept.
    pub(crate) without_tcp: HashSet<HostId>,
    /// The hosts that know that they are short of CPU time.
    pub(crate) short_of_cpu: HashSet<HostId>,
    /// The ports of the running hosts.
    pub(super) ports: HashMap<HostId, Port>,
    sent: u64,
    rng: StdRng,
}

#[derive(Debug, Default)]
pub(super) struct Port {
    /// Datagrams with their senders, by their times of arrival and numbers.
    queue: BTreeMap<(Duration, u64), (HostId, Vec<u8>)>,
    reader: Option<Waker>,
}

/// One host's access to the network.
#[derive(Debug, Clone)]
pub(crate) struct Socket {
    pub(super) id: HostId,
    pub(super) network: Arc<Mutex<Network>>,
}

pub(crate) fn address(host: HostId) -> SocketAddr {
    ([127, 0, 0, 1], host).into()
}

impl Network {
    pub(super) fn new(seed: u64) -> Self {
        Self {
            now: Duration::ZERO,
            running: 0,
            latency: Duration::ZERO,
            delays: HashMap::new(),
            loss: 0.0,
            blocked: Vec::new(),
            held: HashSet::new(),
            without_tcp: HashSet::new(),
            short_of_cpu: HashSet::new(),
            ports: HashMap::new(),
            sent: 0,
            rng: StdRng::seed_from_u64(seed),
        }
    }

    /// Wakes the endpoint of `host` if datagrams are on their way to it.
    pub(super) fn wake_reader(&self, host: HostId) {
        if let Some(port) = self.ports.get(&host).filter(|port| !port.queue.is_empty()) {
            port.reader.iter().for_each(Waker::wake_by_ref);
        }
    }

    /// Takes the first datagram that has arrived at `host`.
    fn receive(&mut self, host: HostId) -> Option<(HostId, Vec<u8>)> {
        let queue = &mut self.ports.get_mut(&host)?.queue;
        let mut arrived = queue.range(..=(self.now, u64::MAX));
        let is_free = |from| !self.held.contains(from) && !self.held.contains(&host);
        let key = *arrived.find(|(_, (from, _))| is_free(from))?.0;
        queue.remove(&key)
    }

    fn connects(&self, from: HostId, to: HostId) -> bool {
        self.ports.contains_key(&from)
            && self.ports.contains_key(&to)
            && !self.blocked.contains(&(from, to))
    }
}

impl Socket {
    /// Opens the port, and returns an endpoint with the product's settings.
    pub(crate) fn endpoint(&self, identity: &TlsIdentity) -> Endpoint {
        self.network.lock().ports.insert(self.id, Port::default());
        let server = quic::server_settings(identity).ok();
        let mut endpoint = Endpoint::new_with_abstract_socket(
            EndpointConfig::default(),
            server,
            Arc::new(self.clone()),
            Arc::new(TokioRuntime),
        )
        .unwrap();
        endpoint.set_default_client_config(quic::client_settings(identity).unwrap());
        endpoint
    }

    /// Closes the port, without a word to anybody.
    pub(crate) fn close(&self) {
        self.network.lock().ports.remove(&self.id);
    }
}

impl AsyncUdpSocket for Socket {
    fn create_io_poller(self: Arc<Self>) -> Pin<Box<dyn UdpPoller>> {
        Box::pin(Self::clone(&self))
    }

    fn try_send(&self, transmit: &Transmit<'_>) -> io::Result<()> {
        let network = &mut *self.network.lock();
        let to = transmit.destination.port();
        if network.connects(self.id, to) && !network.rng.random_bool(network.loss) {
            let delay_ms = match network.rng.random_bool(network.loss) {
                true => network.rng.random_range(0..200),
                false => 0,
            };
            network.sent += 1;
            let delay = network.delays.get(&self.id).copied().unwrap_or_default()
                + network.latency
                + Duration::from_millis(delay_ms);
            let arrival = (network.now + delay, network.sent);
            let port = network.ports.get_mut(&to).unwrap();
            port.queue
                .insert(arrival, (self.id, transmit.contents.to_vec()));
        }
        Ok(())
    }

    fn poll_recv(
        &self,
        context: &mut Context<'_>,
        buffers: &mut [IoSliceMut<'_>],
        metas: &mut [RecvMeta],
    ) -> Poll<io::Result<usize>> {
        let network = &mut *self.network.lock();
        let Some((sender, bytes)) = network.receive(self.id) else {
            if let Some(port) = network.ports.get_mut(&self.id) {
                port.reader = Some(context.waker().clone());
            }
            return Poll::Pending;
        };
        buffers[0][..bytes.len()].copy_from_slice(&bytes);
        metas[0].addr = address(sender);
        metas[0].len = bytes.len();
        metas[0].stride = bytes.len();
        Poll::Ready(Ok(1))
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        Ok(address(self.id))
    }
}

impl UdpPoller for Socket {
    fn poll_writable(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }
}

impl SimulatedHost for Socket {
    fn uptime(&self) -> Duration {
        self.network.lock().now
    }

    fn is_short_of_cpu(&self) -> bool {
        self.network.lock().short_of_cpu.contains(&self.id)
    }

    fn reaches_port(&self, addr: &str) -> bool {
        let to = addr.parse::<SocketAddr>().unwrap().port();
        let network = self.network.lock();
        network.connects(self.id, to)
            && network.connects(to, self.id)
            && !network.without_tcp.contains(&to)
    }
}
