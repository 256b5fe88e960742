//! Requests whose sender is not found by a signature: logins by headers, and signed requests to a
//! gateway without keys.

use hyper::header::{AUTHORIZATION, HeaderValue};
use hyper::{HeaderMap, Request, Uri};
use s3s::S3Result;

use super::admission::{Admission, OwnProgram, unchecked_key};
use super::rights::denied;
use crate::objects::headers::header_text;

const ACCESS_KEY: &str = "x-access-key";
const SECRET_KEY: &str = "x-secret-key";

/// The parameters by which the S3 library recognises a presigned URL.
const SIGNATURES: [&str; 2] = ["X-Amz-Signature=", "Signature="];

/// The access key that a request has logged in with, or has proved to hold without the S3 library.
/// It is among the request's extensions.
#[derive(Debug, Clone)]
pub(crate) struct Login(pub(crate) String);

/// Reports whether `request` has to pass [`settle`].
pub(crate) fn is_needed<B>(admission: &Admission, request: &Request<B>) -> bool {
    let is_presigned = || {
        request
            .uri()
            .query()
            .is_some_and(|query| query.split('&').any(is_signature))
    };
    has_login(request.headers())
        || ((is_signed(request.headers()) || is_presigned()) && !admission.has_keys())
}

/// Verifies the login of `request`, and gives it the forms that the APIs know: [`Login`] and a
/// bearer token. A gateway without keys can verify nothing, and removes what the request shows.
///
/// # Errors
/// `AccessDenied` for a login that is incomplete or not `is_private`; `InvalidAccessKeyId`;
/// `ServiceUnavailable`.
pub(crate) async fn settle<B>(
    admission: &Admission,
    request: &mut Request<B>,
    is_private: bool,
) -> S3Result<()> {
    if !admission.has_keys()
        && let Some(id) = shown_key(request.headers(), request.uri())
    {
        // The gateway's own user is served without a key too.
        let needs_answer = request.extensions().get::<OwnProgram>().is_none();
        if !admission.cluster.check_first(id, needs_answer).await {
            return Err(unchecked_key());
        }
    }
    if !admission.has_keys() {
        remove_signature(request);
        return Ok(());
    }
    let headers = request.headers_mut();
    if !has_login(headers) {
        return Ok(());
    }
    if !is_private {
        return Err(denied(
            "x-secret-key is accepted only over TLS or on the loopback device. Use HTTPS, or sign the request.",
        ));
    }
    let incomplete = || denied("A login needs both x-access-key and x-secret-key.");
    let (id, secret) = header_text(headers, ACCESS_KEY)
        .zip(header_text(headers, SECRET_KEY))
        .ok_or_else(incomplete)?;
    admission.verify_secret(id, secret).await?;
    let login = Login(id.to_owned());
    let mut token =
        HeaderValue::try_from(format!("Bearer {id}:{secret}")).map_err(|_| incomplete())?;
    token.set_sensitive(true);
    headers.remove(SECRET_KEY);
    headers.insert(AUTHORIZATION, token);
    request.extensions_mut().insert(login);
    Ok(())
}

/// Returns the access key that a request names, in any of its forms.
fn shown_key<'a>(headers: &'a HeaderMap, uri: &'a Uri) -> Option<&'a str> {
    let signed = || {
        let text = header_text(headers, AUTHORIZATION).or_else(|| uri.query())?;
        let (_, rest) = ["Credential=", "AWSAccessKeyId=", "AWS "]
            .iter()
            .find_map(|start| text.split_once(start))?;
        rest.split(['/', '%', ':', '&']).next()
    };
    header_text(headers, ACCESS_KEY).or_else(signed)
}

fn has_login(headers: &HeaderMap) -> bool {
    headers.contains_key(ACCESS_KEY) || headers.contains_key(SECRET_KEY)
}

fn is_signed(headers: &HeaderMap) -> bool {
    headers
        .get(AUTHORIZATION)
        .is_some_and(|value| value.as_bytes().starts_with(b"AWS"))
}

fn is_signature(parameter: &str) -> bool {
    SIGNATURES.iter().any(|name| parameter.starts_with(name))
}

fn remove_signature<B>(request: &mut Request<B>) {
    request.headers_mut().remove(AUTHORIZATION);
    request.headers_mut().remove(SECRET_KEY);
    if let Some(query) = request.uri().query() {
        let rest: Vec<_> = query
            .split('&')
            .filter(|pair| !is_signature(pair))
            .collect();
        if let Ok(uri) = Uri::try_from(format!("{}?{}", request.uri().path(), rest.join("&"))) {
            *request.uri_mut() = uri;
        }
    }
}
