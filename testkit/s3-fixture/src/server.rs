//! The socket of the server and its connections.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use hyper::body::Incoming;
use hyper::service::{Service, service_fn};
use hyper_util::rt::{TokioExecutor, TokioIo};
use hyper_util::server::conn::auto;
use s3s::service::S3Service;
use tokio::net::{TcpListener, TcpStream};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use crate::faults::{CUT, SILENCE};
use crate::google;
use crate::service::FixtureState;

/// Interval at which open connections check whether the test wants them broken.
const REFUSAL_POLL: Duration = Duration::from_millis(10);

/// A server that listens on a loopback port. It stops when it is dropped.
#[derive(Debug)]
pub(crate) struct Server {
    addr: SocketAddr,
    tasks: TaskTracker,
    stop: CancellationToken,
}

impl Server {
    /// Starts to listen on the loopback port `port`, or on a free one if it is 0.
    pub(crate) async fn start(
        service: S3Service,
        shared: Arc<FixtureState>,
        port: u16,
    ) -> io::Result<Self> {
        let listener = TcpListener::bind(("127.0.0.1", port)).await?;
        let addr = listener.local_addr()?;
        let tasks = TaskTracker::new();
        let stop = CancellationToken::new();
        let accepting = accept_connections(listener, service, shared, tasks.clone(), stop.clone());
        tasks.spawn(accepting);
        Ok(Self { addr, tasks, stop })
    }

    /// Returns the address on which the server listens.
    pub(crate) const fn addr(&self) -> SocketAddr {
        self.addr
    }

    /// Breaks all connections and waits until they are closed.
    pub(crate) async fn shutdown(self) {
        self.stop.cancel();
        self.tasks.close();
        self.tasks.wait().await;
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        self.stop.cancel();
    }
}

/// Accepts connections until `stop` is cancelled, and serves each in a task of its own.
async fn accept_connections(
    listener: TcpListener,
    service: S3Service,
    shared: Arc<FixtureState>,
    tasks: TaskTracker,
    stop: CancellationToken,
) {
    loop {
        let stream = tokio::select! {
            () = stop.cancelled() => return,
            accepted = listener.accept() => match accepted {
                Ok((stream, _)) => stream,
                Err(error) => {
                    tracing::warn!(%error, "s3 fixture cannot accept a connection");
                    tokio::time::sleep(REFUSAL_POLL).await;
                    continue;
                }
            },
        };
        // The client sees the connection close, because its stream is dropped here.
        if shared.faults.refuses_connections() {
            continue;
        }
        tasks.spawn(serve_connection(
            stream,
            service.clone(),
            Arc::clone(&shared),
            stop.clone(),
        ));
    }
}

/// Serves the requests of one connection until it ends, `stop` is cancelled or a fault breaks it.
async fn serve_connection(
    stream: TcpStream,
    service: S3Service,
    shared: Arc<FixtureState>,
    stop: CancellationToken,
) {
    // Otherwise a small answer waits until the client has acknowledged the one before.
    let _ = stream.set_nodelay(true);
    let server = auto::Builder::new(TokioExecutor::new());
    let service_state = Arc::clone(&shared);
    let service = service_fn(move |mut request: hyper::Request<Incoming>| {
        let (service, shared) = (service.clone(), Arc::clone(&service_state));
        async move {
            if shared.faults.takes_backslash_for_slash() {
                let uri = request.uri().to_string().replace("%5C", "/");
                *request.uri_mut() = uri.parse().map_err(io::Error::other)?;
            }
            let mut headed = None;
            let token = request.headers().get("x-amz-security-token");
            if shared
                .faults
                .is_expired(token.map(|token| token.as_bytes()))
            {
                return Ok(expired_token_response(request.method()));
            }
            if writes_object(&request) && !shared.faults.admits_write(request.uri().path()) {
                shared.recorder.count_injected_error();
                let mut refused = hyper::Response::new(s3s::Body::empty());
                *refused.status_mut() = hyper::StatusCode::TOO_MANY_REQUESTS;
                return Ok(refused);
            }
            if shared.google {
                if let Err(status) = google::translate_request(&mut request, &shared.backend) {
                    let mut refused = hyper::Response::new(s3s::Body::empty());
                    *refused.status_mut() = status;
                    return Ok(refused);
                }
                if request.method() == hyper::Method::HEAD {
                    headed = google::find_object(&request, &shared.backend);
                }
            }
            let answering = Service::call(&service, request);
            let mut response = answering.await.map_err(io::Error::other)?;
            if shared.google {
                google::translate_response(&mut response, headed.as_deref());
            }
            match response.status().as_u16() {
                // An error of the service closes the connection without an answer.
                CUT => Err(io::ErrorKind::ConnectionAborted.into()),
                SILENCE => std::future::pending().await,
                _ => Ok::<_, io::Error>(response),
            }
        }
    });
    let connection = server.serve_connection(TokioIo::new(stream), service);
    let refused = async {
        while !shared.faults.refuses_connections() {
            tokio::time::sleep(REFUSAL_POLL).await;
        }
    };
    tokio::select! {
        () = stop.cancelled() => {}
        () = refused => {}
        ended = connection => {
            if let Err(error) = ended {
                tracing::debug!(%error, "s3 fixture connection ended");
            }
        }
    }
}

/// Reports whether `request` is a PUT, a copy or the completion of an upload.
fn writes_object<B>(request: &hyper::Request<B>) -> bool {
    let query = request.uri().query().unwrap_or_default();
    match *request.method() {
        hyper::Method::PUT => !query.contains("uploadId"),
        hyper::Method::POST => query.contains("uploadId"),
        _ => false,
    }
}

/// Returns S3's answer to an expired session token.
// The answer to a HEAD has no body, so it does not name the cause.
fn expired_token_response(method: &hyper::Method) -> hyper::Response<s3s::Body> {
    let document = "<Error><Code>ExpiredToken</Code><Message>The provided token has expired.</Message></Error>";
    let body = match *method == hyper::Method::HEAD {
        true => s3s::Body::empty(),
        false => s3s::Body::from(document.to_owned()),
    };
    let mut response = hyper::Response::new(body);
    *response.status_mut() = hyper::StatusCode::BAD_REQUEST;
    response
}
