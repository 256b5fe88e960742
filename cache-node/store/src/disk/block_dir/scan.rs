//! Finds the blocks that an earlier process left in a directory: all by a scan, and meanwhile
//! single ones by their ids. Until the scan ends, the free room is unknown and nothing is written.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Instant, UNIX_EPOCH};

use millpond_disk::{CacheLimit, DiskError, Room};
use millpond_proto::BlockId;
use parking_lot::Mutex;
use tokio_util::sync::CancellationToken;
use tracing::warn;

use super::BlockDir;
use crate::disk::format;
use crate::disk::index::BlockEntry;
use crate::disk::monitor::DiskAccess;
use crate::policy::{Demand, Policy};

/// Number of read limits for which a scan may hang before nobody waits for it. Its remaining blocks
/// then look evicted to catalog and quotas, which a short pause of the disk must not cause.
const SCAN_HANG_LIMITS: u32 = 30;

/// The state of a directory's scan.
#[derive(Debug, Default)]
pub(super) struct ScanState {
    has_ended: AtomicBool,
    /// The time at which the scan last came to a file.
    advanced: Mutex<Option<Instant>>,
    /// The bytes that were evicted because the file system was short of room.
    given_up: AtomicU64,
    /// True if a load has begun since the directory was opened.
    has_load: AtomicBool,
    /// The number of removed block files. It changes while the names are locked.
    pub(super) removals: AtomicU64,
}

impl BlockDir {
    /// Reports whether the index may lack blocks that are on the disk. Never waits.
    pub(in crate::disk) fn is_scanning(&self) -> bool {
        !self.scan.has_ended.load(Ordering::Acquire)
    }

    /// Reports whether the scan has stood still for so long that nobody waits for it. Never waits.
    pub(in crate::disk) fn is_scan_hanging(&self) -> bool {
        let limit = self.monitor.limit(DiskAccess::Read);
        // The monitor leaves out the pauses of this process, but its late read may be a client's.
        self.monitor.has_late(DiskAccess::Read, SCAN_HANG_LIMITS)
            && self
                .scan
                .advanced
                .lock()
                .is_none_or(|at| at.elapsed() / SCAN_HANG_LIMITS >= limit)
    }

    /// Evicts as many bytes of unpinned blocks as the file system lacks. That needs no true total,
    /// so `limit` is told that the directory was full when it was opened.
    pub(in crate::disk) fn give_way_during_scan(&self, limit: &mut CacheLimit) {
        let given_up = &self.scan.given_up;
        let assumed = Room {
            bytes: self
                .capacity
                .saturating_sub(given_up.load(Ordering::Relaxed)),
            files: u32::MAX.into(),
        };
        let allowed = limit.check(assumed, Room::default()).bytes;
        if allowed < assumed.bytes {
            self.evict(|index| {
                let evicted = index.evict_for(assumed.bytes - allowed, Policy::Pin, Demand::Read);
                let bytes = evicted.iter().map(|(_, entry)| entry.size()).sum();
                given_up.fetch_add(bytes, Ordering::Relaxed);
                evicted
            });
        }
    }

    /// Lets loaded blocks take the room of held ones that are not used from now on. Never waits.
    pub(in crate::disk) fn begin_load(&self) {
        self.scan.has_load.store(true, Ordering::Relaxed);
        self.index().begin_load();
    }

    /// Adds all block files to the index, unless `stop` is cancelled first. Removes those beyond
    /// `max_blocks`, and the oldest beyond the capacity. Goes on after an error, and returns the first.
    pub(in crate::disk) fn scan(
        &self,
        max_blocks: u64,
        stop: &CancellationToken,
    ) -> Result<(), DiskError> {
        let first_error = std::sync::OnceLock::new();
        let fail = |path: &Path, source: io::Error| {
            self.counters.errors.inc();
            first_error.get_or_init(|| DiskError::Io {
                doing: "scan",
                path: path.to_owned(),
                source,
            });
        };
        let list = |dir: &Path| {
            let listed = self.list(dir).map_err(|error| fail(dir, error));
            listed
                .unwrap_or_default()
                .into_iter()
                .take_while(|_| !stop.is_cancelled())
        };
        let mut by_age = self.layout.dir().scan(|fan| {
            let mut found = Vec::new();
            for file in list(fan).flat_map(|dir| list(&dir)) {
                *self.scan.advanced.lock() = Some(Instant::now());
                let Some(id) = block_id(&file) else {
                    warn!(path = %file.display(), "not a block file, ignored");
                    continue;
                };
                match self.add_file(&id, &file) {
                    Ok(_) if self.index().len() > max_blocks => {
                        self.evict(|index| index.truncate(max_blocks));
                    }
                    Ok(written_ns) => found.extend(written_ns.map(|at| (at, id))),
                    Err(error) => fail(&file, error),
                }
            }
            Ok(found)
        })?;
        if stop.is_cancelled() {
            return Ok(());
        }
        by_age.sort_unstable();
        for (_, id) in by_age {
            self.index().move_to_back(&id);
        }
        // Otherwise all blocks would seem to have been used since that load began.
        if self.scan.has_load.load(Ordering::Relaxed) {
            self.index().begin_load();
        }
        self.evict(|index| index.trim());
        self.scan.has_ended.store(true, Ordering::Release);
        first_error.into_inner().map_or(Ok(()), Err)
    }

    /// Adds a block to the index if it has a file that the scan has not reached.
    pub(in crate::disk) fn discover(&self, id: &BlockId) {
        if self.is_scanning() && self.monitor.admits(DiskAccess::Read) && !self.contains(id) {
            // The scan will meet the same error, and report it.
            let _ = self.add_file(id, &self.layout.block_path(id));
        }
    }

    /// Adds the file of a block to the index by its length and permission bits, unless it is there
    /// already. Returns when it was written, in Unix nanoseconds; `None` if there is no such block.
    fn add_file(&self, id: &BlockId, file: &Path) -> io::Result<Option<u64>> {
        let _operation = self.monitor.start_read(id);
        let removals = self.scan.removals.load(Ordering::Acquire);
        let metadata = match fs::metadata(file) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            metadata => metadata?,
        };
        // In another directory the block would never be found by its id.
        let len = u32::try_from(metadata.len())
            .ok()
            .filter(|len| self.codec.is_file_len(u64::from(*len)));
        let Some(len) = len.filter(|_| self.layout.block_path(id).as_os_str() == file.as_os_str())
        else {
            warn!(block = %id, "damaged block file removed");
            return fs::remove_file(file).map(|()| None);
        };
        let written = metadata.modified()?.duration_since(UNIX_EPOCH);
        let written_ns = written.unwrap_or_default().as_nanos() as u64;
        let _names = self.lock_names(id);
        if self.index().peek(id).is_some() {
            return Ok(Some(written_ns));
        }
        if self.scan.removals.load(Ordering::Acquire) != removals && !file.exists() {
            return Ok(None);
        }
        let mut entry = BlockEntry::new(
            self.next_number(),
            len,
            len.into(),
            format::policy_of(&metadata),
            format::expiry_of(&metadata),
        );
        entry.is_ready = true;
        self.counters.found.inc();
        self.used.fetch_add(entry.size(), Ordering::Relaxed);
        if entry.size() > self.capacity {
            self.unlink_block(id, &entry);
            self.counters.evictions.inc();
            return Ok(None);
        }
        self.index().add_found(*id, entry);
        if let Some(expires_at) = entry.expires_at() {
            self.found_expiries.lock().push((expires_at, *id));
        }
        Ok(Some(written_ns))
    }

    /// Returns the ids of all block files below `fan`, one of the 256 top-level directories.
    pub(in crate::disk) fn block_ids(&self, fan: &Path) -> io::Result<Vec<BlockId>> {
        let mut ids = Vec::new();
        for dir in self.list(fan)? {
            ids.extend(self.list(&dir)?.iter().filter_map(|file| block_id(file)));
        }
        Ok(ids)
    }

    /// Returns the paths in a directory, or none if it does not exist.
    fn list(&self, dir: &Path) -> io::Result<Vec<PathBuf>> {
        // Not reported as a success, which would reset the count of failed reads: names come from
        // the kernel's memory even when the disk fails.
        let _operation = self.monitor.start(DiskAccess::Read);
        match self.files.list(dir) {
            // Directories come with their first block, and go with their last.
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Vec::new()),
            listed => listed,
        }
    }
}

/// Returns the block that the file name stands for, or `None` for a foreign file.
fn block_id(file: &Path) -> Option<BlockId> {
    file.file_name()?.to_str()?.parse().ok()
}
