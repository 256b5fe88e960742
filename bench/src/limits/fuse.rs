//! Cases of the null FUSE file system, and of one that passes a local file through.

use std::path::Path;

use anyhow::Result;

use super::case_group::{BYTES, LimitCase, READS};
use super::local_file::{CacheUse, FileBench};
use super::null_fuse::{NullFuse, NullFuseSettings, PassthroughFuse};
use crate::record::Figure;
use crate::scenario::Impossible;
use crate::workload::content::SeededContent;

/// Reads from the null file system. Its pages are dropped before each run.
pub(super) const NULL: &[LimitCase] = &[
    ("seq-1m-1job", BYTES),
    ("seq-1m-4jobs", BYTES),
    ("seq-128k-1job", BYTES),
    ("rand-4k-1job", READS),
    ("rand-4k-4jobs", READS),
    ("stat", Figure::Ops("stats/s")),
];
/// Reads of a local file in the page cache that FUSE passes through.
pub(super) const PASSTHROUGH: &[LimitCase] = &[
    ("seq-1m-1job", BYTES),
    ("seq-1m-4jobs", BYTES),
    ("mmap-1job", BYTES),
    ("rand-4k-1job", READS),
];

/// Mounts a null file system with one file of `size` bytes at `dir`, and verifies the file.
pub(super) fn null(dir: &Path, size: u64, seed: u64) -> Result<FileBench> {
    let settings = NullFuseSettings {
        seed,
        ..NullFuseSettings::default()
    };
    let mounted = NullFuse::start(dir, size, &settings)?;
    let mut bench = FileBench::new(
        &mounted.file(0),
        size,
        mounted.content(),
        CacheUse::Buffered,
        seed,
    )?;
    bench.server = Some((mounted.pid(), Box::new(mounted)));
    Ok(bench)
}

/// Mounts a file system at `dir` that passes the local file `path` through, and verifies the file through the mount. The
/// local file is created if it does not exist.
///
/// # Errors
/// [`Impossible`] if the kernel does not pass files through.
pub(super) fn passthrough(dir: &Path, path: &Path, size: u64, seed: u64) -> Result<FileBench> {
    let backing = FileBench::local(path, size, CacheUse::Cached, seed)?;
    let mounted = PassthroughFuse::start(dir, path)?;
    // The kernel refuses passthrough only when a file is opened, not when the file system is mounted.
    std::fs::File::open(mounted.file()).map_err(|error| {
        Impossible(format!(
            "the kernel does not pass files through for this process: {error} (it takes Linux 6.9, CAP_SYS_ADMIN, \
             and a backing file system that allows it)"
        ))
    })?;
    let content = SeededContent::new(seed, size);
    let mut bench = FileBench::new(&mounted.file(), size, content, CacheUse::Cached, seed)?;
    bench.backing = Some(Box::new(backing));
    bench.server = Some((mounted.pid(), Box::new(mounted)));
    Ok(bench)
}
