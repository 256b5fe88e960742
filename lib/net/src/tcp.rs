//! Block requests over TCP, for networks with small packets or without UDP. The frames are those of QUIC streams.
//!
//! A connection carries one request at a time. So no request waits behind the bytes of another, and an abandoned
//! response costs only its own connection. Both ends know from the frames how many bytes belong to a request.
//! Only reads of cached blocks from a far node are pipelined: they queue on one connection.
//!
//! Both ends show their certificates in a TLS handshake. All frames travel in its records, except the data of long
//! reads: those are [sealed](crate::seal) already, or both ends want them without encryption.
//!
//! | module | contains |
//! |---|---|
//! | `connection` | a connection, and the two directions of one request on it |
//! | `handshake` | the TLS handshake, by rustls |
//! | `records` | the TLS records that follow it |
//! | `socket` | sending records, raw bytes between them, and files |

pub(crate) mod budget;
mod connection;
mod handshake;
mod records;
mod socket;

#[cfg(fuzzing)]
pub use records::against_rustls::compare_with_rustls;

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwap;
use millpond_proto::wire::frame::{CLEAR_ALPN, SEALED_ALPN};
use socket2::{SockRef, TcpKeepalive};
use tokio::net::{TcpListener, TcpStream};

use crate::NetError;
use crate::address::listen_tcp;
use crate::quic::{self, KEEP_ALIVE};
use crate::tls::{self, TlsIdentity};

pub(crate) use connection::{TcpConnection, TcpReceiveHalf, TcpSendHalf};
pub(crate) use handshake::{accept, connect};

/// Number of ports that are tried until one is free for both QUIC and TCP.
const PORT_TRIES: u32 = 20;

/// The encryption of block data on their way over TCP. Everything else is always encrypted.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub enum Encryption {
    /// All data are encrypted.
    #[default]
    On,
    /// A client asks for data without encryption, and takes them encrypted from nodes that demand it. A node permits
    /// clients to ask.
    Off,
}

impl std::str::FromStr for Encryption {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        match text {
            "on" => Ok(Self::On),
            "off" => Ok(Self::Off),
            _ => Err(format!("{text:?} is neither on nor off")),
        }
    }
}

/// The way in which a connection carries the data of reads, as agreed in its handshake.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum TcpMode {
    /// Always in the records of TLS.
    Encrypted,
    /// Outside of them if they are sealed.
    Sealed,
    /// Outside of them, sealed or not.
    Clear,
}

impl TcpMode {
    /// Returns the mode that the selected application `protocol` stands for.
    fn of(protocol: Option<&[u8]>) -> Self {
        match protocol {
            Some(CLEAR_ALPN) => Self::Clear,
            Some(SEALED_ALPN) => Self::Sealed,
            _ => Self::Encrypted,
        }
    }

    /// Reports whether a node may send `len` bytes as they are in their file, and leave their check
    /// to the client. That saves no time for short ranges.
    pub(crate) const fn is_long(self, len: u32) -> bool {
        match self {
            Self::Encrypted | Self::Sealed => len >= 256 << 10,
            Self::Clear => len >= 16 << 10,
        }
    }
}

/// A TCP port for block requests.
#[derive(Debug)]
pub struct TcpEndpoint {
    pub(crate) listener: TcpListener,
    pub(crate) identity: TcpIdentity,
}

/// The identity that a [`TcpEndpoint`] uses. Clones are cheap and share it.
#[derive(Clone)]
pub struct TcpIdentity {
    config: Arc<ArcSwap<rustls::ServerConfig>>,
    encryption: Encryption,
}

/// Listens on `addr` for QUIC and for TCP. Port 0 chooses one that is free for both. Needs a tokio runtime.
///
/// # Errors
/// The errors of [`quic::QuicEndpoint::server`] and [`TcpEndpoint::bind`].
pub fn listen(
    addr: SocketAddr,
    identity: &TlsIdentity,
    encryption: Encryption,
) -> Result<(quic::QuicEndpoint, TcpEndpoint), NetError> {
    let mut tries = PORT_TRIES;
    loop {
        let endpoint = quic::QuicEndpoint::server(addr, identity)?;
        let taken = endpoint.quinn.local_addr();
        let taken = taken.map_err(|source| NetError::Bind { addr, source })?;
        match TcpEndpoint::bind(taken, identity, encryption) {
            Ok(tcp) => return Ok((endpoint, tcp)),
            // The system chose a port that is free for UDP. Another process may use the same number for TCP.
            Err(NetError::Bind { .. }) if addr.port() == 0 && tries > 0 => tries -= 1,
            Err(error) => return Err(error),
        }
    }
}

impl TcpEndpoint {
    /// Listens on `addr`. With [`Encryption::Off`], clients may ask for data without encryption. Needs a tokio runtime.
    ///
    /// # Errors
    /// `Invalid` for an unusable identity; [`NetError::Bind`] if the port is taken.
    pub fn bind(
        addr: SocketAddr,
        identity: &TlsIdentity,
        encryption: Encryption,
    ) -> Result<Self, NetError> {
        let config = server_settings(identity, encryption)?;
        Ok(Self {
            listener: listen_tcp(addr).map_err(|source| NetError::Bind { addr, source })?,
            identity: TcpIdentity {
                config: Arc::new(ArcSwap::from_pointee(config)),
                encryption,
            },
        })
    }

    /// Returns the endpoint's identity, with which it can be replaced later.
    pub fn identity(&self) -> TcpIdentity {
        self.identity.clone()
    }
}

impl TcpIdentity {
    /// Uses `identity` for connections that are accepted from here on.
    ///
    /// # Errors
    /// `Invalid` for an unusable identity.
    pub fn replace(&self, identity: &TlsIdentity) -> Result<(), NetError> {
        let config = server_settings(identity, self.encryption)?;
        self.config.store(Arc::new(config));
        Ok(())
    }

    /// Returns the TLS settings for the next connection.
    pub(crate) fn config(&self) -> Arc<rustls::ServerConfig> {
        self.config.load_full()
    }
}

millpond_proto::debug_fields!(TcpIdentity { encryption });

/// Returns the TLS settings of a node that demands encryption, or does not.
fn server_settings(
    identity: &TlsIdentity,
    encryption: Encryption,
) -> Result<rustls::ServerConfig, NetError> {
    let mut config = tls::tcp_server_config(identity)?;
    if encryption == Encryption::Off {
        // In the first place, because the server's order decides among those that a client offers.
        config.alpn_protocols.insert(0, CLEAR_ALPN.to_vec());
    }
    Ok(config)
}

/// Returns the TLS settings for a connection on which the client wants to read without encryption.
pub(crate) fn ask_for_clear(config: &rustls::ClientConfig) -> rustls::ClientConfig {
    let mut config = config.clone();
    // Beside the usual protocol, which a node selects that demands encryption.
    config.alpn_protocols.insert(0, CLEAR_ALPN.to_vec());
    config
}

/// Makes the kernel send small writes at once, and end the connection if the peer acknowledges nothing for about
/// `silence`.
pub(crate) fn configure_socket(stream: &TcpStream, silence: Duration) -> io::Result<()> {
    stream.set_nodelay(true)?;
    let socket = SockRef::from(stream);
    // The timeout below counts only while data wait for an acknowledgement. Keep-alives are such data on a connection
    // that is otherwise quiet.
    let keepalive = TcpKeepalive::new()
        .with_time(KEEP_ALIVE)
        .with_interval(KEEP_ALIVE);
    socket.set_tcp_keepalive(&keepalive)?;
    // By default Linux retransmits to a dead peer for about a quarter of an hour before it ends the connection.
    socket.set_tcp_user_timeout(Some(silence))
}
