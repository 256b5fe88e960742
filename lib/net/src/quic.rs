//! QUIC endpoints with the settings that all of Millpond's connections use.
//!
//! The number of bytes per packet decides throughput and CPU time, so packets may grow up to [`MAX_DATAGRAM`].
//!
//! | module | contains |
//! |---|---|
//! | `task` | the one task in which an endpoint, its connections and their readers work |
//! | `socket`, `batch` | the UDP socket, and the batches of packets that it sends |
//! | `closed_ports` | reports of peers whose process has ended |

mod batch;
pub(crate) mod closed_ports;
mod socket;
mod task;

use std::io;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use millpond_proto::NodeId;
use quinn::{
    AckFrequencyConfig, ClientConfig, Endpoint, EndpointConfig, IdleTimeout, MtuDiscoveryConfig,
    Runtime as _, ServerConfig, TransportConfig, VarInt,
};
use rustix::net::sockopt;
use socket2::{Domain, Protocol, Socket, Type};
use tokio::sync::oneshot;
use tracing::Instrument as _;

use crate::NetError;
use crate::tls::{self, TlsIdentity, tls_error};
use closed_ports::ClosedPorts;
use socket::EndpointSocket;
use task::EndpointTask;

/// The largest datagram in bytes: a jumbo frame of 9,000 bytes, less the headers of IPv6 and UDP.
pub const MAX_DATAGRAM: u16 = 8952;

/// Number of packets that a receiver may leave unacknowledged for up to [`MAX_ACK_DELAY`]. QUIC's default is 1.
// More save no CPU time, and each congestion window that losses have made smaller waits for that delay.
const PACKETS_PER_ACK: u32 = 15;

/// Longest delay of an acknowledgement.
const MAX_ACK_DELAY: Duration = Duration::from_millis(1);

/// The most endpoints that [`endpoint_count`] suggests.
const MAX_ENDPOINTS: usize = 16;

/// The most connections of a busy client to one peer. Each comes from another endpoint.
// EC2 gives a flow a twentieth of a card with 100 Gbit/s.
pub(crate) const MAX_FLOWS: usize = 32;

/// The most unread bytes of one stream: two blocks of the default size.
const STREAM_WINDOW: u32 = 8 << 20;

/// The most unread bytes of one connection, and the most unacknowledged ones. It limits the memory that a peer can
/// occupy.
const CONNECTION_WINDOW: u32 = 16 << 20;

/// The most requests in flight on one connection.
pub(crate) const MAX_STREAMS: u32 = 1024;

/// Silence after which a connection counts as dead.
const IDLE_TIMEOUT: Duration = Duration::from_secs(10);

/// Interval at which the connecting side sends keep-alives.
pub(crate) const KEEP_ALIVE: Duration = Duration::from_secs(1);

/// Size of the kernel's socket buffer in bytes, for each direction.
const SOCKET_BUFFER: usize = 8 << 20;

/// Smallest receive buffer that suits block data, as the kernel reports it: twice what was granted.
// One flow of 5 Gbit/s fills the usual 416 KiB while its endpoint pauses for 0.7 ms.
const MIN_DATA_BUFFER: usize = 4 << 20;

/// An endpoint, together with its reports of peers whose process has ended. With them, a
/// [`BlockClient`](crate::block_client::BlockClient) need not wait for such a peer.
#[derive(Debug, Clone)]
pub struct QuicEndpoint {
    /// The endpoint itself.
    pub quinn: Endpoint,
    pub(crate) closed_ports: ClosedPorts,
    /// The socket, which `quinn` owns.
    socket: Weak<EndpointSocket>,
    /// `None` for an endpoint that quinn runs in tasks of its own.
    task: Option<Arc<EndpointTask>>,
    /// The identity with which it was made; `None` if that is not known.
    pub(crate) identity: Option<Arc<TlsIdentity>>,
    listens: bool,
    /// True if the kernel has granted too small a buffer for receiving block data.
    pub(crate) has_small_buffer: bool,
    /// True if [`spread`](Self::spread) has made fewer endpoints than the CPUs could keep busy.
    pub(crate) has_too_few: bool,
    /// The endpoints that [`spread`](Self::spread) has added.
    others: Vec<Self>,
    /// Endpoints that are opened when a peer needs more flows than there are others.
    spare: Arc<[OnceLock<Option<Self>>; MAX_FLOWS]>,
}

/// Returns the number of endpoints that this host can keep busy. Each uses at most one CPU.
pub fn endpoint_count() -> usize {
    endpoints_for_cpus().clamp(1, MAX_ENDPOINTS)
}

/// Returns the number of endpoints that the CPUs of this host could keep busy, without any limit.
fn endpoints_for_cpus() -> usize {
    std::thread::available_parallelism().map_or(1, usize::from) / 2
}

impl QuicEndpoint {
    /// Creates an endpoint that listens on `addr` and can also connect to others, with the same identity.
    ///
    /// # Errors
    /// `Invalid` for an unusable identity; [`NetError::Bind`] if the port is taken.
    pub fn server(addr: SocketAddr, identity: &TlsIdentity) -> Result<Self, NetError> {
        let socket = bind(addr, false).map_err(|source| NetError::Bind { addr, source })?;
        endpoint(socket, identity, true, addr)
    }

    /// Creates an endpoint that only connects to others, on any free port.
    ///
    /// # Errors
    /// `Invalid` for an unusable identity; [`NetError::Bind`] if no port is free.
    pub fn client(identity: &TlsIdentity) -> Result<Self, NetError> {
        let v6 = SocketAddr::from((Ipv6Addr::UNSPECIFIED, 0));
        let v4 = SocketAddr::from((Ipv4Addr::UNSPECIFIED, 0));
        // One socket serves IPv6 and IPv4. Hosts without IPv6 get a socket for IPv4 alone.
        let socket = bind(v6, false)
            .or_else(|_| bind(v4, false))
            .map_err(|source| NetError::Bind { addr: v4, source })?;
        endpoint(socket, identity, false, v4)
    }

    /// Adds endpoints like this one until there are `count`, among which the peers are divided. Those of a listening
    /// endpoint share its port. It must not connect to others then, because their answers could reach any of them.
    ///
    /// # Errors
    /// [`NetError::Bind`] if the system refuses a socket.
    pub fn spread(mut self, count: usize) -> Result<Self, NetError> {
        let (Some(identity), Some(first)) = (self.identity.clone(), self.socket.upgrade()) else {
            return Ok(self);
        };
        let addr = (self.quinn.local_addr()).map_err(|e| tls_error("set up QUIC", e))?;
        while self.others.len() + 1 < count {
            self.others.push(if self.listens {
                // The first socket was bound alone, so the port was free.
                let socket = first.share_port().and_then(|()| bind(addr, true));
                let socket = socket.map_err(|source| NetError::Bind { addr, source })?;
                endpoint(socket, &identity, true, addr)?
            } else {
                Self::client(&identity)?
            });
        }
        self.has_too_few = count < endpoints_for_cpus();
        Ok(self)
    }

    /// Uses `identity` for connections that are accepted from here on.
    ///
    /// # Errors
    /// `Invalid` for an unusable identity.
    pub fn replace_identity(&self, identity: &TlsIdentity) -> Result<(), NetError> {
        self.all()
            .try_for_each(|each| replace_identity(&each.quinn, identity))
    }

    /// Returns this endpoint, and those that were added to it.
    pub(crate) fn all(&self) -> impl Iterator<Item = &Self> {
        std::iter::once(self).chain(&self.others)
    }

    /// Returns the endpoint that connects to `node`.
    pub(crate) fn for_node(&self, node: NodeId) -> &Self {
        let number = node.0 % (self.others.len() as u64 + 1);
        self.others.get(number as usize).unwrap_or(self)
    }

    /// Returns the endpoint for the further flow `number` to `node`, and opens it if need be. Each
    /// flow to a node has another one. Returns `None` if there is none.
    pub(crate) fn for_flow(&self, node: NodeId, number: usize) -> Option<&Self> {
        if number <= self.others.len() {
            return Some(self.for_node(NodeId(node.0.wrapping_add(number as u64))));
        }
        let open = || Self::client(self.identity.as_ref()?).ok();
        self.spare.get(number)?.get_or_init(open).as_ref()
    }

    /// Runs `work` in the endpoint's task, where it reads the packets of its streams without waking a thread. Returns
    /// `None` if that task has ended. Dropping the future ends the work.
    pub(crate) async fn run<T: Send + 'static>(
        &self,
        work: impl Future<Output = T> + Send + 'static,
    ) -> Option<T> {
        let Some(task) = &self.task else {
            return Some(work.await);
        };
        let (mut done, result) = oneshot::channel();
        let work = async move {
            tokio::select! {
                biased;
                result = work => drop(done.send(result)),
                () = done.closed() => {}
            }
        };
        task.spawn(Box::pin(work.in_current_span()));
        result.await.ok()
    }

    /// Sends `addr` a packet that has no effect, except for a report if the port is closed.
    pub(crate) fn ping(&self, addr: SocketAddr) {
        if let Some(socket) = self.socket.upgrade() {
            socket.ping(addr);
        }
    }
}

/// Takes an endpoint that reports nothing. Only silence shows that one of its peers is dead.
impl From<Endpoint> for QuicEndpoint {
    fn from(quinn: Endpoint) -> Self {
        let closed_ports = ClosedPorts::new();
        Self {
            quinn,
            closed_ports,
            socket: Weak::new(),
            task: None,
            identity: None,
            listens: false,
            has_small_buffer: false,
            has_too_few: false,
            others: Vec::new(),
            spare: Arc::default(),
        }
    }
}

/// Makes a listening endpoint use `identity` for connections that it accepts from here on.
///
/// # Errors
/// `Invalid` for an unusable identity.
pub fn replace_identity(endpoint: &Endpoint, identity: &TlsIdentity) -> Result<(), NetError> {
    endpoint.set_server_config(Some(server_settings(identity)?));
    Ok(())
}

/// The most connections that wait for their handshake. Further ones are refused. Thousands of hosts may begin a job in
/// the same second.
const MAX_HANDSHAKES: usize = 4096;

/// Returns the configuration for accepting connections with `identity`.
///
/// # Errors
/// `Invalid` for an unusable identity.
pub fn server_settings(identity: &TlsIdentity) -> Result<ServerConfig, NetError> {
    let mut config = ServerConfig::with_crypto(Arc::new(tls::server_config(identity)?));
    let mut transport = transport();
    transport
        .max_concurrent_bidi_streams(VarInt::from_u32(MAX_STREAMS))
        // The connecting side sends keep-alives. A connection that it has abandoned then ends by itself.
        .keep_alive_interval(None);
    config.transport_config(Arc::new(transport));
    config.max_incoming(MAX_HANDSHAKES);
    Ok(config)
}

/// Returns the configuration for connecting with `identity`.
///
/// # Errors
/// `Invalid` for an unusable identity.
pub fn client_settings(identity: &TlsIdentity) -> Result<ClientConfig, NetError> {
    let mut config = ClientConfig::new(Arc::new(tls::client_config(identity)?));
    let mut transport = transport();
    transport
        // Nodes only answer on connections that they accepted, and open no streams there.
        .max_concurrent_bidi_streams(VarInt::from_u32(0))
        .keep_alive_interval(Some(KEEP_ALIVE));
    config.transport_config(Arc::new(transport));
    Ok(config)
}

/// Returns the transport settings that both directions share.
fn transport() -> TransportConfig {
    let mut mtu = MtuDiscoveryConfig::default();
    mtu.upper_bound(MAX_DATAGRAM);
    let idle = IdleTimeout::try_from(IDLE_TIMEOUT).expect("ten seconds are within range");
    let mut acks = AckFrequencyConfig::default();
    acks.ack_eliciting_threshold(VarInt::from_u32(PACKETS_PER_ACK))
        .max_ack_delay(Some(MAX_ACK_DELAY));
    // Ten large packets, as with TCP. The default is ten small ones, and takes three more round trips to grow.
    let mut cubic = quinn::congestion::CubicConfig::default();
    cubic.initial_window(10 * u64::from(MAX_DATAGRAM));
    let mut transport = TransportConfig::default();
    transport
        .congestion_controller_factory(Arc::new(cubic))
        .ack_frequency_config(Some(acks))
        .max_concurrent_uni_streams(VarInt::from_u32(0))
        .stream_receive_window(VarInt::from_u32(STREAM_WINDOW))
        .receive_window(VarInt::from_u32(CONNECTION_WINDOW))
        .send_window(u64::from(CONNECTION_WINDOW))
        // A block is of use only when it is complete. One after the other, blocks arrive sooner on average than in
        // turns.
        .send_fairness(false)
        // Until the client's address is confirmed, a server may send only three times the bytes that it received.
        // Larger packets would not fit the handshake into that.
        .initial_mtu(1200)
        .mtu_discovery_config(Some(mtu))
        .max_idle_timeout(Some(idle))
        // `None` turns off QUIC's unreliable datagrams, which nothing here uses.
        .datagram_receive_buffer_size(None);
    transport
}

/// Creates an endpoint on `socket`, which accepts connections if it `listens`. `addr` is for errors.
fn endpoint(
    socket: UdpSocket,
    identity: &TlsIdentity,
    listens: bool,
    addr: SocketAddr,
) -> Result<QuicEndpoint, NetError> {
    let server = listens.then(|| server_settings(identity)).transpose()?;
    let client = client_settings(identity)?;
    let mut config = EndpointConfig::default();
    config
        // Packets of the peer grow only up to the size that this endpoint declares, so both ends have to declare it.
        .max_udp_payload_size(MAX_DATAGRAM)
        .map_err(|e| tls_error("set up QUIC", e))?;
    let has_small_buffer =
        sockopt::socket_recv_buffer_size(&socket).is_ok_and(|size| size < MIN_DATA_BUFFER);
    let failed = |source| NetError::Bind { addr, source };
    let closed_ports = ClosedPorts::new();
    let socket = Arc::new(EndpointSocket::new(socket, closed_ports.clone()).map_err(failed)?);
    let (weak_socket, task) = (Arc::downgrade(&socket), EndpointTask::new());
    let quinn = Endpoint::new_with_abstract_socket(config, server, socket, Arc::clone(&task) as _);
    let mut quinn = quinn.map_err(failed)?;
    quinn.set_default_client_config(client);
    task.start(Weak::clone(&weak_socket));
    Ok(QuicEndpoint {
        quinn,
        closed_ports,
        socket: weak_socket,
        task: Some(task),
        identity: Some(Arc::new(identity.clone())),
        listens,
        has_small_buffer,
        has_too_few: false,
        others: Vec::new(),
        spare: Arc::default(),
    })
}

/// Returns the length of the largest IP packet that this host sends to `peer`; `None` if the kernel does not tell.
pub(crate) fn route_mtu(peer: SocketAddr) -> Option<u32> {
    let peer = SocketAddr::new(peer.ip().to_canonical(), peer.port());
    let socket = Socket::new(Domain::for_address(peer), Type::DGRAM, None).ok()?;
    // This looks up the route, and sends nothing.
    socket.connect(&peer.into()).ok()?;
    match peer {
        SocketAddr::V4(_) => sockopt::ip_mtu(&socket).ok(),
        SocketAddr::V6(_) => sockopt::ipv6_mtu(&socket).ok(),
    }
}

/// Opens a UDP socket with large buffers, which `shares` its port or not. One for IPv6 also serves IPv4.
fn bind(addr: SocketAddr, shares: bool) -> io::Result<UdpSocket> {
    let socket = Socket::new(Domain::for_address(addr), Type::DGRAM, Some(Protocol::UDP))?;
    if addr.is_ipv6() {
        // The system's default (`net.ipv6.bindv6only`) may be to refuse IPv4 on such a socket.
        socket.set_only_v6(false)?;
    }
    if shares {
        sockopt::set_socket_reuseport(&socket, true)?;
    }
    // Without CAP_NET_ADMIN, the kernel limits them to net.core.{r,w}mem_max. A smaller buffer is slower, but works.
    if sockopt::set_socket_recv_buffer_size_force(&socket, SOCKET_BUFFER).is_err() {
        let _ = socket.set_recv_buffer_size(SOCKET_BUFFER);
    }
    if sockopt::set_socket_send_buffer_size_force(&socket, SOCKET_BUFFER).is_err() {
        let _ = socket.set_send_buffer_size(SOCKET_BUFFER);
    }
    socket.set_nonblocking(true)?;
    socket.bind(&addr.into())?;
    Ok(socket.into())
}

#[cfg(test)]
mod tests {
    use millpond_proto::ClusterId;

    use super::*;
    use crate::ca::ClusterCa;
    use crate::tls::PeerRole;

    #[tokio::test]
    async fn the_buffer_of_a_stock_host_counts_as_small() {
        let ca = ClusterCa::create(&ClusterId([7; 16])).unwrap();
        let identity = ca.issue(PeerRole::Client).unwrap();
        let addr = SocketAddr::from((Ipv4Addr::LOCALHOST, 0));
        let socket = bind(addr, false).unwrap();
        sockopt::set_socket_recv_buffer_size(&socket, 212_992).unwrap();
        assert!(
            endpoint(socket, &identity, false, addr)
                .unwrap()
                .has_small_buffer
        );
    }

    #[tokio::test]
    async fn endpoints_are_too_few_only_below_what_the_cpus_could_keep_busy() {
        let ca = ClusterCa::create(&ClusterId([7; 16])).unwrap();
        let endpoint = QuicEndpoint::client(&ca.issue(PeerRole::Client).unwrap()).unwrap();
        let enough = endpoints_for_cpus();
        for count in [enough.saturating_sub(1), enough] {
            let spread = endpoint.clone().spread(count).unwrap();
            assert_eq!(spread.has_too_few, count < enough);
        }
    }
}
