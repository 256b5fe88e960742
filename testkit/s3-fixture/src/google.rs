//! Translation between S3's headers and those of Google's XML API
//! (<https://cloud.google.com/storage/docs/xml-api/reference-headers>).

use hyper::header::{HeaderMap, HeaderName, HeaderValue};
use hyper::{Request, Response, StatusCode};

use crate::backend::{Backend, Object};
use crate::respond::crc32c;

/// Replaces the headers of a request to Google by those of S3.
///
/// # Errors
/// The status to answer with, where Google refuses what S3 would take.
pub(crate) fn translate_request<B>(
    request: &mut Request<B>,
    backend: &Backend,
) -> Result<(), StatusCode> {
    let generation = request.headers_mut().remove("x-goog-if-generation-match");
    if let Some(generation) = generation {
        // Google allows no conditions in multipart uploads
        // (https://cloud.google.com/storage/docs/multipart-uploads).
        let is_of_upload = request
            .uri()
            .query()
            .is_some_and(|query| query.contains("upload"));
        if is_of_upload {
            return Err(StatusCode::BAD_REQUEST);
        }
        let object = find_object(request, backend);
        let found = object
            .as_deref()
            .map_or_else(|| "0".to_owned(), object_generation);
        if found.as_bytes() != generation.as_bytes() {
            return Err(StatusCode::PRECONDITION_FAILED);
        }
        // Another writer may come in between, so the backend checks the condition again when it
        // writes.
        let (name, value) = match &object {
            None => ("if-none-match", HeaderValue::from_static("*")),
            Some(object) => ("if-match", quoted_etag(&object.etag)),
        };
        request.headers_mut().insert(name, value);
    }
    if request
        .headers()
        .keys()
        .any(|name| name.as_str().starts_with("x-amz-"))
    {
        return Err(StatusCode::BAD_REQUEST);
    }
    // Google has one header for all checksums, and S3 has one for each algorithm.
    let sum = request.headers_mut().remove("x-goog-hash");
    let sum = sum
        .as_ref()
        .and_then(|sum| sum.to_str().ok()?.strip_prefix("crc32c="));
    let sum = sum.and_then(|sum| HeaderValue::from_str(sum).ok());
    replace_prefix(request.headers_mut(), "x-goog-", "x-amz-");
    if let Some(sum) = sum {
        request.headers_mut().insert("x-amz-checksum-crc32c", sum);
    }
    Ok(())
}

/// Returns the object in the path of a request, or `None` if there is none.
pub(crate) fn find_object<B>(
    request: &Request<B>,
    backend: &Backend,
) -> Option<std::sync::Arc<Object>> {
    let (bucket, key) = request
        .uri()
        .path()
        .trim_start_matches('/')
        .split_once('/')?;
    let key = percent_encoding::percent_decode_str(key)
        .decode_utf8()
        .ok()?;
    backend.object(bucket, &key, None).ok()
}

/// Replaces S3's headers of a response by Google's, and adds generation and checksum of `object`.
pub(crate) fn translate_response<B>(response: &mut Response<B>, object: Option<&Object>) {
    replace_prefix(response.headers_mut(), "x-amz-", "x-goog-");
    let Some(object) = object.filter(|_| response.status().is_success()) else {
        return;
    };
    let size = usize::try_from(object.content.len()).unwrap_or(0);
    let sum = crc32c(&object.content.read(0, size));
    for (name, value) in [
        ("x-goog-generation", object_generation(object)),
        ("x-goog-hash", format!("crc32c={sum}")),
    ] {
        if let Ok(value) = HeaderValue::from_str(&value) {
            response.headers_mut().insert(name, value);
        }
    }
}

/// Returns a generation that is computed from the ETag.
// Clients only compare generations, so they need not grow with each version as Google's do.
fn object_generation(object: &Object) -> String {
    let digits: String = object
        .etag
        .bytes()
        .map(|byte| (byte % 10).to_string())
        .collect();
    format!("1{}", &digits[..digits.len().min(15)])
}

/// Returns an ETag in quotes as the value of a header.
fn quoted_etag(e_tag: &str) -> HeaderValue {
    HeaderValue::from_str(&format!("\"{e_tag}\"")).unwrap_or(HeaderValue::from_static("\"\""))
}

/// Renames all headers that start with `from` so that they start with `to`.
fn replace_prefix(headers: &mut HeaderMap, from: &str, to: &str) {
    let named: Vec<(HeaderName, HeaderValue)> = headers
        .iter()
        .filter(|(name, _)| name.as_str().starts_with(from))
        .map(|(name, value)| (name.clone(), value.clone()))
        .collect();
    for (name, value) in named {
        headers.remove(&name);
        let renamed = format!("{to}{}", &name.as_str()[from.len()..]);
        if let Ok(name) = HeaderName::from_bytes(renamed.as_bytes()) {
            headers.append(name, value);
        }
    }
}
