//! The connections of a gateway, and the times after which silent ones are closed.

use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use hyper_util::server::conn::auto;
use millpond_net::own_user::is_own_user;
use socket2::SockRef;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpListener, TcpStream};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use super::memory::MemoryPool;
use super::paced_stream::PacedStream;
use super::router::{ApiRouter, Sender};
use super::tls::ServerCertificate;

/// Longest time in which a connection may send nothing while it owes a request, a body or the handshake of TLS.
pub(super) const IDLE_TIMEOUT: Duration = Duration::from_secs(60);

/// Longest time in which a client may take nothing of a response. Loaders pause while their GPUs work.
const SEND_TIMEOUT: Duration = Duration::from_secs(600);

/// Pause after a connection that could not be accepted, as when the process has too many open files.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// Most bytes that are read from a connection at a time, and so of the headers of a request.
pub(crate) const READ_BUFFER: usize = 64 << 10;

/// Bytes that a connection takes. TLS takes twice as many again.
const CONNECTION_MEMORY: usize = 32 << 10;

/// Accepts connections, and serves each in a task of its own.
#[derive(Debug, Clone)]
pub(super) struct ConnectionAcceptor {
    pub(super) router: Arc<ApiRouter>,
    /// True if only this host reaches the gateway.
    pub(super) is_loopback: bool,
    pub(super) certificate: Option<ServerCertificate>,
    /// Further connections wait in the kernel's queue while this is used up.
    pub(super) memory: Arc<MemoryPool>,
    pub(super) connections: TaskTracker,
    pub(super) stop: CancellationToken,
    pub(super) abort: CancellationToken,
}

impl ConnectionAcceptor {
    /// Accepts connections until the server stops.
    pub(super) async fn run(self, listener: TcpListener) {
        let bytes = CONNECTION_MEMORY * if self.certificate.is_some() { 3 } else { 1 };
        loop {
            let next = async { (self.memory.wait_for(bytes).await, listener.accept().await) };
            let (memory, accepted) = tokio::select! {
                () = self.stop.cancelled() => return,
                next = next => next,
            };
            match accepted {
                Ok((stream, _)) => {
                    // Each poll of a token takes its lock, so connections have tokens of their own.
                    let (stop, abort) = (self.stop.child_token(), self.abort.child_token());
                    let acceptor = Self {
                        stop,
                        ..self.clone()
                    };
                    self.connections.spawn(async move {
                        let _memory = memory;
                        tokio::select! {
                            () = abort.cancelled() => {}
                            () = acceptor.serve(stream) => {}
                        }
                    });
                }
                Err(error) => {
                    tracing::warn!(%error, "cannot accept a connection");
                    tokio::time::sleep(ACCEPT_PAUSE).await;
                }
            }
        }
    }

    /// Serves a connection until it ends.
    async fn serve(&self, stream: TcpStream) {
        // Otherwise a small response waits until the client has acknowledged the one before.
        let _ = stream.set_nodelay(true);
        let _ = SockRef::from(&stream).set_tcp_user_timeout(Some(SEND_TIMEOUT));
        let (Ok(peer), Ok(local)) = (stream.peer_addr(), stream.local_addr()) else {
            return;
        };
        let sender = Sender {
            is_private: self.certificate.is_some() || peer.ip().to_canonical().is_loopback(),
            is_own_user: self.is_loopback && is_own_user(peer, local).await,
        };
        let Some(certificate) = &self.certificate else {
            return self.serve_requests(stream, sender).await;
        };
        let handshake = certificate.acceptor().accept(stream);
        match tokio::time::timeout(IDLE_TIMEOUT, handshake).await {
            Ok(Ok(stream)) => Box::pin(self.serve_requests(stream, sender)).await,
            Ok(Err(error)) => tracing::debug!(%error, "a TLS handshake failed"),
            Err(_) => tracing::debug!("a TLS handshake took too long"),
        }
    }

    /// Serves the requests that come through `stream`. After the stop, it ends with the request in progress.
    async fn serve_requests(
        &self,
        stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
        sender: Sender,
    ) {
        let mut server = auto::Builder::new(TokioExecutor::new());
        server
            .http1()
            .timer(TokioTimer::new())
            .max_buf_size(READ_BUFFER)
            .header_read_timeout(IDLE_TIMEOUT);
        server
            .http2()
            .timer(TokioTimer::new())
            .keep_alive_interval(IDLE_TIMEOUT)
            .keep_alive_timeout(SEND_TIMEOUT);
        let has_request = AtomicBool::new(false);
        let service = service_fn(|request| {
            has_request.store(true, Relaxed);
            Arc::clone(&self.router).answer(request, sender)
        });
        // hyper's timers begin only when the first bytes have told the version of HTTP.
        let is_silent = async {
            tokio::time::sleep(IDLE_TIMEOUT).await;
            !has_request.load(Relaxed)
        };
        let stream = PacedStream::new(stream, Arc::clone(&self.memory));
        let connection = server.serve_connection(TokioIo::new(stream), service);
        tokio::pin!(connection);
        let ended = tokio::select! {
            ended = &mut connection => ended,
            true = is_silent => return,
            () = self.stop.cancelled() => {
                connection.as_mut().graceful_shutdown();
                connection.await
            }
        };
        if let Err(error) = ended {
            tracing::debug!(
                error = &*error as &dyn std::error::Error,
                "a connection broke"
            );
        }
    }
}
