//! Requests blocks from cache nodes ("peers"), and transfers blocks to them.
//!
//! Requests to a peer share a few QUIC connections, or use a pool of TCP connections: see [`Transport`]. A peer on the same host can be
//! reached through its Unix socket. Every request has a deadline. A peer that fails is paused for a moment, so that a
//! dead one costs one wait instead of one per request.

mod batch;
mod choice;
mod depth;
mod flows;
pub mod health;
mod idle;
mod link;
mod liveness;
mod local;
mod manage;
mod peer;
mod pipeline;
mod put;
mod reachability;
mod response;
mod tcp;

use std::collections::HashMap;
use std::sync::atomic::AtomicUsize;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use arc_swap::ArcSwapOption;
use millpond_proto::timeouts::Timeouts;
use millpond_proto::wire::frame::{NodeOp, NodeRequest, Tier};
use millpond_proto::wire::pb;
use millpond_proto::{BlockId, Epoch, ErrorKind, FileId, Member, NodeId, NodeStats, compiled_once};
use parking_lot::Mutex;
use prost::Message;
use quinn::{ClientConfig, Connection, VarInt};
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout};
use tokio_util::task::TaskTracker;

pub use crate::assembly::VerifiedData;
use crate::metrics::{BlockClientMetrics, CallOutcome};
use crate::quic::QuicEndpoint;
use crate::tcp::Encryption;
use crate::tls::TlsIdentity;
use crate::{NetError, quic, tls};

pub use choice::{Transport, TransportChoice};
pub use depth::QUEUED_ROUND_TRIPS;
#[doc(inline)]
use local::LocalSockets;
pub use local::direct::{BlockPart, LocalCopy};
pub use local::mapping::BlockMapping;
use peer::PeerState;
pub use response::{FetchedData, Response};

/// The id and address of a node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PeerAddr {
    /// The node's id. The peer's certificate must name it.
    pub id: NodeId,
    /// The node's address, `host:port`, as the cluster view gives it.
    pub addr: String,
}

impl From<&Member> for PeerAddr {
    fn from(member: &Member) -> Self {
        Self {
            id: member.id,
            addr: member.addr.clone(),
        }
    }
}

/// Timeouts and transport of a [`BlockClient`].
#[derive(Debug, Clone)]
pub struct BlockClientConfig {
    /// Longest time to establish a connection, name lookup included.
    pub connect_timeout: Duration,
    /// Longest silence of a peer that owes an answer. After it, the peer counts as dead. Acknowledgements of packets
    /// end a silence. A peer that is stalled gets [`Timeouts::longest_stall`], also to connect.
    pub silence_timeout: Duration,
    /// Longest gap between two chunks of a response.
    pub stall_timeout: Duration,
    /// Pause after the first failure of a peer; doubles with each further failure.
    pub backoff: Duration,
    /// Longest pause after a failure.
    pub longest_backoff: Duration,
    /// True to read blocks of nodes on this host through their Unix sockets, where that works.
    pub local: bool,
    /// The transport for all other requests.
    pub transport: Transport,
    /// [`Encryption::Off`] to read blocks without encryption from the nodes that permit it. Not with [`Transport::Quic`].
    pub encryption: Encryption,
}

impl Default for BlockClientConfig {
    fn default() -> Self {
        Self {
            connect_timeout: Duration::from_millis(1500),
            silence_timeout: Duration::from_secs(1),
            stall_timeout: Duration::from_secs(10),
            backoff: Duration::from_millis(500),
            longest_backoff: Duration::from_secs(10),
            local: false,
            transport: Transport::Auto,
            encryption: Encryption::On,
        }
    }
}

/// A client for the block requests of cache nodes. Clones are cheap and share connections.
#[derive(Clone)]
pub struct BlockClient {
    shared: Arc<ClientState>,
}

struct ClientState {
    endpoint: QuicEndpoint,
    identity: ArcSwapOption<ClientConfig>,
    /// The identity in the form that TCP connections need.
    tls: ArcSwapOption<rustls::ClientConfig>,
    config: BlockClientConfig,
    timeouts: Timeouts,
    metrics: Arc<BlockClientMetrics>,
    peers: Mutex<HashMap<NodeId, Arc<PeerState>>>,
    /// The most QUIC connections to one peer.
    max_flows: AtomicUsize,
    tasks: TaskTracker,
    /// The task that closes idle connections. It starts with the first request.
    idle_closer: OnceLock<JoinSet<()>>,
    /// `None` if Unix sockets are not used.
    local: Option<LocalSockets>,
}

impl BlockClient {
    /// Returns a client that connects from `endpoint`. The endpoint needs a default client configuration, as
    /// [`QuicEndpoint::client`] and [`QuicEndpoint::server`] set it. With any other, TCP needs
    /// [`replace_identity`](Self::replace_identity).
    pub fn new(
        endpoint: impl Into<QuicEndpoint>,
        config: BlockClientConfig,
        metrics: Arc<BlockClientMetrics>,
    ) -> Self {
        Self::with_timeouts(endpoint, config, metrics, Timeouts::USUAL)
    }

    /// Does the same as [`new`](Self::new) for a cluster with `timeouts`, which also scale those of `config`.
    pub fn with_timeouts(
        endpoint: impl Into<QuicEndpoint>,
        mut config: BlockClientConfig,
        metrics: Arc<BlockClientMetrics>,
        timeouts: Timeouts,
    ) -> Self {
        config.connect_timeout = timeouts.scale(config.connect_timeout);
        config.silence_timeout = timeouts.scale(config.silence_timeout);
        let local = config
            .local
            .then(|| LocalSockets::new(Arc::clone(&metrics)));
        let endpoint: QuicEndpoint = endpoint.into();
        let tls = (endpoint.identity.as_ref()).and_then(|known| tls::tcp_client_config(known).ok());
        let shared = ClientState {
            endpoint,
            local,
            identity: ArcSwapOption::empty(),
            tls: ArcSwapOption::from_pointee(tls),
            config,
            timeouts,
            metrics,
            peers: Mutex::default(),
            max_flows: AtomicUsize::new(quic::MAX_FLOWS),
            tasks: TaskTracker::new(),
            idle_closer: OnceLock::new(),
        };
        Self {
            shared: Arc::new(shared),
        }
    }

    /// Returns the timeouts of the cluster.
    pub fn timeouts(&self) -> Timeouts {
        self.shared.timeouts
    }

    /// Uses `identity` for new connections. Open connections stay.
    ///
    /// # Errors
    /// `Invalid` for an unusable identity.
    // Certificates are renewed every few days. Connections that were verified with an older one need not be interrupted
    // for that.
    pub fn replace_identity(&self, identity: &TlsIdentity) -> Result<(), NetError> {
        let settings = quic::client_settings(identity)?;
        let tls = tls::tcp_client_config(identity)?;
        self.shared.identity.store(Some(Arc::new(settings)));
        self.shared.tls.store(Some(Arc::new(tls)));
        Ok(())
    }

    /// Sends `request` to `peer` and waits for the head of the response. The time left until `deadline` replaces the
    /// deadline field of the request. `deadline` also holds for the data that follow.
    ///
    /// # Errors
    /// - `Unavailable`: the peer cannot be reached, is paused after a failure, is silent, or the connection broke.
    /// - `Timeout`: the deadline passed.
    /// - Another kind: the peer refused the request ([`NetError::Refused`], with the peer's epoch).
    ///
    /// # Cancel safety
    /// Dropping the future withdraws the request; a connection being made for it is still made.
    #[compiled_once]
    pub async fn request(
        &self,
        peer: &PeerAddr,
        request: &NodeRequest,
        deadline: Instant,
    ) -> Result<Response, NetError> {
        let shared = &self.shared;
        let state = shared.peer(peer);
        let started = Instant::now();
        match state.answer_locally(shared, request, deadline).await {
            Some(local) => Ok(local),
            None => (shared.ask_network(&state, request, None, started.elapsed(), deadline)).await,
        }
    }

    /// Sends `request` to `peer`, and receives all data of the response. Over QUIC this takes less CPU time than
    /// [`request`](Self::request) and [`Response::read_data`] do.
    ///
    /// # Errors
    /// The errors of [`request`](Self::request) and of [`Response::read_data`].
    ///
    /// # Cancel safety
    /// Like [`request`](Self::request).
    #[compiled_once]
    pub async fn fetch(
        &self,
        peer: &PeerAddr,
        request: NodeRequest,
        deadline: Instant,
    ) -> Result<FetchedData, NetError> {
        let shared = &self.shared;
        let state = shared.peer(peer);
        let started = Instant::now();
        if let Some(local) = state.answer_locally(shared, &request, deadline).await {
            // This is no sign of life: the files of a frozen node can be read, too.
            return local.fetch(started).await;
        }
        let local_wait = started.elapsed();
        let takes_tcp = (state.transport(&shared.config)).is_some_and(|it| it.takes_tcp());
        if takes_tcp
            && state.is_worth_pipelining(&request)
            && let Some(fetched) = state.fetch_pipelined(shared, &request, deadline).await
        {
            return fetched;
        }
        let is_spread = !takes_tcp && request.op == NodeOp::Read;
        let flow = match is_spread {
            true => state.choose_flow(shared, request.len).await,
            false => None,
        };
        let route = flow.as_ref().and_then(|flow| flow.route.as_ref());
        let connection = route.map(|route| route.connection.clone());
        let (in_task, asked) = (Arc::clone(shared), Arc::clone(&state));
        let fetching = async move {
            let response =
                in_task.ask_network(&asked, &request, connection.as_ref(), local_wait, deadline);
            let fetched = response.await?.fetch(started).await?;
            asked.times.record_data(&fetched, started.elapsed());
            Ok(fetched)
        };
        if takes_tcp {
            return fetching.await;
        }
        let endpoint = route.map_or_else(|| shared.endpoint.for_node(peer.id), |it| &it.endpoint);
        let fetched = endpoint.run(fetching).await;
        if let (Some(flow), Some(Ok(fetched))) = (&flow, &fetched) {
            flow.record(fetched, started.elapsed());
        }
        fetched.unwrap_or_else(|| Err(state.lost("the endpoint is closed")))
    }

    /// Transfers a whole block to `peer`. `request` names the block, and `block` has all its bytes and the checksum of
    /// each page. The bytes are sent only if the peer accepts them. Returns the tier in which the peer has stored the
    /// block; `None` if it has not.
    ///
    /// # Errors
    /// Like [`request`](Self::request). `Invalid` also if the peer's release does not know this operation.
    ///
    /// # Cancel safety
    /// Dropping the future withdraws the block.
    // `request` is not, because every read of a cached block passes through it.
    #[compiled_once]
    pub async fn put(
        &self,
        peer: &PeerAddr,
        request: &NodeRequest,
        block: &VerifiedData,
        deadline: Instant,
    ) -> Result<Tier, NetError> {
        let shared = &self.shared;
        let state = shared.peer(peer);
        let result = state.put(shared, request, block, deadline).await;
        let outcome = CallOutcome::of(&result);
        shared.metrics.request_ended(NodeOp::Put, outcome);
        result
    }

    /// Sends `request` together with `data`, whose length the request must give. Returns the response as
    /// [`request`](Self::request) does.
    ///
    /// # Errors
    /// Like [`request`](Self::request).
    ///
    /// # Cancel safety
    /// Dropping the future withdraws the request, unless the peer has it already.
    pub async fn request_with_data(
        &self,
        peer: &PeerAddr,
        request: &NodeRequest,
        data: &VerifiedData,
        deadline: Instant,
    ) -> Result<Response, NetError> {
        let shared = &self.shared;
        let state = shared.peer(peer);
        let result = state
            .request_with_data(shared, request, data, deadline)
            .await;
        if let Err(error) = &result {
            let outcome = error.kind().into();
            shared.metrics.request_ended(request.op, outcome);
        }
        result
    }

    /// Returns the counters of `peer`.
    ///
    /// # Errors
    /// Like [`request`](Self::request).
    #[compiled_once]
    pub async fn stats(&self, peer: &PeerAddr, deadline: Instant) -> Result<NodeStats, NetError> {
        let request = NodeRequest::new(NodeOp::Stats, Epoch(0), BlockId::new(FileId([0; 16]), 0));
        let response = self.request(peer, &request, deadline).await?;
        let data = response.read_data().await?;
        match pb::NodeStats::decode(data.bytes) {
            Ok(stats) => Ok(stats.into()),
            Err(error) => Err(NetError::Refused {
                node: peer.id,
                kind: ErrorKind::Invalid,
                message: format!("malformed counters: {error}"),
                epoch: Epoch(0),
            }),
        }
    }

    /// Sends `node` a packet that it ignores. If its process has ended, its host refuses the packet, and all requests to
    /// it fail. Does nothing over TCP, where the host ends the connections unasked.
    pub fn ping(&self, node: NodeId) {
        let state = self.shared.known_peer(node);
        if let Some(addr) = state.and_then(|state| state.connected_address()) {
            self.shared.endpoint.for_node(node).ping(addr);
        }
    }

    /// Returns the transport in use for `node`; `None` if the node was not asked yet, or does not answer.
    pub fn transport_to(&self, node: NodeId) -> Option<TransportChoice> {
        let state = self.shared.known_peer(node);
        state?.transport(&self.shared.config)
    }

    /// Returns the bytes that have come through the Unix sockets of nodes on this host, or from their files.
    pub fn bytes_from_own_host(&self) -> u64 {
        self.shared.metrics.bytes_from_own_host()
    }

    /// Reports whether `node` is paused after a failure, so that a request would fail at once.
    pub fn is_down(&self, node: NodeId) -> bool {
        let state = self.shared.known_peer(node);
        state.is_some_and(|s| s.is_down())
    }

    /// Lets the next request try `node`, although it is paused after a failure.
    pub fn end_pause(&self, node: NodeId) {
        if let Some(state) = self.shared.known_peer(node) {
            state.end_pause();
        }
    }

    /// If a connection to `node` is being made, starts another attempt beside that one.
    pub fn repeat_dial(&self, node: NodeId) {
        if let Some(state) = self.shared.known_peer(node) {
            state.redials.notify_waiters();
        }
    }

    /// Closes the connections to all nodes for which `keep` returns false, and forgets their failures.
    pub fn retain(&self, mut keep: impl FnMut(NodeId) -> bool) {
        let mut gone = Vec::new();
        self.shared.peers.lock().retain(|&id, state| {
            let stays = keep(id);
            if !stays {
                gone.push(Arc::clone(state));
            }
            stays
        });
        // Closed without the lock on `peers`, which every request to any peer takes.
        for state in gone {
            state.close(b"left the cluster");
        }
    }

    /// Closes the block files that nodes on this host have passed. Without this, a block that its
    /// node has dropped can be read for another second.
    pub fn close_block_files(&self) {
        if let Some(local) = &self.shared.local {
            local.descriptors.clear();
        }
    }

    /// Closes all connections of this client. The endpoint stays usable.
    // A node uses the same endpoint to serve others, so it must not be closed here.
    #[compiled_once]
    pub async fn shutdown(self) {
        self.retain(|_| false);
        if let Some(local) = &self.shared.local {
            local.shutdown();
        }
        self.shared.tasks.close();
        // Connection attempts in progress end by themselves within the connect timeout.
        let _ = timeout(self.shared.config.connect_timeout, self.shared.tasks.wait()).await;
        // Attempts that ended during the wait may have left connections.
        self.retain(|_| false);
    }
}

millpond_proto::debug_fields!(BlockClient as it { peers: it.shared.peers.lock().len() });

impl ClientState {
    /// Sends `request` over the network, and waits for the head of the response. `local_wait` was spent in vain on
    /// this host before. `flow` is a connection to take in place of the first one.
    // Whatever the socket cannot answer goes over the network, so that callers see no difference.
    #[compiled_once]
    async fn ask_network(
        self: &Arc<Self>,
        peer: &Arc<PeerState>,
        request: &NodeRequest,
        flow: Option<&Connection>,
        local_wait: Duration,
        deadline: Instant,
    ) -> Result<Response, NetError> {
        let mut result = match flow {
            Some(connection) => peer.request_on(self, request, connection, deadline).await,
            None => peer.request(self, request, deadline).await,
        };
        match &mut result {
            Ok(response) => response.local_wait = local_wait,
            Err(error) => self.metrics.request_ended(request.op, error.kind().into()),
        }
        result
    }

    /// Returns the state of `node`, if any request was sent to it.
    fn known_peer(&self, node: NodeId) -> Option<Arc<PeerState>> {
        self.peers.lock().get(&node).map(Arc::clone)
    }

    /// Returns the state of `peer`; a new one if its address changed.
    fn peer(self: &Arc<Self>, peer: &PeerAddr) -> Arc<PeerState> {
        let mut peers = self.peers.lock();
        if let Some(state) = peers.get(&peer.id)
            && state.addr == peer.addr
        {
            return Arc::clone(state);
        }
        self.idle_closer.get_or_init(|| idle::start_closer(self));
        let fresh = Arc::new(PeerState::new(
            peer,
            &self.config,
            &self.metrics,
            self.timeouts,
        ));
        if let Some(old) = peers.insert(peer.id, Arc::clone(&fresh)) {
            // Requests in flight still use the old connection until they end.
            old.retire();
        }
        fresh
    }
}

/// The application error code of connections that are closed on purpose.
const CLOSE_CODE: VarInt = VarInt::from_u32(0);
