//! Errors at the start of a process, and the statuses of failed calls.

use std::io;
use std::path::{Path, PathBuf};

use millpond_client::ClientError;
use millpond_proto::error::error_chain;
use millpond_proto::wire::status::grpc_status;
use tonic::Status;

/// The reason why a driver or mounter cannot run.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// A setting is wrong.
    #[error("{flag}: {why}")]
    Setting {
        /// The flag, with its dashes.
        flag: &'static str,
        /// The fault and its remedy.
        why: String,
    },
    /// Another process has the socket or the state directory.
    #[error("another driver or mounter uses {}; stop it, or name another path", .0.display())]
    InUse(PathBuf),
    /// A file, directory or socket cannot be used.
    #[error("cannot {action} {}", path.display())]
    Io {
        /// The action, as in "listen on".
        action: &'static str,
        /// Its object.
        path: PathBuf,
        /// The kernel's answer.
        source: io::Error,
    },
    /// The gRPC server failed.
    #[error("cannot serve")]
    Serve(#[from] tonic::transport::Error),
}

impl StartError {
    /// Returns a function that converts the failure of `action` on `path`.
    pub(crate) fn io(action: &'static str, path: &Path) -> impl FnOnce(io::Error) -> Self + use<> {
        let path = path.to_owned();
        move |source| Self::Io {
            action,
            path,
            source,
        }
    }
}

/// Returns the status of a system call that failed for `path`. `action` is a verb, as in "create".
pub(crate) fn io_status(action: &str, path: &Path, error: impl Into<io::Error>) -> Status {
    let (path, error) = (path.display(), error.into());
    Status::internal(format!("cannot {action} {path}: {error}"))
}

/// Returns the status of a failed call to a store or cluster.
pub(crate) fn client_status(error: ClientError) -> Status {
    grpc_status(error.kind(), error_chain(&error))
}

/// Checks that the request has the text field `name`.
pub(crate) fn require(name: &str, value: &str) -> Result<(), Status> {
    match value.is_empty() {
        true => Err(missing(name)),
        false => Ok(()),
    }
}

/// Returns the status of a request that lacks the field `name`.
pub(crate) fn missing(name: &str) -> Status {
    Status::invalid_argument(format!("the request has no {name}"))
}
