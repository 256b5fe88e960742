//! The FUSE adapter: translates the kernel's requests into calls of
//! [`millpond_client::FileSystem`], and the results into replies and errnos.
//! This package is a part of Millpond's own programs, and is not meant for others.
//!
//! Blocks, caches, peers and stores are behind that type. This package keeps only what the kernel
//! requires of a file system: inode numbers with their lookup counts, open handles, directory
//! cursors, and which versions and listings the kernel may have cached.
//!
//! The modules stand in floors, lowest first. A module imports only from its own floor and from
//! lower ones, and never in a circle (`.ci/verify modules`).
//!
//! | floor | module | holds |
//! |---|---|---|
//! | ground | `linux`, `mounting` | facts and calls of Linux; [`preflight`], [`unmount`] and mount flags |
//! | | `options`, `session` | [`MountOptions`] and [`settings`]; what is negotiated with the kernel |
//! | | `callers`, `tasks` | the programs that send requests; runs requests until their caller is killed |
//! | | `reply`, `errno`, `attr` | replies, with the errnos and attributes in them |
//! | | `metrics`, `access_log` | [`FuseMetrics`]; a record of each request, while somebody reads it |
//! | tables | `inode`, `volumes` | inode numbers, lookup counts and file versions; the state that only volumes need |
//! | | `locks` | the locks of `flock` and `fcntl`, and who keeps them |
//! | | `open_files` | the handles of files |
//! | | `quota` | a limit on the sum of the sizes of all files |
//! | services | `kernel_cache` | decides what the kernel caches, and keeps that current |
//! | | `open_dirs` | the handles of directories, and their listings |
//! | | [`control`] | the virtual directory `.millpond`: statistics, settings, hints |
//! | | [`takeover`] | keeps the connection and the records for another process |
//! | requests | `adapter` | answers the kernel's calls, with all the parts below |
//! | top | `mounted` | makes, resumes and ends a mount: [`MountedFs`], [`Takeover`] |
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
mod errno;
mod inode;
mod kernel_cache;
mod linux;
mod locks;
mod metrics;
mod mounted;
mod mounting;
mod open_dirs;
mod open_files;
mod options;
mod quota;
mod reply;
mod session;
pub mod takeover;
mod tasks;
mod volumes;

/// Name of the extended attribute that shows where a file's blocks are, as JSON of a
/// [`LocationReport`](millpond_client::LocationReport).
pub const LOCATION_XATTR: &str = adapter::LOCATION;

pub use linux::{kernel, mountinfo};
pub use metrics::FuseMetrics;
pub use metrics::latency::LatencyCounts;
pub use mounted::handover::HandoverRefused;
pub use mounted::resume::Takeover;
pub use mounted::{MountedFs, Unmounted};
pub use mounting::mount_error::MountError;
pub use mounting::mount_flags::{MountFlag, remount};
pub use mounting::{dead, preflight, unmount};
pub use options::lock_scope::LockScope;
pub use options::log_names::LogNames;
pub use options::page_cache_mode::PageCacheMode;
pub use options::{MountOptions, settings};
pub use quota::QUOTA_FILE;
