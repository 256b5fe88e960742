//! The parts of one mount, and the few steps that need several of them in many handlers.

use std::path::Path;
use std::sync::Arc;
use std::time::{Instant, SystemTime};

use fuser::{Errno, INodeNo};
use millpond_client::{ClientError, FileHandle, FileSystem};
use millpond_proto::ErrorKind;
use parking_lot::Mutex;
use tokio::runtime::Handle;

use crate::attr::AttrDefaults;
use crate::callers::writer_processes::{KilledWriters, ProcessIds};
use crate::control::{Control, MountStats};
use crate::errno::log_failure;
use crate::inode::{Event, InodeBinding, InodeTable, SharedInodes, VersionEnd};
use crate::kernel_cache::KernelCache;
use crate::kernel_cache::failed_lookups::FailedLookups;
use crate::kernel_cache::failed_reads::FailedReads;
use crate::kernel_cache::link_targets::LinkTargets;
use crate::kernel_cache::model_pages::{ModelPages, OwnFile};
use crate::kernel_cache::page_cache::{PageCache, ReadKind};
use crate::kernel_cache::passthrough::PassthroughFiles;
use crate::locks::locked_appends::LockedAppends;
use crate::locks::{LockPolicy, LockTable};
use crate::metrics::{FuseMetrics, FuseOp};
use crate::open_dirs::OpenDirs;
use crate::open_files::OpenFiles;
use crate::open_files::handle_cache::HandleCache;
use crate::options::MountOptions;
use crate::options::log_names::LogNames;
use crate::options::page_cache_mode::PageCacheMode;
use crate::quota::Quota;
use crate::takeover::{SavedState, SessionGate};
use crate::tasks::Tasks;
use crate::volumes::Volumes;

/// All parts of one mount. Each keeps its own state, and knows only parts below it.
#[derive(Debug)]
pub(crate) struct MountState {
    pub(crate) fs: FileSystem,
    pub(crate) tasks: Tasks,
    pub(crate) metrics: Arc<FuseMetrics>,
    pub(crate) attr_defaults: AttrDefaults,
    /// True if the kernel may open files without a request. They have no handles then.
    pub(crate) kernel_opens: bool,
    /// True if every change is refused with EROFS.
    pub(super) read_only: bool,
    /// False if calls for extended attributes are answered with ENOSYS, after which the kernel
    /// refuses them itself.
    pub(super) has_xattr: bool,
    pub(super) log_names: LogNames,

    pub(super) process_ids: ProcessIds,
    pub(super) killed_writers: KilledWriters,

    pub(crate) inodes: Arc<SharedInodes>,
    pub(super) volumes: Volumes,
    /// Shared by the calls that change names of hard-linked files, until the inode table has
    /// followed. Held alone while such names are compared or linked again.
    pub(super) names_turn: tokio::sync::RwLock<()>,

    pub(crate) files: OpenFiles,
    pub(crate) dirs: OpenDirs,
    pub(crate) handle_cache: HandleCache,
    pub(super) quota: Arc<Quota>,
    /// Held by the thread of the session that writes to the staging directory. `None` if the
    /// session has only one thread, which must not wait for a disk.
    pub(super) disk_turn: Option<Mutex<()>>,

    pub(crate) lock_policy: LockPolicy,
    pub(crate) locks: LockTable,
    pub(super) locked_appends: LockedAppends,

    pub(crate) kernel: Arc<KernelCache>,
    pub(crate) page_cache: PageCache,
    pub(super) model_pages: Arc<ModelPages>,
    pub(crate) passthrough: PassthroughFiles,
    pub(super) link_targets: LinkTargets,
    pub(super) failed_lookups: FailedLookups,
    pub(super) failed_reads: FailedReads,

    pub(crate) control: Arc<Control>,
    /// `None` if the mount ends with this process.
    pub(crate) saved: Option<SavedState>,
    pub(crate) gate: SessionGate,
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
        let records = saved.as_ref().map(SavedState::records);
        if let Some(records) = records {
            fs.save_drafts_in(records);
        }
        let started = saved
            .as_ref()
            .map_or_else(SystemTime::now, SavedState::started);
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
        let gauges = &metrics.exported;
        let inodes = Arc::new(SharedInodes::new(
            inodes,
            records.cloned(),
            gauges.inodes.clone(),
        ));
        let tasks = Tasks::new(runtime);
        let attr_defaults = AttrDefaults::new(options, started);
        let kernel = KernelCache::new(
            &fs,
            &inodes,
            &tasks,
            &attr_defaults.directory_times,
            options,
        );
        let control = Control::new(&fs, &attr_defaults, &metrics, options, dir, used_numbers);
        Self {
            kernel_opens: options.kernel_opens,
            read_only: options.read_only,
            has_xattr: options.xattr,
            log_names: options.log_names.clone(),
            process_ids: ProcessIds::default(),
            killed_writers: KilledWriters::new(options.send_killed),
            inodes,
            volumes: Volumes::new(&fs, root, is_resumed),
            names_turn: tokio::sync::RwLock::default(),
            files: OpenFiles::new(records.cloned(), used_numbers, gauges.open_files.clone()),
            dirs: OpenDirs::new(&fs, &attr_defaults, records.cloned(), used_numbers),
            handle_cache: HandleCache::new(),
            quota: Arc::new(Quota::new(&fs, &tasks, root)),
            disk_turn: (options.threads > 1).then(Mutex::default),
            lock_policy: LockPolicy::new(&fs, options),
            locks: LockTable::new(records.cloned()),
            locked_appends: LockedAppends::default(),
            kernel: Arc::new(kernel),
            page_cache: PageCache::new(options.page_cache),
            model_pages: Arc::default(),
            passthrough: PassthroughFiles::new(wants_passthrough),
            link_targets: LinkTargets::default(),
            failed_lookups: FailedLookups::default(),
            failed_reads: FailedReads::new(fs.config().deadline),
            control: Arc::new(control),
            gate: SessionGate::new(options.threads),
            saved,
            attr_defaults,
            metrics,
            tasks,
            fs,
        }
    }

    /// Returns what the control files show of the other parts.
    pub(crate) fn stats(&self) -> MountStats {
        let inodes = self.inodes.lock().len();
        MountStats {
            read_bytes: self.metrics.exported.read_bytes.get(),
            reads: self.metrics.requests_of(FuseOp::Read),
            requests: self.metrics.requests(),
            passthrough_opens: self.metrics.exported.passthrough_opens.get(),
            inodes,
            open_files: self.files.len() + self.handle_cache.len(),
            open_dirs: self.dirs.len(),
            passthrough_off_because: self.passthrough.reason_off(self.fs.config().disk.is_some()),
            page_cache: self.page_cache.mode(),
            page_cache_because: self.page_cache.reason(),
            takeovers: self.saved.as_ref().map(SavedState::takeovers),
        }
    }

    /// Records that an entry has come or gone in the directory `ino`.
    pub(super) fn note_entry_change(&self, ino: u64) {
        self.attr_defaults.directory_times.note_entry_change(ino);
    }

    /// Fills the pages behind a read that has just arrived, if that is part of a model's load.
    pub(super) fn fill_ahead(&self, ino: u64, file: &Arc<FileHandle>, offset: u64, kind: ReadKind) {
        if kind != ReadKind::Pages || self.page_cache.mode() == PageCacheMode::Never {
            return;
        }
        self.model_pages.note_read(ino, file, offset, || {
            let mount = self.control.private_copy()?;
            let path = self.inodes.lock().current_path(ino)?;
            let path = path.strip_prefix(self.control.root())?.strip_prefix('/')?;
            let path = path.to_owned();
            Some(OwnFile { mount, path })
        });
    }

    /// [Sums](SharedInodes::sum_read) the `data` of a read, and remembers the end of `file` if
    /// `data` reaches it. Lets the client drop its own copy if nobody is likely to need that.
    pub(super) fn note_read(
        &self,
        ino: u64,
        file: &FileHandle,
        offset: u64,
        data: &[u8],
        kind: ReadKind,
    ) {
        self.inodes.sum_read(ino, offset, data);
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
        match kind {
            ReadKind::Pages => file.note_kept(offset, data.len() as u32),
            ReadKind::DirectOnRequest => file.note_read_uncached(offset, data.len() as u32),
            ReadKind::Direct => {}
        }
    }

    /// Logs a failed read and returns its errno. Remembers the failure, so that the kernel's second
    /// request for the same page is answered at once.
    pub(super) fn log_read_failure(
        &self,
        ino: u64,
        offset: u64,
        size: u32,
        tid: u32,
        error: &ClientError,
    ) -> Errno {
        let errno = log_failure("read", error);
        if matches!(error, ClientError::WrongHash { .. }) {
            self.inodes.lock().condemn(ino);
            self.kernel.report(ino, Event::NameLost);
        }
        // Not after a replacement: the next attempt may find the file in another version.
        if error.kind() == ErrorKind::Stale {
            self.count_stale_read(ino);
        } else {
            let range = offset..offset + u64::from(size);
            let now = Instant::now();
            self.failed_reads.note(ino, range, errno, tid, now);
        }
        errno
    }

    /// Counts a read of `ino` that gets ESTALE, but not the kernel's repetitions of it.
    pub(super) fn count_stale_read(&self, ino: u64) {
        if self.failed_reads.note_stale(ino, Instant::now()) {
            self.fs.count_stale_read();
        }
    }

    /// Returns the path of `ino` in the namespace, or ESTALE if the inode is unknown.
    pub(super) fn path(&self, ino: INodeNo) -> Result<String, Errno> {
        self.inodes.lock().path(ino.0).ok_or(Errno::ESTALE)
    }
}

impl Drop for MountState {
    /// Marks files that are still open as not closed by their programs, so that the client keeps
    /// their drafts and does not upload them.
    fn drop(&mut self) {
        for open in self.files.all() {
            if let Some(writer) = &open.writer {
                writer.leave_open();
            }
        }
    }
}
