//! One open file of the tier: its bytes, and a map of the pages that are stored.

use std::fs::{File, FileTimes, OpenOptions};
use std::io;
use std::ops::Range;
use std::os::fd::{AsFd, BorrowedFd};
use std::os::unix::fs::{FileExt as _, OpenOptionsExt as _};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering};
use std::time::{Instant, SystemTime};

use bytes::Bytes;
use millpond_disk::read_up_to;
use millpond_net::clock::{self, Age as _};
use millpond_proto::FileId;
use millpond_proto::checksum::crc32c;
use parking_lot::Mutex;

use super::layout::CacheDirLayout;
use super::pages::{self, PAGE, PageSet};
use super::space::{SpaceCharge, footprint};
use super::{map, nowait};

/// An open file of the tier.
///
/// - A page is *present* once its bytes and then its map entry were written, by this process or an earlier one.
/// - A page is *verified* once its bytes matched their checksum after the last sync of this file, with nothing written
///   since. From then on the kernel returns these bytes or an error, so they are read without a check.
/// - A present page is not written again, unless it was dropped as damaged.
// To check 64 KiB for each read of 4 KiB would cost more than the read, so pages are verified once. The sync before
// that matters: the kernel forgets a page that it could not write, and later reads something else in its place.
#[derive(Debug)]
pub(super) struct CachedFile {
    pub(super) id: FileId,
    pub(super) size: u64,
    data: File,
    map: File,
    present: PageSet,
    verified: PageSet,
    /// Number of pages that are not present.
    missing: AtomicU64,
    /// Locked by the thread that writes.
    pub(super) writing: Mutex<()>,
    /// Number of writes.
    written: AtomicU64,
    /// Value of `written` when the last successful sync began.
    synced: AtomicU64,
    /// Time of the last sync.
    synced_at: Mutex<Option<Instant>>,
    /// True if all pages are present and verified.
    whole: AtomicBool,
    /// True if a task is syncing and verifying the file.
    pub(super) settling: AtomicBool,
    /// True if a task is fetching the missing pages.
    pub(super) completing: AtomicBool,
    /// Number of descriptors given out, for example to the kernel. A pinned file is not evicted, since that would free
    /// no space.
    pins: AtomicU32,
    /// True if the file was evicted or dropped, so that writing to it is useless.
    gone: AtomicBool,
    pub(super) charge: Arc<SpaceCharge>,
}

/// The reason why a range could not be read.
#[derive(Debug)]
pub(super) enum ReadError {
    /// Some of its pages are not present.
    Missing,
    /// This many pages did not match their checksums, and were dropped.
    Damaged(u64),
    /// The disk failed, and the pages were dropped.
    Io(io::Error),
}

/// Returns the most disk space that the map of a file of `size` bytes takes.
pub(super) const fn map_footprint(size: u64) -> u64 {
    footprint(map::offset(pages::count(size)))
}

impl CachedFile {
    /// Creates an empty file of the tier.
    pub(super) fn create(
        layout: &CacheDirLayout,
        id: FileId,
        size: u64,
        charge: Arc<SpaceCharge>,
    ) -> io::Result<Self> {
        // The map comes last: the next start removes a file without a map, so a crash in between leaves nothing behind.
        let create = |path| {
            let mut options = OpenOptions::new();
            options.read(true).write(true).create(true).truncate(true);
            options.mode(0o600).open(path)
        };
        let data = create(layout.data(id))?;
        data.set_len(size)?;
        let map = create(layout.map(id))?;
        map.write_all_at(&map::header(id, size), 0)?;
        map.set_len(map::offset(pages::count(size)))?;
        Ok(Self::new(id, size, data, map, charge))
    }

    /// Opens a file that an earlier process left, and marks it as used now. Fails with
    /// `InvalidData` if its map or its size is wrong.
    pub(super) fn load(
        layout: &CacheDirLayout,
        id: FileId,
        charge: Arc<SpaceCharge>,
    ) -> io::Result<Self> {
        let damaged = |why: &str| io::Error::new(io::ErrorKind::InvalidData, why);
        let open = |path| OpenOptions::new().read(true).write(true).open(path);
        let map = open(layout.map(id))?;
        let mut header = [0; map::HEADER as usize];
        map.read_exact_at(&mut header, 0)
            .map_err(|error| match error.kind() {
                io::ErrorKind::UnexpectedEof => damaged("the map is cut short"),
                _ => error,
            })?;
        let size = map::size_in(&header, id).ok_or_else(|| damaged("the map is not its own"))?;
        let data = open(layout.data(id))?;
        if data.metadata()?.len() != size {
            return Err(damaged("the file has another size than its map says"));
        }
        let cached = Self::new(id, size, data, map, charge);
        cached.load_entries()?;
        // The next process evicts files in the order of these times. Times of access would not do, since most mounts
        // seldom update them.
        let now = FileTimes::new().set_modified(SystemTime::now());
        cached.map.set_times(now)?;
        Ok(cached)
    }

    /// Returns the file with the given descriptors, and no page present.
    fn new(id: FileId, size: u64, data: File, map: File, charge: Arc<SpaceCharge>) -> Self {
        let pages = pages::count(size);
        Self {
            id,
            size,
            data,
            map,
            present: PageSet::new(pages),
            verified: PageSet::new(pages),
            missing: AtomicU64::new(pages),
            writing: Mutex::new(()),
            // An earlier process may have written data that never reached the disk.
            written: AtomicU64::new(1),
            synced: AtomicU64::new(0),
            synced_at: Mutex::new(None),
            whole: AtomicBool::new(false),
            settling: AtomicBool::new(false),
            completing: AtomicBool::new(false),
            pins: AtomicU32::new(0),
            gone: AtomicBool::new(false),
            charge,
        }
    }

    /// Reads the map, and marks its pages as present.
    fn load_entries(&self) -> io::Result<()> {
        let pages = pages::count(self.size);
        let mut page = 0;
        while page < pages {
            let some = (pages - page).min(ENTRIES_AT_ONCE);
            let entries = read_up_to(&self.map, map::offset(page), (some * map::ENTRY) as usize)?;
            for (at, entry) in (page..page + some).zip(entries.chunks(map::ENTRY as usize)) {
                if map::checksum_in(entry, self.id, at).is_some() {
                    self.note_present(&(at..at + 1));
                }
            }
            page += some;
        }
        Ok(())
    }

    /// Reports whether all of `range` is present.
    pub(super) fn holds(&self, range: &Range<u64>) -> bool {
        self.present.has_all(&pages::touching(range))
    }

    /// Reports whether any of `range` is present.
    pub(super) fn holds_any(&self, range: &Range<u64>) -> bool {
        self.present.has_any(&pages::touching(range))
    }

    /// Returns the number of pages that are not present.
    pub(super) fn missing(&self) -> u64 {
        self.missing.load(Ordering::Acquire)
    }

    /// Returns the byte range of the first run of pages from byte `at` on that are not present.
    pub(super) fn first_missing(&self, at: u64) -> Option<Range<u64>> {
        let all = at / PAGE..pages::count(self.size);
        let pages = self.present.first_missing(all)?;
        Some(pages::bytes(&pages, self.size))
    }

    /// Returns `range` if it is verified and in the kernel's page cache. Does not wait for the disk.
    ///
    /// # Errors
    /// The errors of [`nowait::read`]; `WouldBlock` if it is not there.
    pub(super) fn try_read(&self, range: &Range<u64>) -> io::Result<Bytes> {
        if !self.verified.has_all(&pages::touching(range)) {
            return Err(io::ErrorKind::WouldBlock.into());
        }
        let len = (range.end - range.start) as usize;
        nowait::read(&self.data, range.start, len).map(Bytes::from)
    }

    /// Returns `range`, which must lie within the file and not be empty. Blocks the thread.
    pub(super) fn read(&self, range: &Range<u64>) -> Result<Bytes, ReadError> {
        let touched = pages::touching(range);
        if !self.present.has_all(&touched) {
            return Err(ReadError::Missing);
        }
        if self.verified.has_all(&touched) {
            let len = (range.end - range.start) as usize;
            return match read_up_to(&self.data, range.start, len) {
                Ok(data) if data.len() == len => Ok(data.into()),
                Ok(_) => Err(self.drop_pages(&touched, touched.end - touched.start)),
                Err(error) => Err(self.drop_unreadable(&touched, error)),
            };
        }
        let whole = self.read_and_verify(&touched)?;
        let skip = (range.start - touched.start * PAGE) as usize;
        Ok(Bytes::from(whole).slice(skip..skip + (range.end - range.start) as usize))
    }

    /// Reads whole pages, and drops those that do not match their checksums.
    fn read_and_verify(&self, pages: &Range<u64>) -> Result<Vec<u8>, ReadError> {
        // This has to be asked before the bytes are read: data written after the read was not checked.
        let settled = self.is_synced();
        let unreadable = |error| self.drop_unreadable(pages, error);
        let bytes = pages::bytes(pages, self.size);
        let len = (bytes.end - bytes.start) as usize;
        let data = read_up_to(&self.data, bytes.start, len).map_err(unreadable)?;
        let count = pages.end - pages.start;
        let entries = read_up_to(
            &self.map,
            map::offset(pages.start),
            (count * map::ENTRY) as usize,
        )
        .map_err(unreadable)?;
        let mut bad = 0;
        for page in pages.clone() {
            let at = (page - pages.start) as usize;
            let entry = entries.get(at * map::ENTRY as usize..).unwrap_or_default();
            let start = at * PAGE as usize;
            let end = (start + PAGE as usize).min(len);
            let good = data.get(start..end).is_some_and(|page_data| {
                map::checksum_in(entry, self.id, page) == Some(crc32c(page_data))
            });
            if !good {
                self.drop_pages(&(page..page + 1), 1);
                bad += 1;
            } else if settled {
                self.verified.add(&(page..page + 1));
            }
        }
        if bad > 0 {
            return Err(ReadError::Damaged(bad));
        }
        Ok(data)
    }

    /// Marks `pages` as missing. Returns the error for `bad` damaged pages.
    fn drop_pages(&self, pages: &Range<u64>, bad: u64) -> ReadError {
        self.whole.store(false, Ordering::Release);
        self.verified.take(pages);
        let taken = self.present.take(pages);
        self.missing.fetch_add(taken, Ordering::AcqRel);
        let none = vec![0; ((pages.end - pages.start) * map::ENTRY) as usize];
        // If this fails, the next process finds the same damage again.
        let _ = self.map.write_all_at(&none, map::offset(pages.start));
        ReadError::Damaged(bad)
    }

    /// Marks `pages` as missing after the disk failed with `error`.
    fn drop_unreadable(&self, pages: &Range<u64>, error: io::Error) -> ReadError {
        self.drop_pages(pages, 0);
        ReadError::Io(error)
    }

    /// Returns the first run of pages within `pages` that are not present.
    pub(super) fn first_absent(&self, pages: &Range<u64>) -> Option<Range<u64>> {
        self.present.first_missing(pages.clone())
    }

    /// Writes whole pages that are missing.
    pub(super) fn write(&self, pages: &Range<u64>, data: &[u8]) -> io::Result<()> {
        // The bytes go before their map entries, so that an entry never stands for bytes that were not written.
        self.data.write_all_at(data, pages.start * PAGE)?;
        let mut entries = Vec::with_capacity(((pages.end - pages.start) * map::ENTRY) as usize);
        for (page, data) in pages.clone().zip(data.chunks(PAGE as usize)) {
            entries.extend_from_slice(&map::entry(self.id, page, crc32c(data)));
        }
        self.map.write_all_at(&entries, map::offset(pages.start))?;
        // The write counts before its pages show. Otherwise a reader could take them for synced.
        self.written.fetch_add(1, Ordering::AcqRel);
        self.note_present(pages);
        Ok(())
    }

    /// Marks `pages` as present.
    fn note_present(&self, pages: &Range<u64>) {
        let added = self.present.add(pages);
        self.missing.fetch_sub(added, Ordering::AcqRel);
    }

    /// Reports whether the disk has accepted all writes, as far as this process knows.
    fn is_synced(&self) -> bool {
        self.synced.load(Ordering::Acquire) == self.written.load(Ordering::Acquire)
    }

    /// Reports whether the file was synced within the last `span`.
    pub(super) fn synced_within(&self, span: std::time::Duration) -> bool {
        self.synced_at.lock().is_some_and(|at| at.age() < span)
    }

    /// Syncs the file to the disk.
    ///
    /// # Errors
    /// A write that the kernel had taken failed: nothing in the file can be believed.
    pub(super) fn sync(&self) -> io::Result<()> {
        if self.is_synced() {
            return Ok(());
        }
        // A write that comes during the sync may miss it, so the file counts as synced only up to here.
        let written = self.written.load(Ordering::Acquire);
        self.data.sync_data()?;
        self.map.sync_data()?;
        self.synced.fetch_max(written, Ordering::AcqRel);
        *self.synced_at.lock() = Some(clock::now());
        Ok(())
    }

    /// Verifies the remaining pages until `stop` returns `true`. Returns how many pages were dropped.
    pub(super) fn verify(&self, stop: impl Fn() -> bool) -> Result<u64, ReadError> {
        let all = 0..pages::count(self.size);
        let mut bad = 0;
        let mut from = 0;
        while let Some(pages) = self.verified.first_missing(from..all.end) {
            if stop() || self.is_gone() {
                return Ok(bad);
            }
            let pages = pages.start..pages.end.min(pages.start + VERIFIED_AT_ONCE);
            from = pages.end;
            let pages = match self.present.first_missing(pages.clone()) {
                Some(absent) => pages.start..absent.start,
                None => pages,
            };
            if pages.is_empty() {
                continue;
            }
            from = pages.end;
            match self.read_and_verify(&pages) {
                Ok(_) | Err(ReadError::Missing) => {}
                Err(ReadError::Damaged(pages)) => bad += pages,
                Err(error) => return Err(error),
            }
        }
        if self.verified.has_all(&all) {
            self.whole.store(true, Ordering::Release);
        }
        Ok(bad)
    }

    /// Reports whether every page is present and verified.
    pub(super) fn is_whole(&self) -> bool {
        self.whole.load(Ordering::Acquire)
    }

    /// Marks the file as evicted or dropped.
    pub(super) fn retire(&self) {
        self.gone.store(true, Ordering::Release);
    }

    /// Reports whether the file was evicted or dropped.
    pub(super) fn is_gone(&self) -> bool {
        self.gone.load(Ordering::Acquire)
    }

    /// Reports whether descriptors of the file were given out.
    pub(super) fn is_pinned(&self) -> bool {
        self.pins.load(Ordering::Acquire) > 0
    }
}

/// A complete, verified file on the local disk that the kernel can read directly. It is not evicted while this exists.
/// If a newer version replaces it, its bytes remain until this is dropped.
#[derive(Debug)]
pub struct Backing {
    file: Arc<CachedFile>,
}

impl Backing {
    /// Pins `file`, and returns it if it is complete.
    pub(super) fn pin(file: Arc<CachedFile>) -> Option<Self> {
        file.pins.fetch_add(1, Ordering::AcqRel);
        let backing = Self { file };
        // From here on the file cannot be evicted, so the answer stays true.
        (backing.file.is_whole() && !backing.file.is_gone()).then_some(backing)
    }
}

impl AsFd for Backing {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.file.data.as_fd()
    }
}

impl Drop for Backing {
    fn drop(&mut self) {
        self.file.pins.fetch_sub(1, Ordering::AcqRel);
    }
}

/// Map entries that are read at a time.
const ENTRIES_AT_ONCE: u64 = 8192;

/// Pages that are verified at a time.
const VERIFIED_AT_ONCE: u64 = 16;
