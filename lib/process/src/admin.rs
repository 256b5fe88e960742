//! The admin endpoint of a process: `/metrics`, `/healthz` and `/readyz` over HTTP.

use std::net::{SocketAddr, ToSocketAddrs as _};
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::extract::State;
use axum::extract::connect_info::Connected;
use axum::http::{HeaderMap, StatusCode, header};
use axum::response::IntoResponse;
use axum::routing::get;
use axum::serve::IncomingStream;
use millpond_proto::compiled_once;
use parking_lot::{Mutex, RwLock};
use prometheus_client::registry::Registry;
use tokio::net::TcpListener;
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use crate::error::ProcessError;
use crate::exposition::Exposition;

/// Longest time for which requests in flight may delay the end of the server.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(1);

/// Parses the address of the admin endpoint: `HOST:PORT`, or `none`.
///
/// # Errors
/// The problem with the text. An address that other machines can reach is refused unless `insecure_plaintext` allows
/// it, because the endpoint speaks plain HTTP.
pub fn admin_address(text: &str, insecure_plaintext: bool) -> Result<Option<SocketAddr>, String> {
    if text == "none" {
        return Ok(None);
    }
    let found = text.to_socket_addrs().ok().and_then(|mut all| all.next());
    let addr = found.ok_or_else(|| {
        format!("{text:?} is not an address: write HOST:PORT like 127.0.0.1:7101, or none")
    })?;
    if addr.ip().is_loopback() || insecure_plaintext {
        return Ok(Some(addr));
    }
    Err(format!(
        "{text:?} can be reached from other machines, but the endpoint serves plain HTTP to everybody: \
         use 127.0.0.1:{}, or allow it with --insecure-plaintext",
        addr.port()
    ))
}

/// The addresses of a connection to the admin endpoint.
#[derive(Debug, Clone, Copy)]
pub struct ConnectionEnds {
    /// The caller's address.
    pub peer: SocketAddr,
    /// The address that it has connected to; `None` if the connection has failed.
    pub local: Option<SocketAddr>,
}

impl Connected<IncomingStream<'_, TcpListener>> for ConnectionEnds {
    fn connect_info(stream: IncomingStream<'_, TcpListener>) -> Self {
        Self {
            peer: *stream.remote_addr(),
            local: stream.io().local_addr().ok(),
        }
    }
}

/// The server of the admin endpoint. It runs until it is shut down or dropped.
///
/// - `/metrics` returns the metrics in OpenMetrics or the older text format.
/// - `/healthz` returns 200 while the process lives.
/// - `/readyz` returns 200, or 503 with the reason.
#[derive(Debug)]
pub struct AdminServer {
    addr: SocketAddr,
    stop: CancellationToken,
    task: JoinHandle<()>,
}

impl AdminServer {
    /// Starts the server on `addr`. Port 0 lets the system choose one.
    /// It serves `routes` too, which can ask for the [`ConnectionEnds`].
    ///
    /// # Errors
    /// [`ProcessError::Listen`] if the address cannot be used.
    #[compiled_once]
    pub async fn start(
        addr: SocketAddr,
        registry: Arc<Mutex<Registry>>,
        ready: Readiness,
        routes: Router,
    ) -> Result<Self, ProcessError> {
        let failed = |source| ProcessError::Listen {
            addr: addr.to_string(),
            source,
        };
        let listener = TcpListener::bind(addr).await.map_err(failed)?;
        let addr = listener.local_addr().map_err(failed)?;
        if !addr.ip().is_loopback() {
            tracing::warn!(%addr, "metrics and health are served without encryption to everybody who reaches this port");
        }
        let stop = CancellationToken::new();
        let stopped = stop.clone().cancelled_owned();
        let task = TaskTracker::new().spawn(async move {
            let serve = axum::serve(
                listener,
                router(registry, ready)
                    .merge(routes)
                    .into_make_service_with_connect_info::<ConnectionEnds>(),
            );
            if let Err(error) = serve.with_graceful_shutdown(stopped).await {
                tracing::error!(%error, "admin endpoint failed");
            }
        });
        Ok(Self { addr, stop, task })
    }

    /// Returns the server's address, with the real port.
    pub fn addr(&self) -> SocketAddr {
        self.addr
    }

    /// Stops listening, and waits up to a second for requests in flight.
    #[compiled_once]
    pub async fn shutdown(mut self) {
        self.stop.cancel();
        let _ = tokio::time::timeout(DRAIN_TIMEOUT, &mut self.task).await;
    }
}

impl Drop for AdminServer {
    fn drop(&mut self) {
        self.stop.cancel();
        // Cancelling alone would leave the server running until its last connection has closed.
        self.task.abort();
    }
}

/// The readiness of the process, with the reason if it is not ready. Clones share the state.
#[derive(Debug, Clone)]
pub struct Readiness {
    obstacle: Arc<RwLock<Option<String>>>,
}

impl Readiness {
    /// Returns the state of a process that is not ready because of `reason`.
    pub fn new(reason: impl Into<String>) -> Self {
        Self {
            obstacle: Arc::new(RwLock::new(Some(reason.into()))),
        }
    }

    /// Marks the process as ready.
    pub fn set_ready(&self) {
        *self.obstacle.write() = None;
    }

    /// Marks the process as not ready because of `reason`.
    pub fn set_not_ready(&self, reason: impl Into<String>) {
        *self.obstacle.write() = Some(reason.into());
    }

    /// Returns the reason for which the process is not ready; `None` if it is.
    pub fn obstacle(&self) -> Option<String> {
        self.obstacle.read().clone()
    }
}

/// Returns the three endpoints.
fn router(registry: Arc<Mutex<Registry>>, ready: Readiness) -> Router {
    Router::new()
        .route("/metrics", get(metrics).with_state(registry))
        .route("/healthz", get(async || "alive\n"))
        .route("/readyz", get(readyz).with_state(ready))
}

/// Answers with all metrics, in the format that the request accepts.
#[allow(clippy::unused_async, reason = "axum handlers are async")]
async fn metrics(
    State(registry): State<Arc<Mutex<Registry>>>,
    headers: HeaderMap,
) -> impl IntoResponse {
    let accept = headers.get(header::ACCEPT);
    let form = Exposition::accepted(accept.and_then(|accept| accept.to_str().ok()));
    match form.write(&registry.lock()) {
        Ok(text) => Ok(([(header::CONTENT_TYPE, form.content_type())], text)),
        Err(error) => Err((StatusCode::INTERNAL_SERVER_ERROR, error.to_string())),
    }
}

/// Answers 200 if the process is ready, otherwise 503 with the reason.
#[allow(clippy::unused_async, reason = "axum handlers are async")]
async fn readyz(State(ready): State<Readiness>) -> (StatusCode, String) {
    match ready.obstacle() {
        None => (StatusCode::OK, "ready\n".to_owned()),
        Some(reason) => (StatusCode::SERVICE_UNAVAILABLE, format!("{reason}\n")),
    }
}

#[cfg(test)]
mod tests {
    use prometheus_client::metrics::counter::Counter;

    use super::*;
    use crate::metrics::shared_registry;

    /// Returns the status and the text of a GET request.
    async fn get_text(addr: SocketAddr, path: &str) -> (u16, String) {
        crate::init_crypto();
        let reply = reqwest::get(format!("http://{addr}{path}")).await.unwrap();
        (reply.status().as_u16(), reply.text().await.unwrap())
    }

    #[test]
    fn an_address_that_other_machines_reach_needs_permission() {
        let port =
            |text: &str, allowed| admin_address(text, allowed).map(|addr| addr.map(|a| a.port()));
        assert_eq!(port("none", false), Ok(None));
        for text in ["127.0.0.1:7", "localhost:7", "[::1]:7"] {
            assert_eq!(port(text, false), Ok(Some(7)));
        }
        assert!(port("here", true).unwrap_err().contains("HOST:PORT"));
        let refused = port("0.0.0.0:7", false).unwrap_err();
        assert!(refused.contains("--insecure-plaintext"), "{refused}");
        assert_eq!(port("0.0.0.0:7", true), Ok(Some(7)));
    }

    #[tokio::test]
    async fn the_endpoint_answers_metrics_health_and_readiness() {
        let registry = shared_registry();
        let reads = Counter::<u64>::default();
        registry
            .lock()
            .register("millpond_test_reads", "Reads", reads.clone());
        reads.inc_by(7);
        let ready = Readiness::new("joining");
        let any = SocketAddr::from(([127, 0, 0, 1], 0));
        let server = AdminServer::start(any, registry, ready.clone(), Default::default())
            .await
            .unwrap();
        let addr = server.addr();

        let (status, text) = get_text(addr, "/metrics").await;
        assert_eq!(status, 200);
        assert!(text.contains("millpond_test_reads_total 7"), "{text}");
        assert_eq!(get_text(addr, "/healthz").await.0, 200);
        assert_eq!(
            get_text(addr, "/readyz").await,
            (503, "joining\n".to_owned())
        );
        ready.set_ready();
        assert_eq!(get_text(addr, "/readyz").await.0, 200);
        ready.set_not_ready("leaving");
        assert_eq!(
            get_text(addr, "/readyz").await,
            (503, "leaving\n".to_owned())
        );

        server.shutdown().await;
        assert!(
            reqwest::get(format!("http://{addr}/healthz"))
                .await
                .is_err()
        );
    }

    #[tokio::test]
    async fn the_error_for_a_taken_port_suggests_another_address() {
        let taken = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let addr = taken.local_addr().unwrap();
        let error = AdminServer::start(
            addr,
            shared_registry(),
            Readiness::new("x"),
            Default::default(),
        )
        .await;
        let message = error.unwrap_err().to_string();
        assert!(
            message.contains(&addr.to_string()) && message.contains("--admin"),
            "{message}"
        );
    }
}
