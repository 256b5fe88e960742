//! Chooses between the plain and the encrypted format for all blocks of a directory.

use std::path::Path;
use std::{fs, io};

use millpond_disk::{CacheDir, DiskError};
use millpond_proto::BlockId;

use super::encrypted::{self, DiskKey};
use super::files::{DiskFiles, OpenBlockFile};
use super::format::{self, ALLOCATION_UNIT, BlockReadError};
use super::write_route::WriteRoute;
use crate::block::{Block, Hit};

/// Name of the file with the fingerprint of the directory's key. Plain directories have none.
const FINGERPRINT: &str = "key-fingerprint";

/// The format of a directory's block files: encrypted with this key, or plain.
#[derive(Debug)]
pub(super) struct BlockCodec(pub(super) Option<DiskKey>);

impl BlockCodec {
    /// Removes all blocks of `dir` if they have another key or format, so that no plain data stays on an encrypted disk.
    pub(super) fn adopt(&self, dir: &CacheDir) -> Result<(), DiskError> {
        let path = dir.path().join(FINGERPRINT);
        let own = self.0.as_ref().map(DiskKey::fingerprint);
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

    /// Reports whether others can read the files as they are.
    pub(super) const fn is_plain(&self) -> bool {
        self.0.is_none()
    }

    /// Returns the disk space for a block of `len` bytes.
    pub(super) const fn footprint(&self, len: usize) -> u64 {
        match self.0 {
            Some(_) => encrypted::file_len(len as u64).next_multiple_of(ALLOCATION_UNIT),
            None => format::footprint(len),
        }
    }

    /// Returns the length of the block in a file of `file` bytes, or `None` if no block has such a file.
    pub(super) fn block_len(&self, file: u64) -> Option<u32> {
        match self.0 {
            Some(_) => encrypted::block_len(file),
            None => format::block_len(file),
        }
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
        match &self.0 {
            Some(key) => key.write(files, path, id, block, route),
            None => format::write(files, path, id, block, route),
        }
    }

    /// Reads and verifies `len` bytes from `offset` of a block of `block_len` bytes.
    pub(super) fn read(
        &self,
        file: &OpenBlockFile<'_>,
        id: &BlockId,
        block_len: u32,
        offset: u32,
        len: u32,
    ) -> Result<Hit, BlockReadError> {
        match &self.0 {
            Some(key) => key.read(file, id, block_len, offset, len),
            None => format::read(file, id, block_len, offset, len),
        }
    }

    /// Verifies a whole block. Adds the bytes that were read to `read`, even if it fails.
    pub(super) fn verify(
        &self,
        file: &OpenBlockFile<'_>,
        id: &BlockId,
        read: &mut u64,
    ) -> Result<(), BlockReadError> {
        match &self.0 {
            Some(key) => key.verify(file, id, read),
            None => format::verify(file, id, read),
        }
    }
}
