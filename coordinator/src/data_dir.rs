//! The coordinator's data directory, which one process at a time may use.

use std::fs::TryLockError;
use std::io;
use std::path::{Path, PathBuf};

use anyhow::{anyhow, bail};
use millpond_disk::LockableFile;

/// Name of the file in the data directory that a running coordinator locks. It holds the process id.
const LOCK_FILE: &str = "lock";

/// A data directory that this process has locked. The lock ends when the value is dropped, or when the process dies.
#[derive(Debug)]
pub(crate) struct CoordinatorDataDir {
    path: PathBuf,
    // The file is never removed. Otherwise one process could hold the lock on the removed file, and another one the
    // lock on a new file with the same name.
    _lock: LockableFile,
}

impl CoordinatorDataDir {
    /// Creates the directory if it is missing, with access for its owner alone, and locks it.
    ///
    /// # Errors
    /// Another coordinator has locked it.
    pub(crate) fn open(path: &Path) -> anyhow::Result<Self> {
        let failed = |error: io::Error| unusable(path, &error);
        millpond_disk::make_private_dir(path).map_err(failed)?;
        let mut lock = LockableFile::open(&path.join(LOCK_FILE), 0o600).map_err(failed)?;
        match lock.try_lock() {
            Ok(()) => {}
            Err(TryLockError::Error(source)) => return Err(failed(source)),
            Err(TryLockError::WouldBlock) => {
                let pid = lock.read_pid().map(|pid| format!(" (pid {pid})"));
                bail!(
                    "data directory {} is in use by another coordinator{}; stop it, or choose \
                     another --data-dir",
                    path.display(),
                    pid.unwrap_or_default()
                );
            }
        }
        lock.write_pid().map_err(failed)?;
        Ok(Self {
            path: path.to_owned(),
            _lock: lock,
        })
    }

    /// Returns the path of the directory.
    pub(crate) fn path(&self) -> &Path {
        &self.path
    }
}

/// Returns the error for a data directory that cannot be created or written.
pub(crate) fn unusable(path: &Path, error: &io::Error) -> anyhow::Error {
    anyhow!("cannot use data directory {}: {error}", path.display())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_locked_directory_is_refused_with_the_id_of_the_process_that_locked_it() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("deep/er");
        let held = CoordinatorDataDir::open(&path).unwrap();
        let error = CoordinatorDataDir::open(&path).unwrap_err().to_string();
        assert!(error.contains(&std::process::id().to_string()), "{error}");
        assert!(error.contains("deep/er"), "{error}");
        drop(held);
        assert_eq!(CoordinatorDataDir::open(&path).unwrap().path(), path);
    }
}
