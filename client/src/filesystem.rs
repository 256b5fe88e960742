//! The public face of the client: the calls of a file system, and those that need several services.
//! For all else, callers go to the service that does the work, such as [`FileSystem::changing`].
//!
//! | module | methods |
//! |---|---|
//! | this one | joining and leaving a cluster; facts about mounts and stores |
//! | `reading` | look-ups, listings, opening files, fetching them ahead |
//! | `names` | directories, links, renames, removals and attributes |
//! | `writing` | file contents, and what an earlier client left unfinished |
//! | `volumes` | files of formatted volumes, by their inodes |
//! | `takeover` | open files that another process continues |
//! | `objects` | headers, tags, versions, uploads in parts and access keys, for gateways |
//! | `changes` | what is forgotten when files change, and who is told |
//! | `survey` | the files of whole trees, and their cached part |
//! | `stats` | counters, memory, and where the blocks of a file are |

mod changes;
mod hub;
mod names;
mod objects;
mod reading;
mod stats;
mod survey;
mod takeover;
mod volumes;
mod writing;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use millpond_net::block_client::BlockClient;
use millpond_proto::{ClusterView, compiled_once};
use millpond_ufs::{Abilities, Space};
use parking_lot::Mutex;
use prometheus_client::registry::Registry;
use tokio_util::sync::CancellationToken;

use crate::attr::StatFs;
use crate::changing::ChangeService;
use crate::cluster::locks::{self};
use crate::cluster::{ClusterService, connect};
use crate::config::ClientConfig;
use crate::data::DataService;
use crate::error::ClientError;
use crate::metadata::MetadataService;
use crate::reading::ReadService;
use crate::services::Services;

pub use stats::{ClientStats, MemoryUse};

/// The namespace of a cluster, or of one UFS. Clones share everything.
///
/// Paths are absolute and normalized: `/`, `/data/a b/c`. A trailing `/` is accepted.
#[derive(Debug, Clone)]
pub struct FileSystem {
    pub(crate) services: Arc<Services>,
}

impl FileSystem {
    /// Joins the cluster of `config.coordinators`. If no coordinator answers, the client starts with the last view
    /// on disk. Must be called in a tokio runtime, which runs the client's tasks from then on.
    ///
    /// # Errors
    /// `Invalid` for wrong settings; `Unavailable` when no coordinator answers and no view is on disk; `Denied` when
    /// the coordinator gives this host no certificate.
    #[compiled_once]
    pub async fn connect(
        config: ClientConfig,
        registry: &Mutex<Registry>,
    ) -> Result<Self, ClientError> {
        Self::start(connect::connect(config, registry).await?).await
    }

    /// Mounts one UFS at `/`, without any node. Must be called in a tokio runtime.
    ///
    /// # Errors
    /// `Invalid` for wrong settings or a wrong URI; an error of the store if its root cannot be listed.
    pub fn standalone<'a>(
        uri: &'a str,
        options: BTreeMap<String, String>,
        config: ClientConfig,
        registry: &'a Mutex<Registry>,
    ) -> BoxFuture<'a, Result<Self, ClientError>> {
        Self::standalone_for(uri, Some("/"), options, config, registry)
    }

    /// Mounts one UFS for a caller who needs only `path`, so it also works with credentials that may
    /// list only a prefix. Without `path` the store is not tried, and may be down.
    ///
    /// # Errors
    /// The errors of [`standalone`](Self::standalone), but `Denied` only if `path` is refused too.
    #[compiled_once]
    pub async fn standalone_for(
        uri: &str,
        path: Option<&str>,
        options: BTreeMap<String, String>,
        config: ClientConfig,
        registry: &Mutex<Registry>,
    ) -> Result<Self, ClientError> {
        Self::start(connect::standalone(uri, path, options, config, registry).await?).await
    }

    /// Starts the other services of a client that has joined `cluster`.
    pub(crate) async fn start(cluster: Arc<ClusterService>) -> Result<Self, ClientError> {
        let services = Services::start(cluster).await?;
        Ok(Self {
            services: Arc::new(services),
        })
    }

    /// Ends all tasks and closes all connections, within about a second.
    ///
    /// - Files that were closed and are not in their stores yet are sent first, which may take up to 20 s.
    /// - Files that are still open for writing are not sent. Their bytes stay in the staging directory, where the next
    ///   client [finds](crate::ChangeService::finish_writes) them.
    /// - A test of a store's conditional writes gets up to 5 s to remove its object.
    /// - Reads under way fail with [`ClientError::ShutDown`]. Blocks on their way to the local disk tier get a moment
    ///   to arrive.
    /// - A formatted volume first gets the upkeep that is due, which may include a backup of its database.
    pub fn shutdown(&self) -> BoxFuture<'_, ()> {
        let hurry = CancellationToken::new();
        hurry.cancel();
        self.shutdown_after_uploads(hurry)
    }

    /// Does the same as [`shutdown`](Self::shutdown), but the 20 s begin only when `hurry` is
    /// cancelled.
    #[compiled_once]
    pub async fn shutdown_after_uploads(&self, hurry: CancellationToken) {
        self.services.shutdown(&hurry).await
    }

    /// Returns the service for the view, the stores and the locks.
    pub fn cluster(&self) -> &Arc<ClusterService> {
        &self.services.cluster
    }

    /// Returns the service for cached metadata and the reports of changes.
    pub fn metadata(&self) -> &Arc<MetadataService> {
        &self.services.metadata
    }

    /// Returns the service for the local tiers and the nodes' blocks.
    pub fn data(&self) -> &Arc<DataService> {
        &self.services.data
    }

    /// Returns the service for open files and prefetching.
    pub fn reading(&self) -> &Arc<ReadService> {
        &self.services.reading
    }

    /// Returns the service for writes, renames, and their recovery after a crash.
    pub fn changing(&self) -> &Arc<ChangeService> {
        &self.services.changing
    }

    /// Reports whether `other` is a clone of this file system.
    pub fn is_same(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.services, &other.services)
    }

    /// Returns the settings of this client.
    pub fn config(&self) -> &ClientConfig {
        &self.services.cluster.config
    }

    /// Returns the current view. A standalone client has one without members, in epoch 0, with the one mount.
    pub fn view(&self) -> Arc<ClusterView> {
        Arc::clone(self.services.cluster.snapshot().view())
    }

    /// Returns the store behind `mount`, past all caches. With `nodes_only`, the nodes make its calls.
    ///
    /// # Errors
    /// The view has no such mount, or its store cannot be opened.
    pub async fn store_of(
        &self,
        mount: millpond_proto::MountId,
    ) -> Result<Arc<dyn millpond_ufs::Ufs>, ClientError> {
        let cluster = &self.services.cluster;
        cluster.open_store(&cluster.snapshot(), mount).await
    }

    /// Reports whether a coordinator is connected. If not, the view is the last one known. A standalone client counts
    /// as connected, since it needs no coordinator.
    pub fn is_live(&self) -> bool {
        let peers = self.services.cluster.peers.as_ref();
        peers.is_none_or(|peers| peers.watch.is_live())
    }

    /// Reports whether there is a local disk tier.
    pub fn has_disk(&self) -> bool {
        self.services.data.disk.is_some()
    }

    /// Returns the client's connections to the cache nodes; `None` for a standalone client.
    pub fn block_client(&self) -> Option<BlockClient> {
        let peers = self.services.cluster.peers.as_ref();
        peers.map(|peers| peers.client.clone())
    }

    /// Reports whether a lock on the normalized `path` must exclude other hosts, because they may
    /// write the file. `is_writer` says that the locking descriptor is open for writing.
    pub fn needs_cluster_lock(&self, path: &str, is_writer: bool) -> bool {
        let snapshot = self.services.cluster.snapshot();
        let found = snapshot.view().mounts.resolve(path);
        found.is_some_and(|(mount, _)| locks::must_exclude_hosts(mount, is_writer))
    }

    /// Returns the figures for `statfs`.
    pub fn statfs(&self) -> StatFs {
        self.services.data.statfs()
    }

    /// Returns the total and free space of the store that holds `path`; `None` if the store has no limit or does not
    /// tell it.
    ///
    /// # Errors
    /// An error of the store.
    pub fn space<'a>(&'a self, path: &'a str) -> BoxFuture<'a, Result<Option<Space>, ClientError>> {
        Box::pin(self.services.cluster.space(path))
    }

    /// Returns the operations that the store behind `path` supports; none above all mounts.
    ///
    /// # Errors
    /// The error by which the store could not be opened.
    pub fn abilities<'a>(&'a self, path: &'a str) -> BoxFuture<'a, Result<Abilities, ClientError>> {
        Box::pin(self.services.cluster.abilities(path))
    }

    /// Returns how long attributes are believed on mounts that do not set it themselves.
    pub fn metadata_ttl(&self) -> Duration {
        self.services.metadata.cache.default_trust().presence()
    }
}
