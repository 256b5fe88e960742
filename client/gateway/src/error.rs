//! Failures of the client library, as S3 reports them.

use hyper::StatusCode;
use hyper::header::HeaderName;
use millpond_client::ClientError;
use millpond_proto::error::error_chain;
use millpond_proto::{ErrorKind, Refusal};
use s3s::{S3Error, S3ErrorCode};

use crate::buckets::NoBucket;
use crate::s3::corrections::xml_text;

/// Returns the answer of S3 for a failure of the client library.
pub(crate) fn s3_error(error: ClientError) -> S3Error {
    let code = match error.refusal() {
        Some(refusal) => code_of_refusal(refusal),
        None => code_of_kind(error.kind()),
    };
    let message = xml_text(error_chain(&error));
    let mut answer = S3Error::with_message(code, message);
    if error.refusal() == Some(Refusal::Quota) {
        answer.set_status_code(StatusCode::FORBIDDEN);
    }
    if answer
        .status_code()
        .is_some_and(|status| status.is_server_error())
    {
        // The client may repeat the request and never tell anybody.
        tracing::warn!(
            error = &error as &dyn std::error::Error,
            code = answer.code().as_str(),
            "a request failed"
        );
    }
    answer
}

/// Adds a header to the response with `error`.
pub(crate) fn with_header(mut error: S3Error, name: HeaderName, value: &str) -> S3Error {
    error.set_headers(
        value
            .parse()
            .ok()
            .map(|value| (name, value))
            .into_iter()
            .collect(),
    );
    error
}

/// Returns the answer of S3 for a failed read of an object. A path that names no file is a key without an object.
pub(crate) fn read_error(error: ClientError) -> S3Error {
    let is_missing = matches!(
        error,
        ClientError::NotAFile { .. }
            | ClientError::NotADirectory { .. }
            | ClientError::BadPath { .. }
    );
    let is_missing = is_missing || error.kind() == ErrorKind::NotFound;
    match is_missing || error.refusal() == Some(Refusal::NameTooLong) {
        true => no_such_key(),
        false => s3_error(error),
    }
}

/// Returns the answer for a key without an object.
pub(crate) fn no_such_key() -> S3Error {
    S3Error::with_message(S3ErrorCode::NoSuchKey, "The specified key does not exist.")
}

/// Returns the answer for an operation or parameter that the gateway does not support.
pub(crate) fn not_implemented(what: &str) -> S3Error {
    let message = format!("Millpond's gateway does not support {what}.");
    S3Error::with_message(S3ErrorCode::NotImplemented, message)
}

/// Returns an answer whose `code` the S3 library does not know. The hub's codes may be empty.
pub(crate) fn other_error(status: StatusCode, code: &str, message: &str) -> S3Error {
    let mut error = S3Error::with_message(S3ErrorCode::Custom(code.into()), message.to_owned());
    error.set_status_code(status);
    error
}

/// Reports whether a call has failed because there is nothing of the expected kind at its path.
pub(crate) fn is_missing(error: &ClientError) -> bool {
    error.kind() == ErrorKind::NotFound || error.refusal() == Some(Refusal::NotADirectory)
}

/// Returns the answer for a value that S3 does not accept.
pub(crate) fn invalid(message: &'static str) -> S3Error {
    S3Error::with_message(S3ErrorCode::InvalidArgument, message)
}

impl From<NoBucket> for S3Error {
    fn from(reason: NoBucket) -> Self {
        let message = match reason {
            NoBucket::Unknown => "The specified bucket does not exist.".into(),
            NoBucket::Ambiguous(one, other) => format!(
                "The mounts {one} and {other} would both be this bucket. Start the gateway with --bucket NAME={one}."
            ),
        };
        Self::with_message(S3ErrorCode::NoSuchBucket, message)
    }
}

/// Returns the code for a refused change.
fn code_of_refusal(refusal: Refusal) -> S3ErrorCode {
    match refusal {
        Refusal::ReadOnly => S3ErrorCode::AccessDenied,
        Refusal::NameTooLong => S3ErrorCode::KeyTooLongError,
        Refusal::TooLarge => S3ErrorCode::EntityTooLarge,
        Refusal::Archived => S3ErrorCode::InvalidObjectState,
        Refusal::NotPermitted => S3ErrorCode::NotImplemented,
        Refusal::InUse => S3ErrorCode::OperationAborted,
        // S3 has no code for this. Ceph uses this one.
        Refusal::Quota => S3ErrorCode::Custom("QuotaExceeded".into()),
        Refusal::NoSpace => S3ErrorCode::ServiceUnavailable,
        // In S3, an object may have a name that begins with that of another. In a file system, a directory cannot have
        // the name of a file.
        Refusal::Exists
        | Refusal::NotEmpty
        | Refusal::NotADirectory
        | Refusal::IsADirectory
        | Refusal::OtherMount => S3ErrorCode::InvalidRequest,
    }
}

/// Returns the code for a kind of failure.
fn code_of_kind(kind: ErrorKind) -> S3ErrorCode {
    match kind {
        ErrorKind::NotFound => S3ErrorCode::NoSuchKey,
        ErrorKind::Invalid => S3ErrorCode::InvalidArgument,
        ErrorKind::Unsupported => S3ErrorCode::NotImplemented,
        ErrorKind::Denied => S3ErrorCode::AccessDenied,
        ErrorKind::Busy => S3ErrorCode::SlowDown,
        // Clients repeat the request. `Stale` means that the object was replaced during it.
        ErrorKind::Stale | ErrorKind::Unavailable | ErrorKind::Timeout => {
            S3ErrorCode::ServiceUnavailable
        }
        ErrorKind::Corrupt | ErrorKind::Internal => S3ErrorCode::InternalError,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_kind_has_a_status_by_which_clients_know_whether_to_repeat_the_request() {
        for kind in ErrorKind::ALL {
            let status = code_of_kind(kind).status_code().unwrap();
            let is_repeated = kind.is_transient() || kind == ErrorKind::Stale;
            assert_eq!(
                status == StatusCode::SERVICE_UNAVAILABLE,
                is_repeated,
                "{kind}"
            );
        }
    }

    #[test]
    fn each_refusal_has_a_status() {
        for refusal in Refusal::ALL {
            let error = ClientError::Refused {
                action: "write",
                path: "/a".to_owned(),
                refusal,
            };
            let answer = s3_error(error);
            assert!(answer.status_code().is_some(), "{refusal}");
            assert!(answer.message().unwrap().contains("/a"), "{refusal}");
        }
    }

    #[test]
    fn a_directory_is_no_object() {
        let error = ClientError::NotAFile {
            path: "/a".to_owned(),
        };
        assert_eq!(read_error(error).code(), &S3ErrorCode::NoSuchKey);
    }
}
