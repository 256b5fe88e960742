//! The clients of one process: one for each cluster or store, and each set of options.

use std::collections::{BTreeSet, HashMap};
use std::path::PathBuf;
use std::sync::Arc;

use futures::future::{BoxFuture, Shared, join_all};
use futures::{FutureExt as _, TryFutureExt as _};
use millpond_client::{ClientConfig, ClientError, FileSystem, SourceBytes};
use millpond_proto::ErrorKind;
use millpond_ufs::UfsUri;
use millpond_ufs::inodes::VOLUME_PREFIX;
use parking_lot::Mutex;
use pyo3::prelude::*;

use crate::call::{Call, GiveUp};
use crate::fork::{current_process, started_process};
use crate::identity;
use crate::memory::SharedMemory;
use crate::settings::Settings;
use crate::url::{self, Url};

/// The coordinator of `millpond:///PATH` if no option names one.
const DEFAULT_COORDINATOR: &str = "127.0.0.1:7000";

/// A client, or the attempt to connect it. All callers that need it meanwhile share the attempt, and its error.
type Connection = Shared<BoxFuture<'static, Result<FileSystem, ClientError>>>;

/// The clients of a process.
#[derive(Debug, Default)]
pub(crate) struct Connections {
    /// By the fingerprint of their settings, and by their coordinators or the URI of their store.
    clients: Mutex<HashMap<(u64, String), Connection>>,
    /// The options `state_dir` of the clients of clusters.
    state_roots: Mutex<BTreeSet<PathBuf>>,
    memory: SharedMemory,
}

impl Connections {
    /// Returns the client that serves `url`, and the path of `url` in its namespace.
    pub(crate) async fn resolve(
        &self,
        settings: &Arc<Settings>,
        url: Url<'_>,
    ) -> Result<(FileSystem, String), ClientError> {
        let Some(scheme) = url.store_scheme else {
            let coordinators = match url.authority {
                "" => settings
                    .coordinator
                    .as_deref()
                    .unwrap_or(DEFAULT_COORDINATOR),
                named => named,
            };
            return Ok((self.cluster(settings, coordinators).await?, url.path));
        };
        let store = format!("{scheme}://{}", url.authority);
        if let Some(coordinators) = &settings.coordinator {
            let cluster = self.cluster(settings, coordinators).await?;
            if let Some(path) = mounted_path(&cluster, &store, &url.path) {
                return Ok((cluster, path));
            }
        }
        Box::pin(self.store_of(settings, &store, &url.path)).await
    }

    /// Returns the client of the cluster with the listed `coordinators`.
    async fn cluster(
        &self,
        settings: &Settings,
        coordinators: &str,
    ) -> Result<FileSystem, ClientError> {
        let connect = |config: ClientConfig| {
            let mut roots = self.state_roots.lock();
            roots.insert(config.state_dir.clone());
            let name = format!(
                "{:016x}-{}",
                settings.fingerprint,
                coordinators.replace('/', "-")
            );
            let config = ClientConfig {
                coordinators: url::coordinators(coordinators),
                // A file name has at most 255 bytes.
                state_dir: config
                    .state_dir
                    .join(&name[..name.floor_char_boundary(200)]),
                ..config
            };
            identity::connect(config, roots.iter().cloned().collect()).boxed()
        };
        self.get_or_connect(settings, coordinators, connect).await
    }

    /// Returns a client without a cluster for `path` in `store`, and the path in its namespace.
    async fn store_of(
        &self,
        settings: &Arc<Settings>,
        store: &str,
        path: &str,
    ) -> Result<(FileSystem, String), ClientError> {
        // Credentials may be valid for one prefix only. So the client's root is the first directory that can be listed.
        let mut ends: Vec<usize> = path.match_indices('/').map(|(at, _)| at).collect();
        ends.extend((path != "/").then_some(path.len()));
        let root = |end: usize| format!("{store}{}/", &path[..end]);
        let is_open = |end: &usize| {
            self.clients
                .lock()
                .contains_key(&(settings.fingerprint, root(*end)))
        };
        let (mut denied, mut missing) = (None, None);
        for end in ends
            .iter()
            .copied()
            .find(is_open)
            .into_iter()
            .chain(ends.clone())
        {
            match self.store(settings, &root(end)).await {
                Ok(client) => return Ok((client, url::join("/", &path[end..]))),
                Err(error) if error.kind() == ErrorKind::Denied => denied = denied.or(Some(error)),
                // The volume may begin further down.
                Err(error)
                    if store.starts_with(VOLUME_PREFIX) && error.kind() == ErrorKind::NotFound =>
                {
                    missing = Some(error)
                }
                Err(error) => return Err(error),
            }
        }
        Err(denied.or(missing).unwrap_or(ClientError::ShutDown))
    }

    /// Returns the client that has the store `uri` at its root.
    async fn store(&self, settings: &Arc<Settings>, uri: &str) -> Result<FileSystem, ClientError> {
        let connect = |config| {
            let (settings, uri) = (Arc::clone(settings), uri.to_owned());
            let connect = async move {
                let options = settings.store.clone();
                if settings.coordinator.is_some() {
                    tracing::warn!(
                        "the cluster has no mount of {uri}, so it is read without the cache nodes; add one with `millpond mounts add`"
                    );
                }
                FileSystem::standalone(&uri, options, config, &Mutex::default()).await
            };
            connect.boxed()
        };
        self.get_or_connect(settings, uri, connect).await
    }

    /// Returns the client with the name `target`. A failed attempt to connect is forgotten, so that the next call tries
    /// again.
    async fn get_or_connect(
        &self,
        settings: &Settings,
        target: &str,
        connect: impl FnOnce(ClientConfig) -> BoxFuture<'static, Result<FileSystem, ClientError>>,
    ) -> Result<FileSystem, ClientError> {
        // In a task, since the attempt would stand still when its last caller gives up.
        let start = || {
            let (mut config, memory) = (settings.config.clone(), self.memory.clone());
            config.memory = memory.limit(settings.memory).unwrap_or(config.memory);
            config.readahead = ClientConfig::for_memory(config.memory).readahead;
            let attempt = connect(config).inspect_ok(move |client| memory.add(client.clone()));
            let attempt = tokio::runtime::Handle::current().spawn(attempt);
            let attempt = attempt.map(|joined| joined.unwrap_or(Err(ClientError::ShutDown)));
            attempt.boxed().shared()
        };
        let key = (settings.fingerprint, target.to_owned());
        let connection = self.clients.lock().entry(key).or_insert_with(start).clone();
        let connected = connection.await;
        if connected.is_err() {
            let has_failed = |connection: &Connection| matches!(connection.peek(), Some(Err(_)));
            self.clients
                .lock()
                .retain(|_, connection| !has_failed(connection));
        }
        connected
    }
}

/// Returns the path in the namespace of `cluster` at which `path` of `store` appears, if a mount holds it.
fn mounted_path(cluster: &FileSystem, store: &str, path: &str) -> Option<String> {
    let kind = if store.starts_with(VOLUME_PREFIX) {
        VOLUME_PREFIX
    } else {
        ""
    };
    let parse = |uri: &str| UfsUri::parse(uri.strip_prefix(kind)?).ok();
    let (store, view) = (parse(&format!("{store}/"))?, cluster.view());
    let candidates = view.mounts.iter().filter_map(|mount| {
        let mounted = parse(&mount.ufs)?;
        let is_same_account = store.account().is_none() || store.account() == mounted.account();
        if !is_same_account
            || (mounted.scheme(), mounted.authority()) != (store.scheme(), store.authority())
        {
            return None;
        }
        let root = url::join("/", mounted.root());
        let below = path.strip_prefix(root.trim_end_matches('/'))?;
        let is_inside = below.is_empty() || below.starts_with('/');
        let path = url::join(mount.path.as_str(), below);
        // A mount inside this one hides a part of its store.
        let (holder, _) = view.mounts.resolve(&path)?;
        (is_inside && holder.id == mount.id).then_some((below.len(), path))
    });
    candidates.min().map(|(_, path)| path)
}

/// Returns the clients among `connections` that have connected.
fn connected<'a>(connections: impl Iterator<Item = &'a Connection>) -> Vec<FileSystem> {
    connections
        .filter_map(|connection| connection.peek()?.clone().ok())
        .collect()
}

/// Returns the bytes that this process has read so far, by source: memory, cache nodes, stores.
#[pyfunction]
pub(crate) fn stats() -> (u64, u64, u64) {
    let mut sum = SourceBytes::default();
    if let Some(process) = started_process() {
        for client in connected(process.connections.clients.lock().values()) {
            sum += client.sources();
        }
    }
    (sum.memory + sum.disk, sum.peer, sum.ufs)
}

/// Ends all clients of this process; `None` if it never had one. Files that are being closed are sent first.
#[pyfunction]
pub(crate) fn disconnect(py: Python<'_>) -> PyResult<Option<Call>> {
    if started_process().is_none() {
        return Ok(None);
    }
    let process = current_process(py)?;
    Ok(Some(Call::new(process, GiveUp::Finish, async move {
        let connections = std::mem::take(&mut *process.connections.clients.lock());
        let clients = connected(connections.values());
        process.connections.memory.clear();
        join_all(clients.iter().map(FileSystem::shutdown)).await;
        Ok(())
    })))
}
