//! The error of a command, of the consensus, and of a call.

use std::borrow::Cow;

use millpond_net::NetError;
use millpond_proto::ErrorKind;
use millpond_proto::mount::MountTableError;
use millpond_proto::wire::BadMessage;
use millpond_proto::wire::status::grpc_status;
use serde::{Deserialize, Serialize};
use tonic::Status;

/// A kind, from which the gRPC code follows, and a message for the caller.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[error("{message}")]
pub(crate) struct Failure {
    kind: ErrorKind,
    message: Cow<'static, str>,
}

impl Failure {
    pub(crate) fn new(kind: ErrorKind, message: impl Into<String>) -> Self {
        let message = Cow::Owned(message.into());
        Self { kind, message }
    }

    /// Returns a failure for a constant.
    pub(crate) const fn fixed(kind: ErrorKind, message: &'static str) -> Self {
        Self {
            kind,
            message: Cow::Borrowed(message),
        }
    }

    /// Returns the error for a request that can never succeed.
    pub(crate) fn invalid(message: impl Into<String>) -> Self {
        Self::new(ErrorKind::Invalid, message)
    }

    /// Returns the error for a fault of this coordinator.
    pub(crate) fn internal(message: impl Into<String>) -> Self {
        Self::new(ErrorKind::Internal, message)
    }

    pub(crate) const fn kind(&self) -> ErrorKind {
        self.kind
    }
}

impl From<Failure> for Status {
    fn from(failure: Failure) -> Self {
        grpc_status(failure.kind, failure.message)
    }
}

macro_rules! from_errors {
    ($($error:ty),*) => {$(
        impl From<$error> for Failure {
            fn from(error: $error) -> Self {
                Self::new(error.kind(), error.to_string())
            }
        }
    )*};
}

from_errors!(MountTableError, BadMessage, NetError);
