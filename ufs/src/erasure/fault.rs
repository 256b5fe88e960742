//! Failures within the store, and the errors that they become.

use std::io::{self, ErrorKind as IoKind};
use std::path::PathBuf;

use millpond_proto::{ErrorKind, Refusal};

use crate::error::{UfsError, UfsOp};

/// A failure that does not know its operation and key yet.
#[derive(Debug, thiserror::Error)]
pub(super) enum Fault {
    #[error("it needs {need} disks, and only {have} can be used{}", list(failures))]
    TooFewDisks {
        have: usize,
        need: usize,
        failures: Vec<(PathBuf, io::Error)>,
    },
    #[error("each object needs a shard on every disk, and {} has no room: {}", .0.display(), .1)]
    FullDisk(PathBuf, IoKind),
    #[error("more of its shards are missing or damaged than the parity makes up for")]
    Lost,
    #[error("there is no such object")]
    NotFound,
    #[error("there is an object already")]
    Exists,
    #[error("the object was replaced")]
    Stale,
    #[error("another process keeps the key locked")]
    Locked,
    #[error("the upload has ended")]
    UploadEnded,
    #[error("{0}")]
    Invalid(String),
}

impl Fault {
    /// Returns the error of `op` on the object or store at `uri`.
    pub(super) fn at(self, op: UfsOp, uri: String) -> UfsError {
        let cause = self.to_string();
        if let Some(refusal) = self.refusal() {
            return UfsError::refused(refusal, op, uri, cause);
        }
        let error = |kind| UfsError::new(kind, op, uri, cause);
        match self {
            Self::TooFewDisks { .. } => error(ErrorKind::Unavailable)
                .with_hint("`millpond status` with the store's URI shows the state of each disk"),
            Self::Lost => error(ErrorKind::Corrupt)
                .with_hint("bring missing disks back, and run `millpond fsck` on the store"),
            Self::NotFound => error(ErrorKind::NotFound),
            Self::Stale => error(ErrorKind::Stale),
            Self::Locked | Self::FullDisk(..) => error(ErrorKind::Busy),
            Self::Exists | Self::UploadEnded | Self::Invalid(_) => error(ErrorKind::Invalid),
        }
    }

    pub(super) fn refusal(&self) -> Option<Refusal> {
        match self {
            Self::Exists => Some(Refusal::Exists),
            Self::UploadEnded => Some(Refusal::InUse),
            Self::FullDisk(_, IoKind::QuotaExceeded) => Some(Refusal::Quota),
            Self::FullDisk(..) => Some(Refusal::NoSpace),
            Self::TooFewDisks { failures, .. } => {
                failures.iter().find_map(|(_, error)| match error.kind() {
                    IoKind::StorageFull => Some(Refusal::NoSpace),
                    IoKind::QuotaExceeded => Some(Refusal::Quota),
                    IoKind::FileTooLarge => Some(Refusal::TooLarge),
                    IoKind::ReadOnlyFilesystem => Some(Refusal::ReadOnly),
                    _ => None,
                })
            }
            _ => None,
        }
    }

    /// Turns a refusal, which promises that nothing has changed, into a failure that does not.
    pub(super) fn with_unknown_outcome(mut self) -> Self {
        if let Self::TooFewDisks { failures, .. } = &mut self {
            for (_, error) in failures {
                *error = io::Error::other(error.to_string());
            }
        }
        self
    }
}

fn list(failures: &[(PathBuf, io::Error)]) -> String {
    let line = |(path, error): &(PathBuf, _)| format!("; {}: {error}", path.display());
    failures.iter().map(line).collect()
}
