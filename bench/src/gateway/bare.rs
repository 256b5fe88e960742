//! The least that an HTTP server can do: it looks up a path and sends bytes from memory.

use std::convert::Infallible;
use std::net::SocketAddr;
use std::sync::Arc;

use anyhow::Result;
use http_body_util::Full;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use tokio::net::TcpListener;
use tokio::runtime::Handle;
use tokio_util::task::{AbortOnDropHandle, TaskTracker};

use super::fixture::ObjectSet;

/// A running server. It stops accepting connections when it is dropped.
pub(super) struct BareServer {
    pub(super) addr: SocketAddr,
    _accepting: AbortOnDropHandle<()>,
}

impl BareServer {
    pub(super) fn start(runtime: &Handle, objects: &ObjectSet) -> Result<Self> {
        let listener = runtime.block_on(TcpListener::bind("127.0.0.1:0"))?;
        let (addr, contents) = (listener.local_addr()?, Arc::new(objects.contents.clone()));
        let accept = async move {
            while let Ok((stream, _)) = listener.accept().await {
                let _ = stream.set_nodelay(true);
                let contents = Arc::clone(&contents);
                let service = service_fn(move |request: hyper::Request<_>| {
                    let content = contents
                        .get(request.uri().path())
                        .cloned()
                        .unwrap_or_default();
                    std::future::ready(Ok::<_, Infallible>(hyper::Response::new(Full::new(
                        content,
                    ))))
                });
                TaskTracker::new()
                    .spawn(http1::Builder::new().serve_connection(TokioIo::new(stream), service));
            }
        };
        Ok(Self {
            addr,
            _accepting: AbortOnDropHandle::new(TaskTracker::new().spawn_on(accept, runtime)),
        })
    }
}
