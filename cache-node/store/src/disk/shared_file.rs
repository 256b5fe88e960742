//! Hands the files of blocks to readers outside of this tier: whole blocks to other processes, and ranges to the
//! kernel, which sends them over the network.

use std::fs::File;
use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

use millpond_disk::direct::is_uncached;
use millpond_disk::read_up_to;
use millpond_net::seal::PageChecks;
use millpond_proto::BlockId;
use millpond_proto::checksum::{PAGE_SIZE, page_checksums, page_count};
use millpond_proto::wire::frame::Tier;

use super::DiskTier;
use super::block_dir::{BlockDir, FoundEntry};
use super::files::{ReadFrom, is_cached, read_ahead, read_cached};
use super::format::BlockReadError;
use super::open_files::OpenedBlock;
use crate::block::{Hit, has_expired};

/// Time for which bytes that were just read are taken to be in the kernel's page cache.
const CACHED_FOR: Duration = Duration::from_secs(1);

/// The open file of a block, with the means to verify its pages.
///
/// The file stays readable while it is open, even after the block was dropped. Its disk space is free only after that.
#[derive(Debug)]
pub struct SharedFile {
    /// The file, open for reading.
    pub file: File,
    /// Offset of the block in the file.
    pub start: u64,
    /// Length of the block in bytes.
    pub len: u32,
    /// The checksums or the seal of the pages, which were not verified.
    pub checks: PageChecks,
}

impl SharedFile {
    /// Reports whether a reader of `len` bytes from `offset` would wait for the disk. `false` if the
    /// file system does not tell. Never waits.
    pub(crate) fn is_uncached(&self, offset: u32, len: u32) -> bool {
        let first = self.start + u64::from(offset);
        let last = first + u64::from(len.saturating_sub(1));
        is_uncached(&self.file, last) || is_uncached(&self.file, first)
    }
}

/// Whole pages of a block in its open file, which the kernel can send from its page cache.
#[derive(Debug)]
pub struct FileRange {
    opened: Arc<OpenedBlock>,
    /// Offset of the range in the file.
    pub start: u64,
    /// Length of the range in bytes.
    pub len: u32,
    /// Time at which the whole range was in the page cache.
    cached_at: Instant,
    id: BlockId,
    tier: DiskTier,
}

impl DiskTier {
    /// Opens the file of a block and counts that as a use.
    ///
    /// Returns `None` if the tier lacks the block, the disk does not answer in time, or the stored checksums are
    /// damaged. A damaged block is dropped and counted.
    ///
    /// # Cancel safety
    /// Safe. An operation that has started continues in the background.
    pub async fn open_file(&self, id: &BlockId) -> Option<SharedFile> {
        self.read_cached_first(id, BlockDir::open_file).await
    }

    /// Does the same for a reader that needs plain pages. A sealed block is stored again first, and
    /// stays plain. Also returns `None` if that fails, or the tier is encrypted.
    ///
    /// # Cancel safety
    /// Like [`open_file`](Self::open_file).
    pub async fn open_plain_file(&self, id: &BlockId) -> Option<SharedFile> {
        let shared = self.open_file(id).await?;
        match shared.checks.is_sealed() {
            true => self.read_unless_hanging(id, BlockDir::unseal).await,
            false => Some(shared),
        }
    }

    /// Opens the file of a block, reads `len` bytes from `offset` into the kernel's page cache, and counts that as a
    /// use.
    ///
    /// Returns `None` in the cases of [`open_file`](Self::open_file), and if the range is empty, exceeds the block, or
    /// has parts of pages: only whole ones have checksums. With `must_be_cached`, also if it might have to wait
    /// for the disk.
    ///
    /// # Cancel safety
    /// Like [`open_file`](Self::open_file).
    pub async fn open_range(
        &self,
        id: &BlockId,
        offset: u32,
        len: u32,
        must_be_cached: bool,
    ) -> Option<FileRange> {
        // The end is checked later, because it may be that of the block.
        if len == 0 || !offset.is_multiple_of(PAGE_SIZE) {
            return None;
        }
        let open = move |blocks: &BlockDir, id: &BlockId, found: &FoundEntry| {
            (blocks.reopen_range(id, (offset, len), found))
                .or_else(|| blocks.open_range(id, (offset, len), must_be_cached, found))
        };
        let blocks = &self.inner.blocks;
        let opened = match must_be_cached {
            true => open(blocks, id, &blocks.find(id, ReadFrom::Cache)?)?,
            false => self.read_cached_first(id, open).await?,
        };
        Some(FileRange {
            opened,
            start: u64::from(offset),
            len,
            cached_at: Instant::now(),
            id: *id,
            tier: self.clone(),
        })
    }
}

impl BlockDir {
    /// Returns the file of a block that is still open from an earlier request. `None` unless the
    /// whole range is in the kernel's page cache. Never waits for the disk.
    fn reopen_range(
        &self,
        id: &BlockId,
        (offset, len): (u32, u32),
        FoundEntry { entry, .. }: &FoundEntry,
    ) -> Option<Arc<OpenedBlock>> {
        let opened = self.open_files.get(id)?;
        let is_current = entry.number == opened.entry.number && !has_expired(entry.expires_at());
        let is_usable = is_current && has_whole_pages(opened.len, offset, len);
        (is_usable && is_cached(&opened.file, offset.into(), len)).then_some(opened)
    }

    /// Opens the file of a block, and reads whole pages of it into the kernel's page cache. Returns `None` in the cases
    /// of [`DiskTier::open_range`].
    fn open_range(
        &self,
        id: &BlockId,
        (offset, len): (u32, u32),
        must_be_cached: bool,
        found: &FoundEntry,
    ) -> Option<Arc<OpenedBlock>> {
        let opened = self.read_file(id, found, |file, entry| {
            let is_cached = is_cached(file.file(), offset.into(), len);
            if must_be_cached && !is_cached {
                return Ok(None);
            }
            let (block_len, checks) = self.codec.read_checks(&file, id, entry.file_len.into())?;
            if !has_whole_pages(block_len, offset, len) {
                return Ok(None);
            }
            if !is_cached {
                match file.read_ahead(u64::from(offset), len) {
                    Ok(true) => {}
                    Ok(false) => return Err(BlockReadError::Damaged("the file is too short")),
                    // The disk is not at fault. The bytes can be read and copied.
                    Err(error) if error.kind() == io::ErrorKind::Unsupported => return Ok(None),
                    Err(error) => return Err(error.into()),
                }
            }
            Ok(Some(Arc::new(OpenedBlock {
                file: file.into_file(),
                len: block_len,
                checks,
                entry: *entry,
            })))
        })?;
        let is_current = || self.index().is_current(id, &found.entry);
        self.open_files.keep(id, Arc::clone(&opened), is_current);
        Some(opened)
    }
}

/// Reports whether a range ends with the block, or with one of its pages.
fn has_whole_pages(block_len: u32, offset: u32, len: u32) -> bool {
    let ends_a_page = |end: u32| end < block_len && end.is_multiple_of(PAGE_SIZE);
    (offset.checked_add(len)).is_some_and(|end| end == block_len || ends_a_page(end))
}

impl FileRange {
    /// Returns the file, open for reading.
    pub fn file(&self) -> &File {
        &self.opened.file
    }

    /// Returns the means to verify the pages of the whole block, which was not done.
    pub fn checks(&self) -> &PageChecks {
        &self.opened.checks
    }

    /// Returns one CRC32C per page of the range, or none if the pages are sealed.
    pub fn checksums(&self) -> &[u32] {
        let first = self.start as usize / PAGE_SIZE as usize;
        match self.checks() {
            PageChecks::Checksums(all) => &all[first..][..page_count(self.len) as usize],
            PageChecks::Sealed(_) => &[],
        }
    }

    /// Returns a plain copy of the bytes, which may not have been verified. `None` if the disk does not deliver them
    /// in time, or their seal does not open them.
    ///
    /// # Cancel safety
    /// Like [`DiskTier::open_file`].
    pub async fn read(&self) -> Option<Hit> {
        let start = self.start;
        let len = self.len as usize;
        let mut bytes = match read_cached(self.file(), start, len) {
            Ok(bytes) => bytes,
            // Some file systems cannot read without waiting.
            Err(_) => {
                let read = move |file: &File| read_up_to(file, start, len);
                let bytes = self.read_on_thread(read).await;
                bytes.filter(|bytes| bytes.len() == len)?
            }
        };
        let checksums = match self.checks() {
            PageChecks::Checksums(_) => self.checksums().to_vec(),
            PageChecks::Sealed(seal) => {
                seal.open(start as u32 / PAGE_SIZE, &mut bytes).ok()?;
                page_checksums(&bytes)
            }
        };
        Some(Hit {
            data: bytes.into(),
            checksums,
            tier: Tier::Disk,
        })
    }

    /// Makes sure that `len` bytes from `offset` of the range are in the kernel's page cache, so that nobody who sends
    /// them waits for the disk. Returns `false` if the disk does not deliver them in time.
    ///
    /// # Cancel safety
    /// Like [`DiskTier::open_file`].
    pub async fn keep_cached(&self, offset: u32, len: u32) -> bool {
        // The kernel drops pages that were used a moment ago last. So only slow receivers cost another look.
        if self.cached_at.elapsed() < CACHED_FOR {
            return true;
        }
        let start = self.start + u64::from(offset);
        let read = move |file: &File| read_ahead(file, start, len);
        self.read_on_thread(read).await == Some(true)
    }

    /// Runs `read` on a thread of the disk. Returns `None` if it fails, or the disk hangs.
    async fn read_on_thread<T: Send + 'static>(
        &self,
        read: impl FnOnce(&File) -> io::Result<T> + Send + 'static,
    ) -> Option<T> {
        let opened = Arc::clone(&self.opened);
        let read = move |blocks: &BlockDir, id: &BlockId| {
            let operation = blocks.monitor.start_read(id);
            let outcome = read(&opened.file);
            match &outcome {
                Ok(_) => operation.succeeded(),
                Err(error) => operation.failed(error),
            }
            outcome.ok()
        };
        self.tier.read_unless_hanging(&self.id, read).await
    }
}
