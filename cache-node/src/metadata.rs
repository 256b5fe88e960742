//! Caches what stores say about paths: attributes and listings. Reports changes to clients that watch.
//!
//! This module has no rule for how long an answer stays valid. Each request names the largest age that its mount
//! accepts, and each answer says how old it is.

mod absences;
mod catch_up;
mod change_broadcast;
mod coalesce;
mod coherence;
pub(crate) mod digests;
mod leases;
mod listings;
mod lookups;
mod names;
mod new_keys;
mod pending;
mod standing;
mod trees;
mod turns;
mod unlinks;

use std::sync::Arc;
use std::time::Duration;

use millpond_names::{NameLimits, NameState, UnlinkLog};
use millpond_net::clock::{self, BootTime};
use millpond_proto::change::parent;
use millpond_proto::lease::{RENEWAL, WatchedPaths};
use millpond_proto::timeouts::Timeouts;
use millpond_proto::wire::query::{LeaseAnswer, WatchPosition};
use millpond_proto::{MountId, PathChange};
use millpond_store::BlockStore;
use millpond_ufs::info_cache::InfoCache;
use millpond_ufs::{Metadata, Ufs};
use parking_lot::{Mutex, RwLock};
use tokio::sync::Notify;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use crate::metrics::NodeMetrics;
use crate::view::CurrentView;

use self::change_broadcast::ChangeBroadcast;
use self::coalesce::RequestCoalescer;
use self::coherence::Coherence;
use self::digests::ListingDigests;
pub(crate) use self::leases::LeaseHolder;
use self::leases::{Confirmations, Leases};
use self::listings::RunningListings;
pub(crate) use self::lookups::LookUpRules;
use self::lookups::StoreAnswer;
use self::names::NodeNames;
use self::new_keys::NewKeys;
use self::standing::Standing;
pub(crate) use self::trees::TreeLinks;
use self::trees::{TreeHolder, Trees};
use self::turns::Turns;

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

impl ResolvedPath {
    /// Returns the directory that holds the path; `None` for the root of a mount.
    fn directory(&self) -> Option<Self> {
        let below = self.below.rsplit_once('/').map_or("", |(dir, _)| dir);
        Some(Self {
            path: parent(&self.path)
                .filter(|_| !self.below.is_empty())?
                .to_owned(),
            mount: self.mount,
            below: below.to_owned(),
            ufs: Arc::clone(&self.ufs),
        })
    }

    /// Returns the directory `path` at or above this path; `None` if it lies in another mount.
    fn ancestor(&self, path: &str) -> Option<Self> {
        std::iter::successors(Some(self.clone()), Self::directory).find(|dir| dir.path == path)
    }
}

/// The tasks of listings, and the removal of spilled pages. They end when `closed` is cancelled.
#[derive(Debug, Default, Clone)]
struct BackgroundTasks {
    tracker: TaskTracker,
    closed: CancellationToken,
}

impl BackgroundTasks {
    fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        let closed = self.closed.clone();
        self.tracker.spawn(closed.run_until_cancelled_owned(task));
    }
}

/// The metadata cache that all clients of this node share.
///
/// - An answer is never older than its request accepts.
/// - Simultaneous requests for the same path cause one request to the store.
/// - After a change, no earlier answer about its path is returned. While it is pending, each request asks the store.
/// - Errors are not cached.
pub struct NodeMetadata {
    names: Arc<NodeNames>,
    trees: Trees,
    /// The memory that is set aside for `names`, in bytes.
    own_memory: u64,
    /// Running requests for attributes, by path.
    running_look_ups: Arc<RequestCoalescer<String, StoreAnswer>>,
    running: RunningListings,
    tasks: BackgroundTasks,
    /// Digests of the listings that this node has made.
    pub(crate) digests: Arc<ListingDigests>,
    /// Headers of objects, which gateways ask for.
    pub(crate) infos: InfoCache,
    new_keys: NewKeys,
    changes: ChangeBroadcast,
    leases: Leases,
    pub(crate) turns: Turns,
    /// For clients that have missed some of these notes.
    unlinks: Mutex<UnlinkLog>,
    timeouts: Timeouts,
    coherence: Arc<RwLock<Coherence>>,
    /// Wakes the task that catches up after an absence.
    gap_changed: Notify,
    pub(crate) standing: Standing,
    metrics: Arc<NodeMetrics>,
}

impl NodeMetadata {
    /// Creates a cache of about `own_memory` bytes. Gateways can add half as much for the headers
    /// of objects. Beyond that, it takes up to `borrowable` bytes from the memory tier of `blocks`.
    /// Pages that do not fit there either are kept as blocks.
    pub fn new(
        own_memory: u64,
        borrowable: u64,
        blocks: Option<BlockStore>,
        metrics: Arc<NodeMetrics>,
        timeouts: Timeouts,
    ) -> Arc<Self> {
        let limits = NameLimits::new(own_memory + borrowable, own_memory / 2 + borrowable / 8);
        let names = Arc::new(NodeNames::new(limits, blocks));
        let tasks = BackgroundTasks::default();
        let coherence = Arc::new(RwLock::new(Coherence::new(timeouts, BootTime::now())));
        let holder = TreeHolder::new(
            Arc::clone(&names),
            Arc::clone(&coherence),
            tasks.clone(),
            Arc::clone(&metrics),
        );
        Arc::new(Self {
            names: Arc::clone(&names),
            trees: Trees::new(holder),
            own_memory,
            running_look_ups: RequestCoalescer::new(),
            running: RunningListings::default(),
            tasks,
            digests: Arc::new(ListingDigests::new(own_memory / 8)),
            infos: InfoCache::new(own_memory / 4),
            new_keys: NewKeys::new(own_memory / 4, names),
            changes: ChangeBroadcast::new(),
            leases: Leases::new(timeouts),
            turns: Turns::new(timeouts),
            unlinks: Mutex::default(),
            timeouts,
            coherence,
            gap_changed: Notify::new(),
            standing: Standing::new(timeouts),
            metrics,
        })
    }

    /// Returns the bytes that names take beyond their own part of the memory.
    pub(crate) fn borrowed_memory(&self) -> u64 {
        (self.names.lock().bytes() as u64).saturating_sub(self.own_memory)
    }

    /// Does the same as [`forget`](Self::forget) for changes that a client has announced. With `publish`, returns when
    /// no client of this node has their old state any more.
    pub(crate) async fn forget_announced(
        &self,
        changes: &[PathChange],
        origin: u64,
        publish: bool,
    ) {
        self.coherence
            .write()
            .record_finished(changes, BootTime::now());
        self.hear_unlinks(changes, Duration::ZERO);
        // A client has all nodes forget, and only then has them publish. In between, the holder of
        // a flat listing may still have the old state.
        if !publish || !self.coherence.write().settle(changes, origin) {
            self.coherence
                .write()
                .unsettle(changes, origin, clock::now());
            self.forget_call(changes, origin);
            if !publish {
                return;
            }
            // A reader that has found its file changed tells only the owners of its directory.
            self.trees.pass_on(changes, origin).await;
            self.coherence.write().settle(changes, origin);
        }
        self.forget_call(changes, origin);
        self.publish(changes, origin).wait().await;
        self.standing.outwait_earlier_leases().await;
    }

    /// Tells the clients other than `origin` of `changes`, at once if they watch them. The caches
    /// must have forgotten these, since clients ask again.
    fn publish(&self, changes: &[PathChange], origin: u64) -> Confirmations {
        for change in changes {
            self.changes.publish(change.clone(), origin);
        }
        self.leases
            .wake(changes, self.changes.position().seq, origin)
    }

    /// Makes `changes` of the client `origin` pending, each as a part of the call with its number. Returns when no client
    /// of this node caches their paths any more.
    pub(crate) async fn begin_changes(&self, changes: Vec<(u64, PathChange)>, origin: u64) {
        if changes.is_empty() {
            return;
        }
        let mut all = Vec::with_capacity(changes.len());
        for call in changes.chunk_by(|a, b| a.0 == b.0) {
            let first = all.len();
            for (number, change) in call {
                let pending = &mut self.coherence.write().pending;
                pending.begin(origin, *number, change, clock::now());
                all.push(change.clone());
            }
            self.forget_call(&all[first..], origin);
        }
        self.hear_unlinks(&all, self.timeouts.pending());
        self.publish(&all, origin).wait().await;
        self.standing.outwait_earlier_leases().await;
    }

    /// Ends the pending changes of the call `number` of the client `origin`.
    pub(crate) fn end_changes(&self, origin: u64, number: u64) {
        let Some(call) = self.coherence.read().pending.of_call(origin, number) else {
            return;
        };
        // Forgotten while it is still pending, so that no ticket is valid in between.
        self.forget_call(&call, origin);
        let mut coherence = self.coherence.write();
        let ended = coherence.pending.end(origin, number);
        coherence.record_finished(&ended, BootTime::now());
        drop(coherence);
        self.hear_unlinks(&ended, Duration::ZERO);
        self.publish(&ended, origin);
    }

    /// Reports whether a client is changing the path `below` of `mount` right now.
    pub(crate) fn is_changing(&self, view: &CurrentView, mount: MountId, below: &str) -> bool {
        let placement = view.load();
        let mount = placement.view().mounts.by_id(mount);
        let path = mount.map(|mount| mount.path.join(below));
        path.is_some_and(|path| self.is_pending(|change| change.concerns(&path)))
    }

    /// Ends the pending changes whose writers have died, and frees outdated listings.
    pub(crate) fn sweep(&self) {
        if let Some(removal) = self.names.sweep() {
            self.tasks.spawn(removal);
        }
        self.coherence.write().settle_expired(clock::now());
        self.metrics
            .name_bytes
            .set(self.names.lock().bytes() as i64);
        let expired = self.coherence.read().pending.expired(clock::now());
        for (origin, number) in expired {
            self.end_changes(origin, number);
        }
    }

    /// Waits until each change that is pending now has ended, or its writer has begun it again.
    pub(crate) async fn wait_for_pending(&self) {
        let since = clock::now();
        while self.coherence.read().pending.has_begun_by(since) {
            tokio::time::sleep(RENEWAL / 10).await;
        }
    }

    /// Reports whether a pending change fulfils `concerned`, so that no answer may be cached.
    pub(crate) fn is_pending(&self, concerned: impl Fn(&PathChange) -> bool) -> bool {
        let coherence = self.coherence.read();
        !coherence.may_cache(coherence.ticket(), concerned)
    }

    /// Removes the pages of names that an earlier process has left pinned.
    pub(crate) async fn remove_old_pages(self: Arc<Self>) {
        self.names.remove_old_pages().await;
    }

    /// Reports whether writers may be going on without this node, so that it must not answer for metadata.
    pub fn may_miss_changes(&self) -> bool {
        self.coherence
            .read()
            .absences
            .may_miss_changes(BootTime::now())
    }

    /// For tests: returns how long writers would wait for the client `origin`; `None` if its
    /// position `seen` is from another process.
    pub fn lease_left(&self, origin: u64, seen: WatchPosition) -> Option<Duration> {
        (seen.log == self.changes.position().log).then(|| self.leases.time_left(origin))
    }

    /// For tests: returns how long the latest change of the client `origin` stays pending.
    pub fn pending_left(&self, origin: u64) -> Duration {
        self.coherence
            .read()
            .pending
            .last_expiry(origin)
            .map_or(Duration::ZERO, |at| {
                at.saturating_duration_since(clock::now())
            })
    }

    /// Grants `holder` a lease, and returns the changes of others after `seen`. If there are none,
    /// waits a moment for one.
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
        let mut due = self.leases.renew(holder, confirmed.seq, present.seq);
        if seen == Some(confirmed) {
            let woken = timeout(RENEWAL, due.wait_for(|due| *due > confirmed.seq));
            self.tasks.closed.run_until_cancelled(woken).await;
        }
        let news = self.changes.news(seen, origin);
        let among = seen.and(news.changes.as_deref());
        let pending = self.coherence.read().pending.of_others(origin, among);
        LeaseAnswer { news, pending }
    }

    /// Limits the lease of the client `origin` to `paths`. Returns the number of the change that it
    /// must receive first, since no writer has waited for it; `None` if it has no lease.
    pub(crate) fn watch_paths(
        &self,
        origin: u64,
        version: u64,
        paths: &WatchedPaths,
    ) -> Option<u64> {
        let confirmed = self.leases.watch_paths(origin, version, paths.clone())?;
        let news = self.changes.since(confirmed, origin);
        let is_near = |changes: Vec<_>| changes.iter().any(|change| paths.is_near(change));
        if !news.changes.is_none_or(is_near) {
            return Some(confirmed);
        }
        self.leases.wake_one(origin, news.seen.seq);
        Some(news.seen.seq)
    }

    /// Removes everything that `change` concerns from the cache. Clients are not told.
    pub(crate) fn forget(&self, change: &PathChange) {
        self.forget_call(std::slice::from_ref(change), 0);
    }

    /// Does the same as [`forget`](Self::forget), and tells this node's clients without waiting for them.
    pub(crate) fn forget_with_clients(&self, change: PathChange) {
        self.forget(&change);
        self.publish(&[change], 0);
    }

    /// Does the same as [`forget`](Self::forget) for all changes of one `call`.
    fn forget_call(&self, call: &[PathChange], origin: u64) {
        // First, so that nothing old comes back from there once the change is logged.
        self.trees.holder.forget(call, origin);
        for change in call {
            self.coherence.write().log(change.clone());
            match change.only_sets_times(call) {
                true => self.names.lock().forget_attributes(&change.path),
                false => self.names.lock().forget(change),
            }
            self.infos.forget(change);
            self.new_keys.forget(change);
            let is_directory =
                |state: &NameState| state.metadata().is_some_and(Metadata::is_directory);
            self.names
                .lock()
                .forget_missing_parents(&change.path, is_directory);
        }
    }

    /// Ends all listings and waits for changes, so that they do not delay the shutdown of the node.
    pub fn close(&self) {
        self.tasks.closed.cancel();
    }
}

/// Removes the times that nodes do not pass on: they change without an announcement.
fn drop_local_times(metadata: &mut Metadata) {
    (metadata.atime, metadata.ctime) = (None, None);
}

millpond_proto::debug_fields!(NodeMetadata as it { bytes: it.names.lock().bytes() });

#[cfg(test)]
mod tests;
