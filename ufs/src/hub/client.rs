//! Requests to the hub: its URLs, tokens, errors and rate limits.

use std::ops::Range;
use std::sync::Arc;
use std::time::{Duration, Instant};

use aws_lc_rs::digest::{SHA256, digest};
use futures::TryStreamExt as _;
use millpond_proto::ErrorKind;
use moka::sync::Cache;
use reqwest::header::{AUTHORIZATION, HeaderName, LINK, RANGE};
use reqwest::{Method, Response};
use serde::de::DeserializeOwned;

use super::HUB_URI;
use super::place::HubRevision;
use crate::environment::Environment;
use crate::error::{UfsError, UfsOp};
use crate::http::head::HttpHead;
use crate::http::request::{HttpAuth, HttpRequests, pause_asked_by};
use crate::layer::RequestLimiter;
use crate::object::{check_length, install_crypto};
use crate::options::{OptionSet, RetryPolicy};
use crate::ufs::ByteStream;
use crate::uri::{Scheme, UfsUri};

const DEFAULT_ENDPOINT: &str = "https://huggingface.co";

/// Most bytes of one answer of the API.
const MAX_JSON: usize = 256 << 20;

/// Longest pause that the hub can ask for. Its windows last five minutes.
const MAX_PAUSE: Duration = Duration::from_secs(600);

/// Most pauses, and most redirects, that are kept.
const MAX_KEPT: u64 = 4096;

/// Time for which the target of a redirect is used. The hub signs it for an hour.
const REDIRECT_LIFETIME: Duration = Duration::from_secs(600);

/// Longest wait for such a target, before the hub is asked for a new one.
const REDIRECT_PATIENCE: Duration = Duration::from_secs(3);

/// Sends the requests of one mount. Debug output shows no token.
pub(super) struct HubClient {
    endpoint: String,
    token: Option<String>,
    requests: HttpRequests,
    /// The end of the pause for a token's digest, and for downloads (`true`) or the API. The hub
    /// counts each of these apart.
    pauses: Cache<(String, bool), Instant>,
    /// The URL at another host to which the hub has sent the last download from a URL.
    redirects: Cache<String, String>,
}

/// An error as the hub has sent it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HubRefusal {
    /// The status of HTTP.
    pub status: u16,
    /// The header `X-Error-Code`, such as `GatedRepo`, or an empty text.
    pub code: String,
    /// The header `X-Error-Message`, or an empty text.
    pub message: String,
}

impl HubRefusal {
    /// Returns the error in `response`, without the `token` of its request.
    pub(super) fn of(response: &Response, token: Option<&str>) -> Self {
        let header = |name: &str| {
            let value = response
                .headers()
                .get(name)
                .and_then(|value| value.to_str().ok());
            let text = value.unwrap_or_default();
            token.map_or_else(|| text.to_owned(), |token| text.replace(token, "***"))
        };
        Self {
            status: response.status().as_u16(),
            code: header("x-error-code"),
            message: header("x-error-message"),
        }
    }

    /// Converts it to the error of `op` on `uri`.
    pub(super) fn to_error(&self, op: UfsOp, uri: String) -> UfsError {
        let kind = match self.status {
            404 | 410 => ErrorKind::NotFound,
            401 | 403 | 451 => ErrorKind::Denied,
            429 => ErrorKind::Busy,
            408 | 504 => ErrorKind::Timeout,
            500.. => ErrorKind::Unavailable,
            _ => ErrorKind::Invalid,
        };
        let mut cause = format!("the hub answered with status {}", self.status);
        for text in [&self.code, &self.message] {
            if !text.is_empty() {
                cause = format!("{cause}: {}", text.trim_end_matches('.'));
            }
        }
        let error = UfsError::new(kind, op, uri, cause);
        match kind {
            ErrorKind::Denied => error.with_hint("check the name, and bearer_token or HF_TOKEN"),
            _ => error,
        }
    }
}

impl HubClient {
    pub(super) fn new(
        options: &OptionSet<'_>,
        environment: &Environment,
        limiter: Arc<RequestLimiter>,
    ) -> Result<Self, UfsError> {
        // Not HF_ENDPOINT, which leads to a gateway on the hosts of a cluster.
        let endpoint = UfsUri::parse(options.text("endpoint").unwrap_or(DEFAULT_ENDPOINT));
        let endpoint = endpoint.ok().filter(|uri| uri.scheme() == Scheme::Http);
        let wrong = || options.invalid("endpoint", "expected a URL such as https://host");
        let endpoint = endpoint.ok_or_else(wrong)?.to_string();
        if endpoint.starts_with("http://") && !options.flag("allow_http", true)? {
            return Err(options.invalid("allow_http", "false, but the endpoint is plain HTTP"));
        }
        let given = options.text("bearer_token");
        // A personal token is not lent to everybody. With a colon, it is a key of our gateways.
        let is_public = options.flag("anonymous_read", false)?;
        let found = environment.get("HF_TOKEN");
        let found = found.filter(|token| !is_public && !token.contains(':'));
        let token = match options.text("credentials") {
            None | Some("auto") => given.or(found),
            Some("static") => given,
            Some("anonymous") => None,
            _ => return Err(options.invalid("credentials", "expected auto, static or anonymous")),
        };
        install_crypto();
        let policy = RetryPolicy::from_options(options)?;
        Ok(Self {
            endpoint,
            token: token.map(|token| token.trim().to_owned()),
            requests: HttpRequests::new(options, policy, HttpAuth::Nobody, limiter)?,
            pauses: Cache::new(MAX_KEPT),
            redirects: Cache::builder()
                .max_capacity(MAX_KEPT)
                .time_to_live(REDIRECT_LIFETIME)
                .build(),
        })
    }

    /// Returns the token of the mount.
    pub(super) fn token(&self) -> Option<&str> {
        self.token.as_deref()
    }

    /// Returns the canonical URI of `path`, which is below the root of the whole hub.
    pub(super) fn uri_of(&self, path: &str) -> String {
        match self.endpoint == DEFAULT_ENDPOINT {
            true => format!("{HUB_URI}{path}"),
            false => format!("hf+{}/{path}", self.endpoint),
        }
    }

    /// Returns the URL of the repository of `revision` in the API.
    pub(super) fn repository_url(&self, revision: &HubRevision) -> String {
        format!(
            "{}/api/{}/{}",
            self.endpoint, revision.kind, revision.repository
        )
    }

    /// Returns the URL of the API's `call` for `revision`.
    pub(super) fn api_url(&self, revision: &HubRevision, call: &str) -> String {
        format!(
            "{}/{call}/{}",
            self.repository_url(revision),
            revision.revision
        )
    }

    /// Creates the error of a successful answer that has `fault`.
    pub(super) fn broken(&self, op: UfsOp, revision: &HubRevision, fault: &str) -> UfsError {
        let cause = format!("the answer of the hub has {fault}");
        UfsError::new(
            ErrorKind::Unavailable,
            op,
            self.uri_of(&revision.directory()),
            cause,
        )
    }

    /// Sends a GET with `token`, for `range` of a file or to the API. Fails as `Busy` without a
    /// request during a pause that the hub has asked for.
    pub(super) async fn get(
        &self,
        op: UfsOp,
        url: &str,
        token: Option<&str>,
        range: Option<&Range<u64>>,
    ) -> Result<Response, UfsError> {
        let key = (token_digest(token), range.is_some());
        let end = self.pauses.get(&key);
        if let Some(left) = end.and_then(|end| end.checked_duration_since(Instant::now())) {
            let cause = format!(
                "the hub's rate limit is reached for {} s",
                left.as_secs() + 1
            );
            return Err(UfsError::new(ErrorKind::Busy, op, url, cause));
        }
        let token = token.map(|token| (AUTHORIZATION, format!("Bearer {token}")));
        let headers: Vec<_> = token.into_iter().chain(range.map(range_header)).collect();
        let response = self.requests.send(op, Method::GET, url, &headers).await?;
        if let Some(pause) = pause_asked_by(&response) {
            self.pauses
                .insert(key, Instant::now() + pause.min(MAX_PAUSE));
        }
        Ok(response)
    }

    /// Returns the answer of the API at `url`, and the query of its next page.
    pub(super) async fn json<T: DeserializeOwned>(
        &self,
        op: UfsOp,
        revision: &HubRevision,
        url: &str,
    ) -> Result<(T, Option<String>), UfsError> {
        let response = self.get(op, url, self.token(), None).await?;
        if !response.status().is_success() {
            let uri = self.uri_of(&revision.directory());
            return Err(HubRefusal::of(&response, self.token()).to_error(op, uri));
        }
        // Only the query is taken, so a link cannot lead the token to another host.
        let next = response.headers().get(LINK).and_then(|links| {
            let mut links = links.to_str().ok()?.split('<');
            let (url, _) = links
                .find(|link| link.contains("rel=\"next\""))?
                .split_once('>')?;
            Some(url.split_once('?')?.1.to_owned())
        });
        let (mut body, mut json) = (self.requests.body(response, url), Vec::new());
        while let Some(piece) = body.try_next().await? {
            json.extend_from_slice(&piece);
            if json.len() > MAX_JSON {
                return Err(self.broken(op, revision, "too many bytes"));
            }
        }
        let value = serde_json::from_slice(&json);
        Ok((
            value.map_err(|_| self.broken(op, revision, "another form"))?,
            next,
        ))
    }

    /// Asks for `range` of the file at `url`, or where the hub has lately redirected that.
    // The hub limits its requests, and a large model has tens of thousands of blocks.
    async fn get_range(&self, url: &str, range: &Range<u64>) -> Result<Response, UfsError> {
        let op = UfsOp::Read;
        if let Some(target) = self.redirects.get(url) {
            let headers = [range_header(range)];
            let sent = self.requests.send(op, Method::GET, &target, &headers);
            match tokio::time::timeout(REDIRECT_PATIENCE, sent).await {
                Ok(Ok(response)) if response.status().is_success() => return Ok(response),
                _ => self.redirects.invalidate(url),
            }
        }
        let response = self.get(op, url, self.token(), Some(range)).await?;
        let target = response.url().as_str();
        if response.status().is_success() && !target.starts_with(&format!("{}/", self.endpoint)) {
            self.redirects.insert(url.to_owned(), target.to_owned());
        }
        Ok(response)
    }

    /// Returns `range` of the file at `path` in `commit`, which has `size` bytes.
    pub(super) async fn download(
        &self,
        commit: &HubRevision,
        path: &str,
        range: Range<u64>,
        size: u64,
    ) -> Result<ByteStream, UfsError> {
        let (op, uri) = (
            UfsOp::Read,
            self.uri_of(&format!("{}/{path}", commit.directory())),
        );
        let url = format!("{}{}", self.endpoint, commit.download_path(path));
        let response = self.get_range(&url, &range).await?;
        let head = HttpHead::from_response(&response);
        match head.status {
            206 if head.range.as_ref() == Some(&range) && head.total == Some(size) => {}
            200 if range == (0..size) => {}
            200 | 206 => return Err(self.broken(op, commit, "other bytes than were asked for")),
            _ => return Err(HubRefusal::of(&response, self.token()).to_error(op, uri)),
        }
        let body = self.requests.body(response, &url);
        Ok(check_length(body, range.end - range.start, uri))
    }
}

millpond_proto::debug_fields!(HubClient { endpoint });

fn range_header(range: &Range<u64>) -> (HeaderName, String) {
    (RANGE, format!("bytes={}-{}", range.start, range.end - 1))
}

/// Returns a text that tells tokens apart, and grants nothing.
pub(super) fn token_digest(token: Option<&str>) -> String {
    hex::encode(digest(&SHA256, token.unwrap_or_default().as_bytes()))
}
