//! Answers readers with the last known attributes and listings while their store is down.
//!
//! Caches keep expired answers until they need the room, here and in the nodes. Announced changes
//! remove them, so a version that Millpond has replaced never comes back. Writers do not get them.

use std::pin::pin;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::future::BoxFuture;
use futures::{FutureExt as _, StreamExt as _};
use millpond_proto::{MetadataMode, MountId, change};
use millpond_ufs::Ufs;
use tokio::time::{sleep, timeout};

use crate::attr::{Attr, DirEntry};
use crate::cluster::namespace::{self, MountedPath};
use crate::error::ClientError;
use crate::metadata::MetadataService;
use crate::metadata::cache::{CachedAnswer, Directory, LookupContext, PathState};
use crate::metadata::owner::OwnerQuery;

/// Longest wait for the last known state. A node that has none waits for the store.
const NODE_TIMEOUT: Duration = Duration::from_secs(2);

/// Time that the owner of a path has to answer, before the listing of its directory is asked for.
const LISTING_DELAY: Duration = Duration::from_millis(100);

/// Longest time for which the kernel may cache a last known state.
const MAX_VALIDITY: Duration = Duration::from_secs(1);

impl MetadataService {
    /// Does the same as [`find`](Self::find), but takes the last known state during an outage.
    pub(crate) async fn find_for_reader(
        self: &Arc<Self>,
        path: &str,
    ) -> Result<CachedAnswer, ClientError> {
        let last_known = |grace| {
            self.last_known_state(path, grace)
                .map(|known| known.map(Ok))
                .boxed()
        };
        match self.cached_hit(path) {
            Some(known) => Ok(known),
            None => {
                self.or_last_known(path, self.find(path).boxed(), last_known)
                    .await
            }
        }
    }

    /// Returns the result of `fresh`, or that of `last_known` if the store of `path` is down.
    /// `last_known` gets the time for which its answer may have been expired.
    pub(super) async fn or_last_known<'a, T>(
        self: &Arc<Self>,
        path: &str,
        fresh: impl Future<Output = T>,
        last_known: impl FnOnce(Duration) -> BoxFuture<'a, Option<T>>,
    ) -> T {
        let mut fresh = pin!(fresh);
        let Some((mount, grace)) = self.grace_of(path) else {
            return fresh.await;
        };
        if self.down_since(mount).is_none() {
            tokio::select! {
                biased;
                answer = &mut fresh => return answer,
                () = self.wait_for_outage(mount) => {}
            }
        }
        let Ok(Some(answer)) = timeout(NODE_TIMEOUT, last_known(grace)).await else {
            return fresh.await;
        };
        self.cluster.metrics.stale_answers.inc();
        self.cluster.accounts.stores.of(mount).count_stale_answer();
        answer
    }

    /// Returns the mount of `path` and its `stale_if_error`; `None` if it allows no expired answers.
    fn grace_of(&self, path: &str) -> Option<(MountId, Duration)> {
        let snapshot = self.cluster.snapshot();
        let mount = snapshot.view().mounts.resolve(path)?.0.id;
        let grace = snapshot.stale_if_error(mount);
        let mode = snapshot.trust(mount, self.cache.default_trust()).mode;
        (mode != MetadataMode::Strict && !grace.is_zero()).then_some((mount, grace))
    }

    /// Returns the state of `path` that has expired at most `grace` ago, from here or from a node.
    async fn last_known_state(
        self: &Arc<Self>,
        path: &str,
        grace: Duration,
    ) -> Option<CachedAnswer> {
        let cached = || {
            let (generation, then) = self.earlier(grace)?;
            let CachedAnswer { known, valid } = self.cache.get(path, generation, then)?;
            let longest = match &known {
                PathState::Present(attr) if attr.is_file() && attr.version.is_none() => {
                    return None;
                }
                PathState::Present(_) => self.trust_of(path).presence().min(MAX_VALIDITY),
                PathState::Absent => Duration::ZERO,
            };
            Some(CachedAnswer {
                known,
                valid: valid.min(longest),
            })
        };
        if let Some(known) = cached() {
            return Some(known);
        }
        let by_path = async {
            self.copy_state_from_owner(path, grace).await?;
            cached()
        };
        // Nodes know the files of a listed or loaded directory only from its listing.
        let by_listing = async {
            sleep(LISTING_DELAY).await;
            self.last_known_directory(change::parent(path)?, grace)
                .await?;
            cached()
        };
        tokio::select! {
            Some(known) = by_path => Some(known),
            Some(known) = by_listing => Some(known),
            else => None,
        }
    }

    /// Returns the listing of `path` that has expired at most `grace` ago, from here or from a node.
    pub(super) async fn last_known_directory(
        self: &Arc<Self>,
        path: &str,
        grace: Duration,
    ) -> Option<Arc<Directory>> {
        let cached = || {
            let (generation, then) = self.earlier(grace)?;
            self.cache.directory(path, generation, then)
        };
        if cached().is_none() {
            self.copy_listing_from_owner(path, grace).await?;
        }
        cached()
    }

    /// Returns the generation of the mount table and the time `grace` ago, at which the cache is to
    /// judge its entries; `None` if this client may have missed changes.
    fn earlier(&self, grace: Duration) -> Option<(u64, Instant)> {
        let now = Instant::now();
        let then = now.checked_sub(grace).filter(|_| self.may_cache(now))?;
        Some((self.cluster.snapshot().generation, then))
    }

    /// Caches the attributes that the owner of `path` has, with their true age.
    async fn copy_state_from_owner(&self, path: &str, grace: Duration) -> Option<()> {
        let (question, asked, ufs) = self.lenient_query(path, grace).await?;
        let (found, at) = self.ask_owner(&question).await?;
        let known = found.map_or(PathState::Absent, |metadata| {
            let attr = Attr::from_metadata(metadata, question.at.mount, &*ufs, &question.at.below);
            PathState::Present(Arc::new(attr))
        });
        self.cache.put(path, known, LookupContext { at, ..asked });
        Some(())
    }

    /// Caches the listing that the owner of `path` has, with its true age.
    async fn copy_listing_from_owner(self: &Arc<Self>, path: &str, grace: Duration) -> Option<()> {
        let (question, mut asked, ufs) = self.lenient_query(path, grace).await?;
        let dir = question.at.clone();
        let (mut pages, mut entries) = (self.pages_by_owner(question), Vec::new());
        while let Some(page) = pages.next().await {
            let (page, at) = page.ok()?;
            asked.at = asked.at.min(at);
            entries.extend(page.into_iter().map(|entry| {
                let below = namespace::join(&dir.below, &entry.name);
                let attr = Attr::from_metadata(
                    entry.metadata,
                    dir.mount,
                    &*ufs,
                    below.trim_start_matches('/'),
                );
                DirEntry {
                    name: entry.name.into(),
                    attr: Arc::new(attr),
                }
            }));
        }
        self.cache.put_directory(path, entries, asked);
        Some(())
    }

    /// Returns a question for the owner of `path` that accepts answers which are older by `grace`.
    async fn lenient_query(
        &self,
        path: &str,
        grace: Duration,
    ) -> Option<(OwnerQuery, LookupContext, Arc<dyn Ufs>)> {
        let snapshot = self.cluster.snapshot();
        let place = MountedPath::of(&snapshot.view().mounts, path);
        // The owner knows nothing of the mounts below a directory.
        let (mount, below) = place.mount.filter(|_| place.children.is_empty())?;
        let mut question = self.owner_query(&snapshot, mount, &below)?;
        for age in [
            &mut question.oldest.presence_ms,
            &mut question.oldest.absence_ms,
        ] {
            *age = age.saturating_add(grace.as_millis() as u64);
        }
        let ufs = self.cluster.open_store(&snapshot, mount).await.ok()?;
        Some((question, self.lookup_context(&snapshot, Some(mount)), ufs))
    }
}
