//! Serves one connection to a node's Unix socket.

use std::io;
use std::net::Ipv4Addr;
use std::os::fd::AsFd as _;
use std::sync::Arc;
use std::time::Duration;

use millpond_proto::Epoch;
use millpond_proto::checksum::piece_count;
use millpond_proto::wire::frame::Tier;
use millpond_proto::wire::local::{
    Challenge, HELLO_LEN, Hello, LocalPayload, LocalRequest, LocalResponse, REQUEST_LEN,
};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::UnixStream;
use tokio::time::timeout;

use super::super::capacity::CallerShares;
use super::super::reply::WRITE_PIECE;
use super::super::{BlockService, ServerState as Server};
use super::{SharedBlock, SocketGuard, connection_error};
use crate::NetError;
use crate::assembly::encode_checksums;
use crate::lane::Lane;
use crate::local::{SocketEnd, send, unread_bytes};
use crate::metrics::{LocalAnswer, RejectReason};

/// Longest time for both ends to prove that they know the secret.
const GREETING_TIMEOUT: Duration = Duration::from_secs(2);

/// Time after which an idle connection is closed.
// Longer than clients use an idle connection, so that none sends a request while the node closes it.
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);

/// Longest time for the service to find a block. A slow disk must not hold up the client, which can ask over the
/// network.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(1);

/// Serves a connection until it ends, breaks a rule, or the server stops.
pub(super) async fn run<S: BlockService>(
    mut stream: UnixStream,
    guard: &SocketGuard,
    server: &Arc<Server<S>>,
) -> Result<(), NetError> {
    match timeout(GREETING_TIMEOUT, greet(&mut stream, guard)).await {
        Ok(Ok(true)) => {}
        Ok(Ok(false) | Err(_)) | Err(_) => {
            server.metrics.count_rejected(RejectReason::Denied);
            return Err(connection_error(
                "the client did not prove that it knows the secret",
            ));
        }
    }
    let pid = stream.peer_cred().ok().and_then(|peer| peer.pid());
    let caller = (Ipv4Addr::UNSPECIFIED.into(), pid.unwrap_or(0) as u64);
    let shares = server.capacity.shares_of(caller);
    let mut bytes = [0; REQUEST_LEN];
    loop {
        let came = tokio::select! {
            () = server.stop.cancelled() => return Ok(()),
            came = timeout(IDLE_TIMEOUT, stream.read_exact(&mut bytes)) => came,
        };
        match came {
            Ok(Ok(_)) => {}
            // The client has closed the connection, or was idle for too long.
            Ok(Err(_)) | Err(_) => return Ok(()),
        }
        let request = match LocalRequest::decode(&bytes) {
            // Unread answers would pile up in the socket buffer, with a descriptor each.
            Ok(request) if unread_bytes(&stream) == 0 => request,
            Ok(_) => {
                server.metrics.count_rejected(RejectReason::Malformed);
                return Err(connection_error(
                    "the client sent a request before it had read the last answer",
                ));
            }
            Err(error) => {
                server.metrics.count_rejected(RejectReason::Malformed);
                return Err(error.into());
            }
        };
        answer(&mut stream, &request, &shares, server).await?;
    }
}

/// Exchanges proofs with the client. Returns whether the client knows its secret.
async fn greet(stream: &mut UnixStream, guard: &SocketGuard) -> io::Result<bool> {
    let mut bytes = [0; HELLO_LEN];
    stream.read_exact(&mut bytes).await?;
    let Ok(hello) = Hello::decode(&bytes) else {
        return Ok(false);
    };
    let secret = guard.secret(&hello.client);
    let nonce = rand::random();
    let proof = secret.proof(SocketEnd::Node, &hello.nonce, &nonce);
    let challenge = Challenge {
        proof: *proof.as_bytes(),
        nonce,
    };
    stream.write_all(&challenge.encode()).await?;
    let mut proof = [0; 32];
    stream.read_exact(&mut proof).await?;
    // Compared in constant time.
    Ok(secret.proof(SocketEnd::Client, &hello.nonce, &nonce) == proof)
}

/// Answers one request with a file, with bytes, or with the advice to ask over the network.
async fn answer<S: BlockService>(
    stream: &mut UnixStream,
    request: &LocalRequest,
    shares: &CallerShares,
    server: &Arc<Server<S>>,
) -> Result<(), NetError> {
    let metrics = &server.metrics;
    let Some(_permit) = server.capacity.try_admit(Lane::Data) else {
        metrics.count_rejected(RejectReason::Busy);
        return send_elsewhere(stream, server).await;
    };
    // Responses over the network wait for memory. A client of the socket can ask there, so it does not wait here.
    let reserve = || {
        let reserved = shares.memory(Lane::Data).try_reserve(request.len);
        if reserved.is_none() {
            metrics.count_rejected(RejectReason::Busy);
        }
        reserved
    };
    // To verify a damaged file, the service reads it into memory. That memory is reserved first.
    let mut reserved = None;
    if request.damaged {
        reserved = reserve();
        if reserved.is_none() {
            return send_elsewhere(stream, server).await;
        }
    }
    metrics.in_flight.inc();
    let found = timeout(LOOKUP_TIMEOUT, server.service.share(request)).await;
    metrics.in_flight.dec();
    let epoch = server.service.epoch();
    match found {
        Ok(Some(SharedBlock::File {
            file,
            start,
            len,
            checks,
        })) if contains_range(request, len)
            && (request.opens_seals || !checks.is_sealed())
            && let Some(encoded) = checks.encode(0, len) =>
        {
            let is_sealed = checks.is_sealed();
            let payload = LocalPayload::File {
                start,
                len,
                is_sealed,
            };
            let head = encode_head(Tier::Disk, epoch, payload, &encoded);
            let sent = send(stream, &head, Some(file.as_fd()));
            with_timeout(server.limits.slow_reader_timeout, sent).await?;
            metrics.local_answered(LocalAnswer::Descriptor);
            Ok(())
        }
        Ok(Some(SharedBlock::Bytes {
            data,
            checksums,
            tier,
        })) if matches_request(request, data.len(), checksums.len()) => {
            let Some(_reserved) = reserved.or_else(reserve) else {
                return send_elsewhere(stream, server).await;
            };
            let payload = LocalPayload::Bytes {
                len: request.len,
                pieces: checksums.len() as u32,
            };
            let head = encode_head(tier, epoch, payload, &encode_checksums(&checksums));
            write_response(stream, &head, &data, server.limits.slow_reader_timeout).await?;
            metrics.sent_bytes.inc_by(data.len() as u64);
            metrics.local_answered(LocalAnswer::Bytes);
            Ok(())
        }
        Ok(_) | Err(_) => send_elsewhere(stream, server).await,
    }
}

/// Tells the client to ask over the network.
async fn send_elsewhere<S: BlockService>(
    stream: &UnixStream,
    server: &Server<S>,
) -> Result<(), NetError> {
    let head = encode_head(
        Tier::None,
        server.service.epoch(),
        LocalPayload::Elsewhere,
        &[],
    );
    with_timeout(server.limits.slow_reader_timeout, send(stream, &head, None)).await?;
    server.metrics.local_answered(LocalAnswer::Elsewhere);
    Ok(())
}

/// Reports whether a block of `len` bytes contains the requested range.
fn contains_range(request: &LocalRequest, len: u32) -> bool {
    u64::from(request.offset) + u64::from(request.len) <= u64::from(len)
}

/// Reports whether data of this length, with this number of checksums, answer the request.
fn matches_request(request: &LocalRequest, len: usize, pieces: usize) -> bool {
    len == request.len as usize && pieces == piece_count(request.offset, request.len) as usize
}

/// Encodes the head of an answer, followed by its encoded checksums or seal.
fn encode_head(tier: Tier, epoch: Epoch, payload: LocalPayload, checks: &[u8]) -> Vec<u8> {
    let response = LocalResponse {
        tier,
        epoch,
        payload,
    };
    [&response.encode()[..], checks].concat()
}

/// Sends head and data. Fails if the client accepts no piece of them within `wait`.
async fn write_response(
    stream: &mut UnixStream,
    head: &[u8],
    data: &[u8],
    wait: Duration,
) -> Result<(), NetError> {
    with_timeout(wait, stream.write_all(head)).await?;
    for piece in data.chunks(WRITE_PIECE) {
        with_timeout(wait, stream.write_all(piece)).await?;
    }
    Ok(())
}

/// Waits for `sent`. Fails if the client accepts nothing within `wait`.
async fn with_timeout(
    wait: Duration,
    sent: impl Future<Output = io::Result<()>>,
) -> Result<(), NetError> {
    match timeout(wait, sent).await {
        Ok(sent) => sent.map_err(|error| NetError::Undelivered(error.to_string())),
        Err(_) => Err(connection_error("the client reads nothing")),
    }
}
