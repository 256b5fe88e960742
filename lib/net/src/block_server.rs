//! Serves block requests: accepts connections, decodes requests, limits what is in flight, and passes each request to a
//! [`BlockService`].

mod capacity;
mod connection;
mod local;
mod memory;
mod offer;
mod reply;
mod tcp;

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use millpond_proto::wire::frame::NodeRequest;
use millpond_proto::wire::local::LocalRequest;
use millpond_proto::{Epoch, ErrorKind};
use quinn::{Endpoint, VarInt};
use tokio::sync::Semaphore;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use tracing::{Instrument, debug, info_span};

use crate::NetError;
use crate::metrics::{BlockServerMetrics, RejectReason};
use crate::quic::QuicEndpoint;
use crate::tcp::TcpEndpoint;
use crate::tls::PeerIdentity;

use capacity::Capacity;

pub use local::{LocalSocket, SharedBlock};
pub use offer::DataOffer;
pub use reply::{Reply, ReplyBody};

/// The operations of a cache node that answer requests.
#[async_trait]
pub trait BlockService: Send + Sync + 'static {
    /// Returns the epoch that responses carry.
    fn epoch(&self) -> Epoch;

    /// Answers one request through `reply`. An error means that the caller did not receive the answer; it is only
    /// counted.
    ///
    /// The request's range lies within the largest possible block. Everything else in it is unchecked.
    ///
    /// # Cancel safety
    /// The future is dropped when the caller goes away or its deadline passes; work that others wait for belongs in a
    /// task of the service.
    async fn serve(
        &self,
        caller: &PeerIdentity,
        request: NodeRequest,
        reply: Reply,
    ) -> Result<(), NetError>;

    /// Receives the data that `request` offers: a block, or the data of a store call. The service decides whether to
    /// accept them. `request` is as unchecked as for [`serve`](Self::serve).
    ///
    /// # Cancel safety
    /// Like [`serve`](Self::serve).
    async fn receive(
        &self,
        caller: &PeerIdentity,
        request: NodeRequest,
        offer: DataOffer,
    ) -> Result<(), NetError> {
        let _ = (caller, request);
        let message = "this service accepts no data";
        offer
            .into_reply()
            .fail(ErrorKind::Unsupported, message)
            .await
    }

    /// Returns the part of a block that a client on the same host can use directly; `None` if the client has to ask
    /// over the network. The call may wait for a disk, but for nothing else. The range may lie past the end of the
    /// block.
    ///
    /// # Cancel safety
    /// Like [`serve`](Self::serve).
    async fn share(&self, request: &LocalRequest) -> Option<SharedBlock> {
        let _ = request;
        None
    }
}

/// The limits of a server.
#[derive(Debug, Clone)]
pub struct ServerLimits {
    /// The most open connections over QUIC, and the most over TCP. Further ones are refused.
    pub connections: usize,
    /// The most requests for data that are served at one time. Further ones fail with `Busy`. Requests
    /// to fill ahead have the same limit, and so have all others that do not wait for changes.
    pub requests: usize,
    /// The most requests for data and fills on one connection, which takes twice as many requests in
    /// all. Further ones fail with `Busy`.
    pub requests_per_connection: usize,
    /// The most bytes of data that wait in memory for delivery, and the most of other answers. Further
    /// responses wait before they are read.
    pub in_flight_bytes: u64,
    /// Longest time for which a response waits for memory. Then it fails with `Busy`, so that the caller has time left
    /// to ask another node.
    pub longest_wait: Duration,
    /// Longest time for a request, also if the caller names a later deadline or none.
    pub longest_deadline: Duration,
    /// Longest time for a caller to send a request.
    pub request_timeout: Duration,
    /// Longest time for which a caller may accept no data. Then its stream is reset.
    pub slow_reader_timeout: Duration,
    /// Longest time for requests in flight to end at shutdown.
    pub drain_timeout: Duration,
}

impl ServerLimits {
    /// The default of [`connections`](Self::connections). It fits 2,000 hosts with a mount and 32
    /// loader processes each.
    pub const CONNECTIONS: usize = 100_000;
}

impl Default for ServerLimits {
    fn default() -> Self {
        Self {
            connections: Self::CONNECTIONS,
            requests: 4096,
            requests_per_connection: 512,
            in_flight_bytes: 64 << 20,
            longest_wait: Duration::from_secs(4),
            longest_deadline: Duration::from_secs(60),
            request_timeout: Duration::from_secs(5),
            slow_reader_timeout: Duration::from_secs(10),
            drain_timeout: Duration::from_secs(5),
        }
    }
}

/// Listeners beside the QUIC endpoint.
#[derive(Debug, Default)]
pub struct ExtraListeners {
    /// The Unix socket for clients on this host.
    pub socket: Option<LocalSocket>,
    /// The TCP port.
    pub tcp: Option<TcpEndpoint>,
}

/// A running server of block requests.
#[derive(Debug)]
pub struct BlockServer {
    endpoint: QuicEndpoint,
    stop: CancellationToken,
    tasks: TaskTracker,
    drain_timeout: Duration,
}

impl BlockServer {
    /// Starts to accept connections on `endpoint`. Needs a tokio runtime.
    pub fn start<S: BlockService>(
        endpoint: Endpoint,
        service: Arc<S>,
        limits: ServerLimits,
        metrics: Arc<BlockServerMetrics>,
    ) -> Self {
        Self::start_with(
            endpoint,
            ExtraListeners::default(),
            service,
            limits,
            metrics,
        )
    }

    /// Starts to accept connections on `endpoint` and on `listeners`. Needs a tokio runtime.
    pub fn start_with<S: BlockService>(
        endpoint: impl Into<QuicEndpoint>,
        listeners: ExtraListeners,
        service: Arc<S>,
        limits: ServerLimits,
        metrics: Arc<BlockServerMetrics>,
    ) -> Self {
        let (endpoint, stop) = (endpoint.into(), CancellationToken::new());
        let tasks = TaskTracker::new();
        let drain_timeout = limits.drain_timeout;
        let (listener, socket_guard) = listeners.socket.map(LocalSocket::into_parts).unzip();
        let socket_guard = socket_guard.map(Arc::new);
        let shared = Arc::new(ServerState {
            service,
            socket_guard: socket_guard.as_ref().map(Arc::clone),
            capacity: Capacity::new(&limits, &metrics),
            connections: Arc::new(Semaphore::new(limits.connections)),
            limits,
            metrics,
            tasks: tasks.clone(),
            stop: stop.clone(),
        });
        if let (Some(listener), Some(guard)) = (listener, socket_guard) {
            tasks.spawn(local::accept(listener, guard, Arc::clone(&shared)));
        }
        if let Some(endpoint) = listeners.tcp {
            tasks.spawn(tcp::accept(endpoint, Arc::clone(&shared)));
        }
        for each in endpoint.all() {
            tasks.spawn(accept(each.clone(), Arc::clone(&shared)));
        }
        Self {
            endpoint,
            stop,
            tasks,
            drain_timeout,
        }
    }

    /// Returns the first endpoint.
    pub const fn endpoint(&self) -> &Endpoint {
        &self.endpoint.quinn
    }

    /// Stops accepting, waits for requests in flight, and closes all connections of the endpoint.
    pub async fn shutdown(self) {
        let endpoints = || self.endpoint.all().map(|each| &each.quinn);
        // Without a server configuration an endpoint refuses new connections.
        endpoints().for_each(|each| each.set_server_config(None));
        self.stop.cancel();
        // The tracker's `wait` never ends before it is closed, even without tasks.
        self.tasks.close();
        if timeout(self.drain_timeout, self.tasks.wait())
            .await
            .is_err()
        {
            debug!("requests were still in flight at shutdown");
        }
        endpoints().for_each(|each| each.close(VarInt::from_u32(0), b"shutdown"));
        // Gives the closing packets time to leave. The wait is short, because a dead peer never acknowledges them.
        let idle = futures::future::join_all(endpoints().map(Endpoint::wait_idle));
        let _ = timeout(Duration::from_millis(500), idle).await;
        let _ = timeout(Duration::from_secs(1), self.tasks.wait()).await;
    }
}

/// The state that all connections of a server share.
struct ServerState<S> {
    service: Arc<S>,
    /// `None` without a Unix socket.
    socket_guard: Option<Arc<local::SocketGuard>>,
    limits: ServerLimits,
    metrics: Arc<BlockServerMetrics>,
    connections: Arc<Semaphore>,
    capacity: Capacity,
    tasks: TaskTracker,
    stop: CancellationToken,
}

/// Accepts QUIC connections until the server stops.
async fn accept<S: BlockService>(endpoint: QuicEndpoint, shared: Arc<ServerState<S>>) {
    loop {
        let incoming = tokio::select! {
            () = shared.stop.cancelled() => return,
            incoming = endpoint.quinn.accept() => incoming,
        };
        let Some(incoming) = incoming else {
            return;
        };
        // Refused and not queued, so that the caller can turn to another node at once.
        let Ok(permit) = Arc::clone(&shared.connections).try_acquire_owned() else {
            shared.metrics.count_rejected(RejectReason::Connections);
            incoming.refuse();
            continue;
        };
        let span = info_span!("connection", peer = %incoming.remote_address());
        let (in_task, endpoint) = (Arc::clone(&shared), endpoint.clone());
        let closed_ports = endpoint.closed_ports.listen();
        let serving = async move {
            connection::run(incoming, closed_ports, &in_task).await;
            drop(permit);
        };
        (shared.tasks).spawn(async move { endpoint.run(serving.instrument(span)).await });
    }
}
