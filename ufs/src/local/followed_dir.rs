//! The directory that a path names now, also if another one is mounted there or takes its name.
//!
//! Links in the path are resolved once, at the start. Whoever may write beside the directory could
//! otherwise make any directory of the host the store.

use std::fs::File;
use std::io::{Read as _, Seek as _};
use std::os::fd::{AsRawFd as _, OwnedFd};
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use millpond_proto::mountinfo::{self, MountLine};
use parking_lot::{Mutex, RwLock};
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::fs::{CWD, Mode, OFlags, ResolveFlags};
use rustix::io::Errno;

/// Time after which the path is opened again.
const CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// The numbers by which statfs(2) names ext4, XFS, Btrfs and tmpfs.
const HOST_FILE_SYSTEMS: [u32; 4] = [0xEF53, 0x5846_5342, 0x9123_683E, 0x0102_1994];

/// A path, and the directory that it has named last.
#[derive(Debug)]
pub(super) struct FollowedDir {
    /// The path without links.
    path: PathBuf,
    present: RwLock<Arc<OpenDir>>,
    /// Locked by the thread that opens the path again.
    check: Mutex<Check>,
}

/// An open directory.
#[derive(Debug)]
pub(super) struct OpenDir {
    pub(super) fd: OwnedFd,
    /// The most bytes that a file can have in its file system, once that is known.
    pub(super) longest_file: OnceLock<u64>,
    /// True if its file system answers `stat` of a cached inode from memory.
    pub(super) is_on_this_host: bool,
    /// The numbers of its mount, device and inode.
    id: (Option<u64>, u64, u64),
}

#[derive(Debug)]
struct Check {
    next: Instant,
    /// `None` without `/proc`. The first directory then stays.
    mounts: Option<MountList>,
    /// The mount of the present directory, followed by those that it is mounted on. Empty if the
    /// kernel does not list it, as in a chroot.
    stack: Vec<MountLine>,
    is_unmounted: bool,
}

/// The kernel's list of mounts.
#[derive(Debug)]
struct MountList {
    file: File,
    mounts: Vec<MountLine>,
}

impl FollowedDir {
    /// Opens the directory at `path`. Blocks the thread.
    pub(super) fn open(path: &str) -> rustix::io::Result<Self> {
        let path = std::fs::canonicalize(path);
        let path = path.map_err(|error| Errno::from_io_error(&error).unwrap_or(Errno::INVAL))?;
        let (dir, mounts) = (OpenDir::open(&path)?, MountList::open());
        let stack = mounts.as_ref().map(|mounts| mounts.stack_of(&dir));
        Ok(Self {
            path,
            present: RwLock::new(Arc::new(dir)),
            check: Mutex::new(Check {
                next: Instant::now() + CHECK_INTERVAL,
                mounts,
                stack: stack.unwrap_or_default(),
                is_unmounted: false,
            }),
        })
    }

    /// Returns the directory that the path has named last. Never waits.
    pub(super) fn last(&self) -> Arc<OpenDir> {
        Arc::clone(&self.present.read())
    }

    /// Does the same as [`current`](Self::current) without waiting. Returns `None` if a check is due.
    pub(super) fn current_now(&self) -> Option<Arc<OpenDir>> {
        let check = self.check.try_lock()?;
        (Instant::now() < check.next && !check.is_unmounted).then(|| self.last())
    }

    /// Returns the directory that the path names, or the last one while it names none. Returns
    /// `None` while the file system of that is unmounted. Blocks the thread.
    pub(super) fn current(&self) -> Option<Arc<OpenDir>> {
        // Callers wait for a check in progress, or they would write into the old directory meanwhile.
        let mut check = self.check.lock();
        if Instant::now() >= check.next {
            if let Some(dir) = check.successor(&self.path, &self.last()) {
                tracing::info!(path = %self.path.display(), "the path of a store names another directory, which is used from now on");
                *self.present.write() = Arc::new(dir);
            }
            check.next = Instant::now() + CHECK_INTERVAL;
        }
        (!check.is_unmounted).then(|| self.last())
    }
}

impl OpenDir {
    /// Opens `path`, unless any of its components is a link.
    fn open(path: &Path) -> rustix::io::Result<Self> {
        let flags = OFlags::PATH | OFlags::DIRECTORY | OFlags::CLOEXEC;
        let fd = rustix::fs::openat2(CWD, path, flags, Mode::empty(), ResolveFlags::NO_SYMLINKS)?;
        let stat = rustix::fs::fstat(&fd)?;
        // `statx` tells the mount only since Linux 5.8.
        let info = std::fs::read_to_string(format!("/proc/self/fdinfo/{}", fd.as_raw_fd()));
        let mount = info.ok().and_then(|info| {
            let number = info.lines().find_map(|line| line.strip_prefix("mnt_id:"));
            number?.trim().parse().ok()
        });
        let kind = rustix::fs::fstatfs(&fd).map(|stat| stat.f_type as u32);
        Ok(Self {
            is_on_this_host: kind.is_ok_and(|kind| HOST_FILE_SYSTEMS.contains(&kind)),
            fd,
            longest_file: OnceLock::new(),
            id: (mount, stat.st_dev, stat.st_ino),
        })
    }
}

impl Check {
    /// Returns the directory that takes the place of `last` at `path`, if there is one.
    fn successor(&mut self, path: &Path, last: &OpenDir) -> Option<OpenDir> {
        let list = self.mounts.as_mut()?;
        list.refresh()?;
        // The open directory keeps the kernel from giving the number of its mount to another.
        let gone = (self.stack.first()).filter(|own| list.get(own.id).is_none());
        self.is_unmounted = gone.is_some();
        // A store may be mounted over its own directory, which must not become its source.
        if list.is_in_millpond(path) {
            return None;
        }
        let dir = OpenDir::open(path).ok().filter(|dir| dir.id != last.id)?;
        let stack = list.stack_of(&dir);
        // An unmount reveals the directory below the share. Files there would be hidden later.
        let replaces = |gone: &MountLine| {
            let is_back = |new: &MountLine| {
                new.mount_point.starts_with(&gone.mount_point)
                    && !self.stack.iter().any(|old| is_same_mount(old, new))
            };
            stack.first().is_some_and(is_back)
        };
        // A mount that is newer than the list is left to the next check.
        let is_listed = !stack.is_empty() || self.stack.is_empty();
        if !is_listed || !gone.is_none_or(replaces) {
            return None;
        }
        (self.stack, self.is_unmounted) = (stack, false);
        Some(dir)
    }
}

impl MountList {
    fn open() -> Option<Self> {
        let (file, mounts) = (File::open("/proc/self/mountinfo").ok()?, Vec::new());
        let mut list = Self { file, mounts };
        list.refresh().map(|()| list)
    }

    /// Reads the list again if it has changed. `None` if that fails.
    fn refresh(&mut self) -> Option<()> {
        let mut change = [PollFd::new(&self.file, PollFlags::PRI)];
        if poll(&mut change, Some(&Timespec::default())) != Ok(0) || self.mounts.is_empty() {
            let mut text = Vec::new();
            self.mounts.clear();
            self.file.rewind().ok()?;
            self.file.read_to_end(&mut text).ok()?;
            self.mounts.extend(mountinfo::parse(&text));
        }
        Some(())
    }

    fn get(&self, id: u64) -> Option<&MountLine> {
        self.mounts.iter().find(|mount| mount.id == id)
    }

    /// Returns the mount of `dir`, followed by those that it is mounted on.
    fn stack_of(&self, dir: &OpenDir) -> Vec<MountLine> {
        let own = dir.id.0.and_then(|id| self.get(id));
        let below = |mount: &&MountLine| self.get(mount.parent).filter(|it| it.id != mount.id);
        let stack = std::iter::successors(own, below).take(self.mounts.len());
        stack.cloned().collect()
    }

    /// Reports whether `path` lies in a mount of Millpond. Asks no file system.
    fn is_in_millpond(&self, path: &Path) -> bool {
        let mut above = self
            .mounts
            .iter()
            .filter(|it| path.starts_with(&it.mount_point));
        above.any(|mount| mount.fs_type.starts_with("fuse") && mount.source.starts_with("millpond"))
    }
}

/// Reports whether two lines show one mount, whose options may have changed between them.
fn is_same_mount(a: &MountLine, b: &MountLine) -> bool {
    (a.id, a.parent, a.device, &a.mount_point) == (b.id, b.parent, b.device, &b.mount_point)
}
