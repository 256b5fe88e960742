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
use rand::{Rng as _, SeedableRng as _};

#[derive(Debug)]
pub(super) struct Network {
    /// The time since the start of the simulation.
    pub(super) now: Duration,
    /// The share of datagrams that are lost. As many again are late.
    pub(super) loss: f64,
    /// The directions in which nothing arrives.
    pub(super) blocked: HashSet<(SocketAddr, SocketAddr)>,
    /// The ports of the running hosts.
    pub(super) ports: HashMap<SocketAddr, Port>,
    sent: u64,
    rng: StdRng,
}

#[derive(Debug, Default)]
pub(super) struct Port {
    /// Datagrams with their senders, by their times of arrival and numbers.
    queue: BTreeMap<(Duration, u64), (SocketAddr, Vec<u8>)>,
    reader: Option<Waker>,
}

/// One host's access to the network.
#[derive(Debug, Clone)]
pub(super) struct Socket {
    pub(super) addr: SocketAddr,
    pub(super) network: Arc<Mutex<Network>>,
}

impl Network {
    pub(super) fn new(seed: u64) -> Self {
        Self {
            now: Duration::ZERO,
            loss: 0.0,
            blocked: HashSet::new(),
            ports: HashMap::new(),
            sent: 0,
            rng: StdRng::seed_from_u64(seed),
        }
    }

    fn connects(&self, from: SocketAddr, to: SocketAddr) -> bool {
        self.ports.contains_key(&from)
            && self.ports.contains_key(&to)
            && !self.blocked.contains(&(from, to))
    }
}

impl Socket {
    /// Opens the port, and returns an endpoint with the product's settings.
    pub(super) fn endpoint(&self, identity: &TlsIdentity) -> Endpoint {
        self.network.lock().ports.insert(self.addr, Port::default());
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

    /// Wakes the endpoint if datagrams are on their way to it.
    pub(super) fn wake_reader(&self) {
        if let Some(port) = self.network.lock().ports.get(&self.addr)
            && !port.queue.is_empty()
        {
            port.reader.iter().for_each(Waker::wake_by_ref);
        }
    }
}

impl AsyncUdpSocket for Socket {
    fn create_io_poller(self: Arc<Self>) -> Pin<Box<dyn UdpPoller>> {
        Box::pin(Self::clone(&self))
    }

    fn try_send(&self, transmit: &Transmit<'_>) -> io::Result<()> {
        let network = &mut *self.network.lock();
        if network.connects(self.addr, transmit.destination)
            && !network.rng.random_bool(network.loss)
        {
            let delay_ms = match network.rng.random_bool(network.loss) {
                true => network.rng.random_range(0..200),
                false => 0,
            };
            network.sent += 1;
            let arrival = (network.now + Duration::from_millis(delay_ms), network.sent);
            let port = network.ports.get_mut(&transmit.destination).unwrap();
            port.queue
                .insert(arrival, (self.addr, transmit.contents.to_vec()));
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
        let port = network.ports.get_mut(&self.addr).unwrap();
        let Some(first) = port
            .queue
            .first_entry()
            .filter(|it| it.key().0 <= network.now)
        else {
            port.reader = Some(context.waker().clone());
            return Poll::Pending;
        };
        let (sender, bytes) = first.remove();
        buffers[0][..bytes.len()].copy_from_slice(&bytes);
        metas[0].addr = sender;
        metas[0].len = bytes.len();
        metas[0].stride = bytes.len();
        Poll::Ready(Ok(1))
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        Ok(self.addr)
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

    fn reaches_port(&self, addr: &str) -> bool {
        let addr = addr.parse().unwrap();
        let network = self.network.lock();
        network.connects(self.addr, addr) && network.connects(addr, self.addr)
    }
}
