//! The state of one peer, and requests to it.

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use millpond_proto::timeouts::Timeouts;
use millpond_proto::wire::frame::{
    FrameError, MAX_TRAILER_LEN, NodeOp, NodeRequest, RESPONSE_HEADER_LEN, ResponseHead,
};
use millpond_proto::wire::local::MAX_OFFER_LEN;
use millpond_proto::wire::query::MAX_ANSWER_LEN;
use millpond_proto::wire::{batch, status};
use millpond_proto::{NodeId, compiled_once};
use parking_lot::Mutex;
use quinn::Connection;
use tokio::sync::Notify;
use tokio::time::Instant;

use super::depth::PathTimes;
use super::health::NodeHealth;
use super::link::PeerLink;
use super::liveness::{PeerLiveness, WaitFailure};
use super::pipeline::Pipelines;
use super::response::{IncomingData, Repetition, Response, ResponseBody};
use super::tcp::{TcpLease, TcpPool};
use super::{BlockClient, BlockClientConfig, ClientState, PeerAddr, local};
use crate::NetError;
use crate::lane::Lane;
use crate::metrics::BlockClientMetrics;
use crate::roster::RosterQuestion;
use crate::stream::{ReceiveError, ReceiveHalf, SendHalf};
use crate::tcp::TcpReceiveHalf;

/// The activity that the timeout of a request names.
const AWAITING: &str = "waiting for an answer of";

/// The connections and the health of one peer at one address.
pub(super) struct PeerState {
    pub(super) node: NodeId,
    pub(super) addr: String,
    pub(super) metrics: Arc<BlockClientMetrics>,
    pub(super) link: Mutex<PeerLink>,
    /// Asks the attempt to connect, if there is one, to send a new first packet.
    pub(super) redials: Notify,
    pub(super) health: Arc<NodeHealth>,
    /// The peer's Unix socket, if it is on this host.
    pub(super) socket: local::NodeSocket,
    /// The TCP connections to the peer.
    pub(super) pool: Arc<TcpPool>,
    pub(super) pipelines: Pipelines,
    pub(super) times: PathTimes,
    /// True if the last read had to wait for the store. The next one probably will, too.
    pub(super) is_filling: AtomicBool,
    /// The time at which a batch last failed.
    pub(super) batch_failed: Mutex<Option<Instant>>,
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

impl ResponseInput {
    /// Returns the input of a request on a TCP connection that belongs to no pool.
    pub(super) const fn pipelined(recv: TcpReceiveHalf) -> Self {
        Self {
            recv: ReceiveHalf::Tcp(recv),
            liveness: PeerLiveness::Kernel,
            _lease: None,
        }
    }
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

impl PeerState {
    /// Returns the state of a peer to which no connection was made yet.
    pub(super) fn new(
        peer: &PeerAddr,
        config: &BlockClientConfig,
        metrics: &Arc<BlockClientMetrics>,
        timeouts: Timeouts,
    ) -> Self {
        Self {
            node: peer.id,
            addr: peer.addr.clone(),
            metrics: Arc::clone(metrics),
            link: Mutex::new(PeerLink::default()),
            redials: Notify::new(),
            health: NodeHealth::new(&peer.addr, config, timeouts),
            socket: local::NodeSocket::new(),
            pool: Arc::new(TcpPool::new()),
            pipelines: Pipelines::default(),
            times: PathTimes::default(),
            is_filling: AtomicBool::new(false),
            batch_failed: Mutex::new(None),
        }
    }

    /// Sends a request and reads the head of the response.
    pub(super) async fn request(
        self: &Arc<Self>,
        shared: &Arc<ClientState>,
        request: &NodeRequest,
        deadline: Instant,
    ) -> Result<Response, NetError> {
        let borrowed = (request.op == NodeOp::Stat).then(|| self.try_tcp_for_look_up(shared));
        let opened = match borrowed.flatten() {
            Some(opened) => opened,
            None => {
                self.open_exchange(shared, Lane::of(request), deadline, AWAITING)
                    .await?
            }
        };
        self.exchange(shared, request, opened, deadline).await
    }

    /// Does the same as [`request`](Self::request) on the given `connection`.
    pub(super) async fn request_on(
        self: &Arc<Self>,
        shared: &Arc<ClientState>,
        request: &NodeRequest,
        connection: &Connection,
        deadline: Instant,
    ) -> Result<Response, NetError> {
        let opened = self
            .open_stream(shared, connection, deadline, AWAITING)
            .await?;
        self.exchange(shared, request, opened, deadline).await
    }

    /// Sends `request` through the `opened` exchange, and reads the head of the response.
    #[compiled_once]
    async fn exchange(
        self: &Arc<Self>,
        shared: &Arc<ClientState>,
        request: &NodeRequest,
        opened: PeerExchange,
        deadline: Instant,
    ) -> Result<Response, NetError> {
        let PeerExchange {
            mut send,
            mut input,
        } = opened;
        let frame = encode_with_deadline(request, deadline)?.into();
        let ResponseInput { recv, liveness, .. } = &mut input;
        let exchange = async {
            let sent = send.write(frame, true).await;
            sent.map_err(|e| self.lost(e))?;
            send.finish().await.map_err(|e| self.lost(e))?;
            self.read_head(recv).await
        };
        let sent_at = Instant::now();
        liveness.expect_acknowledgement();
        let head = match liveness.watch(exchange, deadline).await {
            Ok(head) => head?,
            Err(waited) => return Err(self.wait_failed(waited, liveness, AWAITING)),
        };
        drop(send);
        self.record_head(request.op, &head, sent_at.elapsed());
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
        let is_unverified = matches!(request.op, NodeOp::Read | NodeOp::Peek)
            && input.recv.mode().is_long(request.len);
        let repetition = is_unverified.then(|| Repetition {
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
        let body = ResponseBody::Incoming(Box::new(data));
        Response::new(head, request, Arc::clone(self), body)
    }

    /// Opens the two directions for one request in `lane`, by `deadline`.
    #[compiled_once]
    pub(super) async fn open_exchange(
        self: &Arc<Self>,
        shared: &Arc<ClientState>,
        lane: Lane,
        deadline: Instant,
        doing: &'static str,
    ) -> Result<PeerExchange, NetError> {
        let Some(connection) = self.connect(shared, deadline).await? else {
            return self.open_tcp(shared, lane, deadline).await;
        };
        if lane == Lane::Data
            && let Some(exchange) = (self.try_tcp(shared, &connection, deadline)).await
        {
            return Ok(exchange);
        }
        self.open_stream(shared, &connection, deadline, doing).await
    }

    /// Opens the two directions for one request on a QUIC `connection`.
    #[compiled_once]
    async fn open_stream(
        &self,
        shared: &ClientState,
        connection: &Connection,
        deadline: Instant,
        doing: &'static str,
    ) -> Result<PeerExchange, NetError> {
        // Opening a stream may have to wait for others to end. Nothing is in flight then, so only keep-alives show that
        // the peer lives.
        let mut liveness = PeerLiveness::new(
            connection.clone(),
            &self.health,
            shared.config.silence_timeout,
        );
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
        self.health.record_head();
        let head = ResponseHead::decode(&bytes);
        match &head {
            Ok(head) => {
                self.health.record_response(head.effort);
                recv.expect(u64::from(head.data_len) + u64::from(head.trailer_len));
            }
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
            NodeOp::Batch => head.data_len <= batch::MAX_ANSWER_LEN,
            NodeOp::Stats if RosterQuestion::of(request).is_some() => {
                head.data_len <= MAX_ANSWER_LEN
            }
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

    /// Returns the error for a failed attempt to connect.
    pub(super) fn not_connected(&self, why: Arc<str>) -> NetError {
        NetError::Connect {
            node: self.node,
            addr: self.addr.clone(),
            why,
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
                self.abandon(connection, "it has fallen silent");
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

/// Longest response to a request for counters, in bytes.
const MAX_STATS_LEN: u32 = 64 << 10;
