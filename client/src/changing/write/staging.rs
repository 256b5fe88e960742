//! Disk space and memory for bytes that are written and not in a store yet.
//!
//! | module | holds |
//! |---|---|
//! | `staged`, `buffer` | the written bytes of one draft, in a file or in memory |
//! | `part_buffers`, `filled_parts` | memory for the parts of uploads; parts that are copied there as they are written |

pub(super) mod buffer;
mod filled_parts;
pub(super) mod part_buffers;
pub(super) mod staged;

use std::fs::{File, OpenOptions};
use std::io;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

use millpond_disk::DirectWrites;
use millpond_disk::{RoomWaiter, is_full, make_private_dir};
use millpond_proto::budget::ByteBudget;
use parking_lot::Mutex;
use tokio::sync::{Semaphore, SemaphorePermit};

use crate::changing::notes::NoteDirectory;
use crate::data::budget::WriteBudget;
use crate::data::memory::{LocalMemory, TierReservation};
use crate::records::SharedRecords;

use super::recovery::lost::LostWrites;
use super::recovery::note;
use super::recovery::unsent::UnsentDir;
use part_buffers::PartBuffers;

/// Bytes per second that the page cache takes. A program waits for each write, so slower direct ones do not pay.
const PAGE_CACHE_RATE: u64 = 1_000_000_000;

/// Number of slower direct writes that a fast one excuses. On a busy host, most writes to a fast disk wait for a CPU.
const EXCUSED_PER_FAST_WRITE: u32 = 16;

/// The staging directory and the budgets of one client.
///
/// All drafts together stay within the budgets. A draft that ends gives its share back.
// Files that could not be sent count against the same limit. So they cannot grow unnoticed. Only those that nobody
// has finished are deleted to make room.
#[derive(Debug)]
pub(crate) struct Staging {
    /// The notes beside the staging files; `None` if no directory is configured. The files then have no names, and lie
    /// in the system's directory for temporary files.
    notes: Option<NoteDirectory>,
    /// The records in which drafts are saved for the next process, if there will be one.
    records: OnceLock<Arc<SharedRecords>>,
    /// The id of the present boot.
    boot: String,
    disk: ByteBudget,
    /// Percentage of the disk that stays free.
    reserve: u8,
    /// Disk space of files that could not be sent. It counts as staged.
    unsent: AtomicU64,
    pub(crate) lost: LostWrites,
    room: RoomWaiter,
    freeing: Mutex<()>,
    /// Memory for all short drafts.
    memory: ByteBudget,
    /// Memory for staging files, if no directory is writable.
    memory_files: ByteBudget,
    has_warned: AtomicBool,
    /// Memory for parts that are being uploaded, in KiB.
    sending: Semaphore,
    /// The total of that memory, in KiB.
    sending_kib: u32,
    /// Buffers for these parts.
    pub(crate) buffers: Arc<PartBuffers>,
    /// The memory tier, which lends both.
    tier: Arc<LocalMemory>,
    pub(crate) direct: DirectWrites,
}

/// Least memory for staging files if no directory is writable. One file at a time can be sent through it.
const LEAST_MEMORY_FILES: u64 = 32 << 20;
/// Most memory for such files.
const MOST_MEMORY_FILES: u64 = 128 << 20;

/// Bytes that may be staged whatever the reserve is, so that files can still be streamed to a store.
const STAGED_DESPITE_RESERVE: u64 = 256 << 20;

/// Least memory that a draft borrows from the tier, in bytes.
const LEAST_LENT: u64 = 4 << 10;

impl Staging {
    /// Returns the staging in `dir`, with at most `limit` bytes on disk and the `memory` that `tier` lends. Nothing is
    /// created before it is needed.
    pub(crate) fn new(
        dir: Option<PathBuf>,
        limit: u64,
        reserve: u8,
        memory: WriteBudget,
        tier: &Arc<LocalMemory>,
    ) -> Arc<Self> {
        let sending_kib = u32::try_from(memory.sending >> 10).unwrap_or(u32::MAX);
        let room = RoomWaiter::new(dir.clone().unwrap_or_else(std::env::temp_dir));
        Arc::new(Self {
            notes: dir.map(NoteDirectory::new),
            records: OnceLock::new(),
            boot: note::boot_id(),
            disk: ByteBudget::new(limit),
            reserve,
            unsent: AtomicU64::new(0),
            lost: LostWrites::default(),
            room,
            freeing: Mutex::new(()),
            memory: ByteBudget::new(memory.drafts),
            memory_files: ByteBudget::new(
                memory
                    .sending
                    .clamp(LEAST_MEMORY_FILES, MOST_MEMORY_FILES)
                    .min(limit),
            ),
            has_warned: AtomicBool::new(false),
            sending: Semaphore::new(sending_kib as usize),
            sending_kib,
            buffers: PartBuffers::new(tier, memory.sending),
            tier: Arc::clone(tier),
            direct: DirectWrites::new(PAGE_CACHE_RATE, EXCUSED_PER_FAST_WRITE),
        })
    }

    /// Reports whether the disk keeps its reserve if `more` bytes are staged.
    fn keeps_reserve(&self, more: u64) -> bool {
        if self.reserve == 0 || self.disk.used().saturating_add(more) <= STAGED_DESPITE_RESERVE {
            return true;
        }
        let space = self
            .notes
            .as_ref()
            .and_then(|notes| rustix::fs::statvfs(notes.dir()).ok());
        space.is_none_or(|space| {
            space.f_bavail.saturating_sub(more / space.f_frsize.max(1))
                >= space.f_blocks / 100 * u64::from(self.reserve)
        })
    }

    /// Returns the limit for all staging files together, in bytes.
    pub(crate) const fn limit(&self) -> u64 {
        self.disk.limit()
    }

    /// Returns the notes beside the staging files; `None` if the files have no names.
    pub(crate) const fn notes(&self) -> Option<&NoteDirectory> {
        self.notes.as_ref()
    }

    /// Returns the records in which drafts are saved.
    pub(crate) fn records(&self) -> Option<&Arc<SharedRecords>> {
        self.records.get()
    }

    /// Sets the records in which drafts and lost writes are saved, unless there are some.
    pub(crate) fn set_records(&self, records: &Arc<SharedRecords>) {
        if self.records.set(Arc::clone(records)).is_ok() {
            self.lost.save_in(records);
        }
    }

    /// Returns the id of the present boot.
    pub(crate) fn boot(&self) -> &str {
        &self.boot
    }

    /// Returns the directory for files that could not be sent.
    pub(crate) fn unsent(&self) -> Option<UnsentDir> {
        self.notes
            .as_ref()
            .map(|notes| UnsentDir::in_dir(notes.dir()))
    }

    /// Counts the disk space of files that could not be sent. Returns whether it has shrunk since the last call. Blocks
    /// the thread.
    pub(crate) fn count_unsent(&self) -> bool {
        let now = self.unsent().map_or(0, |dir| dir.bytes());
        let before = self.unsent.swap(now, Ordering::Relaxed);
        self.disk.take_anyway(now);
        self.disk.give_back(before);
        now < before
    }

    /// Reports whether unsent files take less room than before: because their user has removed some, or else because
    /// this deletes the oldest that nobody has finished. Blocks the thread.
    pub(crate) fn free_unsent(&self) -> bool {
        let before = self.unsent_bytes();
        // Writers that lack room at the same time take turns, so that one removal may serve them all.
        let _turn = self.freeing.lock();
        if self.count_unsent() || self.unsent_bytes() < before {
            return true;
        }
        let has_removed = (self.unsent()).is_some_and(|dir| dir.remove_oldest_unfinished());
        self.count_unsent() || has_removed
    }

    /// Runs `write`. While it finds the disk full, first waits for caches to shrink, and then
    /// [frees unsent files](Self::free_unsent). Blocks the thread.
    pub(crate) fn with_disk_room<T>(&self, write: impl Fn() -> io::Result<T>) -> io::Result<T> {
        let mut written = self.room.write(&write);
        while written.as_ref().is_err_and(is_full) && self.free_unsent() {
            written = write();
        }
        written
    }

    /// Returns the disk space of files that could not be sent, as last counted.
    pub(crate) fn unsent_bytes(&self) -> u64 {
        self.unsent.load(Ordering::Relaxed)
    }

    /// Reserves memory to send `len` bytes, and waits until there is enough. More than the whole budget counts as all
    /// of it.
    pub(crate) async fn memory_to_send(&self, len: u64) -> MemoryToSend<'_> {
        let kib = len.div_ceil(1024).min(u64::from(self.sending_kib)) as u32;
        MemoryToSend {
            // The semaphore is never closed.
            _permit: self.sending.acquire_many(kib).await.ok(),
            // The tier lends memory only after the wait, so that parts in the queue evict nothing.
            _room: self.tier.lend(len),
        }
    }

    /// Returns the bytes of memory that short drafts take, and those of parts that are being uploaded.
    pub(crate) fn memory_used(&self) -> (u64, u64) {
        let free = self.sending.available_permits() as u64;
        let sending = u64::from(self.sending_kib).saturating_sub(free) << 10;
        (self.memory.used(), sending)
    }

    /// Logs once that staging files are in memory because of `error`.
    pub(crate) fn warn_of_memory(&self, error: &io::Error) {
        if self.has_warned.swap(true, Ordering::Relaxed) {
            return;
        }
        let dir = self.notes.as_ref().map(|notes| notes.dir().display());
        tracing::warn!(
            dir = dir.map(|dir| dir.to_string()),
            %error,
            limit = self.memory_files.limit(),
            "the staging directory cannot be written: files that are written from start to end go \
             through memory, changes of long files fail, and nothing is kept should this mount end; \
             name a directory with --staging-dir"
        );
    }

    /// Creates a file without a name, which is deleted when it is closed.
    pub(crate) fn create_unnamed(&self) -> io::Result<File> {
        let dir = match &self.notes {
            Some(notes) => {
                make_private_dir(notes.dir())?;
                notes.dir().to_owned()
            }
            None => std::env::temp_dir(),
        };
        // No note tells of this file, so a name would stay if the process died before removing it.
        tempfile::tempfile_in(dir)
    }
}

/// Memory for a part that is being uploaded, until this is dropped.
#[derive(Debug)]
pub(crate) struct MemoryToSend<'a> {
    _permit: Option<SemaphorePermit<'a>>,
    _room: TierReservation,
}

/// Creates a file that only this user can access.
pub(crate) fn create_private(path: &Path) -> io::Result<File> {
    OpenOptions::new()
        .read(true)
        .write(true)
        .create_new(true)
        .mode(0o600)
        .open(path)
}

/// The share of a budget that one draft takes. It is given back when this is dropped.
#[derive(Debug)]
pub(crate) struct StagedBytes {
    staging: Arc<Staging>,
    kind: BudgetKind,
    bytes: AtomicU64,
    /// A size beyond which the share does not grow, because the disk was full there.
    ceiling: AtomicU64,
    /// The memory that the tier lends for it.
    room: Mutex<Option<TierReservation>>,
}

/// The budget from which bytes are taken.
#[derive(Debug, Clone, Copy)]
enum BudgetKind {
    Disk,
    Memory,
    MemoryFiles,
}

impl StagedBytes {
    /// Returns the staging that has the budget.
    pub(crate) fn staging(&self) -> &Staging {
        &self.staging
    }

    /// Returns an empty share of the disk budget.
    pub(crate) fn on_disk(staging: &Arc<Staging>) -> Self {
        Self::new(staging, BudgetKind::Disk)
    }

    /// Returns an empty share of the memory for short drafts.
    pub(crate) fn in_memory(staging: &Arc<Staging>) -> Self {
        Self::new(staging, BudgetKind::Memory)
    }

    /// Returns an empty share of the memory for staging files.
    pub(crate) fn in_memory_files(staging: &Arc<Staging>) -> Self {
        Self::new(staging, BudgetKind::MemoryFiles)
    }

    /// Returns an empty share of a budget.
    fn new(staging: &Arc<Staging>, kind: BudgetKind) -> Self {
        Self {
            staging: Arc::clone(staging),
            kind,
            bytes: AtomicU64::new(0),
            ceiling: AtomicU64::new(u64::MAX),
            room: Mutex::default(),
        }
    }

    /// Returns the budget.
    fn budget(&self) -> &ByteBudget {
        match self.kind {
            BudgetKind::Disk => &self.staging.disk,
            BudgetKind::Memory => &self.staging.memory,
            BudgetKind::MemoryFiles => &self.staging.memory_files,
        }
    }

    /// Changes the share to `bytes`; `false` if there is no room. Callers of one draft must not call this concurrently.
    pub(crate) fn set(&self, bytes: u64) -> bool {
        let before = self.bytes.load(Ordering::Relaxed);
        let is_too_high = bytes > self.ceiling.load(Ordering::Relaxed);
        let take = |more| {
            (!matches!(self.kind, BudgetKind::Disk) || self.staging.keeps_reserve(more))
                && self.budget().take(more)
        };
        if bytes > before && (is_too_high || !take(bytes - before)) {
            return false;
        }
        if bytes < before {
            self.budget().give_back(before - bytes);
        }
        self.bytes.store(bytes, Ordering::Relaxed);
        if !matches!(self.kind, BudgetKind::Disk) {
            self.borrow(bytes);
        }
        true
    }

    /// Keeps the share from growing beyond `bytes`; `None` leaves that to the budget.
    pub(crate) fn set_ceiling(&self, bytes: Option<u64>) {
        self.ceiling
            .store(bytes.unwrap_or(u64::MAX), Ordering::Relaxed);
    }

    /// Borrows memory for `bytes` from the tier.
    fn borrow(&self, bytes: u64) {
        // The amount doubles as a buffer does when it grows, so that the tier is asked once for each doubling.
        let mut room = self.room.lock();
        let lent = room.as_ref().map_or(0, TierReservation::bytes);
        let wanted = match bytes {
            0 => 0,
            bytes => bytes.next_power_of_two().max(LEAST_LENT),
        };
        if wanted > lent {
            let room = room.get_or_insert_with(|| self.staging.tier.lend(0));
            room.take(wanted - lent);
        } else if wanted < lent / 2
            && let Some(room) = &mut *room
        {
            room.give_back(lent - wanted);
        }
    }

    /// Returns the present share in bytes.
    pub(crate) fn bytes(&self) -> u64 {
        self.bytes.load(Ordering::Relaxed)
    }

    /// Changes the share to `bytes`, even if that exceeds the budget, since the bytes already exist.
    pub(crate) fn set_beyond_budget(&self, bytes: u64) {
        let before = self.bytes.swap(bytes, Ordering::Relaxed);
        let more = bytes.wrapping_sub(before);
        self.budget().take_anyway(more);
    }
}

impl Drop for StagedBytes {
    fn drop(&mut self) {
        self.budget().give_back(self.bytes.load(Ordering::Relaxed));
    }
}

#[cfg(test)]
mod tests {
    use rustix::fs::{Mode, OFlags};

    use super::*;

    #[test]
    fn shares_of_the_staging_space_stay_within_it_and_are_given_back() {
        let memory = WriteBudget {
            drafts: 1 << 20,
            sending: 1 << 20,
        };
        let tier = LocalMemory::new(4 << 20);
        let staging = Staging::new(None, 100, 0, memory, &tier);
        let (a, b) = (
            StagedBytes::on_disk(&staging),
            StagedBytes::on_disk(&staging),
        );
        assert!(a.set(60) && b.set(40));
        assert!(!a.set(61));
        assert!(b.set(10) && a.set(90) && !b.set(11));
        drop(a);
        assert!(b.set(100));
        drop(b);
        assert_eq!(staging.disk.used(), 0);
    }

    #[test]
    fn an_unnamed_file_never_has_a_name_that_a_kill_could_leave() {
        let dir = tempfile::tempdir().unwrap();
        if rustix::fs::open(dir.path(), OFlags::TMPFILE | OFlags::RDWR, Mode::RUSR).is_err() {
            return millpond_s3_fixture::skip("the file system has no O_TMPFILE");
        }
        let memory = WriteBudget {
            drafts: 1 << 20,
            sending: 1 << 20,
        };
        let tier = LocalMemory::new(4 << 20);
        let staging = Staging::new(Some(dir.path().to_owned()), 100, 0, memory, &tier);
        // Each name that comes or goes sets the time of its directory.
        let long_ago = std::time::SystemTime::UNIX_EPOCH;
        let opened = File::open(dir.path()).unwrap();
        opened.set_modified(long_ago).unwrap();
        let _file = staging.create_unnamed().unwrap();
        assert_eq!(opened.metadata().unwrap().modified().unwrap(), long_ago);
    }

    #[tokio::test]
    async fn memory_for_writing_is_taken_from_the_tier() {
        let memory = WriteBudget {
            drafts: 1 << 20,
            sending: 1 << 20,
        };
        let tier = LocalMemory::new(4 << 20);
        let staging = Staging::new(None, 100, 0, memory, &tier);
        let draft = StagedBytes::in_memory(&staging);
        assert!(draft.set(5000) && draft.set(6000));
        assert_eq!(tier.reserved(), 8192);
        assert!(!draft.set((1 << 20) + 1));
        let sent = staging.memory_to_send(100 << 10).await;
        assert_eq!(tier.reserved(), 8192 + (100 << 10));
        assert_eq!(staging.memory_used(), (6000, 100 << 10));
        assert!(draft.set(20_000) && draft.set(10));
        assert_eq!(tier.reserved(), 4096 + (100 << 10));
        drop((draft, sent));
        assert_eq!((tier.reserved(), staging.memory_used()), (0, (0, 0)));
    }
}
