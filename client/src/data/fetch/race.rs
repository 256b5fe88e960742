//! Races the sources of one range: owner, next replica, store. The first success wins.
//!
//! For a stream, the owner is asked to **read**, and fills the whole block if it lacks it. For an isolated read it is
//! only asked to **peek**: it need not fetch a whole block for a few bytes, and the store is asked for them. If a node
//! is asked for the same block again and again, by any clients, it fills it after all.
//!
//! The next source is asked as soon as the latest one has failed, and if that is late, see [`alarm`].
//!
//! An owner that is slower than the store comes after it: see [`BypassPolicy`](crate::cluster::bypass::BypassPolicy).

mod alarm;

use std::collections::VecDeque;
use std::future::poll_fn;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use millpond_net::NetError;
use millpond_net::block_client::health::{LateEvent, NodeHealth};
use millpond_net::block_client::{FetchedData, PeerAddr};
use millpond_net::clock;
use millpond_proto::wire::frame::{NodeOp, NodeRequest, Tier};
use millpond_proto::{ErrorKind, NodeId};
use tokio::time::Instant;

use super::bypass::BypassDecision;
use super::in_flight::FetchTicket;
use super::link_limit::PieceSample;
use super::race_timing::RaceTiming;
use super::{FetchMode, OpenFile, store_read};
use crate::cluster::bypass::FirstSource;
use crate::cluster::peers::Peers;
use crate::cluster::snapshot::Snapshot;
use crate::data::DataService;
use crate::data::block_names::BlockName;
use crate::data::budget::MemoryPermit;
use crate::error::ClientError;
use crate::metrics::Fallback;
use crate::pieces::PieceRange;
use crate::read_times::TimedAnswer;
use crate::sources::Origin;
use alarm::Alarm;

/// Races the sources of `part` once. Returns the bytes of the first that delivers, and their origin. `ticket` tells
/// whether a reader waits for them.
///
/// # Errors
/// The store's error if the store was asked, since only the store knows whether the file exists; otherwise that of the
/// last node. `Timeout` if no source failed before the deadline.
pub(super) async fn run(
    service: &Arc<DataService>,
    file: &Arc<OpenFile>,
    part: &PieceRange,
    ticket: Option<&FetchTicket>,
    mode: FetchMode,
    deadline: Instant,
) -> Result<(Bytes, Origin), ClientError> {
    let snapshot = service.cluster.snapshot();
    let name = match service.reads_directly() {
        true => file.own_block_name(part.block().index),
        false => {
            file.block_name(service.layout.block_size(), part.block().index)
                .await
        }
    };
    let mut sources = VecDeque::new();
    let (mut bypass, mut first_is_replica, mut first_node) = (None, false, None);
    if let Some(peers) = &service.cluster.peers {
        if snapshot.has_no_nodes() {
            service.cluster.metrics.count_fallback(Fallback::NoNodes);
        }
        let owners = peers.owners(
            &snapshot,
            &name.id,
            &service.cluster.config.zone,
            mode.isolated,
        );
        let choose =
            |owner: &PeerAddr| BypassDecision::choose(service, peers, file, part, owner.id);
        bypass = owners.peers.first().map(choose);
        first_is_replica = owners.first_is_replica;
        first_node = owners.peers.first().map(|peer| peer.id);
        let nodes = owners.peers.into_iter();
        sources.extend(nodes.map(|peer| RaceSource::Node(peers, peer)));
    }
    let nodes_first = match bypass
        .as_ref()
        .map_or(FirstSource::Node, BypassDecision::choice)
    {
        FirstSource::Node => sources.len(),
        FirstSource::Trial { .. } => 1,
        FirstSource::Bypass { .. } | FirstSource::Sample { .. } => 0,
    };
    sources.insert(nodes_first, RaceSource::Ufs);
    let race = Race {
        service,
        file,
        part,
        name,
        ticket,
        mode,
        deadline,
        snapshot,
        sources,
        bypass,
        first_is_replica,
        running: Vec::new(),
        asked: 0,
        latest_node: None,
        owner: OwnerState::Idle,
        ufs_runs: false,
        alarm: Alarm::Off,
        verdict: None,
        permits: Vec::new(),
        timing: RaceTiming::new(first_node),
    };
    race.run().await
}

/// A source of the range.
enum RaceSource<'a> {
    Node(&'a Peers, PeerAddr),
    Ufs,
}

/// The end of a transfer.
enum RaceEvent<'a> {
    Node(NodeAnswer<'a>),
    Ufs(Result<Bytes, ClientError>),
}

/// The state of the request to the owner, which is the first node.
#[derive(Clone, Copy, PartialEq, Eq)]
enum OwnerState {
    /// No request is in flight to it.
    Idle,
    Asked,
    /// It is sending a block that it holds.
    Holds,
}

/// A node's answer, with its timing.
struct NodeAnswer<'a> {
    peers: &'a Peers,
    node: NodeId,
    health: Arc<NodeHealth>,
    /// True if the node was asked only for data that it holds, and lacks them.
    is_miss: bool,
    took: Duration,
    /// Requests in flight to the node, this one included.
    load: u32,
    result: Result<FetchedData, NetError>,
}

/// A race in progress.
// A second transfer takes memory of its own, and a second request to the store is billed. So the next source starts
// only when the present one has failed, does not respond, or is much too late.
struct Race<'a> {
    service: &'a Arc<DataService>,
    file: &'a Arc<OpenFile>,
    part: &'a PieceRange,
    name: BlockName<'a>,
    ticket: Option<&'a FetchTicket>,
    mode: FetchMode,
    deadline: Instant,
    snapshot: Arc<Snapshot>,
    /// The sources that were not asked yet.
    sources: VecDeque<RaceSource<'a>>,
    /// The decision whether to bypass the owner; `None` if there is no owner.
    bypass: Option<BypassDecision<'a>>,
    /// True if the first node is a replica, which does not fill.
    first_is_replica: bool,
    /// The transfers in flight.
    // `FuturesUnordered` wakes its own task after each round of polls, which costs a read two wake-ups
    // of other threads.
    running: Vec<BoxFuture<'a, RaceEvent<'a>>>,
    /// Number of nodes that were asked.
    asked: u32,
    /// The source that was asked last, unless that is the store.
    latest_node: Option<NodeId>,
    owner: OwnerState,
    ufs_runs: bool,
    alarm: Alarm<'a>,
    /// The error that the race returns if no source delivers.
    verdict: Option<ClientError>,
    /// Memory for the transfers beside the first one.
    permits: Vec<MemoryPermit>,
    timing: RaceTiming,
}

impl<'a> Race<'a> {
    /// Runs the race until a source delivers, all have failed, or the deadline has passed.
    async fn run(mut self) -> Result<(Bytes, Origin), ClientError> {
        self.start_next();
        loop {
            if self.running.is_empty() {
                let untold = || {
                    self.service
                        .cluster
                        .timeout_error("reading", &self.file.path)
                };
                return Err(self.verdict.take().unwrap_or_else(untold));
            }
            let caller = self.caller();
            tokio::select! {
                // An answer that has arrived counts before an alarm that is due at the same time.
                biased;
                event = poll_fn(|context| poll_any(&mut self.running, context)) => match event {
                    RaceEvent::Node(end) => {
                        if let Some(fetched) = self.node_answered(end) {
                            return Ok(fetched);
                        }
                    }
                    RaceEvent::Ufs(Ok(data)) => {
                        if let Some(bypass) = &self.bypass && self.owner != OwnerState::Idle {
                            bypass.node_overtaken(self.owner == OwnerState::Holds);
                        }
                        if let Some(error @ ClientError::Net(_)) = &self.verdict {
                            self.service.cluster.note_read_past_node(self.file.mount, error);
                        }
                        let is_bypass = matches!(self.choice(), FirstSource::Bypass { .. });
                        let node_is_late = is_bypass || self.owner != OwnerState::Idle;
                        self.timing.store_won(&self.service.cluster.hops, &self.file.account, node_is_late);
                        return Ok((data, Origin::Ufs));
                    }
                    RaceEvent::Ufs(Err(error)) => self.ufs_failed(error),
                },
                event = self.alarm.next(&caller) => match event {
                    Some(LateEvent::Holds(tier)) if self.owner == OwnerState::Asked && self.asked == 1 => {
                        self.timing.holds_in = tier;
                        self.owner = OwnerState::Holds;
                    }
                    Some(LateEvent::Holds(_)) => {}
                    Some(LateEvent::Leave(source)) => self.leave_node(source),
                    Some(LateEvent::Deadline) => {
                        let late = self.service.cluster.timeout_error("reading", &self.file.path);
                        return Err(self.verdict.take().unwrap_or(late));
                    }
                    None => self.end_bypass_wait(),
                },
            }
        }
    }

    /// Asks the next source, and sets the alarm for it.
    fn start_next(&mut self) {
        match self.sources.pop_front() {
            Some(RaceSource::Node(peers, peer)) => {
                self.latest_node = Some(peer.id);
                let watch = self.watch(peers, &peer);
                let health = Arc::clone(watch.health());
                self.alarm = match self.choice() {
                    FirstSource::Trial { patience } if self.asked == 0 => {
                        Alarm::EndOfTrial(Instant::now() + patience, peers, peer.clone())
                    }
                    _ => Alarm::LateNode(watch),
                };
                self.running
                    .push(Box::pin(self.read_from_node(peers, peer, health)));
                if self.asked == 0 {
                    self.owner = OwnerState::Asked;
                }
                self.asked += 1;
            }
            Some(RaceSource::Ufs) => {
                match self.choice() {
                    FirstSource::Bypass { patience } | FirstSource::Sample { patience } => {
                        self.alarm = Alarm::LateStore(Instant::now() + patience, patience);
                    }
                    FirstSource::Node | FirstSource::Trial { .. } => self.alarm = Alarm::Off,
                }
                (self.latest_node, self.ufs_runs) = (None, true);
                self.timing.store_asked();
                self.running.push(Box::pin(self.read_from_ufs()));
            }
            None => self.alarm = Alarm::Off,
        }
    }

    /// Returns the source that is asked first.
    fn choice(&self) -> FirstSource {
        self.bypass
            .as_ref()
            .map_or(FirstSource::Node, BypassDecision::choice)
    }

    /// Requests the range from a node.
    fn read_from_node(
        &self,
        peers: &'a Peers,
        peer: PeerAddr,
        health: Arc<NodeHealth>,
    ) -> impl Future<Output = RaceEvent<'a>> + Send + 'a {
        let is_trial = self.asked == 0 && matches!(self.choice(), FirstSource::Trial { .. });
        let asks_replica = self.asked == 0 && self.first_is_replica;
        let op = if self.mode.isolated || is_trial || asks_replica {
            NodeOp::Peek
        } else {
            NodeOp::Read
        };
        // Of an isolated range only the owner may fill the block: if two nodes did, it would be in the cache twice. A
        // trial measures the node alone, so nobody fills.
        let may_fill = op == NodeOp::Read || (self.asked == 0 && !is_trial);
        let request = NodeRequest {
            source: Some(self.file.source(self.name.version)),
            cached_only: !may_fill,
            ..self.request(op)
        };
        let deadline = self.deadline;
        let under_way = health.start_read();
        async move {
            let started = Instant::now();
            let result = peers.client.fetch(&peer, request, deadline).await;
            let took = started.elapsed();
            // That a node does not hold a block is no failure.
            let is_miss =
                |error: &NetError| op == NodeOp::Peek && error.kind() == ErrorKind::NotFound;
            if result.as_ref().err().is_none_or(is_miss) {
                under_way.record_time(took);
            }
            RaceEvent::Node(NodeAnswer {
                peers,
                node: peer.id,
                health,
                is_miss: result.as_ref().is_err_and(is_miss),
                result,
                load: under_way.average_load(),
                took,
            })
        }
    }

    /// Requests the range from the store.
    fn read_from_ufs(&self) -> impl Future<Output = RaceEvent<'a>> + Send + 'a {
        let (service, file, range) = (self.service, self.file, self.part.in_file());
        async move { RaceEvent::Ufs(store_read::read(service, file, range).await) }
    }

    /// Returns the request `op` for the range.
    fn request(&self, op: NodeOp) -> NodeRequest {
        NodeRequest {
            offset: self.part.in_block(),
            len: self.part.len(),
            file_size: self.name.file_size,
            ..NodeRequest::new(op, self.snapshot.view().epoch, self.name.id)
        }
    }

    /// Handles a node's answer. Returns the data if it has any, and otherwise asks the next source, unless
    /// one has already taken the node's place.
    fn node_answered(&mut self, end: NodeAnswer<'a>) -> Option<(Bytes, Origin)> {
        self.owner = OwnerState::Idle;
        match end.result {
            Ok(fetched) => {
                let (head, first, data) = (fetched.head, fetched.first, fetched.data.bytes);
                let (tier, effort) = (head.tier, head.effort);
                let now = clock::now();
                end.peers.hot.record(self.name.id.file, head.owners, now);
                if let Some(bypass) = &self.bypass {
                    bypass.node_answered(end.node, end.took, end.load, Some(tier != Tier::Ufs));
                    if self.ufs_runs && self.ufs_was_first() {
                        bypass.ufs_overtaken();
                    }
                }
                let filling = match tier {
                    Tier::Memory | Tier::Disk => Duration::ZERO,
                    _ => Duration::from_micros(effort.busy_us.into()),
                };
                record_speed(self.service, (filling, first, end.took), data.len() as u64);
                end.peers.report_epoch(head.epoch);
                let queue = &self.service.ahead_queue;
                if !matches!(tier, Tier::Memory | Tier::Disk) {
                    queue.note_cold_block();
                }
                if data.len() as u64 == self.service.layout.piece_len() {
                    let busy = Duration::from_micros(effort.busy_us.into()).saturating_sub(filling);
                    let round_trip = end.peers.client.round_trip(end.node);
                    queue.record_piece(PieceSample {
                        node: end.node,
                        took: end.took.saturating_sub(filling),
                        first: first.saturating_sub(filling),
                        busy,
                        round_trip,
                    });
                }
                self.service.count_from_node(self.file, data.len() as u64);
                let answer = TimedAnswer {
                    tier,
                    effort,
                    local_wait: fetched.local_wait,
                    first,
                    took: end.took,
                };
                self.timing
                    .node_won(&self.service.cluster.hops, end.node, answer);
                if effort.started_fill {
                    let block_size = self.service.layout.block_size();
                    let len = block_size.block_len(self.part.block().index, self.file.size);
                    self.file.account.count_fill(len.into());
                }
                Some((data, Origin::of_node(tier)))
            }
            Err(error) => {
                if let Some(epoch) = error.epoch() {
                    end.peers.report_epoch(epoch);
                }
                if matches!(error, NetError::Connect { .. } | NetError::Down { .. }) {
                    self.timing.not_reached(end.node);
                }
                let is_replaced = self.latest_node != Some(end.node) && !self.running.is_empty();
                if end.is_miss {
                    self.service.ahead_queue.note_cold_block();
                    if let Some(bypass) = &self.bypass {
                        bypass.node_answered(end.node, end.took, end.load, None);
                    }
                    if !is_replaced {
                        self.start_next();
                    }
                } else if !is_replaced {
                    self.node_failed(end.node, &end.health, error);
                }
                None
            }
        }
    }

    /// Records a node's failure, and asks the next source.
    fn node_failed(&mut self, node: NodeId, health: &NodeHealth, error: NetError) {
        let reason = fallback_reason(&error);
        tracing::debug!(%node, block = %self.part.block(), %error, "next source");
        self.service.cluster.metrics.count_fallback(reason);
        match reason {
            Fallback::Hung => health.suspect(),
            Fallback::Busy => health.record_backlog(),
            _ => {}
        }
        let is_owner = self.asked == 1 + u32::from(self.first_is_replica);
        let is_slow = matches!(reason, Fallback::Busy | Fallback::Timeout);
        if is_slow && is_owner && !health.allows_store(&self.caller()) {
            // Every other source would read the store. The caller repeats the race after a pause.
            self.sources.clear();
        }
        if reason == Fallback::Refused {
            // Only the store can confirm that the object changed or is gone.
            self.sources.retain(|s| matches!(s, RaceSource::Ufs));
        }
        let ufs_spoke = matches!(
            self.verdict,
            Some(ClientError::Ufs(_) | ClientError::Stale { .. })
        );
        if !ufs_spoke {
            self.verdict = Some(error.into());
        }
        self.start_next();
    }

    /// Records the store's failure, and asks the next source if that may help.
    fn ufs_failed(&mut self, error: ClientError) {
        self.ufs_runs = false;
        let again = error.kind().try_next_source();
        self.verdict = Some(error);
        if again && let Some(bypass) = &self.bypass {
            bypass.ufs_failed();
        }
        // A node may still have the version that the store has lost. So a transfer in flight is awaited, and nodes are
        // asked if none was. But no further one is tried for a final error.
        let unasked = self.asked == 0;
        if (again || unasked) && self.running.is_empty() {
            self.start_next();
        }
    }

    /// Reports whether the store was asked first.
    fn ufs_was_first(&self) -> bool {
        matches!(
            self.choice(),
            FirstSource::Bypass { .. } | FirstSource::Sample { .. }
        )
    }
}

/// Polls all `transfers`. Removes the first that has ended, and returns its outcome.
fn poll_any<T>(transfers: &mut Vec<BoxFuture<'_, T>>, context: &mut Context<'_>) -> Poll<T> {
    for index in 0..transfers.len() {
        if let Poll::Ready(outcome) = transfers[index].as_mut().poll(context) {
            drop(transfers.remove(index));
            return Poll::Ready(outcome);
        }
    }
    Poll::Pending
}

/// Records how fast the cache nodes deliver: one sent `bytes` after `filling` its block, the head of its answer came
/// after `first`, and the last byte after `took`.
fn record_speed(
    service: &DataService,
    (filling, first, took): (Duration, Duration, Duration),
    bytes: u64,
) {
    let (mut pace, now) = (service.peer_pace.lock(), clock::now());
    pace.record_answer(first, filling, now);
    pace.record_transfer(bytes, took.saturating_sub(first));
    pace.record_arrival(bytes, now);
}

/// Returns the metrics label for a node's failure.
fn fallback_reason(error: &NetError) -> Fallback {
    match error {
        NetError::Down { .. } => Fallback::BreakerOpen,
        NetError::Silent { .. } => Fallback::Hung,
        _ => Fallback::from(error.kind()),
    }
}
