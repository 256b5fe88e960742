//! The file names in a cache directory.

use std::fs;
use std::io;
use std::path::PathBuf;
use std::sync::atomic::{AtomicU64, Ordering};

use millpond_disk::{CacheDir, DirKind, DirLock, DiskError};
use millpond_proto::{ClusterId, FileId};

/// Name of the directory for files that are being deleted.
const TRASH: &str = "trash";

/// Extension of the file that holds a cached file's bytes.
pub(super) const DATA: &str = "data";

/// Extension of the file that holds its map.
pub(super) const MAP: &str = "map";

/// The paths in one cache directory.
#[derive(Debug)]
pub(super) struct CacheDirLayout {
    dir: CacheDir,
    next_trash: AtomicU64,
}

impl CacheDirLayout {
    /// Returns the paths in `dir`. Touches no file.
    pub(super) const fn new(dir: PathBuf) -> Self {
        Self {
            dir: CacheDir::new(dir, DirKind::Files),
            next_trash: AtomicU64::new(0),
        }
    }

    /// Returns the cache directory.
    pub(super) const fn dir(&self) -> &CacheDir {
        &self.dir
    }

    /// Locks the directory for this process, creates its subdirectories, and deletes what an earlier process was
    /// deleting.
    pub(super) fn claim(&self, cluster: Option<&ClusterId>) -> Result<DirLock, DiskError> {
        // A directory in another format is refused and not emptied: by its marker it may as well belong to a cache
        // node.
        let lock = self.dir.claim(cluster)?;
        self.dir.create_private_shards()?;
        self.dir.create_empty(TRASH)?;
        Ok(lock)
    }

    /// Returns the path of a cached file's bytes.
    pub(super) fn data(&self, file: FileId) -> PathBuf {
        self.dir.shard(file.0[0]).join(format!("{file}.{DATA}"))
    }

    /// Returns the path of a cached file's map.
    pub(super) fn map(&self, file: FileId) -> PathBuf {
        self.dir.shard(file.0[0]).join(format!("{file}.{MAP}"))
    }

    /// Frees the names of a cached file, at once and whatever its size. Returns the path at which the bytes still have
    /// to be unlinked, which may take long.
    ///
    /// # Errors
    /// The errors of renaming the bytes. The file is then still there, but without its map, so that the next start
    /// removes it.
    pub(super) fn free_names(&self, file: FileId) -> io::Result<PathBuf> {
        // The map goes first: after a crash in between, the next start finds bytes without a map and removes them. The
        // bytes are only renamed here, since the caller has locked all names and unlinking may take long.
        ignore_missing(fs::remove_file(self.map(file)))?;
        let number = self.next_trash.fetch_add(1, Ordering::Relaxed);
        let trash = self.dir.path().join(TRASH).join(number.to_string());
        match fs::rename(self.data(file), &trash) {
            // A new name can need room, which only the removal brings.
            Err(error) if millpond_disk::is_full(&error) => fs::remove_file(self.data(file))?,
            renamed => ignore_missing(renamed)?,
        }
        Ok(trash)
    }
}

/// Treats a missing file as success.
fn ignore_missing(result: io::Result<()>) -> io::Result<()> {
    match result {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        result => result,
    }
}
