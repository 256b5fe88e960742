//! Serves TCP connections. Each carries one request after the other.

use std::sync::Arc;
use std::time::Duration;

use tokio::net::TcpStream;
use tokio::sync::Semaphore;
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;
use tracing::{Instrument, debug, info_span};

use super::capacity::CallerShares;
use super::connection::{HANDSHAKE_TIMEOUT, RequestStream};
use super::{BlockService, ServerState};
use crate::local::descriptor_limit;
use crate::metrics::RejectReason;
use crate::stream::{ReceiveHalf, SendHalf};
use crate::tcp::{self, TcpConnection, TcpEndpoint, TcpIdentity, configure_socket};
use crate::tls::PeerIdentity;

/// Time after which an idle connection is closed. Clients close theirs earlier.
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);

/// Longest time for which a caller may acknowledge nothing.
const SILENCE_TIMEOUT: Duration = Duration::from_secs(10);

/// Number of connections beyond which they get only a share of the limit on open files. The disk
/// tier needs the rest.
const ASSURED_CONNECTIONS: usize = 4096;

/// Pause before the next attempt to accept, when the system is out of descriptors or memory.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// The first byte of a TLS record with a handshake.
const TLS_HANDSHAKE: u8 = 22;

/// Accepts TCP connections until the server stops.
pub(super) async fn accept<S: BlockService>(endpoint: TcpEndpoint, shared: Arc<ServerState<S>>) {
    // Counted apart from those of QUIC. A client has many, and reads over QUIC if it gets no more.
    let wanted = shared.limits.connections;
    let limit = descriptor_limit(wanted).max(wanted.min(ASSURED_CONNECTIONS));
    let connections = Arc::new(Semaphore::new(limit));
    loop {
        let accepted = tokio::select! {
            () = shared.stop.cancelled() => return,
            accepted = endpoint.listener.accept() => accepted,
        };
        let (stream, addr) = match accepted {
            Ok(accepted) => accepted,
            Err(error) => {
                debug!(%error, "cannot accept a connection");
                sleep(ACCEPT_PAUSE).await;
                continue;
            }
        };
        let Ok(permit) = Arc::clone(&connections).try_acquire_owned() else {
            shared.metrics.count_rejected(RejectReason::Connections);
            continue;
        };
        let span = info_span!("connection", peer = %addr);
        let (shared, identity) = (Arc::clone(&shared), endpoint.identity());
        let tasks = shared.tasks.clone();
        tasks.spawn(
            async move {
                match handshake(stream, &identity).await {
                    Ok(Some((connection, caller, hash))) => {
                        let shares = shared.capacity.shares_of((addr.ip(), hash));
                        run(&connection, Arc::new(caller), shares, &shared).await;
                    }
                    Ok(None) => {}
                    Err(why) => {
                        shared.metrics.count_rejected(RejectReason::Denied);
                        debug!(why, "connection refused");
                    }
                }
                drop(permit);
            }
            .instrument(span),
        );
    }
}

/// Completes the TLS handshake within its time limit, and returns what [`tcp::accept`] does; `None`
/// if the peer closes it without a byte, as clients and health checks do that only ask whether the port is open.
async fn handshake(
    stream: TcpStream,
    identity: &TcpIdentity,
) -> Result<Option<(TcpConnection, PeerIdentity, u64)>, String> {
    let accepting = async {
        configure_socket(&stream, SILENCE_TIMEOUT)?;
        let mut first = [0];
        match stream.peek(&mut first).await? {
            0 => Ok(None),
            // A caller that takes this port for a coordinator's must not be kept waiting.
            _ if first != [TLS_HANDSHAKE] => Err(std::io::Error::other("it does not speak TLS")),
            _ => tcp::accept(stream, identity.config()).await.map(Some),
        }
    };
    match timeout(HANDSHAKE_TIMEOUT, accepting).await {
        Ok(Ok(accepted)) => Ok(accepted),
        Ok(Err(error)) => Err(error.to_string()),
        Err(_) => Err("the handshake took too long".into()),
    }
}

/// Serves the requests on a connection until it closes, a request fails midway, or the server stops.
async fn run<S: BlockService>(
    connection: &TcpConnection,
    caller: Arc<PeerIdentity>,
    shares: Arc<CallerShares>,
    shared: &Arc<ServerState<S>>,
) {
    shared.metrics.connections.inc();
    // Always free, since requests follow each other here. Only QUIC connections carry many at a time.
    let own = Arc::new(Semaphore::new(1));
    let closed = Arc::new(CancellationToken::new());
    let _on_return = closed.drop_guard_ref();
    while let Some((send, mut recv)) = connection.exchange() {
        let next = tokio::select! {
            () = shared.stop.cancelled() => break,
            next = timeout(IDLE_TIMEOUT, recv.fill()) => next,
        };
        if !matches!(next, Ok(Ok(()))) {
            break;
        }
        let stream = RequestStream {
            shared: Arc::clone(shared),
            caller: Arc::clone(&caller),
            shares: Arc::clone(&shares),
            closed: Arc::clone(&closed),
            permit: Arc::clone(&own).try_acquire_owned().ok(),
            block_requests: None,
        };
        stream
            .run(SendHalf::Tcp(send), ReceiveHalf::Tcp(recv))
            .await;
    }
    shared.metrics.connections.dec();
}
