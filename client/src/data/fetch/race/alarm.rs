//! The measures of a race against a late source.
//!
//! A late node is first pinged, which makes the request fail if the node was killed. Later it is asked whether it responds
//! at all ([`NodeOp::Probe`] is cheap). Its [`Presence`] then decides:
//!
//! | the node | the next source is asked |
//! |---|---|
//! | is absent | at once |
//! | is stalled | once a reader waits, and within the budget if the stall is [expected to pass](StallOutlook); at the latest when the stall lasts |
//! | responds, and is [overloaded](Peers::is_overloaded) | seconds later, if a reader waits, and within the budget |
//! | responds, and is idle | seconds later |
//!
//! A node that fills a block from a slow store does so for all clients, and a second request to the store would only slow
//! it down. And a node that is short of CPU time has the data for which the store would bill.

use std::time::Duration;

use futures::future::BoxFuture;
use millpond_net::block_client::{PeerAddr, Presence, SignsOfLife};
use millpond_net::cpu_shortage;
use millpond_proto::NodeId;
use millpond_proto::wire::frame::NodeOp;
use tokio::time::Instant;

use super::{OwnerState, Race, RaceSource};
use crate::cluster::peers::{PROBE_WAIT, Peers, ProbeAnswer};
use crate::cluster::silence::StallOutlook;
use crate::data::fetch::in_flight::FetchTicket;
use crate::metrics::Fallback;

/// Delay of an alarm from which on this process counts as short of CPU time.
// The answer of a node may have arrived in time, and not been read yet. So the node is not judged before this process
// has had some time.
const MAX_TIMER_LAG: Duration = Duration::from_millis(100);

/// Most times that the alarms of one race are postponed for that reason.
const POSTPONED: u32 = 3;

/// The next measure against a late source, and when it is due.
pub(super) struct Alarm<'a> {
    pub(super) at: Instant,
    measure: Measure<'a>,
}

/// A measure against a late source.
pub(super) enum Measure<'a> {
    /// Send the node a packet, which its host refuses if it was killed.
    Ping {
        peers: &'a Peers,
        peer: PeerAddr,
        /// Time since the request or the last ping.
        pause: Duration,
        /// Time until the node is probed.
        left: Duration,
    },
    /// Ask the node whether it responds.
    Probe(&'a Peers, PeerAddr),
    /// Judge the node by its presence, unless it answers the probe before.
    Judge(ProbedNode<'a>),
    /// Ask the store as well, although the node responds.
    JoinStore(&'a Peers, PeerAddr),
    /// Ask the store as well, since a bypassed node is still slow.
    EndTrial(&'a Peers, PeerAddr),
    /// Ask a node as well, since the store is late. While there is no memory for that, it is tried again after this
    /// time.
    JoinNode(Duration),
}

/// A node that was probed, and has not answered yet.
pub(super) struct ProbedNode<'a> {
    peers: &'a Peers,
    peer: PeerAddr,
    /// True if it was already suspected to be frozen when it was asked for the data.
    was_suspect: bool,
    /// All that it had sent when it was probed, or last found responsive.
    signs: SignsOfLife,
    answer: BoxFuture<'a, ProbeAnswer>,
}

impl<'a> Race<'a> {
    /// Sets the alarm to ping `peer` after `pause`, or to probe it after `left` if that is sooner.
    pub(super) fn ping_or_probe(
        &mut self,
        peers: &'a Peers,
        peer: PeerAddr,
        pause: Duration,
        left: Duration,
    ) {
        match left.checked_sub(pause) {
            Some(left) => self.set_alarm(
                pause,
                Measure::Ping {
                    peers,
                    peer,
                    pause,
                    left,
                },
            ),
            None => self.set_alarm(left, Measure::Probe(peers, peer)),
        }
    }

    /// Sets the alarm for `measure`, due after `wait`. Replaces the present one.
    pub(super) fn set_alarm(&mut self, wait: Duration, measure: Measure<'a>) {
        let at = Instant::now() + wait;
        self.alarm = Some(Alarm { at, measure });
    }

    /// Asks `peer` whether it responds, and gives it up if it does not answer soon. A node that `was_suspect` when it
    /// was asked for the data has less time.
    pub(super) fn probe(&mut self, peers: &'a Peers, peer: PeerAddr, was_suspect: bool) {
        let (request, asked, deadline) = (self.request(NodeOp::Probe), peer.clone(), self.deadline);
        let wait = peers.probe_wait(was_suspect);
        let answer = Box::pin(async move { peers.probe(&asked, &request, wait, deadline).await });
        let node = ProbedNode {
            signs: peers.client.signs_of_life(peer.id),
            peers,
            peer,
            was_suspect,
            answer,
        };
        self.set_alarm(wait, Measure::Judge(node));
    }

    /// Handles the answer to the probe in flight. If the node responds, it gets more time before the store is asked as
    /// well. If it cannot be reached, the next source is asked at once.
    pub(super) fn probe_answered(&mut self, answer: ProbeAnswer) {
        let Some(Measure::Judge(ProbedNode {
            peers,
            peer,
            was_suspect,
            ..
        })) = self.alarm.take().map(|alarm| alarm.measure)
        else {
            return;
        };
        if answer == ProbeAnswer::Failed {
            return self.give_up(peers, peer.id, was_suspect);
        }
        peers.record_response(peer.id);
        if let ProbeAnswer::Holds(tier) = answer
            && self.owner == OwnerState::Asked
            && self.asked == 1
        {
            self.timing.holds_in = tier;
            self.owner = OwnerState::Holds;
        }
        self.wait_for_responsive(peers, peer);
    }

    /// Gives `peer`, which responds, more time before the store is asked as well.
    fn wait_for_responsive(&mut self, peers: &'a Peers, peer: PeerAddr) {
        self.set_alarm(peers.hedge_after(&peer), Measure::JoinStore(peers, peer));
    }

    /// Decides about `node`, which has not answered its probe in time.
    fn judge(&mut self, mut node: ProbedNode<'a>) {
        let (peers, id) = (node.peers, node.peer.id);
        match peers.client.presence(id, node.signs) {
            Presence::Absent => self.give_up(peers, id, node.was_suspect),
            _ if self.is_wanted() && self.is_urgent() => self.join_store(Fallback::Slow),
            Presence::Stalled => match peers.record_stall(id) {
                StallOutlook::Lasting => self.give_up(peers, id, node.was_suspect),
                // Not the next node, which would read the whole block.
                StallOutlook::Unknown if self.is_wanted() => self.join_store(Fallback::Hung),
                StallOutlook::Passing if self.is_wanted() && self.try_spend() => {
                    self.join_store(Fallback::Hung);
                }
                _ => self.set_alarm(peers.probe_wait(true), Measure::Judge(node)),
            },
            Presence::Responsive => {
                peers.record_response(id);
                if !peers.client.is_delivering(id) {
                    return self.wait_for_responsive(peers, node.peer);
                }
                // The probe waits behind other requests.
                (node.signs, node.was_suspect) = (peers.client.signs_of_life(id), false);
                self.set_alarm(peers.probe_wait(false), Measure::Judge(node));
            }
        }
    }

    /// Reports whether a reader waits for the range.
    fn is_wanted(&self) -> bool {
        self.ticket.is_some_and(FetchTicket::is_wanted)
    }

    /// Reports whether half of the time for the read has passed.
    fn is_urgent(&self) -> bool {
        Instant::now() + self.service.cluster.inner_deadline() / 2 > self.deadline
    }

    /// Reports whether the budget allows a request to the store for the range, and counts it if so.
    fn try_spend(&self) -> bool {
        self.service.try_spend_hedge(self.file, self.part)
    }

    /// Reports whether the store may be read in place of `node`, which responds. If it is overloaded, that takes a
    /// reader who waits, and the budget or the passing of half of the time for the read.
    pub(super) fn may_leave_slow_node(&self, node: NodeId) -> bool {
        let cluster = &self.service.cluster;
        let is_overloaded = |peers: &Peers| peers.is_overloaded(node);
        !cluster.peers.as_ref().is_some_and(is_overloaded)
            || self.is_wanted() && (self.is_urgent() || self.try_spend())
    }

    /// Takes the measure that is due against a late source. If this process got no CPU time, postpones it instead.
    pub(super) fn alarm_due(&mut self) {
        let Some(Alarm { at, measure }) = self.alarm.take() else {
            return;
        };
        let late = at.elapsed();
        let judges = !matches!(measure, Measure::Ping { .. });
        if judges && late > MAX_TIMER_LAG && self.postponed < POSTPONED {
            self.postponed += 1;
            self.set_alarm(late.min(PROBE_WAIT), measure);
            return;
        }
        match measure {
            Measure::Ping {
                peers,
                peer,
                pause,
                left,
            } => {
                cpu_shortage::observe();
                peers.client.ping(peer.id);
                self.ping_or_probe(peers, peer, pause * 2, left);
            }
            Measure::Probe(peers, peer) => self.probe(peers, peer, false),
            Measure::Judge(node) => self.judge(node),
            Measure::JoinStore(peers, peer) => match self.may_leave_slow_node(peer.id) {
                true => self.join_store(Fallback::Slow),
                false => self.set_alarm(PROBE_WAIT, Measure::JoinStore(peers, peer)),
            },
            Measure::EndTrial(peers, peer) => match self.try_spend() {
                true => self.join_store(Fallback::Slower),
                false => self.probe(peers, peer, false),
            },
            Measure::JoinNode(_) if self.sources.is_empty() => {}
            Measure::JoinNode(patience) => match self.service.budget.try_hedge(self.part.len()) {
                Some(permit) => {
                    self.permits.push(permit);
                    self.service.cluster.metrics.hedges.inc();
                    self.start_next();
                }
                None => self.set_alarm(patience, Measure::JoinNode(patience)),
            },
        }
    }

    /// Suspects `node` to be frozen, and asks the next source; the store if the node `was_suspect` before this race
    /// asked it.
    fn give_up(&mut self, peers: &Peers, node: NodeId, was_suspect: bool) {
        // Other reads that wait for the node may suspect it first. That must not send all of them to the store, since
        // the next node reads it once for all clients.
        if was_suspect {
            return self.join_store(Fallback::Slow);
        }
        peers.suspect(node);
        self.hedge(Fallback::Hung);
    }

    /// Asks the store, and no further node.
    fn join_store(&mut self, reason: Fallback) {
        self.sources.retain(|s| matches!(s, RaceSource::Ufs));
        self.hedge(reason);
    }

    /// Asks the next source beside the present one, or in place of it if there is no memory for both.
    fn hedge(&mut self, reason: Fallback) {
        self.alarm = None;
        if self.sources.is_empty() {
            return;
        }
        match self.service.budget.try_hedge(self.part.len()) {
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

/// Waits for the answer to the probe in flight. Never returns if there is none.
pub(super) async fn probe_answer(alarm: &mut Option<Alarm<'_>>) -> ProbeAnswer {
    match alarm {
        Some(Alarm {
            measure: Measure::Judge(node),
            ..
        }) => node.answer.as_mut().await,
        _ => std::future::pending().await,
    }
}
