//! The FUSE adapter: translates the kernel's requests into calls of
//! [`millpond_client::FileSystem`], and the results into replies and errnos.
//!
//! Blocks, caches, peers and stores are behind that type. This package keeps only what the kernel
//! requires of a file system: inode numbers with their lookup counts, open handles, directory
//! cursors, and which versions and listings the kernel may have cached.
//!
//! | module | holds |
//! |---|---|
//! | [`mounted`], `mount_error` | [`MountedFs`]: one live mount, from its checks to its unmount; [`MountError`] |
//! | [`takeover`] | continues a mount in another process |
//! | [`options`], `mount_flags` | [`MountOptions`]; [`MountFlags`], which the kernel enforces |
//! | [`preflight`] | checks before a mount; each error says what to do |
//! | [`session`] | what every mount requests from the kernel |
//! | [`unmount`], [`dead`] | unmounting; mounts whose process has ended |
//! | `own_mount`, [`mountinfo`] | identifies the mount of this process; the kernel's list of mounts |
//! | `mount_state` | the state that all requests of a mount share |
//! | `device_requests` | receives requests through fuser |
//! | `adapter`, `reply` | one file for each kernel call; the replies |
//! | `inode` | inode numbers, lookup counts, and the file version of each inode |
//! | `inode_limit` | keeps the inodes within the memory limit |
//! | `attr` | converts the client's attributes into the kernel's |
//! | `creators` | owners of new files in stores that keep none |
//! | [`kernel`] | the release of Linux that each ability needs |
//! | `handles` | open file and directory handles |
//! | `writer_processes` | decides whether a `close` uploads the file |
//! | `logs` | [`LogNames`]; decides which files are logs |
//! | `handle_cache` | files that the kernel opened without a request |
//! | `failed_reads` | answers the kernel's second request after a failed read |
//! | `link_targets` | cached targets of symbolic links |
//! | `page_cache` | decides which files bypass the kernel's page cache |
//! | `passthrough` | files that the kernel reads from the cache directory itself |
//! | `dir_cursor`, `in_memory_dir` | open directories: streamed from the store, or listed in memory |
//! | `kernel_listings` | which directory listings the kernel may cache |
//! | `quota` | a limit on the sum of the sizes of all files |
//! | `invalidation`, `notifier` | tells the kernel to drop what it has cached |
//! | `descriptors` | threads with file descriptors of their own |
//! | `locks`, `kept_locks` | locks that the coordinators keep; those that the mount or a volume keeps |
//! | `volumes` | the state that requests on formatted volumes share |
//! | `caller`, `proc_status` | the calling thread, as `/proc` shows it; fields of `/proc/PID/status` |
//! | [`control`] | the virtual directory `.millpond`: statistics, settings, hints |
//! | `access_log` | a record of each request, while somebody reads it |
//! | [`metrics`], `latency` | [`FuseMetrics`]; latency histograms |
//! | [`errno`] | maps error kinds to errnos |
//!
//! Invariants:
//! - No path is stored twice: an inode knows its parent and its own name.
//! - A thread that receives requests answers from memory or hands the request to a task; it never
//!   waits for I/O.
//! - No lock is held across an await, except asynchronous ones made for that.
//! - A thread that serves requests never sends an invalidation of pages: it could deadlock with the
//!   kernel.

mod access_log;
mod adapter;
mod attr;
mod caller;
pub mod control;
mod creators;
pub mod dead;
mod descriptors;
mod device_requests;
mod dir_cursor;
mod directory_times;
pub mod errno;
mod failed_lookups;
mod failed_reads;
mod handle_cache;
mod handles;
mod in_memory_dir;
mod inode;
mod inode_limit;
mod invalidation;
mod kept_locks;
pub mod kernel;
mod kernel_listings;
mod kernel_readahead;
mod latency;
mod link_targets;
mod locks;
mod logs;
pub mod metrics;
mod mount_error;
mod mount_flags;
mod mount_state;
pub mod mounted;
pub mod mountinfo;
mod notifier;
pub mod options;
mod own_mount;
mod page_cache;
mod passthrough;
pub mod preflight;
mod proc_status;
mod quota;
mod reply;
pub mod session;
pub mod takeover;
pub mod unmount;
mod volumes;
mod writer_processes;

/// Name of the extended attribute that shows where a file's blocks are, as JSON of a
/// [`LocationReport`](millpond_client::LocationReport).
pub const LOCATION_XATTR: &str = adapter::LOCATION;

pub use latency::LatencyCounts;
pub use logs::LogNames;
pub use metrics::FuseMetrics;
pub use mount_flags::{MountFlags, remount};
pub use mounted::{MountError, MountStats, MountedFs, Unmounted};
pub use options::MountOptions;
pub use page_cache::PageCacheMode;
pub use passthrough::Passthrough;
pub use quota::QUOTA_FILE;
