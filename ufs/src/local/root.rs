//! The root directory of a mount, below which everything is opened.

use std::collections::{HashSet, VecDeque};
use std::os::fd::OwnedFd;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use millpond_proto::{ErrorKind, FileVersion};
use parking_lot::Mutex;
use rustix::fs::{Mode, OFlags, ResolveFlags, SeekFrom, Stat, StatVfsMountFlags};
use rustix::io::Errno;

use crate::error::{UfsError, UfsOp};
use crate::held::HeldVersions;
use crate::local::failure::failure;
use crate::local::followed_dir::{FollowedDir, OpenDir};
use crate::local::fsync::{Journals, SharedFlushes};
use crate::local::join;
use crate::local::leftovers::SweepSchedule;
use crate::local::{blocking, inode};
use crate::metadata::Metadata;
use crate::write::Space;

/// The settings that decide how changes are made.
#[derive(Debug, Default)]
pub(super) struct Role {
    pub(super) serves_objects: Arc<AtomicBool>,
    pub(super) serves_clients: bool,
    /// The option `gateway_sync`.
    pub(super) syncs: bool,
}

/// The open root directory. Its functions block.
#[derive(Debug)]
pub(super) struct Root {
    uri: String,
    dir: FollowedDir,
    /// Directories with a warning about hidden names; bounded.
    warned: Mutex<HashSet<String>>,
    /// Versions that this process created last, which can be trusted at once; bounded.
    trusted: Mutex<VecDeque<FileVersion>>,
    pub(super) role: Role,
    pub(super) sweeps: SweepSchedule,
    pub(super) flushes: SharedFlushes,
    pub(super) journals: Journals,
    /// The files of held versions, each with the number of names that it had.
    pub(super) held: HeldVersions<FileVersion, (OwnedFd, Option<u32>)>,
}

impl Root {
    /// Opens the directory at `path`.
    pub(super) fn open(uri: String, path: &str, role: Role) -> Result<Self, UfsError> {
        let dir = FollowedDir::open(path).map_err(|errno| {
            let error = failure(errno, UfsOp::Open, uri.clone());
            match errno {
                Errno::NOENT => error.with_hint("create the directory, or check the path"),
                _ => error,
            }
        })?;
        Ok(Self {
            uri,
            dir,
            warned: Mutex::default(),
            trusted: Mutex::default(),
            role,
            sweeps: SweepSchedule::default(),
            flushes: SharedFlushes::default(),
            journals: Journals::default(),
            held: HeldVersions::default(),
        })
    }

    /// Reports whether this process is a gateway.
    pub(super) fn serves_objects(&self) -> bool {
        self.role.serves_objects.load(Ordering::Relaxed)
    }

    /// Reports whether this process is a gateway, or may make changes for one.
    pub(super) fn is_server(&self) -> bool {
        self.role.serves_clients || self.serves_objects()
    }

    /// Reports whether each change has to survive a power failure.
    pub(super) fn is_durable(&self) -> bool {
        self.role.syncs && self.is_server()
    }

    pub(super) fn uri(&self) -> &str {
        &self.uri
    }

    /// Returns the URI of `path`.
    pub(super) fn uri_of(&self, path: &str) -> String {
        join(&self.uri, path)
    }

    /// Runs `work` on `path` on a thread that may block.
    pub(super) async fn run<T: Send + 'static>(
        self: &Arc<Self>,
        op: UfsOp,
        path: &str,
        work: impl FnOnce(&Self, &str) -> Result<T, UfsError> + Send + 'static,
    ) -> Result<T, UfsError> {
        let (root, at) = (Arc::clone(self), path.to_owned());
        blocking(op, &self.uri_of(path), move || work(&root, &at)).await
    }

    /// Returns the root directory, for the call `op` on `path`.
    fn current(&self, op: UfsOp, path: &str) -> Result<Arc<OpenDir>, UfsError> {
        self.dir.current().ok_or_else(|| {
            // With `Unavailable`, each call would be repeated until its deadline.
            let cause = "the file system of the store's directory was unmounted";
            UfsError::new(ErrorKind::Internal, op, self.uri_of(path), cause)
                .with_hint("mount it again")
        })
    }

    /// Opens `path`, and nothing outside of the root.
    pub(super) fn open_below(
        &self,
        op: UfsOp,
        path: &str,
        flags: OFlags,
    ) -> Result<OwnedFd, UfsError> {
        let at = if path.is_empty() { "." } else { path };
        let (root, mut tries) = (self.current(op, path)?, 0);
        loop {
            let flags = flags | OFlags::CLOEXEC;
            match rustix::fs::openat2(&root.fd, at, flags, Mode::empty(), BELOW_ROOT) {
                Ok(fd) => return Ok(fd),
                // A rename raced with the resolution of a `..`, and the kernel could not tell
                // whether the path stays below the root.
                Err(Errno::AGAIN | Errno::INTR) if tries < MAX_RACES => tries += 1,
                Err(errno) => return Err(failure(errno, op, self.uri_of(path))),
            }
        }
    }

    /// Returns the inode data of `path` if the kernel has them in memory. Never blocks.
    // A thread that may block costs several times as much as the call.
    pub(super) fn stat_cached(&self, path: &str) -> Option<Stat> {
        let root = self.dir.current_now().filter(|root| root.is_on_this_host)?;
        let flags = OFlags::PATH | OFlags::NOFOLLOW | OFlags::CLOEXEC;
        // Another file system below the root may have to ask a server.
        let resolve = BELOW_ROOT | ResolveFlags::NO_XDEV | ResolveFlags::CACHED;
        let fd = rustix::fs::openat2(&root.fd, path, flags, Mode::empty(), resolve).ok()?;
        rustix::fs::fstat(&fd).ok()
    }

    /// Returns the target of the link at `path`, which may be outside of the root.
    // Whoever gets the target follows it in a namespace of their own, as with any network file
    // system.
    pub(super) fn read_link(&self, path: &str) -> Result<String, UfsError> {
        let error = |kind, cause: &str| {
            Err(UfsError::new(
                kind,
                UfsOp::ReadLink,
                self.uri_of(path),
                cause,
            ))
        };
        let fd = self.open_below(UfsOp::ReadLink, path, OFlags::PATH | OFlags::NOFOLLOW)?;
        match rustix::fs::readlinkat(&fd, "", Vec::new()) {
            Ok(target) => match target.into_string() {
                Ok(target) => Ok(target),
                Err(_) => error(ErrorKind::Unsupported, "the target is not UTF-8"),
            },
            // These are the errors for a descriptor of something that is not a link.
            Err(Errno::NOENT | Errno::INVAL) => {
                error(ErrorKind::Invalid, "it is not a symbolic link")
            }
            Err(errno) => Err(failure(errno, UfsOp::ReadLink, self.uri_of(path))),
        }
    }

    /// Returns the size and free space of the file system with the root.
    pub(super) fn space(&self) -> Result<Space, UfsError> {
        let stat = rustix::fs::fstatvfs(&self.current(UfsOp::Stat, "")?.fd)
            .map_err(|errno| failure(errno, UfsOp::Stat, self.uri.clone()))?;
        Ok(Space {
            bytes: stat.f_blocks.saturating_mul(stat.f_frsize),
            // `f_bfree` would include the blocks that only root may use.
            free: stat.f_bavail.saturating_mul(stat.f_frsize),
            files: stat.f_files,
            files_free: stat.f_favail,
        })
    }

    /// Returns the most bytes that a file can have in this file system.
    pub(super) fn max_file_size(&self) -> u64 {
        let root = self.dir.last();
        *root.longest_file.get_or_init(|| {
            let flags = OFlags::TMPFILE | OFlags::RDWR | OFlags::CLOEXEC;
            match rustix::fs::openat(&root.fd, ".", flags, Mode::RUSR) {
                Ok(file) => max_offset(&file),
                // The file system has no files without names, or this process may not write here.
                Err(_) => MAX_FILE_SIZE,
            }
        })
    }

    /// Reports whether the file system is mounted read-write.
    pub(super) fn is_writable(&self) -> bool {
        let flags = rustix::fs::fstatvfs(&self.dir.last().fd).map(|stat| stat.f_flag);
        !flags.is_ok_and(|flags| flags.contains(StatVfsMountFlags::RDONLY))
    }

    /// Trusts the version of a file that this process has just written or changed, and returns the
    /// file's metadata. `mtime` is the modification time that was set. Returns `None` if the file
    /// has another one, or one that the kernel could also give to a later change.
    pub(super) fn trust_version(&self, stat: &Stat, mtime: i64) -> Option<Metadata> {
        // Some file systems store times with a lower resolution than the one that was set.
        if inode::mtime(stat) != mtime || !inode::has_explicit_mtime(stat) {
            return None;
        }
        let mut trusted = self.trusted.lock();
        if trusted.len() == MAX_TRUSTED {
            trusted.pop_front();
        }
        trusted.push_back(inode::version(stat));
        inode::metadata(stat)
    }

    /// Reports whether [`trust_version`](Self::trust_version) accepted `version` recently.
    pub(super) fn is_trusted(&self, version: &FileVersion) -> bool {
        self.trusted.lock().contains(version)
    }

    /// Warns about names in `dir` that are not UTF-8, once for each directory.
    pub(super) fn warn_hidden_names(&self, dir: &str, hidden: usize) {
        let mut warned = self.warned.lock();
        if warned.len() < MAX_WARNINGS && warned.insert(dir.to_owned()) {
            tracing::warn!(
                ufs = self.uri,
                dir,
                hidden,
                "names that are not UTF-8 are hidden"
            );
        }
    }
}

/// Returns the largest offset to which `file` can be sought, which is the limit of the file system.
fn max_offset(file: &OwnedFd) -> u64 {
    // No system call returns this limit exactly, but lseek(2) refuses offsets beyond it.
    let (mut possible, mut beyond) = (0, MAX_FILE_SIZE + 1);
    while possible + 1 < beyond {
        let middle = possible + (beyond - possible) / 2;
        match rustix::fs::seek(file, SeekFrom::Start(middle)) {
            Ok(_) => possible = middle,
            Err(_) => beyond = middle,
        }
    }
    possible
}

/// Longest file that is allowed in any local directory, 1 EiB.
// Some file systems take more, but no disk holds it: such a size is a mistake.
const MAX_FILE_SIZE: u64 = 1 << 60;

/// Has the kernel check every step of a path, so that no change of the tree can lead out of the root.
// BENEATH excludes magic links only at present, so openat2(2) advises to exclude them explicitly.
const BELOW_ROOT: ResolveFlags = ResolveFlags::BENEATH.union(ResolveFlags::NO_MAGICLINKS);

/// Repetitions of a path resolution that raced with a rename.
const MAX_RACES: usize = 16;
/// Most directories that are remembered for their warnings.
const MAX_WARNINGS: usize = 1024;

/// Most versions that are trusted at a time.
// A process cannot write more files within the time in which their versions are fresh.
const MAX_TRUSTED: usize = 256;
