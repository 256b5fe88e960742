//! The format of a block file with [sealed](millpond_net::seal) pages.
//!
//! ```text
//!   0  each 64 KiB page, encrypted with AES-256-GCM; the nonce is the number of the page
//! len  the tag of each page, 16 bytes
//!      a random salt, 32 bytes
//! ```
//!
//! The key of a file is derived from the node's key, the salt, and the id and length of the block. So a file that is
//! modified, cut or renamed to another block cannot be read. A node without a key uses an [empty one](DiskKey::empty):
//! the salt is then the secret, and whoever has the whole file can read it. Clients never get the salt over the network.

use std::io;
use std::path::Path;

use aws_lc_rs::aead::{AES_256_GCM, LessSafeKey};
use aws_lc_rs::hkdf::{HKDF_SHA256, Prk, Salt};
use bytes::Bytes;
use millpond_net::seal::Seal;
use millpond_proto::BlockId;
use millpond_proto::checksum::{PAGE_SIZE, page_count};
use millpond_proto::wire::frame::{SEAL_KEY_LEN, Tier};

use super::files::{DiskFiles, OpenBlockFile};
use super::format::{self, BlockReadError, read_exact};
use super::write_route::{LONG_BLOCK, WriteRoute};
use crate::block::{Block, Hit, piece_checksums};

const PAGE: usize = PAGE_SIZE as usize;
const TAG: usize = 16;
const SALT: usize = 32;

/// The key of a node's disks. Its `Debug` output does not show it.
#[derive(Debug, Clone)]
pub struct DiskKey(Prk);

impl DiskKey {
    /// Derives the key from `secret`, which has at least 32 random bytes.
    pub fn new(secret: &[u8]) -> Self {
        Self(Salt::new(HKDF_SHA256, b"millpond disk").extract(secret))
    }

    /// Returns the key of a node that does not encrypt its disks.
    pub(super) fn empty() -> Self {
        Self::new(&[])
    }

    /// Returns the key for the shards of write-back mounts.
    pub fn for_shards(&self) -> LessSafeKey {
        let derived = self.0.expand(&[b"shards"], &AES_256_GCM);
        LessSafeKey::new(derived.expect("32 bytes are one hash").into())
    }

    /// Returns a text that tells this key from others, and reveals nothing about it.
    pub(super) fn fingerprint(&self) -> String {
        let mut bytes = [0; 32];
        let derived = self.0.expand(&[b"fingerprint"], HKDF_SHA256);
        derived
            .and_then(|derived| derived.fill(&mut bytes))
            .expect("32 bytes are one hash");
        hex::encode(bytes)
    }

    /// Writes a block to a new file at `path`.
    pub(super) fn write(
        &self,
        files: &DiskFiles,
        path: &Path,
        id: &BlockId,
        block: &Block,
        route: WriteRoute,
    ) -> io::Result<()> {
        let salt: [u8; SALT] = rand::random();
        let mut seal = Seal::new(self.file_key(id, block.data.len() as u32, &salt), &[]);
        format::create(files, path, block, |file| {
            // A direct write waits for the disk, so it is long. A short one is copied from the CPU's cache.
            let step = match route {
                WriteRoute::Direct => 4 * LONG_BLOCK,
                WriteRoute::PageCache => LONG_BLOCK,
            };
            let mut sealed = Vec::with_capacity(block.len().min(step));
            for plain in block.data.chunks(step) {
                sealed.clear();
                seal.seal_next(plain, &mut sealed);
                file.write_by(route, &sealed)?;
            }
            file.write(&[seal.tags(), &salt].concat())
        })
    }

    /// Returns the seal of a block of `len` bytes, whose pages are followed by `footer`.
    pub(super) fn seal_of(&self, id: &BlockId, len: u32, footer: &[u8]) -> Seal {
        let (tags, salt) = footer.split_at(footer.len() - SALT);
        Seal::new(self.file_key(id, len, salt), tags)
    }

    fn file_key(&self, id: &BlockId, len: u32, salt: &[u8]) -> [u8; SEAL_KEY_LEN] {
        let (index, len) = (id.index.to_le_bytes(), len.to_le_bytes());
        let mut key = [0; SEAL_KEY_LEN];
        self.0
            .expand(&[salt, &id.file.0, &index, &len], &AES_256_GCM)
            .and_then(|derived| derived.fill(&mut key))
            .expect("a key is no longer than a hash");
        key
    }
}

/// Reads `len` bytes from `offset` of a block of `block_len` bytes, and opens the pages around them. The caller has
/// checked that the range lies within the block.
pub(super) fn read(
    file: &OpenBlockFile<'_>,
    seal: &Seal,
    block_len: u32,
    offset: u32,
    len: u32,
) -> Result<Hit, BlockReadError> {
    let first = offset / PAGE_SIZE;
    let start = first as usize * PAGE;
    let end = (page_count(offset + len) as usize * PAGE).min(block_len as usize);
    let mut pages = read_exact(file, start as u64, end - start)?;
    seal.open(first, &mut pages)
        .map_err(|_| BlockReadError::Damaged("an encrypted page is not authentic"))?;
    let skip = offset as usize - start;
    let data = Bytes::from(pages).slice(skip..skip + len as usize);
    // Stored checksums would tell something about the content.
    let checksums = piece_checksums(&data, offset, block_len as usize, |_| None);
    Ok(Hit {
        data,
        checksums,
        tier: Tier::Disk,
    })
}

/// Opens a whole block of `len` bytes, a MiB at a time. Adds the bytes that were read to `count`, even if it fails.
pub(super) fn verify(
    file: &OpenBlockFile<'_>,
    seal: &Seal,
    len: u32,
    count: &mut u64,
) -> Result<(), BlockReadError> {
    for offset in (0..len).step_by(1 << 20) {
        let step = (len - offset).min(1 << 20);
        *count += u64::from(step);
        read(file, seal, len, offset, step)?;
    }
    Ok(())
}

/// Returns the length of everything that follows the pages of a block of `len` bytes.
pub(super) const fn footer_len(len: u64) -> usize {
    len.div_ceil(PAGE as u64) as usize * TAG + SALT
}

/// Returns the exact length of the file for a block of `len` bytes.
pub(super) const fn file_len(len: u64) -> u64 {
    len + footer_len(len) as u64
}

/// Returns the length of the block in a file of `file` bytes, or `None` if no block has a file of this length.
pub(super) fn block_len(file: u64) -> Option<u32> {
    let content = file.checked_sub(SALT as u64)?;
    let len = content.checked_sub(content.div_ceil((PAGE + TAG) as u64) * TAG as u64)?;
    (file_len(len) == file).then(|| u32::try_from(len).ok())?
}
