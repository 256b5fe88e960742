//! Clients of the cluster that run in a node's process: for its gateway, and for the listings of its jobs.

use std::path::Path;
use std::time::Duration;

use anyhow::Context as _;
use millpond_client::{ClientConfig, FileSystem};
use millpond_net::control::ControlClient;
use millpond_net::tls::TlsIdentity;
use millpond_process::shared_registry;
use millpond_proto::usage::JOBS;
use tokio::sync::Mutex;

use crate::config::NodeConfig;

/// Joins the cluster of `node` as a client with the settings of `config`, and with its state in the subdirectory `name` of the
/// data directory.
pub(crate) async fn connect(
    node: &NodeConfig,
    name: &str,
    config: ClientConfig,
) -> anyhow::Result<FileSystem> {
    let state_dir = node.data_dir.join(name);
    millpond_disk::make_private_dir(&state_dir)?;
    // The client exchanges this copy of the node's certificate for one of its own, so it needs no token.
    let identity = TlsIdentity::load(&node.data_dir)?.context("the node has no certificate")?;
    identity.save(&state_dir)?;
    let config = ClientConfig {
        state_dir,
        transport: node.transport,
        zone: node.zone.clone(),
        ..config
    };
    // The node's registry has store metrics of the same names.
    Ok(FileSystem::connect(config, &shared_registry()).await?)
}

/// The client through which jobs list files. It exists only while there is work.
#[derive(Debug)]
pub(crate) struct JobClient {
    node: NodeConfig,
    control: ControlClient,
    open: Mutex<Option<FileSystem>>,
}

impl JobClient {
    /// Returns a closed client. `control` knows the present addresses of the coordinators.
    pub(crate) fn new(node: NodeConfig, control: ControlClient) -> Self {
        Self {
            node,
            control,
            open: Mutex::default(),
        }
    }

    /// Returns the node's data directory.
    pub(crate) fn data_dir(&self) -> &Path {
        &self.node.data_dir
    }

    /// Returns the client, and opens it if it is closed.
    pub(crate) async fn open(&self) -> anyhow::Result<FileSystem> {
        let mut open = self.open.lock().await;
        if let Some(files) = &*open {
            return Ok(files.clone());
        }
        // It sees each listing once, and reads files only to verify them.
        let config = ClientConfig {
            coordinators: self.control.addrs(),
            memory: ClientConfig::MIN_MEMORY,
            metadata_memory: 4 << 20,
            // A listing that goes past a busy owner leaves no names in the cluster.
            silence: Duration::from_secs(10),
            label: JOBS.to_owned(),
            ..ClientConfig::default()
        };
        Ok(open
            .insert(connect(&self.node, "jobs", config).await?)
            .clone())
    }

    /// Closes the client if it is open.
    pub(crate) async fn close(&self) {
        if let Some(files) = self.open.lock().await.take() {
            files.shutdown().await;
        }
    }
}
