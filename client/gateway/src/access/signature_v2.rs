//! Verifies AWS Signature Version 2 in the header `Authorization`.
//!
//! The S3 library refuses the dates that s3cmd and others send, and the path that boto3 signs for a
//! bucket. Presigned URLs and forms of this version are left to it.

use hyper::header::{AUTHORIZATION, DATE};
use hyper::{HeaderMap, Request};
use s3s::auth::S3Auth as _;
use s3s::{S3ErrorCode, S3Result};
use s3s_sigv2::{AuthorizationV2, Mode, calculate_signature, create_string_to_sign};
use subtle::ConstantTimeEq as _;
use time::OffsetDateTime;
use time::format_description::well_known::Rfc2822;

use super::admission::{Admission, CLOCK_SKEW};
use super::rights::denied;
use crate::objects::headers::header_text;

/// Returns the access key that has signed `request`; `None` if it has no such signature.
/// `hosted_bucket` is the bucket that its host names.
///
/// # Errors
/// `SignatureDoesNotMatch`, `RequestTimeTooSkewed`, `InvalidAccessKeyId`, `ServiceUnavailable`;
/// `AccessDenied` without a date.
pub(crate) async fn verified_key<B: Sync>(
    admission: &Admission,
    request: &Request<B>,
    hosted_bucket: Option<&str>,
) -> S3Result<Option<String>> {
    let authorization = header_text(request.headers(), AUTHORIZATION);
    let Some(Ok(shown)) = authorization.map(AuthorizationV2::parse) else {
        return Ok(None);
    };
    check_date(request.headers())?;
    let secret = admission.get_secret_key(shown.access_key).await?;

    let query = request.uri().query().unwrap_or_default();
    let mut query: Vec<_> = url::form_urlencoded::parse(query.as_bytes())
        .into_owned()
        .collect();
    query.sort();
    let values: Vec<_> = request
        .headers()
        .iter()
        .map(|(name, value)| (name.as_str(), String::from_utf8_lossy(value.as_bytes())))
        .collect();
    let headers: Vec<_> = values.iter().map(|(name, text)| (*name, &**text)).collect();
    let is_signed_with = |path: &str| {
        let text = create_string_to_sign(
            Mode::HeaderAuth,
            request.method().as_str(),
            path,
            Some(&query),
            &headers,
            hosted_bucket,
        );
        let expected = calculate_signature(secret.expose(), &text);
        bool::from(expected.as_bytes().ct_eq(shown.signature.as_bytes()))
    };
    let path = request.uri().path();
    // For `/BUCKET`, some clients sign that path, and boto3 `/BUCKET/`.
    let is_bucket = hosted_bucket.is_none() && path != "/" && path.rfind('/') == Some(0);
    match is_signed_with(path) || is_bucket && is_signed_with(&format!("{path}/")) {
        true => Ok(Some(shown.access_key.to_owned())),
        false => Err(S3ErrorCode::SignatureDoesNotMatch.into()),
    }
}

/// Refuses an old request.
fn check_date(headers: &HeaderMap) -> S3Result<()> {
    let date = header_text(headers, "x-amz-date").or_else(|| header_text(headers, DATE));
    match date.and_then(|date| OffsetDateTime::parse(date, &Rfc2822).ok()) {
        Some(date) if (OffsetDateTime::now_utc() - date).abs() <= CLOCK_SKEW => Ok(()),
        Some(date) if date >= OffsetDateTime::UNIX_EPOCH => {
            Err(S3ErrorCode::RequestTimeTooSkewed.into())
        }
        _ => Err(denied("A signed request needs a valid Date or x-amz-date.")),
    }
}
