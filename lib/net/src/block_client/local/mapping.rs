//! Maps the files of consecutive blocks side by side, so that they read as one range of memory.
#![allow(unsafe_code, reason = "mmap at fixed addresses")]

use std::io;
use std::ops::Range;
use std::os::fd::AsRawFd as _;
use std::ptr::{self, NonNull};
use std::sync::Arc;

use millpond_proto::checksum::PAGE_SIZE;

use super::file::{BlockFile, ReadFailure};

/// A range of a file whose bytes are the pages of nodes' block files. Each page was verified once.
///
/// The bytes stay as they are, because nodes never change the file of a block: they only delete it.
#[derive(Debug)]
pub struct BlockMapping {
    addresses: Addresses,
    /// The requested bytes. Whole pages are mapped, so there may be others before and after them.
    wanted: Range<usize>,
}

/// A mapping whose blocks are being mapped, on several threads at once.
#[derive(Debug)]
pub(super) struct UnfinishedMapping {
    addresses: Arc<Addresses>,
    wanted: Range<usize>,
    slots: usize,
}

/// The addresses of one block's pages, which no other slot has.
#[derive(Debug)]
pub(super) struct Slot {
    addresses: Arc<Addresses>,
    at: usize,
    /// The requested part of the block.
    range: Range<u32>,
}

/// Proof that one slot is mapped and verified.
#[derive(Debug)]
pub(super) struct FilledSlot(());

/// Addresses that are reserved until this is dropped.
#[derive(Debug)]
struct Addresses {
    start: NonNull<u8>,
    len: usize,
}

// SAFETY: the addresses belong to this value, which itself gives no access to them.
unsafe impl Send for Addresses {}
// SAFETY: as above.
unsafe impl Sync for Addresses {}

impl UnfinishedMapping {
    /// Reserves addresses for `ranges` of consecutive blocks, which takes no memory. Returns a slot for each.
    ///
    /// # Errors
    /// Unless the ranges meet at the borders of pages, and none is empty; errors of the system.
    pub(super) fn reserve(ranges: &[Range<u32>]) -> io::Result<(Self, Vec<Slot>)> {
        let meet =
            |pair: &[Range<u32>]| pair[0].end.is_multiple_of(PAGE_SIZE) && pair[1].start == 0;
        if ranges.is_empty() || ranges.iter().any(Range::is_empty) || !ranges.windows(2).all(meet) {
            return Err(io::ErrorKind::InvalidInput.into());
        }
        let skipped = (ranges[0].start % PAGE_SIZE) as usize;
        let wanted = skipped..skipped + ranges.iter().map(ExactSizeIterator::len).sum::<usize>();
        let len = wanted.end.next_multiple_of(PAGE_SIZE as usize);
        let flags = libc::MAP_PRIVATE | libc::MAP_ANONYMOUS | libc::MAP_NORESERVE;
        // SAFETY: the kernel chooses unused addresses.
        let start = unsafe { libc::mmap(ptr::null_mut(), len, libc::PROT_NONE, flags, -1, 0) };
        let start = NonNull::new(start.cast()).filter(|_| start != libc::MAP_FAILED);
        let start = start.ok_or_else(io::Error::last_os_error)?;
        let addresses = Arc::new(Addresses { start, len });
        let mut at = 0;
        let slot = |range: &Range<u32>| {
            let pages_len = (range.start % PAGE_SIZE) as usize + range.len();
            at += pages_len;
            Slot {
                addresses: Arc::clone(&addresses),
                at: at - pages_len,
                range: range.clone(),
            }
        };
        let slots: Vec<Slot> = ranges.iter().map(slot).collect();
        let mapping = Self {
            addresses,
            wanted,
            slots: slots.len(),
        };
        Ok((mapping, slots))
    }

    /// Returns the mapping if `filled` has the proofs of all its slots.
    pub(super) fn finish(self, filled: &[FilledSlot]) -> Option<BlockMapping> {
        let addresses = Arc::into_inner(self.addresses).filter(|_| filled.len() == self.slots)?;
        let wanted = self.wanted;
        Some(BlockMapping { addresses, wanted })
    }
}

impl Slot {
    /// Maps and verifies the slot's pages of `file`. May wait for a disk.
    pub(super) fn fill(self, file: &BlockFile) -> Result<FilledSlot, ReadFailure> {
        if !file.contains(self.range.start, self.range.len() as u32) {
            return Err(io::Error::from(io::ErrorKind::UnexpectedEof).into());
        }
        let pages = file.whole_pages(&self.range);
        let (descriptor, position) = file.position(pages.start);
        let position = i64::try_from(position).map_err(io::Error::other)?;
        // Private, so that the pages can be made writable without any effect on the file.
        let flags = libc::MAP_PRIVATE | libc::MAP_FIXED | libc::MAP_POPULATE;
        // SAFETY: `reserve` has given this slot the addresses of these pages, and nothing refers to them yet. The kernel
        // refuses a position that is not aligned. `BlockFile::new` has checked that the file is long enough.
        let data = unsafe {
            let (at, descriptor) = (
                self.addresses.start.as_ptr().add(self.at),
                descriptor.as_raw_fd(),
            );
            if libc::mmap(
                at.cast(),
                pages.len(),
                libc::PROT_READ,
                flags,
                descriptor,
                position,
            ) == libc::MAP_FAILED
            {
                return Err(io::Error::last_os_error().into());
            }
            std::slice::from_raw_parts(at, pages.len())
        };
        file.verify_pages(pages.start, data)?;
        Ok(FilledSlot(()))
    }
}

impl BlockMapping {
    /// Returns the bytes for writing. A page is copied when it is first written, so no file and no other process sees
    /// the change.
    ///
    /// # Errors
    /// If the system does not promise the memory for such copies.
    pub fn make_writable(&mut self) -> io::Result<&mut [u8]> {
        let (start, access) = (
            self.addresses.start.as_ptr(),
            libc::PROT_READ | libc::PROT_WRITE,
        );
        // SAFETY: these bytes are mapped privately until this value is dropped, and it is borrowed exclusively.
        unsafe {
            if libc::mprotect(start.cast(), self.wanted.end, access) != 0 {
                return Err(io::Error::last_os_error());
            }
            Ok(&mut std::slice::from_raw_parts_mut(start, self.wanted.end)[self.wanted.start..])
        }
    }
}

impl AsRef<[u8]> for BlockMapping {
    fn as_ref(&self) -> &[u8] {
        // SAFETY: all slots were filled, so these bytes are mapped until this value is dropped.
        let mapped =
            unsafe { std::slice::from_raw_parts(self.addresses.start.as_ptr(), self.wanted.end) };
        &mapped[self.wanted.start..]
    }
}

impl Drop for Addresses {
    fn drop(&mut self) {
        // SAFETY: this is the range that `reserve` has mapped, and nothing refers to it any more.
        unsafe { libc::munmap(self.start.as_ptr().cast(), self.len) };
    }
}

#[cfg(test)]
mod tests {
    use super::super::file::tests::{block, content};
    use super::*;

    const BLOCK: usize = 4 * PAGE_SIZE as usize;

    fn map(parts: &[(&BlockFile, Range<u32>)]) -> Result<BlockMapping, ReadFailure> {
        let ranges: Vec<_> = parts.iter().map(|(_, range)| range.clone()).collect();
        let (mapping, slots) = UnfinishedMapping::reserve(&ranges)?;
        let filled = slots
            .into_iter()
            .zip(parts)
            .map(|(slot, (file, _))| slot.fill(file));
        Ok(mapping
            .finish(&filled.collect::<Result<Vec<_>, _>>()?)
            .unwrap())
    }

    #[test]
    fn parts_of_several_blocks_read_as_one_range_after_their_files_are_deleted() {
        let content = content(2 * BLOCK + 70_001);
        let blocks: Vec<_> = content.chunks(BLOCK).map(|data| block(data, 0)).collect();
        let ranges = [70_000..BLOCK as u32, 0..BLOCK as u32, 0..66_000];
        let parts: Vec<_> = blocks.iter().map(|(_, file)| file).zip(ranges).collect();
        let mapping = map(&parts).unwrap();
        drop(blocks);
        assert!(*mapping.as_ref() == content[70_000..2 * BLOCK + 66_000]);
    }

    #[test]
    fn writes_do_not_reach_the_file() {
        let (named, file) = block(&content(BLOCK), 0);
        let before = std::fs::read(named.path()).unwrap();
        let mut mapping = map(&[(&file, 5..70_000)]).unwrap();
        mapping.make_writable().unwrap().fill(7);
        assert!(*mapping.as_ref() == [7; 69_995]);
        assert!(std::fs::read(named.path()).unwrap() == before);
    }

    #[test]
    fn a_damaged_page_is_not_mapped() {
        let (named, file) = block(&content(BLOCK), 0);
        let mut damaged = content(BLOCK);
        damaged[100_000] ^= 1;
        std::fs::write(named.path(), damaged).unwrap();
        assert!(matches!(
            map(&[(&file, 65_000..66_000)]),
            Err(ReadFailure::Corrupt)
        ));
        assert!(map(&[(&file, 0..65_536)]).is_ok());
    }

    #[test]
    fn ranges_with_a_gap_or_beyond_their_block_are_refused() {
        let (_named, file) = block(&content(BLOCK), 0);
        assert!(map(&[(&file, 0..10), (&file, 0..10)]).is_err());
        assert!(map(&[(&file, 0..BLOCK as u32 + 1)]).is_err());
    }
}
