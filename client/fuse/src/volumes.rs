//! The state that the requests on formatted volumes share. One mount may show several volumes, and
//! plain stores beside them.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use millpond_client::FileSystem;
use parking_lot::Mutex;

use crate::inode::VolumeNumbers;
use crate::linux::kernel;

/// The state of a mount that only volumes need.
#[derive(Debug)]
pub(crate) struct Volumes {
    pub(crate) numbers: VolumeNumbers,
    /// Requests share this from their call until the inode table has its result. One holds it alone
    /// to correct the table, or to move a directory.
    pub(crate) names: tokio::sync::RwLock<()>,
    /// False if the kernel cannot be told to look up the name of a directory again.
    pub(crate) expires_directories: bool,
    /// False until a volume is used, so that other requests need not ask the inode table.
    is_used: AtomicBool,
    /// The threads that were answered with ESTALE, and until when the kernel's retry is expected.
    retries: Mutex<Vec<(u32, Instant)>>,
}

impl Volumes {
    /// Returns the state of a mount of the directory `root`. With `is_resumed`, an earlier process
    /// may have left inodes of volumes.
    pub(crate) fn new(fs: &FileSystem, root: &str, is_resumed: bool) -> Self {
        Self {
            numbers: VolumeNumbers::new(fs.volume_at(root)),
            names: tokio::sync::RwLock::default(),
            expires_directories: kernel::is_at_least(kernel::EXPIRES_NAMES),
            is_used: AtomicBool::new(is_resumed && fs.has_volume(root)),
            retries: Mutex::default(),
        }
    }

    pub(crate) fn is_used(&self) -> bool {
        self.is_used.load(Ordering::Relaxed)
    }

    /// Records that a volume is used, and reports whether that is the first time.
    pub(crate) fn note_use(&self) -> bool {
        !self.is_used() && !self.is_used.swap(true, Ordering::Relaxed)
    }

    /// Records that the kernel will repeat the call of the thread `tid` `within` that time.
    pub(crate) fn expect_retry(&self, tid: u32, within: Duration) {
        self.retries.lock().push((tid, Instant::now() + within));
    }

    /// Reports whether the call of the thread `tid` is an expected retry, once.
    pub(crate) fn take_retry(&self, tid: u32) -> bool {
        let mut retries = self.retries.lock();
        retries.retain(|(_, until)| *until > Instant::now());
        let found = retries.iter().position(|(thread, _)| *thread == tid);
        found.map(|at| retries.swap_remove(at)).is_some()
    }
}
