//! Prefetch through a mount: reads files, so that the mount's caches have them.

use std::collections::HashSet;
use std::io;
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use futures::{StreamExt as _, stream};
use millpond_client::DiskStats;
use rustix::fs::Advice;
use tokio::fs::File;
use tokio::io::AsyncReadExt as _;
use tokio::time::{Instant, sleep};

use super::PARALLEL_FILES;
use super::progress::{PrefetchMonitor, PrefetchReport};
use crate::fs::glob;
use crate::fs::tree_path::FileTree;
use crate::local_mount::LocalMount;
use crate::output::human;

/// Bytes of one read request.
const READ_SIZE: usize = 1 << 20;

/// Number of bytes that are read between two checks of the mount's disk.
const CHECK_INTERVAL: u64 = 16 << 20;

/// Least number of bytes that a file counts towards [`CHECK_INTERVAL`].
// Each file is a write of its own to the disk, which costs more than its bytes.
const MIN_FILE_COST: u64 = 64 << 10;

/// Largest number of writes that may wait for the mount's disk.
// The mount drops data that it cannot write in time.
const MAX_WAITING_WRITES: u64 = 16;

/// Time that the disk has to write the waiting data.
const DISK_TIMEOUT: Duration = Duration::from_secs(60);

/// Reads all files at and below `paths` through `mount`.
///
/// # Errors
/// If the mount's settings cannot be read. Failures of single files are in the report.
pub(super) async fn read_all(
    mount: &LocalMount,
    paths: &[PathBuf],
) -> anyhow::Result<PrefetchReport> {
    let config = mount.config()?;
    let monitor = PrefetchMonitor::new(Some(mount.dir().to_owned()))?;
    // A hint list alone would not do: the mount stays a limited number of files ahead of readers, and then waits for
    // them. So the files are read here.
    let (mut files, mut seen) = (Vec::new(), HashSet::new());
    for path in paths {
        // Only text can be a pattern.
        let Some(pattern) = path.to_str() else {
            find_files(path, mount, &monitor, &mut seen, &mut files);
            continue;
        };
        match glob::expand(&FileTree::Local, pattern).await {
            Ok(matches) => {
                for path in matches {
                    find_files(Path::new(&path), mount, &monitor, &mut seen, &mut files);
                }
            }
            Err(error) => monitor.report_failure(pattern, error),
        }
    }
    if config.takes_hints {
        // Lets the mount look up the next files during the reads. The files are read even if it refuses.
        let _ = mount.prefetch(&hint_list(&files));
    }
    let disk = MountDisk {
        mount,
        is_there: config.cache_dir.is_some(),
        read: AtomicU64::new(0),
    };
    let before = disk.stats().unwrap_or_default();
    let (monitor, disk) = (&monitor, &disk);
    let reading = stream::iter(&files).map(|path| async move {
        let name = path.to_string_lossy();
        match read(path, monitor, disk).await {
            Ok(bytes) => monitor.count_read(&name, bytes),
            Err(error) => monitor.report_failure(&name, error),
        }
    });
    reading
        .buffer_unordered(PARALLEL_FILES)
        .collect::<()>()
        .await;
    // The last data is still on its way to the disk when its readers have it.
    disk.wait_for_writes(0).await;
    let mut report = monitor.finish();
    if let Some(after) = disk.stats() {
        report.not_kept_because = missing_reason(&before, &after);
    }
    Ok(report)
}

/// Returns the reason why the cache directory lacks some of the data that was read between `before` and `after`.
/// Returns `None` if it has all of it.
fn missing_reason(before: &DiskStats, after: &DiskStats) -> Option<String> {
    if after.evicted_files > before.evicted_files || after.full > before.full {
        return Some(format!(
            "the cache directory has room for {} (--cache-size)",
            human(after.capacity)
        ));
    }
    if after.failed > before.failed {
        return Some("the disk of the cache directory failed, see the mount's log".to_owned());
    }
    let late = after.busy > before.busy;
    late.then(|| {
        "the disk of the cache directory is slower than the store; run it again".to_owned()
    })
}

/// Adds the file `path`, or all files below it, to `files`. Follows links within `mount`.
fn find_files(
    path: &Path,
    mount: &LocalMount,
    monitor: &PrefetchMonitor,
    seen: &mut HashSet<PathBuf>,
    files: &mut Vec<PathBuf>,
) {
    let failed = |error: io::Error| monitor.report_failure(&path.to_string_lossy(), error);
    let (attr, path) = match path
        .canonicalize()
        .and_then(|real| Ok((real.metadata()?, real)))
    {
        Ok(found) => found,
        Err(error) => return failed(error),
    };
    if !path.starts_with(mount.dir()) {
        return failed(io::Error::other(format!(
            "it leads out of the mount, to {}",
            path.display()
        )));
    }
    if !seen.insert(path.clone()) {
        return;
    }
    if attr.is_file() {
        monitor.expect(attr.len());
        return files.push(path);
    }
    if !attr.is_dir() {
        return;
    }
    match path.read_dir() {
        Ok(entries) => {
            for entry in entries {
                match entry {
                    Ok(entry) => find_files(&entry.path(), mount, monitor, seen, files),
                    Err(error) => failed(error),
                }
            }
        }
        Err(error) => failed(error),
    }
}

/// Returns the hint list of `files`. Leaves out names with a line break, which it cannot contain.
fn hint_list(files: &[PathBuf]) -> Vec<u8> {
    let names = files.iter().map(|path| path.as_os_str().as_bytes());
    let names = names.filter(|name| !name.contains(&b'\n'));
    names.flat_map(|name| [name, b"\n"].concat()).collect()
}

/// Reads a file to its end, and returns its length.
async fn read(path: &Path, monitor: &PrefetchMonitor, disk: &MountDisk<'_>) -> io::Result<u64> {
    let mut file = File::open(path).await?;
    if disk.is_there {
        // The kernel would otherwise answer from its page cache, and the mount would not put the file on its disk.
        rustix::fs::fadvise(&file, 0, None, Advice::DontNeed)?;
    }
    let mut buffer = vec![0; READ_SIZE];
    let mut len = 0;
    loop {
        let count = file.read(&mut buffer).await? as u64;
        if count == 0 {
            disk.keep_pace(MIN_FILE_COST).await;
            return Ok(len);
        }
        len += count;
        monitor.advance(count);
        disk.keep_pace(count).await;
    }
}

/// The mount's cache directory, which limits the speed of the reads.
struct MountDisk<'a> {
    mount: &'a LocalMount,
    /// True if the mount has a cache directory.
    is_there: bool,
    /// Number of bytes that were read so far.
    read: AtomicU64,
}

impl MountDisk<'_> {
    /// Returns the mount's disk counters, or `None` if it has no cache directory.
    fn stats(&self) -> Option<DiskStats> {
        let stats = self.is_there.then(|| self.mount.stats().ok());
        Some(stats??.client.disk)
    }

    /// Counts `bytes` more bytes. From time to time, waits until the disk has caught up.
    async fn keep_pace(&self, bytes: u64) {
        let before = self.read.fetch_add(bytes, Ordering::Relaxed);
        if before / CHECK_INTERVAL != (before + bytes) / CHECK_INTERVAL {
            self.wait_for_writes(MAX_WAITING_WRITES).await;
        }
    }

    /// Waits until at most `most` writes are waiting for the disk.
    async fn wait_for_writes(&self, most: u64) {
        let deadline = Instant::now() + DISK_TIMEOUT;
        while self.stats().is_some_and(|disk| disk.waiting > most) && Instant::now() < deadline {
            sleep(Duration::from_millis(10)).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_report_says_why_the_disk_did_not_keep_data() {
        let before = DiskStats {
            capacity: 1 << 30,
            evicted_files: 3,
            ..DiskStats::default()
        };
        assert_eq!(missing_reason(&before, &before), None);
        let evicting = DiskStats {
            evicted_files: 4,
            ..before
        };
        let why = missing_reason(&before, &evicting).unwrap();
        assert!(why.contains("1.0 GiB"), "{why}");
        let late = DiskStats { busy: 1, ..before };
        assert!(missing_reason(&before, &late).unwrap().contains("slower"));
    }

    #[test]
    fn a_name_with_a_line_break_is_left_out_of_the_hints() {
        let files = ["/m/a", "/m/b\nc", "/m/d"].map(PathBuf::from);
        assert_eq!(hint_list(&files), b"/m/a\n/m/d\n");
    }
}
