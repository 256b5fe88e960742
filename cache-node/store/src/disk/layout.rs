//! Paths in a block directory.

use std::io;
use std::path::{Path, PathBuf};

use millpond_disk::{CacheDir, DirKind, DirLock, DiskError};
use millpond_proto::{BlockId, ClusterId};

use super::files::DiskFiles;

/// Subdirectory of files that are being written.
const TMP: &str = "tmp";

/// The paths of the files in one block directory.
#[derive(Debug)]
pub(super) struct BlockPaths {
    dir: CacheDir,
}

impl BlockPaths {
    pub(super) const fn new(dir: PathBuf) -> Self {
        Self {
            dir: CacheDir::new(dir, DirKind::Blocks),
        }
    }

    /// Returns the directory with its lock and marker.
    pub(super) const fn dir(&self) -> &CacheDir {
        &self.dir
    }

    /// Locks the directory for the blocks of `cluster` and removes files that an earlier process left incomplete.
    pub(super) fn claim(&self, cluster: Option<&ClusterId>) -> Result<DirLock, DiskError> {
        let lock = self.dir.claim(cluster)?;
        self.dir.create_empty(TMP)?;
        Ok(lock)
    }

    /// Returns the path of a block's complete file.
    pub(super) fn block_path(&self, id: &BlockId) -> PathBuf {
        let mut path = self.dir.shard(id.file.0[0]);
        path.push(hex::encode([id.file.0[1]]));
        path.push(id.to_string());
        path
    }

    /// Returns the path at which write number `number` builds its file.
    pub(super) fn tmp_path(&self, number: u64) -> PathBuf {
        self.dir.path().join(TMP).join(number.to_string())
    }

    /// Returns the path of the file that a probe writes. It is not counted in the tier's size, because it is small and
    /// removed at once.
    pub(super) fn probe_path(&self) -> PathBuf {
        self.dir.path().join(TMP).join("probe")
    }

    /// Creates the two directories above a block's file.
    pub(super) fn ensure_parent(&self, files: &DiskFiles, id: &BlockId) -> io::Result<()> {
        let path = self.block_path(id);
        let Some(parent) = path.parent() else {
            return Ok(());
        };
        // The tier's own directory is never created here. If it is missing, its disk may be unmounted, and the blocks
        // would fill the file system below the mount point.
        match ensure_dir(files, parent) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                ensure_dir(files, &self.dir.shard(id.file.0[0]))?;
                ensure_dir(files, parent)
            }
            outcome => outcome,
        }
    }

    /// Removes the directory of a block's file if it is empty, since it takes an inode and a page.
    pub(super) fn remove_empty_parent(&self, id: &BlockId) {
        if let Some(parent) = self.block_path(id).parent() {
            let _ = std::fs::remove_dir(parent);
        }
    }

    /// Creates the subdirectory `tmp`.
    pub(super) fn ensure_tmp(&self, files: &DiskFiles) -> io::Result<()> {
        ensure_dir(files, &self.dir.path().join(TMP))
    }
}

/// Creates `dir` unless it exists. Fails if its parent does not exist.
fn ensure_dir(files: &DiskFiles, dir: &Path) -> io::Result<()> {
    match files.make_dir(dir) {
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => Ok(()),
        outcome => outcome,
    }
}
