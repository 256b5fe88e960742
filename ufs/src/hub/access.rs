//! The requests that a gateway makes for its users: about their rights, and with their tokens.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt as _;
use futures::future::{BoxFuture, join};
use http::{HeaderMap, HeaderName, Method, StatusCode};
use moka::sync::Cache;
use tokio::time::timeout;

use super::HUB_URI;
use super::client::{HubClient, HubRefusal, HubRequest, token_digest};
use super::place::HubRevision;
use super::remembered::{
    DEFAULT_TTL, MAX_ANSWERS, RENEWAL_TIMEOUT, Remembered, keeps_commits_public,
};
use crate::context::UfsContext;
use crate::environment::Environment;
use crate::error::{UfsError, UfsOp};
use crate::layer::RequestLimiter;
use crate::options::OptionSet;
use crate::ufs::ByteStream;
use crate::uri::Scheme;

/// Mount option: if true, gateways serve everybody what the hub would serve them.
pub(super) const HUB_RIGHTS: &str = "hub_rights";

/// Longest wait for a verdict before a public repository counts as open. It is longer than the wait
/// for a renewal, so that an earlier verdict counts first.
const FIRST_VERDICT_TIMEOUT: Duration = RENEWAL_TIMEOUT.saturating_add(Duration::from_secs(1));

/// The refusal of the hub to let somebody read a repository, or `None` if they may.
type Verdict = Result<Option<HubRefusal>, UfsError>;

/// Reports whether a mount with `options` has `hub_rights=true`.
pub fn admits_by_hub(options: &BTreeMap<String, String>) -> bool {
    let options = OptionSet::new(HUB_URI.to_owned(), Scheme::Hub, options);
    options.is_ok_and(|options| matches!(options.flag(HUB_RIGHTS, false), Ok(true)))
}

/// A user's request that the hub itself has to answer.
#[derive(Debug)]
pub struct PassedRequest<'a> {
    /// Its method.
    pub method: Method,
    /// Its path at the hub, with its query. It begins with a slash.
    pub path: &'a str,
    /// Its headers, without a token.
    pub headers: Vec<(HeaderName, String)>,
    /// Its body.
    pub body: Bytes,
}

/// The hub's answer to a [`PassedRequest`], after all redirects.
pub struct PassedAnswer {
    /// Its status.
    pub status: StatusCode,
    /// Its headers, and those with which redirects have described the file.
    pub headers: HeaderMap,
    /// Its body.
    pub body: ByteStream,
}

millpond_proto::debug_fields!(PassedAnswer { status });

/// Asks the hub of one mount for rights and for the reasons of errors, and passes requests on.
#[derive(Debug)]
pub struct HubAccess {
    client: HubClient,
    /// By the digest of a token and the URL of a repository.
    verdicts: Remembered<(String, String), Option<HubRefusal>>,
    /// For requests without a token, by that URL.
    public: Remembered<String, Option<HubRefusal>>,
    /// The commits that count as public without a verdict. That says nothing about other revisions.
    public_commits: Cache<HubRevision, ()>,
    keeps_commits_public: bool,
}

impl HubAccess {
    /// Prepares requests to the hub of a mount with `options`.
    ///
    /// # Errors
    /// `Invalid` for a wrong option.
    pub fn new(options: &BTreeMap<String, String>) -> Result<Self, UfsError> {
        let options = OptionSet::new(HUB_URI.to_owned(), Scheme::Hub, options)?;
        let context = UfsContext::detached();
        let limiter = RequestLimiter::new(1, &context.in_flight, Arc::clone(&context.metrics));
        Ok(Self {
            client: HubClient::new(&options, &Environment::of_process(), limiter)?,
            // A rate limit is no outage here: the holder of a token can bring one about.
            verdicts: Remembered::new(&options, UfsError::is_unanswered)?
                .short_lived(Option::is_some),
            public: Remembered::new(&options, |error| error.kind().is_transient())?
                .short_lived(Option::is_some),
            public_commits: Cache::builder()
                .max_capacity(MAX_ANSWERS)
                .time_to_live(DEFAULT_TTL)
                .build(),
            keeps_commits_public: keeps_commits_public(&options)?,
        })
    }

    /// Returns the hub's refusal to let the holder of `token` read the repository of `revision`,
    /// or `None` if it may. The answer is up to a minute old, or as `stale_if_error` allows.
    /// If the hub does not tell soon and has not told before, `was_public` is asked whether the cache
    /// knows this very commit as open to everybody.
    ///
    /// # Errors
    /// Neither tells.
    pub async fn refusal(
        &self,
        revision: &HubRevision,
        token: Option<&str>,
        was_public: BoxFuture<'_, bool>,
    ) -> Result<Option<HubRefusal>, UfsError> {
        if self.public_commits.contains_key(revision) {
            return Ok(None);
        }
        let url = format!("{}/auth-check", self.client.repository_url(revision));
        let public = self.public.get(&url, self.ask(&url, None).boxed());
        let public = public.boxed().shared();
        let own = async {
            match token {
                Some(token) => self.verdict_on(&url, token, public.clone()).await,
                None => public.clone().await,
            }
        };
        // The public verdict has to be known before a rate limit begins.
        let verdict = join(own, public.clone()).map(|(own, _)| own).boxed();
        let is_unknown = || self.keeps_commits_public && !matches!(public.peek(), Some(Ok(_)));
        let is_open = async { is_unknown() && was_public.await };
        let remember = || self.public_commits.insert(revision.clone(), ());
        unless_open(verdict, is_open, remember).await
    }

    /// Returns the verdict on `token`. If there is none soon, an open `public` one counts.
    async fn verdict_on(
        &self,
        url: &str,
        token: &str,
        public: impl Future<Output = Verdict>,
    ) -> Verdict {
        let key = (token_digest(Some(token)), url.to_owned());
        let verdict = self.verdicts.get(&key, self.ask(url, Some(token)).boxed());
        let is_open = public.map(|verdict| matches!(verdict, Ok(None)));
        let remember = || self.verdicts.insert(key.clone(), None);
        unless_open(verdict.boxed(), is_open, remember).await
    }

    /// Sends `request` with a user's own `token`, never with that of the mount. Returns the answer,
    /// or the hub's refusal.
    ///
    /// # Errors
    /// The hub does not answer, or has asked for a pause.
    pub async fn pass_on(
        &self,
        request: PassedRequest<'_>,
        token: Option<&str>,
    ) -> Result<Result<PassedAnswer, HubRefusal>, UfsError> {
        let url = self.client.url_of(request.path);
        let request = HubRequest {
            method: request.method,
            headers: request.headers,
            body: request.body,
            ..HubRequest::get(&url, token)
        };
        let answer = self.client.send(UfsOp::Read, request).await?;
        Ok(answer.map(|response| PassedAnswer {
            status: response.status(),
            headers: response.headers().clone(),
            body: self.client.body(response, &url),
        }))
    }

    /// Returns the hub's own error for a failure of the mount to read `revision`, if it has one.
    // Only the kind of an error passes through the caches.
    pub async fn explain(&self, revision: &HubRevision) -> Option<HubRefusal> {
        let (url, token) = (
            self.client.api_url(revision, "revision"),
            self.client.token(),
        );
        match self.ask(&url, token).await.ok()? {
            None => self
                .refusal(revision, token, async { false }.boxed())
                .await
                .ok()?,
            refusal => refusal,
        }
    }

    async fn ask(&self, url: &str, token: Option<&str>) -> Result<Option<HubRefusal>, UfsError> {
        let request = HubRequest::get(url, token);
        let Err(refusal) = self.client.ask(UfsOp::Stat, request).await? else {
            return Ok(None);
        };
        match refusal.to_error(UfsOp::Stat, url.to_owned()) {
            error if error.kind().is_transient() => Err(error),
            _ => Ok(Some(refusal)),
        }
    }
}

/// Returns `verdict`, or permission if that is late or fails and the caller `is_open` without it.
/// `remember` is called then, since otherwise each request of an outage would wait for the hub.
async fn unless_open(
    mut verdict: BoxFuture<'_, Verdict>,
    is_open: impl Future<Output = bool>,
    remember: impl FnOnce(),
) -> Verdict {
    match timeout(FIRST_VERDICT_TIMEOUT, &mut verdict).await {
        Ok(Ok(verdict)) => Ok(verdict),
        _ if is_open.await => {
            remember();
            Ok(None)
        }
        Ok(Err(error)) => Err(error),
        Err(_) => verdict.await,
    }
}
