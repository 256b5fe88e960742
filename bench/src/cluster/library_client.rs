//! A client of the library in this process.

use std::collections::BTreeMap;

use anyhow::Result;
use millpond_client::{ClientConfig, FileSystem};
use millpond_process::{SharedRegistry, shared_registry};
use tokio::runtime::Handle;

use super::UfsUsage;
use crate::scenario::Context;

/// A library client with its metrics. It is shut down when dropped.
#[derive(Debug)]
pub(crate) struct LibraryClient {
    pub(crate) filesystem: FileSystem,
    registry: SharedRegistry,
    runtime: Handle,
}

impl LibraryClient {
    /// Connects to a `store`, which is a URI with options, or else to the cluster that `config` names.
    pub(crate) fn connect(
        context: &Context,
        store: Option<(&str, BTreeMap<String, String>)>,
        config: ClientConfig,
    ) -> Result<Self> {
        // TLS connections need a provider of cryptography, which is chosen once per process.
        millpond_process::init_crypto();
        let (registry, runtime) = (shared_registry(), context.runtime.clone());
        let filesystem = match store {
            Some((uri, options)) => {
                runtime.block_on(FileSystem::standalone(uri, options, config, &registry))
            }
            None => runtime.block_on(FileSystem::connect(config, &registry)),
        }?;
        Ok(Self {
            filesystem,
            registry,
            runtime,
        })
    }

    /// Returns the client's own use of the UFS so far.
    pub(crate) fn ufs_usage(&self) -> Result<UfsUsage> {
        UfsUsage::of_registry(&self.registry)
    }
}

impl Drop for LibraryClient {
    fn drop(&mut self) {
        // A destructor may run on a thread of the runtime, which must not block on the runtime itself.
        std::thread::scope(|scope| {
            scope.spawn(|| self.runtime.block_on(self.filesystem.shutdown()));
        });
    }
}
