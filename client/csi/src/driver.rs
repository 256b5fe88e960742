//! The driver's process: its state directory, socket and services.

use std::fs::{self, File, TryLockError};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context as _;
use futures::TryStreamExt as _;
use millpond_disk::LockableFile;
use millpond_ufs::environment::host_name;
use tokio::net::{TcpListener, UnixListener};
use tokio_stream::wrappers::UnixListenerStream;
use tokio_util::sync::CancellationToken;
use tonic::transport::Server;

use crate::authority::AnyAuthority;
use crate::calls::VolumeCalls;
use crate::catalog::Catalogs;
use crate::config::DriverConfig;
use crate::controller::ControllerService;
use crate::error::{cannot, in_use};
use crate::host::Host;
use crate::identity::IdentityService;
use crate::node::NodeService;
use crate::pb::controller_server::ControllerServer;
use crate::pb::identity_server::IdentityServer;
use crate::pb::node_server::NodeServer;
use crate::pod_identity::ServiceAccounts;
use crate::socket;
use crate::volume::VolumeRules;

/// A CSI driver that listens on its socket.
#[derive(Debug)]
pub struct Driver {
    socket: PathBuf,
    listener: UnixListener,
    calls: VolumeCalls,
    controller: Option<ControllerService>,
    node: Option<NodeService>,
    /// Keep other drivers out of the state directory.
    _locks: Vec<LockableFile>,
}

impl Driver {
    /// Checks `config`, takes the state directory and listens. Must be called in a tokio runtime.
    /// With `accounts`, volumes may use the cloud identities of their pods.
    ///
    /// # Errors
    /// If a setting is wrong, or a socket or directory cannot be used.
    pub fn start(
        config: &DriverConfig,
        accounts: Option<Arc<dyn ServiceAccounts>>,
    ) -> anyhow::Result<Self> {
        let rules = Arc::new(VolumeRules::new(config)?);
        let socket = config.endpoint.clone().unwrap_or_default();
        let default_dir = millpond_process::default_data_dir("csi");
        let state_dir = create_private(config.state_dir.as_ref().unwrap_or(&default_dir))?;
        let calls = VolumeCalls::default();
        let mut locks = Vec::new();
        let mut take_role = |role| {
            locks.push(lock_role(&state_dir, role)?);
            catalogs(&state_dir, role)
        };
        let (mut controller, mut node) = (None, None);
        if config.controller || !config.node {
            controller = Some(ControllerService {
                catalogs: take_role("controller")?,
                rules: Arc::clone(&rules),
                calls: calls.clone(),
            });
        }
        if config.is_node() {
            node = Some(NodeService {
                catalogs: take_role("node")?,
                host: Arc::new(Host::new(config, &state_dir)?),
                id: config.node_id.clone().unwrap_or_else(host_name),
                rules,
                accounts,
                calls: calls.clone(),
            });
        }
        Ok(Self {
            listener: socket::listen(&socket, 0o660)?,
            socket,
            calls,
            controller,
            node,
            _locks: locks,
        })
    }

    /// Serves calls until `stop` is cancelled. Mounts go on after that. The Node service offers the
    /// metrics of its volumes at `metrics`.
    ///
    /// # Errors
    /// If the server fails.
    pub async fn run(
        self,
        metrics: Option<TcpListener>,
        stop: CancellationToken,
    ) -> anyhow::Result<()> {
        let host = self.node.as_ref().map(|node| Arc::clone(&node.host));
        let upkeep = async {
            match (&host, metrics) {
                (Some(host), Some(listener)) => {
                    tokio::join!(
                        host.keep_up(&self.calls),
                        Arc::clone(host).serve_metrics(listener)
                    );
                }
                (Some(host), None) => host.keep_up(&self.calls).await,
                (None, _) => std::future::pending().await,
            }
        };
        let connections = UnixListenerStream::new(self.listener).map_ok(AnyAuthority::new);
        let serving = Server::builder()
            .add_service(IdentityServer::new(IdentityService))
            .add_optional_service(self.controller.map(ControllerServer::new))
            .add_optional_service(self.node.map(NodeServer::new))
            .serve_with_incoming_shutdown(connections, stop.cancelled());
        let overdue = async {
            stop.cancelled().await;
            // Removed first: a successor may listen here before the last call has ended.
            let _ = fs::remove_file(&self.socket);
            tokio::time::sleep(STOP_TIMEOUT).await;
        };
        tokio::select! {
            biased;
            () = overdue => tracing::warn!("stopping with calls under way; their repetition completes them"),
            served = serving => served.context("cannot serve")?,
            () = upkeep => {}
        }
        Ok(())
    }
}

/// Creates `dir` for this user alone if it is missing, and returns its resolved path.
fn create_private(dir: &Path) -> anyhow::Result<PathBuf> {
    let created = millpond_disk::make_private_dir(dir);
    let resolved = created.and_then(|()| dir.canonicalize());
    resolved.map_err(cannot("use the state directory", dir))
}

/// Locks the part of the state directory that the service `role` uses.
fn lock_role(state_dir: &Path, role: &str) -> anyhow::Result<LockableFile> {
    let path = state_dir.join(format!("{role}.lock"));
    let file = File::create(&path).map_err(cannot("create", &path))?;
    let file = LockableFile::from(file);
    match file.try_lock() {
        Ok(()) => Ok(file),
        Err(TryLockError::WouldBlock) => Err(in_use(state_dir)),
        Err(TryLockError::Error(error)) => Err(cannot("lock", &path)(error)),
    }
}

/// Returns the access to stores for the service `role`. Removes the tokens and certificates of a killed driver.
fn catalogs(state_dir: &Path, role: &str) -> anyhow::Result<Catalogs> {
    let dir = state_dir.join(format!("{role}.tmp"));
    let _ = fs::remove_dir_all(&dir);
    Ok(Catalogs::new(create_private(&dir)?))
}

/// Time that calls under way have to end after a signal.
const STOP_TIMEOUT: Duration = Duration::from_secs(10);
