//! A client's two sides of the [lease protocol](millpond_proto::lease), as state machines without
//! I/O or clock. The tasks in `metadata` give them events and carry out their actions.
//!
//! | module | decides |
//! |---|---|
//! | [`reader`] | whether an answer may be cached, and what has to be forgotten |
//! | [`writer`] | which nodes are told of a change, and how long each is waited for |
//!
//! [`Coherence`] is the reader as all threads of a client share it.

pub(crate) mod reader;
pub(crate) mod writer;

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use millpond_net::clock::BootTime;
use millpond_proto::PathChange;
use millpond_proto::timeouts::Timeouts;
use parking_lot::{RwLock, RwLockReadGuard};
use tokio::sync::watch;

use reader::{Action, Event, Reader, Ticket};

/// The [`Reader`] of a client, with copies of what a cache hit needs to know without a lock.
#[derive(Debug)]
pub(crate) struct Coherence {
    reader: RwLock<Reader>,
    /// The end of the lease in microseconds of [`BootTime`].
    lease_end_us: AtomicU64,
    seq: AtomicU64,
    has_pending: AtomicBool,
    /// Signals the end of each renewal.
    renewals: watch::Sender<()>,
}

impl Coherence {
    /// Returns the state of a new client. One without a cluster needs no lease.
    pub(crate) fn new(has_cluster: bool, timeouts: Timeouts) -> Self {
        let reader = Reader::new(has_cluster, timeouts);
        Self {
            lease_end_us: AtomicU64::new(micros(reader.lease_end())),
            reader: RwLock::new(reader),
            seq: AtomicU64::new(0),
            has_pending: AtomicBool::new(false),
            renewals: watch::Sender::new(()),
        }
    }

    /// Locks the reader for questions. Do not call this type again while the guard lives.
    pub(crate) fn reader(&self) -> RwLockReadGuard<'_, Reader> {
        self.reader.read()
    }

    /// Gives the reader `event`, and returns the actions that the caller must carry out in order.
    pub(crate) fn on(&self, event: Event) -> Vec<Action> {
        let ends_renewal = matches!(event, Event::Forgotten);
        let mut reader = self.reader.write();
        let actions = reader.on(event, BootTime::now());
        // The number comes first: a change is logged when it stops being pending.
        self.seq.store(reader.seq(), Ordering::SeqCst);
        self.has_pending
            .store(reader.is_pending(|_| true), Ordering::SeqCst);
        self.lease_end_us
            .store(micros(reader.lease_end()), Ordering::SeqCst);
        drop(reader);
        if ends_renewal {
            self.renewals.send_replace(());
        }
        actions
    }

    /// Waits until a renewal has made `condition` true.
    pub(crate) async fn wait_for(&self, condition: impl Fn(&Reader) -> bool) {
        let mut events = self.renewals.subscribe();
        let _ = events.wait_for(|()| condition(&self.reader())).await;
    }

    /// Reports whether cached metadata may be used: under a lease, or without a cluster.
    pub(crate) fn is_cache_usable(&self) -> bool {
        micros(BootTime::now()) < self.lease_end_us.load(Ordering::SeqCst)
    }

    /// See [`Reader::ticket`].
    pub(crate) fn ticket(&self, scope: reader::Scope<'_>) -> Ticket {
        self.reader().ticket(scope, BootTime::now())
    }

    /// See [`Reader::may_cache`].
    pub(crate) fn may_cache(
        &self,
        ticket: Ticket,
        outdates: impl FnMut(&PathChange) -> bool,
    ) -> bool {
        self.reader().may_cache(ticket, outdates, BootTime::now())
    }

    /// See [`Reader::seq`].
    pub(crate) fn seq(&self) -> u64 {
        self.seq.load(Ordering::SeqCst)
    }

    /// See [`Reader::is_pending`]. Takes no lock while nothing is pending.
    pub(crate) fn is_pending(&self, concerned: impl FnMut(&PathChange) -> bool) -> bool {
        self.has_pending.load(Ordering::SeqCst) && self.reader().is_pending(concerned)
    }

    /// See [`Reader::changed_since`]. Takes no lock while nothing changes.
    pub(crate) fn changed_since(
        &self,
        seq: u64,
        concerned: impl FnMut(&PathChange) -> bool,
    ) -> bool {
        let is_calm = !self.has_pending.load(Ordering::SeqCst) && self.seq() == seq;
        !is_calm && self.reader().changed_since(seq, concerned)
    }

    /// Reports whether a listing of `dir` may be outdated, if `seq` was the last change before it.
    pub(crate) fn is_listing_outdated(&self, dir: &str, seq: u64) -> bool {
        self.changed_since(seq, |change| change.concerns_listing(dir))
    }

    /// Reports whether a change after number `seq` fulfils `concerned`, and there were few enough
    /// to remember.
    pub(crate) fn knows_change(&self, seq: u64, concerned: impl Fn(&PathChange) -> bool) -> bool {
        let reader = self.reader();
        let changes = reader.changes_since(seq);
        changes.is_some_and(|mut changes| changes.any(concerned))
    }

    /// Returns the number of changes after number `seq` that concern `path`; `None` if there were
    /// too many to remember.
    pub(crate) fn count_changes(&self, seq: u64, path: &str) -> Option<usize> {
        let reader = self.reader();
        let changes = reader.changes_since(seq)?;
        Some(changes.filter(|change| change.concerns(path)).count())
    }

    /// Reports whether a pending change of another client concerns `path`.
    pub(crate) fn is_changed_by_others(&self, path: &str) -> bool {
        self.reader().others_pending().any(|it| it.concerns(path))
    }
}

fn micros(time: BootTime) -> u64 {
    u64::try_from(time.0.as_micros()).unwrap_or(u64::MAX)
}
