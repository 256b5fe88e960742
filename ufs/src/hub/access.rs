//! The questions that a gateway asks the hub about the senders of its requests.

use std::collections::BTreeMap;
use std::sync::Arc;

use futures::FutureExt as _;

use super::HUB_URI;
use super::client::{HubClient, HubRefusal, token_digest};
use super::place::HubRevision;
use super::remembered::Remembered;
use crate::context::UfsContext;
use crate::environment::Environment;
use crate::error::{UfsError, UfsOp};
use crate::layer::RequestLimiter;
use crate::options::OptionSet;
use crate::uri::Scheme;

/// Mount option: if true, gateways serve everybody what the hub would serve them.
pub(super) const HUB_RIGHTS: &str = "hub_rights";

/// Reports whether a mount with `options` has `hub_rights=true`.
pub fn admits_by_hub(options: &BTreeMap<String, String>) -> bool {
    let options = OptionSet::new(HUB_URI.to_owned(), Scheme::Hub, options);
    options.is_ok_and(|options| matches!(options.flag(HUB_RIGHTS, false), Ok(true)))
}

/// Asks the hub of one mount for rights and for the reasons of errors.
#[derive(Debug)]
pub struct HubAccess {
    client: HubClient,
    /// By the digest of a token and the URL of a repository.
    verdicts: Remembered<(String, String), Option<HubRefusal>>,
    /// For requests without a token, by that URL.
    public: Remembered<String, Option<HubRefusal>>,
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
            verdicts: Remembered::new(&options, UfsError::is_unanswered)?.short_lived(),
            public: Remembered::new(&options, |error| error.kind().is_transient())?.short_lived(),
        })
    }

    /// Returns the hub's refusal to let the holder of `token` read the repository of `revision`,
    /// or `None` if it may. The answer is up to a minute old, and older while the hub is down.
    ///
    /// # Errors
    /// The hub does not tell, and has not told before.
    pub async fn refusal(
        &self,
        revision: &HubRevision,
        token: Option<&str>,
    ) -> Result<Option<HubRefusal>, UfsError> {
        let url = format!("{}/auth-check", self.client.repository_url(revision));
        let public = || self.public.get(&url, self.ask(&url, None).boxed());
        if token.is_none() {
            return public().await;
        }
        let key = (token_digest(token), url.clone());
        // The public verdict has to be known before a rate limit begins.
        let own = self.verdicts.get(&key, self.ask(&url, token).boxed());
        match futures::join!(own, public()) {
            (Err(_), Ok(None)) => Ok(None),
            (verdict, _) => verdict,
        }
    }

    /// Returns the hub's own error for a failure of the mount to read `revision`, if it has one.
    // Only the kind of an error passes through the caches.
    pub async fn explain(&self, revision: &HubRevision) -> Option<HubRefusal> {
        let (url, token) = (
            self.client.api_url(revision, "revision"),
            self.client.token(),
        );
        match self.ask(&url, token).await.ok()? {
            None => self.refusal(revision, token).await.ok()?,
            refusal => refusal,
        }
    }

    async fn ask(&self, url: &str, token: Option<&str>) -> Result<Option<HubRefusal>, UfsError> {
        let response = self.client.get(UfsOp::Stat, url, token, None).await?;
        if response.status().is_success() {
            return Ok(None);
        }
        let refusal = HubRefusal::of(&response, token);
        match refusal.to_error(UfsOp::Stat, url.to_owned()) {
            error if error.kind().is_transient() => Err(error),
            _ => Ok(Some(refusal)),
        }
    }
}
