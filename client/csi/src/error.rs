//! Errors at the start of a process, and the statuses of failed calls.

use std::io;
use std::path::Path;

use millpond_client::ClientError;
use millpond_proto::error::error_chain;
use millpond_proto::wire::status::grpc_status;
use tonic::Status;

/// Returns a function that converts the failure of `action` on `path`, at the start.
pub(crate) fn cannot(action: &str, path: &Path) -> impl FnOnce(io::Error) -> anyhow::Error + use<> {
    let what = format!("cannot {action} {}", path.display());
    move |error| anyhow::Error::new(error).context(what)
}

/// Returns the error for a socket or state directory that another process has.
pub(crate) fn in_use(path: &Path) -> anyhow::Error {
    let path = path.display();
    anyhow::anyhow!("another driver or mounter uses {path}; stop it, or name another path")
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
