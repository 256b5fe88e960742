//! The least that an HTTP server can do: hyper sends bytes from memory. The last part of a path is the number of an object.

use std::convert::Infallible;
use std::net::SocketAddr;
use std::sync::Arc;

use anyhow::Result;
use bytes::Bytes;
use http_body_util::Full;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use millpond_process::announce_ready;
use millpond_s3_fixture::pattern;
use serde::{Deserialize, Serialize};
use tokio::net::TcpListener;
use tokio_util::task::TaskTracker;

use super::child::{ChildRole, LimitChild};

/// Objects of one size, whose contents follow from a seed.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub(crate) struct NumberedObjects {
    pub(crate) seed: u64,
    pub(crate) count: u64,
    pub(crate) size: usize,
}

impl NumberedObjects {
    /// Returns the contents in the order of their numbers.
    pub(crate) fn contents(self) -> impl Iterator<Item = Bytes> {
        (0..self.count).map(move |number| pattern(self.seed ^ number, 0, self.size))
    }
}

/// A server in a child process, which ends when this is dropped.
pub(crate) struct HttpLimit {
    pub(crate) addr: SocketAddr,
    _child: LimitChild,
}

impl HttpLimit {
    pub(crate) fn start(objects: NumberedObjects) -> Result<Self> {
        let child = LimitChild::start(&ChildRole::Http(objects))?;
        Ok(Self {
            addr: child.ready_field("listen")?.parse()?,
            _child: child,
        })
    }
}

/// Serves `objects` until `stop` ends.
pub(super) async fn serve(objects: NumberedObjects, stop: impl Future<Output = ()>) -> Result<()> {
    let contents: Arc<[Bytes]> = objects.contents().collect();
    let (listener, connections) = (TcpListener::bind("127.0.0.1:0").await?, TaskTracker::new());
    announce_ready(&[("listen", listener.local_addr()?.to_string())]);
    tokio::pin!(stop);
    loop {
        let (stream, _) = tokio::select! {
            () = &mut stop => return Ok(()),
            accepted = listener.accept() => accepted?,
        };
        stream.set_nodelay(true)?;
        let contents = Arc::clone(&contents);
        let service = service_fn(move |request: hyper::Request<_>| {
            let number = request.uri().path().rsplit('/').next();
            let content = number.and_then(|number| contents.get(number.parse::<usize>().ok()?));
            std::future::ready(Ok::<_, Infallible>(hyper::Response::new(Full::new(
                content.cloned().unwrap_or_default(),
            ))))
        });
        connections.spawn(http1::Builder::new().serve_connection(TokioIo::new(stream), service));
    }
}
