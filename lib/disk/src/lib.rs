//! Cache directories on the local disk: a node's blocks and a mount's files. Everything in them can be fetched again.
//! This package is a part of Millpond's own programs, and is not meant for others.
//!
//! ```text
//! <dir>/millpond-….json     format and cluster of the directory
//! <dir>/lock                locked by the process that has the directory open
//! <dir>/1f/…                files whose id begins with 1f
//! ```
//!
//! | module | contains |
//! |---|---|
//! | [`breaker`] | [`DiskBreaker`]: makes requests bypass a failing disk |
//! | [`dir`] | [`CacheDir`]: claims and scans a directory |
//! | [`direct`] | [`DirectWrites`]: long writes past the page cache |
//! | [`error`] | [`DiskError`]: the reasons for which a directory cannot be used |
//! | [`file`](mod@file) | makes private directories, and reads into memory that is not zeroed |
//! | [`headroom`] | [`CacheLimit`]: makes a cache leave room for data that exist nowhere else |
//! | [`health`] | [`Health`]: pauses writes to a failing disk |
//! | [`lock`] | [`LockableFile`]: file locks that child processes do not prolong |

pub mod breaker;
pub mod dir;
pub mod direct;
pub mod error;
pub mod file;
pub mod headroom;
pub mod health;
pub mod lock;

pub use breaker::{BreakerState, DiskBreaker, IoFailure};
pub use dir::{CacheDir, ClaimState, DirKind, DirLock};
pub use direct::DirectWrites;
pub use error::DiskError;
pub use file::{create_private, make_private, make_private_dir, read_up_to, replace_private};
pub use headroom::{CacheLimit, Room, RoomWaiter, is_full, wait_for_room};
pub use health::Health;
pub use lock::LockableFile;
