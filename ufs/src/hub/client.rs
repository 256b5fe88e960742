//! Requests to the hub: its URLs, tokens, errors and rate limits.

use std::ops::Range;
use std::sync::Arc;
use std::time::{Duration, Instant};

use aws_lc_rs::digest::{SHA256, digest};
use bytes::Bytes;
use futures::TryStreamExt as _;
use hashlink::LruCache;
use millpond_proto::error::error_chain;
use millpond_proto::{ErrorKind, compiled_once};
use moka::sync::Cache;
use parking_lot::Mutex;
use reqwest::header::{AUTHORIZATION, HeaderName, LINK, RANGE};
use reqwest::{Method, Response};
use serde::de::DeserializeOwned;

use super::HUB_URI;
use super::place::HubRevision;
use super::record::{HeadVersion, Subject};
use super::remembered::refusal_lifetime;
use crate::environment::Environment;
use crate::error::{UfsError, UfsOp};
use crate::http::head::HttpHead;
use crate::http::request::{Follow, HttpAuth, HttpRequests, pause_asked_by, redirect_target};
use crate::layer::RequestLimiter;
use crate::object::{check_length, install_crypto};
use crate::options::{OptionSet, RetryPolicy};
use crate::ufs::ByteStream;
use crate::uri::{Scheme, UfsUri};

const DEFAULT_ENDPOINT: &str = "https://huggingface.co";

/// The hub's code for a repository whose terms the caller has not accepted.
const GATED: &str = "GatedRepo";

/// Most bytes of one answer of the API.
const MAX_JSON: usize = 256 << 20;

/// Longest pause that the hub can ask for. Its windows last five minutes.
const MAX_PAUSE: Duration = Duration::from_secs(600);

/// The pause after a status 429 that names none.
const UNNAMED_PAUSE: Duration = Duration::from_secs(5);

/// The words before the seconds that are left of a pause.
// A text, because only kind and texts of an error reach a client through a cache node.
const PAUSED: &str = "the hub's rate limit is reached for ";

/// Most pauses, most refusals and most redirects that are kept.
const MAX_KEPT: u64 = 4096;

/// Time for which the target of a redirect is used. The hub signs it for an hour.
const REDIRECT_LIFETIME: Duration = Duration::from_secs(600);

/// Longest wait for such a target, before the hub is asked for a new one.
const REDIRECT_PATIENCE: Duration = Duration::from_secs(3);

/// Sends the requests of one mount. Debug output shows no token.
pub(super) struct HubClient {
    endpoint: String,
    token: Option<String>,
    /// Stands for the options that decide what the mount may read. It is the same in all processes.
    rights: String,
    requests: HttpRequests,
    /// The end of the pause for a token's digest, and for downloads (`true`) or the API. The hub
    /// counts each of these apart.
    pauses: Mutex<LruCache<(String, bool), Instant>>,
    /// By a token's digest and a URL.
    refusals: Cache<(String, String), HubRefusal>,
    /// The URL at another host to which the hub sends downloads from a URL; `None` if it serves them.
    redirects: moka::future::Cache<String, Arc<Option<String>>>,
}

/// A request to the hub.
pub(super) struct HubRequest<'a> {
    pub(super) method: Method,
    pub(super) url: &'a str,
    pub(super) token: Option<&'a str>,
    pub(super) headers: Vec<(HeaderName, String)>,
    pub(super) body: Bytes,
    pub(super) follow: Follow,
}

impl<'a> HubRequest<'a> {
    pub(super) const fn get(url: &'a str, token: Option<&'a str>) -> Self {
        Self {
            method: Method::GET,
            url,
            token,
            headers: Vec::new(),
            body: Bytes::new(),
            follow: Follow::Anywhere,
        }
    }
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

    /// Reports whether the caller has yet to accept the terms of the repository, or to be approved.
    pub fn is_gated(&self) -> bool {
        self.code == GATED
    }

    /// Returns the refusal that a listing without hashes stands for.
    pub(super) fn of_hidden_hashes() -> Self {
        Self {
            status: 403,
            code: GATED.to_owned(),
            message: "it hides the files of this gated repository".to_owned(),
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
            ErrorKind::Denied if self.is_gated() => error.with_hint(
                "accept its terms at the hub, and give the mount a token as bearer_token",
            ),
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
        let credentials = options.text("credentials").unwrap_or("auto");
        let rights = format!("{} {is_public} {credentials}", token_digest(given));
        install_crypto();
        let policy = RetryPolicy::from_options(options)?;
        Ok(Self {
            endpoint,
            token: token.map(|token| token.trim().to_owned()),
            rights,
            requests: HttpRequests::new(options, policy, HttpAuth::Nobody, limiter)?,
            pauses: Mutex::new(LruCache::new(MAX_KEPT as usize)),
            refusals: Cache::builder()
                .max_capacity(MAX_KEPT)
                .time_to_live(refusal_lifetime(options)?)
                .build(),
            redirects: moka::future::Cache::builder()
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

    /// Returns the URL of `path` at the hub. It begins with a slash, and may have a query.
    pub(super) fn url_of(&self, path: &str) -> String {
        format!("{}{path}", self.endpoint)
    }

    /// Returns the version of the file in which the record about `subject` of `commit` begins.
    pub(super) fn head_version(&self, commit: &HubRevision, subject: Subject) -> HeadVersion {
        let source = format!("{} {}", self.repository_url(commit), self.rights);
        HeadVersion::new(subject, &commit.revision, &source)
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

    /// Returns the error for a `refusal` of the mount's own request. One of a repository is no
    /// trouble of the mount: without a token, even a misspelt name is refused.
    pub(super) fn error_of(&self, refusal: &HubRefusal, op: UfsOp, uri: String) -> UfsError {
        let is_of_token = refusal.status == 401 && self.token.is_some();
        match refusal.to_error(op, uri) {
            error if error.kind() == ErrorKind::Denied && !is_of_token => error.of_one_path(),
            error => error,
        }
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

    /// Sends `request`, and returns the answer or the hub's refusal.
    ///
    /// The hub allows few requests. So none is sent during a pause that it has asked for, which is
    /// the error `Busy`, nor for some seconds after it has refused the same one.
    #[compiled_once]
    pub(super) async fn send(
        &self,
        op: UfsOp,
        mut request: HubRequest<'_>,
    ) -> Result<Result<Response, HubRefusal>, UfsError> {
        let (url, token) = (request.url, request.token);
        let digest = token_digest(token);
        if let Some(refusal) = self.refusals.get(&(digest.clone(), url.to_owned())) {
            return Ok(Err(refusal));
        }
        let key = (digest, !url.starts_with(&self.url_of("/api/")));
        let paused = |left: Duration| {
            let cause = format!("{PAUSED}{} s", left.as_secs_f64().ceil());
            UfsError::new(ErrorKind::Busy, op, url, cause)
        };
        let end = self.pauses.lock().get(&key).copied();
        if let Some(left) = end.and_then(|end| end.checked_duration_since(Instant::now())) {
            return Err(paused(left));
        }
        let authorization = token.map(|token| (AUTHORIZATION, format!("Bearer {token}")));
        request.headers.extend(authorization);
        let sent = (self.requests).send_body(
            op,
            request.method,
            url,
            &request.headers,
            request.body,
            request.follow,
        );
        let response = sent.await?;
        match response.status().as_u16() {
            429 => {
                let pause = pause_asked_by(&response).map_or(UNNAMED_PAUSE, |it| it.min(MAX_PAUSE));
                self.pauses.lock().insert(key, Instant::now() + pause);
                Err(paused(pause))
            }
            // The answer about a missing file also names its commit, and clients want that.
            401 | 403 | 404 if !response.headers().contains_key("x-repo-commit") => {
                let refusal = HubRefusal::of(&response, token);
                self.remember_refusal(url, token, refusal.clone());
                Ok(Err(refusal))
            }
            _ => Ok(Ok(response)),
        }
    }

    /// Has requests for `url` with `token` answered with `refusal` for some seconds.
    pub(super) fn remember_refusal(&self, url: &str, token: Option<&str>, refusal: HubRefusal) {
        let key = (token_digest(token), url.to_owned());
        self.refusals.insert(key, refusal);
    }

    /// Does the same as [`send`](Self::send), and takes every status but success for a refusal.
    pub(super) async fn ask(
        &self,
        op: UfsOp,
        request: HubRequest<'_>,
    ) -> Result<Result<Response, HubRefusal>, UfsError> {
        let token = request.token;
        let answer = self.send(op, request).await?;
        Ok(
            answer.and_then(|response| match response.status().is_success() {
                true => Ok(response),
                false => Err(HubRefusal::of(&response, token)),
            }),
        )
    }

    /// Returns the body of the `response` from `url`.
    pub(super) fn body(&self, response: Response, url: &str) -> ByteStream {
        self.requests.body(response, url)
    }

    /// Asks the hub whose token the mount has. Returns false if there is none, or if the hub is a
    /// mirror that cannot tell.
    pub(super) async fn log_in(&self) -> Result<bool, UfsError> {
        let (op, url) = (UfsOp::Stat, self.url_of("/api/whoami-v2"));
        let Err(refusal) = self.ask(op, HubRequest::get(&url, self.token())).await? else {
            return Ok(self.token.is_some());
        };
        match refusal.to_error(op, url) {
            error if error.kind().is_transient() => Err(error),
            error if refusal.status == 401 && self.token.is_some() => {
                Err(error.with_hint("check the token in bearer_token, or else in HF_TOKEN"))
            }
            _ => Ok(false),
        }
    }

    /// Returns the answer of the API at `url`, and the query of its next page.
    pub(super) async fn json<T: DeserializeOwned>(
        &self,
        op: UfsOp,
        revision: &HubRevision,
        url: &str,
    ) -> Result<(T, Option<String>), UfsError> {
        let answer = self.ask(op, HubRequest::get(url, self.token())).await?;
        let response =
            answer.map_err(|it| self.error_of(&it, op, self.uri_of(&revision.directory())))?;
        let links = response.headers().get(LINK);
        let next = links.and_then(|links| Some(next_page(links.to_str().ok()?)?.to_owned()));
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

    /// Returns where the hub redirects downloads from `url`. Callers share one request and its answer.
    // It has no range, because the hub may sign the target for that range alone.
    async fn locate(&self, url: &str) -> Result<Arc<Option<String>>, UfsError> {
        let ask = async {
            let request = HubRequest {
                method: Method::HEAD,
                follow: Follow::SameServer,
                ..HubRequest::get(url, self.token())
            };
            // If the hub refuses, the download goes there too, and gets the reason.
            let response = self.send(UfsOp::Read, request).await?.ok();
            if let Some(failed) = response
                .as_ref()
                .filter(|it| matches!(it.status().as_u16(), 500 | 502..))
            {
                return Err(
                    HubRefusal::of(failed, self.token()).to_error(UfsOp::Read, url.to_owned())
                );
            }
            Ok(Arc::new(
                response
                    .as_ref()
                    .and_then(redirect_target)
                    .map(String::from),
            ))
        };
        let located = self.redirects.try_get_with_by_ref(url, ask).await;
        located.map_err(Arc::unwrap_or_clone)
    }

    /// Asks for `range` of the file of `size` bytes at `url`, or where the hub redirects that.
    // The hub limits its requests, and a large model has tens of thousands of blocks.
    async fn get_range(
        &self,
        url: &str,
        range: &Range<u64>,
        size: u64,
    ) -> Result<Result<Response, HubRefusal>, UfsError> {
        let op = UfsOp::Read;
        let headers = [range_header(range)];
        if let Some(known) = self.redirects.get(url).await
            && let Some(target) = &*known
        {
            let sent = self.requests.send(op, Method::GET, target, &headers);
            if let Ok(Ok(response)) = tokio::time::timeout(REDIRECT_PATIENCE, sent).await
                && response.status().is_success()
            {
                return Ok(Ok(response));
            }
            // Another download may have renewed it meanwhile.
            let present = self.redirects.get(url).await;
            if present.is_some_and(|present| Arc::ptr_eq(&present, &known)) {
                self.redirects.invalidate(url).await;
            }
        }
        let mut request = HubRequest::get(url, self.token());
        // A whole file needs no range, and so only one request.
        if *range != (0..size) {
            if let Some(target) = &*self.locate(url).await? {
                let response = self
                    .requests
                    .send(op, Method::GET, target, &headers)
                    .await?;
                if response.status().is_success() {
                    return Ok(Ok(response));
                }
            }
            request.headers.extend(headers);
        }
        let answer = self.ask(op, request).await?;
        if let Ok(target) = answer.as_ref().map(|response| response.url().as_str())
            && !target.starts_with(&self.url_of("/"))
        {
            // After a request with a range this is the best guess, where a HEAD has not helped.
            let target = Arc::new(Some(target.to_owned()));
            self.redirects.insert(url.to_owned(), target).await;
        }
        Ok(answer)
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
        let url = self.url_of(&commit.download_path(path));
        let answer = Box::pin(self.get_range(&url, &range, size)).await?;
        let response = answer.map_err(|refusal| self.error_of(&refusal, op, uri.clone()))?;
        let head = HttpHead::from_response(&response);
        match head.status {
            206 if head.range.as_ref() == Some(&range) && head.total == Some(size) => {}
            200 if range == (0..size) => {}
            _ => return Err(self.broken(op, commit, "other bytes than were asked for")),
        }
        let body = self.requests.body(response, &url);
        Ok(check_length(body, range.end - range.start, uri))
    }
}

millpond_proto::debug_fields!(HubClient { endpoint });

/// Returns the query of the next page that the header `Link` names in `links`.
// Only the query is taken, so a link cannot lead a token to another host.
pub fn next_page(links: &str) -> Option<&str> {
    let next = links
        .split('<')
        .find(|link| link.contains("rel=\"next\""))?;
    Some(next.split_once('>')?.0.split_once('?')?.1)
}

/// Returns the rest of the hub's pause, if the text of an error, `message`, names one.
pub fn pause_named_in(message: &str) -> Option<Duration> {
    let (_, rest) = message.rsplit_once(PAUSED)?;
    Some(Duration::from_secs(rest.split_once(' ')?.0.parse().ok()?))
}

/// Repeats `call` after each pause that the hub asks for, for work that nobody waits for in person.
///
/// # Errors
/// Any other error of `call`, and that of a pause after the longest one has passed.
pub async fn outwait_pauses<T, E: std::error::Error + 'static, F: Future<Output = Result<T, E>>>(
    mut call: impl FnMut() -> F,
) -> Result<T, E> {
    let mut waited = Duration::ZERO;
    loop {
        let pause = match call().await {
            Err(error) if waited < MAX_PAUSE => {
                pause_named_in(&error_chain(&error)).ok_or(error)?
            }
            ended => return ended,
        };
        let pause = pause.max(Duration::from_secs(1));
        tokio::time::sleep(pause).await;
        waited += pause;
    }
}

fn range_header(range: &Range<u64>) -> (HeaderName, String) {
    (RANGE, format!("bytes={}-{}", range.start, range.end - 1))
}

/// Returns a text that tells tokens apart, and grants nothing.
pub(super) fn token_digest(token: Option<&str>) -> String {
    hex::encode(digest(&SHA256, token.unwrap_or_default().as_bytes()))
}
