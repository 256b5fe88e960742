//! The state that the requests on formatted volumes share. One mount may show several volumes, and
//! plain stores beside them.

use std::collections::HashMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use millpond_client::FileSystem;
use parking_lot::Mutex;

use crate::inode::VolumeNumbers;
use crate::mounting::kernel;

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
    /// By thread.
    bursts: Mutex<HashMap<u32, Burst>>,
}

/// Time for which a thread that has made an entry is expected to make another one beside it.
const BURST_TIME: Duration = Duration::from_secs(1);

/// Number of bursts from which on those that have ended are dropped.
const MANY_BURSTS: usize = 256;

/// The entries that a thread makes in one directory, one after the other.
#[derive(Debug)]
struct Burst {
    parent: u64,
    last_made: Instant,
    /// The text before the name, in the path of its last call.
    dir: Option<Vec<u8>>,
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
            bursts: Mutex::default(),
        }
    }

    pub(crate) fn is_used(&self) -> bool {
        self.is_used.load(Ordering::Relaxed)
    }

    /// Records that a volume is used, and reports whether that is the first time.
    pub(crate) fn note_use(&self) -> bool {
        !self.is_used() && !self.is_used.swap(true, Ordering::Relaxed)
    }

    /// Records whether the thread `tid` `has_made` the entry in `parent` that it has asked for.
    pub(crate) fn note_making(&self, tid: u32, parent: u64, has_made: bool) {
        let mut bursts = self.bursts.lock();
        let before = bursts.remove(&tid).filter(|burst| burst.parent == parent);
        if bursts.len() >= MANY_BURSTS {
            bursts.retain(|_, burst| burst.last_made.elapsed() < BURST_TIME);
        }
        if has_made {
            let (last_made, dir) = (Instant::now(), before.and_then(|burst| burst.dir));
            bursts.insert(
                tid,
                Burst {
                    parent,
                    last_made,
                    dir,
                },
            );
        }
    }

    /// Reports whether the thread `tid` has just made an entry in `parent`.
    pub(crate) fn is_in_burst(&self, tid: u32, parent: u64) -> bool {
        let lasts =
            |burst: &Burst| burst.parent == parent && burst.last_made.elapsed() < BURST_TIME;
        self.bursts.lock().get(&tid).is_some_and(lasts)
    }

    /// Records that the thread `tid` makes a name after the text `dir`. Reports whether it did so in
    /// its last call too, so that the text is known to lead to the directory of its burst.
    pub(crate) fn continues_burst(&self, tid: u32, dir: &[u8]) -> bool {
        let mut bursts = self.bursts.lock();
        let before = bursts
            .get_mut(&tid)
            .and_then(|burst| burst.dir.replace(dir.to_vec()));
        before.is_some_and(|before| before == dir)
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
