//! Signed requests that describe and change objects, with headers that the store's own client does
//! not support.
//!
//! Requests are retried until the deadline of the call, or as often as the mount's options allow. A
//! failure tells whether an earlier attempt may have succeeded, so that the caller can find out
//! what the answer to a repeated request means.

use std::fmt;
use std::ops::Range;
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};

use async_trait::async_trait;
use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use bytes::Bytes;
use md5::{Digest, Md5};
use millpond_proto::{ErrorKind, FileVersion};
use object_store::client::{HttpClient, HttpErrorKind, HttpRequest, HttpRequestBody};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use reqwest::Method;
use reqwest::header::{HeaderMap, HeaderName, HeaderValue};
use time::OffsetDateTime;
use time::format_description::well_known::{Rfc2822, Rfc3339};

use crate::error::{UfsError, UfsOp, chain};
use crate::layer::last_send_time;
use crate::object::backend::{ExtraHeaders, ObjectMeta};
use crate::object::call_log::{AttemptEnd, CallLog};
use crate::object::credentials::CredentialError;
use crate::object::failure::Failures;
use crate::object::refusal_text::RefusalText;
use crate::object::retry::{RetryBackoff, RetryVerdict, retry_verdict};
use crate::object::xml;
use crate::options::RetryPolicy;

/// Sends signed requests to one bucket or container.
// The crate `object_store` cannot copy a part, replace metadata, complete uploads under a
// condition, send checksums of parts or list uploads.
pub(super) struct SignedClient {
    pub(super) http: HttpClient,
    /// URL of the bucket, without a slash at its end.
    pub(super) url: String,
    pub(super) signer: Box<dyn Signer>,
    pub(super) policy: RetryPolicy,
    pub(super) backoff: RetryBackoff,
    pub(super) failures: Arc<Failures>,
    /// Canonical URI of the bucket.
    pub(super) identity: String,
}

/// Signs requests to a store.
#[async_trait]
pub(super) trait Signer: fmt::Debug + Send + Sync + 'static {
    /// Adds the signature to a request that is otherwise complete.
    async fn sign(&self, http_request: &mut HttpRequest) -> object_store::Result<()>;
}

/// One request about an object, or about the bucket if the key is empty.
#[derive(Debug, Clone)]
pub(super) struct StoreRequest<'a> {
    pub(super) method: Method,
    pub(super) op: UfsOp,
    pub(super) key: &'a str,
    pub(super) query: Vec<(&'static str, String)>,
    pub(super) headers: HeaderMap,
    pub(super) body: Bytes,
    /// `true` if a conflict with another writer is final and not retried.
    // The store has then dropped the data that was sent before.
    pub(super) conflict_ends: bool,
}

/// A successful response.
#[derive(Debug)]
pub(super) struct StoreAnswer {
    pub(super) headers: HeaderMap,
    pub(super) body: Bytes,
}

/// A request that was refused or not answered.
#[derive(Debug)]
pub(super) struct FailedRequest {
    pub(super) error: UfsError,
    /// Status of the response, or 0 without one.
    pub(super) status: u16,
    /// Error code of the response, or an empty text.
    pub(super) code: String,
    /// An earlier attempt may have succeeded: its response was lost, or was a server error.
    pub(super) maybe_done: bool,
}

impl<'a> StoreRequest<'a> {
    /// Creates a request without headers and body.
    pub(super) fn new(method: Method, op: UfsOp, key: &'a str) -> Self {
        Self {
            method,
            op,
            key,
            query: Vec::new(),
            headers: HeaderMap::new(),
            body: Bytes::new(),
            conflict_ends: false,
        }
    }

    /// Adds a parameter to the URL.
    pub(super) fn query(mut self, name: &'static str, value: impl Into<String>) -> Self {
        self.query.push((name, value.into()));
        self
    }

    /// Adds a header, unless `value` has characters that are not allowed there.
    pub(super) fn header(mut self, name: &str, value: &str) -> Self {
        if let (Ok(name), Ok(value)) = (
            HeaderName::from_bytes(name.as_bytes()),
            HeaderValue::from_bytes(value.as_bytes()),
        ) {
            self.headers.insert(name, value);
        }
        self
    }

    /// Sets the body.
    pub(super) fn body(mut self, body: Bytes) -> Self {
        self.body = body;
        self
    }
}

impl StoreAnswer {
    pub(super) const fn without_body(headers: HeaderMap) -> Self {
        let body = Bytes::new();
        Self { headers, body }
    }

    /// Reports whether a cache in front of the store has kept a response with these `headers`.
    pub(super) fn is_from_cache(headers: &HeaderMap) -> bool {
        headers.get("age").is_some_and(|age| age != "0")
    }

    /// Returns the value of a header.
    pub(super) fn header(&self, name: &str) -> Option<&str> {
        self.headers.get(name)?.to_str().ok()
    }

    /// Returns the text of the element `tag` in the body.
    pub(super) fn xml_text(&self, tag: &'static str) -> Option<String> {
        xml::text(std::str::from_utf8(&self.body).ok()?, tag)
    }

    /// Returns the version of the object from its ETag.
    pub(super) fn version(&self) -> Option<FileVersion> {
        self.header("etag").map(etag_version)
    }

    /// Returns the modification time of the object, or else the time of the response.
    pub(super) fn modified(&self) -> Option<SystemTime> {
        let text = self
            .header("last-modified")
            .or_else(|| self.header("date"))?;
        http_date(text)
    }

    /// Returns the object at `key` and its headers, or `None` if its length or ETag is missing.
    fn object(
        &self,
        key: &str,
        system: &[&'static str],
        user_prefix: &str,
    ) -> Option<(ObjectMeta, ExtraHeaders)> {
        let mut extra = ExtraHeaders::default();
        let kept = || COMMON_HEADERS.iter().chain(system);
        for (name, value) in &self.headers {
            // User metadata may have any characters. Stores send those beyond ASCII as UTF-8.
            let Ok(value) = std::str::from_utf8(value.as_bytes()) else {
                continue;
            };
            if let Some(name) = name.as_str().strip_prefix(user_prefix) {
                extra.user.insert(name.to_owned(), value.to_owned());
            } else if let Some(name) = kept().find(|kept| name == **kept) {
                extra.system.insert(name, value.to_owned());
            }
        }
        let object = ObjectMeta {
            key: key.to_owned(),
            size: self.header("content-length")?.parse().ok()?,
            version: Some(self.version()?),
            mtime: self.header("last-modified").and_then(http_date),
        };
        Some((object, extra))
    }
}

/// Returns the version with this ETag, and adds missing quotes.
// Azure's listings leave them out.
pub(super) fn etag_version(e_tag: &str) -> FileVersion {
    match e_tag.ends_with('"') {
        true => FileVersion::ETag(e_tag.into()),
        false => FileVersion::ETag(format!("\"{e_tag}\"").into()),
    }
}

/// Parses a date of a header.
pub(super) fn http_date(text: &str) -> Option<SystemTime> {
    let time = OffsetDateTime::parse(text, &Rfc2822).ok()?;
    Some(SystemTime::from(time))
}

/// Parses a time as XML documents have it.
pub(super) fn xml_time(text: &str) -> Option<SystemTime> {
    Some(OffsetDateTime::parse(text, &Rfc3339).ok()?.into())
}

/// Returns the value of the header `Content-MD5` for `data`.
pub(super) fn content_md5(data: &[u8]) -> String {
    BASE64_STANDARD.encode(Md5::digest(data))
}

impl SignedClient {
    /// Returns the canonical URI of the object at `key`.
    pub(super) fn uri_of(&self, key: &str) -> String {
        format!("{}/{key}", self.identity)
    }

    /// Returns the URL of the object at `key`.
    pub(super) fn object_url(&self, key: &str) -> String {
        format!("{}/{}", self.url, encode_key(key))
    }

    /// Returns the object at `key` and its headers from the response to a HEAD. `system` names the
    /// headers to keep beside [`COMMON_HEADERS`], and `user_prefix` is the prefix of user metadata.
    pub(super) fn parse_object(
        &self,
        op: UfsOp,
        key: &str,
        answer: &StoreAnswer,
        system: &[&'static str],
        user_prefix: &str,
    ) -> Result<(ObjectMeta, ExtraHeaders), UfsError> {
        let broken = || self.broken_answer(op, key, "it has no length or no ETag");
        let object = answer.object(key, system, user_prefix);
        object.ok_or_else(broken)
    }

    /// Returns the object of `size` bytes that was written at `key`, with the version in `answer`.
    /// S3 tells it in the body after a copy or an upload in parts.
    pub(super) fn written_object(
        &self,
        op: UfsOp,
        key: &str,
        size: u64,
        answer: &StoreAnswer,
    ) -> Result<ObjectMeta, UfsError> {
        let listed = || answer.xml_text("ETag").map(|e_tag| etag_version(&e_tag));
        let version = answer.version().or_else(listed);
        let version = version.ok_or_else(|| self.broken_answer(op, key, "it has no ETag"))?;
        let modified = answer.xml_text("LastModified");
        let modified = modified.as_deref().and_then(xml_time);
        Ok(ObjectMeta {
            key: key.to_owned(),
            size,
            version: Some(version),
            mtime: modified.or_else(|| answer.modified()),
        })
    }

    /// Creates the error of a successful response without required data.
    pub(super) fn broken_answer(&self, op: UfsOp, key: &str, cause: &str) -> UfsError {
        let cause = format!("the answer of the store is broken: {cause}");
        self.error(ErrorKind::Unavailable, op, key, &cause)
    }

    pub(super) fn error(&self, kind: ErrorKind, op: UfsOp, key: &str, cause: &str) -> UfsError {
        UfsError::new(kind, op, self.uri_of(key), cause)
    }

    /// Sends `request`, and retries it until it succeeds, fails for good, or has no time left.
    pub(super) async fn send(
        &self,
        request: &StoreRequest<'_>,
    ) -> Result<StoreAnswer, FailedRequest> {
        let log = CallLog::new(None);
        let until = self.last_attempt_time(request);
        let most = match request.op.changes() {
            true => self.policy.retries_of_changes,
            false => self.policy.max_retries,
        };
        let mut maybe_done = false;
        let mut tries = 0;
        loop {
            let broken = match self.attempt(request, &log).await {
                Ok(answer) => return Ok(answer),
                Err(broken) => broken,
            };
            let state = log.state();
            let verdict = match &state.last {
                Some(AttemptEnd::Status(409, _)) if request.conflict_ends => RetryVerdict::Final,
                last => retry_verdict(last.as_ref()),
            };
            let left = until.saturating_duration_since(Instant::now());
            if verdict != RetryVerdict::Final && tries < most && !left.is_zero() {
                maybe_done |= may_have_succeeded(state.last.as_ref());
                let chance = rand::random_range(0.0..1.0);
                let pause = self.backoff.pause(verdict, tries, state.text.pause, chance);
                tracing::debug!(
                    op = %request.op,
                    key = request.key,
                    ending = ?state.last,
                    ?pause,
                    "a request to the store failed and is sent again"
                );
                // The last attempt is made when the time is up, even if the pause should be longer.
                tokio::time::sleep(pause.min(left)).await;
                tries += 1;
                continue;
            }
            let (status, code) = match state.last {
                Some(AttemptEnd::Status(status, code)) => (status, code.unwrap_or_default()),
                _ => (0, String::new()),
            };
            let uri = self.uri_of(request.key);
            return Err(FailedRequest {
                error: self.failures.explain_answer(request.op, uri, &log, broken),
                status,
                code,
                maybe_done,
            });
        }
    }

    /// Does the same as [`send`](Self::send), for callers that treat all failures alike.
    pub(super) async fn ask(&self, request: &StoreRequest<'_>) -> Result<StoreAnswer, UfsError> {
        self.send(request).await.map_err(|refused| refused.error)
    }

    /// Reads the bytes `range` of `object` in its version.
    pub(super) async fn read_range(
        &self,
        op: UfsOp,
        object: &ObjectMeta,
        range: Range<u64>,
    ) -> Result<Bytes, UfsError> {
        let bytes = format!("bytes={}-{}", range.start, range.end - 1);
        let mut request = StoreRequest::new(Method::GET, op, &object.key).header("range", &bytes);
        if let Some(FileVersion::ETag(e_tag)) = &object.version {
            request = request.header("if-match", e_tag);
        }
        let data = self.ask(&request).await?.body;
        match data.len() as u64 == range.end - range.start {
            true => Ok(data),
            false => Err(self.broken_answer(op, &object.key, "it has another length")),
        }
    }

    /// Returns the time of the last attempt of `request`.
    fn last_attempt_time(&self, request: &StoreRequest<'_>) -> Instant {
        let moving = Duration::from_secs(request.body.len() as u64 / MIN_SEND_RATE);
        let alone = match request.op.changes() {
            true => self.policy.change_retry_time(),
            false => self.policy.read_retry_time(),
        };
        let until = Instant::now() + alone + moving;
        last_send_time().map_or(until, |ends| ends.min(until))
    }

    /// Sends a request once. The error has the texts of the failure, outermost first. The log gets
    /// the end of the attempt.
    async fn attempt(
        &self,
        request: &StoreRequest<'_>,
        log: &Arc<CallLog>,
    ) -> Result<StoreAnswer, Vec<String>> {
        let scrub = |text: &str| self.failures.redactor.scrub(text);
        let mut http_request = HttpRequest::new(HttpRequestBody::from(request.body.clone()));
        *http_request.method_mut() = request.method.clone();
        let uri = self.request_url(request).parse();
        *http_request.uri_mut() = uri.map_err(|error| chain(&error, scrub))?;
        http_request.headers_mut().extend(request.headers.clone());
        // Azure's signature covers the length, so the header has to be there before the request is
        // signed.
        if !request.body.is_empty() || matches!(request.method, Method::PUT | Method::POST) {
            let length = HeaderValue::from(request.body.len());
            http_request.headers_mut().insert("content-length", length);
        }
        let signed = self.signer.sign(&mut http_request).await;
        signed.map_err(|error| {
            if let Some(cause) = CredentialError::find_in(&error) {
                log.set_end(AttemptEnd::NoKeys(cause.clone()));
            }
            chain(&error, scrub)
        })?;
        http_request.extensions_mut().insert(Arc::clone(log));
        let response = self.http.execute(http_request).await;
        let response = response.map_err(|error| chain(&error, scrub))?;
        let (parts, body) = response.into_parts();
        if !parts.status.is_success() {
            return Err(Vec::new());
        }
        let body = match body.bytes().await {
            Ok(body) => body,
            Err(error) => {
                log.set_end(AttemptEnd::Transport(error.kind()));
                return Err(chain(&error, scrub));
            }
        };
        // Stores send a good status before a copy or completion has ended, and report its failure
        // in the body.
        if request.method != Method::GET && is_error(&body) {
            let text = RefusalText::from_response(&parts.headers, &body);
            log.set_refused(status_of(text.code.as_deref().unwrap_or_default()), text);
            return Err(Vec::new());
        }
        Ok(StoreAnswer {
            headers: parts.headers,
            body,
        })
    }

    /// Returns the URL of `request` with its parameters.
    fn request_url(&self, request: &StoreRequest<'_>) -> String {
        let mut url = match request.key.is_empty() {
            true => self.url.clone(),
            false => self.object_url(request.key),
        };
        for (index, (name, value)) in request.query.iter().enumerate() {
            url.push(if index == 0 { '?' } else { '&' });
            url.push_str(name);
            url.push('=');
            url.extend(utf8_percent_encode(value, &STRICT));
        }
        url
    }
}

/// Reports whether a request with this end may have changed the store.
fn may_have_succeeded(ending: Option<&AttemptEnd>) -> bool {
    match ending {
        // Without a connection the store has received nothing.
        Some(AttemptEnd::Transport(kind)) => !matches!(kind, HttpErrorKind::Connect),
        Some(AttemptEnd::Status(status, _)) => {
            matches!(status, 408 | 500..) && retry_verdict(ending) == RetryVerdict::Transient
        }
        Some(AttemptEnd::NoKeys(_)) | None => false,
    }
}

/// Reports whether the body of a successful response is an error document.
// Stores send white space before it for as long as they work.
fn is_error(body: &[u8]) -> bool {
    let body = body.trim_ascii_start();
    let head = &body[..body.len().min(256)];
    head.windows(7).any(|window| window == b"<Error>")
}

/// Returns the status that usually comes with the error code `code`.
fn status_of(code: &str) -> u16 {
    match code {
        "AccessDenied" => 403,
        "NoSuchBucket" | "NoSuchKey" | "NoSuchUpload" => 404,
        "ConditionalRequestConflict" | "OperationAborted" => 409,
        "PreconditionFailed" => 412,
        "EntityTooLarge" | "EntityTooSmall" | "InvalidArgument" | "InvalidPart"
        | "InvalidPartOrder" | "InvalidRequest" => 400,
        "NotImplemented" => 501,
        "ServiceUnavailable" | "SlowDown" => 503,
        _ => 500,
    }
}

millpond_proto::debug_fields!(SignedClient { url });

/// Percent-encodes a key for a URL and for the header that names a copy's source.
pub(super) fn encode_key(key: &str) -> String {
    // A URL would resolve such components, and so name another object.
    match key.split('/').any(|name| matches!(name, "." | "..")) {
        true => utf8_percent_encode(key, &STRICT).to_string(),
        false => utf8_percent_encode(key, &PATH).to_string(),
    }
}

/// Characters that signatures of version 4 require to be encoded.
const STRICT: AsciiSet = NON_ALPHANUMERIC
    .remove(b'-')
    .remove(b'.')
    .remove(b'_')
    .remove(b'~');
/// Characters that are encoded in the path of a URL.
const PATH: AsciiSet = STRICT.remove(b'/');

/// Headers that a new object of any store loses unless it is written with them.
const COMMON_HEADERS: [&str; 5] = [
    "cache-control",
    "content-disposition",
    "content-encoding",
    "content-language",
    "content-type",
];

/// Lowest speed, in bytes per second, at which a store is expected to accept data.
const MIN_SEND_RATE: u64 = 1 << 20;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn errors_are_found_after_leading_white_space() {
        let mut body = vec![b' '; 1000];
        body.extend_from_slice(b"\n<?xml version=\"1.0\"?>\n<Error><Code>SlowDown</Code></Error>");
        assert!(is_error(&body));
        assert!(!is_error(
            b"<CopyObjectResult><ETag>x</ETag></CopyObjectResult>"
        ));
        assert_eq!(status_of("PreconditionFailed"), 412);
    }

    #[test]
    fn only_a_lost_response_or_a_server_error_may_hide_a_success() {
        let ended = |status, code: &str| AttemptEnd::Status(status, Some(code.to_owned()));
        assert!(may_have_succeeded(Some(&ended(500, "InternalError"))));
        assert!(may_have_succeeded(Some(&AttemptEnd::Transport(
            HttpErrorKind::Request
        ))));
        assert!(!may_have_succeeded(Some(&AttemptEnd::Transport(
            HttpErrorKind::Connect
        ))));
        assert!(!may_have_succeeded(Some(&ended(503, "SlowDown"))));
        assert!(!may_have_succeeded(Some(&ended(400, "BadDigest"))));
    }
}
