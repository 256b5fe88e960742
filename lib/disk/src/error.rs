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
    /// The directory belongs to another cluster.
    #[error(
        "{kind} {path} belongs to cluster {found}, this process to {expected}; \
         name another directory or empty this one",
        path = path.display()
    )]
    OtherCluster {
        /// Purpose of the directory.
        kind: DirKind,
        /// The directory.
        path: PathBuf,
        /// The cluster that the directory belongs to.
        found: String,
        /// The cluster of this process.
        expected: String,
    },
    /// The directory has a format that this release does not read.
    #[error(
        "{kind} {path} has format {found}, this release reads {expected}; \
         name another directory or empty this one",
        path = path.display()
    )]
    Format {
        /// Purpose of the directory.
        kind: DirKind,
        /// The directory.
        path: PathBuf,
        /// Format of the directory.
        found: u32,
        /// The format that this release reads.
        expected: u32,
    },
    /// The directory is a cache, but for another purpose.
    #[error(
        "{path} is a {found}, not a {wanted}; name another directory, or empty this one if \
         nothing else uses it",
        path = path.display()
    )]
    OtherKind {
        /// The directory.
        path: PathBuf,
        /// Purpose of the directory.
        found: DirKind,
        /// The purpose for which it was to be used.
        wanted: DirKind,
    },
    /// The directory contains files that do not belong to a cache.
    #[error(
        "{path} is not a {kind} and not empty ({entry:?} is in it); \
         name an empty or new directory",
        path = path.display()
    )]
    NotOurs {
        /// The purpose for which it was to be used.
        kind: DirKind,
        /// The directory.
        path: PathBuf,
        /// Name of one of those files.
        entry: String,
    },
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
            Self::OtherCluster { .. }
            | Self::Format { .. }
            | Self::OtherKind { .. }
            | Self::NotOurs { .. } => ErrorKind::Invalid,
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
