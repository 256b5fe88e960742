//! One live mount.

use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::Duration;

use fuser::Session;
use futures::future::BoxFuture;
use millpond_client::FileSystem;
use tokio::runtime::Handle;
use tokio::sync::watch;

use crate::adapter::Adapter;
use crate::control;
use crate::kernel_cache::inode_limit;
use crate::kernel_cache::invalidation;
use crate::kernel_cache::notifier::KernelNotifier;
use crate::kernel_cache::passthrough::Passthrough;
use crate::metrics::FuseOp;
use crate::mount_state::MountState;
pub use crate::mounting::mount_error::MountError;
use crate::mounting::mount_error::mount_error;
use crate::mounting::mount_flags;
use crate::mounting::options::MountOptions;
use crate::mounting::own_mount::OwnMount;
use crate::mounting::preflight;
use crate::mounting::session;
use crate::mounting::unmount::UnmountError;
use crate::open_files::in_memory_dir::EXPIRY_MARGIN;
use crate::takeover::{KeptMount, SavedState};

/// A [`FileSystem`] mounted at a directory. Dropping it unmounts lazily, without waiting;
/// [`MountedFs::unmount`] does so in order.
#[derive(Debug)]
pub struct MountedFs {
    dir: PathBuf,
    pub(crate) mount: Arc<MountState>,
    /// The connection for the supervisor. `None` if the mount ends with this process.
    kept: Option<Arc<OwnedFd>>,
    /// The mount in the kernel. `None` once it is unmounted.
    own: Option<OwnMount>,
    /// The thread that runs the FUSE session.
    session: Option<JoinHandle<()>>,
    /// True once the session has ended.
    ended: watch::Receiver<bool>,
}

/// Counters and gauges of a mount.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct MountStats {
    /// Bytes of file data sent to the kernel.
    pub read_bytes: u64,
    /// Read requests.
    pub reads: u64,
    /// Requests of all kinds.
    pub requests: u64,
    /// Inodes that the kernel knows, including the root.
    pub inodes: usize,
    /// Open files. Where the kernel opens files without a request, those that were read recently.
    pub open_files: usize,
    /// Open directories.
    pub open_dirs: usize,
    /// Tells if the kernel reads files of the cache directory itself, or why not.
    pub passthrough: Passthrough,
    /// Opens of files that the kernel then read itself.
    pub passthrough_opens: u64,
    /// Always false: requests come through `/dev/fuse`.
    pub io_uring: bool,
}

/// The way in which a mount was removed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Unmounted {
    /// It was not in use.
    Clean,
    /// It was in use. It is detached from its directory, and its users get errors when the process
    /// ends.
    Lazy,
    /// Somebody else had unmounted it before.
    Before,
}

impl MountedFs {
    /// Mounts `fs` at `dir`, which must be an empty directory. Requests that have to wait run as
    /// tasks on `runtime`. Blocks for some milliseconds.
    ///
    /// # Errors
    /// `Unsupported` or `Denied` if this process cannot mount; `NotFound`, `Invalid` or `Busy` for
    /// the mount point. Each message says what to do.
    pub fn mount(
        fs: FileSystem,
        runtime: Handle,
        dir: &Path,
        options: &MountOptions,
    ) -> Result<Self, MountError> {
        validate(options)?;
        let dir = preflight::check_mount_point(dir)?;
        preflight::check_device()?;
        let failed = |source| MountError::Failed {
            dir: dir.clone(),
            source,
        };
        let saved = options.survives_process.then(SavedState::create);
        let saved = saved.transpose().map_err(failed)?;
        let mount = Arc::new(MountState::new(fs, runtime, &dir, options, saved));
        // Only in a cluster do changes arrive before the first use.
        if !mount.fs.config().coordinators.is_empty() {
            mount.kernel.first_use.expect();
        }
        let requests = Adapter::new(Arc::clone(&mount));
        let session = Session::new(requests, &dir, &session::config(options))
            .map_err(|source| mount_error(&dir, source))?;
        let connection = session.as_fd().try_clone_to_owned().map_err(failed)?;
        let connection = Arc::new(connection);
        mount.kernel.passthrough.set_connection(&connection);
        let own = OwnMount::new(&dir, &session).map_err(failed)?;
        let kept = match (&mount.saved, &own) {
            (Some(saved), Some(own)) => {
                let kept = saved.save_mount(&mount, &dir, own.device(), options, &connection);
                Some(Arc::new(kept.map_err(failed)?))
            }
            _ => None,
        };
        // No request arrives before the session runs, so every request finds the notifier.
        let _ = mount
            .kernel
            .notifier
            .set(KernelNotifier::new(&session, kept.clone()));
        let session = SessionThread::spawn(session).map_err(failed)?;
        let mounted = Self::start_services(dir.clone(), mount, session, own, kept);
        if let Some(own) = &mounted.own {
            session::raise_read_ahead(own.device(), options);
        }
        let dir = mounted.dir();
        mount_flags::set_remaining_flags(dir, options).map_err(|error| MountError::Failed {
            dir: dir.to_owned(),
            source: io::Error::other(error),
        })?;
        tracing::info!(mount = %dir.display(), source = options.source(), "mounted");
        Ok(mounted)
    }

    /// Starts the tasks of a mount whose `session` runs.
    pub(crate) fn start_services(
        dir: PathBuf,
        mount: Arc<MountState>,
        session: SessionThread,
        own: Option<OwnMount>,
        kept: Option<Arc<OwnedFd>>,
    ) -> Self {
        let SessionThread { thread, ended } = session;
        mount.spawn_service(sweep_periodically(Arc::clone(&mount), ended.clone()));
        let following = invalidation::follow_changes(
            Arc::clone(&mount),
            mount.fs.changes_to_confirm(),
            ended.clone(),
        );
        mount.spawn_service(following);
        mount.spawn_service(inode_limit::enforce(Arc::clone(&mount), ended.clone()));
        mount.spawn_service(crate::adapter::follow_open_files(
            Arc::clone(&mount),
            ended.clone(),
        ));
        if mount.open.lock_scope.cluster().is_some() {
            mount.spawn_service(watch_lost_locks(Arc::clone(&mount), ended.clone()));
        }
        if let Some(device) = own.as_ref().map(OwnMount::device) {
            mount.spawn_service(control::serve(Arc::clone(&mount), device));
        }
        Self {
            dir,
            mount,
            kept,
            own,
            session: Some(thread),
            ended,
        }
    }

    /// Returns the descriptors that a supervisor has to keep for the next process. `None` if the
    /// mount ends with this one.
    ///
    /// # Errors
    /// If this process has too many open files.
    pub fn to_keep(&self) -> io::Result<Option<KeptMount>> {
        let (Some(connection), Some(saved)) = (&self.kept, &self.mount.saved) else {
            return Ok(None);
        };
        Ok(Some(KeptMount {
            connection: connection.try_clone()?,
            records: saved.records.memory()?,
        }))
    }

    /// Returns the major and minor device number of the mount; `None` if it is unmounted.
    pub fn device(&self) -> Option<(u32, u32)> {
        self.own.as_ref().map(OwnMount::device)
    }

    /// Returns the mount point: an absolute path without symbolic links.
    pub fn dir(&self) -> &Path {
        &self.dir
    }

    /// Returns the current statistics. Its counters are those of the metrics in [`MountOptions`],
    /// so they are sums if several mounts share these.
    pub fn stats(&self) -> MountStats {
        let mount = &self.mount;
        MountStats {
            read_bytes: mount.metrics.read_bytes(),
            reads: mount.metrics.requests_of(FuseOp::Read),
            requests: mount.metrics.requests(),
            inodes: mount.inodes.lock().len(),
            open_files: mount.open.files.len() + mount.open.handle_cache.len(),
            open_dirs: mount.open.dirs.len(),
            passthrough: mount.kernel.passthrough.state(),
            passthrough_opens: mount.metrics.exported.passthrough_opens.get(),
            io_uring: false,
        }
    }

    /// Returns when the mount is gone, whoever unmounted it.
    pub fn ended(&self) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            let mut ended = self.ended.clone();
            // The channel also closes when the session thread is gone.
            let _ = ended.wait_for(|ended| *ended).await;
        })
    }

    /// Unmounts, but never something else that was mounted at the directory meanwhile. Waits a
    /// bounded time for users of the mount and for requests in flight.
    ///
    /// # Errors
    /// [`UnmountError::Denied`] and [`UnmountError::Failed`]; the mount then still exists.
    pub fn unmount(mut self) -> BoxFuture<'static, Result<Unmounted, UnmountError>> {
        Box::pin(async move {
            // Both come before the mount is detached. A program that is killed now must have its
            // files kept, not uploaded, and an open pipe would keep the file system alive.
            self.mount.ending.cancel();
            self.mount.control.pipes.close();
            let how = self.detach().await?;
            self.own = None;
            let drain = if how == Unmounted::Lazy {
                LAZY_END_TIMEOUT
            } else {
                END_TIMEOUT
            };
            let ended = tokio::time::timeout(drain, self.ended()).await.is_ok();
            // A tracker that is not closed never counts as finished, even without tasks.
            self.mount.tasks.close();
            self.mount.services.close();
            let tasks = futures::future::join(self.mount.tasks.wait(), self.mount.services.wait());
            let _ = tokio::time::timeout(LAZY_END_TIMEOUT, tasks).await;
            self.mount.link_renewals.close();
            self.mount.link_renewals.wait().await;
            if let Some(cluster) = self.mount.open.lock_scope.cluster() {
                // If the store is too slow for this, the locks end only with the client.
                let release = async {
                    crate::adapter::send_all_locked_appends(&self.mount).await;
                    cluster.close().await;
                };
                let _ = tokio::time::timeout(END_TIMEOUT, release).await;
            }
            // The session's thread lives as long as the mount has users, so joining it could block
            // forever.
            if ended && let Some(session) = self.session.take() {
                let _ = session.join();
            }
            tracing::info!(mount = %self.dir.display(), ?how, "unmounted");
            Ok(how)
        })
    }

    /// Detaches the mount from its directory, and waits up to 0.6 s for its users.
    async fn detach(&self) -> Result<Unmounted, UnmountError> {
        let Some(own) = &self.own else {
            return Ok(Unmounted::Before);
        };
        if !own.detach()? {
            return Ok(Unmounted::Before);
        }
        for _ in 0..BUSY_CHECKS {
            if !own.is_alive() {
                return Ok(Unmounted::Clean);
            }
            // Often the user is a program that only scans the mount, such as an indexer.
            tokio::time::sleep(BUSY_CHECK_PAUSE).await;
        }
        tracing::warn!(
            mount = %self.dir.display(),
            "the mount is in use: it is detached from its directory, and its users get errors when this process ends"
        );
        Ok(Unmounted::Lazy)
    }
}

impl Drop for MountedFs {
    /// Unmounts lazily, if that has not been done.
    fn drop(&mut self) {
        self.mount.control.pipes.close();
        if let Some(own) = &self.own
            && let Err(error) = own.detach()
        {
            tracing::warn!(%error, "cannot unmount: remove the mount with `umount --lazy`");
        }
    }
}

/// The thread that runs a FUSE session.
#[derive(Debug)]
pub(crate) struct SessionThread {
    thread: JoinHandle<()>,
    /// True once the session has ended.
    ended: watch::Receiver<bool>,
}

impl SessionThread {
    /// Runs `session`.
    pub(crate) fn spawn(session: Session<Adapter>) -> io::Result<Self> {
        let (ending, ended) = watch::channel(false);
        let thread = std::thread::Builder::new()
            .name("fuse-session".to_owned())
            .spawn(move || {
                if let Err(error) = session.run() {
                    tracing::warn!(%error, "the FUSE session ended with an error");
                }
                let _ = ending.send(true);
            })?;
        Ok(Self { thread, ended })
    }
}

/// Every [`SWEEP_INTERVAL`], drops client handles that nobody reads and cached listings that
/// expire, until the mount has ended.
async fn sweep_periodically(mount: Arc<MountState>, mut ended: watch::Receiver<bool>) {
    loop {
        let gone = ended.wait_for(|ended| *ended);
        match tokio::time::timeout(SWEEP_INTERVAL, gone).await {
            Ok(_) => return,
            Err(_) => {
                mount.open.handle_cache.remove_unused();
                invalidation::drop_expiring_listings(&mount);
            }
        }
    }
}

/// Logs lost locks until the mount has ended.
async fn watch_lost_locks(mount: Arc<MountState>, mut ended: watch::Receiver<bool>) {
    if let Some(cluster) = mount.open.lock_scope.cluster() {
        tokio::select! {
            _ = ended.wait_for(|ended| *ended) => {}
            () = mount.open.locks.watch_leases(cluster.clone()) => {}
        }
    }
}

/// Rejects options with invalid values, and those that exclude each other.
pub(crate) fn validate(options: &MountOptions) -> Result<(), MountError> {
    if (!options.locks.is_host() && options.kernel_opens)
        || (options.locks.is_everywhere() && options.passthrough)
    {
        return Err(MountError::Setting {
            setting: "locks",
            why: "cluster locks exclude kernel opens and passthrough, because the kernel must send a request for each open",
        });
    }
    if !(1..=64).contains(&options.threads) {
        return Err(MountError::Setting {
            setting: "threads",
            why: "it must be 1 to 64",
        });
    }
    if options.kernel_opens && !options.read_only {
        return Err(MountError::Setting {
            setting: "kernel opens",
            why: "they need a read-only mount",
        });
    }
    for (setting, mode) in [
        ("file mode", options.file_mode),
        ("directory mode", options.dir_mode),
        ("umask", options.umask),
    ] {
        if mode & !0o7777 != 0 {
            return Err(MountError::Setting {
                setting,
                why: "it must be permission bits, 0 to 7777 octal",
            });
        }
    }
    Ok(())
}

/// Interval of [`sweep_periodically`]. A client handle without reads is dropped after one to two
/// intervals.
const SWEEP_INTERVAL: Duration = EXPIRY_MARGIN;

/// Number of checks that an unmount makes to see if the detached mount is still in use.
const BUSY_CHECKS: u32 = 6;

/// Pause after each of these checks.
const BUSY_CHECK_PAUSE: Duration = Duration::from_millis(100);

/// The longest time that an unmount waits for the session to end, and for the release of cluster
/// locks.
const END_TIMEOUT: Duration = Duration::from_secs(5);

/// The longest time that an unmount waits for users of a detached mount, and for requests in
/// flight.
const LAZY_END_TIMEOUT: Duration = Duration::from_secs(1);
