//! Finds objects for gateways by a HEAD alone, which these need anyway for the headers. The answers
//! are kept apart from the names, since on a mount a directory hides the object of its name.

use std::sync::Arc;
use std::time::Instant;

use millpond_names::{Answer, NameCache, NameLimits, NameState, age_in_ms, describe_key};
use millpond_net::clock;
use millpond_proto::PathChange;
use millpond_ufs::object_call::ObjectInfo;
use parking_lot::Mutex;

use super::coalesce::RequestCoalescer;
use super::{NodeMetadata, ResolvedPath};

/// Bytes of a description beside its headers, and of a header beside its texts.
const INFO_LEN: usize = 768;
const HEADER_LEN: usize = 64;

/// The objects that nobody has looked up yet.
pub(super) struct NewKeys {
    known: Mutex<NameCache<ObjectInfo>>,
    running: Arc<RequestCoalescer<String, Option<()>>>,
}

impl NewKeys {
    pub(super) fn new(capacity: u64) -> Self {
        Self {
            known: Mutex::new(NameCache::new(NameLimits::new(capacity, capacity))),
            running: RequestCoalescer::new(),
        }
    }

    pub(super) fn forget(&self, change: &PathChange) {
        self.known.lock().forget(change);
    }

    /// Forgets `path`, for which the cache of names answers from now on.
    pub(super) fn remove(&self, path: &str) {
        self.known.lock().forget_attributes(path);
    }

    pub(super) fn last_known(&self, path: &str) -> Option<(NameState, Instant)> {
        let known = self.get(path)?;
        Some((NameState::Present(known.value.metadata), known.asked_at))
    }

    fn get(&self, path: &str) -> Option<Answer<ObjectInfo>> {
        self.known.lock().answer(path).cloned()
    }
}

impl NodeMetadata {
    /// Answers [`TreeCall::NewKey`](millpond_names::TreeCall::NewKey). A name that is known or has
    /// expired is left to look-ups, which listings can answer.
    pub(crate) async fn describe_new_key(
        self: &Arc<Self>,
        at: ResolvedPath,
        max_age_ms: u64,
    ) -> Option<(ObjectInfo, u64)> {
        if self.last_known_name(&at).await.is_some() {
            return None;
        }
        let ask = || Arc::clone(self).ask_for_new_key(at.clone());
        self.new_keys.running.join(at.path.clone(), ask).await?;
        let known = self.new_keys.get(&at.path)?;
        let age_ms = age_in_ms(known.asked_at, clock::now());
        let is_valid = age_ms < max_age_ms && self.coherence.read().trusts(known.asked_at);
        is_valid.then_some((known.value, age_ms))
    }

    /// Caches the description of `at`, unless there is one. Returns `None` if that fails.
    async fn ask_for_new_key(self: Arc<Self>, at: ResolvedPath) -> Option<()> {
        if self.new_keys.get(&at.path).is_some() {
            return Some(());
        }
        let ticket = self.coherence.read().ticket();
        let asked_at = clock::now();
        self.metrics.metadata_requests.inc();
        let info = describe_key(&*at.ufs, &at.below).await?;
        let headers = info.headers.standard.iter().chain(&info.headers.user);
        let lengths = headers.map(|(name, value)| HEADER_LEN + name.len() + value.len());
        let len = INFO_LEN + lengths.sum::<usize>();
        let mut known = self.new_keys.known.lock();
        let may_cache = self
            .coherence
            .read()
            .may_cache(ticket, |it| it.concerns(&at.path));
        may_cache.then(|| known.put(&at.path, Answer::new(info, asked_at), len, false))
    }
}
