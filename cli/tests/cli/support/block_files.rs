//! The blocks on the disks of nodes, found without asking the nodes.

use std::fs::{self, File};
use std::os::unix::fs::{FileExt as _, MetadataExt as _};
use std::path::Path;

use millpond_proto::BlockId;

/// The file of one block.
pub(crate) struct BlockFile {
    /// The first bytes of the block.
    pub(crate) tag: u64,
    /// The room that the file takes.
    pub(crate) footprint: u64,
    pub(crate) is_pinned: bool,
}

/// Returns the block files below `dir`. Those that are removed meanwhile may be missing.
pub(crate) fn block_files(dir: &Path) -> Vec<BlockFile> {
    let mut found = Vec::new();
    for entry in fs::read_dir(dir).into_iter().flatten().flatten() {
        match entry.file_name().to_string_lossy().parse::<BlockId>() {
            Ok(_) => found.extend(describe(&entry.path())),
            Err(_) => found.extend(block_files(&entry.path())),
        }
    }
    found
}

fn describe(path: &Path) -> Option<BlockFile> {
    let (file, mut tag) = (File::open(path).ok()?, [0; 8]);
    file.read_exact_at(&mut tag, 0).ok()?;
    let metadata = file.metadata().ok()?;
    Some(BlockFile {
        tag: u64::from_le_bytes(tag),
        footprint: metadata.len().next_multiple_of(4096),
        is_pinned: metadata.mode() & 0o100 != 0,
    })
}
