//! The content of `.millpond/stats`.

use std::collections::BTreeMap;
use std::time::Duration;

use millpond_client::ClientStats;
use millpond_proto::health::StoreHealth;
use serde::{Deserialize, Serialize};

use super::refresh::RefreshStats;
use crate::metrics::OperationStats;
use crate::mount_state::MountState;

/// Statistics since the mount was made. Counters only grow.
#[derive(Debug, Default, Clone, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Stats {
    /// Time since the mount was made.
    pub uptime_seconds: f64,
    /// Requests from the kernel, of all kinds.
    pub requests: u64,
    /// Bytes of file data sent to the kernel.
    pub read_bytes: u64,
    /// Reads that took 100 ms or longer.
    pub stalls: u64,
    /// The fraction of the bytes read that came from local memory or disk, 0 to 1. `None` before
    /// the first read.
    pub local_share: Option<f64>,
    /// Inodes that the kernel knows.
    pub inodes: u64,
    /// Open files. Where the kernel opens files without a request, those that were read recently.
    pub open_files: u64,
    /// Open directories.
    pub open_directories: u64,
    /// Resident memory of the whole process.
    pub resident_bytes: u64,
    /// The part of `resident_bytes` that maps files, mostly the program itself. The kernel reclaims
    /// it when memory is short.
    pub file_bytes: u64,
    /// Bytes that the process has allocated and not freed. `None` if its allocator does not count
    /// them.
    pub allocated_bytes: Option<u64>,
    /// Statistics of the client library: sources of bytes, prefetching, memory for data.
    pub client: ClientStats,
    /// Results of the paths written to `refresh`.
    pub refreshed: RefreshStats,
    /// Statistics of each kind of request.
    pub operations: BTreeMap<String, OperationStats>,
}

/// All that `.millpond/stats` has.
#[derive(Debug, Serialize)]
pub(super) struct StatsFile {
    #[serde(flatten)]
    stats: Stats,
    /// The stores with which the mount itself has trouble.
    stores_in_trouble: Vec<StoreHealth>,
    stores_with_slow_opens: Vec<StoreHealth>,
}

impl StatsFile {
    /// Returns the present content.
    pub(super) fn collect(mount: &MountState, uptime: Duration) -> Self {
        Self {
            stats: Stats::collect(mount, uptime),
            stores_in_trouble: mount.fs.stores_in_trouble(),
            stores_with_slow_opens: mount.fs.stores_with_slow_opens(),
        }
    }
}

impl Stats {
    /// Collects the statistics of a mount that was made `uptime` ago.
    pub(super) fn collect(mount: &MountState, uptime: Duration) -> Self {
        let client = mount.fs.stats();
        let (resident_bytes, file_bytes) = memory_use().unwrap_or_default();
        let allocated = mount.control.options.allocated;
        let bytes = client.read_bytes;
        let local = bytes.memory + bytes.disk;
        Self {
            uptime_seconds: uptime.as_secs_f64(),
            requests: mount.metrics.requests(),
            read_bytes: mount.metrics.read_bytes(),
            stalls: mount.metrics.stalls(),
            local_share: (bytes.total() > 0).then(|| local as f64 / bytes.total() as f64),
            inodes: mount.inodes.lock().len() as u64,
            open_files: (mount.open.files.len() + mount.open.handle_cache.len()) as u64,
            open_directories: mount.open.dirs.len() as u64,
            resident_bytes,
            file_bytes,
            allocated_bytes: allocated.and_then(|allocated| allocated()),
            client,
            refreshed: mount.control.pipes.refresh_counters.stats(),
            operations: mount.metrics.operations(),
        }
    }
}

/// Returns the resident memory of this process in bytes, and the part of it that maps files.
fn memory_use() -> Option<(u64, u64)> {
    let text = std::fs::read_to_string("/proc/self/statm").ok()?;
    let page = rustix::param::page_size() as u64;
    let mut pages = text.split_whitespace().skip(1).map(str::parse::<u64>);
    Some((pages.next()?.ok()? * page, pages.next()?.ok()? * page))
}
