//! Caches what stores say about paths: attributes and listings. Reports changes to clients that watch.
//!
//! This module has no rule for how long an answer stays valid. Each request names the largest age that its mount
//! accepts, and each answer says how old it is.

mod absences;
mod change_broadcast;
mod coalesce;
pub(crate) mod digests;
mod leases;
mod listings;
mod pending;
mod recent_changes;

use std::fmt;
use std::sync::Arc;
use std::time::{Duration, Instant};

use moka::policy::EvictionPolicy;
use moka::sync::Cache;

use millpond_proto::lease::RENEWAL;
use millpond_proto::wire::query::{
    LeaseAnswer, MaxAge, PathAttr, StatAnswer, WatchAnswer, WatchPosition, encode_page,
};
use millpond_proto::{ErrorKind, FileVersion, MountId, PathChange};
use millpond_ufs::info_cache::InfoCache;
use millpond_ufs::{Ufs, UfsError};

use crate::metrics::{AnswerSource, NodeMetrics};

use self::absences::Absences;
use self::change_broadcast::ChangeBroadcast;
use self::coalesce::RequestCoalescer;
pub(crate) use self::leases::LeaseHolder;
use self::leases::Leases;
pub(crate) use self::listings::PageError;
use self::listings::{PageAnswer, PagedListings};
use self::pending::PendingChanges;
use self::recent_changes::RecentChanges;

/// Memory that an entry takes beside its texts, in bytes.
const ENTRY_OVERHEAD: usize = 256;

/// A path in the namespace with its store.
#[derive(Debug, Clone)]
pub(crate) struct ResolvedPath {
    /// Path in the namespace. Changes name this path.
    pub(crate) path: String,
    /// The mount that holds it.
    pub(crate) mount: MountId,
    /// Path below the mount, as the store knows it.
    pub(crate) below: String,
    /// The mount's store.
    pub(crate) ufs: Arc<dyn Ufs>,
}

/// The metadata cache that all clients of this node share.
///
/// - An answer is never older than its request accepts.
/// - Simultaneous requests for the same path cause one request to the store.
/// - After a change, no earlier answer about its path is returned. While it is pending, each request asks the store.
/// - Errors are not cached.
pub struct NodeMetadata {
    /// Attributes by path in the namespace.
    attrs: Cache<Arc<str>, CachedStat>,
    /// Running requests for attributes, by path and by the number of changes before the request.
    running_stats: Arc<RequestCoalescer<(String, u64), Result<CachedStat, UfsError>>>,
    listings: PagedListings,
    /// Headers of objects, which gateways ask for.
    pub(crate) infos: InfoCache,
    changes: ChangeBroadcast,
    leases: Leases,
    pending: parking_lot::RwLock<PendingChanges>,
    absences: parking_lot::Mutex<Absences>,
    recent: parking_lot::Mutex<RecentChanges>,
    metrics: Arc<NodeMetrics>,
}

/// The attributes of a path, or `None` in `found` if nothing is there, with the time of the request to the store.
#[derive(Debug, Clone)]
struct CachedStat {
    requested_at: Instant,
    found: Option<Arc<PathAttr>>,
}

impl NodeMetadata {
    /// Creates a cache of about `capacity` bytes. Gateways can add half as much for the headers of objects.
    pub fn new(capacity: u64, metrics: Arc<NodeMetrics>) -> Arc<Self> {
        let weigh = |path: &Arc<str>, stat: &CachedStat| {
            let version = stat.found.as_ref().map_or(0, |attr| match &attr.version {
                Some(FileVersion::Id(text) | FileVersion::ETag(text)) => text.len(),
                _ => 0,
            });
            u32::try_from(path.len() + version + ENTRY_OVERHEAD).unwrap_or(u32::MAX)
        };
        Arc::new(Self {
            attrs: Cache::builder()
                .max_capacity(capacity / 2)
                .weigher(weigh)
                .eviction_policy(EvictionPolicy::lru())
                .support_invalidation_closures()
                .build(),
            running_stats: RequestCoalescer::new(),
            listings: PagedListings::new(capacity / 2),
            infos: InfoCache::new(capacity / 2),
            changes: ChangeBroadcast::new(),
            leases: Leases::default(),
            pending: parking_lot::RwLock::default(),
            absences: parking_lot::Mutex::default(),
            recent: parking_lot::Mutex::default(),
            metrics,
        })
    }

    /// Returns the attributes of the path, from the cache or from its store. `oldest` limits the age of the answer.
    pub(crate) async fn stat(
        self: &Arc<Self>,
        at: ResolvedPath,
        oldest: MaxAge,
    ) -> Result<StatAnswer, UfsError> {
        if let Some(stat) = self.cached_stat(&at.path, oldest) {
            self.metrics.count_stat(AnswerSource::Memory);
            return Ok(stat.answer());
        }
        let seq = self.changes.seq();
        if self.is_pending(|change| change.concerns(&at.path)) {
            self.metrics.count_stat(AnswerSource::Ufs);
            return Ok(self.stat_ufs(&at, seq).await?.answer());
        }
        // With the number of changes in the key, a request after a change never joins one from before it.
        let key = (at.path.clone(), seq);
        let request = self.running_stats.join(key, || {
            let metadata = Arc::clone(self);
            async move {
                // An earlier request may have ended between the first look-up and this one.
                if let Some(stat) = metadata.cached_stat(&at.path, oldest) {
                    return Ok(stat);
                }
                metadata.stat_ufs(&at, seq).await
            }
        });
        let stat = request.await?;
        self.metrics.count_stat(AnswerSource::Ufs);
        Ok(stat.answer())
    }

    /// Returns the cached attributes unless they are older than `oldest` accepts.
    fn cached_stat(&self, path: &str, oldest: MaxAge) -> Option<CachedStat> {
        let stat = self.attrs.get(path)?;
        let young = oldest.allows(stat.found.is_some(), stat.requested_at.elapsed());
        young.then_some(stat)
    }

    /// Asks the store for the attributes and caches them. `seq` is the number of changes before the request.
    async fn stat_ufs(&self, at: &ResolvedPath, seq: u64) -> Result<CachedStat, UfsError> {
        let requested_at = Instant::now();
        self.metrics.metadata_requests.inc();
        let found = match at.ufs.stat(&at.below).await {
            Ok(metadata) => Some(Arc::new(metadata.into())),
            // That nothing is at the path is an answer, which is cached like any other.
            Err(error) if error.kind() == ErrorKind::NotFound => None,
            Err(error) => return Err(error),
        };
        let stat = CachedStat {
            requested_at,
            found,
        };
        let concerned = |change: &PathChange| change.concerns(&at.path);
        if !self.is_pending(concerned) && !self.changes.changed_since(seq, concerned) {
            self.attrs.insert(at.path.as_str().into(), stat.clone());
            // A change between the check above and the insertion has invalidated nothing yet, since the entry was not
            // there.
            if self.changes.changed_since(seq, concerned) {
                self.attrs.invalidate(&*at.path);
            }
        }
        Ok(stat)
    }

    /// Returns page `page` of a directory's listing, encoded. Continues the listing with the id `listing`, or starts a
    /// new one if that is `None`. A cached listing serves as the new one unless it is older than `oldest` accepts.
    pub(crate) async fn list(
        &self,
        at: ResolvedPath,
        oldest: MaxAge,
        listing: Option<u64>,
        page: u32,
    ) -> Result<Vec<u8>, PageError> {
        let listing = match listing {
            Some(id) => self.listings.by_id(id).ok_or(PageError::Gone)?,
            None => {
                let seq = self.changes.seq();
                let is_outdated = |path: &str, since: u64| {
                    let concerned = |change: &PathChange| change.concerns_listing(path);
                    self.is_pending(concerned) || self.changes.changed_since(since, concerned)
                };
                self.listings.open(&at, oldest, seq, is_outdated)?
            }
        };
        let (answer, from) = self
            .listings
            .page(&listing, page as usize, &self.metrics)
            .await?;
        self.metrics.count_list(from);
        let age = listing.requested_at().elapsed();
        let (is_last, entries) = match &answer {
            PageAnswer::Entries { entries, last } => (*last, &entries[..]),
            PageAnswer::End => (true, NO_ENTRIES),
        };
        encode_page(listing.id(), age, is_last, entries).map_err(|_| PageError::Gone)
    }

    /// Caches the attributes of `path` from a listing that is `age` old, unless the path has changed lately.
    pub(crate) fn remember(&self, path: &str, attr: PathAttr, age: Duration) {
        let now = Instant::now();
        if self.is_pending(|change| change.concerns(path)) {
            return;
        }
        // Held during the insert: a change that is recorded later also forgets the attributes later.
        let mut recent = self.recent.lock();
        if let Some(requested_at) = now.checked_sub(age)
            && !recent.concern(path, now)
            && self
                .attrs
                .get(path)
                .is_none_or(|known| known.requested_at < requested_at)
        {
            self.attrs.insert(
                path.into(),
                CachedStat {
                    requested_at,
                    found: Some(Arc::new(attr)),
                },
            );
        }
    }

    /// Does the same as [`forget`](Self::forget) for changes that a client has announced. With `publish`, returns when
    /// no client of this node has their old state any more.
    pub(crate) async fn forget_announced(
        &self,
        changes: &[PathChange],
        origin: u64,
        publish: bool,
    ) {
        for change in changes {
            self.forget_change_of(change, origin, publish);
        }
        if publish {
            let seq = self.changes.position().seq;
            self.leases
                .wait_for_confirmation(changes, seq, origin)
                .await;
        }
    }

    /// Forgets a change that the client `origin` has made, or is making.
    fn forget_change_of(&self, change: &PathChange, origin: u64, publish: bool) {
        // A load refreshes without an origin, and then brings the attributes of its new listing.
        if origin != 0 {
            self.recent.lock().record(change, Instant::now());
        }
        self.forget(change, origin, publish);
    }

    /// Makes `changes` of the client `origin` pending, each as a part of the call with its number. Returns when no client
    /// of this node caches their paths any more.
    pub(crate) async fn begin_changes(&self, changes: Vec<(u64, PathChange)>, origin: u64) {
        if changes.is_empty() {
            return;
        }
        let changes = changes.into_iter().map(|(number, change)| {
            self.pending
                .write()
                .begin(origin, number, &change, Instant::now());
            change
        });
        self.forget_announced(&changes.collect::<Vec<_>>(), origin, true)
            .await;
    }

    /// Ends the pending changes of the call `number` of the client `origin`.
    pub(crate) fn end_changes(&self, origin: u64, number: u64) {
        let mut pending = self.pending.write();
        for change in pending.end(origin, number) {
            // With the table locked: whoever finds the change gone from it must find it in the log.
            self.forget_change_of(&change, origin, true);
        }
    }

    /// Ends the pending changes whose writers have died.
    pub(crate) fn end_expired_changes(&self) {
        let expired = self.pending.read().expired(Instant::now());
        for (origin, number) in expired {
            self.end_changes(origin, number);
        }
    }

    /// Returns the digests of the listings that this node has made.
    pub(crate) fn digests(&self) -> &digests::ListingDigests {
        &self.listings.digests
    }

    /// Reports whether a pending change fulfils `concerned`.
    pub(crate) fn is_pending(&self, concerned: impl Fn(&PathChange) -> bool) -> bool {
        self.pending.read().any(concerned)
    }

    /// Records that this node runs and can be reached. After an absence, the node and its clients forget everything.
    pub(crate) fn record_presence(&self) {
        if self.absences.lock().record_presence(Instant::now()) {
            tracing::info!("this node stood still or was cut off, so it forgets its metadata");
            self.forget(&PathChange::everything(), 0, true);
        }
    }

    /// Reports whether writers may be going on without this node, so that it must not answer for metadata.
    pub(crate) fn may_miss_changes(&self) -> bool {
        self.absences.lock().may_miss_changes(Instant::now())
    }

    /// Does the same as [`watch`](Self::watch), and grants `holder` a lease.
    pub(crate) async fn renew_lease(
        &self,
        holder: LeaseHolder,
        seen: Option<WatchPosition>,
    ) -> LeaseAnswer {
        let (origin, present) = (holder.origin, self.changes.position());
        // A client that is new here forgets everything before it uses the lease.
        let confirmed = seen
            .filter(|seen| seen.log == present.log)
            .unwrap_or(present);
        // Before the answer is made, so that each change is either in it or waits for this client.
        self.leases.renew(holder, confirmed.seq);
        let news = self.watch(seen, origin, RENEWAL).await;
        let among = seen.and(news.changes.as_deref());
        let pending = self.pending.read().of_others(origin, among);
        LeaseAnswer { news, pending }
    }

    /// Removes everything that `change` concerns from the cache. With `publish`, also reports the change to all clients
    /// that watch, except the client `origin`.
    pub(crate) fn forget(&self, change: &PathChange, origin: u64, publish: bool) {
        // Recorded before the caches are emptied. An answer that arrives in between then sees the change and is not
        // cached.
        if publish {
            self.changes.publish(change.clone(), origin);
        } else {
            self.changes.record(change.clone());
        }
        self.listings.forget(change);
        self.infos.forget(change);
        self.attrs.invalidate(&*change.path);
        if change.recursive {
            let below = change.clone();
            let result = self
                .attrs
                .invalidate_entries_if(move |path, _| below.concerns(path));
            if result.is_err() {
                // Cannot happen, because the cache was built with support for this.
                self.attrs.invalidate_all();
            }
        }
    }

    /// Ends all waits for changes, so that they do not delay the shutdown of the node.
    pub fn close(&self) {
        self.changes.close();
    }

    /// Returns the changes after `seen` that the client `origin` did not make. If there are none, waits for one at most
    /// for `patience`. Without `seen`, returns only the present position.
    pub(crate) async fn watch(
        &self,
        seen: Option<WatchPosition>,
        origin: u64,
        patience: Duration,
    ) -> WatchAnswer {
        self.changes.watch(seen, origin, patience).await
    }
}

impl CachedStat {
    /// Returns the answer to a client, with the age of the attributes.
    fn answer(&self) -> StatAnswer {
        StatAnswer {
            age_ms: u64::try_from(self.requested_at.elapsed().as_millis()).unwrap_or(u64::MAX),
            found: self.found.as_deref().cloned(),
        }
    }
}

/// The encoding of an empty list.
const NO_ENTRIES: &[u8] = &[0];

impl fmt::Debug for NodeMetadata {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("NodeMetadata")
            .field("attrs", &self.attrs.entry_count())
            .field("listings", &self.listings)
            .finish_non_exhaustive()
    }
}
