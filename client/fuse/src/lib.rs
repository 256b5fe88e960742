//! The FUSE adapter: translates the kernel's requests into calls of
//! [`millpond_client::FileSystem`], and the results into replies and errnos.
//! This package is a part of Millpond's own programs, and is not meant for others.
//!
//! Blocks, caches, peers and stores are behind that type. This package keeps only what the kernel
//! requires of a file system: inode numbers with their lookup counts, open handles, directory
//! cursors, and which versions and listings the kernel may have cached.
//!
//! | module | holds |
//! |---|---|
//! | `mounting` | makes and ends mounts: [`MountedFs`], [`MountOptions`], [`settings`], [`preflight`], [`unmount`] |
//! | [`takeover`] | continues a mount in another process |
//! | `mount_state` | the state that all requests of a mount share |
//! | `adapter`, `reply` | receives and answers the kernel's calls; the replies |
//! | `inode` | inode numbers, lookup counts, and the file version of each inode |
//! | `open_files` | open files and directories, and their locks |
//! | `lock_scope` | decides which locks hold between hosts |
//! | `kernel_cache` | decides what the kernel caches, and keeps that current |
//! | `callers` | the programs that send requests |
//! | `attr`, `directory_times` | converts the client's attributes into the kernel's; times of directories |
//! | `only_user` | owners in a user namespace with one user |
//! | `quota` | a limit on the sum of the sizes of all files |
//! | `volumes` | the state that requests on formatted volumes share |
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
mod callers;
pub mod control;
mod directory_times;
pub mod errno;
mod inode;
mod kernel_cache;
mod latency;
mod lock_scope;
pub mod metrics;
mod mount_state;
mod mounting;
mod only_user;
mod open_files;
mod quota;
mod reply;
pub mod takeover;
mod volumes;

/// Name of the extended attribute that shows where a file's blocks are, as JSON of a
/// [`LocationReport`](millpond_client::LocationReport).
pub const LOCATION_XATTR: &str = adapter::LOCATION;

pub use kernel_cache::page_cache::PageCacheMode;
pub use kernel_cache::passthrough::Passthrough;
pub use latency::LatencyCounts;
pub use lock_scope::LockScope;
pub use metrics::FuseMetrics;
pub use mounting::mount_flags::{MountFlags, remount};
pub use mounting::mounted::{MountError, MountStats, MountedFs, Unmounted};
pub use mounting::options::MountOptions;
pub use mounting::{
    dead, kernel, mounted, mountinfo, options, preflight, session, settings, unmount,
};
pub use open_files::logs::LogNames;
pub use quota::QUOTA_FILE;
