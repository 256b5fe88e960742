//! Decides what the kernel caches, and keeps that current.
//!
//! | module | holds |
//! |---|---|
//! | `files` | carries out what is decided about the pages, size and attributes of a file |
//! | `invalidation`, `expiry_queue`, `notifier` | tells the kernel to drop what it has cached |
//! | `first_use` | holds invalidations back on a new mount |
//! | `page_cache`, `kernel_readahead` | decides which files bypass the page cache; the kernel's readahead |
//! | `passthrough` | files that the kernel reads from the cache directory itself |
//! | `kernel_listings`, `link_targets` | directory listings that the kernel may cache; targets of symbolic links |
//! | `inode_limit` | keeps the inodes within the memory limit |
//! | `failed_lookups`, `failed_reads` | answer the requests that the kernel sends after a failure |

mod expiry_queue;
pub(crate) mod failed_lookups;
pub(crate) mod failed_reads;
pub(crate) mod files;
mod first_use;
pub(crate) mod inode_limit;
pub(crate) mod invalidation;
pub(crate) mod kernel_listings;
pub(crate) mod kernel_readahead;
pub(crate) mod link_targets;
pub(crate) mod notifier;
pub(crate) mod page_cache;
pub(crate) mod passthrough;

use std::sync::OnceLock;
use std::time::Duration;

use millpond_client::Directory;
use parking_lot::Mutex;

use expiry_queue::ExpiryQueue;
use failed_lookups::FailedLookups;
use failed_reads::FailedReads;
use first_use::FirstUse;
use kernel_listings::KernelListings;
use link_targets::LinkTargets;
use notifier::KernelNotifier;
use page_cache::{PageCache, PageCacheMode};
use passthrough::PassthroughFiles;

/// The state by which one mount steers the kernel's caches.
#[derive(Debug)]
pub(crate) struct KernelCache {
    /// The directory listings that the kernel may have cached.
    pub(crate) listings: KernelListings<Directory>,
    /// Names of changed files that the kernel has yet to expire.
    expiring: Mutex<ExpiryQueue>,
    /// Cached targets of symbolic links.
    pub(crate) link_targets: LinkTargets,
    /// Errors of look-ups, for the requests that follow them.
    pub(crate) failed_lookups: FailedLookups,
    /// Recent read failures, for requests that repeat them.
    pub(crate) failed_reads: FailedReads,
    /// Holds invalidations back on a new mount.
    pub(crate) first_use: FirstUse,
    /// Decides which files bypass the kernel's page cache.
    pub(crate) page_cache: PageCache,
    /// Files that the kernel reads from the cache directory itself.
    pub(crate) passthrough: PassthroughFiles,
    /// Sends invalidations to the kernel. Set right after the session is made, before its first
    /// request.
    pub(crate) notifier: OnceLock<KernelNotifier>,
}

impl KernelCache {
    /// Returns the state of a new mount, whose calls take at most `deadline`.
    pub(crate) fn new(mode: PageCacheMode, wants_passthrough: bool, deadline: Duration) -> Self {
        Self {
            listings: KernelListings::new(),
            expiring: Mutex::default(),
            link_targets: LinkTargets::default(),
            failed_lookups: FailedLookups::default(),
            failed_reads: FailedReads::new(deadline),
            first_use: FirstUse::default(),
            page_cache: PageCache::new(mode),
            passthrough: PassthroughFiles::new(wants_passthrough),
            notifier: OnceLock::new(),
        }
    }
}
