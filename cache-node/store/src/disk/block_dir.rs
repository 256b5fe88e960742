//! The blocks of one directory. All operations run on the calling thread.

mod room;
mod scan;
mod unseal;

use std::io;
use std::path::Path;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicU32, AtomicU64, Ordering};
use std::time::{Instant, SystemTime};

use millpond_disk::{DirLock, DiskError};
use millpond_proto::{BlockId, ClusterId};
use parking_lot::{Mutex, MutexGuard, RwLock};
use tracing::{debug, warn};

pub use self::room::DiskReserve;
use crate::admission::{Admission, RefusalReason};
use crate::block::{Block, Hit, has_expired};
use crate::policy::{Demand, Policy};
use crate::stats::{AtomicCounter, DiskCounters};

use super::DiskConfig;
use super::codec::BlockCodec;
use super::files::{DiskFiles, OpenBlockFile, ReadFrom};
use super::format::{self, BlockReadError};
use super::index::{BlockEntry, BlockIndex, EvictedBlocks};
use super::layout::BlockPaths;
use super::monitor::{DiskAccess, DiskMonitor, DiskOperation};
use super::open_files::OpenFiles;
use super::shared_file::SharedFile;
use super::write_route::WriteRoute;

/// The blocks of one directory: their files, the index of them, and the space that they take.
///
/// A call may take as long as the disk does, unless its comment says that it never waits.
#[derive(Debug)]
pub(super) struct BlockDir {
    pub(super) layout: BlockPaths,
    pub(super) codec: BlockCodec,
    pub(super) files: DiskFiles,
    pub(super) monitor: DiskMonitor,
    pub(super) counters: DiskCounters,
    pub(super) cluster: Option<ClusterId>,
    /// Keeps other processes out of the directory.
    pub(super) lock: Mutex<DirLock>,
    /// Never locked during a file operation.
    index: Mutex<BlockIndex>,
    scan: scan::ScanState,
    capacity: u64,
    /// The capacity, or less while the file system is almost full.
    limit: AtomicU64,
    /// The space that an operator leaves to other programs.
    pub(super) reserve: OnceLock<DiskReserve>,
    /// Time at which waiting and evicting last failed to make room for a block.
    found_full: Mutex<Option<Instant>>,
    /// Shared by all who take blocks from the index, until their files are gone. So its exclusive
    /// holder finds no such file in `used`. Locked before `names`.
    removing: RwLock<()>,
    /// One lock for each top-level directory, for the names below it and for making the entries of
    /// their blocks ready. Locked before the index, and never two at a time.
    names: [Mutex<()>; 256],
    /// Each lets one of the blocks that it stands for be unsealed. Locked before all others.
    unsealing: [Mutex<()>; 8],
    /// Bytes of all files, including those being written.
    used: AtomicU64,
    next_number: AtomicU32,
    pub(super) open_files: OpenFiles,
    /// Blocks with an expiry time that the scan of the directory found.
    found_expiries: Mutex<Vec<(SystemTime, BlockId)>>,
}

/// A block that is about to be read.
#[derive(Debug)]
pub(super) struct FoundEntry {
    pub(super) entry: BlockEntry,
    pub(super) from: ReadFrom,
}

impl BlockDir {
    /// Locks the directory. Its [`scan`](Self::scan) must follow.
    pub(super) fn open(config: DiskConfig) -> Result<Self, DiskError> {
        let monitor = DiskMonitor::new(&config);
        let layout = BlockPaths::new(config.dir);
        // Locked before the scan, which removes damaged files: another process may still use the directory.
        let lock = layout.claim(config.cluster.as_ref())?;
        let codec = BlockCodec::new(config.key);
        codec.adopt(layout.dir())?;
        Ok(Self {
            layout,
            codec,
            files: DiskFiles::new(monitor.dir(), config.faults),
            monitor,
            counters: DiskCounters::default(),
            cluster: config.cluster,
            lock: Mutex::new(lock),
            index: Mutex::new(BlockIndex::new(config.capacity)),
            scan: scan::ScanState::default(),
            capacity: config.capacity,
            limit: AtomicU64::new(config.capacity),
            reserve: OnceLock::new(),
            found_full: Mutex::default(),
            removing: RwLock::default(),
            names: [const { Mutex::new(()) }; 256],
            unsealing: Default::default(),
            used: AtomicU64::new(0),
            next_number: AtomicU32::new(0),
            open_files: OpenFiles::new(),
            found_expiries: Mutex::default(),
        })
    }

    /// Locks the index. Never waits for the disk.
    pub(super) fn index(&self) -> MutexGuard<'_, BlockIndex> {
        self.index.lock()
    }

    /// Locks the names of the files around that of the block.
    fn lock_names(&self, id: &BlockId) -> MutexGuard<'_, ()> {
        self.names[usize::from(id.file.0[0])].lock()
    }

    /// Reports whether the block is complete and the disk admits reads. Never waits.
    pub(super) fn contains(&self, id: &BlockId) -> bool {
        self.monitor.admits_read(id) && self.index().is_ready(id)
    }

    /// Finds a complete block for a read `from` there, and counts that as a use. Returns `None`
    /// while reads bypass the disk. Never waits.
    pub(super) fn find(&self, id: &BlockId, from: ReadFrom) -> Option<FoundEntry> {
        let is_admitted = self.monitor.admits_read(id);
        let entry = is_admitted.then(|| self.index().get_ready(id))??;
        Some(FoundEntry { entry, from })
    }

    /// Removes the block if its expiry time has passed.
    pub(super) fn remove_expired(&self, id: &BlockId) {
        let entry = self.index().peek(id).copied();
        if let Some(entry) = entry.filter(|it| has_expired(it.expires_at())) {
            self.remove_counted(id, Some(&entry), &self.counters.removed);
        }
    }

    /// Returns the blocks with an expiry time that the scan has found since the last call.
    pub(super) fn take_expiries(&self) -> Vec<(SystemTime, BlockId)> {
        std::mem::take(&mut *self.found_expiries.lock())
    }

    /// Reads and verifies a range of a block. Returns `None` if that is not possible.
    pub(super) fn read(
        &self,
        id: &BlockId,
        offset: u32,
        len: u32,
        found: &FoundEntry,
    ) -> Option<Hit> {
        self.read_file(id, found, |file, entry| {
            self.codec
                .read(&file, id, entry.file_len.into(), offset, Some(len))
        })
    }

    /// Reads and verifies a whole block with its policy and expiry time. Returns `None` if that is not possible. Drops
    /// a damaged block.
    pub(super) fn read_whole(&self, id: &BlockId) -> Option<Block> {
        self.read_file(id, &self.find(id, ReadFrom::Disk)?, |file, entry| {
            let hit = self.codec.read(&file, id, entry.file_len.into(), 0, None)?;
            Ok(hit.map(|hit| Block {
                data: hit.data,
                checksums: hit.checksums.into(),
                policy: entry.policy,
                demand: Demand::default(),
                expires_at: entry.expires_at(),
            }))
        })
    }

    /// Opens the file of a block and reads its footer. Does not read the pages. Returns `None` if that
    /// is not possible.
    pub(super) fn open_file(&self, id: &BlockId, found: &FoundEntry) -> Option<SharedFile> {
        self.read_file(id, found, |file, entry| {
            let (len, checks) = self.codec.read_checks(&file, id, entry.file_len.into())?;
            Ok(Some(SharedFile {
                file: file.into_file(),
                start: 0,
                len,
                checks,
            }))
        })
    }

    /// Opens the block's file and returns the result of `read`.
    ///
    /// A read from the disk reports its outcome to the breaker, and drops a block that is damaged
    /// or unreadable. A read from the cache that fails has no effect, and never waits.
    pub(super) fn read_file<T>(
        &self,
        id: &BlockId,
        FoundEntry { entry, from }: &FoundEntry,
        read: impl Fn(OpenBlockFile<'_>, &BlockEntry) -> Result<Option<T>, BlockReadError>,
    ) -> Option<T> {
        if has_expired(entry.expires_at()) {
            if *from == ReadFrom::Disk {
                self.remove_counted(id, Some(entry), &self.counters.removed);
            }
            return None;
        }
        let path = self.layout.block_path(id);
        if *from == ReadFrom::Cache {
            return read(self.files.open_cached(&path)?, entry).ok()?;
        }
        let operation = self.monitor.start_read(id);
        let opened = self.files.open(&path).map_err(BlockReadError::from);
        match opened.and_then(|file| read(file, entry)) {
            Ok(result) => {
                operation.succeeded();
                result
            }
            // The block was evicted, or has got another file, between the look-up and the read.
            Err(_) if !self.is_current(id, entry) => {
                drop(operation);
                self.read_file(id, &self.find(id, ReadFrom::Disk)?, read)
            }
            Err(error) => {
                if self.handle_read_error(id, error, operation) {
                    self.drop_block(id, Some(entry));
                }
                None
            }
        }
    }

    /// Reports whether `entry` describes the block's file. Waits while that file is being replaced.
    fn is_current(&self, id: &BlockId, entry: &BlockEntry) -> bool {
        let _names = self.lock_names(id);
        self.index().is_current(id, entry)
    }

    /// Logs and counts a failed read, and ends its `operation` with the result for the breaker. Returns `true` if the
    /// caller must drop the block.
    pub(super) fn handle_read_error(
        &self,
        id: &BlockId,
        error: BlockReadError,
        operation: DiskOperation<'_>,
    ) -> bool {
        let dir = self.monitor.dir().display();
        match error {
            BlockReadError::Damaged(why) => {
                self.counters.corrupt.inc();
                warn!(block = %id, %dir, why, "damaged block dropped");
                // The disk has answered. One damaged block is no reason to bypass the others.
                operation.succeeded();
                true
            }
            // The block may be intact, so it stays. `operation` is dropped without a result, so the breaker does not
            // count this.
            BlockReadError::Io(error) if is_process_limit(&error) => {
                debug!(block = %id, %dir, %error, "cannot read a block now");
                false
            }
            BlockReadError::Io(error) => {
                self.counters.errors.inc();
                warn!(block = %id, %dir, %error, "unreadable block dropped");
                operation.failed(&error);
                true
            }
        }
    }

    /// Writes a block and evicts others if there is no room. Counts the outcome.
    pub(super) fn write(&self, id: BlockId, block: &Block, route: WriteRoute) -> Admission {
        self.counters
            .count_insert(self.write_making_room(id, block, route))
    }

    /// Reserves the space of the block's file, writes the file under `tmp/`, and renames it. Returns the outcome
    /// without counting it.
    fn try_write(&self, id: BlockId, block: &Block, route: WriteRoute) -> Admission {
        let size = self.codec.footprint(block.data.len());
        // The index stores the length of a file in 32 bits.
        if size > self.capacity || u32::try_from(size).is_err() {
            return Admission::Refused(RefusalReason::TooLarge);
        }
        if !self.monitor.admits(DiskAccess::Write) {
            return Admission::Refused(RefusalReason::Bypassed);
        }
        if self.is_scanning() {
            return Admission::Refused(match self.is_scan_hanging() {
                true => RefusalReason::Bypassed,
                false => RefusalReason::Busy,
            });
        }
        let operation = self.monitor.start(DiskAccess::Write);
        let entry = BlockEntry::new(
            self.next_number(),
            self.codec.file_len(block.len()) as u32,
            size,
            block.policy,
            block.expires_at,
        );
        if let Err(admission) = self.reserve_room(id, &entry, block.demand) {
            return admission;
        }
        let tmp = self.layout.tmp_path(entry.number.into());
        let written = self
            .codec
            .write(&self.files, &tmp, &id, block, route)
            .and_then(|()| self.publish(&id, &entry, &tmp));
        match written {
            Ok(admission) => {
                operation.succeeded();
                admission
            }
            Err(error) => {
                self.undo_reserve(&id, &entry, &tmp);
                // A full disk is not a failing one.
                if !millpond_disk::is_full(&error) {
                    self.counters.errors.inc();
                    if !is_process_limit(&error) {
                        operation.failed(&error);
                    }
                }
                Admission::Refused(RefusalReason::from_error(&error))
            }
        }
    }

    /// Returns the number for a new entry. It repeats long after the last reader of the old one.
    fn next_number(&self) -> u32 {
        self.next_number.fetch_add(1, Ordering::Relaxed)
    }

    /// Gives a complete block another policy, in the index and in its file. Returns false if the directory lacks the block,
    /// or it has that policy.
    pub(super) fn set_policy(&self, id: &BlockId, policy: Policy) -> bool {
        let _operation = self.monitor.start(DiskAccess::Write);
        let _removing = self.removing.read();
        let names = self.lock_names(id);
        let Some((entry, evicted)) = self.index().set_policy(id, policy) else {
            return false;
        };
        let mode = format::file_mode(entry.policy, entry.expires_at());
        if let Err(error) = self.files.set_mode(&self.layout.block_path(id), mode) {
            debug!(block = %id, %error, "the block's new policy will not survive a restart");
        }
        drop(names);
        self.remove_evicted(evicted);
        true
    }

    /// Removes a block on request.
    pub(super) fn remove(&self, id: &BlockId) {
        self.discover(id);
        self.remove_counted(id, None, &self.counters.removed);
    }

    /// Drops a block that cannot be read. If `entry` is given, a later entry of the same block stays.
    pub(super) fn drop_block(&self, id: &BlockId, entry: Option<&BlockEntry>) {
        self.remove_counted(id, entry, &self.counters.dropped);
    }

    /// Removes a block with its file, and counts that in `counter`. If `only` is given, a later entry of the same block
    /// stays.
    fn remove_counted(&self, id: &BlockId, only: Option<&BlockEntry>, counter: &AtomicCounter) {
        let _operation = self.monitor.start(DiskAccess::Write);
        let _removing = self.removing.read();
        let _names = self.lock_names(id);
        let removed = match only {
            Some(entry) => self.index().remove_exactly(id, entry),
            None => self.index().remove(id),
        };
        if let Some(entry) = removed
            && self.remove_file(id, &entry)
        {
            counter.inc();
        }
    }

    /// Forgets all blocks after their directory was removed.
    pub(super) fn forget_all(&self) {
        let _removing = self.removing.read();
        let all = self.index().truncate(0);
        for (_, entry) in all {
            // The writer of an incomplete file gives its space back itself.
            if entry.is_ready {
                self.sub_used(entry.size());
                self.counters.lost.inc();
            }
        }
        self.open_files.clear();
    }

    /// Returns the size of all files in bytes.
    pub(super) fn used(&self) -> u64 {
        self.used.load(Ordering::Relaxed)
    }

    /// Returns the limit in bytes.
    pub(super) const fn capacity(&self) -> u64 {
        self.capacity
    }

    /// Reserves space for the entry and adds it to the index, and evicts others if necessary. If there is no space or
    /// the block is already there, returns the outcome of the whole insert as an error.
    fn reserve_room(
        &self,
        id: BlockId,
        entry: &BlockEntry,
        demand: Demand,
    ) -> Result<(), Admission> {
        let limit = self.limit.load(Ordering::Relaxed);
        let mut inserted = Ok(());
        self.evict(|index| {
            let mut evicted = Vec::new();
            if index.peek(&id).is_some() {
                inserted = Err(Admission::Present);
            } else if entry.size() > limit {
                inserted = Err(Admission::Refused(RefusalReason::Full));
            } else if !index.insert(id, *entry, demand, &mut evicted) {
                inserted = Err(Admission::Refused(RefusalReason::Held));
            }
            evicted
        });
        inserted?;
        if self.try_add_used(entry.size(), limit) {
            return Ok(());
        }
        // Others may still be removing the files whose room the index has given to this block.
        let _all_removed = self.removing.write();
        if self.try_add_used(entry.size(), limit) {
            return Ok(());
        }
        // A block that is being written was evicted from the index, but its file still takes space until its writer
        // ends.
        self.index().remove_exactly(&id, entry);
        Err(Admission::Refused(RefusalReason::Busy))
    }

    /// Removes the files of the blocks that `pick` takes from the index.
    fn evict(&self, pick: impl FnOnce(&mut BlockIndex) -> EvictedBlocks) {
        let _removing = self.removing.read();
        let evicted = pick(&mut self.index());
        self.remove_evicted(evicted);
    }

    /// Removes the files of blocks that the index has evicted, and counts them.
    fn remove_evicted(&self, evicted: EvictedBlocks) {
        for (id, entry) in evicted {
            let _names = self.lock_names(&id);
            if self.remove_file(&id, &entry) {
                self.counters.evictions.inc();
            }
        }
    }

    /// Renames the complete file `tmp` to the block's name, from which on the block can be read. If the entry was
    /// evicted in the meantime, removes the file instead.
    fn publish(&self, id: &BlockId, entry: &BlockEntry, tmp: &Path) -> io::Result<Admission> {
        let _names = self.lock_names(id);
        // Otherwise the file could replace that of a later entry.
        if !self.index().is_current(id, entry) {
            self.unlink(tmp, entry.size())?;
            return Ok(Admission::Evicted);
        }
        // Renamed first: readers do not lock the names, and expect a file as soon as the entry is ready.
        let path = self.layout.block_path(id);
        match self.files.rename(tmp, &path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                self.layout.ensure_parent(&self.files, id)?;
                self.files.rename(tmp, &path)?;
            }
            renamed => renamed?,
        }
        if let Some(current) = self.index().peek(id)
            && current.number == entry.number
        {
            current.is_ready = true;
            return Ok(Admission::Accepted);
        }
        self.unlink_block(id, entry);
        Ok(Admission::Evicted)
    }

    /// Removes the entry and the temporary file of a write that failed.
    fn undo_reserve(&self, id: &BlockId, entry: &BlockEntry, tmp: &Path) {
        let _removing = self.removing.read();
        self.index().remove_exactly(id, entry);
        if self.unlink(tmp, entry.size()).is_err() {
            // The file still takes space, so it stays in `used`. The next start removes it.
            self.counters.errors.inc();
        }
    }

    /// Removes the file of an entry that has left the index. Returns `false` if the file is still being written; its
    /// writer then removes it. The names must be locked.
    fn remove_file(&self, id: &BlockId, entry: &BlockEntry) -> bool {
        if !entry.is_ready {
            return false;
        }
        self.open_files.close(id);
        // The block may have come back since it left. The name then belongs to its new entry.
        let is_back = self.index().is_ready(id);
        match is_back {
            true => self.sub_used(entry.size()),
            false => self.unlink_block(id, entry),
        }
        true
    }

    /// Removes the file with the block's name, and its directory if that is empty then. The names
    /// must be locked.
    fn unlink_block(&self, id: &BlockId, entry: &BlockEntry) {
        if let Err(error) = self.unlink(&self.layout.block_path(id), entry.size()) {
            // The file still takes space, so it stays in `used`. A restart finds the block again.
            self.counters.errors.inc();
            let dir = self.monitor.dir().display();
            warn!(block = %id, %dir, %error, "cannot remove a block");
        }
        self.scan.removals.fetch_add(1, Ordering::Release);
        self.layout.remove_empty_parent(id);
    }

    /// Removes a file of `size` bytes and subtracts them from `used`. If the file is still there afterwards, returns
    /// the error and leaves `used` as it is.
    fn unlink(&self, path: &Path, size: u64) -> io::Result<()> {
        match self.files.remove(path) {
            // A read-only file system refuses to unlink even a file that does not exist. So only a file that is there
            // counts as an error.
            Err(error) if !DiskFiles::is_gone(path) => return Err(error),
            Ok(()) | Err(_) => {}
        }
        self.sub_used(size);
        Ok(())
    }

    /// Adds the space of a file to `used` unless the sum exceeds `limit`. Reports whether it did.
    fn try_add_used(&self, size: u64, limit: u64) -> bool {
        let add = |used: u64| Some(used + size).filter(|sum| *sum <= limit);
        (self
            .used
            .try_update(Ordering::Relaxed, Ordering::Relaxed, add))
        .is_ok()
    }

    /// Subtracts the space of a file from `used`.
    fn sub_used(&self, size: u64) {
        self.used.fetch_sub(size, Ordering::Relaxed);
    }
}

/// Reports whether an error is due to a limit of this process, such as its open files, and not to the disk.
fn is_process_limit(error: &io::Error) -> bool {
    use rustix::io::Errno;

    let errno = Errno::from_io_error(error);
    matches!(errno, Some(Errno::MFILE | Errno::NFILE | Errno::NOMEM))
}

#[cfg(test)]
mod tests {
    use millpond_proto::FileId;

    use super::*;

    #[test]
    fn a_block_that_is_written_before_a_scan_finds_it_counts_once() {
        let dir = tempfile::tempdir().unwrap();
        let blocks = BlockDir::open(DiskConfig::new(dir.path().into(), 1 << 20, None)).unwrap();
        blocks.scan(u64::MAX, &Default::default()).unwrap();
        let id = BlockId::new(FileId([1; 16]), 0);
        let written = blocks.write(id, &Block::new(vec![7; 1000].into()), WriteRoute::PageCache);
        assert_eq!(written, Admission::Accepted);
        let used = blocks.used();
        blocks.scan(u64::MAX, &Default::default()).unwrap();
        assert_eq!(blocks.used(), used);
    }

    #[test]
    fn a_lower_limit_evicts_pinned_blocks_last_and_can_be_raised_again() {
        let dir = tempfile::tempdir().unwrap();
        let blocks = BlockDir::open(DiskConfig::new(dir.path().into(), 1 << 20, None)).unwrap();
        blocks.scan(u64::MAX, &Default::default()).unwrap();
        let id = |index| BlockId::new(FileId([1; 16]), index);
        let write = |index, policy| {
            let block = Block {
                policy,
                ..Block::new(vec![7; 10_000].into())
            };
            blocks.write(id(index), &block, WriteRoute::PageCache)
        };
        write(0, Policy::Pin);
        for index in 1..60 {
            assert_eq!(write(index, Policy::ScanResistant), Admission::Accepted);
        }
        blocks.set_limit(200_000);
        assert!((150_000..=200_000).contains(&blocks.used()) && blocks.contains(&id(0)));
        blocks.set_limit(0);
        assert_eq!(blocks.used(), 0);
        assert_eq!(
            write(0, Policy::Pin),
            Admission::Refused(RefusalReason::Full)
        );
        blocks.set_limit(1 << 20);
        for index in 0..60 {
            write(index, Policy::ScanResistant);
        }
        assert_eq!(blocks.index().len(), 60);
    }

    /// Returns a directory of 1 MiB with one block of `len` bytes, and a function that writes it.
    fn with_block(dir: &Path, len: usize) -> (BlockDir, BlockId, impl Fn(&BlockDir) -> Admission) {
        let blocks = BlockDir::open(DiskConfig::new(dir.into(), 1 << 20, None)).unwrap();
        blocks.scan(u64::MAX, &Default::default()).unwrap();
        let id = BlockId::new(FileId([1; 16]), 0);
        let block = Block::new(vec![7; len].into());
        let write = move |blocks: &BlockDir| blocks.write(id, &block, WriteRoute::PageCache);
        assert_eq!(write(&blocks), Admission::Accepted);
        (blocks, id, write)
    }

    #[test]
    fn a_block_that_comes_back_before_its_old_file_is_removed_keeps_its_new_one() {
        let dir = tempfile::tempdir().unwrap();
        let (blocks, id, write) = with_block(dir.path(), 1000);
        let used = blocks.used();
        let evicted = blocks.index().truncate(0);
        assert_eq!(write(&blocks), Admission::Accepted);
        blocks.remove_evicted(evicted);
        assert!(blocks.read_whole(&id).is_some());
        assert_eq!(blocks.used(), used);
    }

    #[test]
    fn a_write_waits_for_the_room_that_another_thread_is_making() {
        let dir = tempfile::tempdir().unwrap();
        let (blocks, _, write) = with_block(dir.path(), 600_000);
        std::thread::scope(|scope| {
            let removing = blocks.removing.read();
            let evicted = blocks.index().truncate(0);
            let writer = scope.spawn(|| write(&blocks));
            // A waiting writer keeps out further readers.
            while blocks.removing.try_read().is_some() && !writer.is_finished() {
                std::thread::yield_now();
            }
            blocks.remove_evicted(evicted);
            drop(removing);
            assert_eq!(writer.join().unwrap(), Admission::Accepted);
        });
    }
}
