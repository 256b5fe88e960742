//! The errors of cache directories.

use std::io;
use std::path::{Path, PathBuf};

use millpond_proto::ErrorKind;

use crate::dir::DirKind;

/// An error that makes a cache directory unusable.
#[derive(Debug, thiserror::Error)]
pub enum DiskError {
    /// Another process has locked the directory.
    #[error(
        "{kind} {path} is in use by another process; give each process its own",
        path = path.display()
    )]
    InUse {
        /// Purpose of the directory.
        kind: DirKind,
        /// The directory.
        path: PathBuf,
    },
    /// The directory has other files, or is a cache of another cluster, format or purpose.
    #[error("{0}")]
    Foreign(String),
    /// An operation on a file or directory failed.
    #[error("cannot {doing} {path}", path = path.display())]
    Io {
        /// The failed operation.
        doing: &'static str,
        /// The file or directory.
        path: PathBuf,
        /// The error of the system.
        source: io::Error,
    },
}

impl DiskError {
    /// Returns the kind of the error.
    pub fn kind(&self) -> ErrorKind {
        match self {
            Self::InUse { .. } => ErrorKind::Busy,
            Self::Foreign(_) => ErrorKind::Invalid,
            Self::Io { source, .. } => match source.kind() {
                io::ErrorKind::PermissionDenied | io::ErrorKind::ReadOnlyFilesystem => {
                    ErrorKind::Denied
                }
                io::ErrorKind::NotADirectory | io::ErrorKind::InvalidInput => ErrorKind::Invalid,
                _ => ErrorKind::Unavailable,
            },
        }
    }

    /// Reports whether the disk had no room.
    pub fn is_full(&self) -> bool {
        matches!(self, Self::Io { source, .. } if crate::is_full(source))
    }

    /// Returns a [`DiskError::Io`] for `path`.
    pub fn io(doing: &'static str, path: &Path, source: io::Error) -> Self {
        Self::Io {
            doing,
            path: path.to_owned(),
            source,
        }
    }
}
