//! Makes this client's changes known: to its own cache, to the nodes and to other clients.
//!
//! Followers of this client's own [`FileSystem::changes`](crate::FileSystem::changes) are not told. The kernel of a mount
//! takes a change over when its call is answered.

use std::pin::pin;
use std::sync::Arc;
use std::time::Instant;

use futures::FutureExt as _;
use millpond_net::clock::Age as _;
use millpond_proto::change::{is_below, parent};
use millpond_proto::lease::LEASE;
use millpond_proto::{MetadataMode, MountId, PathChange};
use tokio::time::timeout;

use crate::attr::Attr;
use crate::cluster::namespace;
use crate::cluster::target::Target;
use crate::coherence::reader::{Event, Scope};
use crate::error::ClientError;
use crate::metadata::MetadataService;
use crate::metadata::announcements::Refreshed;
use crate::metadata::cache::{LookupContext, PathState};
use crate::metadata::turns::{Turn, TurnRounds};

impl MetadataService {
    /// Forgets `path`, and everything below it if `recursive`: here, at the nodes, and at all clients.
    pub(crate) async fn refresh(
        self: &Arc<Self>,
        path: &str,
        recursive: bool,
    ) -> Result<Refreshed, ClientError> {
        self.refresh_as(self.announcements.origin(), path, recursive)
            .await
    }

    /// Does the same as [`refresh`](Self::refresh) under the id `origin`.
    pub(crate) async fn refresh_as(
        self: &Arc<Self>,
        origin: u64,
        path: &str,
        recursive: bool,
    ) -> Result<Refreshed, ClientError> {
        let change = PathChange {
            path: namespace::normalize(path)?.to_owned(),
            recursive,
        };
        let refreshed = self
            .announcements
            .forget_at_nodes_as(origin, std::slice::from_ref(&change))
            .await;
        self.publish_and_wait(change).await;
        Ok(refreshed)
    }

    /// Makes the owners of a file forget it, and tell their clients, since a reader found it changed.
    pub(crate) async fn forget_at_owners(&self, change: &PathChange, mount: MountId, below: &str) {
        // Other clients may still read the old version. They learn of the change from the nodes, before they come
        // across it themselves.
        let snapshot = self.cluster.snapshot();
        // The owners of the file itself have its headers.
        let questions = [
            self.directory_owner_query(&snapshot, mount, below),
            self.owner_query(&snapshot, mount, below),
        ];
        let owners = questions
            .into_iter()
            .flatten()
            .flat_map(|question| question.peers);
        self.announcements.forget_at(owners, change).await;
    }

    /// Has this client and its followers forget what `change` concerns.
    pub(crate) async fn publish_and_wait(&self, change: PathChange) {
        self.publish(change);
        // The kernel of a mount may wait for the very call that waits here.
        let _ = timeout(LEASE, self.feed.wait_for_followers()).await;
    }

    /// Runs `call`, which makes `changes` in the store, when it is its `turn`. No client of the cluster
    /// caches their paths meanwhile, or has their old state afterwards, whatever the outcome.
    pub(crate) async fn change<T>(
        self: &Arc<Self>,
        changes: &[PathChange],
        turn: Turn,
        call: impl Future<Output = T>,
    ) -> T {
        self.change_and_report(changes, turn, call, |_| Vec::new())
            .await
    }

    /// Does the same for a call that takes names. Before its turn ends, announces the
    /// [notes](super::unlinks) that `report` makes of its outcome.
    pub(crate) async fn change_and_report<T>(
        self: &Arc<Self>,
        changes: &[PathChange],
        turn: Turn,
        call: impl Future<Output = T>,
        report: impl FnOnce(&T) -> Vec<PathChange>,
    ) -> T {
        let own = OwnChange::begin(self, changes);
        if self.cluster.peers.is_none() {
            return call.await;
        }
        self.hear_own_unlinks(changes);
        let timeouts = self.cluster.timeouts();
        let mut node_returns = self.announcements.node_returns();
        let rounds = self.request_turn(own.number, changes, turn);
        let begin = || {
            let request = rounds.as_ref().map(TurnRounds::request);
            self.announcements
                .begin_at_nodes(own.number, changes, request)
        };
        let first = begin().await;
        let mut confirmed = first.confirmation;
        let mut call = pin!(async {
            if let Some(rounds) = &rounds {
                self.take_turn(rounds, first.must_wait).await;
            }
            call.await
        });
        let outcome = loop {
            let renewal = async {
                let _ = timeout(timeouts.pending() / 3, node_returns.changed()).await;
                begin().await
            };
            tokio::select! {
                biased;
                outcome = &mut call => break outcome,
                renewed = renewal => confirmed = renewed.confirmation,
            }
        };
        let mut notes = report(&outcome);
        if !notes.is_empty() {
            self.hear_own_unlinks(&notes);
            // Nodes wait for the clients that watch the changed paths, and nobody watches a note's.
            notes.extend_from_slice(changes);
            self.announcements
                .begin_at_nodes(own.number, &notes, None)
                .boxed()
                .await;
        }
        let arrivals = self.announcements.node_arrivals();
        let has_held = confirmed.is_some_and(|it| {
            it.arrivals == arrivals
                && it.asked.into_std().age() + timeouts.writer_patience() < timeouts.pending()
        });
        if !has_held {
            self.announcements.forget_at_nodes(changes).boxed().await;
        }
        outcome
    }

    /// Announces `changes` that the store has already. When this returns, no client of the cluster has their old state.
    pub(crate) async fn announce(self: &Arc<Self>, changes: &[PathChange]) {
        self.change(changes, Turn::Needless, std::future::ready(()))
            .await;
    }

    /// Removes the paths of the logged `changes` from the cache, but not the other names in their directories.
    fn forget_own_changes(&self, changes: &[PathChange]) {
        for change in changes {
            match change.only_sets_times(changes) {
                true => self.cache.remove_attributes(change),
                false => self.cache.remove(change),
            }
        }
    }

    /// Forgets everything that `changes` concern, and the listings of their directories, in this client alone.
    pub(crate) fn forget_here(&self, changes: &[PathChange]) {
        for change in changes {
            self.cache.forget(change);
            self.cache
                .forget_listings(parent(&change.path).unwrap_or_default());
        }
    }

    /// Caches `attr`, with which this client has written `path`. `begun` is the number of the last change
    /// before the store was called. Caches nothing if there was another change of the path, which may be the later one.
    pub(crate) fn cache_written(&self, path: &str, attr: Arc<Attr>, begun: u64) {
        let dir = parent(path).unwrap_or(path);
        let asked = self.lookup_context(&self.cluster.snapshot(), attr.mount, Scope::Entries(dir));
        // The change itself was logged at its beginning and at its end.
        if self.coherence.count_changes(begun, path) == Some(2) {
            self.cache.put(path, PathState::Present(attr), asked);
        }
    }

    /// Caches the directory `target` as empty. It did not exist at the time `at`, when `seq` was the last known change,
    /// and was made since.
    pub(crate) fn cache_empty_directory(&self, target: &Target, at: Instant, seq: u64) {
        let asked = self.lookup_context(
            &self.cluster.snapshot(),
            Some(target.mount),
            Scope::Entries(&target.path),
        );
        // An object store takes files below a directory that is still being made.
        let is_filled = |change: &PathChange| is_below(&change.path, &target.path);
        // In other modes the listing would never expire, although other clients may create files there.
        if asked.trust.mode == MetadataMode::Ttl
            && !self.coherence.changed_since(seq, is_filled)
            && let Some(id) = self
                .cache
                .begin_listing(&target.path, LookupContext { at, ..asked })
        {
            self.cache.set_requested(id);
            self.cache.end_listing(id);
        }
    }
}

/// A change of this client, which is pending until this is dropped.
struct OwnChange<'a> {
    service: &'a Arc<MetadataService>,
    number: u64,
    changes: &'a [PathChange],
}

impl<'a> OwnChange<'a> {
    fn begin(service: &'a Arc<MetadataService>, changes: &'a [PathChange]) -> Self {
        let number = rand::random();
        service.coherence.on(Event::OwnBegun {
            number,
            changes: changes.to_vec(),
        });
        service.forget_own_changes(changes);
        Self {
            service,
            number,
            changes,
        }
    }
}

impl Drop for OwnChange<'_> {
    fn drop(&mut self) {
        let number = self.number;
        self.service.coherence.on(Event::OwnEnded { number });
        self.service.forget_own_changes(self.changes);
        if self.service.cluster.peers.is_some() {
            self.service.announcements.end_at_nodes(self.number);
        }
    }
}
