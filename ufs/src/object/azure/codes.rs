//! Error codes of Azure for failures that no retry helps against, until somebody changes the blob,
//! its container or the account.

// Most of them come with the status 409 or 412, which other stores use for a conflict with another
// writer (https://learn.microsoft.com/rest/api/storageservices/blob-service-error-codes).

use millpond_proto::{ErrorKind, Refusal};

use crate::error::UfsError;
use crate::object::permanent_refusal::PermanentRefusal;

/// Returns the meaning of the error code `code`, or `None` if the failure may pass by itself.
pub(in crate::object) fn find_code(code: &str) -> Option<PermanentRefusal> {
    let (failed, refused) = (PermanentRefusal::failed, PermanentRefusal::refused);
    Some(match code {
        "LeaseIdMissing"
        | "LeaseLost"
        | "LeaseAlreadyPresent"
        | "LeaseIdMismatchWithBlobOperation"
        | "LeaseIdMismatchWithContainerOperation" => refused(
            Refusal::InUse,
            "another client holds a lease on it",
            "wait until the lease ends, or break it",
        ),
        "ResourceTypeMismatch" => refused(
            Refusal::IsADirectory,
            "there is a directory of that name",
            "choose another name",
        ),
        "DirectoryIsNotEmpty" | "DirectoryNotEmpty" => refused(
            Refusal::NotEmpty,
            "the directory is not empty",
            "remove what is in it first",
        ),
        "BlobOperationNotSupported" | "OperationNotSupportedOnDirectory" => failed(
            ErrorKind::Unsupported,
            "the account does not support this through its blob endpoint",
            "use a tool for Data Lake Storage, or write under another name",
        ),
        "InvalidBlobType" => failed(
            ErrorKind::Unsupported,
            "it is an append blob or a page blob, which cannot become a block blob",
            "write under another name, or remove it first",
        ),
        "BlobUsesCustomerSpecifiedEncryption" => failed(
            ErrorKind::Denied,
            "the blob is encrypted with a key that its writer keeps",
            "read it with a tool that has the key",
        ),
        "PublicAccessNotPermitted" => failed(
            ErrorKind::Denied,
            "the account does not allow anonymous requests",
            "give access_key, sas_token or client_secret instead of credentials=anonymous",
        ),
        _ => return None,
    })
}

/// Reports whether operators should see the `error` of such a code in the log.
// The other codes answer ordinary calls, such as the removal of a directory that is not empty,
// or are worked around.
pub(in crate::object) fn is_noteworthy(error: &UfsError) -> bool {
    matches!(
        (error.refusal(), error.kind()),
        (Some(Refusal::InUse), _) | (None, ErrorKind::Denied)
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::error::UfsOp;

    #[test]
    fn permanent_answers_are_not_retried_and_say_what_to_do() {
        for (code, kind, refusal) in [
            ("InvalidBlobType", ErrorKind::Unsupported, None),
            ("LeaseIdMissing", ErrorKind::Busy, Some(Refusal::InUse)),
            (
                "DirectoryIsNotEmpty",
                ErrorKind::Invalid,
                Some(Refusal::NotEmpty),
            ),
        ] {
            let known = find_code(code).expect(code);
            let error = known.error(UfsOp::Remove, "u".into(), &format!("status 409 ({code})"));
            assert_eq!((error.kind(), error.refusal()), (kind, refusal), "{code}");
            assert!(error.to_string().contains(code) && error.hint().is_some());
        }
        for code in ["", "BlobAlreadyExists", "ServerBusy", "ConditionNotMet"] {
            assert_eq!(find_code(code), None, "{code}");
        }
    }
}
