//! Failures within a volume, before the operation and the path are added.

use std::io;

use millpond_proto::{ErrorKind, Refusal};
use millpond_ufs::{UfsError, UfsOp};

pub(crate) type Result<T, E = Failure> = std::result::Result<T, E>;

#[derive(Debug, thiserror::Error)]
pub(crate) enum Failure {
    /// A call of the store that holds the blocks has failed.
    #[error(transparent)]
    Store(#[from] UfsError),
    #[error("{1}")]
    Refused(Refusal, String),
    /// The place of the database was examined, and does not have this volume.
    #[error("{1}")]
    Lost(ErrorKind, String),
    #[error("{1}")]
    Other(ErrorKind, String),
}

impl Failure {
    pub(crate) fn new(kind: ErrorKind, cause: impl Into<String>) -> Self {
        Self::Other(kind, cause.into())
    }

    pub(crate) fn invalid(cause: impl Into<String>) -> Self {
        Self::new(ErrorKind::Invalid, cause)
    }

    pub(crate) fn not_found() -> Self {
        Self::new(ErrorKind::NotFound, "no such file or directory")
    }

    pub(crate) fn stale() -> Self {
        Self::new(ErrorKind::Stale, "the file is not in this version any more")
    }

    /// Returns the failure of a process that has outlived a restore or a move of its volume.
    pub(crate) fn replaced() -> Self {
        let cause = "the volume was restored or moved after this process had opened it, so nothing \
                     is written and no block is deleted; mount it again";
        Self::Lost(ErrorKind::Corrupt, cause.to_owned())
    }

    /// Appends `text` to the cause.
    pub(crate) fn with_hint(self, text: &str) -> Self {
        let (kind, cause) = (self.kind(), format!("{self}; {text}"));
        match self {
            Self::Lost(..) => Self::Lost(kind, cause),
            _ => Self::Other(kind, cause),
        }
    }

    pub(crate) fn kind(&self) -> ErrorKind {
        match self {
            Self::Store(error) => error.kind(),
            Self::Refused(refusal, _) => refusal.kind(),
            Self::Lost(kind, _) | Self::Other(kind, _) => *kind,
        }
    }

    /// Returns the error of `op` on `uri`.
    pub(crate) fn at(self, op: UfsOp, uri: &str) -> UfsError {
        match self {
            Self::Store(error) => error,
            Self::Refused(refusal, cause) => UfsError::refused(refusal, op, uri, cause),
            Self::Lost(kind, cause) | Self::Other(kind, cause) => {
                UfsError::new(kind, op, uri, cause)
            }
        }
    }
}

impl From<Refusal> for Failure {
    fn from(refusal: Refusal) -> Self {
        Self::Refused(refusal, refusal.to_string())
    }
}

impl From<io::Error> for Failure {
    fn from(error: io::Error) -> Self {
        Self::new(ErrorKind::Unavailable, format!("its database: {error}"))
    }
}

impl From<serde_json::Error> for Failure {
    fn from(error: serde_json::Error) -> Self {
        Self::new(ErrorKind::Corrupt, format!("malformed JSON: {error}"))
    }
}
