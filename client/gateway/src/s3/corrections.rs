//! Corrects responses and errors where the HTTP and S3 libraries differ from S3.

use hyper::body::Body;
use hyper::header::{CONTENT_RANGE, CONTENT_TYPE, EXPECT, LOCATION};
use hyper::{Method, Request, StatusCode, Version};
use s3s::{HttpResponse, S3Error, S3ErrorCode, StdError};

use crate::error::other_error;
use crate::objects::headers::{header_text, set_header};

/// The beginnings of messages of the S3 library, each with the code that S3 has for that mistake.
const CODES: [(&str, S3ErrorCode); 5] = [
    ("Policy condition ", S3ErrorCode::AccessDenied),
    ("Bucket in form field", S3ErrorCode::AccessDenied),
    ("missing header: x-amz-date", S3ErrorCode::AccessDenied),
    ("invalid header: x-amz-date", S3ErrorCode::AccessDenied),
    (
        "invalid header: authorization</Message>",
        S3ErrorCode::InvalidArgument,
    ),
];

/// Returns the response for an error that the S3 library has not seen.
pub(crate) fn error_response(error: S3Error) -> HttpResponse {
    let mut response = error.to_http_response().unwrap_or_else(|_| {
        let mut response = HttpResponse::default();
        *response.status_mut() = StatusCode::INTERNAL_SERVER_ERROR;
        response
    });
    correct("", &mut response);
    response
}

/// Makes the library's `response` to `operation` the one of S3.
pub(crate) fn correct(operation: &str, response: &mut HttpResponse) {
    let id = rand::random::<u64>();
    response.headers_mut().insert("x-amz-request-id", id.into());
    if response.status().is_client_error() || response.status().is_server_error() {
        correct_error(response, id);
    } else if response.headers().contains_key(CONTENT_RANGE) {
        *response.status_mut() = StatusCode::PARTIAL_CONTENT;
    } else if operation == "PostObject"
        && let Some((url, etag)) =
            header_text(response.headers(), LOCATION).and_then(|url| url.rsplit_once("&etag="))
        && let Ok(quoted) = format!("{url}&etag=%22{etag}%22").try_into()
    {
        response.headers_mut().insert(LOCATION, quoted);
    }
}

fn correct_error(response: &mut HttpResponse, id: u64) {
    let mut document = document_of(response);
    if let Some((start, rest)) = document.split_once("<Code>")
        && let Some((_, rest)) = rest.split_once("</Code><Message>")
        && let Some((_, code)) = CODES
            .into_iter()
            .find(|(message, _)| rest.starts_with(message))
    {
        *response.status_mut() = code.status_code().unwrap_or(StatusCode::BAD_REQUEST);
        document = format!("{start}<Code>{}</Code><Message>{rest}", code.as_str());
    }
    let mut end = format!("<RequestId>{id}</RequestId></Error>");
    if let Some(size) = header_text(response.headers(), CONTENT_RANGE)
        .and_then(|range| range.strip_prefix("bytes */"))
    {
        // By this element, the AWS Common Runtime, and with it PyTorch's connector, recognizes an empty object.
        end = format!("<ActualObjectSize>{size}</ActualObjectSize>{end}");
    }
    tracing::debug!(id, document, "a request is refused");
    *response.body_mut() = document.replace("</Error>", &end).into();
    set_header(response.headers_mut(), CONTENT_TYPE, "application/xml");
}

fn document_of(response: &HttpResponse) -> String {
    String::from_utf8_lossy(&response.body().bytes().unwrap_or_default()).into_owned()
}

/// Returns `text` with U+FFFD for the characters that XML cannot hold. For a response with one of
/// them, the S3 library sends `InternalError`.
pub(crate) fn xml_text(text: String) -> String {
    let is_forbidden = |c: char| c < ' ' && !matches!(c, '\t' | '\n' | '\r');
    match text.contains(is_forbidden) {
        true => text.replace(is_forbidden, "\u{fffd}"),
        false => text,
    }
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
    // The cause may lie within other errors, whose texts end with its own.
    let text = error.to_string();
    if text.ends_with("SignatureMismatch") {
        return S3ErrorCode::SignatureDoesNotMatch.into();
    }
    if !text.ends_with("Sha256Mismatch") {
        return S3Error::with_source(S3ErrorCode::IncompleteBody, error);
    }
    other_error(
        StatusCode::BAD_REQUEST,
        "XAmzContentSHA256Mismatch",
        "The body does not match x-amz-content-sha256.",
    )
}
