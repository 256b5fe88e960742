//! The directory that a path names now, also if another one is mounted there or takes its name.

use std::fs::File;
use std::io::{Read as _, Seek as _};
use std::os::fd::{AsRawFd as _, OwnedFd};
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use parking_lot::{Mutex, RwLock};
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::fs::{Mode, OFlags};

/// Time after which the path is opened again.
const CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// A path, and the directory that it has named last.
#[derive(Debug)]
pub(super) struct FollowedDir {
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
    /// The numbers of its device and inode.
    id: (u64, u64),
}

#[derive(Debug)]
struct Check {
    next: Instant,
    /// The kernel's list of mounts; `None` without `/proc`.
    mounts: Option<File>,
    /// The mount points of Millpond in that list, as it writes them; `None` before it is read.
    millpond_mounts: Option<Vec<String>>,
}

impl FollowedDir {
    /// Opens the directory at `path`. Blocks the thread.
    pub(super) fn open(path: &str) -> rustix::io::Result<Self> {
        Ok(Self {
            path: path.into(),
            present: RwLock::new(Arc::new(OpenDir::open(Path::new(path))?)),
            check: Mutex::new(Check {
                next: Instant::now() + CHECK_INTERVAL,
                mounts: File::open("/proc/self/mountinfo").ok(),
                millpond_mounts: None,
            }),
        })
    }

    /// Returns the directory that the path has named last. Never waits.
    pub(super) fn last(&self) -> Arc<OpenDir> {
        Arc::clone(&self.present.read())
    }

    /// Returns the directory that the path names, or the last one while it names none. Blocks the thread.
    pub(super) fn current(&self) -> Arc<OpenDir> {
        // Callers wait for a check in progress, or they would write into the old directory meanwhile.
        let mut check = self.check.lock();
        if Instant::now() >= check.next {
            let last = self.last();
            let real_path = std::fs::read_link(format!("/proc/self/fd/{}", last.fd.as_raw_fd()));
            // A store may be mounted over its own directory, which must not become its source.
            if !check.is_in_millpond(&self.path)
                && !real_path.is_ok_and(|path| check.is_in_millpond(&path))
                && let Ok(dir) = OpenDir::open(&self.path)
                && dir.id != last.id
            {
                tracing::info!(path = %self.path.display(), "the path of a store names another directory, which is used from now on");
                *self.present.write() = Arc::new(dir);
            }
            check.next = Instant::now() + CHECK_INTERVAL;
        }
        drop(check);
        self.last()
    }
}

impl OpenDir {
    fn open(path: &Path) -> rustix::io::Result<Self> {
        let flags = OFlags::PATH | OFlags::DIRECTORY | OFlags::CLOEXEC;
        let fd = rustix::fs::open(path, flags, Mode::empty())?;
        let stat = rustix::fs::fstat(&fd)?;
        Ok(Self {
            fd,
            longest_file: OnceLock::new(),
            id: (stat.st_dev, stat.st_ino),
        })
    }
}

impl Check {
    /// Reports whether `path` lies in a mount of Millpond, or may do so. Asks no file system but `/proc`.
    fn is_in_millpond(&mut self, path: &Path) -> bool {
        let Some(mounts) = &mut self.mounts else {
            return true;
        };
        let mut change = [PollFd::new(&*mounts, PollFlags::PRI)];
        if poll(&mut change, Some(&Timespec::default())) != Ok(0) || self.millpond_mounts.is_none()
        {
            let mut list = Vec::new();
            let read = mounts.rewind().and_then(|()| mounts.read_to_end(&mut list));
            self.millpond_mounts = read
                .ok()
                .map(|_| millpond_mounts(&String::from_utf8_lossy(&list)));
        }
        let escape = |path: String, c: char| path.replace(c, &format!("\\{:03o}", u32::from(c)));
        let path = PathBuf::from(
            ['\\', ' ', '\t', '\n']
                .into_iter()
                .fold(path.display().to_string(), escape),
        );
        let points = self.millpond_mounts.as_ref();
        points.is_none_or(|points| points.iter().any(|point| path.starts_with(point)))
    }
}

/// Returns the mount points of Millpond in `list`, the text of `/proc/self/mountinfo` (proc(5)).
fn millpond_mounts(list: &str) -> Vec<String> {
    let point = |line: &str| {
        let (place, kind) = line.split_once(" - ")?;
        let is_ours = kind.starts_with("fuse") && kind.split(' ').nth(1)?.starts_with("millpond");
        place
            .split(' ')
            .nth(4)
            .filter(|_| is_ours)
            .map(str::to_owned)
    };
    list.lines().filter_map(point).collect()
}
