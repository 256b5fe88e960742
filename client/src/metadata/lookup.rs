//! Looks up the attributes of paths, in the cache or at the store. Concurrent lookups of one path share a question.

use std::sync::Arc;
use std::time::Duration;

use millpond_names::NameState;
use millpond_net::clock;
use millpond_proto::{ErrorKind, MetadataMode, MetadataTrust, MountId, change, compiled_once};
use millpond_ufs::EntryKind;
use tokio::time::{sleep, timeout, timeout_at};

use crate::attr::Attr;
use crate::cluster::namespace::MountedPath;
use crate::cluster::snapshot::Snapshot;
use crate::coherence::reader::Scope;
use crate::error::ClientError;
use crate::metadata::MetadataService;
use crate::metadata::cache::{
    CachedAnswer, Directory, LookupContext, PathState, WholeListing, remaining,
};
use crate::metadata::listing::EarnedListings;
use crate::metrics::CacheOutcome;
use crate::retry::StoreRetries;

/// The state of a path, and the context that says how long it may be believed; or the error.
pub(crate) type LookupOutcome = Result<(PathState, LookupContext), ClientError>;

/// Identifies a lookup in flight: the generation of the mount table, the number of the last known change, whether the
/// store has to be asked, and the path.
// So no caller joins a lookup that began before a change, or one that may end with a cached answer if it needs a fresh
// one.
pub(crate) type LookupKey = (u64, u64, bool, String);

/// The outcome of a lookup.
#[derive(Debug, Clone)]
pub struct LookupAnswer {
    /// The attributes of the path; `None` if it does not exist.
    pub attr: Option<Arc<Attr>>,
    /// Time for which this may be believed from now on; the kernel may cache it as long. Counted from when the store
    /// was asked, by any client.
    pub valid: Duration,
}

impl From<CachedAnswer> for LookupAnswer {
    fn from(believed: CachedAnswer) -> Self {
        Self {
            attr: match believed.known {
                PathState::Present(attr) => Some(attr),
                PathState::Absent => None,
            },
            valid: believed.valid,
        }
    }
}

/// Time after which a mount's root is shown without attributes.
// A store that is down must not hide the mounts beside it.
const ROOT_PATIENCE: Duration = Duration::from_secs(2);

impl MetadataService {
    /// Returns the answer for the normalized `path` from the cache.
    pub(crate) fn cached(&self, path: &str) -> Option<CachedAnswer> {
        self.cached_state(path)
            .filter(|answer| !self.is_unwatched_directory(path, &answer.known))
    }

    /// Reports whether `path` is a directory whose entries can change without this client. Mounts
    /// have to hear of that at once, since they keep the times of directories.
    pub(super) fn is_unwatched_directory(&self, path: &str, known: &PathState) -> bool {
        matches!(known, PathState::Present(attr) if attr.is_dir())
            && !self.is_watched(Scope::Entries(path))
    }

    /// Does the same as [`cached`](Self::cached), also for a directory that is not watched.
    pub(super) fn cached_state(&self, path: &str) -> Option<CachedAnswer> {
        let now = clock::now();
        if !self.coherence.is_cache_usable() || self.suspects.above(path).is_some() {
            return None;
        }
        let believed = self.cache.get(path, &self.cluster.snapshot(), now)?;
        self.suspects.note_state(path, &believed.known);
        match &believed.known {
            // This entry comes from a listing that does not tell the version, without which the file cannot be opened.
            PathState::Present(attr) if attr.is_file() && attr.version.is_none() => None,
            PathState::Present(_) | PathState::Absent => Some(believed),
        }
    }

    /// Returns the cached listing of the directory at the normalized `path`.
    pub(crate) fn cached_listing(&self, path: &str) -> Option<WholeListing> {
        let (listing, now) = (
            self.cache.whole_listing(path, &self.cluster.snapshot())?,
            clock::now(),
        );
        let is_valid = !remaining(listing.asked_at, listing.trust.presence(), now).is_zero();
        (is_valid && self.coherence.is_cache_usable()).then_some(listing)
    }

    /// Returns the same listing decoded for a program that lists the directory, unless it is too large for that.
    pub(crate) fn cached_directory(&self, path: &str) -> Option<Arc<Directory>> {
        let listing = self.cached_listing(path)?;
        self.cache.set_requested(listing.id);
        let dir = self.cache.directory(&listing)?;
        let is_marked = dir.has_mark_or_flag() && self.suspects.note_entries(path, dir.entries());
        (!is_marked).then_some(dir)
    }

    /// Returns the attributes of the normalized `path`, as old as its mount allows.
    pub(crate) async fn look_up(self: &Arc<Self>, path: &str) -> Result<Arc<Attr>, ClientError> {
        self.find(path).await?.known.attr_of(path)
    }

    /// Returns the attributes of the normalized `path`, as the store has them now.
    pub(crate) async fn look_up_fresh(
        self: &Arc<Self>,
        path: &str,
    ) -> Result<Arc<Attr>, ClientError> {
        self.ask_and_cache(path, true).await?.0.attr_of(path)
    }

    /// Asks for the normalized `path` although its answer is cached. A file also proves the directories above it.
    pub(crate) async fn renew(self: &Arc<Self>, path: &str) -> Result<CachedAnswer, ClientError> {
        let (known, asked) = self.ask_and_cache(path, true).await?;
        Ok(self.to_answer(path, known, asked))
    }

    /// Looks up the normalized `path`, in the cache or at the store.
    pub(crate) async fn find(self: &Arc<Self>, path: &str) -> Result<CachedAnswer, ClientError> {
        match self.cached_state(path) {
            Some(hit) => Ok(self.use_hit(path, hit).await),
            None => self.find_uncached(path).await,
        }
    }

    /// Counts the `hit` that the cache has just given for `path`, and makes it an answer.
    pub(super) async fn use_hit(&self, path: &str, hit: CachedAnswer) -> CachedAnswer {
        self.cluster.metrics.count_metadata(CacheOutcome::Hit);
        self.watch_if_directory(path, hit).await
    }

    /// Watches the entries of `path` if `answer` shows a directory. The answer must not be cached
    /// further if the directory may have changed meanwhile.
    async fn watch_if_directory(&self, path: &str, mut answer: CachedAnswer) -> CachedAnswer {
        if self.is_unwatched_directory(path, &answer.known) {
            let seq = self.coherence.seq();
            Box::pin(self.watch(Scope::Entries(path))).await;
            let ticket = self.coherence.ticket(Scope::Entries(path)).since(seq);
            if !self.coherence.may_cache(ticket, |it| it.concerns(path)) {
                answer.valid = Duration::ZERO;
            }
        }
        answer
    }

    /// Does the same as [`find`](Self::find) for a caller that has asked the cache in vain. All
    /// threads share its lock, so a lookup asks it as rarely as it can.
    #[compiled_once]
    pub(super) async fn find_uncached(
        self: &Arc<Self>,
        path: &str,
    ) -> Result<CachedAnswer, ClientError> {
        self.check_renames_above(path).await?;
        if let Some(file) = self.file_without_lease(path) {
            return Ok(self.use_hit(path, file).await);
        }
        self.cluster.metrics.count_metadata(CacheOutcome::Miss);
        let deadline = tokio::time::Instant::now() + self.cluster.config.deadline;
        self.wait_for_first_lease().await;
        if let Some(known) = self.find_absence(path).await {
            return Ok(known);
        }
        let asking = timeout_at(deadline, self.ask_and_cache(path, false));
        let late = |_| self.cluster.timeout_error("looking up", path);
        let (known, asked) = asking.await.map_err(late)??;
        let answer = self.to_answer(path, known, asked);
        Ok(self.watch_if_directory(path, answer).await)
    }

    /// Returns the answer for callers, to whom the question `asked` has shown `path` as `known`.
    /// Notes what follows from it for the directories above.
    pub(super) fn to_answer(
        &self,
        path: &str,
        known: PathState,
        asked: LookupContext,
    ) -> CachedAnswer {
        let left = remaining(asked.at, known.validity(asked.trust), clock::now());
        self.suspects.note_state(path, &known);
        // An older absence comes from a node's listing, which has cost the store nothing.
        if matches!(known, PathState::Absent) && !left.is_zero() {
            self.note_absence(path);
        }
        if let (PathState::Present(attr), Some(dir)) = (&known, change::parent(path))
            && attr.is_file()
        {
            self.prove_directories(dir, asked, |it| it.concerns(path));
        }
        let may_cache = self
            .coherence
            .may_cache(asked.ticket, |it| it.concerns(path));
        let valid = if may_cache { left } else { Duration::ZERO };
        CachedAnswer { known, valid }
    }

    /// Returns the context for a question about `scope` that is put to the store behind `mount`
    /// now; with `None`, for a path above all mounts.
    pub(crate) fn lookup_context(
        &self,
        snapshot: &Snapshot,
        mount: Option<MountId>,
        scope: Scope<'_>,
    ) -> LookupContext {
        self.cache.follow_mounts(snapshot);
        let ticket = self.coherence.ticket(scope);
        LookupContext {
            generation: snapshot.generation,
            ticket,
            at: clock::now(),
            trust: self.trust_if(ticket.is_valid, snapshot, mount),
        }
    }

    /// Returns how long answers of the store behind `mount` are believed: not at all, unless this
    /// client `hears_changes` of them.
    fn trust_if(
        &self,
        hears_changes: bool,
        snapshot: &Snapshot,
        mount: Option<MountId>,
    ) -> MetadataTrust {
        let default = self.cache.default_trust();
        let trust = mount.map_or(default, |mount| snapshot.trust(mount, default));
        match hears_changes {
            true => trust,
            false => MetadataTrust {
                mode: MetadataMode::Strict,
                ..trust
            },
        }
    }

    /// Returns how long answers about `path` are believed, as its mount sets it.
    pub fn trust_of(&self, path: &str) -> MetadataTrust {
        let snapshot = self.cluster.snapshot();
        let default = self.cache.default_trust();
        match snapshot.view().mounts.resolve(path) {
            Some((mount, _)) => snapshot.trust(mount.id, default),
            None => default,
        }
    }

    /// Reports whether somebody is changing `path` right now.
    pub(crate) fn is_pending(&self, path: &str) -> bool {
        self.coherence.is_pending(|change| change.concerns(path))
    }

    /// Returns how long answers about `path` are believed if the store is asked now.
    pub(crate) fn present_trust(&self, path: &str) -> MetadataTrust {
        let snapshot = self.cluster.snapshot();
        let mount = snapshot
            .view()
            .mounts
            .resolve(path)
            .map(|(mount, _)| mount.id);
        self.trust_if(self.coherence.is_cache_usable(), &snapshot, mount)
    }

    /// Returns the cached answer about `path` together with the context in which the store was asked.
    fn cached_outcome(&self, path: &str) -> Option<(PathState, LookupContext)> {
        let CachedAnswer { known, valid } = self.cached_state(path)?;
        let mut asked = self.lookup_context(&self.cluster.snapshot(), None, Scope::MountTable);
        asked.trust = self.present_trust(path);
        let span = known.validity(asked.trust);
        asked.at = asked.at.checked_sub(span.saturating_sub(valid))?;
        Some((known, asked))
    }

    /// Asks the store for `path`, once for all concurrent callers, and caches the answer. Unless `fresh`, an answer that
    /// was cached meanwhile is enough.
    #[compiled_once]
    async fn ask_and_cache(self: &Arc<Self>, path: &str, fresh: bool) -> LookupOutcome {
        // In mode `strict`, and while the path is being changed, every call asks for itself.
        let snapshot = self.cluster.snapshot();
        let seq = self.coherence.seq();
        if self.present_trust(path).mode == MetadataMode::Strict || self.is_pending(path) {
            // A caller that joins an earlier question could get an answer that is older than its own call.
            let asking = self.ask_with_retries(&snapshot, path);
            return match timeout(self.cluster.config.deadline, asking).await {
                Ok(answer) => answer,
                Err(_) => Err(self.cluster.timeout_error("looking up", path)),
            };
        }
        let key = (snapshot.generation, seq, fresh, path.to_owned());
        let flight = self.lookups.join(key, &self.cluster.tasks, || {
            let (service, path) = (Arc::clone(self), path.to_owned());
            async move {
                let counts_demand =
                    !fresh && EarnedListings::counts_demand(&service, &snapshot, &path);
                if counts_demand {
                    service.earned.wait_for(&service, &path).await;
                }
                // Another question may have ended since the caller looked into the cache.
                if !fresh && let Some(found) = service.cached_outcome(&path) {
                    return Ok(found);
                }
                let miss = counts_demand.then(|| service.cache.miss_of(&path));
                let (known, asked) = service.ask_with_retries(&snapshot, &path).await?;
                let asked = LookupContext {
                    ticket: asked.ticket.since(seq),
                    ..asked
                };
                service.cache.put(&path, known.clone(), asked);
                if let (Some(miss), PathState::Present(_)) = (miss.flatten(), &known) {
                    service
                        .cache
                        .count_miss(&path, miss, asked.trust.presence());
                }
                Ok((known, asked))
            }
        });
        match timeout(self.cluster.config.deadline, flight).await {
            Ok(Some(answer)) => answer,
            Ok(None) => Err(ClientError::ShutDown),
            Err(_) => Err(self.cluster.timeout_error("looking up", path)),
        }
    }

    /// Asks the store, and retries transient failures until the client's deadline is near. Then it returns the failure,
    /// which says more than a timeout.
    async fn ask_with_retries(self: &Arc<Self>, snapshot: &Snapshot, path: &str) -> LookupOutcome {
        let deadline = tokio::time::Instant::now() + self.cluster.inner_deadline();
        let mut retries = StoreRetries::until(deadline);
        let mut failed = None;
        loop {
            let asking = self.ask_store(snapshot, path);
            let answer = match failed.take() {
                None => asking.await,
                Some(error) => timeout_at(deadline, asking).await.unwrap_or(Err(error)),
            };
            let error = match answer {
                Err(error) if error.kind().is_transient() => error,
                answer => return answer,
            };
            let Some(pause) = retries.next_pause() else {
                return Err(error);
            };
            tracing::debug!(
                path,
                error = &error as &dyn std::error::Error,
                "a lookup failed, trying again"
            );
            self.cluster.metrics.metadata_retries.inc();
            self.cluster.hub_pauses.note_failure(path, &error);
            failed = Some(error);
            sleep(pause).await;
        }
    }

    /// Asks for `path` once: the node that owns its directory, or the store if there is no such node, or it fails or is slow.
    #[compiled_once]
    async fn ask_store(self: &Arc<Self>, snapshot: &Snapshot, path: &str) -> LookupOutcome {
        let place = MountedPath::of(&snapshot.view().mounts, path);
        // A mount's root is watched by itself, or writers in the mounts beside it would wait for this client.
        let dir = change::parent(path)
            .filter(|_| place.mount_here().is_none())
            .unwrap_or(path);
        self.watch(Scope::Entries(dir)).await;
        if let Some(mount) = place.mount_here() {
            let asked = self.lookup_context(snapshot, Some(mount), Scope::Entries(dir));
            let attr = self.mount_root(snapshot, mount, path).await;
            return Ok((PathState::Present(Arc::new(attr)), asked));
        }
        if place.is_fixed_directory() {
            let known = PathState::Present(Arc::new(Attr::virtual_directory()));
            return Ok((
                known,
                self.lookup_context(snapshot, None, Scope::MountTable),
            ));
        }
        let Some((mount, below)) = place.mount else {
            return Ok((
                PathState::Absent,
                self.lookup_context(snapshot, None, Scope::MountTable),
            ));
        };
        let ufs = self.cluster.open_store(snapshot, mount).await?;
        let asked = self.lookup_context(snapshot, Some(mount), Scope::Entries(dir));
        let direct = async {
            let known = self
                .cache
                .last_known(path, snapshot)
                .map(|(known, _)| known);
            let (known, at) = (known.as_ref().and_then(NameState::metadata), clock::now());
            let found = millpond_names::look_up(&*ufs, &below, known).await;
            match &found {
                Ok(found) => self.correct_owner(snapshot, path, found.clone().into()),
                Err(error) if error.kind() == ErrorKind::Denied => {
                    self.cache.put_refusal(path, LookupContext { at, ..asked });
                    self.correct_owner(snapshot, path, NameState::Doubtful);
                }
                Err(_) => {}
            }
            found.map(|found| (found, at))
        };
        let (found, at) = match self.directory_owner_query(snapshot, mount, &below) {
            Some(question) => {
                let by_owner = self.look_up_at_owner(&question, path, asked);
                self.hedged(&question, by_owner, direct).await?
            }
            None => direct.await?,
        };
        let known = match found {
            Some(metadata) => PathState::Present(Arc::new(Attr::from_metadata(
                metadata, mount, &*ufs, &below,
            ))),
            None => PathState::Absent,
        };
        Ok((known, LookupContext { at, ..asked }))
    }

    /// Returns the attributes of a mount's root. It is a directory, even if its store is down or reports something
    /// else.
    async fn mount_root(&self, snapshot: &Snapshot, mount: MountId, path: &str) -> Attr {
        let asked = timeout(ROOT_PATIENCE, async {
            let ufs = self.cluster.open_store(snapshot, mount).await.ok()?;
            let metadata = match self.down_since(mount) {
                None => ufs.stat("").await.ok(),
                // Each path leads through the root, and must not wait for the store again.
                Some(_) => self.cache.last_known(path, snapshot)?.0.metadata().cloned(),
            };
            let attr = metadata.map(|m| Attr::from_metadata(m, mount, &*ufs, ""));
            Some(match attr {
                Some(attr) if attr.kind == EntryKind::Directory => attr,
                _ => Attr::mount_root(mount, ufs.uri()),
            })
        });
        let named = snapshot.view().mounts.by_id(mount).map(|m| m.ufs.as_str());
        let unknown = || Attr::mount_root(mount, named.unwrap_or_default());
        asked.await.ok().flatten().unwrap_or_else(unknown)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ClientConfig;
    use crate::tests::{fresh_store, small, standalone};

    // This runtime has one thread, so both calls are made before the task of either runs.
    #[tokio::test]
    async fn a_fresh_look_up_does_not_share_a_cached_answer() {
        let (store, uri) = fresh_store();
        store.put("f", "1");
        let config = ClientConfig {
            metadata_ttl: Duration::from_secs(3600),
            ..small()
        };
        let fs = standalone(&uri, config).await;
        assert_eq!(fs.stat("/f").await.unwrap().size, 1);
        store.put("f", "12");
        let metadata = &fs.services.metadata;
        let (cached, fresh) = tokio::join!(
            metadata.ask_and_cache("/f", false),
            metadata.look_up_fresh("/f"),
        );
        cached.unwrap();
        assert_eq!(fresh.unwrap().size, 2);
    }
}
