//! Maps [`ErrorKind`] to codes of gRPC and QUIC, and back. No other place may do so.

use tonic::{Code, Status};

use crate::error::{ErrorKind, append_causes};

/// Returns the gRPC code for `kind`.
pub(crate) const fn to_grpc(kind: ErrorKind) -> Code {
    match kind {
        ErrorKind::NotFound => Code::NotFound,
        ErrorKind::Invalid => Code::InvalidArgument,
        ErrorKind::Unsupported => Code::Unimplemented,
        ErrorKind::Denied => Code::PermissionDenied,
        ErrorKind::Stale => Code::FailedPrecondition,
        ErrorKind::Busy => Code::ResourceExhausted,
        ErrorKind::Unavailable => Code::Unavailable,
        ErrorKind::Timeout => Code::DeadlineExceeded,
        ErrorKind::Corrupt => Code::DataLoss,
        ErrorKind::Internal => Code::Internal,
    }
}

/// Returns the kind for a gRPC code. Several codes may have the same kind.
pub const fn from_grpc(code: Code) -> ErrorKind {
    match code {
        Code::NotFound => ErrorKind::NotFound,
        Code::InvalidArgument | Code::AlreadyExists | Code::OutOfRange => ErrorKind::Invalid,
        Code::Unimplemented => ErrorKind::Unsupported,
        Code::PermissionDenied | Code::Unauthenticated => ErrorKind::Denied,
        Code::FailedPrecondition | Code::Aborted => ErrorKind::Stale,
        Code::ResourceExhausted => ErrorKind::Busy,
        Code::Unavailable | Code::Cancelled => ErrorKind::Unavailable,
        Code::DeadlineExceeded => ErrorKind::Timeout,
        Code::DataLoss => ErrorKind::Corrupt,
        Code::Ok | Code::Unknown | Code::Internal => ErrorKind::Internal,
    }
}

/// Returns the HTTP status with which the REST API reports `kind`.
pub const fn to_http(kind: ErrorKind) -> u16 {
    match kind {
        ErrorKind::Invalid => 400,
        ErrorKind::Denied => 403,
        ErrorKind::NotFound => 404,
        ErrorKind::Stale => 409,
        ErrorKind::Busy => 429,
        ErrorKind::Corrupt | ErrorKind::Internal => 500,
        ErrorKind::Unsupported => 501,
        ErrorKind::Unavailable => 503,
        ErrorKind::Timeout => 504,
    }
}

/// Returns a gRPC status for `kind` with `message`.
pub fn grpc_status(kind: ErrorKind, message: impl Into<String>) -> Status {
    Status::new(to_grpc(kind), message)
}

/// Returns the message of a failed call with its causes.
// tonic keeps the cause of a connection that failed apart from the message.
pub fn failure_text(status: &Status) -> String {
    append_causes(status.message().to_owned(), status)
}

/// Returns the code for `kind` in frames and in resets of QUIC streams. 0 is left for success.
// Processes of different releases exchange these codes, so a kind must keep its own.
pub const fn to_code(kind: ErrorKind) -> u8 {
    match kind {
        ErrorKind::NotFound => 1,
        ErrorKind::Invalid => 2,
        ErrorKind::Unsupported => 3,
        ErrorKind::Denied => 4,
        ErrorKind::Stale => 5,
        ErrorKind::Busy => 6,
        ErrorKind::Unavailable => 7,
        ErrorKind::Timeout => 8,
        ErrorKind::Corrupt => 9,
        ErrorKind::Internal => 10,
    }
}

/// Returns the kind for a code that a peer sent; `Internal` for an unknown one.
pub fn from_code(code: u64) -> ErrorKind {
    let mut kinds = ErrorKind::ALL.into_iter();
    let kind = kinds.find(|kind| u64::from(to_code(*kind)) == code);
    // A later release may have more kinds.
    kind.unwrap_or(ErrorKind::Internal)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_kind_has_codes_of_its_own_in_grpc_and_quic() {
        for kind in ErrorKind::ALL {
            assert_eq!(from_grpc(to_grpc(kind)), kind);
            assert_eq!(from_code(u64::from(to_code(kind))), kind);
        }
    }
}
