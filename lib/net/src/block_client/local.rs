//! Reads blocks of nodes on the same host through their Unix sockets.
//!
//! A client asks each node once, over QUIC, for its socket. A node on the same host passes the descriptors of its block
//! files, which the client keeps for a while and reads itself. Blocks that the node has only in memory arrive as bytes.
//! Whatever the socket cannot answer is requested over the network by the same call, and counted. A socket that fails
//! is paused for a moment.

mod channel;
mod descriptors;
pub(super) mod direct;
mod file;
pub(super) mod mapping;

use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant as StdInstant};

use millpond_proto::backoff::{Backoff, jittered};
use millpond_proto::wire::frame::{NodeEffort, NodeOp, NodeRequest, ResponseHead, Tier};
use millpond_proto::wire::local::{LocalOffer, LocalRequest};
use millpond_proto::wire::query;
use millpond_proto::{BlockId, Epoch, ErrorKind, FileId, compiled_once};
use parking_lot::Mutex;
use tokio::sync::Semaphore;
use tokio::time::{Instant, sleep, timeout_at};
use tokio_util::sync::CancellationToken;
use tracing::{debug, info};

use super::ClientState;
use super::peer::PeerState;
use super::response::{Response, ResponseBody};
use crate::assembly::VerifiedData;
use crate::local::host_id;
use crate::metrics::{BlockClientMetrics, DataTransport, LocalFailure};

use channel::{SocketAnswer, SocketChannel};
use descriptors::{DescriptorCache, SWEEP_INTERVAL};
use file::{BlockFile, ReadFailure};

/// Longest time for a node to tell the name of its socket, to accept the first connection, and to
/// unseal a block.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(2);

/// Pause after the first failure of a socket; doubles with each further failure.
const FIRST_BACKOFF: Duration = Duration::from_secs(1);

/// Longest pause of a socket. Also the time until a node without a socket for this host is asked again.
const MAX_BACKOFF: Duration = Duration::from_secs(60);

/// The most connections to one socket. Each carries one request at a time.
const MAX_CHANNELS: usize = 8;

/// Age after which an idle connection is not used again, because the node may be closing it.
const MAX_IDLE: Duration = Duration::from_secs(30);

/// The most reads that wait for a disk at one time.
const MAX_READERS: usize = 16;

/// The state that the sockets of all nodes on this host share.
pub(super) struct LocalSockets {
    pub(super) descriptors: DescriptorCache,
    readers: Arc<Semaphore>,
    metrics: Arc<BlockClientMetrics>,
    stop: CancellationToken,
}

/// The Unix socket of one node, with its idle connections.
pub(super) struct NodeSocket {
    state: Mutex<SocketState>,
    idle: Mutex<Vec<SocketChannel>>,
    channels: Semaphore,
    /// Cancelled when the first look-up of the socket has ended, however it ended.
    looked_up: CancellationToken,
}

struct SocketState {
    phase: SocketPhase,
    backoff: Backoff,
    /// The pauses after look-ups that the node did not answer.
    lookup_backoff: Backoff,
}

enum SocketPhase {
    /// No request has needed the socket yet.
    Unknown,
    /// A task is asking the node for its socket.
    LookingUp,
    /// The socket can be used.
    Open(Arc<LocalOffer>),
    /// The socket or its look-up failed, or the node has none for this host.
    Paused { until: StdInstant },
}

impl LocalSockets {
    /// Returns the state of a client that has not used any socket yet.
    pub(super) fn new(metrics: Arc<BlockClientMetrics>) -> Self {
        Self {
            descriptors: DescriptorCache::new(Arc::clone(&metrics)),
            readers: Arc::new(Semaphore::new(MAX_READERS)),
            metrics,
            stop: CancellationToken::new(),
        }
    }

    /// Closes all descriptors and stops the tasks.
    pub(super) fn shutdown(&self) {
        self.stop.cancel();
        self.descriptors.clear();
    }

    /// Reads a requested range from the file of its block. Drops the descriptor if that fails.
    #[compiled_once]
    async fn read_file(
        &self,
        file: &Arc<BlockFile>,
        request: &NodeRequest,
        until: Instant,
    ) -> Result<VerifiedData, LocalFailure> {
        let (offset, len) = (request.offset, request.len);
        let failure = match file.read_range(offset, len, &self.readers, until).await {
            Ok(data) => {
                self.metrics
                    .received(DataTransport::Descriptor, u64::from(len));
                return Ok(data);
            }
            Err(failure) => failure,
        };
        self.descriptors.remove(&request.block, file);
        let reason = match failure {
            ReadFailure::Corrupt => {
                self.metrics.corrupt_pages.inc();
                LocalFailure::Corrupt
            }
            ReadFailure::Io(error) => {
                debug!(block = %request.block, %error, "cannot read a block's file");
                LocalFailure::Io
            }
        };
        self.metrics.local_failed(reason);
        Err(reason)
    }
}

impl NodeSocket {
    /// Returns the state of a socket that no request has needed yet.
    pub(super) fn new() -> Self {
        Self {
            state: Mutex::new(SocketState {
                phase: SocketPhase::Unknown,
                backoff: Backoff::new(FIRST_BACKOFF, MAX_BACKOFF),
                lookup_backoff: Backoff::new(FIRST_BACKOFF, MAX_BACKOFF),
            }),
            idle: Mutex::default(),
            channels: Semaphore::new(MAX_CHANNELS),
            looked_up: CancellationToken::new(),
        }
    }

    /// Reports whether reads take the socket.
    pub(super) fn is_open(&self) -> bool {
        matches!(self.state.lock().phase, SocketPhase::Open(_))
    }

    /// Closes the idle connections.
    pub(super) fn close(&self) {
        self.idle.lock().clear();
    }

    /// Sends a request on an idle connection, or on a new one if there is none, and returns the answer.
    #[compiled_once]
    async fn exchange(
        &self,
        offer: &LocalOffer,
        request: &LocalRequest,
    ) -> Result<SocketAnswer, SocketError> {
        // The semaphore is never closed.
        let _permit = self.channels.acquire().await;
        let channel = loop {
            let idle = self.idle.lock().pop();
            match idle {
                Some(channel) if channel.last_used.elapsed() < MAX_IDLE => break Some(channel),
                Some(_) => {}
                None => break None,
            }
        };
        let mut channel = match channel {
            Some(channel) => channel,
            None => SocketChannel::open(offer)
                .await
                .map_err(|e| SocketError(LocalFailure::Connect, e))?,
        };
        let answer = channel.ask(request).await;
        let answer = answer.map_err(|e| SocketError(LocalFailure::Lost, e))?;
        // Only after a whole answer. On a connection that failed or was given up, the rest of the old answer could be
        // taken for the next one.
        self.idle.lock().push(channel);
        self.state.lock().backoff.succeed();
        Ok(answer)
    }
}

/// A failure on a socket, with its label for metrics.
struct SocketError(LocalFailure, io::Error);

impl SocketError {
    /// Returns the failure of a socket that did not answer in time.
    fn timeout() -> Self {
        Self(LocalFailure::Timeout, io::ErrorKind::TimedOut.into())
    }
}

impl PeerState {
    /// Reads the requested range through a descriptor of the block's file, or requests it on the node's Unix socket.
    /// Returns `None` if the network has to be used.
    pub(super) async fn answer_locally(
        self: &Arc<Self>,
        shared: &Arc<ClientState>,
        request: &NodeRequest,
        deadline: Instant,
    ) -> Option<Response> {
        let local = shared.local.as_ref()?;
        if !matches!(request.op, NodeOp::Read | NodeOp::Peek) || request.len == 0 {
            return None;
        }
        let until = deadline.min(Instant::now() + self.health.timeouts.local_socket());
        let mut damaged = false;
        if let Some(file) = local.descriptors.get(&request.block) {
            if !file.contains(request.offset, request.len) {
                return None;
            }
            match local.read_file(&file, request, until).await {
                Ok(data) => return Some(self.local_response(request, file.tier, file.epoch, data)),
                Err(reason) => damaged = reason == LocalFailure::Corrupt,
            }
        }
        let offer = self.offer_or_look_up(shared)?;
        // The second round tells the node that its file is damaged, and gets bytes instead.
        for _ in 0..2 {
            let question = LocalRequest {
                block: request.block,
                offset: request.offset,
                len: request.len,
                damaged,
                opens_seals: true,
            };
            match self.ask_socket(local, &offer, &question, until).await? {
                SocketAnswer::File(file) => {
                    let file = Arc::new(file);
                    cache_descriptor(shared, local, request.block, &file);
                    match local.read_file(&file, request, until).await {
                        Ok(data) => {
                            return Some(self.local_response(request, file.tier, file.epoch, data));
                        }
                        Err(LocalFailure::Corrupt) if !damaged => damaged = true,
                        Err(_) => return None,
                    }
                }
                SocketAnswer::Bytes(data, tier, epoch) => {
                    let len = u64::from(request.len);
                    local.metrics.received(DataTransport::Socket, len);
                    return Some(self.local_response(request, tier, epoch, data));
                }
                SocketAnswer::Corrupt => {
                    local.metrics.corrupt_pages.inc();
                    local.metrics.local_failed(LocalFailure::Corrupt);
                    return None;
                }
                SocketAnswer::Elsewhere => return None,
            }
        }
        None
    }

    /// Sends a request to the node's socket. Returns `None` if it is not answered by `until`, and pauses the socket
    /// then.
    async fn ask_socket(
        &self,
        local: &LocalSockets,
        offer: &LocalOffer,
        request: &LocalRequest,
        until: Instant,
    ) -> Option<SocketAnswer> {
        let failure = match timeout_at(until, self.socket.exchange(offer, request)).await {
            Ok(Ok(answer)) => return Some(answer),
            Ok(Err(failure)) => failure,
            Err(_) => SocketError::timeout(),
        };
        self.socket_failed(local, &failure);
        None
    }

    /// Returns the response to `request` for data that were read without the network.
    fn local_response(
        self: &Arc<Self>,
        request: &NodeRequest,
        tier: Tier,
        epoch: Epoch,
        data: VerifiedData,
    ) -> Response {
        let head = ResponseHead {
            outcome: Ok(()),
            tier,
            owners: 0,
            // No network is involved, so all of the time is the node's.
            effort: NodeEffort {
                busy_us: u32::MAX,
                ..NodeEffort::default()
            },
            epoch,
            data_len: request.len,
            trailer_len: 0,
        };
        let body = ResponseBody::Complete(data);
        Response::new(head, request, Arc::clone(self), body)
    }

    /// Returns the name and secret of the node's socket. If they are not known, starts a task that asks for them, and
    /// returns `None`.
    fn offer_or_look_up(self: &Arc<Self>, shared: &Arc<ClientState>) -> Option<Arc<LocalOffer>> {
        let mut state = self.socket.state.lock();
        match &state.phase {
            SocketPhase::Open(offer) => return Some(Arc::clone(offer)),
            SocketPhase::LookingUp => return None,
            SocketPhase::Paused { until } if StdInstant::now() < *until => return None,
            SocketPhase::Paused { .. } | SocketPhase::Unknown => {}
        }
        state.phase = SocketPhase::LookingUp;
        drop(state);
        let (peer, in_task) = (Arc::clone(self), Arc::clone(shared));
        shared.tasks.spawn(async move {
            let lookup = SocketLookup { peer };
            lookup.run(&in_task).await;
        });
        None
    }

    /// Records a failure of the node's socket and pauses it.
    fn socket_failed(&self, local: &LocalSockets, failure: &SocketError) {
        let SocketError(reason, error) = failure;
        local.metrics.local_failed(*reason);
        self.socket.close();
        let mut state = self.socket.state.lock();
        // Requests in flight at the same time fail together and count as one failure.
        if matches!(state.phase, SocketPhase::Paused { .. }) {
            return;
        }
        if state.backoff.failures() == 0 {
            let node = self.node;
            info!(%node, %error, "the node's socket on this host failed; using the network");
        }
        let pause = jittered(state.backoff.fail(), rand::random());
        state.phase = SocketPhase::Paused {
            until: StdInstant::now() + pause,
        };
    }
}

/// A task that asks a node for its socket. If it is dropped before its end, another one may start.
struct SocketLookup {
    peer: Arc<PeerState>,
}

impl SocketLookup {
    /// Asks for the socket, connects to it, and makes it available to requests.
    async fn run(self, shared: &Arc<ClientState>) {
        let (peer, Some(local)) = (&self.peer, &shared.local) else {
            return;
        };
        let offer = tokio::select! {
            () = local.stop.cancelled() => return,
            offer = self.request_offer(shared) => offer,
        };
        let offer = match offer {
            Ok(offer) => offer,
            Err(kind) => {
                let mut state = peer.socket.state.lock();
                // A node that has not answered may well have a socket for this host.
                let pause = match kind.is_transient() {
                    true => jittered(state.lookup_backoff.fail(), rand::random()),
                    false => MAX_BACKOFF,
                };
                let until = StdInstant::now() + pause;
                state.phase = SocketPhase::Paused { until };
                return;
            }
        };
        peer.socket.state.lock().lookup_backoff.succeed();
        let until = Instant::now() + LOOKUP_TIMEOUT;
        let channel = match timeout_at(until, SocketChannel::open(&offer)).await {
            Ok(Ok(channel)) => channel,
            Ok(Err(error)) => {
                return peer.socket_failed(local, &SocketError(LocalFailure::Connect, error));
            }
            Err(_) => return peer.socket_failed(local, &SocketError::timeout()),
        };
        debug!(node = %peer.node, "the node is on this host: using its socket");
        // Idle connections may lead to an earlier process of the node.
        peer.socket.close();
        peer.socket.idle.lock().push(channel);
        peer.socket.state.lock().phase = SocketPhase::Open(Arc::new(offer));
    }

    /// Asks the node for its socket. The error is not transient if it has none for this host.
    // The node compares the ids of the two hosts. So no addresses have to be compared, and nothing is tried at nodes on
    // other hosts.
    async fn request_offer(&self, shared: &Arc<ClientState>) -> Result<LocalOffer, ErrorKind> {
        let host = host_id().ok_or(ErrorKind::Unsupported)?;
        let request = NodeRequest::new(NodeOp::Local, Epoch(0), BlockId::new(FileId(host), 0));
        let deadline = Instant::now() + LOOKUP_TIMEOUT;
        let answer = async {
            let response = self.peer.request(shared, &request, deadline).await?;
            response.read_data().await
        };
        match answer.await {
            Ok(data) => query::decode(&data.bytes).map_err(|_| ErrorKind::Invalid),
            Err(error) => {
                debug!(node = %self.peer.node, %error, "the node names no socket on this host");
                Err(error.kind())
            }
        }
    }
}

impl Drop for SocketLookup {
    fn drop(&mut self) {
        let mut state = self.peer.socket.state.lock();
        if matches!(state.phase, SocketPhase::LookingUp) {
            state.phase = SocketPhase::Unknown;
        }
        self.peer.socket.looked_up.cancel();
    }
}

/// Keeps a descriptor for later reads. Also starts the task that closes old descriptors, unless it runs already.
fn cache_descriptor(
    shared: &Arc<ClientState>,
    local: &LocalSockets,
    block: BlockId,
    file: &Arc<BlockFile>,
) {
    if !local.descriptors.insert(block, Arc::clone(file)) {
        return;
    }
    let shared = Arc::clone(shared);
    let tasks = shared.tasks.clone();
    tasks.spawn(async move {
        let Some(local) = &shared.local else { return };
        loop {
            tokio::select! {
                () = local.stop.cancelled() => return,
                () = sleep(SWEEP_INTERVAL) => {}
            }
            if !local.descriptors.sweep() {
                return;
            }
        }
    });
}
