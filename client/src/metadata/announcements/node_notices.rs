//! Tells the nodes of changes, and waits until they and their clients have forgotten the old state.
//!
//! A node that is silent holds up changes once, until its [leases](millpond_proto::lease) have ended. It is told later
//! what it has missed.

use std::collections::{HashMap, HashSet};
use std::pin::pin;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::future::{BoxFuture, join_all};
use millpond_names::TurnRequest;
use millpond_names::calls::changes::{AwaitTurn, Begin};
use millpond_names::calls::paths::{Forget, Pending};
use millpond_net::block_client::PeerAddr;
use millpond_net::clock::{self, Age as _, BootTime};
use millpond_net::roster::{NodeProcess, RosterQuestion};
use millpond_proto::lease::WRITER_RETRY;
use millpond_proto::wire::call::{CallRequest, NodeCall};
use millpond_proto::wire::manage::{Rename, Renamed, split_for_calls};
use millpond_proto::{Epoch, ErrorKind, MountId, NodeId, PathChange, compiled_once};
use tokio::time::{sleep, timeout};

use super::Announcements;
use crate::cluster::peers::Peers;
use crate::coherence::writer::NoticeStep;
use crate::error::ClientError;
use crate::metadata::stalls::count_stalls;

/// The nodes that confirmed a change, and those that did not.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Refreshed {
    /// Nodes that forgot the old state, together with their clients.
    pub told: Vec<NodeId>,
    /// Nodes that did not answer. They are told when they answer again, if this client still runs.
    pub silent: Vec<NodeId>,
}

/// A message for all nodes.
#[derive(Debug)]
enum Notice {
    Forget(Forget),
    Begin(Begin),
    AwaitTurn(AwaitTurn),
}

/// The answers to a [`Notice`].
#[derive(Debug, Default)]
pub(super) struct Told {
    nodes: Refreshed,
    /// The [arrivals](Announcements::node_arrivals) that they cover.
    arrivals: u64,
    /// The numbers of the calls whose turn a node has not granted.
    pub(super) waiting: HashSet<u64>,
}

impl Told {
    /// Returns the arrivals that the answers cover, if all nodes have confirmed the notice.
    pub(super) fn complete_arrivals(&self) -> Option<u64> {
        self.nodes.silent.is_empty().then_some(self.arrivals)
    }
}

impl Announcements {
    /// Begins and ends pending changes at all nodes, and asks them for `turns`.
    pub(super) async fn update_pending_at_nodes(
        self: &Arc<Self>,
        begun: Vec<(u64, PathChange)>,
        ended: Vec<u64>,
        turns: Vec<TurnRequest>,
    ) -> Told {
        // The batch before may have hung for a moment, and left nothing for this one.
        if begun.is_empty() && ended.is_empty() {
            return Told::default();
        }
        let changes: Vec<_> = begun.iter().map(|(_, change)| change.clone()).collect();
        let notice = Notice::Begin(Begin {
            begun,
            ended,
            origin: self.origin,
            turns,
        });
        self.tell_all(&notice, &changes).await
    }

    /// Makes one round of `request` at all nodes. Reports whether its call has to wait on.
    pub(in crate::metadata) async fn await_turn_at_nodes(
        self: &Arc<Self>,
        request: TurnRequest,
    ) -> bool {
        let changes = request.paths.clone();
        let notice = Notice::AwaitTurn(AwaitTurn { turn: request });
        !self.tell_all(&notice, &changes).await.waiting.is_empty()
    }

    /// Returns a number that grows whenever a node begins to be told of changes.
    pub(in crate::metadata) fn node_arrivals(&self) -> u64 {
        self.cluster
            .peers
            .as_ref()
            .map_or(0, |peers| peers.audience.lock().arrivals())
    }

    /// Makes all nodes and their clients forget what `changes` concern, which the store has already.
    /// The notices have the id `origin`, or else that of this client.
    pub(in crate::metadata) async fn forget_at_nodes(
        self: &Arc<Self>,
        origin: Option<u64>,
        changes: &[PathChange],
    ) -> Refreshed {
        let origin = origin.unwrap_or(self.origin);
        // First all nodes forget, then all tell their clients: a client asks again at once, and may ask any node.
        self.tell_all(&forget_notice(origin, changes, false), changes)
            .await;
        self.tell_all(&forget_notice(origin, changes, true), changes)
            .await
            .nodes
    }

    /// Sends the `notice` about `changes` to all nodes, also to those that become known meanwhile.
    #[compiled_once]
    async fn tell_all(self: &Arc<Self>, notice: &Notice, changes: &[PathChange]) -> Told {
        let mut told = Told::default();
        let Some(peers) = &self.cluster.peers else {
            return told;
        };
        let mut asked = HashSet::new();
        loop {
            told.arrivals = self.node_arrivals();
            let mut nodes = peers.audience.lock().processes(clock::now());
            nodes.retain(|node| asked.insert(*node));
            let notices = nodes
                .iter()
                .map(|node| self.tell_node(peers, *node, notice, changes));
            for (answer, (id, _)) in join_all(notices).await.into_iter().zip(nodes) {
                match answer {
                    Some(waiting) => {
                        told.nodes.told.push(id);
                        told.waiting.extend(waiting);
                    }
                    None => told.nodes.silent.push(id),
                }
            }
            if self.node_arrivals() == told.arrivals {
                return told;
            }
        }
    }

    /// Makes the `owners` forget what `change` concerns, and tell their clients. Tries each once.
    pub(in crate::metadata) async fn forget_at(
        &self,
        owners: impl Iterator<Item = PeerAddr>,
        change: &PathChange,
    ) {
        let owners: HashMap<_, _> = owners.map(|peer| (peer.id, peer)).collect();
        let notice = forget_notice(self.origin, std::slice::from_ref(change), true);
        let deadline = clock::now() + self.cluster.timeouts().hint();
        join_all(
            owners
                .values()
                .map(|peer| self.send_notice(peer, &notice, deadline)),
        )
        .await;
    }

    /// Tells the nodes of `renames` in `mount` while these are pending, so that cached blocks follow
    /// them. A node that misses that fetches its blocks again.
    pub(crate) async fn report_renames(
        &self,
        mount: MountId,
        renames: impl IntoIterator<Item = Rename>,
    ) {
        let mut peers = self.answering_nodes();
        for renames in split_for_calls(renames) {
            let call = Renamed { mount, renames };
            let began = clock::now();
            let deadline = began + self.cluster.timeouts().writer_patience();
            let reports = peers.into_iter().map(async |peer| {
                let answer = self.call_node(&peer, call.clone(), deadline);
                (answer.await.is_ok() || began.age() < WRITER_RETRY).then_some(peer)
            });
            // A node that takes long to fail holds up only one of the calls.
            peers = join_all(reports).await.into_iter().flatten().collect();
        }
    }

    /// Returns the nodes in service, without the silent ones.
    pub(in crate::metadata) fn answering_nodes(&self) -> Vec<PeerAddr> {
        let snapshot = self.cluster.snapshot();
        let answering = snapshot.view().serving().filter(|node| {
            let peers = self.cluster.peers.as_ref();
            peers.is_some_and(|it| !it.audience.lock().is_silent((node.id, node.incarnation)))
        });
        answering
            .filter_map(|node| snapshot.peer(node.id))
            .collect()
    }

    /// Sends `node` the `notice` about `changes` until it confirms them, or its leases have ended.
    /// Returns the calls that have to wait there; `None` if it has not confirmed them.
    #[compiled_once]
    async fn tell_node(
        self: &Arc<Self>,
        peers: &Peers,
        node: NodeProcess,
        notice: &Notice,
        changes: &[PathChange],
    ) -> Option<Vec<u64>> {
        let began = clock::now();
        // A node is not silent for the time in which this process stood still.
        let mut stalled = Duration::ZERO;
        loop {
            let step = peers.audience.lock().next_step(
                node,
                began + stalled,
                clock::now(),
                BootTime::now(),
            );
            let (peer, deadline) = match step {
                NoticeStep::Send(peer, deadline) => (peer, deadline),
                NoticeStep::Miss => {
                    self.record_missed(peers, node, changes);
                    return None;
                }
                NoticeStep::Skip => return None,
            };
            let sending = pin!(self.send_notice(&peer, notice, deadline));
            match count_stalls(keep_dialling(peers, node, sending), &mut stalled).await {
                Ok(waiting) => return Some(waiting),
                // This client may not name the path, or the node cannot take the notice.
                Err(error)
                    if matches!(
                        error.kind(),
                        ErrorKind::Invalid | ErrorKind::Unsupported | ErrorKind::Denied
                    ) =>
                {
                    return None;
                }
                Err(_) => {
                    self.pause_before_retry(node, deadline.saturating_duration_since(clock::now()))
                        .await
                }
            }
        }
    }

    /// Records that `node` has missed `changes`. If these are the first, starts a task that tells it when it is back.
    fn record_missed(self: &Arc<Self>, peers: &Peers, node: NodeProcess, changes: &[PathChange]) {
        let mut audience = peers.audience.lock();
        let has_fallen_silent = audience.record_missed(node, changes, BootTime::now());
        let peer = audience.address(node, clock::now());
        drop(audience);
        if has_fallen_silent {
            // Otherwise the writer's next look-up would wait for the node once more.
            if let Some(peer) = peer {
                peers.client.health(&peer).suspect();
            }
            tracing::warn!(node = %node.0, "a node does not confirm changes; writers go on without it until it answers");
            self.cluster.tasks.start(self.tell_when_back(node));
        }
    }

    /// Waits until the silent `node` answers or leaves. If it answers, announces again what it has missed: to all nodes,
    /// because any client may have asked this one meanwhile.
    fn tell_when_back(self: &Arc<Self>, node: NodeProcess) -> BoxFuture<'static, ()> {
        // The task must not keep the client alive.
        let this = Arc::downgrade(self);
        Box::pin(async move {
            while let Some(this) = this.upgrade()
                && let Some(peers) = &this.cluster.peers
            {
                let peer = peers.audience.lock().address(node, clock::now());
                if let Some(peer) = &peer
                    && !this.call_silent_node(peers, node, peer).await
                {
                    continue;
                }
                let missed = peers.audience.lock().take_missed(node);
                this.node_returns.send_replace(());
                if let (Some(missed), Some(_)) = (missed, peer) {
                    this.forget_at_nodes(None, std::slice::from_ref(&missed))
                        .await;
                    (this.observer)(missed);
                }
                return;
            }
        })
    }

    /// Sends the silent `node` an empty notice, and reports whether it answers.
    async fn call_silent_node(&self, peers: &Peers, node: NodeProcess, peer: &PeerAddr) -> bool {
        let notice = forget_notice(self.origin, &[], false);
        let calling = async {
            let deadline = clock::now() + self.cluster.timeouts().writer_patience();
            let has_answered = self.send_notice(peer, &notice, deadline).await.is_ok();
            if !has_answered {
                self.pause_before_retry(node, WRITER_RETRY).await;
            }
            has_answered
        };
        peers.audience.lock().record_call(node, BootTime::now());
        peers.client.repeat_dial(peer.id);
        keep_dialling(peers, node, calling).await
    }

    /// Waits for `longest` at most, and lets the next request try `node` although it has failed.
    async fn pause_before_retry(&self, (node, _): NodeProcess, longest: Duration) {
        sleep(WRITER_RETRY.min(longest)).await;
        if let Some(peers) = &self.cluster.peers {
            peers.client.end_pause(node);
        }
    }

    /// Sends `notice` to `peer`, once, and returns the calls that have to wait there. If the node has
    /// a later view, also learns the nodes in it.
    async fn send_notice(
        &self,
        peer: &PeerAddr,
        notice: &Notice,
        deadline: Instant,
    ) -> Result<Vec<u64>, ClientError> {
        let telling = async {
            let (waiting, epoch) = self.deliver(peer, notice, deadline).await?;
            let is_behind = |peers: &&Peers| peers.audience.lock().is_behind(epoch);
            if let Some(peers) = self.cluster.peers.as_ref().filter(is_behind) {
                let asking =
                    RosterQuestion::Present.ask(&peers.client, peer, epoch, deadline.into());
                let (epoch, roster) = Box::pin(asking).await?;
                peers.audience.lock().learn(epoch, roster, clock::now());
            }
            Ok(waiting)
        };
        telling.await.inspect_err(|error: &ClientError| {
            tracing::debug!(node = %peer.id, error = error as &dyn std::error::Error, "a node did not confirm a change");
        })
    }

    /// Sends `notice` to `peer`. Returns the numbers of the calls that have to wait, and its epoch.
    async fn deliver(
        &self,
        peer: &PeerAddr,
        notice: &Notice,
        deadline: Instant,
    ) -> Result<(Vec<u64>, Epoch), ClientError> {
        let ((), epoch) = match notice {
            Notice::Forget(call) => self.call_node(peer, call.clone(), deadline).await?,
            Notice::AwaitTurn(call) => return self.call_node(peer, call.clone(), deadline).await,
            Notice::Begin(call) if !call.turns.is_empty() => {
                return self.call_node(peer, call.clone(), deadline).await;
            }
            Notice::Begin(call) => {
                let call = Pending {
                    begun: call.begun.clone(),
                    ended: call.ended.clone(),
                    origin: call.origin,
                };
                self.call_node(peer, call, deadline).await?
            }
        };
        Ok((Vec::new(), epoch))
    }

    /// Sends `call` to `peer`. Returns its answer and its epoch.
    async fn call_node<C: NodeCall>(
        &self,
        peer: &PeerAddr,
        call: C,
        deadline: Instant,
    ) -> Result<(C::Answer, Epoch), ClientError> {
        let Some(peers) = &self.cluster.peers else {
            return Err(ClientError::no_such_node(peer.id));
        };
        let call = CallRequest::new(call, self.cluster.snapshot().view().epoch);
        let (answer, head) = peers.client.send_call(peer, &call, deadline.into()).await?;
        peers.report_epoch(head.epoch);
        Ok((answer, head.epoch))
    }
}

/// Awaits `calling`, a request to `node`. Until there is a connection, the node is dialled anew each
/// [`WRITER_RETRY`]: one attempt repeats its packets ever more rarely, and would find a node that
/// has come back only after its quarantine.
async fn keep_dialling<T>(peers: &Peers, node: NodeProcess, calling: impl Future<Output = T>) -> T {
    let mut calling = pin!(calling);
    loop {
        if let Ok(outcome) = timeout(WRITER_RETRY, &mut calling).await {
            return outcome;
        }
        peers.audience.lock().record_call(node, BootTime::now());
        peers.client.repeat_dial(node.0);
    }
}

/// Returns the request to forget what `changes` of the client `origin` concern. With `publish`, a
/// node's clients forget it too.
fn forget_notice(origin: u64, changes: &[PathChange], publish: bool) -> Notice {
    Notice::Forget(Forget {
        changes: changes.to_vec(),
        origin,
        publish,
    })
}
