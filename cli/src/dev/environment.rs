//! The running parts of `millpond dev`, and their removal.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, bail};
use backon::{ConstantBuilder, Retryable as _};
use millpond_client::{ClientConfig, FileSystem};
use millpond_fuse::{FuseMetrics, LockScope, MountError, MountOptions, MountedFs, PageCacheMode};
use millpond_net::control::ControlClient;
use millpond_process::{SharedRegistry, Size, shared_registry, telemetry};
use millpond_proto::{ErrorKind, MountPath};
use tempfile::TempDir;
use tokio::runtime::Handle;
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep, timeout};
use tokio_util::task::TaskTracker;

use super::args::DevArgs;
use super::cluster::DevCluster;

/// Path of the dataset in the namespace.
pub(crate) const NAMESPACE_DIR: &str = "/data";

/// Time that the client has to see all nodes, and the mount to answer.
const VIEW_TIMEOUT: Duration = Duration::from_secs(20);

/// Time for which attributes of the sample dataset are trusted. It never changes, so no later pass has to ask the store.
const SAMPLE_TTL: Duration = Duration::from_secs(3600);

/// The running parts. If it is dropped without [`DevEnvironment::tear_down`], its parts still end by their own
/// destructors.
#[derive(Debug)]
pub(crate) struct DevEnvironment {
    // Fields are dropped in this order: each part needs those below it.
    mount: Option<MountedFs>,
    fs: Option<FileSystem>,
    cluster: Option<DevCluster>,
    /// The metrics of the client.
    pub(crate) registry: SharedRegistry,
    /// Functions that write to the temporary directory. They go on after an interruption.
    writers: TaskTracker,
    root: TempDir,
}

impl DevEnvironment {
    /// Creates a temporary directory in which nothing runs yet.
    pub(crate) fn new() -> anyhow::Result<Self> {
        let root = tempfile::Builder::new()
            .prefix("millpond-dev-")
            .tempdir()
            .context("cannot make a temporary directory")?;
        Ok(Self {
            mount: None,
            fs: None,
            cluster: None,
            registry: shared_registry(),
            writers: TaskTracker::new(),
            root,
        })
    }

    /// Returns the temporary directory.
    pub(crate) fn root(&self) -> &Path {
        self.root.path()
    }

    /// Runs a function that writes to the temporary directory. [`tear_down`](Self::tear_down) waits for its end.
    pub(crate) fn spawn_writer<T: Send + 'static>(
        &self,
        write: impl FnOnce() -> T + Send + 'static,
    ) -> JoinHandle<T> {
        self.writers.spawn_blocking(write)
    }

    /// Returns the running cluster.
    pub(crate) fn cluster(&mut self) -> anyhow::Result<&mut DevCluster> {
        self.cluster.as_mut().context("the cluster is not up")
    }

    /// Starts the cluster.
    pub(crate) async fn start_cluster(&mut self, args: &DevArgs, disk: Size) -> anyhow::Result<()> {
        self.cluster = Some(DevCluster::start(self.root.path(), args, disk).await?);
        Ok(())
    }

    /// Adds the store at `uri` to the mount table, and connects a client. Returns when the client sees the store and
    /// all nodes.
    pub(crate) async fn connect(
        &mut self,
        args: &DevArgs,
        uri: &str,
        options: BTreeMap<String, String>,
    ) -> anyhow::Result<FileSystem> {
        let coordinators = vec![self.cluster()?.coordinator()?.to_owned()];
        let path = MountPath::parse(NAMESPACE_DIR)?;
        ControlClient::new(coordinators.clone())?
            .add_mount(&path, uri, options, Default::default())
            .await?;
        let mut config = ClientConfig {
            coordinators,
            state_dir: self.root().join("client"),
            memory: args.client_memory.bytes(),
            // The nodes stand for other hosts.
            local_socket: false,
            ..ClientConfig::default()
        };
        if args.ufs.is_none() {
            config.metadata_ttl = SAMPLE_TTL;
        }
        telemetry::export_metrics(&self.registry);
        let fs = FileSystem::connect(config, &self.registry).await?;
        self.fs = Some(fs.clone());
        wait_for_view(&fs, args.nodes, &path).await?;
        Ok(fs)
    }

    /// Mounts the client's file system, and returns the mount point. Returns `Ok(Err(reason))` if this host does not
    /// allow mounts.
    ///
    /// # Errors
    /// If the user named a mount point that cannot be used.
    pub(crate) async fn mount(
        &mut self,
        args: &DevArgs,
    ) -> anyhow::Result<Result<PathBuf, String>> {
        if args.no_mount {
            return Ok(Err("--no-mount was given".to_owned()));
        }
        let dir = (args.mount.clone()).unwrap_or_else(|| self.root().join("mnt"));
        if args.mount.is_none() {
            std::fs::create_dir(&dir).context("cannot make the mount point")?;
        }
        let fs = self.fs.clone().context("the client is not connected")?;
        let registry = SharedRegistry::default();
        telemetry::export_metrics(&registry);
        let metrics = FuseMetrics::new(&mut registry.lock());
        let mut options = MountOptions {
            fs_name: "dev".to_owned(),
            metrics: Some(metrics.into()),
            // Otherwise the kernel would answer the later passes, and no node would be needed.
            page_cache: PageCacheMode::Never,
            ..MountOptions::default()
        };
        options.locks = LockScope::choose(None, &options, &fs, &dir)?;
        let runtime = Handle::current();
        let mounting = self.spawn_writer(move || MountedFs::mount(fs, runtime, &dir, &options));
        let mounted = match mounting.await? {
            Ok(mounted) => mounted,
            Err(error) => return mount_refusal(error),
        };
        let dir = mounted.dir().to_owned();
        self.mount = Some(mounted);
        match check_visible(&dir).await {
            Ok(()) => Ok(Ok(dir)),
            Err(why) => {
                if let Some(mount) = self.mount.take() {
                    mount.unmount().await?;
                }
                Ok(Err(why))
            }
        }
    }

    /// Ends all parts. Removes the temporary directory, or with `keep` returns its path.
    pub(crate) async fn tear_down(mut self, keep: bool) -> Option<PathBuf> {
        if let Some(mount) = self.mount.take()
            && let Err(error) = mount.unmount().await
        {
            tracing::warn!(%error, "cannot unmount");
        }
        if let Some(fs) = self.fs.take() {
            fs.shutdown().await;
        }
        if let Some(cluster) = self.cluster.take() {
            cluster.stop().await;
        }
        // They would create the directory again.
        self.writers.close();
        self.writers.wait().await;
        // `TempDir` would try only once to remove the directory.
        let path = self.root.keep();
        if keep {
            return Some(path);
        }
        // A mount that was interrupted while it was made disappears a moment later.
        let pauses = ConstantBuilder::new().with_delay(Duration::from_millis(100));
        let remove = || tokio::fs::remove_dir_all(&path);
        if let Err(error) = remove.retry(pauses.with_max_times(50)).await {
            tracing::warn!(%error, path = %path.display(), "cannot remove the temporary directory");
        }
        None
    }
}

/// Separates a mount point that cannot be used, which is an error, from a host that does not allow mounts.
fn mount_refusal(error: MountError) -> anyhow::Result<Result<PathBuf, String>> {
    match error.kind() {
        ErrorKind::NotFound | ErrorKind::Invalid | ErrorKind::Busy => Err(error.into()),
        _ => Ok(Err(millpond_process::run::chain(&error.into()))),
    }
}

/// Checks that files are visible on the mount.
async fn check_visible(dir: &Path) -> Result<(), String> {
    // Some sandboxes allow the mount, but then do not show its files.
    let inside = dir.join(NAMESPACE_DIR.trim_start_matches('/'));
    match timeout(VIEW_TIMEOUT, tokio::fs::metadata(&inside)).await {
        Ok(Ok(_)) => Ok(()),
        Ok(Err(error)) => Err(format!("the mount was made but does not answer: {error}")),
        Err(_) => Err(format!(
            "the mount was made but did not answer within {VIEW_TIMEOUT:?}"
        )),
    }
}

/// Waits until the client sees `nodes` nodes and the store at `path`.
async fn wait_for_view(fs: &FileSystem, nodes: usize, path: &MountPath) -> anyhow::Result<()> {
    let deadline = Instant::now() + VIEW_TIMEOUT;
    loop {
        let view = fs.view();
        let serving = view.serving().count();
        if serving == nodes && view.mounts.at(path).is_some() {
            return Ok(());
        }
        if Instant::now() > deadline {
            bail!("the client sees {serving} of {nodes} nodes after {VIEW_TIMEOUT:?}");
        }
        sleep(Duration::from_millis(20)).await;
    }
}
