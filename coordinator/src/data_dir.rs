//! The coordinator's data directory, which one process at a time may use.

use std::fs::TryLockError;
use std::io;
use std::path::{Path, PathBuf};

use millpond_disk::LockableFile;
use millpond_proto::ErrorKind;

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
    /// [`DataDirError::InUse`] when another coordinator has locked it.
    pub(crate) fn open(path: &Path) -> Result<Self, DataDirError> {
        let failed = |source| DataDirError::Io {
            path: path.to_owned(),
            source,
        };
        millpond_disk::make_private_dir(path).map_err(failed)?;
        let mut lock = LockableFile::open(&path.join(LOCK_FILE), 0o600).map_err(failed)?;
        match lock.try_lock() {
            Ok(()) => {}
            Err(TryLockError::Error(source)) => return Err(failed(source)),
            Err(TryLockError::WouldBlock) => {
                return Err(DataDirError::InUse {
                    path: path.to_owned(),
                    pid: lock.read_pid(),
                });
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

/// The reason why the data directory cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum DataDirError {
    /// Another coordinator has locked it.
    #[error(
        "data directory {} is in use by another coordinator{}; stop it, or choose another \
         --data-dir",
        path.display(),
        pid.map(|pid| format!(" (pid {pid})")).unwrap_or_default()
    )]
    InUse {
        /// The directory.
        path: PathBuf,
        /// The other process, if its id could be read.
        pid: Option<u32>,
    },
    /// The directory cannot be created or written.
    #[error("cannot use data directory {}: {source}", path.display())]
    Io {
        /// The directory.
        path: PathBuf,
        /// The system's error.
        source: io::Error,
    },
}

impl DataDirError {
    /// Returns the kind of the error. Only missing permission is permanent: in all other cases a retry may help.
    pub fn kind(&self) -> ErrorKind {
        match self {
            Self::InUse { .. } => ErrorKind::Busy,
            Self::Io { source, .. } if source.kind() == io::ErrorKind::PermissionDenied => {
                ErrorKind::Denied
            }
            Self::Io { .. } => ErrorKind::Unavailable,
        }
    }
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
