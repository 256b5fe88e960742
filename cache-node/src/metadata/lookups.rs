//! Answers look-ups: from the cache of names, from a listing that they have earned, or from the store.

use std::sync::Arc;
use std::time::{Duration, Instant};

use millpond_names::{
    Answer, LONG_LIFETIME, LookUpAnswer, NameCache, NameState, PageContent, Search, lacks_version,
};
use millpond_net::clock::{self, Age as _};
use millpond_proto::change::parent;
use millpond_proto::wire::query::MaxAge;
use millpond_proto::{ErrorKind, PathChange};
use millpond_ufs::UfsError;
use parking_lot::MutexGuard;
use tokio::time::timeout;

use super::coherence::{Ticket, is_near};
use super::{NodeMetadata, ResolvedPath, drop_local_times};
use crate::metrics::AnswerSource;

/// Longest time that a look-up waits for a listing. Clients ask the store themselves after 2 s.
const MAX_LISTING_WAIT: Duration = Duration::from_secs(1);

/// Age of a listing from which on look-ups do not wait for it. A huge directory takes minutes.
const MAX_AWAITED_AGE: Duration = Duration::from_secs(10);

/// Number of names that are looked up in a flat listing before their directory is copied from it.
/// If that fails, it is tried again at twice the number.
const LOOK_UPS_TO_COPY: usize = 16;

/// Time by which the copy of a flat listing can seem later than that, since nodes tell ages.
const COPY_TIME_ERROR: Duration = Duration::from_secs(1);

/// Bytes of a cached state, with the text of a usual version.
pub(super) const STATE_LEN: usize = size_of::<NameState>() + 64;

/// The cached answers that a look-up accepts.
#[derive(Debug, Clone, Copy)]
pub(crate) struct LookUpRules {
    pub(crate) oldest: MaxAge,
    /// Limit in milliseconds for the age of a complete listing that lacks the path.
    pub(crate) listed_absence_ms: u64,
    /// True if the answer should bring the page that has the path.
    pub(crate) wants_page: bool,
}

impl LookUpRules {
    /// Reports whether `state` from a complete listing of this `age` will do.
    fn accepts_listed(&self, state: &NameState, age: Duration) -> bool {
        match state.metadata() {
            Some(found) => !lacks_version(found) && self.oldest.allows(true, age),
            None => age.as_millis() < self.listed_absence_ms.into(),
        }
    }
}

/// The answer of a store, and the ticket of its question.
pub(super) type StoreAnswer = (Result<LookUpAnswer, UfsError>, Ticket);

impl NodeMetadata {
    /// Returns the state of a path, from the cache or from its store.
    pub(crate) async fn look_up(
        self: &Arc<Self>,
        at: ResolvedPath,
        rules: LookUpRules,
    ) -> Result<LookUpAnswer, UfsError> {
        if let Some(answer) = self.cached(&at.path, rules).await {
            self.metrics.count_stat(AnswerSource::Memory);
            return Ok(answer);
        }
        if let Some(answer) = Box::pin(self.look_up_in_tree(&at, rules)).await {
            self.metrics.count_stat(AnswerSource::Memory);
            return Ok(answer);
        }
        let answer = Box::pin(self.look_up_uncached(at, rules)).await?;
        self.metrics.count_stat(AnswerSource::Ufs);
        Ok(answer)
    }

    /// Returns the last state of `at` that the store has told this node or a flat listing, and the
    /// time of that.
    pub(crate) async fn last_known_in_cluster(
        &self,
        at: &ResolvedPath,
    ) -> Option<(NameState, Instant)> {
        let known = self.last_known_name(at).await;
        known.or_else(|| self.new_keys.last_known(&at.path))
    }

    /// Does the same without the objects that only gateways have asked for.
    pub(super) async fn last_known_name(&self, at: &ResolvedPath) -> Option<(NameState, Instant)> {
        let own = self.last_known(&at.path).await;
        if own
            .as_ref()
            .is_some_and(|(own, _)| !self.is_lost(own, &at.path))
        {
            return own;
        }
        let held = self.state_at_holder(at, 0).await.map(|(_, held)| held);
        let own_at = own.as_ref().map(|(_, own_at)| *own_at);
        held.filter(|(_, at)| own_at <= Some(*at + COPY_TIME_ERROR))
            .or(own)
    }

    /// Reports whether `own`, the last known state of `path`, is in doubt only because its page is gone.
    fn is_lost(&self, own: &NameState, path: &str) -> bool {
        let mut names = self.names.lock();
        let dir = parent(path).and_then(|dir| names.answer(dir));
        *own == NameState::Doubtful
            && dir.is_none_or(|dir| dir.value != NameState::Doubtful)
            && names.answer(path).is_none()
            && matches!(names.search(path, &[], clock::now()), Search::Unknown)
    }

    /// Returns the last state of `path` that this node has cached, and the time of that.
    async fn last_known(&self, path: &str) -> Option<(NameState, Instant)> {
        let names = &self.names;
        let known = names
            .with_pages(|cache, loaded| cache.last_known(path, loaded, clock::now(), Clone::clone));
        known.await
    }

    /// Returns the state of `at` from a flat listing, if `rules` accept it. Caches an older one
    /// too, so that a HEAD can confirm it.
    async fn look_up_in_tree(
        self: &Arc<Self>,
        at: &ResolvedPath,
        rules: LookUpRules,
    ) -> Option<LookUpAnswer> {
        if !self.trees.may_be_held(at) {
            return None;
        }
        let own = self.last_known(&at.path).await;
        let mut own = own.filter(|(_, own_at)| self.coherence.read().trusts(*own_at));
        let lost = own.take_if(|(own, _)| self.is_lost(own, &at.path));
        // Only absence lasts longer in a listing than in a single answer.
        if own
            .as_ref()
            .is_some_and(|(own, _)| *own != NameState::Absent)
        {
            return None;
        }
        // An age of zero would ask for the last known state, which may be in doubt.
        let max_age_ms = rules.oldest.presence_ms.max(1);
        let (ticket, (state, asked_at)) = self.state_at_holder(at, max_age_ms).await?;
        if own.is_some_and(|(own, own_at)| own != state && own_at > asked_at)
            || lost.is_some_and(|(_, lost_at)| lost_at > asked_at + COPY_TIME_ERROR)
        {
            return None;
        }
        let dir = at.directory()?;
        let mut names = self.names_for(ticket, |it| is_near(it, &at.path))?;
        let is_new = names.answer(&at.path).is_none();
        names.put(
            &at.path,
            Answer::new(state.clone(), asked_at),
            STATE_LEN,
            false,
        );
        let answers = names.answers_in(&dir.path);
        drop(names);
        if !rules.accepts_listed(&state, asked_at.age()) {
            return None;
        }
        if is_new && answers >= LOOK_UPS_TO_COPY && answers.is_power_of_two() {
            self.tasks
                .spawn(Arc::clone(self).copy_from_holder(dir, rules.oldest));
        }
        Some(LookUpAnswer::at(
            clock::now(),
            Some((state, asked_at)),
            None,
        ))
    }

    /// Locks the names to add the answer to the question with `ticket`; `None` if a change that
    /// `outdates` it forbids that.
    pub(super) fn names_for(
        &self,
        ticket: Ticket,
        outdates: impl FnMut(&PathChange) -> bool,
    ) -> Option<MutexGuard<'_, NameCache<NameState>>> {
        let names = self.names.lock();
        let may_cache = self.coherence.read().may_cache(ticket, outdates);
        may_cache.then_some(names)
    }

    async fn look_up_uncached(
        self: &Arc<Self>,
        at: ResolvedPath,
        rules: LookUpRules,
    ) -> Result<LookUpAnswer, UfsError> {
        let concerned = |change: &PathChange| change.concerns(&at.path);
        if self.is_pending(concerned) {
            return self.ask_store(&at, rules).await.0;
        }
        if let Some(answer) = self.wait_for_listing(&at, rules).await {
            return Ok(answer);
        }
        let request = self.running_look_ups.join(at.path.clone(), || {
            let (metadata, at) = (Arc::clone(self), at.clone());
            async move {
                // An earlier request may have ended since the caller looked into the cache.
                let ticket = metadata.coherence.read().ticket();
                let wants_page = false;
                match metadata
                    .cached(
                        &at.path,
                        LookUpRules {
                            wants_page,
                            ..rules
                        },
                    )
                    .await
                {
                    Some(answer) => (Ok(answer), ticket),
                    None => metadata.ask_store(&at, rules).await,
                }
            }
        });
        let arrived = self.coherence.read().ticket();
        match request.await {
            // The request began before a change that this caller must see.
            (_, ticket)
                if ticket < arrived && !self.coherence.read().may_cache(ticket, concerned) =>
            {
                self.ask_store(&at, rules).await.0
            }
            (answer, _) => answer,
        }
    }

    /// Returns the cached state of `path`, if `rules` accept it.
    async fn cached(&self, path: &str, rules: LookUpRules) -> Option<LookUpAnswer> {
        let search = self.names.with_pages(|cache, loaded| {
            let now = clock::now();
            let is_trusted = |at| self.coherence.read().trusts(at);
            let is_young = |is_present, at: Instant| {
                rules.oldest.allows(is_present, now - at) && is_trusted(at)
            };
            if let Some(Answer {
                value, asked_at, ..
            }) = cache.answer(path)
                && *value != NameState::Doubtful
                && is_young(value.metadata().is_some(), *asked_at)
            {
                let known = (value.clone(), *asked_at);
                return Ok(Some(LookUpAnswer::at(now, Some(known), None)));
            }
            let listed = match cache.search(path, loaded, now) {
                Search::Listed(listed) => listed,
                Search::NeedsPage(page) => return Err(page),
                _ => return Ok(None),
            };
            let Some((found, id)) = listed.found else {
                let holds = listed.is_requested
                    && is_trusted(listed.asked_at)
                    && rules.accepts_listed(&NameState::Absent, now - listed.asked_at);
                let known = (NameState::Absent, listed.asked_at);
                return Ok(holds.then(|| LookUpAnswer::at(now, Some(known), None)));
            };
            if lacks_version(&found) || !is_young(true, listed.asked_at) {
                return Ok(None);
            }
            let share = || {
                let page = match cache.page(id)?.0 {
                    PageContent::Resident(page) => page,
                    _ => loaded.iter().find(|(of, _)| *of == id)?.1.clone(),
                };
                cache.share_page(id, page, now)
            };
            let page = rules.wants_page.then(share).flatten();
            let known = (NameState::Present(found), listed.asked_at);
            Ok(Some(LookUpAnswer::at(now, Some(known), page)))
        });
        search.await
    }

    /// Has the directory of `at` listed if its look-ups have earned that. Returns the answer if the
    /// listing brings it soon.
    async fn wait_for_listing(
        self: &Arc<Self>,
        at: &ResolvedPath,
        rules: LookUpRules,
    ) -> Option<LookUpAnswer> {
        let lifetime = Duration::from_millis(rules.oldest.presence_ms);
        if lifetime.is_zero() || !at.ufs.lists_cheaply() {
            return None;
        }
        let (listing, pages) = self.list_for_look_ups(&at.directory()?, lifetime)?;
        // Many pages take longer than a look-up, and are worth the wait only if they last.
        if listing.began.age() > MAX_AWAITED_AGE || (lifetime < LONG_LIFETIME && pages > 1) {
            return None;
        }
        let search = async {
            loop {
                let seen = listing.pages();
                if let Some(answer) = self.cached(&at.path, rules).await {
                    return Some(answer);
                }
                if !listing.wait_beyond(seen).await {
                    return self.cached(&at.path, rules).await;
                }
            }
        };
        timeout(MAX_LISTING_WAIT, search).await.ok()?
    }

    /// Asks the store for the state of `at`, and caches it unless the path has changed meanwhile.
    async fn ask_store(&self, at: &ResolvedPath, rules: LookUpRules) -> StoreAnswer {
        let ticket = self.coherence.read().ticket();
        let known = self.last_known(&at.path).await.map(|(known, _)| known);
        let (listed, asked_at) = (known.as_ref().and_then(NameState::metadata), clock::now());
        self.metrics.metadata_requests.inc();
        let mut found = millpond_names::look_up(&*at.ufs, &at.below, listed).await;
        found.iter_mut().flatten().for_each(drop_local_times);
        let state = match &found {
            Ok(found) => NameState::from(found.clone()),
            Err(error) if error.kind() == ErrorKind::Denied => NameState::Doubtful,
            Err(error) => return (Err(error.clone()), ticket),
        };
        let concerned = |change: &PathChange| change.concerns(&at.path);
        self.new_keys.remove(&at.path);
        let is_news = known.as_ref().is_some_and(|known| state.contradicts(known));
        if is_news {
            Box::pin(self.correct_holders(&at.path)).await;
        }
        // Where absence lasts, the listing of a loaded tree saves the look-ups of absent names too.
        let lasts = Duration::from_millis(rules.listed_absence_ms) >= LONG_LIFETIME;
        let earns_listing = state.metadata().is_some() || (lasts && self.trees.loaded.covers(at));
        if let Some(mut names) = self.names_for(ticket, concerned) {
            let miss = names.miss_of(&at.path, listed, asked_at);
            let answer = Answer::new(state.clone(), asked_at);
            names.put(&at.path, answer, STATE_LEN, is_news);
            if let Some(miss) = miss.filter(|_| earns_listing) {
                let lifetime = Duration::from_millis(rules.oldest.presence_ms);
                names.count_miss(&at.path, miss, lifetime, clock::now());
            }
        }
        let answer = found.map(|_| LookUpAnswer::at(clock::now(), Some((state, asked_at)), None));
        (answer, ticket)
    }

    /// Keeps flat listings from answering for `path`, of which the store has told another state.
    async fn correct_holders(&self, path: &str) {
        let changes = [PathChange {
            path: path.to_owned(),
            recursive: false,
        }];
        self.trees.holder.forget(&changes, 0);
        self.trees.pass_on(&changes, 0).await;
    }

    /// Records that the store has refused to list `dir`, or has not found it.
    pub(super) fn doubt_directory(&self, dir: &str) {
        let answer = Answer::new(NameState::Doubtful, clock::now());
        self.names.lock().put(dir, answer, STATE_LEN, false);
    }
}
