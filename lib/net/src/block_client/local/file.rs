//! Reads the file of a block through a descriptor that a node on this host has passed.
#![allow(unsafe_code, reason = "preadv2 into memory that is not cleared first")]

use std::cell::RefCell;
use std::fs::File;
use std::io;
use std::mem::MaybeUninit;
use std::ops::Range;
use std::os::fd::{AsFd as _, AsRawFd as _, BorrowedFd, OwnedFd};
use std::os::unix::fs::MetadataExt as _;
use std::sync::Arc;
use std::time::Instant as StdInstant;

use millpond_proto::Epoch;
use millpond_proto::checksum::{PAGE_SIZE, PagePiece, crc32c, pieces};
use millpond_proto::wire::frame::Tier;
use tokio::sync::Semaphore;
use tokio::time::{Instant, timeout_at};

use crate::assembly::VerifiedData;
use crate::seal::PageChecks;

/// Pages that one system call reads. They are summed while they are in the CPU's cache.
const PAGES_PER_READ: u32 = 4;

/// The file of a whole block.
///
/// - Its content never changes, because the block's id names the content. It can still be read after the node has
///   dropped the block, or has died.
/// - Each read verifies every page that it touches.
#[derive(Debug)]
pub(super) struct BlockFile {
    file: File,
    start: u64,
    len: u32,
    checks: PageChecks,
    /// The tier that the node named for the block.
    pub(super) tier: Tier,
    /// The epoch of the node when it passed the descriptor.
    pub(super) epoch: Epoch,
    /// Time when the descriptor arrived.
    pub(super) received: StdInstant,
}

/// The reason for which a read of the file failed.
#[derive(Debug)]
pub(super) enum ReadFailure {
    /// A page does not match its checksum or its seal.
    Corrupt,
    /// The system returned an error, the file is too short, or the deadline passed.
    Io(io::Error),
}

impl BlockFile {
    /// Checks and returns the block of `len` bytes that starts at offset `start` of the file. `checks` covers each
    /// page.
    ///
    /// # Errors
    /// Fails when the descriptor is not of a regular file, or the file is too short.
    pub(super) fn new(
        descriptor: OwnedFd,
        start: u64,
        len: u32,
        checks: PageChecks,
        tier: Tier,
        epoch: Epoch,
    ) -> io::Result<Self> {
        let file = File::from(descriptor);
        let metadata = file.metadata()?;
        if !metadata.is_file() || metadata.len() < start.saturating_add(u64::from(len)) {
            let why = "the descriptor is not of a block's file";
            return Err(io::Error::new(io::ErrorKind::InvalidData, why));
        }
        Ok(Self {
            file,
            start,
            len,
            checks,
            tier,
            epoch,
            received: StdInstant::now(),
        })
    }

    /// Reports whether the block contains this range.
    pub(super) fn contains(&self, offset: u32, len: u32) -> bool {
        u64::from(offset) + u64::from(len) <= u64::from(self.len)
    }

    /// Reports whether the pages are sealed, so that a mapping of them is useless.
    pub(super) const fn is_sealed(&self) -> bool {
        self.checks.is_sealed()
    }

    /// Reports whether the node has deleted the file.
    pub(super) fn is_unlinked(&self) -> bool {
        self.file.metadata().map_or(true, |m| m.nlink() == 0)
    }

    /// Reads a range that the block [contains](Self::contains). Pages that are not in the page cache are read on
    /// another thread, once `readers` admits it.
    pub(super) async fn read_range(
        self: &Arc<Self>,
        offset: u32,
        len: u32,
        readers: &Arc<Semaphore>,
        deadline: Instant,
    ) -> Result<VerifiedData, ReadFailure> {
        // A read from the page cache is faster than the switch to another thread.
        match self.read(offset, len, ReadMode::NoWait) {
            Err(ReadFailure::Io(error)) if would_wait(&error) => {}
            done => return done,
        }
        let this = Arc::clone(self);
        let read = move || this.read(offset, len, ReadMode::Wait);
        on_reader_thread(readers, deadline, read).await
    }

    /// Fills `out` with the verified bytes at `offset`, which the block must [contain](Self::contains). Fails if they
    /// are not all in the page cache. After a failure, `out` may hold bytes that were not verified.
    pub(super) fn copy_cached(&self, offset: u32, out: &mut [u8]) -> Result<(), ReadFailure> {
        // SAFETY: both types have the same layout, and `fill` writes only initialised bytes.
        let out = unsafe { &mut *(std::ptr::from_mut(out) as *mut [MaybeUninit<u8>]) };
        self.fill(offset, out, ReadMode::NoWait)
    }

    /// Returns the smallest range of whole pages that contains `range`.
    pub(super) fn whole_pages(&self, range: &Range<u32>) -> Range<u32> {
        range.start / PAGE_SIZE * PAGE_SIZE..range.end.next_multiple_of(PAGE_SIZE).min(self.len)
    }

    /// Returns the descriptor, and the position in its file of the block's byte `offset`.
    pub(super) fn position(&self, offset: u32) -> (BorrowedFd<'_>, u64) {
        (self.file.as_fd(), self.start + u64::from(offset))
    }

    /// Verifies `data`, the whole plain pages from byte `offset` of the block on.
    pub(super) fn verify_pages(&self, offset: u32, data: &[u8]) -> Result<(), ReadFailure> {
        let mut pages = (offset / PAGE_SIZE..).zip(data.chunks(PAGE_SIZE as usize));
        pages.try_for_each(|(page, data)| self.verify_plain(page, data))
    }

    /// Reads and verifies a range on this thread.
    fn read(&self, offset: u32, len: u32, mode: ReadMode) -> Result<VerifiedData, ReadFailure> {
        let mut out = Vec::with_capacity(len as usize);
        let room = &mut out.spare_capacity_mut()[..len as usize];
        self.fill(offset, room, mode)?;
        // SAFETY: `fill` succeeded, so it has written all of these bytes.
        unsafe { out.set_len(len as usize) };
        Ok(VerifiedData {
            bytes: out.into(),
            checksums: Vec::new(),
        })
    }

    /// Fills `out` with the verified bytes at `offset`.
    fn fill(
        &self,
        offset: u32,
        out: &mut [MaybeUninit<u8>],
        mode: ReadMode,
    ) -> Result<(), ReadFailure> {
        let mut todo = pieces(offset, out.len() as u32).peekable();
        while let Some(piece) = todo.next() {
            let out = &mut out[piece.start as usize..];
            if !self.is_whole(&piece) {
                self.read_part(&piece, offset, mode, out)?;
                continue;
            }
            let (mut bytes, mut count) = (piece.len as usize, 1);
            while count < PAGES_PER_READ
                && let Some(next) = todo.next_if(|next| self.is_whole(next))
            {
                bytes += next.len as usize;
                count += 1;
            }
            let at = self.page_offset(piece.page);
            let pages = read_exact_at(&self.file, at, mode, &mut out[..bytes])?;
            for (page, data) in (piece.page..).zip(pages.chunks_mut(PAGE_SIZE as usize)) {
                self.verify(page, data)?;
            }
        }
        Ok(())
    }

    /// Reads and verifies the whole page that `piece` belongs to. Copies the piece to the start of `out`.
    fn read_part(
        &self,
        piece: &PagePiece,
        offset: u32,
        mode: ReadMode,
        out: &mut [MaybeUninit<u8>],
    ) -> Result<(), ReadFailure> {
        // The whole page is needed to verify a part of it. A buffer for each thread saves an allocation for each such
        // read.
        thread_local! {
            static PAGE: RefCell<Box<[MaybeUninit<u8>]>> = RefCell::new(Box::new_uninit_slice(PAGE_SIZE as usize));
        }
        PAGE.with_borrow_mut(|room| {
            let room = &mut room[..self.page_len(piece.page) as usize];
            let page = read_exact_at(&self.file, self.page_offset(piece.page), mode, room)?;
            self.verify(piece.page, page)?;
            let from = ((offset + piece.start) % PAGE_SIZE) as usize;
            let part = &page[from..from + piece.len as usize];
            out[..part.len()].write_copy_of_slice(part);
            Ok(())
        })
    }

    /// Verifies a whole page, and opens it if it is sealed.
    fn verify(&self, page: u32, data: &mut [u8]) -> Result<(), ReadFailure> {
        match &self.checks {
            PageChecks::Checksums(_) => self.verify_plain(page, data),
            PageChecks::Sealed(seal) => seal.open(page, data).map_err(|_| ReadFailure::Corrupt),
        }
    }

    /// Compares the checksum of a whole plain page with the node's.
    fn verify_plain(&self, page: u32, data: &[u8]) -> Result<(), ReadFailure> {
        match &self.checks {
            PageChecks::Checksums(all) if all[page as usize] == crc32c(data) => Ok(()),
            _ => Err(ReadFailure::Corrupt),
        }
    }

    /// Reports whether the piece is a whole page.
    fn is_whole(&self, piece: &PagePiece) -> bool {
        piece.len == self.page_len(piece.page)
    }

    /// Returns the length of a page; the last one may be short.
    fn page_len(&self, page: u32) -> u32 {
        (self.len - page * PAGE_SIZE).min(PAGE_SIZE)
    }

    /// Returns the offset of a page in the file.
    fn page_offset(&self, page: u32) -> u64 {
        self.start + u64::from(page) * u64::from(PAGE_SIZE)
    }
}

impl From<io::Error> for ReadFailure {
    fn from(error: io::Error) -> Self {
        Self::Io(error)
    }
}

/// The behaviour of a read whose pages are not in the page cache.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum ReadMode {
    /// It fails at once.
    NoWait,
    /// It waits for the disk.
    Wait,
}

/// Reports whether a read without waiting failed because it would have to wait.
pub(super) fn would_wait(error: &io::Error) -> bool {
    let kind = error.kind();
    // File systems without support for RWF_NOWAIT refuse the flag.
    kind == io::ErrorKind::WouldBlock || kind == io::ErrorKind::Unsupported
}

/// Runs `read`, which may wait for a disk, on another thread once `readers` admits it.
pub(super) async fn on_reader_thread<T: Send + 'static>(
    readers: &Arc<Semaphore>,
    deadline: Instant,
    read: impl FnOnce() -> Result<T, ReadFailure> + Send + 'static,
) -> Result<T, ReadFailure> {
    let late = || ReadFailure::Io(io::ErrorKind::TimedOut.into());
    // Reads of a hanging disk must not take all threads that tokio has for blocking work. The permit goes with the
    // read, which continues after its caller has given up.
    let permit = timeout_at(deadline, Arc::clone(readers).acquire_owned()).await;
    let permit = permit.map_err(|_| late())?.map_err(|_| late())?;
    let read = tokio::task::spawn_blocking(move || {
        let read = read();
        drop(permit);
        read
    });
    match timeout_at(deadline, read).await {
        Ok(Ok(read)) => read,
        Ok(Err(_)) | Err(_) => Err(late()),
    }
}

/// Fills `into` with the bytes of `file` from `offset` on, and returns them. With [`ReadMode::NoWait`], fails if they
/// are not all in the page cache.
fn read_exact_at<'a>(
    file: &File,
    offset: u64,
    mode: ReadMode,
    into: &'a mut [MaybeUninit<u8>],
) -> io::Result<&'a mut [u8]> {
    let flags = match mode {
        ReadMode::NoWait => libc::RWF_NOWAIT,
        ReadMode::Wait => 0,
    };
    let mut filled = 0;
    // With RWF_NOWAIT the kernel returns the part that is in the page cache, so a read may be short.
    while filled < into.len() {
        let at = i64::try_from(offset + filled as u64).map_err(io::Error::other)?;
        let rest = &mut into[filled..];
        let part = libc::iovec {
            iov_base: rest.as_mut_ptr().cast(),
            iov_len: rest.len(),
        };
        // SAFETY: `part` is a part of `into`, which nothing else uses until the call returns.
        let read = unsafe { libc::preadv2(file.as_raw_fd(), &raw const part, 1, at, flags) };
        match usize::try_from(read) {
            Ok(0) => return Err(io::ErrorKind::UnexpectedEof.into()),
            Ok(read) => filled += read,
            Err(_) => {
                let error = io::Error::last_os_error();
                if error.kind() != io::ErrorKind::Interrupted {
                    return Err(error);
                }
            }
        }
    }
    // SAFETY: the kernel has written every byte.
    Ok(unsafe { into.assume_init_mut() })
}

#[cfg(test)]
pub(super) mod tests {
    use millpond_proto::checksum::page_checksums;
    use proptest::prelude::*;

    use super::*;

    /// Writes `content` at offset `start` of a new file, and returns the file and the block in it.
    pub(in crate::block_client::local) fn block(
        content: &[u8],
        start: u64,
    ) -> (tempfile::NamedTempFile, BlockFile) {
        file_of(
            content,
            PageChecks::Checksums(page_checksums(content)),
            start,
        )
    }

    /// Does the same with sealed pages.
    fn sealed_block(content: &[u8], start: u64) -> (tempfile::NamedTempFile, BlockFile) {
        let mut seal = crate::seal::Seal::new([3; 32], &[]);
        let mut sealed = Vec::new();
        seal.seal_next(content, &mut sealed);
        file_of(&sealed, PageChecks::Sealed(seal), start)
    }

    fn file_of(
        content: &[u8],
        checks: PageChecks,
        start: u64,
    ) -> (tempfile::NamedTempFile, BlockFile) {
        let named = tempfile::NamedTempFile::new().unwrap();
        let mut bytes = vec![0xee; start as usize];
        bytes.extend_from_slice(content);
        bytes.extend_from_slice(b"bytes after the block");
        std::fs::write(named.path(), bytes).unwrap();
        let file = BlockFile::new(
            File::open(named.path()).unwrap().into(),
            start,
            content.len() as u32,
            checks,
            Tier::Disk,
            Epoch(1),
        );
        (named, file.unwrap())
    }

    pub(in crate::block_client::local) fn content(len: usize) -> Vec<u8> {
        (0..len).map(|i| (i * 31 % 251) as u8).collect()
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(48))]

        #[test]
        fn every_range_is_read_as_it_was_written(
            len in 1usize..700_000,
            start in 0u64..5000,
            is_sealed in any::<bool>(),
            a in any::<prop::sample::Index>(),
            b in any::<prop::sample::Index>(),
        ) {
            let content = content(len);
            let (_named, file) = if is_sealed { sealed_block(&content, start) } else { block(&content, start) };
            let (a, b) = (a.index(len + 1), b.index(len + 1));
            let (from, to) = (a.min(b), a.max(b));
            let (offset, count) = (from as u32, (to - from) as u32);
            prop_assert!(file.contains(offset, count) && !file.contains(offset, len as u32 + 1 - offset));
            let data = file.read(offset, count, ReadMode::Wait).unwrap();
            prop_assert_eq!(&data.bytes[..], &content[from..to]);
            let mut copy = vec![0; to - from];
            match file.copy_cached(offset, &mut copy) {
                // Some file systems cannot read without waiting.
                Err(ReadFailure::Io(error)) if error.kind() == io::ErrorKind::Unsupported => {}
                copied => prop_assert!(copied.is_ok() && copy == content[from..to]),
            }
        }
    }

    #[test]
    fn only_reads_of_a_damaged_page_fail() {
        damage_a_page(&block(&content(200_000), 0));
        damage_a_page(&sealed_block(&content(200_000), 0));
    }

    fn damage_a_page((named, file): &(tempfile::NamedTempFile, BlockFile)) {
        let mut bad = std::fs::read(named.path()).unwrap();
        bad[70_000] ^= 1;
        std::fs::write(named.path(), bad).unwrap();
        for (offset, len) in [(0, 200_000), (65_536, 1), (131_071, 10), (69_000, 2000)] {
            let read = file.read(offset, len, ReadMode::Wait);
            assert!(matches!(read, Err(ReadFailure::Corrupt)), "{offset}+{len}");
        }
        for (offset, len) in [(0, 65_536), (131_072, 68_928), (65_530, 6)] {
            assert!(
                file.read(offset, len, ReadMode::Wait).is_ok(),
                "{offset}+{len}"
            );
        }
    }

    #[test]
    fn truncated_short_and_irregular_files_are_errors() {
        let (named, file) = block(&content(100_000), 0);
        std::fs::write(named.path(), [0; 10]).unwrap();
        let read = file.read(0, 100_000, ReadMode::Wait);
        assert!(matches!(read, Err(ReadFailure::Io(_))));
        let short = File::open(named.path()).unwrap();
        let made = BlockFile::new(
            short.into(),
            0,
            11,
            PageChecks::Checksums(vec![0]),
            Tier::Disk,
            Epoch(1),
        );
        assert!(made.is_err());
        let device = File::open("/dev/zero").unwrap();
        let made = BlockFile::new(
            device.into(),
            0,
            11,
            PageChecks::Checksums(vec![0]),
            Tier::Disk,
            Epoch(1),
        );
        assert!(made.is_err());
    }

    #[tokio::test]
    async fn a_deleted_file_stays_readable_and_is_detected() {
        let content = content(100_000);
        let (named, file) = block(&content, 0);
        assert!(!file.is_unlinked());
        drop(named);
        assert!(file.is_unlinked());
        let (file, readers) = (Arc::new(file), Arc::new(Semaphore::new(1)));
        let deadline = Instant::now() + std::time::Duration::from_secs(60);
        let data = file
            .read_range(5, 90_000, &readers, deadline)
            .await
            .unwrap();
        assert_eq!(&data.bytes[..], &content[5..90_005]);
    }
}
