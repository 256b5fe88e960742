//! The credentials of one mount. They are renewed before they expire, and after the store has
//! rejected them. Each renewal reads the settings again, so replaced files take effect.

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, SystemTime};

use async_trait::async_trait;
use millpond_proto::ErrorKind;
use object_store::CredentialProvider;
use parking_lot::Mutex;
use tokio::sync::OwnedMutexGuard;
use tokio::task::{JoinHandle, spawn_blocking};
use tokio::time::Instant;
use tokio_util::task::{AbortOnDropHandle, TaskTracker};

use super::resend::{Rejection, RejectionHandler};
use super::{CredentialError, CredentialSource, Found, Identity, Issuer, TokenClient};
use crate::context::UfsContext;
use crate::environment::Environment;
use crate::object::network::mount_environment;
use crate::object::trusted_roots::TrustedRoots;
use crate::options::OptionSet;
use crate::redact::Redactor;

/// Provides the credentials of one mount. Clones share them.
pub(crate) struct MountCredentials<I: Identity>(Arc<Cache<I>>);

struct Cache<I: Identity> {
    /// Reads the settings again. It may block.
    find: Box<dyn Fn() -> Found<I> + Send + Sync>,
    client: TokenClient,
    redactor: Redactor,
    /// Canonical URI of the mount, for the log.
    uri: String,
    state: Mutex<State<I>>,
    /// The log says that the store refuses the credentials.
    is_rejected: AtomicBool,
    tasks: TaskTracker,
    /// Held during a renewal, so that one serves all who wait.
    turn: Arc<tokio::sync::Mutex<()>>,
}

struct State<I: Identity> {
    source: Arc<CredentialSource<I>>,
    key: Option<Arc<I::Key>>,
    expiry: Option<Instant>,
    /// The task that starts the next renewal.
    timer: Option<AbortOnDropHandle<()>>,
    /// Time and cause of the last renewal's failure.
    failed: Option<(Instant, CredentialError)>,
    /// Time at which a rejection last started a renewal.
    reloaded_at: Option<Instant>,
    /// Time at which new credentials last replaced others.
    replaced_at: Option<Instant>,
    logged: Option<Rejection>,
}

impl<I: Identity> State<I> {
    fn valid_key(&self) -> Option<Arc<I::Key>> {
        let is_valid = self.expiry.is_none_or(|expiry| Instant::now() < expiry);
        self.key.clone().filter(|_| is_valid)
    }
}

impl<I: Identity> MountCredentials<I> {
    /// Creates the credentials of a mount from `source`, which `find` has returned.
    pub(crate) fn new(
        source: CredentialSource<I>,
        find: impl Fn(&OptionSet<'_>, &Environment) -> Found<I> + Send + Sync + 'static,
        options: &OptionSet<'_>,
        (context, trust, redactor): (&UfsContext, &TrustedRoots, &Redactor),
    ) -> Self {
        let (owned, process) = (options.to_owned_set(), Arc::clone(&context.environment));
        Self(Arc::new(Cache {
            find: Box::new(move || find(&owned, &mount_environment(&owned, &process)?)),
            client: TokenClient::new(trust.clone()),
            redactor: redactor.clone(),
            uri: options.uri().to_owned(),
            state: Mutex::new(State {
                source: Arc::new(source),
                key: None,
                expiry: None,
                timer: None,
                failed: None,
                reloaded_at: None,
                replaced_at: None,
                logged: None,
            }),
            is_rejected: AtomicBool::new(false),
            tasks: TaskTracker::new(),
            turn: Arc::default(),
        }))
    }

    /// Returns valid credentials, and requests them if there are none.
    pub(crate) async fn get(&self) -> Result<Arc<I::Key>, CredentialError> {
        let mut turn = None;
        loop {
            if let Some(key) = self.0.state.lock().valid_key() {
                return Ok(key);
            }
            if let Some((at, error)) = &self.0.state.lock().failed
                && at.elapsed() < RELOAD_PAUSE
            {
                return Err(error.clone());
            }
            if let Some(turn) = turn.take() {
                let renewal = self.0.start_renewal(turn, true);
                renewal.await.map_err(CredentialError::unavailable)?;
            } else {
                turn = Some(Arc::clone(&self.0.turn).lock_owned().await);
            }
        }
    }
}

#[async_trait]
impl<I: Identity> RejectionHandler for MountCredentials<I> {
    async fn rejected(&self, signed: Instant, why: Rejection) -> Result<bool, CredentialError> {
        let (cache, refused) = (&self.0, Instant::now());
        let is_replaced = || cache.state.lock().replaced_at > Some(signed);
        let is_invalid = matches!(why, Rejection::Credentials(_));
        let turn = Arc::clone(&cache.turn).lock_owned().await;
        let issuer = cache.state.lock().source.issuer;
        let last = cache.state.lock().reloaded_at;
        if issuer != Issuer::Fixed && !is_replaced() && last < Some(refused) {
            let is_file = issuer == Issuer::Settings;
            let pause = if is_file { RELOAD_PAUSE } else { ISSUE_PAUSE };
            let due = last.map_or(refused, |last| last + pause);
            // A denial may concern a single object, so it does not wait for the pause to end.
            if due <= Instant::now() || is_invalid && is_file {
                tokio::time::sleep_until(due).await;
                cache.state.lock().reloaded_at = Some(Instant::now());
                let renewal = cache.start_renewal(turn, is_invalid);
                renewal.await.map_err(CredentialError::unavailable)?;
            }
        }
        if is_replaced() {
            return Ok(true);
        }
        let state = &mut *cache.state.lock();
        if let Some((_, error)) = &state.failed
            && is_invalid
            && error.kind == ErrorKind::Unavailable
        {
            // Later requests wait for the service, and do not use the rejected credentials.
            state.expiry = Some(refused);
            return Err(error.clone());
        }
        // Many mounts have some objects that they may not read. One entry is enough for all.
        if state.logged.is_none() || is_invalid && state.logged.as_ref() != Some(&why) {
            let (ufs, from) = (&cache.uri, &state.source.name);
            match &why {
                Rejection::Credentials(code) => {
                    tracing::warn!(ufs, code, from, "the store refuses the credentials");
                }
                // Look-ups meet such refusals under a policy for one prefix, and still succeed.
                Rejection::Access(code) => {
                    tracing::info!(ufs, code, from, "the credentials do not allow a request");
                }
            }
            cache.is_rejected.store(is_invalid, Ordering::Relaxed);
            state.logged = Some(why);
        }
        Ok(false)
    }

    fn accepted(&self) {
        let is_rejected = &self.0.is_rejected;
        if is_rejected.load(Ordering::Relaxed) && is_rejected.swap(false, Ordering::Relaxed) {
            self.0.state.lock().logged = None;
            tracing::info!(ufs = self.0.uri, "the store accepts the credentials again");
        }
    }
}

impl<I: Identity> Cache<I> {
    /// Renews the credentials: `always`, or only if the settings have changed. This goes on if the
    /// caller gives up, since a program or a busy service may need longer than one call lasts.
    fn start_renewal(self: &Arc<Self>, turn: OwnedMutexGuard<()>, always: bool) -> JoinHandle<()> {
        let cache = Arc::clone(self);
        self.tasks.spawn(async move {
            if let Err(mut error) = cache.renew(always).await {
                error.cause = cache.redactor.scrub(&error.cause);
                let mut state = cache.state.lock();
                // Without earlier credentials, each call fails with this error, which says enough.
                let is_news = state.failed.as_ref().is_none_or(|(_, last)| *last != error);
                if is_news && state.key.is_some() {
                    tracing::warn!(ufs = cache.uri, %error, "no credentials");
                }
                state.failed = Some((Instant::now(), error));
                let will_expire = state.expiry > Some(Instant::now());
                state.timer = will_expire.then(|| cache.renew_after(ISSUE_PAUSE));
            }
            drop(turn);
        })
    }

    fn renew_after(self: &Arc<Self>, delay: Duration) -> AbortOnDropHandle<()> {
        let (cache, turn) = (Arc::downgrade(self), Arc::clone(&self.turn));
        AbortOnDropHandle::new(self.tasks.spawn(async move {
            tokio::time::sleep(delay).await;
            let turn = turn.lock_owned().await;
            if let Some(cache) = cache.upgrade() {
                cache.start_renewal(turn, true);
            }
        }))
    }

    async fn renew(self: &Arc<Self>, always: bool) -> Result<(), CredentialError> {
        let mut source = Arc::clone(&self.state.lock().source);
        let has_failed = self.state.lock().failed.is_some();
        // The first credentials come from the settings that were read when the store was opened.
        if has_failed || self.state.lock().key.is_some() {
            let cache = Arc::clone(self);
            let found = spawn_blocking(move || (cache.find)()).await;
            match found.map_err(CredentialError::unavailable)? {
                Ok(Some(found)) if found != *source => source = Arc::new(found),
                Ok(_) if always => {}
                Ok(_) => return Ok(()),
                Err(error) => return Err(CredentialError::denied(error.cause())),
            }
        }
        let (key, expiry) = self.client.issue(&source).await?;
        self.redactor.add(I::secrets(&key));
        // The store judges credentials that seem to have expired: our clock may be wrong, and AWS
        // accepts those of machines during its outages.
        let left = expiry.map(|at| at.duration_since(SystemTime::now()).unwrap_or(RENEW_BEFORE));
        let mut state = self.state.lock();
        if state.key.as_ref().is_some_and(|old| **old != key) {
            tracing::info!(ufs = self.uri, from = source.name, "new credentials");
            state.replaced_at = Some(Instant::now());
            state.logged = None;
        }
        state.key = Some(Arc::new(key));
        state.expiry = left.and_then(|left| Instant::now().checked_add(left));
        state.timer = left.map(|left| self.renew_after(left - (left / 4).min(RENEW_BEFORE)));
        state.source = source;
        state.failed = None;
        Ok(())
    }
}

#[async_trait]
impl<I: Identity> CredentialProvider for MountCredentials<I> {
    type Credential = I::Key;

    async fn get_credential(&self) -> object_store::Result<Arc<I::Key>> {
        Ok(self.get().await?)
    }
}

impl<I: Identity> Clone for MountCredentials<I> {
    fn clone(&self) -> Self {
        Self(Arc::clone(&self.0))
    }
}

impl<I: Identity> fmt::Debug for MountCredentials<I> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "MountCredentials({})", self.0.state.lock().source.name)
    }
}

/// Time before their expiry at which credentials are renewed, at most a quarter of their life.
const RENEW_BEFORE: Duration = Duration::from_secs(300);

/// Shortest time between two reads of the settings' files.
const RELOAD_PAUSE: Duration = Duration::from_secs(1);

/// Shortest time between two renewals by a service or program while there are credentials.
const ISSUE_PAUSE: Duration = Duration::from_secs(10);

#[cfg(test)]
mod tests;
