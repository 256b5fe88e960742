//! The cache nodes: connections to them, and how fast and how reliably each one answers.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use millpond_net::block_client::{BlockClient, LONGEST_STALL, PeerAddr};
use millpond_net::clock;
use millpond_net::control::{ControlClient, ViewWatch};
use millpond_net::roster;
use millpond_net::{NetError, cpu_shortage};
use millpond_proto::wire::frame::{NodeEffort, NodeRequest, Tier};
use millpond_proto::{ClusterView, Epoch, NodeId};
use parking_lot::Mutex;

use crate::cluster::bypass::BypassPolicy;
use crate::cluster::replicas::HotFiles;
use crate::cluster::silence::{NodeSilence, StallOutlook};
use crate::coherence::writer::Audience;

/// A late node is pinged no earlier than this.
const EARLIEST_PING: Duration = Duration::from_millis(10);

/// A late node is probed no earlier than this.
// A hedge after a fixed time would read the block from the store again whenever the owner's first fill is merely slow.
// So the client first asks whether the node responds, which costs the node a look into its index.
const LEAST_PATIENCE: Duration = Duration::from_millis(250);

/// A late node is probed no later than this, however slow it was before.
const MOST_PATIENCE: Duration = Duration::from_millis(500);

/// Shortest time that a responsive node gets before the store is asked as well.
// It may be waiting for the store on behalf of all clients: a second request would double the store's work.
const LEAST_SLOW: Duration = Duration::from_secs(3);

/// Longest time that a responsive node gets before the store is asked as well.
const MOST_SLOW: Duration = Duration::from_secs(15);

/// Longest wait for the answer to a probe.
pub(crate) const PROBE_WAIT: Duration = Duration::from_millis(300);

/// Longest wait for the answer to a probe of a node that is already suspected to be frozen.
// One reader has already waited for this node in vain. For the next ones the store is asked almost at once.
const PROBATION: Duration = Duration::from_millis(50);

/// Shortest stall by which a node shows that it is short of CPU time.
const NOTABLE_STALL: Duration = Duration::from_millis(200);

/// Answers of a node that are remembered.
const RECENT: usize = 64;

/// The answer of a node to a probe.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum ProbeAnswer {
    /// The node responds, and holds the block in this tier.
    Holds(Tier),
    /// The node responds, and does not hold the block yet.
    Responds,
    /// The node cannot be reached.
    Failed,
}

/// The client's connections to the cache nodes.
pub(crate) struct Peers {
    /// The nodes that are told of changes.
    pub(crate) audience: Mutex<Audience>,
    pub(crate) client: BlockClient,
    pub(crate) write_back: Arc<millpond_write_back::Cluster>,
    watch: ViewWatch,
    recent: Mutex<HashMap<NodeId, NodeLatency>>,
    /// Nodes that did not respond at some time.
    silent: Mutex<HashMap<NodeId, NodeSilence>>,
    /// Decides which nodes are bypassed because the store is faster.
    pub(crate) bypasses: Mutex<BypassPolicy>,
    /// Files whose blocks several nodes serve.
    pub(crate) hot: HotFiles,
}

impl Peers {
    /// Returns the connections of a client that follows the views of `watch`.
    pub(crate) fn new(client: BlockClient, watch: ViewWatch) -> Self {
        let mut audience = Audience::default();
        if let Some(routing) = watch.current() {
            audience.follow_view(
                routing.view.epoch,
                roster::of_view(&routing.view),
                clock::now(),
            );
        }
        Self {
            audience: Mutex::new(audience),
            write_back: millpond_write_back::Cluster::new(&watch, client.clone()),
            client,
            watch,
            recent: Mutex::default(),
            silent: Mutex::default(),
            bypasses: Mutex::default(),
            hot: HotFiles::default(),
        }
    }

    /// Reports an epoch that a node named. If it is newer than the current view, the client asks the coordinators.
    pub(crate) fn report_epoch(&self, epoch: Epoch) {
        self.watch.hint(epoch);
    }

    /// Returns the connection to the coordinators.
    pub(crate) const fn control(&self) -> &ControlClient {
        self.watch.control()
    }

    /// Reports whether a coordinator is connected.
    pub(crate) fn is_live(&self) -> bool {
        self.watch.is_live()
    }

    /// Records that `node` took `took` to send a piece, and that it responds.
    pub(crate) fn record_latency(&self, node: NodeId, took: Duration) {
        self.recent.lock().entry(node).or_default().add(took);
        self.record_response(node);
    }

    /// Records that `node` responds, so that it is no longer suspected to be frozen.
    pub(crate) fn record_response(&self, node: NodeId) {
        if let Some(silence) = self.silent.lock().get_mut(&node) {
            silence.record_response(clock::now());
        }
    }

    /// Counts a request to `node` as in flight until the returned value is dropped.
    pub(crate) fn start_request(&self, node: NodeId) -> InFlightRequest {
        // The request keeps the counter itself: when it ends, its node may have left, and the entry be gone.
        let all = Arc::clone(&self.recent.lock().entry(node).or_default().under_way);
        let before = all.fetch_add(1, Ordering::Relaxed);
        InFlightRequest { all, before }
    }

    /// Returns how many requests are in flight to `node`.
    pub(crate) fn in_flight(&self, node: NodeId) -> u32 {
        let recent = self.recent.lock();
        let load = |r: &NodeLatency| r.under_way.load(Ordering::Relaxed);
        recent.get(&node).map_or(0, load)
    }

    /// Records that `node` did not respond, so that it is suspected to be frozen.
    pub(crate) fn suspect(&self, node: NodeId) {
        (self.silent.lock().entry(node).or_default()).suspect(clock::now());
    }

    /// Records that the process of `node` exists but sends nothing, and returns what to expect of it.
    pub(crate) fn record_stall(&self, node: NodeId) -> StallOutlook {
        let is_shared = cpu_shortage::is_short();
        (self.silent.lock().entry(node).or_default()).record_stall(clock::now(), is_shared)
    }

    /// Records the account that `node` has given of a request, which tells if it is short of CPU time.
    pub(crate) fn record_effort(&self, node: NodeId, effort: NodeEffort) {
        if (NOTABLE_STALL..LONGEST_STALL).contains(&Duration::from_micros(effort.stalled_us.into()))
        {
            (self.silent.lock().entry(node).or_default()).record_recovery(clock::now());
        }
    }

    /// Records that `node` has answered a question about a path.
    pub(crate) fn record_answer(&self, node: NodeId) {
        if let Some(silence) = self.silent.lock().get_mut(&node) {
            silence.record_answer();
        }
    }

    /// Records that `node` has refused a question about a path as busy. Reports whether it is worth asking again.
    pub(crate) fn record_refusal(&self, node: NodeId) -> bool {
        let passes = (self.silent.lock().entry(node).or_default()).record_refusal(clock::now());
        passes || cpu_shortage::is_short()
    }

    /// Reports whether `node`, which responds, is late because it has too much to do: it delivers other data, or it or
    /// this process is short of CPU time. The store is then asked in its place only within the budget.
    pub(crate) fn is_overloaded(&self, node: NodeId) -> bool {
        let has_recovered = |it: &NodeSilence| it.has_recovered(clock::now());
        self.client.is_delivering(node)
            || cpu_shortage::is_short()
            || self.silent.lock().get(&node).is_some_and(has_recovered)
    }

    /// Reports whether this process or any node is short of CPU time.
    pub(crate) fn is_any_starved(&self) -> bool {
        let has_recovered = |it: &NodeSilence| it.has_recovered(clock::now());
        cpu_shortage::is_short() || self.silent.lock().values().any(has_recovered)
    }

    /// Returns the time that a node has for its answer to a probe; less if it `was_suspect`.
    pub(crate) fn probe_wait(&self, was_suspect: bool) -> Duration {
        let wait = if was_suspect { PROBATION } else { PROBE_WAIT };
        match cpu_shortage::is_short() {
            true => wait * cpu_shortage::STRETCH,
            false => wait,
        }
    }

    /// Sends the probe `request` to `peer`. Unless the answer comes early in `wait`, also finds out whether its port
    /// accepts connections.
    // The caller limits the wait. With a deadline of its own the probe would fail while this process gets no CPU time,
    // although the answer has arrived.
    pub(crate) async fn probe(
        &self,
        peer: &PeerAddr,
        request: &NodeRequest,
        wait: Duration,
        deadline: tokio::time::Instant,
    ) -> ProbeAnswer {
        let mut asking = std::pin::pin!(self.client.request(peer, request, deadline));
        let answer = match tokio::time::timeout(wait / 4, &mut asking).await {
            Ok(answer) => answer,
            Err(_) => self.client.knock_during(peer, asking).await,
        };
        match answer {
            Ok(response) => {
                self.record_effort(peer.id, response.head.effort);
                match response.head.tier {
                    Tier::None => ProbeAnswer::Responds,
                    tier => ProbeAnswer::Holds(tier),
                }
            }
            // Any answer shows that the node responds, even a refusal.
            Err(NetError::Refused { .. } | NetError::Reset { .. }) => ProbeAnswer::Responds,
            Err(_) => ProbeAnswer::Failed,
        }
    }

    /// Reports whether `node` is suspected to be frozen: it did not respond lately, and has not answered since.
    pub(crate) fn is_suspect(&self, node: NodeId) -> bool {
        // One reader found that out, so that others need not wait as long as it did.
        let silent = self.silent.lock();
        silent
            .get(&node)
            .is_some_and(|it| it.is_suspect(clock::now()))
    }

    /// Returns the times after which a late `peer` is first pinged, and probed. Both are twice as long as it usually
    /// takes, within their own limits.
    pub(crate) fn ping_and_probe_after(&self, peer: &PeerAddr) -> (Duration, Duration) {
        let late = self.p95(peer.id) * 2;
        (
            late.max(EARLIEST_PING),
            late.clamp(LEAST_PATIENCE, MOST_PATIENCE),
        )
    }

    /// Returns how long after its answer to a probe a late `peer` has, before the store is asked as well.
    pub(crate) fn hedge_after(&self, peer: &PeerAddr) -> Duration {
        (self.p95(peer.id) * 4).clamp(LEAST_SLOW, MOST_SLOW)
    }

    /// Returns the nodes that are bypassed because the store is faster.
    pub(crate) fn bypassed_nodes(&self) -> Vec<NodeId> {
        self.bypasses.lock().bypassed_nodes()
    }

    /// Returns the 95th percentile of the latest response times of `node`; zero if there are none.
    fn p95(&self, node: NodeId) -> Duration {
        self.recent
            .lock()
            .get(&node)
            .map_or(Duration::ZERO, NodeLatency::p95)
    }

    /// Forgets nodes that are not in service in `view`, and mounts that it lacks.
    pub(crate) fn retain(&self, before: &ClusterView, view: &ClusterView) {
        self.audience
            .lock()
            .follow_view(view.epoch, roster::of_view(view), clock::now());
        let serves = |id| {
            view.member(id).is_some_and(|member| member.state.serves())
                && !roster::was_restarted(id, before, view)
        };
        self.client.retain(serves);
        self.recent.lock().retain(|id, _| serves(*id));
        self.silent.lock().retain(|id, _| serves(*id));
        let is_mounted = |mount| view.mounts.by_id(mount).is_some();
        self.bypasses.lock().retain(serves, is_mounted);
    }

    /// Stops following the coordinators, so that their shutdown is not reported as a failure.
    pub(crate) async fn stop_watching(&self) {
        self.watch.stop().await;
    }

    /// Closes all connections.
    pub(crate) async fn shutdown(&self) {
        self.client.clone().shutdown().await;
    }
}

millpond_proto::debug_fields!(Peers { client });

/// The latest response times of one node.
#[derive(Debug, Default)]
struct NodeLatency {
    micros: Vec<u32>,
    next: usize,
    /// Requests for data that are in flight.
    under_way: Arc<AtomicU32>,
}

/// A request in flight to a node, until this is dropped.
#[derive(Debug)]
pub(crate) struct InFlightRequest {
    all: Arc<AtomicU32>,
    before: u32,
}

impl InFlightRequest {
    /// Returns the average number of requests in flight to the node, this one included, since this one began.
    pub(crate) fn average_load(&self) -> u32 {
        (self.before + 1).midpoint(self.all.load(Ordering::Relaxed))
    }
}

impl Drop for InFlightRequest {
    fn drop(&mut self) {
        self.all.fetch_sub(1, Ordering::Relaxed);
    }
}

impl NodeLatency {
    /// Records a response time, in place of the oldest.
    fn add(&mut self, took: Duration) {
        let micros = u32::try_from(took.as_micros()).unwrap_or(u32::MAX);
        if self.micros.len() < RECENT {
            self.micros.push(micros);
        } else {
            self.micros[self.next] = micros;
        }
        self.next = (self.next + 1) % RECENT;
    }

    /// Returns the 95th percentile of the recorded times.
    fn p95(&self) -> Duration {
        // Each request asks for this under a lock, so only the few slowest are sorted.
        let mut slowest = [0; RECENT / 20 + 1];
        for &micros in &self.micros {
            if micros > slowest[0] {
                slowest[0] = micros;
                slowest.sort_unstable();
            }
        }
        Duration::from_micros(slowest[RECENT / 20 - self.micros.len() / 20].into())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_95th_percentile_is_that_of_the_latest_answers() {
        let mut recent = NodeLatency::default();
        assert_eq!(recent.p95(), Duration::ZERO);
        for ms in 1..=100 {
            recent.add(Duration::from_millis(ms));
        }
        // The last 64 are 37..=100; the 61st of them is 97.
        assert_eq!(recent.p95(), Duration::from_millis(97));
    }
}
