//! Asks the next source of a race beside one that is late.
//!
//! A node is late when its [health](millpond_net::block_client::health) says so. The store, and a
//! node on trial, are late after a time that the [bypass](crate::cluster::bypass) gives them.

use std::time::Duration;

use millpond_net::block_client::PeerAddr;
use millpond_net::block_client::health::{CallKind, Caller, LateEvent, LateWatch, NextSource};
use tokio::time::{Instant, sleep_until};

use super::{OwnerState, Race, RaceSource};
use crate::cluster::peers::Peers;
use crate::data::DataService;
use crate::data::fetch::OpenFile;
use crate::data::fetch::in_flight::FetchTicket;
use crate::metrics::Fallback;
use crate::pieces::PieceRange;

/// That which a race waits for beside its transfers.
pub(super) enum Alarm<'a> {
    /// No source can be late, or no other one is left.
    Off,
    /// The node that was asked last is late.
    LateNode(LateWatch<'a>),
    /// A bypassed node is still slow at this time.
    EndOfTrial(Instant, &'a Peers, PeerAddr),
    /// The store is late at this time. While there is no memory for a node's answer, the alarm
    /// repeats after the pause.
    LateStore(Instant, Duration),
}

/// The read for which a race runs.
#[derive(Clone, Copy)]
pub(super) struct RaceCaller<'a> {
    pub(super) service: &'a DataService,
    pub(super) file: &'a OpenFile,
    pub(super) part: &'a PieceRange,
    /// Tells whether a reader waits.
    pub(super) ticket: Option<&'a FetchTicket>,
    pub(super) deadline: Instant,
}

impl Caller for RaceCaller<'_> {
    fn is_awaited(&self) -> bool {
        self.ticket.is_some_and(FetchTicket::is_wanted)
    }

    fn is_urgent(&self) -> bool {
        // Not by the fetch's own deadline: it may have begun long before its reader, or be a
        // second attempt for it.
        let reserve = self.service.cluster.config.deadline / 4;
        let deadline = self.ticket.and_then(FetchTicket::wanted_by);
        deadline.is_some_and(|deadline| Instant::now() + reserve > deadline)
    }

    fn try_spend(&self) -> bool {
        self.service.try_spend_hedge(self.file, self.part)
    }
}

impl Alarm<'_> {
    /// Waits for the alarm or the deadline. Returns `None` when the time of a bypass is over.
    ///
    /// # Cancel safety
    /// Cancel safe.
    // One timer serves both, since all timers of a process share a lock.
    pub(super) async fn next(&mut self, caller: &RaceCaller<'_>) -> Option<LateEvent> {
        let at = match self {
            Self::LateNode(watch) => return Some(watch.next(caller).await),
            Self::EndOfTrial(at, ..) | Self::LateStore(at, _) => *at,
            Self::Off => caller.deadline,
        };
        sleep_until(at.min(caller.deadline)).await;
        (at >= caller.deadline).then_some(LateEvent::Deadline)
    }
}

impl<'a> Race<'a> {
    pub(super) fn caller(&self) -> RaceCaller<'a> {
        RaceCaller {
            service: self.service,
            file: self.file,
            part: self.part,
            ticket: self.ticket,
            deadline: self.deadline,
        }
    }

    /// Begins to watch `peer`, which is asked now.
    pub(super) fn watch(&self, peers: &'a Peers, peer: &PeerAddr) -> LateWatch<'a> {
        let epoch = self.snapshot.view().epoch;
        let time = Instant::now()..self.deadline;
        (peers.client).watch_late(peer, CallKind::Read, self.name.id, epoch, time)
    }

    /// Turns to `source` beside the late node.
    pub(super) fn leave_node(&mut self, source: NextSource) {
        match source {
            NextSource::Node => self.hedge(Fallback::Hung),
            NextSource::StoreForStalled => self.join_store(Fallback::Hung),
            NextSource::Store => self.join_store(Fallback::Slow),
        }
    }

    /// Asks the other side of a bypass, since the one that was asked first is late.
    pub(super) fn end_bypass_wait(&mut self) {
        match std::mem::replace(&mut self.alarm, Alarm::Off) {
            Alarm::EndOfTrial(..) if self.caller().try_spend() => self.join_store(Fallback::Slower),
            Alarm::EndOfTrial(_, peers, peer) => {
                self.alarm = Alarm::LateNode(self.watch(peers, &peer))
            }
            Alarm::LateStore(_, pause) if !self.sources.is_empty() => {
                match self.service.budget.hedge.try_now(self.part.len()) {
                    Some(permit) => {
                        self.permits.push(permit);
                        self.service.cluster.metrics.hedges.inc();
                        self.start_next();
                    }
                    None => self.alarm = Alarm::LateStore(Instant::now() + pause, pause),
                }
            }
            Alarm::LateStore(..) | Alarm::LateNode(_) | Alarm::Off => {}
        }
    }

    /// Asks the store, and no further node.
    fn join_store(&mut self, reason: Fallback) {
        self.sources.retain(|s| matches!(s, RaceSource::Ufs));
        self.hedge(reason);
    }

    /// Asks the next source beside the present one, or in place of it if there is no memory for both.
    fn hedge(&mut self, reason: Fallback) {
        self.alarm = Alarm::Off;
        if self.sources.is_empty() {
            return;
        }
        match self.service.budget.hedge.try_now(self.part.len()) {
            Some(permit) => self.permits.push(permit),
            // The store reports its own failures, so it is awaited.
            None if self.ufs_runs => return,
            None => {
                self.running.clear();
                self.owner = OwnerState::Idle;
            }
        }
        self.service.cluster.metrics.count_fallback(reason);
        self.service.cluster.metrics.hedges.inc();
        self.start_next();
    }
}
