//! Chooses between plain and sealed pages for a new block, and tells which a file has.
//!
//! With a key, all blocks are sealed. Without one, long blocks are, so that the kernel can send them. A long
//! block may be plain too, since a client has mapped it or an earlier release has stored it.

use std::path::Path;
use std::{fs, io};

use millpond_disk::{CacheDir, DiskError};
use millpond_net::seal::{PageChecks, Seal};
use millpond_proto::BlockId;

use super::encrypted::{self, DiskKey};
use super::files::{DiskFiles, OpenBlockFile};
use super::format::{self, ALLOCATION_UNIT, BlockReadError, read_exact};
use super::write_route::WriteRoute;
use crate::block::{Block, Hit};

/// Name of the file with the fingerprint of the directory's key. Directories that are not encrypted have none.
const FINGERPRINT: &str = "key-fingerprint";

/// Shortest block that is sealed without a key, in bytes. Shorter ranges are not sent from files.
const MIN_SEALED: u64 = 256 << 10;

/// The formats of a directory's block files.
#[derive(Debug)]
pub(super) struct BlockCodec {
    key: DiskKey,
    /// True if the key is secret, so that no block may be plain.
    encrypts: bool,
}

/// The form of one file, with the length of its block.
enum BlockForm {
    Plain(u32),
    Sealed(u32, Seal),
}

impl BlockCodec {
    /// Returns the formats of a directory that is encrypted with `key`, or is not.
    pub(super) fn new(key: Option<DiskKey>) -> Self {
        Self {
            encrypts: key.is_some(),
            key: key.unwrap_or_else(DiskKey::empty),
        }
    }

    /// Removes all blocks of `dir` if they have another key or format, so that no plain data stays on an encrypted disk.
    pub(super) fn adopt(&self, dir: &CacheDir) -> Result<(), DiskError> {
        let path = dir.path().join(FINGERPRINT);
        let own = self.encrypts.then(|| self.key.fingerprint());
        if fs::read_to_string(&path).ok() == own {
            return Ok(());
        }
        tracing::info!(dir = %dir.path().display(), encrypted = own.is_some(), "the disk cache starts empty, because its key changes");
        dir.scan(|shard| match fs::remove_dir_all(shard) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
            _ => Ok(Vec::<()>::new()),
        })?;
        let recorded = match own {
            Some(own) => fs::write(&path, own),
            None => fs::remove_file(&path),
        };
        recorded.map_err(|source| DiskError::Io {
            doing: "record the key of the blocks in",
            path,
            source,
        })
    }

    /// Reports whether no block may be stored with plain pages.
    pub(super) const fn encrypts(&self) -> bool {
        self.encrypts
    }

    /// Reports whether a new block of `len` bytes is sealed.
    const fn seals(&self, len: u64) -> bool {
        self.encrypts || len >= MIN_SEALED
    }

    /// Returns the exact length of the file for a new block of `len` bytes.
    pub(super) const fn file_len(&self, len: usize) -> u64 {
        match self.seals(len as u64) {
            true => encrypted::file_len(len as u64),
            false => format::file_len(len as u64),
        }
    }

    /// Returns the disk space for a new block of `len` bytes.
    pub(super) const fn footprint(&self, len: usize) -> u64 {
        self.file_len(len).next_multiple_of(ALLOCATION_UNIT)
    }

    /// Reports whether a block can have a file of `file_len` bytes.
    pub(super) fn is_file_len(&self, file_len: u64) -> bool {
        self.plain_len(file_len)
            .or_else(|| self.sealed_len(file_len))
            .is_some()
    }

    /// Returns the length of the plain block that can have a file of `file_len` bytes.
    fn plain_len(&self, file_len: u64) -> Option<u32> {
        format::block_len(file_len).filter(|_| !self.encrypts)
    }

    /// Returns the length of the sealed block that can have a file of `file_len` bytes.
    fn sealed_len(&self, file_len: u64) -> Option<u32> {
        encrypted::block_len(file_len).filter(|len| self.seals(u64::from(*len)))
    }

    /// Finds the form of a file of `file_len` bytes. Reads its end unless it can only be plain.
    fn form_of(
        &self,
        file: &OpenBlockFile<'_>,
        id: &BlockId,
        file_len: u64,
    ) -> Result<BlockForm, BlockReadError> {
        if let Some(len) = self.sealed_len(file_len) {
            let end = read_exact(file, len.into(), encrypted::footer_len(len.into()))?;
            if self.encrypts || !format::has_magic(&end) {
                return Ok(BlockForm::Sealed(len, self.key.seal_of(id, len, &end)));
            }
        }
        let plain = self.plain_len(file_len).map(BlockForm::Plain);
        plain.ok_or(BlockReadError::Damaged(
            "no block has a file of this length",
        ))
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
        match self.seals(block.len() as u64) {
            true => self.key.write(files, path, id, block, route),
            false => format::write(files, path, id, block, route),
        }
    }

    /// Returns the length of the block in a file of `file_len` bytes, and the means to verify its pages.
    pub(super) fn read_checks(
        &self,
        file: &OpenBlockFile<'_>,
        id: &BlockId,
        file_len: u64,
    ) -> Result<(u32, PageChecks), BlockReadError> {
        Ok(match self.form_of(file, id, file_len)? {
            BlockForm::Plain(len) => (
                len,
                PageChecks::Checksums(format::read_checksums(file, id, len)?),
            ),
            BlockForm::Sealed(len, seal) => (len, PageChecks::Sealed(seal)),
        })
    }

    /// Reads and verifies `len` bytes from `offset` of the block in a file of `file_len` bytes; with `None`, all
    /// bytes from there on. Returns `None` if the range exceeds the block.
    pub(super) fn read(
        &self,
        file: &OpenBlockFile<'_>,
        id: &BlockId,
        file_len: u64,
        offset: u32,
        len: Option<u32>,
    ) -> Result<Option<Hit>, BlockReadError> {
        let form = self.form_of(file, id, file_len)?;
        let (BlockForm::Plain(block_len) | BlockForm::Sealed(block_len, _)) = form;
        let rest = block_len.checked_sub(offset);
        let Some(len) = len.or(rest).filter(|len| Some(*len) <= rest) else {
            // The file may have been cut while the node was stopped.
            if let Some(last) = block_len.checked_sub(1) {
                self.read(file, id, file_len, last, Some(1))?;
            }
            return Ok(None);
        };
        let hit = match &form {
            BlockForm::Plain(_) => format::read(file, id, block_len, offset, len)?,
            BlockForm::Sealed(_, seal) => encrypted::read(file, seal, block_len, offset, len)?,
        };
        Ok(Some(hit))
    }

    /// Verifies a whole block. Adds the bytes that were read to `read`, even if it fails.
    pub(super) fn verify(
        &self,
        file: &OpenBlockFile<'_>,
        id: &BlockId,
        read: &mut u64,
    ) -> Result<(), BlockReadError> {
        match self.form_of(file, id, file.len()?)? {
            BlockForm::Plain(len) => format::verify(file, id, len, read),
            BlockForm::Sealed(len, seal) => encrypted::verify(file, &seal, len, read),
        }
    }
}
