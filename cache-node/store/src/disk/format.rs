//! The format of a block file with plain pages. All integers are little-endian.
//!
//! ```text
//!            0  data, `len` bytes
//!          len  CRC32C u32 of each 64 KiB page
//!  end of that  magic "MPBLOCK1"
//!           +8  file id, 16 bytes
//!          +24  block index u64
//!          +32  len u32
//!          +36  CRC32C u32 of the page checksums and the footer up to here
//!          +40  end of the file
//! ```

use std::fs::Metadata;
use std::io;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::time::SystemTime;

use bytes::Bytes;
use millpond_proto::BlockId;
use millpond_proto::checksum::{PAGE_SIZE, crc32c, page_count};
use millpond_proto::wire::frame::Tier;

use crate::block::{Block, Hit, piece_checksums};
use crate::policy::Policy;

use super::files::{DiskFiles, OpenBlockFile};
use super::write_route::WriteRoute;

/// Identifies the format. It changes with every incompatible change.
const MAGIC: &[u8; 8] = b"MPBLOCK1";
/// Bytes after the page checksums.
const FOOTER_LEN: usize = 40;

/// Longer ranges are read without the footer, so that their buffers have the sizes that the
/// allocator keeps.
const MAX_READ_WITH_FOOTER: usize = 256 << 10;

/// Unit in bytes in which file systems allocate space.
pub(super) const ALLOCATION_UNIT: u64 = 4096;

/// The reason why a block could not be read.
#[derive(Debug)]
pub(super) enum BlockReadError {
    /// The file's content is not what was written.
    Damaged(&'static str),
    /// The file could not be opened or read.
    Io(io::Error),
}

impl From<io::Error> for BlockReadError {
    fn from(error: io::Error) -> Self {
        Self::Io(error)
    }
}

/// Returns the exact length of the file for a block of `len` bytes.
pub(super) const fn file_len(len: u64) -> u64 {
    len + len.div_ceil(PAGE_SIZE as u64) * 4 + FOOTER_LEN as u64
}

/// Returns the length of the block in a file of `file` bytes, or `None` if no block has a file of this length.
pub(super) fn block_len(file: u64) -> Option<u32> {
    let content = file.checked_sub(FOOTER_LEN as u64)?;
    let pages = content.div_ceil(u64::from(PAGE_SIZE) + 4);
    let len = content.checked_sub(pages * 4)?;
    (file_len(len) == file).then(|| u32::try_from(len).ok())?
}

/// Reports whether `end`, the last bytes of a file, are those of this format.
pub(super) fn has_magic(end: &[u8]) -> bool {
    let footer = end.last_chunk::<FOOTER_LEN>();
    footer.is_some_and(|footer| footer.starts_with(MAGIC))
}

/// Writes a block to a new file at `path`, with its policy and expiry time.
pub(super) fn write(
    files: &DiskFiles,
    path: &Path,
    id: &BlockId,
    block: &Block,
    route: WriteRoute,
) -> io::Result<()> {
    create(files, path, block, |file| {
        // Two writes, so that a large block need not be copied to put the footer behind it.
        file.write_by(route, &block.data)?;
        file.write(&footer(id, block))
    })
}

/// Creates the file of `block` with its policy and expiry time, and lets `fill` write the content.
pub(super) fn create(
    files: &DiskFiles,
    path: &Path,
    block: &Block,
    fill: impl FnOnce(&mut OpenBlockFile<'_>) -> io::Result<()>,
) -> io::Result<()> {
    let mut file = files.create(path, file_mode(block.policy, block.expires_at))?;
    fill(&mut file)?;
    match block.expires_at {
        // With the mount option `relatime` the kernel does not change an access time that lies in the future.
        Some(expires_at) => file.set_accessed(expires_at),
        None => Ok(()),
    }
}

/// Returns the permission bits that record the block's policy, and whether it expires. With them a scan need not open
/// the file.
pub(super) const fn file_mode(policy: Policy, expires_at: Option<SystemTime>) -> u32 {
    let policy = match policy {
        Policy::ScanResistant => 0o600,
        Policy::Hold => 0o400,
        Policy::Pin => PINNED_MODE,
    };
    match expires_at {
        Some(_) => policy | EXPIRING_BIT,
        None => policy,
    }
}

/// Returns the policy that the file's permission bits record.
pub(super) fn policy_of(file: &Metadata) -> Policy {
    // The file of a pinned block is read-only too, so its exact bits are compared first.
    match file.permissions().mode() & 0o700 {
        PINNED_MODE => Policy::Pin,
        _ if file.permissions().readonly() => Policy::Hold,
        _ => Policy::ScanResistant,
    }
}

/// Returns the expiry time of the block in a file, or `None` if it has none.
pub(super) fn expiry_of(file: &Metadata) -> Option<SystemTime> {
    let expires = file.permissions().mode() & EXPIRING_BIT != 0;
    expires.then(|| file.accessed().ok())?
}

/// Permission bits of a pinned block's file.
const PINNED_MODE: u32 = 0o500;

/// Marks a file whose access time is the expiry time of its block. This is the sticky bit, which has no other meaning
/// for a file.
const EXPIRING_BIT: u32 = 0o1000;

/// Returns everything that follows the data in a block's file: the page checksums and the footer.
fn footer(id: &BlockId, block: &Block) -> Vec<u8> {
    let mut out = Vec::with_capacity(block.checksums.len() * 4 + FOOTER_LEN);
    for checksum in block.checksums.iter() {
        out.extend_from_slice(&checksum.to_le_bytes());
    }
    out.extend_from_slice(MAGIC);
    out.extend_from_slice(&id.file.0);
    out.extend_from_slice(&id.index.to_le_bytes());
    out.extend_from_slice(&(block.data.len() as u32).to_le_bytes());
    out.extend_from_slice(&crc32c(&out).to_le_bytes());
    out
}

/// Reads `len` bytes from `offset` of a block of `block_len` bytes. Reads and verifies the whole pages around them. The
/// caller has checked that the range lies within the block.
pub(super) fn read(
    file: &OpenBlockFile<'_>,
    id: &BlockId,
    block_len: u32,
    offset: u32,
    len: u32,
) -> Result<Hit, BlockReadError> {
    let first_page = offset / PAGE_SIZE;
    let end_page = page_count(offset + len).max(first_page);
    let start = u64::from(first_page) * u64::from(PAGE_SIZE);
    let end = (u64::from(end_page) * u64::from(PAGE_SIZE)).min(u64::from(block_len));
    let pages_len = end.saturating_sub(start) as usize;
    // The footer follows the last page, so a small file takes one system call.
    let (pages, checksums) = if end == u64::from(block_len) && pages_len < MAX_READ_WITH_FOOTER {
        let mut pages = read_exact(file, start.min(end), pages_len + footer_len(block_len))?;
        let checksums = parse_footer(&pages[pages_len..], id, block_len)?;
        pages.truncate(pages_len);
        (pages, checksums)
    } else {
        let checksums = read_checksums(file, id, block_len)?;
        (read_exact(file, start, pages_len)?, checksums)
    };
    let expected = &checksums[first_page as usize..end_page as usize];
    for (page, expected) in pages.chunks(PAGE_SIZE as usize).zip(expected) {
        if crc32c(page) != *expected {
            return Err(BlockReadError::Damaged(
                "a page does not match its checksum",
            ));
        }
    }
    let skip = if len == 0 {
        0
    } else {
        (u64::from(offset) - start) as usize
    };
    let data = Bytes::from(pages).slice(skip..skip + len as usize);
    let pieces = piece_checksums(&data, offset, block_len as usize, |page| {
        checksums.get(page as usize).copied()
    });
    Ok(Hit {
        data,
        checksums: pieces,
        tier: Tier::Disk,
    })
}

/// Reads and verifies a whole block of `len` bytes. Adds the bytes that were read to `read`, even if it fails.
pub(super) fn verify(
    file: &OpenBlockFile<'_>,
    id: &BlockId,
    len: u32,
    read: &mut u64,
) -> Result<(), BlockReadError> {
    let checksums = read_checksums(file, id, len)?;
    // One page at a time, so that the scrub takes little memory however large the blocks are.
    for (page, expected) in (0..).zip(checksums) {
        let start = u64::from(page * PAGE_SIZE);
        let page_len = (u64::from(len) - start).min(u64::from(PAGE_SIZE));
        let bytes = read_exact(file, start, page_len as usize)?;
        *read += page_len;
        if crc32c(&bytes) != expected {
            return Err(BlockReadError::Damaged(
                "a page does not match its checksum",
            ));
        }
    }
    Ok(())
}

/// Reads the footer, checks that it belongs to the block `id`, and returns the checksums of the pages.
pub(super) fn read_checksums(
    file: &OpenBlockFile<'_>,
    id: &BlockId,
    block_len: u32,
) -> Result<Vec<u32>, BlockReadError> {
    let footer = read_exact(file, u64::from(block_len), footer_len(block_len))?;
    parse_footer(&footer, id, block_len)
}

/// Returns the length of everything that follows the data of a block.
const fn footer_len(block_len: u32) -> usize {
    (file_len(block_len as u64) - block_len as u64) as usize
}

/// Does the same as [`read_checksums`] with a `footer` that was read.
fn parse_footer(footer: &[u8], id: &BlockId, block_len: u32) -> Result<Vec<u32>, BlockReadError> {
    let sums_len = footer.len() - FOOTER_LEN;
    let (covered, sum) = footer.split_at(sums_len + FOOTER_LEN - 4);
    if crc32c(covered).to_le_bytes() != *sum {
        return Err(BlockReadError::Damaged(
            "the footer does not match its checksum",
        ));
    }
    let (sums, names) = covered.split_at(sums_len);
    // A correct checksum is not enough: the file may have been copied or renamed from another block.
    let ours = names[..8] == *MAGIC
        && names[8..24] == id.file.0
        && names[24..32] == id.index.to_le_bytes()
        && names[32..36] == block_len.to_le_bytes();
    if !ours {
        return Err(BlockReadError::Damaged("the footer names another block"));
    }
    let (words, _) = sums.as_chunks::<4>();
    Ok(words.iter().map(|word| u32::from_le_bytes(*word)).collect())
}

/// Reads exactly `len` bytes at `offset`. A shorter file counts as damaged.
pub(super) fn read_exact(
    file: &OpenBlockFile<'_>,
    offset: u64,
    len: usize,
) -> Result<Vec<u8>, BlockReadError> {
    let truncated = BlockReadError::Damaged("the file is cut short");
    file.read(offset, len)?.ok_or(truncated)
}

#[cfg(test)]
mod tests {
    use millpond_proto::FileId;
    use proptest::prelude::*;

    use super::*;

    /// Writes a block to a new file.
    fn store(path: &Path, id: &BlockId, block: &Block) {
        write(
            &DiskFiles::default(),
            path,
            id,
            block,
            WriteRoute::PageCache,
        )
        .unwrap();
    }

    /// Reads `range`, an offset and a length, of a block of `len` bytes.
    fn load(path: &Path, id: &BlockId, len: u32, range: (u32, u32)) -> Result<Hit, BlockReadError> {
        let files = DiskFiles::default();
        read(&files.open(path)?, id, len, range.0, range.1)
    }

    proptest! {
        #[test]
        fn the_length_of_a_file_determines_that_of_its_block(len in 0u64..1 << 27) {
            prop_assert_eq!(block_len(file_len(len)), Some(len as u32));
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(64))]

        /// Whatever happens to a file, a read returns the bytes that were written, or an error.
        #[test]
        fn a_modified_file_returns_the_written_bytes_or_an_error(
            len in 1usize..200_000,
            damage in prop::collection::vec((any::<prop::sample::Index>(), 1..=u8::MAX), 0..4),
            cut in prop::option::of(any::<prop::sample::Index>()),
            more in prop::collection::vec(any::<u8>(), 0..60),
            claimed in prop::option::of(0u32..300_000),
            range in any::<(prop::sample::Index, prop::sample::Index)>(),
        ) {
            let files = DiskFiles::default();
            let dir = tempfile::tempdir().unwrap();
            let path = dir.path().join("block");
            let id = BlockId::new(FileId([3; 16]), 9);
            let content: Vec<u8> = (0..len).map(|i| (i * 7 % 251) as u8).collect();
            write(&files, &path, &id, &Block::new(content.clone().into()), WriteRoute::PageCache).unwrap();
            let mut bytes = std::fs::read(&path).unwrap();
            for (at, with) in &damage {
                let at = at.index(bytes.len());
                bytes[at] ^= with;
            }
            if let Some(cut) = cut {
                bytes.truncate(cut.index(bytes.len() + 1));
            }
            bytes.extend_from_slice(&more);
            std::fs::write(&path, &bytes).unwrap();
            // The length is the one that a scan derives from the file, or that of a wrong index entry.
            let found = claimed.or_else(|| block_len(bytes.len() as u64)).unwrap_or(len as u32);
            let (a, b) = (range.0.index(found as usize + 1), range.1.index(found as usize + 1));
            let (offset, count) = (a.min(b) as u32, (a.max(b) - a.min(b)) as u32);
            let file = files.open(&path).unwrap();
            if let Ok(hit) = read(&file, &id, found, offset, count) {
                let end = (offset + count) as usize;
                prop_assert_eq!(&hit.data[..], &content[offset as usize..end]);
            }
            if let Ok(checksums) = read_checksums(&file, &id, found) {
                prop_assert_eq!(checksums, millpond_proto::checksum::page_checksums(&content));
            }
        }
    }

    #[test]
    fn file_lengths_that_no_block_has_are_detected() {
        for wrong in [0, 39, 41, 42, 43, 44] {
            assert_eq!(block_len(wrong), None, "{wrong}");
        }
        assert_eq!(block_len(file_len(65536) + 1), None);
    }

    /// Users have files of this format on their disks. It may change only together with `MAGIC`.
    #[test]
    fn the_format_of_a_block_file_is_stable() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("block");
        let id = BlockId::new(FileId([0xab; 16]), 17);
        store(&path, &id, &Block::new(Bytes::from_static(b"123456789")));
        let expected = format!(
            "313233343536373839839206e3{}{}110000000000000009000000",
            hex::encode("MPBLOCK1"),
            "ab".repeat(16)
        );
        let bytes = hex::encode(std::fs::read(&path).unwrap());
        assert_eq!(bytes[..bytes.len() - 8], expected);
        let hit = load(&path, &id, 9, (2, 3)).unwrap();
        assert_eq!(hit.data, "345");
        let other = BlockId::new(FileId([0xab; 16]), 18);
        assert!(matches!(
            load(&path, &other, 9, (2, 3)),
            Err(BlockReadError::Damaged(_))
        ));
    }

    #[test]
    fn every_flipped_byte_is_detected() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("block");
        let id = BlockId::new(FileId([1; 16]), 0);
        store(&path, &id, &Block::new(Bytes::from(vec![9; 200])));
        let good = std::fs::read(&path).unwrap();
        for at in 0..good.len() {
            let mut bad = good.clone();
            bad[at] ^= 0x10;
            std::fs::write(&path, &bad).unwrap();
            assert!(
                matches!(
                    load(&path, &id, 200, (0, 200)),
                    Err(BlockReadError::Damaged(_))
                ),
                "byte {at}"
            );
        }
        std::fs::write(&path, &good[..good.len() - 1]).unwrap();
        assert!(matches!(
            load(&path, &id, 200, (0, 200)),
            Err(BlockReadError::Damaged(_))
        ));
    }
}
