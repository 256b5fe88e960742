//! Starts Millpond's programs for tests and benchmarks, waits for conditions, and cleans up.
//! This package is a part of Millpond's own programs, and is not meant for others.
//!
//! It runs programs by their paths and links no server, so the tests of every package can use it.
//! A [`Cluster`] consists of a [`CoordinatorGroup`], nodes and [mounts](MountProcess). Each is a
//! [`ManagedProcess`], which has a log and is killed when it is dropped. A [`UniformCluster`]
//! chooses the names and flags of its processes itself.

mod binaries;
mod cluster;
mod coordinators;
mod environment;
mod memory;
mod metrics;
mod mount;
mod mount_table;
mod page_cache;
mod patience;
mod process;
mod uniform;
mod wait;

use std::time::Duration;

pub use binaries::{AS_MILLPOND, Binaries, declare_millpond_mode, own_program};
pub use cluster::Cluster;
pub use coordinators::{CoordinatorGroup, CoordinatorPlace, free_addrs, in_network_namespace};
pub use memory::{peak_rss, resident_code, rss};
pub use metrics::{ScrapedMetrics, http_get};
pub use mount::{MountProcess, READ_ONLY, option_flags};
pub use mount_table::{is_mounted, unmount_lazily};
pub use page_cache::PageCounts;
pub use patience::{TEST_PATIENCE, usual_timeouts};
pub use process::{ManagedProcess, foreign_command, log_tail, ready_line, run_to_end};
pub use uniform::{ClusterSpec, UniformCluster};
pub use wait::{Wait, sleep_until, wait_for, wait_until};

/// Time limit for a process to print its ready line, also in a debug build on a busy machine.
pub const READY: Duration = Duration::from_secs(60);
/// Time limit for a process to end after SIGTERM.
pub const STOPS_WITHIN: Duration = Duration::from_secs(20);
