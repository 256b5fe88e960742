//! Flushing of files and names to the disk.

use std::collections::HashMap;
use std::os::fd::BorrowedFd;
use std::path::Path;
use std::sync::Arc;

use parking_lot::{Condvar, Mutex, MutexGuard};
use rustix::fs::OFlags;
use rustix::io::Errno;

use crate::error::{UfsError, UfsOp};
use crate::local::failure::change_failure;
use crate::local::name_in_dir::NameInDir;
use crate::local::root::Root;

/// Lets simultaneous changes of a directory share one flush. Directories are known by device and inode.
#[derive(Debug, Default)]
pub(super) struct SharedFlushes(Mutex<HashMap<(u64, u64), Arc<DirectoryFlushes>>>);

/// The flushes of one directory, numbered from 1.
#[derive(Debug, Default)]
struct DirectoryFlushes {
    counts: Mutex<FlushCounts>,
    ended: Condvar,
}

#[derive(Debug, Default)]
struct FlushCounts {
    begun: u64,
    ended: u64,
    /// The number of the last one that has succeeded.
    succeeded: u64,
}

impl SharedFlushes {
    /// Returns when a flush of `dir` has succeeded that began after this call: another caller's, or `flush`.
    pub(super) fn join<E>(
        &self,
        dir: (u64, u64),
        flush: impl FnOnce() -> Result<(), E>,
    ) -> Result<(), E> {
        let flushes = Arc::clone(self.0.lock().entry(dir).or_default());
        let mut counts = flushes.counts.lock();
        let (too_early, mut result) = (counts.begun, Ok(()));
        while counts.succeeded <= too_early && counts.ended < counts.begun {
            flushes.ended.wait(&mut counts);
        }
        if counts.succeeded <= too_early {
            counts.begun += 1;
            result =
                MutexGuard::unlocked(&mut counts, flush).map(|()| counts.succeeded = counts.begun);
            counts.ended = counts.begun;
            flushes.ended.notify_all();
        }
        drop(counts);
        let mut all = self.0.lock();
        drop(flushes);
        if all.get(&dir).is_some_and(|it| Arc::strong_count(it) == 1) {
            all.remove(&dir);
        }
        result
    }
}

/// Tells, by device, which file systems are ext4 without a journal.
#[derive(Debug, Default)]
pub(super) struct Journals(Mutex<HashMap<u64, bool>>);

impl Journals {
    fn is_missing(&self, device: u64) -> bool {
        *self.0.lock().entry(device).or_insert_with(|| {
            let (major, minor) = (rustix::fs::major(device), rustix::fs::minor(device));
            let block = std::fs::read_link(format!("/sys/dev/block/{major}:{minor}"));
            let task = block.ok().and_then(|block| {
                let dir = Path::new("/sys/fs/ext4").join(block.file_name()?);
                std::fs::read_to_string(dir.join("journal_task")).ok()
            });
            task.is_some_and(|task| task.trim() == "<none>")
        })
    }
}

/// Makes the link count of `file` durable, which has just got its first name. A journal does that
/// with the directory. Without one, `fsck` would take the file for deleted.
pub(super) fn sync_link_count(root: &Root, file: BorrowedFd<'_>) -> Result<(), Errno> {
    match root.is_durable() && root.journals.is_missing(rustix::fs::fstat(file)?.st_dev) {
        true => rustix::fs::fsync(file),
        false => Ok(()),
    }
}

/// Makes what is at `path`, and its name, survive a power failure.
pub(super) fn sync(root: &Root, path: &str) -> Result<(), UfsError> {
    sync_inode(root, path)?;
    // fsync(2) of a file does not flush its entry in the directory. A new file could then be
    // missing after a power failure.
    match path.is_empty() {
        true => Ok(()),
        false => NameInDir::open_parent(root, UfsOp::Sync, path)?.sync(root),
    }
}

/// Makes the content and attributes of what is at `path` survive a power failure.
pub(super) fn sync_inode(root: &Root, path: &str) -> Result<(), UfsError> {
    let op = UfsOp::Sync;
    // Without O_NONBLOCK, opening a pipe would wait for its writer.
    let flags = OFlags::RDONLY | OFlags::NONBLOCK | OFlags::NOCTTY;
    let fd = root.open_below(op, path, flags)?;
    rustix::fs::fsync(&fd).map_err(|errno| change_failure(errno, op, root.uri_of(path)))
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicU64, Ordering};

    use super::*;

    #[test]
    fn callers_that_come_during_a_flush_share_the_next_one() {
        let (shared, flushed) = (SharedFlushes::default(), AtomicU64::new(0));
        let count = || {
            flushed.fetch_add(1, Ordering::SeqCst);
            Ok::<_, ()>(())
        };
        std::thread::scope(|scope| {
            let first = shared.join((1, 1), || {
                for _ in 0..4 {
                    scope.spawn(|| shared.join((1, 1), count).unwrap());
                }
                while Arc::strong_count(&shared.0.lock()[&(1, 1)]) < 6 {
                    std::thread::yield_now();
                }
                Err(())
            });
            assert_eq!(first, Err(()));
        });
        assert!((1..=4).contains(&flushed.load(Ordering::SeqCst)));
        assert!(shared.0.lock().is_empty());
    }
}
