//! The port of a coordinator. A connection that begins with a TLS handshake names the server that it wants:
//! `group-member` is for coordinators of the same group, any other name is for nodes and clients. Each has its own
//! certificate authority. Connections without TLS are served in plain text.

use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use millpond_net::tls::{PeerIdentity, PeerRole, identity_in_chain};
use rustls::server::Acceptor;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{Semaphore, mpsc};
use tokio_rustls::LazyConfigAcceptor;
use tokio_rustls::server::TlsStream;
use tokio_stream::Stream;
use tokio_util::either::Either;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use tonic::transport::server::Connected;

use super::own_host::needs_no_token;
use super::peers::CoordinatorPeers;

/// First byte of a TLS handshake record (RFC 8446, 5.1). HTTP/2 begins with a different one.
const TLS_HANDSHAKE: u8 = 0x16;

/// Time limit for a connection to send its first byte and finish the TLS handshake.
const IDENTIFY_TIMEOUT: Duration = Duration::from_secs(10);

/// Largest number of connections whose caller is not identified yet. Further ones wait in the kernel's queue.
const MAX_UNIDENTIFIED: usize = 1024;

/// The caller at the other end of a connection.
#[derive(Debug, Clone)]
pub struct Caller {
    /// The caller's address.
    pub addr: SocketAddr,
    /// `true`: the connection uses TLS.
    pub uses_tls: bool,
    /// `true`: the caller is a user of this host who needs no token.
    pub is_own_host: bool,
    /// The holder of the certificate that the caller has shown. `None` without a certificate.
    pub holder: Option<Arc<PeerIdentity>>,
    /// The certificate of the cluster's authority that checked the caller, as PEM. `None` for other coordinators, which
    /// have an authority of their own, and without TLS.
    pub authority: Option<Arc<str>>,
}

impl Caller {
    /// Reports whether the caller has proved to be a coordinator of this group.
    pub(crate) fn is_coordinator(&self) -> bool {
        self.role() == Some(PeerRole::GroupMember)
    }

    /// Returns the role in the caller's certificate. `None` without a certificate.
    pub fn role(&self) -> Option<PeerRole> {
        self.holder.as_ref().map(|holder| holder.role)
    }
}

/// Identified connections, for the gRPC server.
#[derive(Debug)]
pub struct IncomingConnections {
    ready: mpsc::Receiver<CallerConnection>,
}

impl IncomingConnections {
    /// Accepts connections of `listener` until `stop` is cancelled. `loopback` is the additional port for
    /// administrators of this host, if there is one.
    pub fn new(
        listener: TcpListener,
        loopback: Option<TcpListener>,
        only_own_user: bool,
        peers: &Arc<CoordinatorPeers>,
        tasks: &TaskTracker,
        stop: CancellationToken,
    ) -> Self {
        // One place is enough, because each identified connection has a task of its own that waits for it.
        let (sender, ready) = mpsc::channel(1);
        let unidentified = Arc::new(Semaphore::new(MAX_UNIDENTIFIED));
        for listener in [listener].into_iter().chain(loopback) {
            let acceptor = ConnectionAcceptor {
                listener,
                only_own_user,
                peers: Arc::clone(peers),
                sender: sender.clone(),
                unidentified: Arc::clone(&unidentified),
                tasks: tasks.clone(),
            };
            tasks.spawn(stop.clone().run_until_cancelled_owned(acceptor.run()));
        }
        Self { ready }
    }
}

impl Stream for IncomingConnections {
    type Item = io::Result<CallerConnection>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        self.ready.poll_recv(cx).map(|next| next.map(Ok))
    }
}

/// Accepts connections of one port, and identifies their callers.
struct ConnectionAcceptor {
    listener: TcpListener,
    only_own_user: bool,
    peers: Arc<CoordinatorPeers>,
    sender: mpsc::Sender<CallerConnection>,
    unidentified: Arc<Semaphore>,
    tasks: TaskTracker,
}

impl ConnectionAcceptor {
    /// Accepts connections until the task is cancelled. Each is identified in a task of its own, so a slow caller
    /// delays nobody.
    async fn run(self) {
        loop {
            let (stream, addr) = match self.listener.accept().await {
                Ok(accepted) => accepted,
                // The process may be out of file descriptors. Connections that exist go on.
                Err(error) => {
                    tracing::warn!(%error, "cannot accept a connection");
                    tokio::time::sleep(Duration::from_millis(50)).await;
                    continue;
                }
            };
            // On a port for IPv4 and IPv6, an IPv4 caller has an address like `::ffff:127.0.0.1`.
            let addr = SocketAddr::new(addr.ip().to_canonical(), addr.port());
            let Ok(permit) = Arc::clone(&self.unidentified).acquire_owned().await else {
                return;
            };
            let (peers, sender) = (Arc::clone(&self.peers), self.sender.clone());
            let only_own_user = self.only_own_user;
            self.tasks.spawn(async move {
                let identified = identify_caller(stream, addr, only_own_user, &peers);
                let identified = tokio::time::timeout(IDENTIFY_TIMEOUT, identified).await;
                // Released before the connection is passed on: a busy server must not keep other callers from being
                // identified.
                drop(permit);
                match identified {
                    // The server drops its end of the channel when it stops.
                    Ok(Ok(connection)) => drop(sender.send(connection).await),
                    Ok(Err(error)) => tracing::debug!(%addr, %error, "connection refused"),
                    Err(_) => tracing::debug!(%addr, "connection refused: no handshake within the time limit"),
                }
            });
        }
    }
}

/// Finds out who is at the other end of `stream`, and finishes the TLS handshake if there is one.
async fn identify_caller(
    stream: TcpStream,
    addr: SocketAddr,
    only_own_user: bool,
    peers: &CoordinatorPeers,
) -> io::Result<CallerConnection> {
    // Calls are short messages, which must not wait for more data to fill a packet.
    stream.set_nodelay(true)?;
    let mut first = [0];
    // Peeked, not read: the byte belongs to the TLS or HTTP/2 session that follows.
    if stream.peek(&mut first).await? == 0 {
        return Err(io::ErrorKind::UnexpectedEof.into());
    }
    if first != [TLS_HANDSHAKE] {
        let is_own_host = needs_no_token(addr, stream.local_addr()?, only_own_user).await;
        let caller = Caller {
            addr,
            uses_tls: false,
            is_own_host,
            holder: None,
            authority: None,
        };
        return Ok(CallerConnection {
            caller,
            stream: Either::Left(stream),
        });
    }
    // The certificate to show depends on the server name in the first message, so that is read before the handshake
    // goes on.
    let hello = LazyConfigAcceptor::new(Acceptor::default(), stream).await?;
    let name = hello.client_hello().server_name().map(str::to_owned);
    let server_tls = peers
        .server_tls_for(name.as_deref())
        .ok_or_else(|| io::Error::other("the cluster has no certificate authority yet"))?;
    let stream = hello.into_stream(Arc::clone(&server_tls.tls)).await?;
    let holder = match stream.get_ref().1.peer_certificates() {
        // Clients without a certificate show a token instead.
        None => None,
        chain => Some(Arc::new(
            identity_in_chain(chain).map_err(io::Error::other)?,
        )),
    };
    let caller = Caller {
        addr,
        uses_tls: true,
        is_own_host: false,
        holder,
        authority: server_tls.authority.clone(),
    };
    // Only the group's own authority can make a caller a coordinator. The cluster's authority signs certificates for
    // nodes and clients alone.
    if server_tls.authority.is_none() != caller.is_coordinator() {
        return Err(io::Error::other(
            "the certificate is for another kind of caller",
        ));
    }
    Ok(CallerConnection {
        caller,
        stream: Either::Right(Box::new(stream)),
    })
}

/// A connection with its identified caller.
#[derive(Debug)]
pub struct CallerConnection {
    caller: Caller,
    /// The byte stream, without or with TLS.
    stream: Either<TcpStream, Box<TlsStream<TcpStream>>>,
}

impl Connected for CallerConnection {
    type ConnectInfo = Caller;

    fn connect_info(&self) -> Caller {
        self.caller.clone()
    }
}

impl AsyncRead for CallerConnection {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_read(cx, buf)
    }
}

impl AsyncWrite for CallerConnection {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        data: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(cx, data)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}
