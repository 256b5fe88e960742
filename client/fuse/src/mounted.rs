//! One live mount: puts its parts together, runs its session and services, and ends it.
//!
//! | module | holds |
//! |---|---|
//! | `resume` | the steps by which a process takes a mount over |
//! | `handover` | the steps of the process that makes room |

pub(crate) mod handover;
pub(crate) mod resume;

use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::Duration;

use fuser::Session;
use futures::FutureExt as _;
use futures::future::BoxFuture;
use millpond_client::FileSystem;
use millpond_proto::compiled_once;
use tokio::runtime::Handle;
use tokio_util::sync::CancellationToken;

use crate::adapter::{self, Adapter, MountState};
use crate::control::MountStats;
use crate::kernel_cache::kernel_listings::EXPIRY_MARGIN;
use crate::metrics::Passthrough;
use crate::mounting::mount_error::{MountError, mount_error};
use crate::mounting::own_mount::OwnMount;
use crate::mounting::unmount::UnmountError;
use crate::mounting::{mount_flags, preflight};
use crate::options::MountOptions;
use crate::session;
use crate::takeover::{KeptMount, SavedState};

/// A [`FileSystem`] mounted at a directory. Dropping it unmounts lazily, without waiting;
/// [`MountedFs::unmount`] does so in order.
#[derive(Debug)]
pub struct MountedFs {
    dir: PathBuf,
    mount: Arc<MountState>,
    /// The connection for the supervisor. `None` if the mount ends with this process.
    kept: Option<Arc<OwnedFd>>,
    /// The mount in the kernel. `None` once it is unmounted.
    own: Option<OwnMount>,
    /// The thread that runs the FUSE session.
    session: Option<JoinHandle<()>>,
    /// Cancelled when the session has ended.
    ended: CancellationToken,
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
        options.validate()?;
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
            mount.kernel.expect_first_use();
        }
        let requests = Adapter::new(Arc::clone(&mount));
        let session = Session::new(requests, &dir, &session::config(options))
            .map_err(|source| mount_error(&dir, source))?;
        let connection = session.as_fd().try_clone_to_owned().map_err(failed)?;
        let connection = Arc::new(connection);
        mount.passthrough.set_connection(&connection);
        let own = OwnMount::new(&dir, &session).map_err(failed)?;
        let kept = match (&mount.saved, &own) {
            (Some(saved), Some(own)) => {
                let in_effect = MountOptions {
                    kernel_opens: mount.kernel_opens,
                    passthrough: mount.passthrough.state() != Passthrough::Off,
                    ..options.clone()
                };
                let kept = saved.save_mount(&dir, own.device(), &in_effect, &connection);
                Some(Arc::new(kept.map_err(failed)?))
            }
            _ => None,
        };
        // No request arrives before the session runs, so every request finds the notifier.
        mount.kernel.connect(&session, kept.clone());
        let session = SessionThread::spawn(session).map_err(failed)?;
        let mounted = Self::start_services(dir.clone(), mount, session, own, kept);
        if let Some(own) = &mounted.own {
            session::raise_read_ahead(own.device(), options.read_ahead_kb);
        }
        if options.flags.iter().any(|flag| flag.option().is_none()) {
            let set = mount_flags::set_flags(&dir, options.read_only, &options.flags);
            set.map_err(|error| failed(io::Error::other(error)))?;
        }
        tracing::info!(mount = %dir.display(), source = options.source(), "mounted");
        Ok(mounted)
    }

    /// Starts the tasks of a mount whose `session` runs.
    fn start_services(
        dir: PathBuf,
        mount: Arc<MountState>,
        session: SessionThread,
        own: Option<OwnMount>,
        kept: Option<Arc<OwnedFd>>,
    ) -> Self {
        let SessionThread { thread, ended } = session;
        let spawn = |service: BoxFuture<'static, ()>| {
            let until_ended = ended.clone().run_until_cancelled_owned(service);
            mount.tasks.spawn_service(until_ended.map(drop));
        };
        let changes = mount.fs.changes_to_confirm();
        spawn(Arc::clone(&mount.kernel).follow_changes(changes).boxed());
        spawn(Arc::clone(&mount.kernel).limit_inodes().boxed());
        spawn(sweep_periodically(Arc::clone(&mount)).boxed());
        spawn(adapter::follow_open_files(Arc::clone(&mount)).boxed());
        if let Some(cluster) = mount.lock_policy.scope().cluster().cloned() {
            let task = Arc::clone(&mount);
            spawn(async move { task.locks.watch_leases(cluster).await }.boxed());
        }
        if let Some(device) = own.as_ref().map(OwnMount::device) {
            let pipes = Arc::clone(&mount.control).serve_pipes(device);
            mount.tasks.spawn_service(pipes);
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
            records: saved.records().memory()?,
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
        self.mount.stats()
    }

    /// Returns when the mount is gone, whoever unmounted it.
    pub fn ended(&self) -> BoxFuture<'_, ()> {
        Box::pin(self.ended.cancelled())
    }

    /// Unmounts, but never something else that was mounted at the directory meanwhile. Waits a
    /// bounded time for users of the mount and for requests in flight.
    ///
    /// # Errors
    /// [`UnmountError::Denied`] and [`UnmountError::Failed`]; the mount then still exists.
    #[compiled_once]
    pub async fn unmount(mut self) -> Result<Unmounted, UnmountError> {
        // Both come before the mount is detached. A program that is killed now must have its
        // files kept, not uploaded, and an open pipe would keep the file system alive.
        self.mount.tasks.ending().cancel();
        self.mount.control.close_pipes();
        let how = self.detach().await?;
        self.own = None;
        let drain = if how == Unmounted::Lazy {
            LAZY_END_TIMEOUT
        } else {
            END_TIMEOUT
        };
        let ended = tokio::time::timeout(drain, self.ended()).await.is_ok();
        self.mount.tasks.finish(LAZY_END_TIMEOUT).await;
        if let Some(cluster) = self.mount.lock_policy.scope().cluster() {
            // If the store is too slow for this, the locks end only with the client.
            let release = async {
                adapter::send_all_locked_appends(&self.mount).await;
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
        self.mount.control.close_pipes();
        if let Some(own) = &self.own
            && let Err(error) = own.detach()
        {
            tracing::warn!(%error, "cannot unmount: remove the mount with `umount --lazy`");
        }
    }
}

/// The thread that runs a FUSE session.
#[derive(Debug)]
struct SessionThread {
    thread: JoinHandle<()>,
    /// Cancelled when the session has ended.
    ended: CancellationToken,
}

impl SessionThread {
    /// Runs `session`.
    fn spawn(session: Session<Adapter>) -> io::Result<Self> {
        let ended = CancellationToken::new();
        let ending = ended.clone().drop_guard();
        let thread = std::thread::Builder::new()
            .name("fuse-session".to_owned())
            .spawn(move || {
                if let Err(error) = session.run() {
                    tracing::warn!(%error, "the FUSE session ended with an error");
                }
                drop(ending);
            })?;
        Ok(Self { thread, ended })
    }
}

/// Every [`SWEEP_INTERVAL`], drops client handles that nobody reads and cached listings that
/// expire.
async fn sweep_periodically(mount: Arc<MountState>) {
    loop {
        tokio::time::sleep(SWEEP_INTERVAL).await;
        mount.handle_cache.remove_unused();
        mount.kernel.drop_expiring_listings();
    }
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
