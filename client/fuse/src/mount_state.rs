//! The state of one mount, and how its requests run.

use std::path::Path;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant, SystemTime};

use fuser::{Errno, FileHandle as KernelHandle, INodeNo};
use millpond_client::{ClientError, FileHandle, FileSystem};
use millpond_proto::error::error_chain;
use millpond_proto::{ErrorKind, Refusal};
use parking_lot::Mutex;
use tokio::runtime::Handle;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use crate::attr::AttrDefaults;
use crate::callers::writer_processes::{KilledWriters, ProcessIds};
use crate::callers::{Callers, caller};
use crate::control::Control;
use crate::errno::{errno_of, errno_of_refusal};
use crate::inode::{Event, InodeBinding, InodeTable, SharedInodes, VersionEnd};
use crate::kernel_cache::KernelCache;
use crate::kernel_cache::page_cache::ReadKind;
use crate::metrics::FuseMetrics;
use crate::mounting::options::MountOptions;
use crate::open_files::{FuseFile, OpenFiles};
use crate::quota::Quota;
use crate::takeover::{KernelOffer, SavedState, SessionGate};
use crate::volumes::Volumes;

/// The state that all requests of one mount share.
#[derive(Debug)]
pub(crate) struct MountState {
    pub(crate) fs: FileSystem,
    /// Attributes for files whose store records none.
    pub(crate) attr_defaults: AttrDefaults,
    /// Time for which the kernel may cache the attributes of a version that is open.
    pub(crate) open_attr_ttl: Duration,
    /// True if the kernel may open files without a request. They have no handles then.
    pub(crate) kernel_opens: bool,
    /// The state of the formatted volumes in the mount.
    pub(crate) volumes: Volumes,
    /// True if every change is refused with EROFS.
    pub(crate) read_only: bool,
    /// False if calls for extended attributes are answered with ENOSYS, after which the kernel
    /// refuses them itself.
    pub(crate) has_xattr: bool,
    /// The inodes that the kernel knows.
    pub(crate) inodes: SharedInodes,
    /// Shared by the calls that change names of hard-linked files, until the inode table has followed.
    /// Held alone while such names are compared or linked again.
    pub(crate) names_turn: tokio::sync::RwLock<()>,
    pub(crate) open: OpenFiles,
    pub(crate) kernel: KernelCache,
    pub(crate) callers: Callers,
    /// The directory `.millpond`.
    pub(crate) control: Control,
    /// The limit on the size of all files; `None` if the mount has none.
    pub(crate) quota: Option<Arc<Quota>>,
    pub(crate) metrics: Arc<FuseMetrics>,
    /// The state for the next process. `None` if the mount ends with this one.
    pub(crate) saved: Option<SavedState>,
    /// The version and the capabilities that the kernel has offered.
    pub(crate) kernel_offer: OnceLock<KernelOffer>,
    /// Stops the threads of the session between two requests.
    pub(crate) gate: SessionGate,
    /// Requests and other work in flight; an unmount waits for them.
    pub(crate) tasks: TaskTracker,
    /// Tasks that belong to no request. A handover does not wait for them.
    pub(crate) services: TaskTracker,
    /// The uploads after which hard links have to be renewed. The mount waits for them without a limit.
    pub(crate) link_renewals: TaskTracker,
    /// Cancelled when this process begins to unmount.
    pub(crate) ending: CancellationToken,
    /// Held by the thread of the session that writes to the staging directory. `None` if the session
    /// has only one thread, which must not wait for a disk.
    pub(crate) disk_turn: Option<Mutex<()>>,
    runtime: Handle,
}

impl MountState {
    /// Makes the state of a mount at `dir`. Requests will run on `runtime`.
    pub(crate) fn new(
        fs: FileSystem,
        runtime: Handle,
        dir: &Path,
        options: &MountOptions,
        saved: Option<SavedState>,
    ) -> Self {
        let used_numbers = saved.as_ref().map_or(0, SavedState::used_numbers);
        let (root, is_resumed) = (&*options.subtree, used_numbers > 0);
        let (is_volume, has_volume) = (fs.is_volume(root), fs.has_volume(root));
        // Both shortcuts tie an inode to one version, and the inodes of a volume change in place.
        // The first one holds for the whole mount, and the kernel relies on it after a takeover.
        let options = &MountOptions {
            kernel_opens: options.kernel_opens && !is_volume && (is_resumed || !has_volume),
            passthrough: options.passthrough && !is_volume,
            ..options.clone()
        };
        let records = saved.as_ref().map(|saved| &saved.records);
        if let Some(records) = records {
            fs.save_drafts_in(records);
        }
        let started = saved
            .as_ref()
            .map_or_else(SystemTime::now, |saved| saved.started);
        let metrics = options.metrics.as_ref().map_or_else(
            || Arc::new(FuseMetrics::new(&mut Default::default())),
            Arc::clone,
        );
        let binding = if options.kernel_opens {
            InodeBinding::Version
        } else if fs.volume_at(root).is_some() {
            InodeBinding::Number
        } else {
            InodeBinding::Name
        };
        // Files of an earlier process may be passed through, also if this one has no cache directory.
        let may_have_files = fs.has_disk() || is_resumed;
        let wants_passthrough = options.passthrough && !options.kernel_opens && may_have_files;
        let inodes = InodeTable::new(binding).with_root(&options.subtree);
        let open_attr_ttl = match options.locks.is_everywhere() {
            true => Duration::ZERO,
            false => fs.metadata_ttl().min(MAX_KERNEL_TTL),
        };
        Self {
            open_attr_ttl,
            names_turn: tokio::sync::RwLock::default(),
            quota: Quota::find(&fs, &options.subtree),
            open: OpenFiles::new(options, saved.as_ref(), has_volume),
            kernel: KernelCache::new(options.page_cache, wants_passthrough, fs.config().deadline),
            callers: Callers {
                process_ids: ProcessIds::default(),
                killed_writers: KilledWriters::new(options.send_killed),
            },
            volumes: Volumes::new(&fs, root, is_resumed),
            fs,
            attr_defaults: AttrDefaults::new(options, started),
            kernel_opens: options.kernel_opens,
            read_only: options.read_only,
            has_xattr: options.xattr,
            inodes: SharedInodes::new(inodes, records.cloned()),
            control: Control::new(dir.to_owned(), options.clone(), used_numbers),
            metrics,
            saved,
            kernel_offer: OnceLock::new(),
            gate: SessionGate::default(),
            tasks: TaskTracker::new(),
            services: TaskTracker::new(),
            link_renewals: TaskTracker::new(),
            ending: CancellationToken::new(),
            disk_turn: (options.threads > 1).then(Mutex::default),
            runtime,
        }
    }

    /// Returns how long the kernel may cache what the client considers valid for `valid`.
    pub(crate) fn kernel_ttl(&self, valid: Duration) -> Duration {
        // With cluster locks the client forgets its metadata whenever it gets a lock that others
        // had. The kernel would not, so it caches nothing.
        match self.open.lock_scope.is_everywhere() {
            true => Duration::ZERO,
            false => valid.min(MAX_KERNEL_TTL),
        }
    }

    /// Reports whether the kernel may cache that a name does not exist. It drops such an entry only
    /// with the lock of the directory, which a call holds while it waits for other hosts. And before
    /// Linux 6.5 it keeps the entry after EEXIST.
    pub(crate) fn kernel_caches_absence(&self) -> bool {
        self.read_only && self.fs.config().coordinators.is_empty()
    }

    /// Records that an entry has come or gone in the directory `ino`.
    pub(crate) fn note_entry_change(&self, ino: u64) {
        self.attr_defaults.directory_times.note_entry_change(ino);
    }

    /// Runs a request that may have to wait. It begins on this thread, so that an answer from memory
    /// or a question to a node needs no other. The request is dropped if its caller is killed.
    pub(crate) fn run(&self, request: impl Future<Output = ()> + Send + 'static) {
        self.run_to_end(caller::until_killed(caller::current(), Box::pin(request)));
    }

    /// Like [`run`](Self::run), for a request that must not stop half way: it continues when its
    /// caller is killed.
    pub(crate) fn run_to_end(&self, request: impl Future<Output = ()> + Send + 'static) {
        millpond_client::start_here(&self.runtime, Box::pin(self.tasks.track_future(request)));
    }

    /// Spawns a request that will have to wait. It is dropped if its caller is killed.
    pub(crate) fn spawn(&self, request: impl Future<Output = ()> + Send + 'static) {
        // The caller is read here, because the task runs on another thread, which has none.
        self.spawn_to_end(caller::until_killed(caller::current(), request));
    }

    /// Spawns `work` as a task that always runs to its end.
    pub(crate) fn spawn_to_end(&self, work: impl Future<Output = ()> + Send + 'static) {
        drop(self.spawn_joinable(work));
    }

    /// Like [`spawn_to_end`](Self::spawn_to_end), and returns the handle to wait for the end.
    pub(crate) fn spawn_joinable(
        &self,
        work: impl Future<Output = ()> + Send + 'static,
    ) -> tokio::task::JoinHandle<()> {
        self.tasks.spawn_on(work, &self.runtime)
    }

    /// Spawns `service`, which belongs to no request and ends with the mount at the latest.
    pub(crate) fn spawn_service(&self, service: impl Future<Output = ()> + Send + 'static) {
        self.services.spawn_on(service, &self.runtime);
    }

    /// Runs `work`, which may block, on a thread for blocking work.
    pub(crate) fn spawn_blocking<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> tokio::task::JoinHandle<T> {
        self.tasks.spawn_blocking_on(work, &self.runtime)
    }

    /// Adds `data`, which was read at `offset` through the inode `ino`, to the bytes that a later
    /// version must have to count as an append.
    pub(crate) fn sum_read(&self, ino: u64, offset: u64, data: &[u8]) {
        let range = offset..offset + data.len() as u64;
        let run = self.inodes.lock().run_for(ino, &range);
        if let Some(mut run) = run {
            run.extend(&data[(run.range.end - offset) as usize..]);
            self.inodes.lock().add_run(ino, run);
        }
    }

    /// Does the same as [`sum_read`](Self::sum_read), and remembers the end of `file` if `data`
    /// reaches it. If the read is for the page cache, lets the client drop its own copy.
    pub(crate) fn note_read(
        &self,
        ino: u64,
        file: &FileHandle,
        offset: u64,
        data: &[u8],
        kind: ReadKind,
    ) {
        self.sum_read(ino, offset, data);
        if !data.is_empty() && offset + data.len() as u64 >= file.attr().size {
            let from = file.attr().size.saturating_sub(VersionEnd::MAX_LEN.into());
            let is_too_short = offset > from && (data.len() as u64) < VersionEnd::MIN_COMPARED;
            let more = is_too_short.then(|| file.try_read(from, VersionEnd::MAX_LEN.into()));
            let end = VersionEnd::new(file.file_id(), more.flatten().as_deref().unwrap_or(data));
            let mut inodes = self.inodes.lock();
            inodes.note_end(ino, end);
            inodes.keep_stored_version(ino, file.attr());
        }
        // Last, because the end is taken from that copy.
        if kind == ReadKind::Pages {
            file.note_kept(offset, data.len() as u32);
        }
    }

    /// Logs a failed read and returns its errno. Remembers the failure, so that the kernel's second
    /// request for the same page is answered at once.
    pub(crate) fn log_read_failure(
        self: &Arc<Self>,
        ino: u64,
        offset: u64,
        size: u32,
        tid: u32,
        error: &ClientError,
    ) -> Errno {
        let errno = log_failure("read", error);
        if matches!(error, ClientError::WrongHash { .. }) {
            self.inodes.lock().condemn(ino);
            crate::kernel_cache::files::report(self, ino, Event::NameLost);
        }
        // Not after a replacement: the next attempt may find the file in another version.
        if error.kind() == ErrorKind::Stale {
            self.count_stale_read(ino);
        } else {
            let range = offset..offset + u64::from(size);
            let now = Instant::now();
            self.kernel.failed_reads.note(ino, range, errno, tid, now);
        }
        errno
    }

    /// Counts a read of `ino` that gets ESTALE, but not the kernel's repetitions of it.
    pub(crate) fn count_stale_read(&self, ino: u64) {
        if self.kernel.failed_reads.note_stale(ino, Instant::now()) {
            self.fs.count_stale_read();
        }
    }

    /// Returns the open file `fh`. Fails with EIO if an earlier process had opened it and this one
    /// could not continue it.
    pub(crate) fn file(&self, fh: KernelHandle) -> Result<Arc<FuseFile>, Errno> {
        self.open
            .files
            .get(fh.0)
            .ok_or_else(|| match self.open.files.is_inherited(fh.0) {
                true => Errno::EIO,
                false => Errno::EBADF,
            })
    }

    /// Reports whether an earlier process had opened the file `fh`, and this one could not continue
    /// it.
    pub(crate) fn is_lost(&self, fh: KernelHandle) -> bool {
        self.open.files.is_inherited(fh.0) && self.open.files.get(fh.0).is_none()
    }

    /// Returns the path of `ino` in the namespace, or ESTALE if the inode is unknown.
    pub(crate) fn path(&self, ino: INodeNo) -> Result<String, Errno> {
        self.inodes.lock().path(ino.0).ok_or(Errno::ESTALE)
    }
}

impl Drop for MountState {
    /// Marks files that are still open as not closed by their programs, so that the client keeps
    /// their drafts and does not upload them.
    fn drop(&mut self) {
        for open in self.open.files.all() {
            if let Some(writer) = &open.writer {
                writer.leave_open();
            }
        }
    }
}

/// The longest time that the kernel may cache names and attributes. A client that still considers
/// them valid answers the next request from memory.
const MAX_KERNEL_TTL: Duration = Duration::from_secs(24 * 3600);

/// Logs the failure of the call `op`, once and at a level that fits its kind. Returns the errno for
/// the application.
pub(crate) fn log_failure(op: &'static str, error: &ClientError) -> Errno {
    if let Some(refusal) = error.refusal() {
        if matches!(refusal, Refusal::NoSpace | Refusal::Quota) {
            tracing::warn!(op, error = %error_chain(error), "request refused");
        } else {
            tracing::debug!(op, %error, "request refused");
        }
        return errno_of_refusal(refusal);
    }
    let kind = error.kind();
    match kind {
        // An application that could open the file cannot tell why reading it fails, so the log
        // must.
        ErrorKind::Denied | ErrorKind::Unsupported if op == "read" => {
            tracing::warn!(op, error = %error_chain(error), "request failed");
        }
        ErrorKind::NotFound | ErrorKind::Invalid | ErrorKind::Denied | ErrorKind::Unsupported => {
            tracing::debug!(op, %error, "request failed");
        }
        ErrorKind::Stale => tracing::info!(op, %error, "file changed while it was open"),
        ErrorKind::Busy
        | ErrorKind::Unavailable
        | ErrorKind::Timeout
        | ErrorKind::Corrupt
        | ErrorKind::Internal => {
            tracing::warn!(op, error = %error_chain(error), "request failed");
        }
    }
    errno_of(kind)
}
