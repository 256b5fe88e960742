//! Finds the blocks that an earlier process left in a directory.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use millpond_disk::DiskError;
use millpond_proto::BlockId;
use tracing::warn;

use super::codec::BlockCodec;
use super::format;
use super::layout::BlockPaths;
use crate::policy::Policy;

/// A block file, as described by its name, length and permission bits.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct FoundBlock {
    pub(super) id: BlockId,
    /// Length of the block in bytes.
    pub(super) len: u32,
    /// Space that the file takes on disk in bytes.
    pub(super) size: u64,
    pub(super) policy: Policy,
    /// Time at which the block is dropped, even if there is room.
    pub(super) expires_at: Option<SystemTime>,
    written_at: SystemTime,
}

/// Returns all block files, oldest first. Does not read their content, which is verified when it is read. Removes files
/// whose length no block has, and all files if they have another key.
pub(super) fn scan(layout: &BlockPaths, codec: &BlockCodec) -> Result<Vec<FoundBlock>, DiskError> {
    codec.adopt(layout.dir())?;
    let mut found = layout.dir().scan(|fan| scan_fan(layout, codec, fan))?;
    // The index evicts the blocks first that were added first.
    found.sort_unstable_by_key(|f| (f.written_at, f.id));
    Ok(found)
}

/// Returns the ids of all block files below `fan`, one of the 256 top-level directories. Reads only file names.
pub(super) fn block_ids(fan: &Path) -> io::Result<Vec<BlockId>> {
    let mut ids = Vec::new();
    for dir in list(fan)? {
        ids.extend(list(&dir)?.iter().filter_map(|file| block_id(file)));
    }
    Ok(ids)
}

/// Returns the block files below `fan`, one of the 256 top-level directories. Removes files whose length no block has,
/// and those in the wrong directory.
fn scan_fan(layout: &BlockPaths, codec: &BlockCodec, fan: &Path) -> io::Result<Vec<FoundBlock>> {
    let mut found = Vec::new();
    for dir in list(fan)? {
        for file in list(&dir)? {
            let Some(id) = block_id(&file) else {
                warn!(path = %file.display(), "not a block file, ignored");
                continue;
            };
            let metadata = fs::metadata(&file)?;
            let len = codec.block_len(metadata.len());
            match len {
                // In another directory the block would never be found by its id.
                Some(len) if layout.block_path(&id) == file => found.push(FoundBlock {
                    id,
                    len,
                    size: codec.footprint(len as usize),
                    policy: format::policy_of(&metadata),
                    expires_at: format::expiry_of(&metadata),
                    written_at: metadata.modified()?,
                }),
                _ => {
                    warn!(block = %id, "damaged block file removed");
                    fs::remove_file(&file)?;
                }
            }
        }
    }
    Ok(found)
}

/// Returns the block that the file name stands for, or `None` for a foreign file.
fn block_id(file: &Path) -> Option<BlockId> {
    file.file_name()?.to_str()?.parse().ok()
}

/// Returns the paths in a directory, or none if it does not exist.
fn list(path: &Path) -> io::Result<Vec<PathBuf>> {
    match fs::read_dir(path) {
        Ok(entries) => entries.map(|entry| Ok(entry?.path())).collect(),
        // Directories are created with their first block, so many of them are missing in a young tier.
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Vec::new()),
        Err(error) => Err(error),
    }
}
