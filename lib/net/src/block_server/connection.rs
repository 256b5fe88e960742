//! Serves one QUIC connection and the requests on it.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use millpond_proto::checksum::page_checksums;
use millpond_proto::wire::frame::{
    FrameError, NodeEffort, NodeOp, NodeRequest, REQUEST_HEADER_LEN, Tier,
};
use millpond_proto::wire::query;
use millpond_proto::{BlockSize, ErrorKind};
use quinn::{Connection, Incoming, VarInt};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, SemaphorePermit};
use tokio::time::{Instant, timeout, timeout_at};
use tokio_util::sync::CancellationToken;
use tracing::debug;

use super::capacity::CallerShares;
use super::offer::DataOffer;
use super::reply::{Reply, ReplyContext};
use super::{BlockService, ServerState};
use crate::lane::Lane;
use crate::metrics::RejectReason;
use crate::quic::closed_ports::ClosedPortListener;
use crate::stream::{ReceiveError, ReceiveHalf, SendHalf, SendOutcome};
use crate::tls::{self, PeerIdentity};

/// Longest time for a handshake.
pub(super) const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);

/// Accepts a connection and serves its streams until it closes, the caller's process has ended, or the server stops.
pub(super) async fn run<S: BlockService>(
    incoming: Incoming,
    closed_ports: ClosedPortListener,
    shared: &Arc<ServerState<S>>,
) {
    let connection = match accept(incoming).await {
        Ok(connection) => connection,
        Err(why) => {
            shared.metrics.count_rejected(RejectReason::Denied);
            debug!(why, "handshake failed");
            return;
        }
    };
    let caller = match tls::connection_peer(&connection) {
        Ok(identity) => Arc::new(identity),
        Err(error) => {
            shared.metrics.count_rejected(RejectReason::Denied);
            debug!(%error, addr = %connection.remote_address(), "connection refused");
            connection.close(VarInt::from_u32(1), b"no role");
            return;
        }
    };
    shared.metrics.connections.inc();
    let key = (
        connection.remote_address().ip(),
        tls::peer_hash(&connection),
    );
    let shares = shared.capacity.shares_of(key);
    let own = Arc::new(Semaphore::new(2 * shared.limits.requests_per_connection));
    let block_requests = Arc::new(Semaphore::new(shared.limits.requests_per_connection));
    let closed = Arc::new(CancellationToken::new());
    let _on_return = closed.drop_guard_ref();
    let mut killed = std::pin::pin!(closed_ports.wait_for(connection.remote_address()));
    loop {
        let stream = tokio::select! {
            () = shared.stop.cancelled() => break,
            () = &mut killed => break connection.close(VarInt::from_u32(0), b"port closed"),
            stream = connection.accept_bi() => stream,
        };
        match stream {
            Ok((send, recv)) => {
                let stream = RequestStream {
                    shared: Arc::clone(shared),
                    caller: Arc::clone(&caller),
                    shares: Arc::clone(&shares),
                    closed: Arc::clone(&closed),
                    permit: Arc::clone(&own).try_acquire_owned().ok(),
                    block_requests: Some(Arc::clone(&block_requests)),
                };
                let (send, recv) = (SendHalf::Quic(send), ReceiveHalf::Quic(recv));
                shared.tasks.spawn(stream.run(send, recv));
            }
            Err(error) => {
                debug!(%error, %caller, "connection closed");
                break;
            }
        }
    }
    shared.metrics.connections.dec();
}

/// Completes the handshake of a connection.
async fn accept(incoming: Incoming) -> Result<Connection, String> {
    let connecting = incoming.accept().map_err(|e| e.to_string())?;
    match timeout(HANDSHAKE_TIMEOUT, connecting).await {
        Ok(connected) => connected.map_err(|e| e.to_string()),
        Err(_) => Err("it took too long".into()),
    }
}

/// One request, on a stream of its own.
pub(super) struct RequestStream<S> {
    pub(super) shared: Arc<ServerState<S>>,
    pub(super) caller: Arc<PeerIdentity>,
    pub(super) shares: Arc<CallerShares>,
    /// Cancelled when the connection has ended.
    // Cloning a token takes a lock, and cloning an `Arc` does not.
    pub(super) closed: Arc<CancellationToken>,
    /// The request's share of the connection's limit; `None` if the limit is reached.
    pub(super) permit: Option<OwnedSemaphorePermit>,
    /// The part of that limit which data and fills may take; `None` if requests come one by one.
    pub(super) block_requests: Option<Arc<Semaphore>>,
}

impl<S: BlockService> RequestStream<S> {
    /// Receives the request, has the service answer it, and waits until the answer is delivered.
    pub(super) async fn run(self, send: SendHalf, mut recv: ReceiveHalf) {
        // The permits for the request are free again when this function ends.
        let (request, _permits) = match self.admit(&mut recv).await {
            Ok(admitted) => admitted,
            Err(RequestError::Gone) => return,
            Err(RequestError::Refused(reason, kind, message)) => {
                self.shared.metrics.count_rejected(reason);
                let reply = Reply::new(send, self.reply_context(None));
                // The caller may be gone: nothing more to do for it.
                let _ = reply.fail(kind, message).await;
                return;
            }
        };
        if request.op == NodeOp::Local {
            let reply = Reply::new(send, self.reply_context(Some(&request)));
            self.answer_socket_lookup(&request, reply).await;
        } else {
            self.serve(request, send, recv).await;
        }
    }

    /// Receives the request within the limits of the connection and of the server.
    async fn admit(
        &self,
        recv: &mut ReceiveHalf,
    ) -> Result<(NodeRequest, [Option<SemaphorePermit<'_>>; 2]), RequestError> {
        let busy = || {
            let message = "too many requests in flight".to_owned();
            RequestError::Refused(RejectReason::Busy, ErrorKind::Busy, message)
        };
        if self.permit.is_none() {
            return Err(busy());
        }
        let request = match timeout(self.shared.limits.request_timeout, read_request(recv)).await {
            Ok(request) => request,
            Err(_) => Err(RequestError::malformed(
                ErrorKind::Timeout,
                "the request did not arrive in time",
            )),
        };
        let request = request.inspect_err(|_| recv.give_up())?;
        // Each client always has a request for changes waiting. Those must not crowd out reads.
        if request.op == NodeOp::Watch {
            return Ok((request, [None, None]));
        }
        let lane = Lane::of(&request);
        let of_connection = match &self.block_requests {
            Some(limit) if lane != Lane::Question => Some(limit.try_acquire().map_err(|_| busy())?),
            _ => None,
        };
        // The server-wide limit counts only requests that have arrived. Idle streams use up the limit of their own
        // connection alone.
        let of_server = self.shared.capacity.try_admit(lane).ok_or_else(busy)?;
        Ok((request, [of_connection, Some(of_server)]))
    }

    /// Returns what a reply needs to know. `request` is `None` if there is none that could be read.
    fn reply_context(&self, request: Option<&NodeRequest>) -> ReplyContext {
        let limits = &self.shared.limits;
        // The node keeps the deadline itself, so that it does not go on working for a caller that has vanished.
        let wait = match request.map(|request| request.deadline_ms) {
            None | Some(0) => limits.longest_deadline,
            Some(ms) => Duration::from_millis(u64::from(ms)).min(limits.longest_deadline),
        };
        let lane = request.map_or(Lane::Question, Lane::of);
        let arrived = Instant::now();
        ReplyContext {
            arrived,
            effort: NodeEffort::default(),
            op: request.map(|request| request.op),
            offset: request.map_or(0, |request| request.offset),
            len: request.map_or(0, |request| request.len),
            epoch: self.shared.service.epoch(),
            owners: 0,
            closed: Arc::clone(&self.closed),
            deadline: arrived + wait,
            slow_reader_timeout: limits.slow_reader_timeout,
            longest_wait: limits.longest_wait,
            shares: Arc::clone(&self.shares),
            lane,
            metrics: Arc::clone(&self.shared.metrics),
        }
    }

    /// Has the service answer `request`, until its deadline passes or the caller gives up. Returns when the caller has
    /// received the answer.
    async fn serve(&self, request: NodeRequest, send: SendHalf, recv: ReceiveHalf) {
        let metrics = &self.shared.metrics;
        let slow_reader_timeout = self.shared.limits.slow_reader_timeout;
        metrics.in_flight.inc();
        // Behind megabytes of read-ahead, the answer to a probe would come so late that the node seems frozen.
        if matches!(
            request.op,
            NodeOp::Probe | NodeOp::Stat | NodeOp::List | NodeOp::Forget | NodeOp::Watch
        ) {
            send.hurry();
        }
        let mut taken = std::pin::pin!(send.outcome());
        let context = self.reply_context(Some(&request));
        let deadline = context.deadline;
        let reply = Reply::new(send, context);
        let state = reply.state();
        let service = &self.shared.service;
        let (serving, mut input) = match request.op {
            op if op == NodeOp::Put || op == NodeOp::Store && request.len > 0 => {
                let offer = DataOffer::new(recv, reply, request.len, slow_reader_timeout);
                (service.receive(&self.caller, request, offer), None)
            }
            _ => (service.serve(&self.caller, request, reply), Some(recv)),
        };
        // A QUIC stream tells through `outcome` that the caller gave up. A TCP connection tells it only by closing,
        // which is noticed by reading from it.
        let gone = async {
            match &mut input {
                Some(input) => input.caller_gone().await,
                None => std::future::pending().await,
            }
        };
        let mut serving = std::pin::pin!(timeout_at(deadline, serving));
        let mut delivered = false;
        let served = tokio::select! {
            // An answer that is sent at once would otherwise wake this task again, and so another thread.
            biased;
            served = &mut serving => Some(served),
            end = &mut taken => {
                delivered = true;
                match end {
                    // The caller has its answer, but the service may still be storing what it read.
                    SendOutcome::Whole => Some(serving.as_mut().await),
                    SendOutcome::GivenUp => None,
                }
            }
            () = gone => None,
        };
        match served {
            Some(Ok(Ok(()))) => {}
            Some(Ok(Err(error))) => debug!(%error, caller = %self.caller, "answer failed"),
            Some(Err(_)) => state.abort_with(ErrorKind::Timeout),
            None => state.abort_with(ErrorKind::Unavailable),
        }
        // The response takes memory until the caller has received it.
        if !delivered && state.finished() {
            let _ = timeout(slow_reader_timeout, taken).await;
        }
        state.release();
        metrics.in_flight.dec();
        // Dropping `serving` drops an unfinished reply, which resets its stream.
    }

    /// Answers [`NodeOp::Local`] with the name and secret of the Unix socket.
    async fn answer_socket_lookup(&self, request: &NodeRequest, reply: Reply) {
        let offer = match &self.shared.socket_guard {
            Some(guard) => guard.offer(&self.caller, request),
            None => Err((ErrorKind::Unsupported, "there is no local socket")),
        };
        // The caller may be gone: nothing more to do for it.
        let _ = match offer {
            Ok(offer) => match query::encode(&offer) {
                Ok(data) => {
                    let data = Bytes::from(data);
                    let checksums = page_checksums(&data);
                    reply.send(Tier::None, data, &checksums).await
                }
                Err(error) => reply.fail(ErrorKind::Internal, error.to_string()).await,
            },
            Err((kind, why)) => reply.fail(kind, why).await,
        };
    }
}

/// The reason for which a request is not served.
enum RequestError {
    /// The caller gets an error of this kind, with a message.
    Refused(RejectReason, ErrorKind, String),
    /// There is nobody to answer.
    Gone,
}

impl RequestError {
    /// Returns the refusal of a request that could not be read.
    fn malformed(kind: ErrorKind, message: impl ToString) -> Self {
        Self::Refused(RejectReason::Malformed, kind, message.to_string())
    }
}

impl From<FrameError> for RequestError {
    fn from(error: FrameError) -> Self {
        Self::malformed(error.kind(), error)
    }
}

/// Receives and decodes a request, and checks its range.
async fn read_request(recv: &mut ReceiveHalf) -> Result<NodeRequest, RequestError> {
    let mut header = [0; REQUEST_HEADER_LEN];
    read_exact(recv, &mut header).await?;
    let (mut request, body_len) = NodeRequest::decode_header(&header)?;
    let end = u64::from(request.offset) + u64::from(request.len);
    if end > BlockSize::MAX.bytes() {
        return Err(FrameError::Field("range").into());
    }
    // `decode_header` has checked that this is at most MAX_BODY_LEN.
    let mut body = vec![0; body_len];
    read_exact(recv, &mut body).await?;
    request.decode_body(&body)?;
    Ok(request)
}

/// Receives exactly `into.len()` bytes.
async fn read_exact(recv: &mut ReceiveHalf, into: &mut [u8]) -> Result<(), RequestError> {
    recv.read_exact(into).await.map_err(|error| match error {
        ReceiveError::Short => FrameError::Short.into(),
        ReceiveError::Long | ReceiveError::Reset(_) | ReceiveError::Lost(_) => RequestError::Gone,
    })
}
