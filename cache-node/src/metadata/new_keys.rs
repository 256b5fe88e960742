//! Finds objects for gateways by a HEAD alone, which these need anyway for the headers. The answers
//! are kept apart from the names, since on a mount a directory hides the object of its name.

use std::sync::Arc;
use std::time::{Duration, Instant};

use millpond_names::{
    Answer, Miss, NameCache, NameLimits, NameState, age_in_ms, describe_key, is_same_state,
};
use millpond_net::clock;
use millpond_proto::PathChange;
use millpond_proto::change::parent;
use millpond_ufs::object_call::ObjectInfo;
use parking_lot::Mutex;

use super::coalesce::RequestCoalescer;
use super::lookups::STATE_LEN;
use super::names::NodeNames;
use super::{NodeMetadata, ResolvedPath};

/// Bytes of a description beside its headers, and of a header beside its texts.
const INFO_LEN: usize = 768;
const HEADER_LEN: usize = 64;

/// The objects that nobody has looked up yet.
pub(super) struct NewKeys {
    known: Mutex<NameCache<ObjectInfo>>,
    /// Has their states too, which are small, and serve in an outage after the headers are gone.
    names: Arc<NodeNames>,
    running: Arc<RequestCoalescer<String, Option<()>>>,
}

/// Returns the place of an object's state among the names. No look-up can ask for it.
fn state_key(path: &str) -> String {
    format!("{path}\0")
}

impl NewKeys {
    pub(super) fn new(capacity: u64, names: Arc<NodeNames>) -> Self {
        Self {
            known: Mutex::new(NameCache::new(NameLimits::new(capacity, capacity))),
            names,
            running: RequestCoalescer::new(),
        }
    }

    /// Forgets `change`. The states below a tree go with its other names.
    pub(super) fn forget(&self, change: &PathChange) {
        self.known.lock().forget(change);
        self.remove(&change.path);
    }

    /// Forgets `path`, for which the cache of names answers from now on.
    pub(super) fn remove(&self, path: &str) {
        self.known.lock().remove_answer(path);
        self.names.lock().remove_answer(&state_key(path));
    }

    pub(super) fn last_known(&self, path: &str) -> Option<(NameState, Instant)> {
        let known = self.names.lock().answer(&state_key(path))?.clone();
        Some((known.value, known.asked_at))
    }

    /// Counts the HEAD that renews `path`, and reports whether a listing would be cheaper by now.
    fn has_earned_listing(&self, path: &str, lifetime: Duration) -> bool {
        let now = clock::now();
        let mut names = self.names.lock();
        names.count_miss(path, Miss::Head, lifetime, now);
        parent(path).is_some_and(|dir| names.earned_listing(dir, lifetime, now).is_some())
    }

    fn get(&self, path: &str) -> Option<Answer<ObjectInfo>> {
        self.known.lock().answer(path).cloned()
    }
}

impl NodeMetadata {
    /// Answers [`NewKey`](millpond_names::calls::trees::NewKey). Of the names that were looked
    /// up or listed, it describes only expired files, and leaves any news of them to look-ups.
    pub(crate) async fn describe_new_key(
        self: &Arc<Self>,
        at: ResolvedPath,
        max_age_ms: u64,
    ) -> Option<(ObjectInfo, u64)> {
        let expired = match self.last_known_name(&at).await {
            None => None,
            Some((NameState::Present(known), asked_at))
                if !known.is_directory() && age_in_ms(asked_at, clock::now()) >= max_age_ms =>
            {
                Some(known)
            }
            Some(_) => return None,
        };
        let mut valid = self.valid_key(&at.path, max_age_ms);
        if valid.is_none() {
            let ask = || Arc::clone(self).ask_for_new_key(at.clone(), max_age_ms);
            self.new_keys.running.join(at.path.clone(), ask).await?;
            valid = self.valid_key(&at.path, max_age_ms);
        }
        valid.filter(|(info, _)| expired.is_none_or(|it| is_same_state(&info.metadata, &it)))
    }

    /// Returns the cached description of `path` with its age, if that is below `max_age_ms`.
    fn valid_key(&self, path: &str, max_age_ms: u64) -> Option<(ObjectInfo, u64)> {
        let known = self.new_keys.get(path)?;
        let age_ms = age_in_ms(known.asked_at, clock::now());
        let is_valid = age_ms < max_age_ms && self.coherence.read().trusts(known.asked_at);
        is_valid.then_some((known.value, age_ms))
    }

    /// Caches a valid description of `at`. Returns `None` if that fails, or is left to a listing.
    async fn ask_for_new_key(self: Arc<Self>, at: ResolvedPath, max_age_ms: u64) -> Option<()> {
        if self.valid_key(&at.path, max_age_ms).is_some() {
            return Some(());
        }
        let lifetime = Duration::from_millis(max_age_ms);
        if self.new_keys.last_known(&at.path).is_some()
            && self.new_keys.has_earned_listing(&at.path, lifetime)
        {
            return None;
        }
        let ticket = self.coherence.read().ticket();
        let asked_at = clock::now();
        self.metrics.metadata_requests.inc();
        let info = describe_key(&*at.ufs, &at.below).await?;
        let headers = info.headers.standard.iter().chain(&info.headers.user);
        let lengths = headers.map(|(name, value)| HEADER_LEN + name.len() + value.len());
        let len = INFO_LEN + lengths.sum::<usize>();
        let state = Answer::new(NameState::Present(info.metadata.clone()), asked_at);
        let mut known = self.new_keys.known.lock();
        let mut names = self.names_for(ticket, |it| it.concerns(&at.path))?;
        names.put(&state_key(&at.path), state, STATE_LEN, false);
        known.put(&at.path, Answer::new(info, asked_at), len, false);
        Some(())
    }
}
