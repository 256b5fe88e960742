//! Requests to a web server: credentials, retries and errors.

use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};

use bytes::Bytes;
use futures::StreamExt;
use millpond_proto::ErrorKind;
use millpond_proto::backoff::{Backoff, jittered};
use reqwest::header::{AUTHORIZATION, HeaderMap, HeaderName, LOCATION};
use reqwest::redirect::Policy;
use reqwest::{Client, Method, Response, Url};

use crate::error::{UfsError, UfsOp, chain};
use crate::http::head::HttpHead;
use crate::layer::RequestLimiter;
use crate::object::{is_throttled, requested_pause};
use crate::options::{OptionSet, RetryPolicy};
use crate::redact::Redactor;
use crate::ufs::ByteStream;
use crate::usage::RequestKind;

/// Sends the requests of one mount.
pub(crate) struct HttpRequests {
    client: Client,
    auth: HttpAuth,
    policy: RetryPolicy,
    redactor: Redactor,
    limiter: Arc<RequestLimiter>,
}

millpond_proto::debug_fields!(HttpRequests { policy });

/// The redirects that a request follows. Any other one is its response.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Follow {
    Anywhere,
    SameServer,
}

/// The credentials of a mount, by authentication scheme. They must not appear in debug output.
pub(crate) enum HttpAuth {
    Nobody,
    Basic(String, String),
    Bearer(String),
}

impl HttpAuth {
    /// Reads the options `username`, `password` and `bearer_token`.
    pub(crate) fn from_options(options: &OptionSet<'_>) -> Result<Self, UfsError> {
        match (
            options.text("username"),
            options.text("password"),
            options.text("bearer_token"),
        ) {
            (None, None, None) => Ok(Self::Nobody),
            (None, None, Some(token)) => Ok(Self::Bearer(token.to_owned())),
            (Some(user), password, None) => Ok(Self::Basic(
                user.to_owned(),
                password.unwrap_or_default().to_owned(),
            )),
            (None, Some(_), _) => Err(options.invalid("username", "missing")),
            (Some(_), _, Some(_)) => Err(options.invalid(
                "bearer_token",
                "given together with username; give one of the two",
            )),
        }
    }
}

impl HttpRequests {
    /// Creates the HTTP client of a mount.
    pub(crate) fn new(
        options: &OptionSet<'_>,
        policy: RetryPolicy,
        auth: HttpAuth,
        limiter: Arc<RequestLimiter>,
    ) -> Result<Self, UfsError> {
        let builder = || {
            Client::builder()
                .user_agent(concat!("millpond/", env!("CARGO_PKG_VERSION")))
                .redirect(Policy::none())
                // HTTP/2 would put all parallel ranges on one connection, with one window.
                .http1_only()
                .connect_timeout(policy.connect)
                .read_timeout(policy.max_silence())
        };
        let client = builder()
            .build()
            // The system may have no authorities, and plain HTTP needs none.
            .or_else(|_| builder().tls_certs_only([]).build())
            .map_err(|error| {
                let uri = options.uri();
                UfsError::new(ErrorKind::Internal, UfsOp::Open, uri, error.to_string())
            })?;
        Ok(Self {
            client,
            auth,
            policy,
            redactor: Redactor::new(options.secrets()),
            limiter,
        })
    }

    /// Sends a request and returns the response, whatever its status. Requests without a response,
    /// and those that the server wants to be repeated later, are retried.
    pub(crate) async fn send(
        &self,
        op: UfsOp,
        method: Method,
        url: &str,
        headers: &[(HeaderName, String)],
    ) -> Result<Response, UfsError> {
        self.send_body(op, method, url, headers, Bytes::new(), Follow::Anywhere)
            .await
    }

    /// Does the same as [`send`](Self::send) for a request with a `body` that changes nothing.
    pub(crate) async fn send_body(
        &self,
        op: UfsOp,
        method: Method,
        url: &str,
        headers: &[(HeaderName, String)],
        body: Bytes,
        follow: Follow,
    ) -> Result<Response, UfsError> {
        let started = Instant::now();
        let mut pauses = Backoff::new(FIRST_PAUSE, MAX_PAUSE);
        loop {
            let has_retries = (pauses.failures() as usize) < self.policy.max_retries;
            let pause = jittered(pauses.fail(), rand::random());
            let (sent, used) = (tokio::time::Instant::now(), started.elapsed());
            let answer =
                Box::pin(self.follow_redirects(&method, url, headers, &body, follow)).await;
            let asked = answer.as_ref().ok().and_then(pause_asked_by);
            let pause = pause.max(asked.unwrap_or_default());
            let is_last =
                !has_retries || used.saturating_add(pause) >= self.policy.read_retry_time();
            let refused = match &answer {
                Ok(response) => is_throttled(response.status().as_u16()),
                Err(error) => error.is_timeout(),
            };
            // The limiter hears of each attempt, and not only of the last one.
            if refused {
                self.limiter.attempt_refused(sent);
            }
            let status = answer.as_ref().ok().map(|it| it.status().as_u16());
            self.limiter
                .attempt_ended("the server", status, asked.is_some());
            match answer {
                Ok(response) if is_last || !is_transient(response.status().as_u16()) => {
                    return Ok(response);
                }
                Err(error) if is_last || error.is_builder() => {
                    let tried = started.elapsed();
                    return Err(transport_error(&self.redactor, op, url, error, tried));
                }
                Ok(_) | Err(_) => {}
            }
            tokio::time::sleep(pause).await;
        }
    }

    /// Sends a request once, and follows its redirects. Only the first server gets credentials. The
    /// response keeps the [`DESCRIBING_HEADERS`] of the redirects.
    // The HTTP library would send them again when another server redirects to itself.
    async fn follow_redirects(
        &self,
        method: &Method,
        url: &str,
        headers: &[(HeaderName, String)],
        body: &Bytes,
        follow: Follow,
    ) -> reqwest::Result<Response> {
        let mut target = self.client.get(url).build()?.url().clone();
        let (first, mut redirects) = (target.origin(), 0);
        let mut described = HeaderMap::new();
        loop {
            let is_first = target.origin() == first;
            let mut request = self.client.request(method.clone(), target.clone());
            for (name, value) in headers {
                if is_first || *name != AUTHORIZATION {
                    request = request.header(name, value);
                }
            }
            request = match &self.auth {
                HttpAuth::Basic(user, password) if is_first => {
                    request.basic_auth(user, Some(password))
                }
                HttpAuth::Bearer(token) if is_first => request.bearer_auth(token),
                _ => request,
            };
            if !body.is_empty() {
                request = request.body(body.clone());
            }
            let attempt = self.limiter.begin_attempt(match *method {
                Method::HEAD => RequestKind::Head,
                _ => RequestKind::Read,
            });
            let response = request.send().await;
            attempt.end(!matches!(&response, Err(error) if error.is_connect()));
            let mut response = response?;
            let is_followed = |next: &Url| follow == Follow::Anywhere || next.origin() == first;
            match redirect_target(&response).filter(is_followed) {
                Some(next) if redirects < MAX_REDIRECTS => target = next,
                _ => {
                    response.headers_mut().extend(described);
                    return Ok(response);
                }
            }
            for name in DESCRIBING_HEADERS {
                if let Some(value) = response.headers().get(name) {
                    described.insert(name, value.clone());
                }
            }
            redirects += 1;
        }
    }

    /// Returns the body of `response`, with errors that name `url`.
    pub(crate) fn body(&self, response: Response, url: &str) -> ByteStream {
        let (redactor, url, started) = (self.redactor.clone(), url.to_owned(), Instant::now());
        response
            .bytes_stream()
            .map(move |piece| {
                piece.map_err(|error| {
                    transport_error(&redactor, UfsOp::Read, &url, error, started.elapsed())
                })
            })
            .boxed()
    }

    /// Returns the error that the status of `answer` stands for.
    pub(crate) fn refusal(&self, op: UfsOp, url: &str, answer: &HttpHead) -> UfsError {
        let status = answer.status;
        let error = |kind, cause: &str| UfsError::new(kind, op, url, cause);
        let answered = format!("the server answered with status {status}");
        match status {
            404 | 410 => error(ErrorKind::NotFound, "there is no such file"),
            412 => error(ErrorKind::Stale, "the file was replaced"),
            401 | 403 | 407 => error(ErrorKind::Denied, &answered)
                .with_hint("check username and password, or bearer_token"),
            429 => error(ErrorKind::Busy, "the server asks for fewer requests"),
            408 | 504 => error(ErrorKind::Timeout, &format!("status {status}")),
            500.. => error(ErrorKind::Unavailable, &answered),
            _ => error(ErrorKind::Invalid, &answered),
        }
    }
}

/// Returns the URL to which `response` redirects.
pub(crate) fn redirect_target(response: &Response) -> Option<Url> {
    let is_redirect = matches!(response.status().as_u16(), 301..=303 | 307 | 308);
    let location = response.headers().get(LOCATION).filter(|_| is_redirect)?;
    response
        .url()
        .join(str::from_utf8(location.as_bytes()).ok()?)
        .ok()
}

/// Creates the error of a request without a complete response. `tried` is the time that was spent on retries.
fn transport_error(
    redactor: &Redactor,
    op: UfsOp,
    url: &str,
    error: reqwest::Error,
    tried: Duration,
) -> UfsError {
    // After a redirect, that URL may be signed.
    let error = error.without_url();
    let (kind, cause) = if error.is_connect() {
        (ErrorKind::Unavailable, "cannot connect to the server")
    } else if error.is_timeout() {
        (ErrorKind::Timeout, "the server did not answer in time")
    } else {
        (ErrorKind::Unavailable, "the connection to the server broke")
    };
    UfsError::new(kind, op, url, cause)
        .with_tried(tried)
        .with_hint("check the URI and that the server is up")
        .with_source(chain(&error, |text| redactor.scrub(text)))
}

/// Returns the pause that a response with the status 429 asks for, in `Retry-After` or as in
/// `RateLimit: "api";r=0;t=55`.
pub(crate) fn pause_asked_by(response: &Response) -> Option<Duration> {
    let headers = (response.status() == 429).then(|| response.headers())?;
    requested_pause(headers, SystemTime::now()).or_else(|| {
        let mut fields = headers.get("ratelimit")?.to_str().ok()?.split([';', ',']);
        let seconds = fields.find_map(|field| field.trim().strip_prefix("t=")?.parse().ok());
        seconds.map(Duration::from_secs)
    })
}

/// Reports whether a later attempt may have another result.
fn is_transient(status: u16) -> bool {
    matches!(status, 408 | 429 | 500..)
}

/// The headers in which the model hub describes a file while it redirects to its bytes.
const DESCRIBING_HEADERS: [&str; 3] = ["x-repo-commit", "x-linked-etag", "x-linked-size"];
/// Most redirects that one request follows.
const MAX_REDIRECTS: usize = 10;
/// Pause before the first retry. It doubles with each retry, up to [`MAX_PAUSE`].
const FIRST_PAUSE: Duration = Duration::from_millis(100);
const MAX_PAUSE: Duration = Duration::from_millis(1600);
