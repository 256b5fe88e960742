//! The error of a call.

use millpond_net::NetError;
use millpond_proto::ErrorKind;
use millpond_proto::mount::MountTableError;
use millpond_proto::wire::BadMessage;
use millpond_proto::wire::status::grpc_status;
use tonic::Status;

use super::ProposalError;
use crate::authority::AuthorityError;
use crate::engine::CommandRefused;
use crate::raft::{CommitError, GroupError, PeerError};

/// The error of a call: a kind, from which the gRPC code follows, and a message for the caller.
#[derive(Debug, Clone, thiserror::Error)]
#[error("{message}")]
pub(super) struct CallFailure {
    kind: ErrorKind,
    message: String,
}

impl CallFailure {
    pub(super) fn new(kind: ErrorKind, message: impl Into<String>) -> Self {
        Self {
            kind,
            message: message.into(),
        }
    }

    /// Returns the error for a request that can never succeed.
    pub(super) fn invalid(message: impl Into<String>) -> Self {
        Self::new(ErrorKind::Invalid, message)
    }

    /// Returns the error for a fault of this coordinator.
    pub(super) fn internal(message: impl Into<String>) -> Self {
        Self::new(ErrorKind::Internal, message)
    }

    pub(super) const fn kind(&self) -> ErrorKind {
        self.kind
    }
}

impl From<CallFailure> for Status {
    fn from(failure: CallFailure) -> Self {
        grpc_status(failure.kind, failure.message)
    }
}

macro_rules! from_errors {
    ($($error:ty),*) => {$(
        impl From<$error> for CallFailure {
            fn from(error: $error) -> Self {
                Self::new(error.kind(), error.to_string())
            }
        }
    )*};
}

from_errors!(
    ProposalError,
    CommandRefused,
    MountTableError,
    BadMessage,
    AuthorityError,
    NetError,
    GroupError,
    PeerError,
    CommitError
);
