//! Answers readers with the last known attributes and listings while their store is down, if
//! its mount sets `stale_if_error`.
//!
//! Caches keep expired answers until they need the room. Such an answer serves only if neither this
//! client nor the nodes that own its directories have heard anything later of the path or of a
//! directory above it. In doubt the call fails. Writers get no such answers.

use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::future::{BoxFuture, join_all, ready, try_join_all};
use futures::{FutureExt as _, StreamExt as _, TryStreamExt as _, stream};
use millpond_names::calls::paths::LastKnown;
use millpond_names::{LookUpAnswer, NameState, instant_before, lacks_version};
use millpond_net::clock::{self, Age as _};
use millpond_proto::wire::query::PathInMount;
use millpond_proto::{MetadataMode, MetadataTrust, MountId, change, compiled_once};
use tokio::time::{timeout, timeout_at};

use crate::attr::DirEntry;
use crate::cluster::namespace::MountedPath;
use crate::cluster::snapshot::Snapshot;
use crate::coherence::reader::Scope;
use crate::error::ClientError;
use crate::metadata::MetadataService;
use crate::metadata::cache::{CachedAnswer, PathState, remaining};
use crate::metadata::listing::{ListingPage, Pages, cached_pages};

/// Longest time for which the kernel may cache a last known state.
const MAX_VALIDITY: Duration = Duration::from_secs(1);

impl MetadataService {
    /// Does the same as [`find`](Self::find), but takes the last known state during an outage.
    pub(crate) async fn find_for_reader(
        self: &Arc<Self>,
        path: &str,
    ) -> Result<CachedAnswer, ClientError> {
        match self.cached_state(path) {
            Some(hit) => Ok(self.use_hit(path, hit).await),
            None => self.find_uncached_for_reader(path).await,
        }
    }

    /// Does the same for a caller that has asked the cache in vain.
    pub(super) async fn find_uncached_for_reader(
        self: &Arc<Self>,
        path: &str,
    ) -> Result<CachedAnswer, ClientError> {
        let last_known = |grace| self.last_known_state(path, grace).boxed();
        let began = clock::now();
        let answer = self
            .or_last_known(path, self.find_uncached(path).boxed(), last_known)
            .await?;
        if let PathState::Present(attr) = &answer.known
            && let Some(mount) = attr.mount.filter(|_| attr.is_file())
        {
            self.cluster.count_file_look_up(mount, began.age());
        }
        Ok(answer)
    }

    /// Returns the result of `fresh`, or that of `last_known` if the store of `path` is down.
    /// `last_known` gets the time for which its answer may have been expired.
    pub(super) async fn or_last_known<'a, T>(
        self: &Arc<Self>,
        path: &str,
        mut fresh: BoxFuture<'a, Result<T, ClientError>>,
        last_known: impl FnOnce(Duration) -> BoxFuture<'a, Option<T>>,
    ) -> Result<T, ClientError> {
        let Some((mount, grace)) = self.grace_of(path) else {
            return fresh.await;
        };
        if grace.is_zero() {
            // The outage is still reported, in the log, the status and the metrics.
            return tokio::select! {
                biased;
                answer = &mut fresh => answer,
                () = self.wait_for_outage(mount) => fresh.await,
            };
        }
        let deadline = tokio::time::Instant::now() + self.cluster.config.deadline;
        let ended = match self.down_since(mount) {
            Some(_) => None,
            None => tokio::select! {
                biased;
                answer = &mut fresh => Some(answer),
                () = self.wait_for_outage(mount) => None,
            },
        };
        // A call gives up a moment before its deadline, and so before the probes do.
        let is_down =
            || async { timeout_at(deadline, self.turns_out_down(mount)).await == Ok(true) };
        let failure = match ended {
            Some(Err(error)) if error.kind().is_transient() => match is_down().await {
                true => Some(error),
                false => return Err(error),
            },
            Some(answer) => return answer,
            None => None,
        };
        self.watch(Scope::Entries(change::parent(path).unwrap_or(path)))
            .await;
        let seq = self.coherence.seq();
        if let Ok(Some(answer)) =
            timeout(self.cluster.timeouts().last_known(), last_known(grace)).await
            && self.coherence.is_cache_usable()
            && !self.coherence.is_listing_outdated(path, seq)
        {
            self.cluster.metrics.stale_answers.inc();
            self.cluster.accounts.stores.of(mount).count_stale_answer();
            return Ok(answer);
        }
        match failure {
            Some(error) => Err(error),
            None => fresh.await,
        }
    }

    /// Refreshes `path` in the background if the owner of its directory knows another state than
    /// `found`, which the store has told this client directly. Otherwise that old
    /// state could serve other clients: in the mode `immutable`, or during an outage.
    pub(super) fn correct_owner(
        self: &Arc<Self>,
        snapshot: &Snapshot,
        path: &str,
        found: NameState,
    ) {
        let owner = || {
            self.cluster.peers.as_ref()?;
            let (mount, below) = snapshot.view().mounts.resolve(path)?;
            // Other clients may cache what this one may not.
            let of_others = MetadataTrust {
                mode: MetadataMode::Ttl,
                ttl: Duration::ZERO,
            };
            let dir = below.rsplit_once('/').map_or("", |(dir, _)| dir);
            let question = self.query_with_trust(
                snapshot,
                mount.id,
                dir,
                snapshot.trust(mount.id, of_others),
            )?;
            let at = PathInMount {
                mount: mount.id,
                below: below.to_owned(),
            };
            let peer = question.peers.into_iter().next()?;
            Some((peer, LastKnown { at }))
        };
        let Some((peer, call)) = owner() else {
            return;
        };
        let (service, path) = (Arc::clone(self), path.to_owned());
        self.cluster.tasks.start(async move {
            let deadline = clock::now() + service.cluster.timeouts().last_known();
            if let Ok(LookUpAnswer {
                known: Some((known, _)),
                ..
            }) = service.ask_node(&peer, call, deadline).await
                && found.contradicts(&known)
            {
                let _ = service.refresh(None, &path, false).await;
            }
        });
    }

    /// Returns the mount of `path` and its `stale_if_error`; `None` if it caches no answers.
    fn grace_of(&self, path: &str) -> Option<(MountId, Duration)> {
        let snapshot = self.cluster.snapshot();
        let mount = snapshot.view().mounts.resolve(path)?.0.id;
        let grace = snapshot.stale_if_error(mount);
        let mode = snapshot.trust(mount, self.cache.default_trust()).mode;
        (mode != MetadataMode::Strict).then_some((mount, grace))
    }

    /// Reports whether cached files at `path` are to stay readable while their store is down: its
    /// metadata does not expire, or its mount sets `stale_if_error`.
    pub fn outlasts_outages(&self, path: &str) -> bool {
        self.trust_of(path).mode == MetadataMode::Immutable
            || self
                .grace_of(path)
                .is_some_and(|(_, grace)| !grace.is_zero())
    }

    /// Returns the state of `path` if it has expired at most `grace` ago.
    #[compiled_once]
    async fn last_known_state(&self, path: &str, grace: Duration) -> Option<CachedAnswer> {
        let began = clock::now();
        let (state, at) = self.last_heard(path).await??;
        let earliest = earliest_time(at, began);
        let target = self.cluster.find_target(path).await.ok()??;
        let known = match state {
            NameState::Present(found) if !lacks_version(&found) => {
                let attr = target.attr(found);
                PathState::Present(Arc::new(attr))
            }
            NameState::Absent => PathState::Absent,
            _ => return None,
        };
        let span = known.validity(self.trust_of(path));
        let valid = match known {
            PathState::Present(_) => span.min(MAX_VALIDITY),
            PathState::Absent => Duration::ZERO,
        };
        let left = remaining(at, span + grace, clock::now());
        let holds = !left.is_zero()
            && self
                .is_still_directory(change::parent(path)?, earliest)
                .await;
        let valid = valid.min(left);
        holds.then_some(CachedAnswer { known, valid })
    }

    /// Returns the listing of `path` if it has expired at most `grace` ago. In a cluster it comes
    /// from the owner, which may know a later one than this client.
    pub(super) async fn last_known_pages(
        self: &Arc<Self>,
        path: &str,
        grace: Duration,
    ) -> Option<Pages> {
        let (snapshot, trust) = (self.cluster.snapshot(), self.trust_of(path));
        let place = MountedPath::of(&snapshot.view().mounts, path);
        // The owner knows nothing of the mounts below a directory.
        let (mount, below) = place.mount.filter(|_| place.children.is_empty())?;
        let mut pages = match self.owner_query(&snapshot, mount, &below) {
            None => cached_pages(self.cache.whole_listing(path, &snapshot)?),
            Some(mut question) => {
                question.oldest.presence_ms += grace.as_millis() as u64;
                let ufs = self.cluster.open_store(&snapshot, mount).await.ok()?;
                let pages = self.pages_by_owner(question).map_ok(move |(entries, at)| {
                    let convert = |entry| DirEntry::from_listed(entry, mount, &*ufs, &below);
                    let entries = entries.into_iter().map(convert).collect();
                    ListingPage::new(entries, at, trust.presence())
                });
                pages.boxed()
            }
        };
        let began = clock::now();
        let first = pages.try_next().await.ok()?;
        let at = match &first {
            Some(first) => first.asked_at(),
            None => self.cache.whole_listing(path, &snapshot)?.asked_at,
        };
        let is_young = !remaining(at, trust.presence() + grace, clock::now()).is_zero();
        let holds = is_young
            && self
                .is_still_directory(path, earliest_time(at, began))
                .await;
        let pages = stream::iter(first.map(Ok)).chain(pages);
        holds.then(|| {
            pages
                .try_filter(|page| ready(!page.entries().is_empty()))
                .boxed()
        })
    }

    /// Reports whether nobody has heard after `time` that `dir` or a directory above it is gone or
    /// forbidden.
    async fn is_still_directory(&self, dir: &str, time: Instant) -> bool {
        let snapshot = self.cluster.snapshot();
        let dirs = std::iter::successors(Some(dir), |dir| change::parent(dir));
        let is_stored = |dir: &&str| {
            MountedPath::of(&snapshot.view().mounts, dir)
                .mount_here()
                .is_none()
        };
        let heard = join_all(dirs.take_while(is_stored).map(|dir| self.last_heard(dir))).await;
        heard.into_iter().all(|heard| match heard {
            Some(Some((state, at))) => {
                at <= time || state.metadata().is_some_and(|it| it.is_directory())
            }
            Some(None) => true,
            None => false,
        })
    }

    /// Returns the last state of `path` that the first owner of its directory knows, with its time.
    pub(super) async fn last_known_at_owner(
        &self,
        snapshot: &Snapshot,
        path: &str,
    ) -> Option<(NameState, Instant)> {
        let (mount, below) = snapshot.view().mounts.resolve(path)?;
        let question = self.directory_owner_query(snapshot, mount.id, below)?;
        let call = LastKnown { at: question.at };
        let deadline = clock::now() + self.cluster.timeouts().memory_answer();
        let asking = self.ask_node(question.peers.first()?, call, deadline);
        let answer = asking.await.ok()?;
        let (state, age_ms) = answer.known?;
        Some((state, instant_before(age_ms, clock::now())))
    }

    /// Returns the latest state of `path` that this client or the owners of its directory know, if
    /// any. `None` if one of them does not answer.
    #[compiled_once]
    async fn last_heard(&self, path: &str) -> Option<Option<(NameState, Instant)>> {
        let snapshot = self.cluster.snapshot();
        let (mount, below) = snapshot.view().mounts.resolve(path)?;
        let question = self.directory_owner_query(&snapshot, mount.id, below);
        let ask = |peer, at: PathInMount| async move {
            let deadline = clock::now() + self.cluster.timeouts().last_known();
            let answer = self.ask_node(peer, LastKnown { at }, deadline).await?;
            let timed = |(state, age_ms)| (state, instant_before(age_ms, clock::now()));
            Ok::<_, ClientError>(answer.known.map(timed))
        };
        let mut asked = Vec::new();
        if let Some(question) = &question {
            // The second owner has answered look-ups whenever the first could not be reached.
            asked.extend(
                question
                    .peers
                    .iter()
                    .map(|peer| ask(peer, question.at.clone())),
            );
        }
        let mut known = try_join_all(asked).await.ok()?;
        known.push(self.cache.last_known(path, &snapshot));
        Some(known.into_iter().flatten().max_by_key(|(_, at)| *at))
    }
}

/// Returns the earliest that the time `at` can be, which a node has told since `began`. Nodes tell
/// ages in milliseconds, so their times seem later by that and by the way of their answers.
fn earliest_time(at: Instant, began: Instant) -> Instant {
    let error = began.age() + Duration::from_millis(1);
    at.checked_sub(error).unwrap_or(at)
}
