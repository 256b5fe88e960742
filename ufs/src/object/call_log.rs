//! The HTTP client of object stores. It records the course of each call, and removes names from
//! listings that would make the store's client fail the whole page.
//!
//! A call's [`CallLog`] is an extension of its requests. Requests without one, such as those for
//! credentials, pass unchanged.

use std::sync::Arc;
use std::time::{Duration, Instant};

use async_trait::async_trait;
use bytes::Bytes;
use http::HeaderMap;
use object_store::ClientOptions;
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpResponse, HttpService,
};
use parking_lot::Mutex;

use crate::checksum::StoreChecksum;
use crate::layer::RequestLimiter;
use crate::object::body_watch::BodyWatch;
use crate::object::credentials::CredentialError;
use crate::object::listing_xml::{ListedNames, filter_listing, take_objects};
use crate::object::refusal_text::RefusalText;
use crate::object::trusted_roots::TrustedRoots;
use crate::object::xml;
use crate::usage::RequestKind;

/// Creates HTTP clients that record calls.
pub(crate) struct LoggingConnector {
    limiter: Arc<RequestLimiter>,
    roots: TrustedRoots,
    wrap: Box<dyn Fn(HttpClient) -> HttpClient + Send + Sync>,
}

millpond_proto::debug_fields!(LoggingConnector { limiter });

impl LoggingConnector {
    /// Creates a connector whose clients report refused attempts to `limiter`. `wrap` adds further
    /// layers to each.
    pub(crate) fn new(
        limiter: &Arc<RequestLimiter>,
        roots: &TrustedRoots,
        wrap: impl Fn(HttpClient) -> HttpClient + Send + Sync + 'static,
    ) -> Self {
        Self {
            limiter: Arc::clone(limiter),
            roots: roots.clone(),
            wrap: Box::new(wrap),
        }
    }
}

impl HttpConnector for LoggingConnector {
    fn connect(&self, options: &ClientOptions) -> object_store::Result<HttpClient> {
        let inner = self.roots.connect(options)?;
        let limiter = Arc::clone(&self.limiter);
        let client = HttpClient::new(LoggingClient { inner, limiter });
        Ok((self.wrap)(client))
    }
}

/// The course of one call to a store, over all its attempts.
#[derive(Debug)]
pub(crate) struct CallLog {
    started: Instant,
    /// The kind of listing, if the call is one.
    listing: Option<Listing>,
    state: Mutex<CallState>,
    /// The headers of the last good response, if the caller wants them.
    headers: Option<Mutex<HeaderMap>>,
}

/// A kind of listing.
#[derive(Debug)]
pub(crate) enum Listing {
    /// The names in one directory that begin with this prefix.
    Names(String),
    /// All keys below a directory.
    Flat,
}

/// The results that a [`CallLog`] has recorded so far.
#[derive(Debug, Default, Clone)]
pub(crate) struct CallState {
    /// End of the last attempt.
    pub(crate) last: Option<AttemptEnd>,
    /// Error document of the last attempt, if it was refused.
    pub(crate) text: RefusalText,
    /// Names of the listed page.
    pub(crate) listed: Option<ListedNames>,
    /// The value of `IsTruncated` in the listed page.
    pub(crate) is_truncated: Option<bool>,
    /// Checksum of the whole object, as the store sent it.
    pub(crate) sum: Option<StoreChecksum>,
    /// The server calls itself SeaweedFS.
    pub(crate) is_seaweed: bool,
}

/// The end of an attempt.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum AttemptEnd {
    /// A response with this status, and the code of its error document.
    Status(u16, Option<String>),
    /// No response, or an incomplete one.
    Transport(HttpErrorKind),
    /// The request was not sent, for lack of credentials.
    NoKeys(CredentialError),
}

impl CallLog {
    /// Begins the log of a call, which may be a `listing`.
    pub(crate) fn new(listing: Option<Listing>) -> Arc<Self> {
        Arc::new(Self {
            started: Instant::now(),
            listing,
            state: Mutex::default(),
            headers: None,
        })
    }

    /// Begins the log of a read whose caller will [take the headers](Self::take_headers).
    pub(crate) fn with_headers() -> Arc<Self> {
        Arc::new(Self {
            started: Instant::now(),
            listing: None,
            state: Mutex::default(),
            headers: Some(Mutex::default()),
        })
    }

    /// Returns the headers of the last good response, if this log keeps them.
    pub(crate) fn take_headers(&self) -> Option<HeaderMap> {
        Some(std::mem::take(&mut *self.headers.as_ref()?.lock()))
    }

    /// Returns the time since the call began.
    pub(crate) fn elapsed(&self) -> Duration {
        self.started.elapsed()
    }

    pub(crate) fn state(&self) -> CallState {
        self.state.lock().clone()
    }

    /// Returns the value of `IsTruncated` in the listed page, without a copy of its names.
    pub(crate) fn is_truncated(&self) -> Option<bool> {
        self.state.lock().is_truncated
    }

    /// Corrects the end of the last attempt.
    pub(crate) fn set_end(&self, ending: AttemptEnd) {
        self.state.lock().last = Some(ending);
    }

    /// Records that the last attempt was refused although its status was good.
    pub(crate) fn set_refused(&self, status: u16, text: RefusalText) {
        let mut state = self.state.lock();
        state.last = Some(AttemptEnd::Status(status, text.code.clone()));
        state.text = text;
    }

    /// Records the end of an attempt.
    fn record_attempt(&self, ending: AttemptEnd) {
        let mut state = self.state.lock();
        state.last = Some(ending);
        state.text = RefusalText::default();
    }
}

/// An HTTP client that records calls and reports refused attempts.
#[derive(Debug)]
struct LoggingClient {
    inner: HttpClient,
    limiter: Arc<RequestLimiter>,
}

#[async_trait]
impl HttpService for LoggingClient {
    async fn call(&self, mut request: HttpRequest) -> Result<HttpResponse, HttpError> {
        if !self
            .limiter
            .may_keep_connection(std::ptr::from_ref(self).addr())
        {
            let close = http::HeaderValue::from_static("close");
            request
                .headers_mut()
                .insert(http::header::CONNECTION, close);
        }
        let Some(log) = request.extensions().get::<Arc<CallLog>>().cloned() else {
            return self.inner.execute(request).await;
        };
        let sent = tokio::time::Instant::now();
        let server = request.uri().authority().cloned();
        // The answer to a HEAD has no code that would tell throttling from an outage.
        let is_head = request.method() == http::Method::HEAD;
        let query = request.uri().query().unwrap_or_default();
        let kind = RequestKind::of_object_store(request.method(), query);
        let attempt = self.limiter.begin_attempt(kind);
        let result = self.execute_logged(&log, request).await;
        attempt.end(!matches!(&result, Err(error) if error.kind() == HttpErrorKind::Connect));
        let status = result.as_ref().ok().map(|response| response.status());
        if !status.is_some_and(|status| status.is_success()) {
            let code = log.state.lock().text.code.clone();
            let asks_to_wait = is_head || code.as_deref().is_some_and(is_throttling_code);
            let server = server.as_ref().map_or("the store", |it| it.host());
            let status = status.map(|status| status.as_u16());
            self.limiter.attempt_ended(server, status, asks_to_wait);
        }
        let refused = match &result {
            Ok(response) => is_throttled(response.status().as_u16()),
            Err(error) => matches!(error.kind(), HttpErrorKind::Timeout),
        };
        // The store's client repeats refused requests by itself and does not report them, so the
        // limiter hears of each attempt here.
        if refused {
            self.limiter.attempt_refused(sent);
        }
        if let Err(error) = &result {
            log.record_attempt(AttemptEnd::Transport(error.kind()));
        }
        result
    }
}

/// Reports whether a store with this answer asks for fewer requests.
pub(crate) const fn is_throttled(status: u16) -> bool {
    matches!(status, 429 | 503)
}

/// Reports whether a store that answers 503 with this code asks for fewer requests.
pub(crate) fn is_throttling_code(code: &str) -> bool {
    matches!(code, "SlowDown" | "ServerBusy")
}

impl LoggingClient {
    /// Sends a request and records its response.
    async fn execute_logged(
        &self,
        log: &CallLog,
        request: HttpRequest,
    ) -> Result<HttpResponse, HttpError> {
        let response = match BodyWatch::current() {
            Some(watch) => Box::pin(watch.execute(&self.inner, request)).await?,
            None => self.inner.execute(request).await?,
        };
        let status = response.status();
        let header = |name: &str| response.headers().get(name)?.to_str().ok();
        let is_seaweed = header("server").is_some_and(|server| server.starts_with("SeaweedFS"));
        log.state.lock().is_seaweed = is_seaweed;
        // A redirect that was not followed names the region of the bucket.
        let is_error = !status.is_success();
        let is_listing = status.is_success() && log.listing.is_some();
        if !is_error && !is_listing {
            log.record_attempt(AttemptEnd::Status(status.as_u16(), None));
            log.state.lock().sum = StoreChecksum::from_headers(response.headers());
            if let Some(headers) = &log.headers {
                headers.lock().clone_from(response.headers());
            }
            return Ok(response);
        }
        // Both kinds of documents are small, and the store's client would collect them anyway. It
        // retries a failure that occurs here, but not one that occurs while it reads the body
        // itself.
        let (parts, body) = response.into_parts();
        let mut body: Bytes = body.bytes().await?;
        log.record_attempt(AttemptEnd::Status(status.as_u16(), None));
        if is_error {
            let text = RefusalText::from_response(&parts.headers, &body);
            log.set_refused(status.as_u16(), text);
        }
        if is_listing && let Some(listing) = &log.listing {
            let (filtered, listed) = match listing {
                Listing::Names(prefix) => filter_listing(body, prefix),
                Listing::Flat => take_objects(body),
            };
            body = filtered;
            let flag = xml::text(&String::from_utf8_lossy(&body), "IsTruncated");
            let mut state = log.state.lock();
            state.listed = Some(listed);
            state.is_truncated = flag.map(|text| text.trim().eq_ignore_ascii_case("true"));
        }
        Ok(HttpResponse::from_parts(parts, body.into()))
    }
}
