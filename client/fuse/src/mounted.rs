//! One live mount.

use std::io;
use std::os::fd::AsFd;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::thread::JoinHandle;
use std::time::Duration;

use fuser::Session;
use futures::future::BoxFuture;
use millpond_client::FileSystem;
use millpond_proto::ErrorKind;
use tokio::runtime::Handle;
use tokio::sync::watch;

use crate::adapter::Adapter;
use crate::device_requests::DeviceRequests;
use crate::in_memory_dir::EXPIRY_MARGIN;
use crate::metrics::FuseOp;
use crate::mount_state::MountState;
use crate::options::MountOptions;
use crate::own_mount::OwnMount;
use crate::passthrough::Passthrough;
use crate::queues::{self, Queues};
use crate::unmount::UnmountError;
use crate::{control, invalidation, mount_flags, preflight, session};

/// A [`FileSystem`] mounted at a directory. Dropping it unmounts lazily, without waiting;
/// [`MountedFs::unmount`] does so in order.
#[derive(Debug)]
pub struct MountedFs {
    dir: PathBuf,
    mount: Arc<MountState>,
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
    /// True if the kernel passes requests through io_uring.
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

/// A mount that failed. The message says what to do.
#[derive(Debug, thiserror::Error)]
pub enum MountError {
    /// This kernel or container has no FUSE.
    #[error(
        "cannot open /dev/fuse, so nothing can be mounted: load the module (`modprobe fuse`), or \
         start the container with `--device /dev/fuse --cap-add SYS_ADMIN`"
    )]
    NoDevice {
        /// The kernel's answer.
        source: io::Error,
    },
    /// This user may not use FUSE.
    #[error(
        "no right to open /dev/fuse: run as root, or let the user read and write it (mode 0666 is \
         usual); in a container add `--device /dev/fuse --cap-add SYS_ADMIN`"
    )]
    DeviceDenied {
        /// The kernel's answer.
        source: io::Error,
    },
    /// This process may not mount anywhere.
    #[error(
        "no right to mount: this process has neither CAP_SYS_ADMIN (run as root; in a container \
         with `--cap-add SYS_ADMIN`) nor fusermount3 (package fuse3) to do it"
    )]
    NoRight,
    /// This user may not mount at this directory.
    #[error(
        "no right to mount at {}: run as root (in a container with `--cap-add SYS_ADMIN`), or \
         install fusermount3 (package fuse3)",
        dir.display()
    )]
    MountDenied {
        /// The mount point.
        dir: PathBuf,
        /// The answer of the kernel or of `fusermount3`.
        source: io::Error,
    },
    /// The mount point does not exist.
    #[error(
        "mount point {} does not exist; create it with `mkdir -p {}`",
        dir.display(),
        dir.display()
    )]
    Missing {
        /// The mount point.
        dir: PathBuf,
    },
    /// The mount point is a file.
    #[error("mount point {} is not a directory; use an empty directory", dir.display())]
    NotADirectory {
        /// The mount point.
        dir: PathBuf,
    },
    /// The mount would hide files.
    #[error("mount point {} is not empty; use an empty directory", dir.display())]
    NotEmpty {
        /// The mount point.
        dir: PathBuf,
    },
    /// Something is mounted there.
    #[error(
        "{} is a mount point already: {source_name} (type {fs_type}) is mounted there; use another \
         directory, or unmount it first (`millpond umount {}` if it is one of ours)",
        dir.display(),
        dir.display()
    )]
    AlreadyMounted {
        /// The mount point.
        dir: PathBuf,
        /// Source of the existing mount.
        source_name: String,
        /// Its file system type.
        fs_type: String,
    },
    /// A mount is there whose process has ended.
    #[error(
        "{} holds a mount whose process has ended (\"transport endpoint is not connected\"); remove \
         it with `umount --lazy {}`",
        dir.display(),
        dir.display()
    )]
    Dead {
        /// The mount point.
        dir: PathBuf,
    },
    /// The mount point cannot be examined.
    #[error("cannot examine mount point {}", dir.display())]
    Unreadable {
        /// The mount point.
        dir: PathBuf,
        /// The kernel's answer.
        source: io::Error,
    },
    /// The kernel or `fusermount3` refused for another reason.
    #[error("cannot mount at {}", dir.display())]
    Failed {
        /// The mount point.
        dir: PathBuf,
        /// The answer of the kernel or of `fusermount3`.
        source: io::Error,
    },
    /// An option has an invalid value.
    #[error("invalid {setting}: {why}")]
    Setting {
        /// The option.
        setting: &'static str,
        /// The reason.
        why: &'static str,
    },
}

impl MountError {
    /// Returns the kind of the error, which tells the caller what to do.
    pub const fn kind(&self) -> ErrorKind {
        match self {
            Self::NoDevice { .. } => ErrorKind::Unsupported,
            Self::DeviceDenied { .. } | Self::NoRight | Self::MountDenied { .. } => {
                ErrorKind::Denied
            }
            Self::Missing { .. } => ErrorKind::NotFound,
            Self::NotADirectory { .. } | Self::NotEmpty { .. } | Self::Setting { .. } => {
                ErrorKind::Invalid
            }
            Self::AlreadyMounted { .. } | Self::Dead { .. } => ErrorKind::Busy,
            Self::Unreadable { .. } | Self::Failed { .. } => ErrorKind::Internal,
        }
    }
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
        let mount = Arc::new(MountState::new(fs, runtime, &dir, options));
        let adapter = Adapter::new(Arc::clone(&mount));
        let with_queues = queues::mount(&adapter, &dir, options);
        let has_queues = with_queues.is_some();
        let session = match with_queues {
            Some(session) => session,
            None => {
                let requests = DeviceRequests(adapter.clone());
                Session::new(requests, &dir, &session::config(options))
                    .map_err(|source| mount_error(&dir, source))?
            }
        };
        // No request arrives before the session runs, so every request finds the notifier.
        let _ = mount.notifier.set(session.notifier());
        let failed = |source| MountError::Failed {
            dir: dir.clone(),
            source,
        };
        let connection = session.as_fd().try_clone_to_owned().map_err(failed)?;
        let connection = Arc::new(connection);
        mount.passthrough.set_connection(&connection);
        let own = OwnMount::new(&dir, &session).map_err(failed)?;
        let queues = match has_queues
            .then(|| Queues::start(&adapter, &connection))
            .transpose()
        {
            Ok(queues) => queues,
            Err(error) => {
                // Closed first, so that nothing waits for an answer.
                drop((session, connection));
                let _ = own.as_ref().map(OwnMount::detach);
                return Err(failed(error));
            }
        };
        let (ending, ended) = watch::channel(false);
        let thread = std::thread::Builder::new()
            .name("fuse-session".to_owned())
            .spawn(move || {
                if let Err(error) = session.run() {
                    tracing::warn!(%error, "the FUSE session ended with an error");
                }
                drop(queues);
                let _ = ending.send(true);
            })
            .map_err(failed)?;
        mount.spawn(sweep_periodically(Arc::clone(&mount), ended.clone()));
        let following = invalidation::follow_changes(Arc::clone(&mount), ended.clone());
        mount.spawn(following);
        if mount.locks.is_some() {
            mount.spawn(watch_lost_locks(Arc::clone(&mount), ended.clone()));
        }
        if let Some(device) = own.as_ref().map(OwnMount::device) {
            mount.spawn(control::serve(Arc::clone(&mount), device));
            session::raise_read_ahead(device, options);
        }
        let mounted = Self {
            dir,
            mount,
            own,
            session: Some(thread),
            ended,
        };
        let dir = mounted.dir();
        mount_flags::set_remaining_flags(dir, options).map_err(|error| MountError::Failed {
            dir: dir.to_owned(),
            source: io::Error::other(error),
        })?;
        tracing::info!(mount = %dir.display(), source = options.source(), "mounted");
        Ok(mounted)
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
            open_files: mount.files.len() + mount.handle_cache.len(),
            open_dirs: mount.dirs.len(),
            passthrough: mount.passthrough.state(),
            passthrough_opens: mount.metrics.passthrough_opens.get(),
            io_uring: mount.has_queues.load(Ordering::Relaxed),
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
            let _ = tokio::time::timeout(LAZY_END_TIMEOUT, self.mount.tasks.wait()).await;
            if let Some(locks) = &self.mount.locks {
                let _ = tokio::time::timeout(END_TIMEOUT, locks.cluster.close()).await;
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

/// Every [`SWEEP_INTERVAL`], drops client handles that nobody reads and cached listings that
/// expire, until the mount has ended.
async fn sweep_periodically(mount: Arc<MountState>, mut ended: watch::Receiver<bool>) {
    loop {
        let gone = ended.wait_for(|ended| *ended);
        match tokio::time::timeout(SWEEP_INTERVAL, gone).await {
            Ok(_) => return,
            Err(_) => {
                mount.handle_cache.remove_unused();
                invalidation::drop_expiring_listings(&mount);
            }
        }
    }
}

/// Logs lost locks until the mount has ended.
async fn watch_lost_locks(mount: Arc<MountState>, mut ended: watch::Receiver<bool>) {
    if let Some(locks) = &mount.locks {
        tokio::select! {
            _ = ended.wait_for(|ended| *ended) => {}
            () = locks.log_lost_locks() => {}
        }
    }
}

/// Rejects options with invalid values, and those that exclude each other.
fn validate(options: &MountOptions) -> Result<(), MountError> {
    if options.locks.is_some() && (options.kernel_opens || options.passthrough) {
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

/// Returns the error for a failed mount.
fn mount_error(dir: &Path, source: io::Error) -> MountError {
    let dir = dir.to_owned();
    // fuser falls back from `mount(2)` to `fusermount3` when the kernel answers EPERM, and fails
    // with `NotFound` if that is not installed.
    match source.kind() {
        io::ErrorKind::NotFound | io::ErrorKind::PermissionDenied => {
            MountError::MountDenied { dir, source }
        }
        _ => MountError::Failed { dir, source },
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
