//! The format of an encrypted block file.
//!
//! ```text
//!   0  each 64 KiB page, encrypted with AES-256-GCM; the nonce is the number of the page
//! len  the tag of each page, 16 bytes
//!      a random salt, 32 bytes
//! ```
//!
//! The key of a file is derived from the node's key, the salt, and the id and length of the block. So a file that is
//! modified, cut or renamed to another block cannot be read.

use std::io;
use std::path::Path;

use aws_lc_rs::aead::{AES_256_GCM, Aad, LessSafeKey, Nonce};
use aws_lc_rs::hkdf::{HKDF_SHA256, Prk, Salt};
use bytes::Bytes;
use millpond_proto::BlockId;
use millpond_proto::checksum::{PAGE_SIZE, page_count};
use millpond_proto::wire::frame::Tier;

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
        let key = self.file_key(id, block.data.len() as u32, &salt);
        format::create(files, path, block, |file| {
            let mut sealed = Vec::with_capacity(block.len().min(LONG_BLOCK));
            let mut footer = Vec::new();
            let mut numbers = 0..;
            for plain in block.data.chunks(LONG_BLOCK) {
                plain.clone_into(&mut sealed);
                for (page, number) in sealed.chunks_mut(PAGE).zip(&mut numbers) {
                    let tag = key.seal_in_place_separate_tag(nonce(number), Aad::empty(), page);
                    footer.extend_from_slice(tag.expect("a page is shorter than 64 GiB").as_ref());
                }
                file.write_by(route, &sealed)?;
            }
            footer.extend_from_slice(&salt);
            file.write(&footer)
        })
    }

    /// Reads `len` bytes from `offset` of a block of `block_len` bytes, and authenticates the pages around them. The caller
    /// has checked that the range lies within the block.
    pub(super) fn read(
        &self,
        file: &OpenBlockFile<'_>,
        id: &BlockId,
        block_len: u32,
        offset: u32,
        len: u32,
    ) -> Result<Hit, BlockReadError> {
        let tags_len = page_count(block_len) as usize * TAG;
        let footer = read_exact(file, block_len.into(), tags_len + SALT)?;
        let (tags, salt) = footer.split_at(tags_len);
        let key = self.file_key(id, block_len, salt);
        let first = offset / PAGE_SIZE;
        let start = first as usize * PAGE;
        let end = (page_count(offset + len) as usize * PAGE).min(block_len as usize);
        let mut pages = read_exact(file, start as u64, end - start)?;
        for (number, page) in (first..).zip(pages.chunks_mut(PAGE)) {
            let tag = tags.as_chunks::<TAG>().0[number as usize];
            key.open_in_place_separate_tag(nonce(number), Aad::empty(), &tag, page)
                .map_err(|_| BlockReadError::Damaged("an encrypted page is not authentic"))?;
        }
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

    /// Authenticates a whole block, a MiB at a time. Adds the bytes that were read to `read`, even if it fails.
    pub(super) fn verify(
        &self,
        file: &OpenBlockFile<'_>,
        id: &BlockId,
        read: &mut u64,
    ) -> Result<(), BlockReadError> {
        let len = block_len(file.len()?).ok_or(BlockReadError::Damaged(
            "no block has a file of this length",
        ))?;
        for offset in (0..len).step_by(1 << 20) {
            let step = (len - offset).min(1 << 20);
            *read += u64::from(step);
            self.read(file, id, len, offset, step)?;
        }
        Ok(())
    }

    fn file_key(&self, id: &BlockId, len: u32, salt: &[u8]) -> LessSafeKey {
        let (index, len) = (id.index.to_le_bytes(), len.to_le_bytes());
        let context = [salt, &id.file.0, &index, &len];
        let key = self
            .0
            .expand(&context, &AES_256_GCM)
            .expect("a key is no longer than a hash");
        LessSafeKey::new(key.into())
    }
}

/// Returns the exact length of the file for a block of `len` bytes.
pub(super) const fn file_len(len: u64) -> u64 {
    len + len.div_ceil(PAGE as u64) * TAG as u64 + SALT as u64
}

/// Returns the length of the block in a file of `file` bytes, or `None` if no block has a file of this length.
pub(super) fn block_len(file: u64) -> Option<u32> {
    let content = file.checked_sub(SALT as u64)?;
    let len = content.checked_sub(content.div_ceil((PAGE + TAG) as u64) * TAG as u64)?;
    (file_len(len) == file).then(|| u32::try_from(len).ok())?
}

fn nonce(page: u32) -> Nonce {
    let mut nonce = [0; 12];
    nonce[8..].copy_from_slice(&page.to_be_bytes());
    Nonce::assume_unique_for_key(nonce)
}
