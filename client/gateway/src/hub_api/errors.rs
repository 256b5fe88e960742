//! Errors in the form in which the hub sends them.

use std::time::Duration;

use hyper::header::{self, HeaderName, HeaderValue};
use hyper::{Method, Request, StatusCode};
use millpond_proto::StoreKind;
use millpond_ufs::UfsError;
use millpond_ufs::hub::{HubRefusal, is_repository_kind, pause_named_in};
use s3s::{HttpResponse, S3Error, S3ErrorCode};
use serde_json::json;

use super::PREFIX;
use crate::error::{other_error, s3_error};
use crate::objects::headers::{header_text, set_header};
use crate::served::ServedFiles;

/// The hub's message for a wrong token. Its clients take any other 401 for a wrong name.
pub(super) const WRONG_TOKEN: &str = "Invalid credentials in Authorization header";

/// Returns the answer during a pause of the hub of which `left` remains. The hub's clients sleep
/// for that time, and go on.
pub(super) fn paused(left: Duration) -> S3Error {
    let seconds = left.as_secs();
    let message = format!(
        "The hub's rate limit is reached for {seconds} s. Until then, only cached files are served."
    );
    let mut error = other_error(StatusCode::TOO_MANY_REQUESTS, "", &message);
    let headers = [
        (header::RETRY_AFTER, seconds.to_string()),
        (
            HeaderName::from_static("ratelimit"),
            format!("\"hub\";r=0;t={seconds}"),
        ),
    ];
    let headers = headers.into_iter();
    error.set_headers(
        headers
            .filter_map(|(name, text)| Some((name, text.parse().ok()?)))
            .collect(),
    );
    error
}

/// Returns the answer for a request of the gateway itself that the hub has not answered.
pub(super) fn unanswered(error: UfsError) -> S3Error {
    pause_named_in(&error.to_string()).map_or_else(|| s3_error(error.into()), paused)
}

/// Returns the answer that repeats `refusal`.
pub(super) fn refused(refusal: &HubRefusal) -> S3Error {
    // Clients know the 401 of a wrong name by the form of the hub's URLs, which ours do not have.
    let code = match (refusal.status, refusal.code.as_str()) {
        (401, "") if refusal.message != WRONG_TOKEN => "RepoNotFound",
        (_, code) => code,
    };
    let status = StatusCode::from_u16(refusal.status).unwrap_or(StatusCode::BAD_GATEWAY);
    other_error(status, code, &refusal.message)
}

/// Converts an error to a response in the hub's form.
pub(super) fn error_response(error: &S3Error) -> HttpResponse {
    let message = error.message().unwrap_or_default();
    let mut response = HttpResponse::new(json!({ "error": message }).to_string().into());
    *response.status_mut() = match error.code() {
        S3ErrorCode::SlowDown => StatusCode::TOO_MANY_REQUESTS,
        _ => error
            .status_code()
            .unwrap_or(StatusCode::INTERNAL_SERVER_ERROR),
    };
    let code = match error.code() {
        S3ErrorCode::Custom(_) => error.code().as_str(),
        _ => "",
    };
    let headers = response.headers_mut();
    headers.extend(error.headers().cloned().unwrap_or_default());
    set_header(headers, header::CONTENT_TYPE, "application/json");
    for (name, text) in [("x-error-code", code), ("x-error-message", message)] {
        if let (false, Ok(value)) = (text.is_empty(), HeaderValue::from_str(text)) {
            headers.insert(name, value);
        }
    }
    response
}

/// Returns the answer that names the right `HF_ENDPOINT`, if `request` is of a client of the hub
/// that was given another one. Only for requests that no API of the gateway could serve.
pub(crate) fn wrong_endpoint(
    served: &ServedFiles,
    request: &Request<()>,
    origin: &str,
) -> Option<HttpResponse> {
    let path = request.uri().path();
    let names: Vec<_> = path.split('/').filter(|name| !name.is_empty()).collect();
    let is_api =
        |pair: &[&str]| pair[0] == "api" && (is_repository_kind(pair[1]) || pair[1] == "whoami-v2");
    let agent = header_text(request.headers(), header::USER_AGENT).unwrap_or_default();
    // Objects may have such keys too, so a client of S3 keeps its own error.
    let mounts = &served.fs.view().mounts;
    let bucket = served.buckets.directory(mounts, names.first()?).ok();
    let holder = bucket.as_ref().and_then(|dir| mounts.resolve(dir));
    let holds_objects =
        bucket.is_some() && holder.is_none_or(|(it, _)| StoreKind::of(&it.ufs) != StoreKind::Hub);
    let is_of_hub = agent.contains("hf_hub")
        || (!holds_objects && (names.windows(2).any(is_api) || names.contains(&"resolve")));
    let message =
        format!("This is not the hub's address at this gateway. Set HF_ENDPOINT={origin}{PREFIX}");
    is_of_hub.then(|| error_response(&other_error(StatusCode::BAD_REQUEST, "", &message)))
}

/// Reports whether `request` may be one that [`wrong_endpoint`] answers. It costs little.
pub(crate) fn may_be_of_hub<B>(request: &Request<B>) -> bool {
    let path = request.uri().path();
    let is_signed = || {
        let authorization = header_text(request.headers(), header::AUTHORIZATION);
        authorization.is_some_and(|it| it.starts_with("AWS"))
            || request
                .uri()
                .query()
                .is_some_and(|it| it.contains("Signature="))
    };
    request.method() != Method::PUT
        && (path.contains("/api/") || path.contains("/resolve/"))
        && !is_signed()
}
