//! The content of `.millpond/stats`.

use std::collections::BTreeMap;

use millpond_client::ClientStats;
use millpond_proto::health::StoreHealth;
use serde::{Deserialize, Serialize};

use super::refresh::RefreshStats;
use super::{Control, MountStats};
use crate::metrics::OperationStats;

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
    /// The stores with which the mount itself has trouble.
    pub stores_in_trouble: Vec<StoreHealth>,
    /// The stores whose files are slow to open.
    pub stores_with_slow_opens: Vec<StoreHealth>,
}

impl Stats {
    /// Collects the statistics of a mount.
    pub(super) fn collect(control: &Control, mount: &MountStats) -> Self {
        let client = control.fs.stats();
        let (resident_bytes, file_bytes) = memory_use().unwrap_or_default();
        let allocated = control.options.allocated;
        let bytes = client.read_bytes;
        let local = bytes.memory + bytes.disk;
        Self {
            uptime_seconds: control.started.elapsed().as_secs_f64(),
            requests: mount.requests,
            read_bytes: mount.read_bytes,
            stalls: control.metrics.exported.stalls.get(),
            local_share: (bytes.total() > 0).then(|| local as f64 / bytes.total() as f64),
            inodes: mount.inodes as u64,
            open_files: mount.open_files as u64,
            open_directories: mount.open_dirs as u64,
            resident_bytes,
            file_bytes,
            allocated_bytes: allocated.and_then(|allocated| allocated()),
            client,
            refreshed: control.refreshed.lock().clone(),
            operations: control.metrics.operations(),
            stores_in_trouble: control.fs.stores_in_trouble(),
            stores_with_slow_opens: control.fs.stores_with_slow_opens(),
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
