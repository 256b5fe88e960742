//! The socket of a gateway, and its start and end.
//!
//! | module | holds |
//! |---|---|
//! | `tls`, `file_watch` | the certificate; changes of files |
//! | `router`, `web` | the choice of the API for a request; virtual hosts and CORS |
//! | `connections`, `paced_stream`, `request_body`, `memory` | the limits of connections and requests |
//! | `metrics`, `probes` | the metrics of requests; `/_health`, `/_ready` and `/_metrics` |

pub(crate) mod connections;
pub(crate) mod file_watch;
pub(crate) mod memory;
mod metrics;
mod paced_stream;
mod probes;
pub(crate) mod request_body;
pub(crate) mod router;
pub(crate) mod tls;
pub(crate) mod web;

use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context as _;
use futures::future::{BoxFuture, OptionFuture};
use millpond_client::FileSystem;
use millpond_net::address::listen_tcp;
use millpond_process::{SharedRegistry, UsageError};
use millpond_ufs::uri::is_on_own_disks;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use crate::access::admission::Admission;
use crate::access::cluster_keys::ClusterKeys;
use crate::access::key_file::AccessKeys;
use crate::buckets::Buckets;
use crate::listing::KeyListings;
use crate::objects::incoming::UploadSpace;
use crate::s3::versions::VersionedMounts;
use crate::served::ServedFiles;
use crate::server::connections::ConnectionAcceptor;
use crate::server::memory::RequestMemory;
use crate::server::router::ApiRouter;
use crate::server::tls::{CertificateFiles, ServerCertificate};
use crate::server::web::WebOptions;

/// Longest time for which requests in progress may delay the end of the server.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(25);

/// Longest wait for connections that were broken off.
const ABORT_TIMEOUT: Duration = Duration::from_secs(1);

/// Pause between two searches for the parts of ended uploads.
const SWEEP_INTERVAL: Duration = Duration::from_secs(600);

/// Settings of a [`GatewayServer`].
#[derive(Debug, Clone)]
pub struct GatewayOptions {
    /// Address to listen on. Port 0 lets the system choose one.
    pub listen: SocketAddr,
    /// The buckets.
    pub buckets: Buckets,
    /// The gateway's own keys, beside those of the cluster. If there are none of either, a gateway on the loopback
    /// device serves the programs of root and of its own user.
    pub keys: Option<AccessKeys>,
    /// The certificate of the server; `None` for plain HTTP.
    pub certificate: Option<CertificateFiles>,
    /// True if the server may speak plain HTTP where other hosts reach it.
    pub insecure_plaintext: bool,
    /// Directory for objects that are uploaded, until they are complete. It is created if it is missing, and takes as
    /// many bytes as [`ClientConfig::staging_size`](millpond_client::ClientConfig) allows.
    pub staging_dir: PathBuf,
    /// Virtual hosts and CORS.
    pub web: WebOptions,
}

impl GatewayOptions {
    /// Checks the settings, as far as that is possible without opening a socket. Reads the certificate.
    ///
    /// # Errors
    /// A setting that has to be changed.
    pub fn check(&self) -> Result<(), UsageError> {
        self.certificate().map(drop)
    }

    /// Checks the settings, and returns the certificate if there is one.
    fn certificate(&self) -> Result<Option<ServerCertificate>, UsageError> {
        let addr = self.listen;
        if !addr.ip().is_loopback() && self.certificate.is_none() && !self.insecure_plaintext {
            return Err(UsageError(format!(
                "{addr} can be reached from other hosts, and data would be sent there without \
                 encryption: name a certificate with --tls-certificate and --tls-key, or allow it \
                 with --insecure-plaintext"
            )));
        }
        let files = self.certificate.as_ref();
        files.map(ServerCertificate::read).transpose()
    }
}

/// An S3 endpoint for the files of a namespace. It stops when it is shut down or dropped.
#[derive(Debug)]
pub struct GatewayServer {
    addr: SocketAddr,
    /// The connections, and the changes that they requested.
    connections: TaskTracker,
    stop: CancellationToken,
    /// Ends the connections whose requests take too long after `stop`.
    abort: CancellationToken,
}

impl GatewayServer {
    /// Starts to serve the files of `fs`. Adds its metrics to `registry`, and shows that at `/_metrics`.
    ///
    /// # Errors
    /// A wrong setting, or an address or directory that cannot be used. It says what to change.
    // An `async fn` would be compiled in the crate of its caller, with the whole server. The command line is not optimised.
    pub fn start(
        fs: FileSystem,
        options: GatewayOptions,
        registry: SharedRegistry,
    ) -> BoxFuture<'static, anyhow::Result<Self>> {
        Box::pin(Self::listen(fs, options, registry))
    }

    /// Opens the socket, and starts the tasks that serve it.
    async fn listen(
        fs: FileSystem,
        options: GatewayOptions,
        registry: SharedRegistry,
    ) -> anyhow::Result<Self> {
        let certificate = options.certificate()?;
        let web = options.web;
        let dir = &options.staging_dir;
        tokio::fs::create_dir_all(dir).await.with_context(|| {
            let dir = dir.display();
            format!("cannot create {dir} for uploads: choose another directory with --staging-dir")
        })?;
        let addr = options.listen;
        let failed = || format!("cannot listen on {addr}: choose another address with --listen");
        let listener = listen_tcp(addr).with_context(failed)?;
        let addr = listener.local_addr().with_context(failed)?;
        if !addr.ip().is_loopback() && certificate.is_none() {
            tracing::warn!(%addr, "data is sent without encryption to everybody who has an access key");
        }

        let server = Self {
            addr,
            connections: TaskTracker::new(),
            stop: CancellationToken::new(),
            abort: CancellationToken::new(),
        };
        let (keys, cluster_keys) = (options.keys, Arc::new(ClusterKeys::load(fs.clone()).await));
        let admission = Admission {
            own: keys.clone(),
            cluster: Arc::clone(&cluster_keys),
        };
        if !addr.ip().is_loopback() && !admission.has_keys() {
            tracing::warn!(
                "requests need an access key, and there is none yet: name a file with --keys, or in a cluster run `millpond token create --role s3`"
            );
        }
        fs.cluster().serve_objects();
        let (memory, swept) = (Arc::new(RequestMemory::new(&fs)), fs.clone());
        let served = ServedFiles {
            buckets: options.buckets,
            admission,
            listings: KeyListings::new(fs.clone(), Arc::clone(&memory.listings)),
            space: UploadSpace::new(
                options.staging_dir,
                fs.config().staging_size,
                fs.config().memory,
            ),
            versioned: VersionedMounts::new(fs.clone()),
            keeps_digests: Default::default(),
            completions: Default::default(),
            bucket_locks: Default::default(),
            changes: server.connections.clone(),
            memory,
            fs,
        };
        let acceptor = ConnectionAcceptor {
            memory: Arc::clone(&served.memory.connections),
            router: Arc::new(
                ApiRouter::new(Arc::new(served), web, registry, certificate.is_some()).await,
            ),
            is_loopback: addr.ip().is_loopback(),
            certificate: certificate.clone(),
            connections: server.connections.clone(),
            stop: server.stop.clone(),
            abort: server.abort.clone(),
        };
        server.connections.spawn(acceptor.run(listener));
        let stopped = server.stop.clone().cancelled_owned();
        server.connections.spawn(async move {
            let follow_keys = OptionFuture::from(keys.as_ref().map(|it| it.follow_file()));
            let follow_certificate = certificate.as_ref().map(|it| it.follow_files());
            let follow_certificate = OptionFuture::from(follow_certificate);
            tokio::select! {
                () = stopped => {}
                Some(()) = follow_keys => {}
                () = cluster_keys.follow() => {}
                () = sweep_uploads(swept) => {}
                Some(()) = follow_certificate => {}
            }
        });
        Ok(server)
    }

    /// Returns the address of the server, with the real port.
    pub fn addr(&self) -> SocketAddr {
        self.addr
    }

    /// Stops accepting connections, and waits up to 25 s for requests in progress. Connections without a request are
    /// closed at once.
    pub async fn shutdown(self) {
        self.stop.cancel();
        self.connections.close();
        let drained = tokio::time::timeout(DRAIN_TIMEOUT, self.connections.wait());
        if drained.await.is_err() {
            tracing::warn!(
                connections = self.connections.len(),
                "requests that take too long are broken off"
            );
            self.abort.cancel();
            // Changes that the store is slow to accept end with the client library.
            let _ = tokio::time::timeout(ABORT_TIMEOUT, self.connections.wait()).await;
        }
    }
}

impl Drop for GatewayServer {
    fn drop(&mut self) {
        self.stop.cancel();
        self.abort.cancel();
    }
}

/// Removes the parts of uploads whose end a crash has interrupted, from the stores on this host. Never returns.
async fn sweep_uploads(fs: FileSystem) {
    loop {
        tokio::time::sleep(SWEEP_INTERVAL).await;
        for mount in fs.view().mounts.iter() {
            // Listing them does that.
            if is_on_own_disks(&mount.ufs)
                && let Err(error) = fs.changing().uploads(mount.path.as_str()).await
            {
                tracing::debug!(%error, "cannot look for the parts of ended uploads");
            }
        }
    }
}
