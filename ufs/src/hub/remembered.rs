//! Answers of the hub that are used for a while, and with `stale_if_error` for longer if it is down.

use std::fmt;
use std::hash::Hash;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::future::BoxFuture;
use hashlink::LruCache;
use tokio::sync::Mutex;

use crate::error::UfsError;
use crate::options::OptionSet;

/// Lifetime of an answer without the option `metadata_ttl`. The hub allows few requests.
pub(super) const DEFAULT_TTL: Duration = Duration::from_secs(60);

/// Longest lifetime of a refusal. Somebody who has just accepted the terms of a model tries again.
const REFUSAL_TTL: Duration = Duration::from_secs(5);

/// Longest wait for a new answer while an old one is usable. The hub's clients give up after 10 s.
pub(super) const RENEWAL_TIMEOUT: Duration = Duration::from_secs(3);

/// Most answers that are kept.
pub(super) const MAX_ANSWERS: u64 = 4096;

/// The last answer to each question. Callers with the same question share one request.
#[derive(Clone)]
pub(super) struct Remembered<K, T> {
    answers: Arc<parking_lot::Mutex<LruCache<K, Slot<T>>>>,
    ttl: Duration,
    stale_if_error: Duration,
    /// Tells the failures after which an expired answer is used.
    is_outage: fn(&UfsError) -> bool,
    /// Tells the answers that last no longer than [`REFUSAL_TTL`].
    is_refusal: fn(&T) -> bool,
}

/// The place of an answer. It is locked during the request.
type Slot<T> = Arc<Mutex<Option<Answer<T>>>>;

struct Answer<T> {
    value: T,
    received: Instant,
    /// The time of the last attempt to renew it.
    asked: Instant,
}

impl<T> Answer<T> {
    fn new(value: T) -> Self {
        let now = Instant::now();
        Self {
            value,
            received: now,
            asked: now,
        }
    }
}

impl<K, T> Remembered<K, T>
where
    K: Hash + Eq + Clone + Send + Sync + 'static,
    T: Clone + Send + Sync + 'static,
{
    /// Takes the lifetimes from the options `metadata`, `metadata_ttl` and `stale_if_error`.
    pub(super) fn new(
        options: &OptionSet<'_>,
        is_outage: fn(&UfsError) -> bool,
    ) -> Result<Self, UfsError> {
        Ok(Self {
            answers: Arc::new(LruCache::new(MAX_ANSWERS as usize).into()),
            ttl: lifetime(options, "metadata_ttl", DEFAULT_TTL)?,
            stale_if_error: lifetime(options, "stale_if_error", Duration::ZERO)?,
            is_outage,
            is_refusal: |_| false,
        })
    }

    /// Shortens the lifetime of answers to the default if it is longer, and that of refusals further.
    pub(super) fn short_lived(mut self, is_refusal: fn(&T) -> bool) -> Self {
        self.ttl = self.ttl.min(DEFAULT_TTL);
        self.is_refusal = is_refusal;
        self
    }

    /// Gives answers the default lifetime whatever the options say, and keeps them in any outage.
    pub(super) const fn lasting(mut self) -> Self {
        self.ttl = DEFAULT_TTL;
        self.stale_if_error = Duration::MAX;
        self
    }

    /// Returns the answer for `key`, if it has not expired and nobody is renewing it.
    pub(super) fn recent(&self, key: &K) -> Option<T> {
        let slot = Arc::clone(self.answers.lock().get(key)?);
        let slot = slot.try_lock().ok()?;
        let answer = slot.as_ref().filter(|it| self.is_recent(it))?;
        Some(answer.value.clone())
    }

    fn is_recent(&self, answer: &Answer<T>) -> bool {
        let ttl = match (self.is_refusal)(&answer.value) {
            true => self.ttl.min(REFUSAL_TTL),
            false => self.ttl,
        };
        answer.asked.elapsed() < ttl
    }

    pub(super) fn insert(&self, key: K, value: T) {
        let slot = Arc::new(Mutex::new(Some(Answer::new(value))));
        self.answers.lock().insert(key, slot);
    }

    /// Returns the answer for `key`. Runs `ask` if there is none, or it has expired.
    pub(super) async fn get(
        &self,
        key: &K,
        ask: BoxFuture<'_, Result<T, UfsError>>,
    ) -> Result<T, UfsError> {
        let slot = {
            let mut answers = self.answers.lock();
            let slot = answers.remove(key).unwrap_or_default();
            answers.insert(key.clone(), Arc::clone(&slot));
            slot
        };
        let mut slot = slot.lock().await;
        let limit = self.ttl.saturating_add(self.stale_if_error);
        let answered = match slot.as_mut().filter(|old| old.received.elapsed() < limit) {
            None => ask.await,
            Some(old) if self.is_recent(old) => return Ok(old.value.clone()),
            Some(old) => match tokio::time::timeout(RENEWAL_TIMEOUT, ask).await {
                Ok(answered) if !answered.as_ref().is_err_and(self.is_outage) => answered,
                _ => {
                    old.asked = Instant::now();
                    return Ok(old.value.clone());
                }
            },
        };
        *slot = answered.clone().ok().map(Answer::new);
        if slot.is_none() {
            // Wrong names must not push out the answers that an outage will need.
            self.answers.lock().remove(key);
        }
        answered
    }
}

/// Returns the time for which a mount with `options` remembers that the hub has refused a request.
pub(super) fn refusal_lifetime(options: &OptionSet<'_>) -> Result<Duration, UfsError> {
    Ok(lifetime(options, "metadata_ttl", DEFAULT_TTL)?.min(REFUSAL_TTL))
}

/// Reports whether a commit that was public when it was cached counts as public in an outage. It does
/// unless the `options` forbid all old answers, since a commit is pinned for just that case.
pub(super) fn keeps_commits_public(options: &OptionSet<'_>) -> Result<bool, UfsError> {
    Ok(!lifetime(options, "stale_if_error", Duration::MAX)?.is_zero())
}

/// Returns the time in the option `key`, which is zero with `metadata=strict`.
fn lifetime(options: &OptionSet<'_>, key: &str, default: Duration) -> Result<Duration, UfsError> {
    match options.text("metadata") {
        Some("strict") => Ok(Duration::ZERO),
        _ => options.parsed(key, default, "a duration such as 5m", |text| match text {
            "0" => Some(Duration::ZERO),
            text => humantime::parse_duration(text).ok(),
        }),
    }
}

impl<K, T> fmt::Debug for Remembered<K, T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Remembered({:?})", self.ttl)
    }
}
