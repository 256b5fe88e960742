//! Parameters of changes that the gateway cannot honour. They are refused, so that no client relies on them.

use s3s::S3Result;

use crate::error::not_implemented;

/// Refuses the input of a request for a new object, if it has a parameter without an effect here.
macro_rules! check_new_object {
    ($input:expr) => {{
        $crate::s3::acl::check_acl!($input)?;
        let has_key = $input.sse_customer_algorithm.is_some()
            || $input.sse_customer_key.is_some()
            || $input.ssekms_key_id.is_some();
        if has_key
            && $input
                .server_side_encryption
                .as_ref()
                .is_some_and(|it| it.as_str() == "AES256")
        {
            return Err($crate::error::invalid(
                "The encryption AES256 takes no key.",
            ));
        }
        let is_locked =
            $input.object_lock_mode.is_some() || $input.object_lock_legal_hold_status.is_some();
        $crate::s3::unsupported::refuse_keys(has_key)?;
        $crate::s3::unsupported::refuse(is_locked, "object locks")?;
        $crate::s3::unsupported::refuse($input.website_redirect_location.is_some(), "redirects")?
    }};
}

pub(super) use check_new_object;

/// Refuses `feature` if the request asks for it.
pub(crate) fn refuse(is_asked: bool, feature: &str) -> S3Result<()> {
    match is_asked {
        true => Err(not_implemented(feature)),
        false => Ok(()),
    }
}

/// Refuses a request that brings its own key for encryption.
pub(crate) fn refuse_keys(has_key: bool) -> S3Result<()> {
    refuse(has_key, "keys for encrypted objects")
}
