//! Parameters of changes that the gateway cannot honour. They are refused, so that no client relies on them.

use s3s::S3Result;
use s3s::dto::{
    CopyObjectInput, CreateMultipartUploadInput, ObjectCannedACL, PutObjectInput, StorageClass,
};

use crate::error::not_implemented;

/// Returns the parameters that a PUT and a copy share, each with `true` if it was sent and has a meaning.
macro_rules! shared {
    ($input:ident) => {
        [
            (
                $input.acl.as_ref().is_some_and(|acl| {
                    let owner = ObjectCannedACL::BUCKET_OWNER_FULL_CONTROL;
                    ![ObjectCannedACL::PRIVATE, owner].contains(&acl.as_str())
                }),
                "access control lists",
            ),
            (
                $input.grant_full_control.is_some()
                    || $input.grant_read.is_some()
                    || $input.grant_read_acp.is_some()
                    || $input.grant_write_acp.is_some(),
                "access control lists",
            ),
            (
                $input
                    .storage_class
                    .as_ref()
                    .is_some_and(|class| class.as_str() != StorageClass::STANDARD),
                "storage classes",
            ),
            (
                $input.sse_customer_algorithm.is_some()
                    || $input.server_side_encryption.is_some()
                    || $input.ssekms_key_id.is_some(),
                "encryption by request; the store encrypts as its bucket says",
            ),
            (
                $input.object_lock_mode.is_some() || $input.object_lock_legal_hold_status.is_some(),
                "object locks",
            ),
            ($input.website_redirect_location.is_some(), "redirects"),
        ]
    };
}

/// Refuses a PUT with a parameter that has no effect here.
pub(crate) fn check_put(input: &PutObjectInput) -> S3Result<()> {
    refuse(&shared!(input))?;
    refuse(&[(input.write_offset_bytes.is_some(), "appending to objects")])
}

/// Refuses to begin an upload with a parameter that has no effect here.
pub(crate) fn check_upload(input: &CreateMultipartUploadInput) -> S3Result<()> {
    refuse(&shared!(input))
}

/// Refuses a copy with a parameter that has no effect here.
pub(crate) fn check_copy(input: &CopyObjectInput) -> S3Result<()> {
    refuse(&[(
        input.copy_source_sse_customer_algorithm.is_some(),
        "keys for encrypted objects",
    )])?;
    refuse(&shared!(input))
}

/// Refuses the first parameter that was sent.
pub(crate) fn refuse(parameters: &[(bool, &str)]) -> S3Result<()> {
    match parameters.iter().find(|(is_sent, _)| *is_sent) {
        Some((_, name)) => Err(not_implemented(name)),
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parameters_without_an_effect_are_refused() {
        let put = |acl, class| PutObjectInput {
            acl: Some(ObjectCannedACL::from_static(acl)),
            storage_class: Some(StorageClass::from_static(class)),
            ..PutObjectInput::default()
        };
        assert!(check_put(&put("private", "STANDARD")).is_ok());
        for input in [put("public-read", "STANDARD"), put("private", "GLACIER")] {
            assert_eq!(
                check_put(&input).unwrap_err().code().as_str(),
                "NotImplemented"
            );
        }
    }
}
