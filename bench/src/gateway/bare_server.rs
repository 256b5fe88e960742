//! The least that an HTTP server can do: hyper sends bytes from memory. The last part of a path is the number of an object.

use std::convert::Infallible;
use std::net::SocketAddr;
use std::process::{Command, ExitCode};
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

use crate::cluster::{ManagedProcess, READY};
use crate::scenario::Context;

/// First argument of `millpond-bench` that turns it into the server. The second has its objects.
// A gateway is scheduled apart from its readers, so its baseline is too.
pub const AS_BARE_SERVER: &str = "as-bare-server";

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
pub(super) struct BareServer {
    pub(super) addr: SocketAddr,
    _process: ManagedProcess,
}

impl BareServer {
    pub(super) fn start(context: &Context, objects: NumberedObjects) -> Result<Self> {
        let mut command = Command::new(std::env::current_exe()?);
        command.args([AS_BARE_SERVER, &serde_json::to_string(&objects)?]);
        let log = context.dir().join("bare-server.log");
        let process = ManagedProcess::start("the bare server", command, &log, READY)?;
        Ok(Self {
            addr: process.ready_field("listen").parse()?,
            _process: process,
        })
    }
}

/// The main function of the child process, which serves `objects` until it is killed.
pub fn main(objects: String) -> ExitCode {
    millpond_process::run::main(None, None, async move {
        serve(serde_json::from_str(&objects)?).await
    })
}

async fn serve(objects: NumberedObjects) -> Result<()> {
    let contents: Arc<[Bytes]> = objects.contents().collect();
    let listener = TcpListener::bind("127.0.0.1:0").await?;
    let connections = TaskTracker::new();
    announce_ready(&[("listen", listener.local_addr()?.to_string())]);
    loop {
        let (stream, _) = listener.accept().await?;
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
