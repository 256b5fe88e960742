//! The state of one peer, and requests to it.

use std::fmt;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Instant as StdInstant;

use futures::FutureExt;
use futures::future::{BoxFuture, Shared as SharedFuture};
use millpond_proto::backoff::Backoff;
use millpond_proto::wire::frame::{
    FrameError, MAX_TRAILER_LEN, NodeOp, NodeRequest, RESPONSE_HEADER_LEN, ResponseHead,
};
use millpond_proto::wire::local::MAX_OFFER_LEN;
use millpond_proto::wire::query::MAX_ANSWER_LEN;
use millpond_proto::wire::status;
use millpond_proto::{ErrorKind, NodeId};
use parking_lot::Mutex;
use quinn::Connection;
use tokio::time::{Instant, timeout, timeout_at};
use tokio_util::task::AbortOnDropHandle;
use tracing::{debug, info};

use super::breaker::{PeerBreaker, PeerPaused};
use super::liveness::{PeerLiveness, WaitFailure};
use super::response::{EncryptedRepetition, IncomingData, Response};
use super::tcp::{TcpLease, TcpPool};
use super::{BlockClient, BlockClientConfig, CLOSE_CODE, ClientState, PeerAddr, Transport, local};
use crate::NetError;
use crate::metrics::{BlockClientMetrics, CallOutcome};
use crate::stream::{ReceiveError, ReceiveHalf, SendHalf};
use crate::tcp::Encryption;

/// An attempt to connect that several requests can wait for.
type Dial = SharedFuture<BoxFuture<'static, Result<Connection, Arc<str>>>>;

/// The connections and the circuit breaker of one peer at one address.
pub(super) struct PeerState {
    node: NodeId,
    addr: String,
    metrics: Arc<BlockClientMetrics>,
    link: Mutex<PeerLink>,
    /// The peer's Unix socket, if it is on this host.
    pub(super) socket: local::NodeSocket,
    /// The TCP connections to the peer.
    pub(super) pool: Arc<TcpPool>,
    /// The TCP connections on which the client has asked for data without encryption. The peer may have refused that.
    pub(super) clear_pool: Arc<TcpPool>,
}

/// The two directions of one request to a peer.
#[derive(Debug)]
pub(super) struct PeerExchange {
    pub(super) send: SendHalf,
    pub(super) input: ResponseInput,
}

/// The receiving direction of a request.
#[derive(Debug)]
pub(super) struct ResponseInput {
    pub(super) recv: ReceiveHalf,
    pub(super) liveness: PeerLiveness,
    /// The TCP connection of the request. The fields are dropped in this order, so it returns to the pool after `recv`
    /// has let go of it.
    _lease: Option<TcpLease>,
}

impl PeerExchange {
    /// Returns the exchange over the TCP connection of `lease`.
    pub(super) const fn over_tcp(send: SendHalf, recv: ReceiveHalf, lease: TcpLease) -> Self {
        Self {
            send,
            input: ResponseInput {
                recv,
                liveness: PeerLiveness::Kernel,
                _lease: Some(lease),
            },
        }
    }
}

/// The QUIC connection to a peer, and its circuit breaker.
struct PeerLink {
    connection: Option<Connection>,
    /// The task that closes `connection` when the peer's process has ended.
    port_watch: Option<AbortOnDropHandle<()>>,
    /// The connection attempt in progress, shared by all requests that wait for it.
    dial: Option<Dial>,
    breaker: PeerBreaker,
    /// True when the peer has left or has another address. A new connection is then not kept.
    retired: bool,
}

impl PeerState {
    /// Returns the state of a peer to which no connection was made yet.
    pub(super) fn new(
        peer: &PeerAddr,
        config: &BlockClientConfig,
        metrics: &Arc<BlockClientMetrics>,
    ) -> Self {
        Self {
            node: peer.id,
            addr: peer.addr.clone(),
            metrics: Arc::clone(metrics),
            link: Mutex::new(PeerLink {
                connection: None,
                port_watch: None,
                dial: None,
                breaker: PeerBreaker::new(Backoff::new(config.backoff, config.longest_backoff)),
                retired: false,
            }),
            socket: local::NodeSocket::new(),
            pool: Arc::new(TcpPool::new()),
            clear_pool: Arc::new(TcpPool::new()),
        }
    }

    pub(super) fn addr(&self) -> &str {
        &self.addr
    }

    pub(super) const fn node(&self) -> NodeId {
        self.node
    }

    pub(super) fn metrics(&self) -> &BlockClientMetrics {
        &self.metrics
    }

    /// Reports whether a request would fail at once, because the peer is paused after a failure.
    pub(super) fn is_down(&self) -> bool {
        self.link.lock().breaker.pause(StdInstant::now()).is_some()
    }

    /// Returns the address at the other end of the QUIC connection, if there is one.
    pub(super) fn connected_address(&self) -> Option<SocketAddr> {
        Some(self.link.lock().connection.as_ref()?.remote_address())
    }

    /// Closes the connection. Requests on it fail.
    pub(super) fn close(&self, why: &[u8]) {
        if let Some(connection) = self.give_up_connection() {
            connection.close(CLOSE_CODE, why);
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
        self.clear_pool.close();
        let mut link = self.link.lock();
        link.retired = true;
        link.take(&self.metrics)
    }

    /// Sends a request and reads the head of the response.
    pub(super) async fn request(
        self: &Arc<Self>,
        shared: &Arc<ClientState>,
        request: &NodeRequest,
        deadline: Instant,
    ) -> Result<Response, NetError> {
        let encryption = shared.encryption_of(request.op);
        self.request_with(shared, request, encryption, deadline)
            .await
    }

    /// Does the same as [`request`](Self::request) on a connection that asks for data with or without encryption.
    pub(super) async fn request_with(
        self: &Arc<Self>,
        shared: &Arc<ClientState>,
        request: &NodeRequest,
        encryption: Encryption,
        deadline: Instant,
    ) -> Result<Response, NetError> {
        let doing = "waiting for an answer of";
        let PeerExchange {
            mut send,
            mut input,
        } = self
            .open_exchange(shared, encryption, deadline, doing)
            .await?;
        let frame = encode_with_deadline(request, deadline)?.into();
        let ResponseInput { recv, liveness, .. } = &mut input;
        let exchange = async {
            let sent = send.write(frame, true).await;
            sent.map_err(|e| self.lost(e))?;
            send.finish().await.map_err(|e| self.lost(e))?;
            self.read_head(recv).await
        };
        liveness.expect_acknowledgement();
        let head = match liveness.watch(exchange, deadline).await {
            Ok(head) => head?,
            Err(waited) => return Err(self.wait_failed(waited, liveness, doing)),
        };
        drop(send);
        self.check_head(request, &head)?;
        if let Err(kind) = head.outcome {
            // The text is for people. If it does not arrive, the caller still needs the kind of the refusal.
            let message = liveness
                .watch(self.read_message(recv, head.trailer_len), deadline)
                .await
                .unwrap_or_default();
            return Err(NetError::Refused {
                node: self.node,
                kind,
                message,
                epoch: head.epoch,
            });
        }
        Ok(self.response(shared, request, head, input, deadline))
    }

    /// Returns the response to `request` with this head. Its data follow on `input`.
    pub(super) fn response(
        self: &Arc<Self>,
        shared: &Arc<ClientState>,
        request: &NodeRequest,
        head: ResponseHead,
        input: ResponseInput,
        deadline: Instant,
    ) -> Response {
        let repetition = input.recv.is_clear().then(|| EncryptedRepetition {
            client: BlockClient {
                shared: Arc::clone(shared),
            },
            request: request.clone(),
            deadline,
        });
        let data = IncomingData {
            input,
            deadline,
            stall_timeout: shared.config.stall_timeout,
            repetition,
        };
        Response::incoming(head, request, Arc::clone(self), data)
    }

    /// Opens the two directions for one request, by `deadline`.
    pub(super) async fn open_exchange(
        self: &Arc<Self>,
        shared: &Arc<ClientState>,
        encryption: Encryption,
        deadline: Instant,
        doing: &'static str,
    ) -> Result<PeerExchange, NetError> {
        if shared.config.transport == Transport::Tcp {
            return self.open_tcp(shared, encryption, deadline).await;
        }
        let connection = self.connect(shared, deadline).await?;
        // Opening a stream may have to wait for others to end. Nothing is in flight then, so only keep-alives show that
        // the peer lives.
        let mut liveness = PeerLiveness::new(connection.clone(), shared.config.silence_timeout);
        let opened = liveness.watch(connection.open_bi(), deadline).await;
        let (send, recv) = opened
            .map_err(|waited| self.wait_failed(waited, &liveness, doing))?
            .map_err(|e| self.lost(e))?;
        Ok(PeerExchange {
            send: SendHalf::Quic(send),
            input: ResponseInput {
                recv: ReceiveHalf::Quic(recv),
                liveness,
                _lease: None,
            },
        })
    }

    /// Reads the next response head, and prepares `recv` for the data that the head announces.
    pub(super) async fn read_head(&self, recv: &mut ReceiveHalf) -> Result<ResponseHead, NetError> {
        let mut bytes = [0; RESPONSE_HEADER_LEN];
        let read = recv.read_exact(&mut bytes).await;
        read.map_err(|e| self.read_failed(e))?;
        let head = ResponseHead::decode(&bytes);
        match &head {
            Ok(head) => recv.expect(u64::from(head.data_len) + u64::from(head.trailer_len)),
            Err(_) => recv.give_up(),
        }
        head.map_err(|e| self.malformed(e))
    }

    /// Checks that the length of the response fits the request.
    pub(super) fn check_head(
        &self,
        request: &NodeRequest,
        head: &ResponseHead,
    ) -> Result<(), NetError> {
        if head.outcome.is_err() {
            return Ok(());
        }
        // No peer can make this process reserve more memory than it asked for.
        let fits = match request.op {
            NodeOp::Read | NodeOp::Peek => head.data_len == request.len,
            NodeOp::Probe | NodeOp::Put => head.data_len == 0,
            NodeOp::Stats => head.data_len <= MAX_STATS_LEN,
            NodeOp::Local => head.data_len <= MAX_OFFER_LEN,
            NodeOp::Stat
            | NodeOp::List
            | NodeOp::Forget
            | NodeOp::Watch
            | NodeOp::Store
            | NodeOp::Manage => head.data_len <= MAX_ANSWER_LEN,
        };
        if fits {
            Ok(())
        } else {
            Err(self.malformed(FrameError::Field("data length")))
        }
    }

    /// Reads the text of an error response. Returns an empty text if it is longer than announced.
    pub(super) async fn read_message(&self, recv: &mut ReceiveHalf, len: u32) -> String {
        let len = len.min(MAX_TRAILER_LEN) as usize;
        let mut bytes = Vec::with_capacity(len);
        while let Ok(Some(chunk)) = recv.chunk().await {
            if bytes.len() + chunk.len() > len {
                return String::new();
            }
            bytes.extend_from_slice(&chunk);
        }
        String::from_utf8_lossy(&bytes).into_owned()
    }

    /// Fails if the peer is paused. Otherwise a connection may be attempted.
    pub(super) fn admit(&self) -> Result<(), NetError> {
        let admitted = self.link.lock().breaker.admit(StdInstant::now());
        admitted.map_err(|rejected| self.paused(rejected))
    }

    /// Counts a connection attempt that has ended, and updates the circuit breaker. `failure` is `None` if it
    /// succeeded.
    pub(super) fn record_attempt(&self, failure: Option<&Arc<str>>) {
        self.metrics.connect_ended(match failure {
            None => CallOutcome::Ok,
            Some(_) => CallOutcome::Failed(ErrorKind::Unavailable),
        });
        let mut link = self.link.lock();
        match failure {
            None => {
                if link.breaker.failures() > 0 {
                    info!(node = %self.node, addr = self.addr, "node answers again");
                }
                link.breaker.succeed();
            }
            Some(why) => {
                self.open_breaker(&mut link);
                debug!(node = %self.node, addr = self.addr, %why, "connection failed");
            }
        }
    }

    /// Returns the error for a failed attempt to connect.
    pub(super) fn not_connected(&self, why: Arc<str>) -> NetError {
        NetError::Connect {
            node: self.node,
            addr: self.addr.clone(),
            why,
        }
    }

    /// Returns the open connection, or waits until `deadline` for a new one.
    pub(super) async fn connect(
        self: &Arc<Self>,
        shared: &Arc<ClientState>,
        deadline: Instant,
    ) -> Result<Connection, NetError> {
        let dial = {
            let mut link = self.link.lock();
            if let Some(connection) = link.usable(&self.metrics) {
                return Ok(connection);
            }
            let now = StdInstant::now();
            match &link.dial {
                Some(dial) => {
                    // While one request tries a failed peer again, others do not wait for the result.
                    if let Some(rejected) = link.breaker.pause(now) {
                        return Err(self.paused(rejected));
                    }
                    dial.clone()
                }
                None => {
                    let admitted = link.breaker.admit(now);
                    admitted.map_err(|rejected| self.paused(rejected))?;
                    let dial = self.start_dial(shared);
                    link.dial = Some(dial.clone());
                    dial
                }
            }
        };
        match timeout_at(deadline, dial).await {
            Ok(Ok(connection)) => Ok(connection),
            Ok(Err(why)) => Err(self.not_connected(why)),
            Err(_) => Err(NetError::Timeout {
                node: self.node,
                doing: "connecting to",
            }),
        }
    }

    /// Starts a connection attempt in a task of its own.
    fn start_dial(self: &Arc<Self>, shared: &Arc<ClientState>) -> Dial {
        let peer = Arc::clone(self);
        let in_task = Arc::clone(shared);
        // A request that is dropped must not end the attempt for the others that wait for it.
        let task = shared.tasks.spawn(async move {
            let limit = in_task.config.connect_timeout;
            let result = match timeout(limit, peer.dial(&in_task)).await {
                Ok(result) => result,
                Err(_) => Err(format!("no answer within {}ms", limit.as_millis()).into()),
            };
            peer.dial_ended(&in_task, &result);
            result
        });
        async move {
            task.await
                .unwrap_or_else(|_| Err("the attempt was cancelled".into()))
        }
        .boxed()
        .shared()
    }

    /// Connects to the first of the peer's addresses that accepts.
    async fn dial(&self, shared: &ClientState) -> Result<Connection, Arc<str>> {
        let addrs: Vec<SocketAddr> = tokio::net::lookup_host(&self.addr)
            .await
            .map_err(|e| Arc::from(format!("cannot resolve the address: {e}")))?
            .collect();
        let mut last: Arc<str> = "the name has no address".into();
        let name = self.node.to_string();
        for addr in addrs {
            let closed = shared.endpoint.closed_ports.listen().wait_for(addr);
            let connecting = match shared.identity.load_full() {
                Some(config) => shared
                    .endpoint
                    .quinn
                    .connect_with((*config).clone(), addr, &name),
                None => shared.endpoint.quinn.connect(addr, &name),
            };
            match connecting {
                Ok(connecting) => tokio::select! {
                    connected = connecting => match connected {
                        Ok(connection) => return Ok(connection),
                        Err(error) => last = error.to_string().into(),
                    },
                    () = closed => last = "nothing listens on that UDP port".into(),
                },
                Err(error) => last = error.to_string().into(),
            }
        }
        Err(last)
    }

    /// Records the result of a connection attempt, and keeps the connection for later requests.
    fn dial_ended(self: &Arc<Self>, shared: &ClientState, result: &Result<Connection, Arc<str>>) {
        self.record_attempt(result.as_ref().err());
        let mut link = self.link.lock();
        link.dial = None;
        if let Ok(connection) = result {
            // The requests that wait for this attempt still use the connection, but a retired peer gets no further
            // ones.
            if !link.retired {
                link.connection = Some(connection.clone());
                link.port_watch = Some(self.watch_port(shared, connection.clone()));
                self.metrics.connections.inc();
            }
            debug!(node = %self.node, addr = self.addr, "connected");
        }
    }

    /// Starts a task that abandons `connection` when the peer's host reports its port as closed.
    fn watch_port(
        self: &Arc<Self>,
        shared: &ClientState,
        connection: Connection,
    ) -> AbortOnDropHandle<()> {
        let (reports, peer) = (shared.endpoint.closed_ports.listen(), Arc::downgrade(self));
        AbortOnDropHandle::new(shared.tasks.spawn(async move {
            tokio::select! {
                biased;
                // A peer that has said goodbye has not failed.
                _ = connection.closed() => {}
                () = reports.wait_for(connection.remote_address()) => {
                    if let Some(peer) = peer.upgrade() {
                        peer.abandon(&connection, b"port closed");
                    }
                }
            }
        }))
    }

    /// Closes the connection to a peer that seems dead, so that all requests on it fail at once, and pauses the peer.
    fn abandon(&self, connection: &Connection, why: &[u8]) {
        let mut link = self.link.lock();
        let present = link.connection.as_ref().map(Connection::stable_id);
        // Many requests may notice the same death; it counts as one failure.
        if present == Some(connection.stable_id()) {
            drop(link.take(&self.metrics));
            self.open_breaker(&mut link);
            connection.close(CLOSE_CODE, why);
        }
    }

    /// Records a failure in the circuit breaker, which pauses the peer. Logs the first failure in a row.
    fn open_breaker(&self, link: &mut PeerLink) {
        let first = link.breaker.failures() == 0;
        link.breaker.fail(StdInstant::now(), rand::random());
        self.metrics.breaker_opens.inc();
        if first && !link.retired {
            info!(node = %self.node, addr = self.addr, "node does not answer");
        }
    }

    /// Converts a failed wait into an error. Closes the connection of a silent peer, so that all other requests on it
    /// fail at once too.
    pub(super) fn wait_failed(
        &self,
        waited: WaitFailure,
        liveness: &PeerLiveness,
        doing: &'static str,
    ) -> NetError {
        match (waited, liveness.connection()) {
            (WaitFailure::Deadline, _) | (_, None) => NetError::Timeout {
                node: self.node,
                doing,
            },
            (WaitFailure::Silent(after), Some(connection)) => {
                self.abandon(connection, b"silent");
                NetError::Silent {
                    node: self.node,
                    after,
                }
            }
        }
    }

    /// Converts a failed read into the error of a request.
    pub(super) fn read_failed(&self, error: ReceiveError) -> NetError {
        match error {
            ReceiveError::Short => self.malformed(FrameError::Short),
            ReceiveError::Long => self.malformed(FrameError::Field("trailer length")),
            ReceiveError::Reset(code) => NetError::Reset {
                node: self.node,
                kind: status::from_code(code.into_inner()),
            },
            ReceiveError::Lost(why) => self.lost(why),
        }
    }

    /// Returns the error for a response that cannot be decoded.
    pub(super) const fn malformed(&self, source: FrameError) -> NetError {
        NetError::Frame {
            node: self.node,
            source,
        }
    }

    /// Returns the error for a broken connection.
    pub(super) fn lost(&self, error: impl fmt::Display) -> NetError {
        NetError::Lost {
            node: self.node,
            why: error.to_string(),
        }
    }

    /// Returns the error for a request while the peer is paused.
    const fn paused(&self, rejected: PeerPaused) -> NetError {
        NetError::Down {
            node: self.node,
            failures: rejected.failures,
            retry_in: rejected.retry_in,
        }
    }
}

/// Prints the peer's id alone.
impl fmt::Debug for PeerState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.node.fmt(f)
    }
}

/// Encodes `request` with the time that is left until `deadline`.
pub(super) fn encode_with_deadline(
    request: &NodeRequest,
    deadline: Instant,
) -> Result<Vec<u8>, FrameError> {
    let left = deadline.saturating_duration_since(Instant::now());
    let request = NodeRequest {
        // 0 would mean that the request names no deadline.
        deadline_ms: u32::try_from(left.as_millis()).unwrap_or(u32::MAX).max(1),
        ..request.clone()
    };
    request.encode()
}

impl PeerLink {
    /// Returns the connection if it is still open.
    fn usable(&mut self, metrics: &BlockClientMetrics) -> Option<Connection> {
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
        self.port_watch = None;
        metrics.connections.dec();
        Some(connection)
    }
}

/// Longest response to a request for counters, in bytes.
const MAX_STATS_LEN: u32 = 64 << 10;
