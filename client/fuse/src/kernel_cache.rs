//! Decides what the kernel caches, and keeps that current.
//!
//! [`KernelCache`] keeps names, attributes, listings and pages current:
//!
//! | module | holds |
//! |---|---|
//! | `files` | carries out what is decided about the pages, size and attributes of a file |
//! | `invalidation`, `expiry_queue`, `notifier` | tells the kernel to drop what it has cached |
//! | `first_use` | holds invalidations back on a new mount |
//! | `kernel_listings` | directory listings that the kernel may cache |
//! | `recent_appends` | the appends among the changes that other clients announce |
//! | `inode_limit` | keeps the inodes within the memory limit |
//!
//! The other modules each have a type that needs no other state:
//!
//! | module | holds |
//! |---|---|
//! | `page_cache` | decides which files bypass the page cache |
//! | `model_pages` | fills the page cache ahead of a program that loads a model |
//! | `passthrough` | files that the kernel reads from the cache directory itself |
//! | `link_targets` | targets of symbolic links |
//! | `failed_lookups`, `failed_reads` | answer the requests that the kernel sends after a failure |

mod expiry_queue;
pub(crate) mod failed_lookups;
pub(crate) mod failed_reads;
pub(crate) mod files;
mod first_use;
mod inode_limit;
pub(crate) mod invalidation;
pub(crate) mod kernel_listings;
pub(crate) mod link_targets;
pub(crate) mod model_pages;
mod notifier;
pub(crate) mod page_cache;
pub(crate) mod passthrough;
mod recent_appends;

use std::os::fd::OwnedFd;
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use fuser::{Filesystem, Session};
use millpond_client::{Directory, FileSystem};
use parking_lot::{Mutex, MutexGuard};

use crate::attr::directory_times::DirectoryTimes;
use crate::inode::SharedInodes;
use crate::options::MountOptions;
use crate::tasks::Tasks;
use expiry_queue::ExpiryQueue;
use kernel_listings::KernelListings;
use notifier::KernelNotifier;
use recent_appends::RecentAppends;

/// The longest time that the kernel may cache names and attributes. A client that still considers
/// them valid answers the next request from memory.
const MAX_KERNEL_TTL: Duration = Duration::from_secs(24 * 3600);

/// The state by which one mount steers the kernel's caches.
#[derive(Debug)]
pub(crate) struct KernelCache {
    fs: FileSystem,
    inodes: Arc<SharedInodes>,
    tasks: Tasks,
    directory_times: DirectoryTimes,
    read_only: bool,
    /// The longest time that the kernel may cache anything.
    max_ttl: Duration,
    /// The same for the attributes of a version that is open.
    open_ttl: Duration,
    /// Set right after the session is made, before its first request.
    notifier: OnceLock<KernelNotifier>,
    /// True until a call has got past the root of a new mount. Meanwhile the kernel may cache
    /// nothing, and so needs no invalidation.
    awaits_first_use: AtomicBool,
    /// Names of changed files that the kernel has yet to expire.
    expiring: Mutex<ExpiryQueue>,
    listings: KernelListings<Directory>,
    recent_appends: Mutex<RecentAppends>,
}

impl KernelCache {
    pub(crate) fn new(
        fs: &FileSystem,
        inodes: &Arc<SharedInodes>,
        tasks: &Tasks,
        directory_times: &DirectoryTimes,
        options: &MountOptions,
    ) -> Self {
        // With cluster locks the client forgets its metadata whenever it gets a lock that others
        // had. The kernel would not, so it caches nothing.
        let max_ttl = match options.locks.is_everywhere() {
            true => Duration::ZERO,
            false => MAX_KERNEL_TTL,
        };
        Self {
            fs: fs.clone(),
            inodes: Arc::clone(inodes),
            tasks: tasks.clone(),
            directory_times: directory_times.clone(),
            read_only: options.read_only,
            max_ttl,
            open_ttl: fs.metadata_ttl().min(max_ttl),
            notifier: OnceLock::new(),
            awaits_first_use: AtomicBool::new(false),
            expiring: Mutex::default(),
            listings: KernelListings::new(),
            recent_appends: Mutex::default(),
        }
    }

    /// Sends invalidations through `session` from now on. `kept` is the connection that a
    /// supervisor keeps.
    pub(crate) fn connect(&self, session: &Session<impl Filesystem>, kept: Option<Arc<OwnedFd>>) {
        let _ = self.notifier.set(KernelNotifier::new(session, kept));
    }

    /// Returns how long the kernel may cache what the client considers valid for `valid`.
    pub(crate) fn ttl(&self, valid: Duration) -> Duration {
        valid.min(self.max_ttl)
    }

    /// Returns how long the kernel may cache the attributes of a version that is open.
    pub(crate) const fn open_ttl(&self) -> Duration {
        self.open_ttl
    }

    /// Reports whether the kernel may cache that a name does not exist. It drops such an entry only
    /// with the lock of the directory, which a call holds while it waits for other hosts. And
    /// before Linux 6.5 it keeps the entry after EEXIST.
    pub(crate) fn caches_absence(&self) -> bool {
        self.read_only && self.fs.config().coordinators.is_empty()
    }

    /// Returns the directory listings that the kernel may have cached.
    pub(crate) const fn listings(&self) -> &KernelListings<Directory> {
        &self.listings
    }

    /// Locks the latest appends of other clients.
    pub(crate) fn recent_appends(&self) -> MutexGuard<'_, RecentAppends> {
        self.recent_appends.lock()
    }
}
