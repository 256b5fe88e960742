//! Responses of cache nodes: a head, then data, then checksums.

use std::sync::Arc;
use std::time::Duration;

use millpond_proto::checksum::{PAGE_SIZE, piece_count};
use millpond_proto::wire::frame::{FrameError, NodeOp, NodeRequest, ResponseHead};
use millpond_proto::{BlockId, compiled_once};
use tokio::time::Instant;
use tracing::debug;

use super::BlockClient;
use super::peer::{PeerState, ResponseInput};
use crate::NetError;
use crate::assembly::{AssemblyError, VerifiedData, assemble};
use crate::metrics::{CallOutcome, DataTransport};
use crate::stream::{ReceiveError, ReceiveHalf};
use crate::tcp::TcpMode;

/// A successful response whose head has arrived. Dropping it makes the peer stop sending.
#[derive(Debug)]
pub struct Response {
    /// The head: the tier and length of the data, and the peer's epoch.
    pub head: ResponseHead,
    /// Time that was first spent in vain at the Unix socket or on a file of the node, as happens when its disk is slow.
    pub local_wait: Duration,
    op: NodeOp,
    block: BlockId,
    offset: u32,
    peer: Arc<PeerState>,
    body: ResponseBody,
}

/// A successful response with all its data.
#[derive(Debug)]
pub struct FetchedData {
    /// The head: the tier and length of the data, and the peer's epoch.
    pub head: ResponseHead,
    /// Time from the request to the head.
    pub first: Duration,
    /// The part of `first` that is [`Response::local_wait`].
    pub local_wait: Duration,
    /// The data.
    pub data: VerifiedData,
}

/// The data of a response.
#[derive(Debug)]
pub(super) enum ResponseBody {
    /// The data are arriving.
    Incoming(Box<IncomingData>),
    /// The data are complete and verified.
    Complete(VerifiedData),
}

/// Data that arrive over a connection.
#[derive(Debug)]
pub(super) struct IncomingData {
    pub(super) input: ResponseInput,
    pub(super) deadline: Instant,
    /// Longest gap between two chunks.
    pub(super) stall_timeout: Duration,
    /// `None` if the node has verified the data.
    pub(super) repetition: Option<Repetition>,
}

/// A request whose data a node may send without looking at them. If they are damaged, the node is
/// made to verify them, and it is repeated once.
#[derive(Debug)]
pub(super) struct Repetition {
    pub(super) client: BlockClient,
    pub(super) request: NodeRequest,
    pub(super) deadline: Instant,
}

impl Response {
    /// Returns the response to `request` with this head and body.
    pub(super) const fn new(
        head: ResponseHead,
        request: &NodeRequest,
        peer: Arc<PeerState>,
        body: ResponseBody,
    ) -> Self {
        Self {
            head,
            local_wait: Duration::ZERO,
            op: request.op,
            block: request.block,
            offset: request.offset,
            peer,
            body,
        }
    }

    /// Receives all data into one buffer and verifies them.
    ///
    /// # Errors
    /// - `Corrupt` if a piece does not match its checksum.
    /// - `Unavailable` or `Timeout` if the peer stops sending.
    /// - Another kind: the peer failed in the middle of the response.
    #[compiled_once]
    pub async fn read_data(mut self) -> Result<VerifiedData, NetError> {
        let (op, peer) = (self.op, Arc::clone(&self.peer));
        let repetition = match &mut self.body {
            ResponseBody::Incoming(data) => data.repetition.take(),
            ResponseBody::Complete(_) => None,
        };
        let mut result = self.receive().await;
        if let (&Err(NetError::Corrupt { page, .. }), Some(repetition)) = (&result, repetition) {
            result = repetition.read_data(&peer, page).await;
        }
        if matches!(result, Err(NetError::Corrupt { .. })) {
            peer.metrics.corrupt_pages.inc();
        }
        peer.metrics.request_ended(op, CallOutcome::of(&result));
        result
    }

    /// Receives all data of the response, whose head has just arrived, to a request that was `started` then.
    #[compiled_once]
    pub(super) async fn fetch(self, started: Instant) -> Result<FetchedData, NetError> {
        Ok(FetchedData {
            head: self.head,
            first: started.elapsed(),
            local_wait: self.local_wait,
            data: self.read_data().await?,
        })
    }

    /// Receives the data and the checksums, and compares them.
    async fn receive(self) -> Result<VerifiedData, NetError> {
        let peer = &self.peer;
        let mut incoming = match self.body {
            ResponseBody::Complete(data) => return Ok(data),
            ResponseBody::Incoming(incoming) => incoming,
        };
        let wrong_trailer = || peer.malformed(FrameError::Field("trailer length"));
        let is_sealed = self.head.trailer_len == 0
            && self.head.data_len > 0
            && incoming.input.recv.mode() != TcpMode::Encrypted;
        if !is_sealed && self.head.trailer_len != piece_count(self.offset, self.head.data_len) * 4 {
            return Err(wrong_trailer());
        }
        let failed = |error| match error {
            AssemblyError::TooLong => wrong_trailer(),
            AssemblyError::TooShort => peer.malformed(FrameError::Short),
            AssemblyError::Corrupt(page) => NetError::Corrupt {
                node: peer.node,
                block: self.block,
                page,
            },
        };
        let mut assembly = assemble(self.offset, self.head.data_len);
        if is_sealed {
            incoming
                .receive(peer, |recv| assembly.receive_seal(recv))
                .await?;
        }
        while let Some(received) = incoming
            .receive(peer, |recv| assembly.receive(recv))
            .await?
        {
            if matches!(self.op, NodeOp::Read | NodeOp::Peek | NodeOp::Batch) {
                peer.health.record_data();
            }
            peer.metrics.received(incoming.transport(), received as u64);
        }
        assembly.finish().map_err(failed)
    }
}

impl IncomingData {
    const fn transport(&self) -> DataTransport {
        match &self.input.recv {
            ReceiveHalf::Quic(_) => DataTransport::Quic,
            tcp if matches!(tcp.mode(), TcpMode::Clear) => DataTransport::TcpClear,
            ReceiveHalf::Tcp(_) => DataTransport::Tcp,
        }
    }

    /// Runs `step`, which receives the next bytes of the connection. Fails if none arrive for too long.
    async fn receive<'a, T, F: Future<Output = Result<T, ReceiveError>>>(
        &'a mut self,
        peer: &PeerState,
        step: impl FnOnce(&'a mut ReceiveHalf) -> F,
    ) -> Result<T, NetError> {
        let stalled = Instant::now() + self.stall_timeout;
        let until = self.deadline.min(stalled);
        let ResponseInput { recv, liveness, .. } = &mut self.input;
        match liveness.watch(step(recv), until).await {
            Ok(Ok(received)) => Ok(received),
            Ok(Err(error)) => Err(peer.read_failed(error)),
            Err(waited) => Err(peer.wait_failed(waited, liveness, "receiving data of")),
        }
    }
}

impl Repetition {
    /// Repeats the request to `peer`, whose answer had the damaged `page`, and receives its data.
    // Boxed, so that reading undamaged data needs no room for it.
    #[compiled_once]
    async fn read_data(&self, peer: &Arc<PeerState>, page: u32) -> Result<VerifiedData, NetError> {
        let (shared, request) = (&self.client.shared, &self.request);
        debug!(node = %peer.node, block = %request.block, "asking again for damaged data");
        // A node verifies the page of a single byte, and drops the block if that is damaged.
        let one_byte = NodeRequest {
            op: NodeOp::Peek,
            offset: page * PAGE_SIZE,
            len: 1,
            cached_only: true,
            ..request.clone()
        };
        let asked = peer.request(shared, &one_byte, self.deadline);
        // The node counts damage on its disk. If its copy is sound, the way is at fault.
        if let Ok(response) = asked.await
            && response.receive().await.is_ok()
        {
            peer.metrics.corrupt_pages.inc();
        }
        let asked = peer.request(shared, request, self.deadline);
        asked.await?.receive().await
    }
}
