//! QUIC endpoints with the settings that all of Millpond's connections use.
//!
//! The number of bytes per packet decides throughput and CPU time, so packets may grow up to [`MAX_DATAGRAM`].

pub(crate) mod closed_ports;
mod socket;

use std::io;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};
use std::sync::{Arc, Weak};
use std::time::Duration;

use quinn::{
    ClientConfig, Endpoint, EndpointConfig, IdleTimeout, MtuDiscoveryConfig, ServerConfig,
    TokioRuntime, TransportConfig, VarInt,
};
use socket2::{Domain, Protocol, Socket, Type};

use crate::NetError;
use crate::tls::{self, TlsIdentity, tls_error};
use closed_ports::ClosedPorts;
use socket::EndpointSocket;

/// The largest datagram in bytes.
// quinn sends up to ten datagrams in one system call, which the kernel limits to 64 KiB. Above 6553 bytes whole batches
// are lost without an error.
pub const MAX_DATAGRAM: u16 = 6500;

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
const SOCKET_BUFFER: usize = 4 << 20;

/// An endpoint, together with its reports of peers whose process has ended. With them, a
/// [`BlockClient`](crate::block_client::BlockClient) need not wait for such a peer.
#[derive(Debug, Clone)]
pub struct QuicEndpoint {
    /// The endpoint itself.
    pub quinn: Endpoint,
    pub(crate) closed_ports: ClosedPorts,
    /// The socket, which `quinn` owns.
    socket: Weak<EndpointSocket>,
}

impl QuicEndpoint {
    /// Creates an endpoint that listens on `addr` and can also connect to others, with the same identity.
    ///
    /// # Errors
    /// `Invalid` for an unusable identity; [`NetError::Bind`] if the port is taken.
    pub fn server(addr: SocketAddr, identity: &TlsIdentity) -> Result<Self, NetError> {
        let server = server_settings(identity)?;
        let client = client_settings(identity)?;
        let socket = bind(addr).map_err(|source| NetError::Bind { addr, source })?;
        endpoint(socket, Some(server), client, addr)
    }

    /// Creates an endpoint that only connects to others, on any free port.
    ///
    /// # Errors
    /// `Invalid` for an unusable identity; [`NetError::Bind`] if no port is free.
    pub fn client(identity: &TlsIdentity) -> Result<Self, NetError> {
        let client = client_settings(identity)?;
        let v6 = SocketAddr::from((Ipv6Addr::UNSPECIFIED, 0));
        let v4 = SocketAddr::from((Ipv4Addr::UNSPECIFIED, 0));
        // One socket serves IPv6 and IPv4. Hosts without IPv6 get a socket for IPv4 alone.
        let socket = bind(v6)
            .or_else(|_| bind(v4))
            .map_err(|source| NetError::Bind { addr: v4, source })?;
        endpoint(socket, None, client, v4)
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
        }
    }
}

/// Creates an endpoint as [`QuicEndpoint::server`] does, with the same errors, for callers that need no reports.
pub fn server_endpoint(addr: SocketAddr, identity: &TlsIdentity) -> Result<Endpoint, NetError> {
    Ok(QuicEndpoint::server(addr, identity)?.quinn)
}

/// Creates an endpoint as [`QuicEndpoint::client`] does, with the same errors, for callers that need no reports.
pub fn client_endpoint(identity: &TlsIdentity) -> Result<Endpoint, NetError> {
    Ok(QuicEndpoint::client(identity)?.quinn)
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
    let mut transport = TransportConfig::default();
    transport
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

/// Creates an endpoint on `socket`. `addr` is for errors.
fn endpoint(
    socket: UdpSocket,
    server: Option<ServerConfig>,
    client: ClientConfig,
    addr: SocketAddr,
) -> Result<QuicEndpoint, NetError> {
    let mut config = EndpointConfig::default();
    config
        // Packets of the peer grow only up to the size that this endpoint declares, so both ends have to declare it.
        .max_udp_payload_size(MAX_DATAGRAM)
        .map_err(|e| tls_error("set up QUIC", e))?;
    let failed = |source| NetError::Bind { addr, source };
    let closed_ports = ClosedPorts::new();
    let socket = Arc::new(EndpointSocket::new(socket, closed_ports.clone()).map_err(failed)?);
    let for_pings = Arc::downgrade(&socket);
    let quinn = Endpoint::new_with_abstract_socket(config, server, socket, Arc::new(TokioRuntime));
    let mut quinn = quinn.map_err(failed)?;
    quinn.set_default_client_config(client);
    Ok(QuicEndpoint {
        quinn,
        closed_ports,
        socket: for_pings,
    })
}

/// Opens a UDP socket with large buffers. One for IPv6 also serves IPv4.
fn bind(addr: SocketAddr) -> io::Result<UdpSocket> {
    let socket = Socket::new(Domain::for_address(addr), Type::DGRAM, Some(Protocol::UDP))?;
    if addr.is_ipv6() {
        // The system's default (`net.ipv6.bindv6only`) may be to refuse IPv4 on such a socket.
        socket.set_only_v6(false)?;
    }
    // The kernel limits these to net.core.{r,w}mem_max. A smaller buffer is slower, but works.
    let _ = socket.set_recv_buffer_size(SOCKET_BUFFER);
    let _ = socket.set_send_buffer_size(SOCKET_BUFFER);
    socket.set_nonblocking(true)?;
    socket.bind(&addr.into())?;
    Ok(socket.into())
}
