//! A pool of TCP connections to one peer. Each connection carries one request at a time.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::{Duration, Instant as StdInstant};

use futures::FutureExt;
use nix::sys::socket::{setsockopt, sockopt};
use parking_lot::Mutex;
use quinn::Connection;
use rustls::pki_types::ServerName;
use tokio::net::{TcpSocket, TcpStream};
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore};
use tokio::task::JoinHandle;
use tokio::time::{Instant, timeout_at};
use tracing::{debug, info};

use super::ClientState;
use super::choice::TransportChoice;
use super::idle::MAX_IDLE;
use super::link::datagram_len;
use super::peer::{PeerExchange, PeerState};
use crate::NetError;
use crate::lane::Lane;
use crate::stream::{ReceiveHalf, SendHalf};
use crate::tcp::budget::SocketShare;
use crate::tcp::{self, Encryption, TcpConnection, configure_socket};

/// The most connections to one peer for blocks, and the most for questions. Further requests wait,
/// or take QUIC if they may.
const MAX_CONNECTIONS: usize = 128;

/// Connections that requests may use at one peer without QUIC, even if the process has too many.
/// One waits for changes all the time.
const MIN_CONNECTIONS: usize = 4;

/// Longest wait for a new connection, if the request may take an open one over QUIC instead.
pub(super) const DIAL_PATIENCE: Duration = Duration::from_millis(100);

/// The connections to one peer.
pub(super) struct TcpPool {
    /// Idle connections with the time of their last use, the most recent last.
    // Taking the most recent first leaves the others unused, so that a pool shrinks after a burst.
    idle: Mutex<Vec<(TcpConnection, StdInstant)>>,
    permits: Arc<Semaphore>,
    question_permits: Arc<Semaphore>,
    /// The number of connections that are lent or being made.
    in_use: AtomicUsize,
    /// Signals that one of these has come back, or is closed.
    on_return: Notify,
    /// Set once the log says that the peer demands encryption.
    told_encrypted: AtomicBool,
}

/// A connection that one request uses. When dropped, it returns to the pool if it can be used again.
pub(super) struct TcpLease {
    connection: Option<TcpConnection>,
    pool: Arc<TcpPool>,
    _permit: OwnedSemaphorePermit,
}

impl TcpPool {
    pub(super) fn new() -> Self {
        Self {
            idle: Mutex::default(),
            permits: Arc::new(Semaphore::new(MAX_CONNECTIONS)),
            question_permits: Arc::new(Semaphore::new(MAX_CONNECTIONS)),
            in_use: AtomicUsize::new(0),
            on_return: Notify::new(),
            told_encrypted: AtomicBool::new(false),
        }
    }

    /// Closes the idle connections.
    pub(super) fn close(&self) {
        self.idle.lock().clear();
    }

    /// Closes the connections that have been idle for [`MAX_IDLE`].
    pub(super) fn close_idle(&self) {
        (self.idle.lock()).retain(|(_, used)| used.elapsed() <= MAX_IDLE);
    }

    /// Keeps `connection` for a later request.
    pub(super) fn add(&self, connection: TcpConnection) {
        self.idle.lock().push((connection, StdInstant::now()));
    }

    /// Lends an idle connection to the request that holds `permit`. Returns the permit if there is none.
    fn lend(
        self: &Arc<Self>,
        permit: OwnedSemaphorePermit,
    ) -> Result<TcpLease, OwnedSemaphorePermit> {
        match self.take() {
            Some(connection) => Ok(TcpLease::new(Some(connection), self, permit)),
            None => Err(permit),
        }
    }

    /// Takes an idle connection out of the pool for good, for pipelined reads.
    pub(super) fn take_for_pipeline(&self) -> Option<(TcpConnection, OwnedSemaphorePermit)> {
        let permit = Arc::clone(&self.permits).try_acquire_owned().ok()?;
        let connection = self.take()?;
        // Other requests wait for permits, which a pipeline keeps while it is idle too.
        if self.permits.available_permits() >= MAX_CONNECTIONS / 2 {
            return Some((connection, permit));
        }
        self.add(connection);
        None
    }

    /// Takes an idle connection that the peer has not closed, the most recently used first.
    fn take(&self) -> Option<TcpConnection> {
        loop {
            let (connection, used) = self.idle.lock().pop()?;
            if used.elapsed() > MAX_IDLE {
                // All remaining connections were idle for longer still.
                self.idle.lock().clear();
                return None;
            }
            let Some(mut recv) = connection.idle_input() else {
                continue;
            };
            // If there is something to read before any request was sent, the peer has closed the connection.
            if recv.fill().now_or_never().is_none() {
                return Some(connection);
            }
        }
    }
}

impl TcpLease {
    /// Lends `connection`, or with `None` one that is still to be made.
    fn new(
        connection: Option<TcpConnection>,
        pool: &Arc<TcpPool>,
        permit: OwnedSemaphorePermit,
    ) -> Self {
        pool.in_use.fetch_add(1, Ordering::Relaxed);
        Self {
            connection,
            pool: Arc::clone(pool),
            _permit: permit,
        }
    }

    /// Returns the two directions for the request; `None` if the connection is broken.
    fn into_exchange(self) -> Option<PeerExchange> {
        let (send, recv) = self.connection.as_ref()?.exchange()?;
        let (send, recv) = (SendHalf::Tcp(send), ReceiveHalf::Tcp(recv));
        Some(PeerExchange::over_tcp(send, recv, self))
    }
}

impl Drop for TcpLease {
    fn drop(&mut self) {
        if let Some(connection) = self.connection.take().filter(TcpConnection::is_free) {
            self.pool.add(connection);
        }
        self.pool.in_use.fetch_sub(1, Ordering::Relaxed);
        self.pool.on_return.notify_one();
    }
}

millpond_proto::debug_fields!(TcpLease {});

impl PeerState {
    /// Returns an idle or new connection for one request, by `deadline`.
    pub(super) async fn open_tcp(
        self: &Arc<Self>,
        shared: &Arc<ClientState>,
        lane: Lane,
        deadline: Instant,
    ) -> Result<PeerExchange, NetError> {
        let timeout = || NetError::Timeout {
            node: self.node,
            doing: "connecting to",
        };
        let pool = &self.pool;
        let permits = match lane {
            Lane::Data | Lane::FillAhead => &pool.permits,
            Lane::Question => &pool.question_permits,
        };
        let permit = Arc::clone(permits).acquire_owned();
        // The semaphore is never closed.
        let permit = timeout_at(deadline, permit).await.map_err(|_| timeout())?;
        let mut permit = permit.map_err(|_| timeout())?;
        let lease = loop {
            permit = match pool.lend(permit) {
                Ok(idle) => break idle,
                Err(permit) => permit,
            };
            // Those who wait for a connection that was lost learn here that the peer is down.
            self.admit().inspect_err(|_| pool.on_return.notify_one())?;
            let is_needed = pool.in_use.load(Ordering::Relaxed) < MIN_CONNECTIONS;
            if let Some(share) =
                SocketShare::try_take().or_else(|| is_needed.then(SocketShare::take))
            {
                let dial = self.start_tcp_dial(shared, permit, share, None);
                let dialled = timeout_at(deadline, dial).await.map_err(|_| timeout())?;
                let dialled = dialled.unwrap_or_else(|_| Err("the attempt was cancelled".into()));
                break dialled.map_err(|why| self.not_connected(why))?;
            }
            let returned = timeout_at(deadline, pool.on_return.notified()).await;
            returned.map_err(|_| timeout())?;
        };
        (lease.into_exchange()).ok_or_else(|| self.lost("it is closed already"))
    }

    /// Returns a connection for a request that moves block data, if TCP is chosen for them and a connection is to be had
    /// soon. Otherwise the request takes `quic`, so a peer never fails only because of TCP.
    pub(super) async fn try_tcp(
        self: &Arc<Self>,
        shared: &Arc<ClientState>,
        quic: &Connection,
        deadline: Instant,
    ) -> Option<PeerExchange> {
        let choice = self.transport(&shared.config)?;
        let retries = matches!(choice, TransportChoice::TcpFails(_))
            && self
                .link
                .lock()
                .path
                .as_mut()?
                .take_retry(StdInstant::now());
        if !choice.takes_tcp() && !retries {
            return None;
        }
        let pool = &self.pool;
        let permit = Arc::clone(&pool.permits).try_acquire_owned().ok()?;
        if retries {
            let share = SocketShare::try_take()?;
            drop(self.start_tcp_dial(shared, permit, share, Some(quic.clone())));
            return None;
        }
        let lease = match pool.lend(permit) {
            Ok(idle) => idle,
            Err(permit) => {
                let share = SocketShare::try_take()?;
                let dial = self.start_tcp_dial(shared, permit, share, Some(quic.clone()));
                // QUIC sends only while its process runs, so a starved node would need far longer.
                let until = match self.health.is_starved() {
                    true => deadline,
                    false => deadline.min(Instant::now() + DIAL_PATIENCE),
                };
                timeout_at(until, dial).await.ok()?.ok()?.ok()?
            }
        };
        lease.into_exchange()
    }

    /// Returns an idle connection for a look-up, if block data take TCP beside QUIC. A look-up never
    /// waits for a new one: it takes QUIC then, and has one made for later.
    pub(super) fn try_tcp_for_look_up(
        self: &Arc<Self>,
        shared: &Arc<ClientState>,
    ) -> Option<PeerExchange> {
        let quic = self.link.lock().usable(&self.metrics)?;
        if !self.transport(&shared.config)?.takes_tcp() {
            return None;
        }
        let permits = &self.pool.question_permits;
        match self
            .pool
            .lend(Arc::clone(permits).try_acquire_owned().ok()?)
        {
            Ok(idle) => idle.into_exchange(),
            Err(permit) => {
                // One at a time, so that a burst of look-ups is not also one of handshakes.
                if permits.available_permits() == MAX_CONNECTIONS - 1 {
                    let share = SocketShare::try_take()?;
                    drop(self.start_tcp_dial(shared, permit, share, Some(quic)));
                }
                None
            }
        }
    }

    /// Connects in a task of its own, which records the result and keeps the connection even if the request is gone.
    /// Only without a connection over `quic` does a failure pause the peer.
    fn start_tcp_dial(
        self: &Arc<Self>,
        shared: &Arc<ClientState>,
        permit: OwnedSemaphorePermit,
        share: SocketShare,
        quic: Option<Connection>,
    ) -> JoinHandle<Result<TcpLease, Arc<str>>> {
        let (peer, in_task) = (Arc::clone(self), Arc::clone(shared));
        let mut lease = TcpLease::new(None, &self.pool, permit);
        shared.tasks.spawn(async move {
            let dialling = peer.dial_tcp(&in_task, quic.as_ref());
            let dialled = (peer.health)
                .connect_within(in_task.config.connect_timeout, dialling)
                .await;
            let failure = dialled.as_ref().err();
            if quic.is_none() {
                peer.record_attempt(failure);
            } else {
                peer.metrics.connect_ended(failure.is_none());
                if let Some(path) = &mut peer.link.lock().path {
                    path.record_tcp(failure.cloned(), StdInstant::now());
                }
            }
            lease.connection.insert(dialled?).share = Some(share);
            Ok(lease)
        })
    }

    /// Connects to the peer over TCP, along the path of `quic` if there is one, and completes the TLS handshake.
    pub(super) async fn dial_tcp(
        &self,
        shared: &ClientState,
        quic: Option<&Connection>,
    ) -> Result<TcpConnection, Arc<str>> {
        let Some(mut tls) = shared.tls.load_full() else {
            return Err("there is no certificate to show yet".into());
        };
        let wants_clear = shared.config.encryption == Encryption::Off;
        if wants_clear {
            tls = Arc::new(tcp::ask_for_clear(&tls));
        }
        let name = ServerName::try_from(self.node.to_string()).map_err(|e| e.to_string())?;
        let (tls, name) = (&tls, &name);
        let connect = |addr| async move {
            let stream = match quic {
                Some(quic) => connect_beside(quic).await?,
                None => TcpStream::connect(addr).await?,
            };
            configure_socket(&stream, shared.config.silence_timeout)?;
            tcp::connect(stream, Arc::clone(tls), name.clone()).await
        };
        let connected = match quic {
            Some(quic) => connect(quic.remote_address()).await,
            None => self.health.address.connect(connect).await,
        };
        let connection = connected.map_err(|error| error.to_string())?;
        let is_clear = connection.is_clear();
        debug!(node = %self.node, addr = self.addr, is_clear, "connected over TCP");
        if wants_clear && !is_clear {
            self.tell_encrypted();
        }
        Ok(connection)
    }

    /// Says in the log that the peer demands encryption, the first time that it does.
    fn tell_encrypted(&self) {
        if !self.pool.told_encrypted.swap(true, Ordering::Relaxed) {
            info!(
                node = %self.node,
                "the node demands encryption, so its data stay encrypted; start it with --encryption off to change that"
            );
        }
    }
}

/// Connects to the address of `quic`, with packets no longer than those that it has found to arrive.
// Where a link drops long packets without a report, QUIC does with shorter ones, and TCP would hang.
async fn connect_beside(quic: &Connection) -> io::Result<TcpStream> {
    let mut addr = quic.remote_address();
    addr.set_ip(addr.ip().to_canonical());
    let socket = match addr {
        SocketAddr::V4(_) => TcpSocket::new_v4()?,
        SocketAddr::V6(_) => TcpSocket::new_v6()?,
    };
    // The header of TCP is 12 bytes longer than that of UDP.
    let segment_len = u32::from(datagram_len(quic)) - 12;
    // Some sandboxes refuse the option.
    let _ = setsockopt(&socket, sockopt::TcpMaxSeg, &segment_len);
    socket.connect(addr).await
}
