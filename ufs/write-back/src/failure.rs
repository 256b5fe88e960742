//! Errors of write-back, before the call that met them is known.

use std::io;

use millpond_net::NetError;
use millpond_proto::error::error_chain;
use millpond_proto::wire::frame::FrameError;
use millpond_proto::{ErrorKind, Refusal};
use millpond_ufs::{UfsError, UfsOp};
use millpond_write_log::LogRefusal;

pub(crate) type Result<T, E = Failure> = std::result::Result<T, E>;

/// A failure of the store, the log or a node.
#[derive(Debug, Clone, thiserror::Error)]
pub enum Failure {
    /// The store has failed.
    #[error(transparent)]
    Store(#[from] UfsError),
    /// The log has refused an operation.
    #[error(transparent)]
    Log(#[from] LogRefusal),
    /// A change is not possible, as on a local disk.
    #[error("{1}")]
    Refused(Refusal, String),
    /// Any other cause.
    #[error("{1}")]
    Other(ErrorKind, String),
}

impl Failure {
    pub(crate) fn new(kind: ErrorKind, cause: impl Into<String>) -> Self {
        Self::Other(kind, cause.into())
    }

    pub(crate) fn refused(refusal: Refusal, cause: impl Into<String>) -> Self {
        Self::Refused(refusal, cause.into())
    }

    pub(crate) fn not_found() -> Self {
        Self::new(
            ErrorKind::NotFound,
            "there is neither a file nor a directory",
        )
    }

    /// Returns the kind, which tells callers what to do next.
    pub fn kind(&self) -> ErrorKind {
        match self {
            Self::Store(error) => error.kind(),
            Self::Log(_) => ErrorKind::Unavailable,
            Self::Refused(refusal, _) => refusal.kind(),
            Self::Other(kind, _) => *kind,
        }
    }

    pub(crate) fn refusal(&self) -> Option<Refusal> {
        match self {
            Self::Store(error) => error.refusal(),
            Self::Refused(refusal, _) => Some(*refusal),
            Self::Log(_) | Self::Other(..) => None,
        }
    }

    /// Returns the error of the call `op` on `uri`.
    pub(crate) fn of_call(self, op: UfsOp, uri: String) -> UfsError {
        match self {
            Self::Store(error) => error,
            Self::Refused(refusal, cause) => UfsError::refused(refusal, op, uri, cause),
            other => UfsError::new(other.kind(), op, uri, other.to_string()),
        }
    }
}

impl From<NetError> for Failure {
    fn from(error: NetError) -> Self {
        Self::new(error.kind(), error_chain(&error))
    }
}

impl From<FrameError> for Failure {
    fn from(error: FrameError) -> Self {
        Self::new(ErrorKind::Corrupt, error.to_string())
    }
}

impl From<io::Error> for Failure {
    fn from(error: io::Error) -> Self {
        let kind = match error.kind() {
            io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => ErrorKind::Busy,
            _ => ErrorKind::Internal,
        };
        Self::new(kind, error.to_string())
    }
}

/// Turns `NotFound` into `None`.
pub(crate) fn if_found<T>(result: Result<T, impl Into<Failure>>) -> Result<Option<T>> {
    match result.map_err(Into::into) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        result => result.map(Some),
    }
}

/// Runs `work` on a thread that may block.
pub(crate) async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T> + Send + 'static,
) -> Result<T> {
    // Another thread would finish at a moment that no seed fixes.
    #[cfg(test)]
    if crate::simulation::now().is_some() {
        tokio::task::yield_now().await;
        return work();
    }
    tokio::task::spawn_blocking(work)
        .await
        .map_err(io::Error::other)?
}
