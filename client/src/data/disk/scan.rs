//! Finds the files that an earlier process left in the cache directory.

use std::collections::HashMap;
use std::fs::{self, Metadata};
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use millpond_disk::{DiskError, make_private};
use millpond_proto::FileId;

use super::layout::{CacheDirLayout, DATA, MAP};

/// A cached file with its map.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct FoundFile {
    pub(super) id: FileId,
    /// Disk space of both files, in bytes.
    pub(super) space: u64,
    /// Time at which it was last opened.
    opened: SystemTime,
}

/// Returns all cached files, the least recently opened first. Their content is checked when they are used. A file
/// without a map, or a map without a file, was left by a crash and is removed.
pub(super) fn scan(layout: &CacheDirLayout) -> Result<Vec<FoundFile>, DiskError> {
    let mut found = layout.dir().scan(|shard| scan_shard(layout, shard))?;
    found.sort_unstable_by_key(|f| (f.opened, f.id));
    Ok(found)
}

/// The two files of one cached file.
#[derive(Default)]
struct FilePair {
    data: Option<Metadata>,
    map: Option<Metadata>,
}

/// Finds the cached files in the subdirectory `path`. Removes files without their counterpart.
fn scan_shard(layout: &CacheDirLayout, path: &Path) -> io::Result<Vec<FoundFile>> {
    let mut pairs: HashMap<FileId, FilePair> = HashMap::new();
    for entry in fs::read_dir(path)? {
        let entry = entry?;
        let path = entry.path();
        let Some((id, kind)) = kind_of(layout, &path) else {
            tracing::warn!(path = %path.display(), "not a cached file, left alone");
            continue;
        };
        let metadata = entry.metadata()?;
        // Releases up to 0.9.0 left the mode to the umask.
        if metadata.is_file() && metadata.mode() & 0o077 != 0 {
            make_private(&path)?;
        }
        let pair = pairs.entry(id).or_default();
        match kind {
            DATA => pair.data = Some(metadata),
            _ => pair.map = Some(metadata),
        }
    }
    let mut found = Vec::with_capacity(pairs.len());
    for (id, pair) in pairs {
        match (pair.data, pair.map) {
            (Some(data), Some(map)) => found.push(FoundFile {
                id,
                // The files are sparse, so their lengths say nothing. Linux counts in 512 bytes on every file system.
                space: (data.blocks() + map.blocks()) * 512,
                opened: map.modified()?,
            }),
            (Some(_), None) => fs::remove_file(layout.data(id))?,
            (None, Some(_)) => fs::remove_file(layout.map(id))?,
            (None, None) => {}
        }
    }
    Ok(found)
}

/// Returns the id and the extension of a cached file's path; `None` for other files.
fn kind_of(layout: &CacheDirLayout, path: &PathBuf) -> Option<(FileId, &'static str)> {
    let id = path.file_stem()?.to_str()?.parse().ok()?;
    if *path == layout.data(id) {
        Some((id, DATA))
    } else if *path == layout.map(id) {
        Some((id, MAP))
    } else {
        None
    }
}
