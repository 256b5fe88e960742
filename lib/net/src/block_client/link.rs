//! Connects to one peer, and pauses it after a failure.
//!
//! With [`Transport::Auto`], QUIC is tried first. If it is late, TCP is tried beside it within the same time limit, so a
//! dead peer costs one wait.

use std::io;
use std::net::SocketAddr;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use futures::future::{BoxFuture, Shared as SharedFuture};
use millpond_proto::reachability::UnreachableNode;
use quinn::Connection;
use tokio::time::{Instant, timeout, timeout_at};
use tokio_util::task::AbortOnDropHandle;
use tracing::{debug, info};

use super::choice::{PathFacts, TransportChoice};
use super::flows::Flows;
use super::health::breaker::PeerPaused;
use super::peer::PeerState;
use super::{BlockClientConfig, CLOSE_CODE, ClientState, Transport};
use crate::cpu_shortage::stretch;
use crate::metrics::BlockClientMetrics;
use crate::quic::QuicEndpoint;
use crate::tcp::Encryption;
use crate::{NetError, clock, quic};

/// Time for which QUIC is tried alone.
// Shorter than the time after which readers doubt a node, and longer than a handshake across a continent.
const QUIC_HEAD_START: Duration = Duration::from_millis(150);

/// The end of an attempt to connect: the QUIC connection, `None` if the peer answers only over TCP, or the error.
type Dialled = Result<Option<Connection>, Arc<str>>;

/// An attempt to connect that several requests can wait for.
type Dial = SharedFuture<BoxFuture<'static, Dialled>>;

/// The QUIC connection to a peer. It is locked before the record of the peer's health.
#[derive(Default)]
pub(super) struct PeerLink {
    connection: Option<Connection>,
    pub(super) flows: Flows,
    /// The task that closes `connection` when the peer's process has ended.
    port_watch: Option<AbortOnDropHandle<()>>,
    /// The connection attempt in progress, shared by all requests that wait for it.
    dial: Option<Dial>,
    /// `None` unless the transport is chosen automatically and the peer has answered since its last failure.
    pub(super) path: Option<PathFacts>,
    /// The transport that was in use when the connection was closed as idle.
    idle_choice: Option<TransportChoice>,
    /// True when the peer has left or has another address. A new connection is then not kept.
    retired: bool,
}

impl PeerState {
    /// Reports whether a request would fail at once, because the peer is paused after a failure.
    pub(super) fn is_down(&self) -> bool {
        self.health
            .record
            .lock()
            .breaker
            .pause(clock::now())
            .is_some()
    }

    /// Describes the peer's last failure; `None` if it has answered since.
    pub(super) fn failure(&self) -> Option<UnreachableNode> {
        let record = self.health.record.lock();
        let failures = record.breaker.failures();
        (failures > 0).then(|| UnreachableNode {
            node: self.node,
            addr: self.addr.clone(),
            failures,
            why: record.last_failure.to_string(),
        })
    }

    /// Closes the circuit breaker, because the peer has answered.
    pub(super) fn record_answer(&self) {
        let breaker = &mut self.health.record.lock().breaker;
        if breaker.failures() > 0 {
            info!(node = %self.node, addr = self.addr, "node answers again");
        }
        breaker.succeed();
    }

    /// Ends the pause after a failure.
    pub(super) fn end_pause(&self) {
        self.health.record.lock().breaker.end_pause(clock::now());
    }

    /// Returns the address at the other end of the QUIC connection, if there is one.
    pub(super) fn connected_address(&self) -> Option<SocketAddr> {
        Some(self.link.lock().connection.as_ref()?.remote_address())
    }

    /// Returns the number of datagrams that the QUIC connections have received.
    pub(super) fn received_datagrams(&self) -> u64 {
        let link = self.link.lock();
        let all = link.connection.iter().chain(link.flows.connections());
        all.map(|connection| connection.stats().udp_rx.datagrams)
            .sum()
    }

    /// Closes the connection. Requests on it fail.
    pub(super) fn close(&self, why: &[u8]) {
        self.link.lock().flows.close(why);
        if let Some(connection) = self.give_up_connection() {
            connection.close(CLOSE_CODE, why);
        }
    }

    /// Drops the QUIC connection, which closes once no request uses it. The next one connects again.
    pub(super) fn drop_idle_connection(&self, config: &BlockClientConfig) {
        let choice = self.transport(config);
        let mut link = self.link.lock();
        if link.take(&self.metrics).is_some() {
            link.idle_choice = choice;
        }
    }

    /// Gives up the connection without closing it, so that requests on it can still end.
    pub(super) fn retire(&self) {
        drop(self.give_up_connection());
    }

    /// Closes the idle connections to the socket and over TCP. Returns the QUIC connection, for the caller to close or to
    /// drop. One that is established later is not kept.
    fn give_up_connection(&self) -> Option<Connection> {
        self.socket.close();
        self.pool.close();
        self.pipelines.close();
        let mut link = self.link.lock();
        link.retired = true;
        link.take(&self.metrics)
    }

    /// Returns the transport in use; `None` if it is chosen automatically, and the peer has not answered yet.
    pub(super) fn transport(&self, config: &BlockClientConfig) -> Option<TransportChoice> {
        if config.transport != Transport::Auto {
            return Some(TransportChoice::Configured(config.transport));
        }
        let link = self.link.lock();
        let wants_clear = config.encryption == Encryption::Off;
        let datagram_len = link.connection.as_ref().map_or(0, datagram_len);
        match &link.path {
            Some(path) => Some(path.choose(datagram_len, wants_clear, clock::now())),
            None => link.idle_choice.clone(),
        }
    }

    /// Fails if the peer is paused. Otherwise a connection may be attempted.
    pub(super) fn admit(&self) -> Result<(), NetError> {
        let admitted = self.health.record.lock().breaker.admit(clock::now());
        admitted.map_err(|rejected| self.paused(rejected))
    }

    /// Counts a connection attempt that has ended, and updates the circuit breaker. `failure` is `None` if it
    /// succeeded.
    pub(super) fn record_attempt(&self, failure: Option<&Arc<str>>) {
        self.metrics.connect_ended(failure.is_none());
        match failure {
            None => self.record_answer(),
            Some(why) => {
                self.open_breaker(&mut self.link.lock(), Arc::clone(why));
                debug!(node = %self.node, addr = self.addr, %why, "connection failed");
            }
        }
    }

    /// Returns the open QUIC connection, or waits until `deadline` for a new one. Returns `None` if all requests take
    /// TCP.
    pub(super) async fn connect(
        self: &Arc<Self>,
        shared: &Arc<ClientState>,
        deadline: Instant,
    ) -> Result<Option<Connection>, NetError> {
        if shared.config.transport == Transport::Tcp {
            return Ok(None);
        }
        let dial = {
            let mut link = self.link.lock();
            if let Some(connection) = link.usable(&self.metrics) {
                return Ok(Some(connection));
            }
            let (now, is_dialling) = (clock::now(), link.dial.is_some());
            if let Some(path) = link.path.as_mut().filter(|path| path.is_udp_blocked()) {
                if !is_dialling && path.take_retry(now) {
                    link.dial = Some(self.start_dial(shared, true));
                }
                return Ok(None);
            }
            match &link.dial {
                Some(dial) => {
                    // While one request tries a failed peer again, others do not wait for the result.
                    let pause = self.health.record.lock().breaker.pause(now);
                    if let Some(rejected) = pause {
                        return Err(self.paused(rejected));
                    }
                    dial.clone()
                }
                None => {
                    self.admit()?;
                    link.dial.insert(self.start_dial(shared, false)).clone()
                }
            }
        };
        match timeout_at(deadline, dial).await {
            Ok(dialled) => dialled.map_err(|why| self.not_connected(why)),
            Err(_) => Err(NetError::Timeout {
                node: self.node,
                doing: "connecting to",
            }),
        }
    }

    /// Starts a connection attempt in a task of its own. If the peer is known to `answer_over_tcp`, only QUIC is tried,
    /// and its failure is none of the peer.
    fn start_dial(self: &Arc<Self>, shared: &Arc<ClientState>, answer_over_tcp: bool) -> Dial {
        let peer = Arc::clone(self);
        let in_task = Arc::clone(shared);
        // A request that is dropped must not end the attempt for the others that wait for it.
        let task = shared.tasks.spawn(async move {
            let tries_tcp = in_task.config.transport == Transport::Auto && !answer_over_tcp;
            let (limit, dialling) = (
                in_task.config.connect_timeout,
                peer.dial(&in_task, tries_tcp),
            );
            let dialled = peer.health.connect_within(limit, dialling).await;
            if dialled.is_ok() || !answer_over_tcp {
                peer.record_attempt(dialled.as_ref().err());
            }
            peer.dial_ended(&in_task, &dialled);
            dialled
        });
        async move {
            task.await
                .unwrap_or_else(|_| Err("the attempt was cancelled".into()))
        }
        .boxed()
        .shared()
    }

    /// Connects over QUIC. If that is late or fails, also `tries_tcp`, and keeps the connection that is first.
    async fn dial(&self, shared: &ClientState, tries_tcp: bool) -> Dialled {
        let endpoint = shared.endpoint.for_node(self.node);
        let mut quic = pin!(async {
            tokio::select! {
                connected = self.dial_quic(shared, endpoint) => connected,
                connection = Box::pin(self.redial_quic(shared, endpoint)) => Ok(connection),
            }
        });
        if !tries_tcp {
            return quic.await.map(Some);
        }
        let mut tcp = pin!(self.dial_tcp(shared, None));
        // A second handshake takes CPU time from the first.
        let quic_failure = match timeout(stretch(QUIC_HEAD_START), &mut quic).await {
            Ok(Ok(connection)) => return Ok(Some(connection)),
            Ok(Err(why)) => why,
            Err(_) => tokio::select! {
                biased;
                connected = &mut quic => match connected {
                    Ok(connection) => return Ok(Some(connection)),
                    Err(why) => why,
                },
                connected = &mut tcp => {
                    let Ok(connection) = connected else {
                        return quic.await.map(Some);
                    };
                    self.pool.add(connection);
                    return Ok(None);
                }
            },
        };
        self.pool.add(tcp.await.map_err(|_| quic_failure)?);
        Ok(None)
    }

    /// Begins to connect over QUIC each time that it is asked to, until one attempt succeeds.
    async fn redial_quic(&self, shared: &ClientState, endpoint: &QuicEndpoint) -> Connection {
        self.redials.notified().await;
        loop {
            tokio::select! {
                Ok(connection) = self.dial_quic(shared, endpoint) => return connection,
                () = self.redials.notified() => {}
            }
        }
    }

    /// Connects over QUIC to the first of the peer's addresses that answers.
    pub(super) async fn dial_quic(
        &self,
        shared: &ClientState,
        endpoint: &QuicEndpoint,
    ) -> Result<Connection, Arc<str>> {
        let name = &self.node.to_string();
        let connect = |addr| async move {
            let closed = endpoint.closed_ports.listen().wait_for(addr);
            let connecting = match shared.identity.load_full() {
                Some(config) => endpoint.quinn.connect_with((*config).clone(), addr, name),
                None => endpoint.quinn.connect(addr, name),
            };
            let connecting = connecting.map_err(io::Error::other)?;
            tokio::select! {
                connected = connecting => connected.map_err(io::Error::other),
                () = closed => Err(io::Error::other("nothing listens on that UDP port")),
            }
        };
        let connected = self.health.address.connect(connect).await;
        connected.map_err(|error| error.to_string().into())
    }

    /// Ends a connection attempt, and keeps its result for later requests.
    fn dial_ended(self: &Arc<Self>, shared: &ClientState, dialled: &Dialled) {
        let mut link = self.link.lock();
        link.dial = None;
        let now = clock::now();
        match dialled {
            // The requests that wait for this attempt still use the connection, but a retired peer gets no further ones.
            Ok(Some(connection)) if !link.retired => {
                link.connection = Some(connection.clone());
                link.port_watch = Some(self.watch_port(shared, connection.clone()));
                self.metrics.connections.inc();
                link.path = (shared.config.transport == Transport::Auto).then(|| {
                    // If the kernel does not tell, the packets are most likely those of Ethernet.
                    let mtu = quic::route_mtu(connection.remote_address()).unwrap_or(1500);
                    PathFacts::over_quic(mtu, TransportChoice::of_host(&shared.endpoint), now)
                });
                debug!(node = %self.node, addr = self.addr, "connected");
            }
            Ok(None) => {
                link.path = Some(PathFacts::without_udp(now));
                info!(
                    node = %self.node,
                    addr = self.addr,
                    "the node answers only over TCP, which is used until it answers over QUIC"
                );
            }
            Ok(Some(_)) | Err(_) => {}
        }
    }

    /// Starts a task that abandons `connection` when the peer's host reports its port as closed.
    fn watch_port(
        self: &Arc<Self>,
        shared: &ClientState,
        connection: Connection,
    ) -> AbortOnDropHandle<()> {
        let (reports, peer) = (
            shared.endpoint.for_node(self.node).closed_ports.listen(),
            Arc::downgrade(self),
        );
        AbortOnDropHandle::new(shared.tasks.spawn(async move {
            tokio::select! {
                biased;
                // A peer that has said goodbye has not failed.
                _ = connection.closed() => {}
                () = reports.wait_for(connection.remote_address()) => {
                    if let Some(peer) = peer.upgrade() {
                        peer.abandon(&connection, "its port is closed");
                    }
                }
            }
        }))
    }

    /// Closes the connection to a peer that seems dead, so that all requests on it fail at once, and pauses the peer.
    pub(super) fn abandon(&self, connection: &Connection, why: &str) {
        let mut link = self.link.lock();
        // Many requests may notice the same death; it counts as one failure.
        let is_this = |it: &Connection| it.stable_id() == connection.stable_id();
        if link
            .connection
            .iter()
            .chain(link.flows.connections())
            .any(is_this)
        {
            link.flows.close(why.as_bytes());
            let first = link.take(&self.metrics);
            self.open_breaker(&mut link, why.into());
            first.inspect(|it| it.close(CLOSE_CODE, why.as_bytes()));
        }
    }

    /// Records a failure in the circuit breaker, which pauses the peer. Logs the first failure in a row.
    fn open_breaker(&self, link: &mut PeerLink, why: Arc<str>) {
        let mut record = self.health.record.lock();
        let first = record.breaker.failures() == 0;
        record.breaker.fail(clock::now(), rand::random());
        self.metrics.breaker_opens.inc();
        // The next attempt starts afresh, with QUIC.
        (link.path, link.idle_choice) = (None, None);
        if first && !link.retired {
            info!(node = %self.node, addr = self.addr, %why, "node does not answer");
        }
        record.last_failure = why;
    }

    /// Returns the error for a request while the peer is paused.
    fn paused(&self, rejected: PeerPaused) -> NetError {
        NetError::Down {
            node: self.node,
            failures: rejected.failures,
            retry_in: rejected.retry_in,
            why: Arc::clone(&self.health.record.lock().last_failure),
        }
    }
}

impl PeerLink {
    /// Returns the connection if it is still open.
    pub(super) fn usable(&mut self, metrics: &BlockClientMetrics) -> Option<Connection> {
        let open = self.connection.as_ref()?.close_reason().is_none();
        if open {
            return self.connection.clone();
        }
        drop(self.take(metrics));
        None
    }

    /// Removes the connection, so that the next request opens a new one.
    fn take(&mut self, metrics: &BlockClientMetrics) -> Option<Connection> {
        let connection = self.connection.take()?;
        self.flows = Flows::default();
        (self.port_watch, self.path) = (None, None);
        metrics.connections.dec();
        Some(connection)
    }
}

/// Returns the length of the longest datagram that `connection` has found to arrive.
pub(super) fn datagram_len(connection: &Connection) -> u16 {
    connection.stats().path.current_mtu
}
