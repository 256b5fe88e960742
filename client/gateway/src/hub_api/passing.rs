//! Passes a request on to the hub with its sender's own token. Nothing of the answer is cached.

use futures::TryStreamExt as _;
use http_body_util::StreamBody;
use hyper::body::Frame;
use hyper::header::{self, HeaderName, HeaderValue};
use millpond_ufs::hub::{HubAccess, PassedRequest, next_page};
use s3s::{Body, HttpResponse, S3Result};

use super::errors::{refused, unanswered};
use super::route::is_literal;
use super::{HubRequest, PREFIX};
use crate::error::invalid;
use crate::objects::headers::{header_text, set_header};

/// The headers of a request that the hub gets.
const REQUEST_HEADERS: [HeaderName; 4] = [
    header::ACCEPT,
    header::CONTENT_TYPE,
    header::RANGE,
    header::IF_RANGE,
];

/// The headers of an answer that the sender gets. Those of Xet would lead it past the gateway.
const ANSWER_HEADERS: [&str; 11] = [
    "accept-ranges",
    "content-length",
    "content-range",
    "etag",
    "ratelimit",
    "ratelimit-policy",
    "x-error-code",
    "x-error-message",
    "x-linked-etag",
    "x-linked-size",
    "x-repo-commit",
];

/// Returns the hub's answer to `request`. The gateway follows redirects itself, since the sender
/// may have no way to the internet.
pub(super) async fn pass_on(hub: &HubAccess, request: &HubRequest<'_>) -> S3Result<HttpResponse> {
    let parts = request.parts;
    let path = format!("/{}", request.path().trim_start_matches('/'));
    if !is_literal(&path) {
        return Err(invalid("The path has the name . or .. in it."));
    }
    let target = match parts.uri.query() {
        Some(query) => format!("{path}?{query}"),
        None => path.clone(),
    };
    let copy =
        |name: HeaderName| Some((name.clone(), header_text(&parts.headers, name)?.to_owned()));
    let passed = PassedRequest {
        method: parts.method.clone(),
        path: &target,
        headers: REQUEST_HEADERS.into_iter().filter_map(copy).collect(),
        body: request.form.clone(),
    };
    let answer = hub.pass_on(passed, request.token).await;
    let answer = answer.map_err(unanswered)?.map_err(|it| refused(&it))?;

    let frames = StreamBody::new(answer.body.map_ok(Frame::data));
    let mut response = HttpResponse::new(Body::http_body_unsync(frames));
    *response.status_mut() = answer.status;
    let headers = response.headers_mut();
    for name in ANSWER_HEADERS {
        if let Some(value) = answer.headers.get(name) {
            headers.insert(name, value.clone());
        }
    }
    // Never a type that a browser would run as a page of the gateway.
    let kind = match path.starts_with("/api/") || path.starts_with("/v2/") {
        true => "application/json",
        false => "application/octet-stream",
    };
    set_header(headers, header::CONTENT_TYPE, kind);
    // The hub's own link would lead the sender past the gateway, with its access key.
    if let Some(query) = header_text(&answer.headers, header::LINK).and_then(next_page) {
        let link = format!("<{}{PREFIX}{path}?{query}>; rel=\"next\"", request.origin);
        headers.extend(HeaderValue::try_from(link).map(|link| (header::LINK, link)));
    }
    Ok(response)
}
