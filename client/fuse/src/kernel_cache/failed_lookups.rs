//! Errors of look-ups that were answered with the inode that the name had before.
//!
//! Linux 6.1 takes an error in the answer to a repeated look-up to mean that the name is gone, and
//! unmounts everything on and below it (fs/fuse/dir.c: `fuse_dentry_revalidate`). So the answer is
//! the old inode without valid attributes. If the kernel needs them, its next request gets the error
//! and does not wait for the store once more.

use std::collections::HashMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use fuser::Errno;
use parking_lot::Mutex;

/// Time within which the kernel asks for the attributes.
const FOLLOW_UP: Duration = Duration::from_secs(1);

/// The errors that were held back, by inode number and calling thread.
#[derive(Debug, Default)]
pub(crate) struct FailedLookups {
    errors: Mutex<HashMap<(u64, u32), (Errno, Instant)>>,
    /// False while `errors` is empty, so that most requests take no lock.
    has_errors: AtomicBool,
}

impl FailedLookups {
    /// Records that the look-up of `ino` by the thread `tid` has failed with `errno`.
    pub(crate) fn note(&self, ino: u64, tid: u32, errno: Errno) {
        let mut errors = self.errors.lock();
        errors.retain(|_, (_, at)| at.elapsed() < FOLLOW_UP);
        errors.insert((ino, tid), (errno, Instant::now()));
        self.has_errors.store(true, Ordering::Relaxed);
    }

    /// Returns the error of the look-up of `ino` that the thread `tid` has just made, once.
    pub(crate) fn take(&self, ino: u64, tid: u32) -> Option<Errno> {
        if !self.has_errors.load(Ordering::Relaxed) {
            return None;
        }
        let mut errors = self.errors.lock();
        errors.retain(|_, (_, at)| at.elapsed() < FOLLOW_UP);
        let failure = errors.remove(&(ino, tid));
        self.has_errors.store(!errors.is_empty(), Ordering::Relaxed);
        failure.map(|(errno, _)| errno)
    }
}
