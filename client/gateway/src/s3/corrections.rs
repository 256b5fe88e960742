//! Corrects responses and errors where the HTTP and S3 libraries differ from S3.

use hyper::body::Body;
use hyper::header::{CONTENT_RANGE, CONTENT_TYPE, EXPECT, HeaderValue};
use hyper::{Method, Request, StatusCode, Version};
use s3s::{HttpResponse, S3Error, S3ErrorCode, StdError};

use crate::objects::headers::header_text;

/// Corrects the status and the body of the response to a request with a range.
pub(crate) fn complete_ranged(response: &mut HttpResponse) {
    let Some(range) = header_text(response.headers(), CONTENT_RANGE) else {
        return;
    };
    let Some(size) = range.strip_prefix("bytes */") else {
        *response.status_mut() = StatusCode::PARTIAL_CONTENT;
        return;
    };
    // By this element, the AWS Common Runtime, and with it PyTorch's connector, recognizes an empty object.
    let end = format!("<ActualObjectSize>{size}</ActualObjectSize></Error>");
    let document = response.body().bytes().unwrap_or_default();
    *response.body_mut() = String::from_utf8_lossy(&document)
        .replace("</Error>", &end)
        .into();
    response
        .headers_mut()
        .insert(CONTENT_TYPE, HeaderValue::from_static("application/xml"));
}

/// Reports whether the connection has to end after the response to `request`.
// S3 answers `100 Continue` also for an empty body, and hyper does not. The AWS CLI then misreads the next response on this
// connection, and waits for a minute.
pub(crate) fn spoils_connection(request: &Request<impl Body>) -> bool {
    request.body().is_end_stream()
        && request.method() == Method::PUT
        && request.version() == Version::HTTP_11
        && request.headers().contains_key(EXPECT)
}

/// Returns the answer of S3 for a body that could not be received.
pub(crate) fn body_error(error: StdError) -> S3Error {
    // The library's types of these errors are private.
    let text = error.to_string();
    if text.ends_with("SignatureMismatch") {
        return S3ErrorCode::SignatureDoesNotMatch.into();
    }
    if !text.ends_with("Sha256Mismatch") {
        return S3Error::with_source(S3ErrorCode::IncompleteBody, error);
    }
    let code = S3ErrorCode::Custom("XAmzContentSHA256Mismatch".into());
    let mut mismatch = S3Error::with_message(code, "The body does not match x-amz-content-sha256.");
    mismatch.set_status_code(StatusCode::BAD_REQUEST);
    mismatch
}
