//! Makes this client's changes known: to its own cache, to the nodes and to other clients.
//!
//! Followers of this client's own [`Changes`](crate::Changes) are not told. The kernel of a mount
//! takes a change over when its call is answered.

use std::convert::Infallible;
use std::pin::pin;
use std::sync::Arc;
use std::time::Instant;

use futures::FutureExt as _;
use futures::future::{Either, select};
use millpond_net::clock::Age as _;
use millpond_proto::change::{is_below, parent};
use millpond_proto::lease::LEASE;
use millpond_proto::timeouts::Timeouts;
use millpond_proto::{MetadataMode, MountId, PathChange, compiled_once};
use tokio::sync::watch;
use tokio::time::timeout;

use crate::attr::Attr;
use crate::cluster::namespace;
use crate::cluster::target::Target;
use crate::coherence::reader::{Event, Scope};
use crate::error::ClientError;
use crate::metadata::MetadataService;
use crate::metadata::announcements::Refreshed;
use crate::metadata::announcements::change_batches::{Begun, Confirmation};
use crate::metadata::cache::{LookupContext, PathState};
use crate::metadata::turns::{Turn, TurnRounds};

impl MetadataService {
    /// Forgets `path`, and everything below it if `recursive`: here, at the nodes, and at all clients.
    /// The notices have the id `origin`, or else that of this client.
    pub(crate) async fn refresh(
        self: &Arc<Self>,
        origin: Option<u64>,
        path: &str,
        recursive: bool,
    ) -> Result<Refreshed, ClientError> {
        let change = PathChange {
            path: namespace::normalize(path)?.to_owned(),
            recursive,
        };
        let refreshed = self
            .announcements
            .forget_at_nodes(origin, std::slice::from_ref(&change))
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

    /// Makes a [change](Self::change) by a call that takes names. Before its turn ends, announces the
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
        // This function is compiled for each call, so the work is in methods that are not generic.
        let timeouts = self.cluster.timeouts();
        let mut node_returns = self.announcements.node_returns();
        let rounds = self.request_turn(own.number, changes, turn);
        let first = own.begin_at_nodes(rounds.as_ref()).await;
        let mut confirmed = first.confirmation;
        let call = pin!(async {
            if let Some(rounds) = &rounds {
                self.take_turn(rounds, first.must_wait).await;
            }
            call.await
        });
        let outcome = {
            let renewing =
                pin!(own.renew(timeouts, rounds.as_ref(), &mut node_returns, &mut confirmed));
            match select(call, renewing).await {
                Either::Left((outcome, _)) => outcome,
                Either::Right((never, _)) => match never {},
            }
        };
        own.finish(timeouts, report(&outcome), confirmed).await;
        outcome
    }

    /// Announces `changes` that the store has already. When this returns, no client of the cluster has their old state.
    #[compiled_once]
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

    /// Tells the nodes that the change is pending, and asks for its turn if it has `rounds`.
    async fn begin_at_nodes(&self, rounds: Option<&TurnRounds>) -> Begun {
        let request = rounds.map(TurnRounds::request);
        (self.service.announcements)
            .begin_at_nodes(self.number, self.changes, request)
            .await
    }

    /// Keeps the change pending at the nodes, and their last confirmation in `confirmed`.
    async fn renew(
        &self,
        timeouts: Timeouts,
        rounds: Option<&TurnRounds>,
        node_returns: &mut watch::Receiver<()>,
        confirmed: &mut Option<Confirmation>,
    ) -> Infallible {
        loop {
            let _ = timeout(timeouts.pending() / 3, node_returns.changed()).await;
            *confirmed = self.begin_at_nodes(rounds).await.confirmation;
        }
    }

    /// Announces the `notes` about the outcome. Makes the nodes forget the paths, unless they have
    /// `confirmed` that the change was pending all the time.
    async fn finish(
        &self,
        timeouts: Timeouts,
        mut notes: Vec<PathChange>,
        confirmed: Option<Confirmation>,
    ) {
        let announcements = &self.service.announcements;
        if !notes.is_empty() {
            self.service.hear_own_unlinks(&notes);
            // Nodes wait for the clients that watch the changed paths, and nobody watches a note's.
            notes.extend_from_slice(self.changes);
            announcements
                .begin_at_nodes(self.number, &notes, None)
                .boxed()
                .await;
        }
        let arrivals = announcements.node_arrivals();
        let has_held = confirmed.is_some_and(|it| {
            it.arrivals == arrivals
                && it.asked.into_std().age() + timeouts.writer_patience() < timeouts.pending()
        });
        if !has_held {
            announcements
                .forget_at_nodes(None, self.changes)
                .boxed()
                .await;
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
