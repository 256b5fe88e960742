//! Further QUIC connections to a peer from which much is read.
//!
//! Networks limit single flows: EC2 to 5 Gbit/s, and a bond to one of its links. So a busy client
//! reads from several UDP ports. An idle one has only its first connection, which also carries all
//! that is no block data.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use millpond_proto::wire::frame::Tier;
use quinn::Connection;
use tokio::time::{Instant, timeout};
use tracing::debug;

use super::depth::{PIECE, PathTimes, PieceTime};
use super::idle::MAX_IDLE;
use super::peer::PeerState;
use super::response::FetchedData;
use super::tcp::DIAL_PATIENCE;
use super::{BlockClient, CLOSE_CODE, ClientState};
use crate::quic::{MAX_FLOWS, QuicEndpoint};

/// A client may have one endpoint for so many bytes of its memory, and at least [`MIN_ENDPOINTS`].
/// Each flow to a node needs another one.
// An endpoint takes up to 2 MiB for the packets that it receives.
const MEMORY_PER_ENDPOINT: u64 = 32 << 20;
const MIN_ENDPOINTS: usize = 8;

/// The flows to all nodes together, for each of those endpoints.
// Many nodes give many flows by themselves. And each has to take those of thousands of loaders.
const FLOWS_PER_ENDPOINT: usize = 8;

/// The flows to each node that a client may have in any cluster.
const MIN_FLOWS: usize = 2;

impl BlockClient {
    /// Limits the flows to those that suit a process with `memory` bytes which reads from `nodes`.
    pub fn limit_flows(&self, memory: u64, nodes: usize) {
        let flows = flows_per_node(memory, nodes);
        self.shared.max_flows.store(flows, Ordering::Relaxed);
    }
}

fn flows_per_node(memory: u64, nodes: usize) -> usize {
    let endpoints = MIN_ENDPOINTS.max((memory / MEMORY_PER_ENDPOINT) as usize);
    (endpoints * FLOWS_PER_ENDPOINT / nodes.max(1)).clamp(MIN_FLOWS, endpoints.min(MAX_FLOWS))
}

/// The flows to one peer. Number 0 is its first connection, which is not kept here.
#[derive(Debug)]
pub(super) struct Flows(Vec<Flow>);

#[derive(Debug, Default)]
struct Flow {
    route: Option<FlowRoute>,
    load: Arc<FlowLoad>,
    /// The time of its last use or attempt to connect; `None` if that is long ago.
    used: Option<Instant>,
}

#[derive(Debug, Default)]
struct FlowLoad {
    /// Bytes that were requested and have not arrived.
    in_flight: AtomicU64,
    piece_time: PieceTime,
}

/// A further connection, and the endpoint in whose task it runs.
#[derive(Debug, Clone)]
pub(super) struct FlowRoute {
    pub(super) connection: Connection,
    pub(super) endpoint: Arc<QuicEndpoint>,
}

/// A request on a flow. Its bytes count as in flight until this is dropped.
#[derive(Debug)]
pub(super) struct FlowUse {
    /// `None` for the first connection.
    pub(super) route: Option<FlowRoute>,
    load: Arc<FlowLoad>,
    len: u64,
}

impl Default for Flows {
    fn default() -> Self {
        Self(vec![Flow::default()])
    }
}

impl Flows {
    /// Returns the further connections.
    pub(super) fn connections(&self) -> impl Iterator<Item = &Connection> {
        self.0
            .iter()
            .filter_map(|flow| Some(&flow.route.as_ref()?.connection))
    }

    /// Closes the further connections. Requests on them fail.
    pub(super) fn close(&self, why: &[u8]) {
        self.connections().for_each(|it| it.close(CLOSE_CODE, why));
    }

    /// Drops the connections that were not used lately, and lets failed ones be tried again.
    pub(super) fn drop_idle(&mut self) {
        for flow in &mut self.0 {
            if flow
                .used
                .take_if(|used| used.elapsed() > MAX_IDLE)
                .is_some()
            {
                *flow = Flow::default();
            }
        }
    }

    /// Returns the number of the fastest open flow that has room, or else of the one with least to
    /// do. Also returns whether it has room.
    fn best(&self, times: &PathTimes) -> (usize, bool) {
        let is_open = |number: &usize| {
            let route = self.0[*number].route.as_ref();
            *number == 0 || route.is_some_and(|it| it.connection.close_reason().is_none())
        };
        let rank = |number: usize| {
            let load = &self.0[number].load;
            let in_flight = load.in_flight.load(Ordering::Relaxed);
            match in_flight < u64::from(times.depth(&load.piece_time) * PIECE) {
                // A flow that has carried nothing still has a small congestion window.
                true if load.piece_time.micros() == 0 => (false, u64::MAX, number),
                true => (false, load.piece_time.micros().into(), number),
                false => (true, in_flight, number),
            }
        };
        let ranks = (0..self.0.len()).filter(is_open).map(rank);
        let (is_busy, _, best) = ranks.min().unwrap_or_default();
        (best, !is_busy)
    }

    /// Returns the number of a flow below `limit` that is neither open nor was tried lately.
    fn unused(&mut self, limit: usize) -> Option<usize> {
        let number = (1..limit).find(|it| self.0.get(*it).is_none_or(|it| it.used.is_none()))?;
        if number == self.0.len() {
            self.0.push(Flow::default());
        }
        Some(number)
    }

    /// Puts a request for `len` bytes on the flow `number`.
    fn take(&mut self, number: usize, len: u32) -> FlowUse {
        let flow = &mut self.0[number];
        flow.used = Some(Instant::now());
        flow.load.in_flight.fetch_add(len.into(), Ordering::Relaxed);
        FlowUse {
            route: flow.route.clone(),
            load: Arc::clone(&flow.load),
            len: len.into(),
        }
    }
}

impl FlowUse {
    /// Records that the request `took` so long, unless it has waited for the store.
    pub(super) fn record(&self, fetched: &FetchedData, took: Duration) {
        if matches!(fetched.head.tier, Tier::Memory | Tier::Disk) {
            self.load.piece_time.record(fetched, took);
        }
    }
}

impl Drop for FlowUse {
    fn drop(&mut self) {
        self.load.in_flight.fetch_sub(self.len, Ordering::Relaxed);
    }
}

impl PeerState {
    /// Chooses the flow for a read of `len` bytes. If all are busy, opens another one and waits a
    /// moment for it. Returns `None` if the peer has no connection yet.
    pub(super) async fn choose_flow(
        self: &Arc<Self>,
        shared: &Arc<ClientState>,
        len: u32,
    ) -> Option<FlowUse> {
        let (mut taken, opening) = {
            let mut link = self.link.lock();
            let first = link.usable(&self.metrics)?.stable_id();
            let (best, has_room) = link.flows.best(&self.times);
            // Reads that wait for the store leave their flows idle.
            let needs_more = !has_room && !self.is_filling.load(Ordering::Relaxed);
            let limit = shared.max_flows.load(Ordering::Relaxed);
            let Some(new) = needs_more.then(|| link.flows.unused(limit)).flatten() else {
                return Some(link.flows.take(best, len));
            };
            let opening = Arc::clone(self).open_flow(Arc::clone(shared), new, first);
            (link.flows.take(new, len), shared.tasks.spawn(opening))
        };
        if let Ok(Ok(Some(route))) = timeout(DIAL_PATIENCE, opening).await {
            taken.route = Some(route);
            return Some(taken);
        }
        let flows = &mut self.link.lock().flows;
        Some(flows.take(flows.best(&self.times).0, len))
    }

    /// Connects the flow `number`, and keeps it if the connection with the id `first` is still open.
    async fn open_flow(
        self: Arc<Self>,
        shared: Arc<ClientState>,
        number: usize,
        first: usize,
    ) -> Option<FlowRoute> {
        let Some(route) = self.dial_flow(&shared, number).await else {
            debug!(node = %self.node, "a further connection failed");
            return None;
        };
        let mut link = self.link.lock();
        link.usable(&self.metrics)
            .filter(|it| it.stable_id() == first)?;
        link.flows.0.get_mut(number)?.route = Some(route.clone());
        Some(route)
    }

    async fn dial_flow(&self, shared: &ClientState, number: usize) -> Option<FlowRoute> {
        let endpoint = Arc::new(shared.endpoint.for_flow(self.node, number)?.clone());
        let dialling = self.dial_quic(shared, &endpoint);
        let connection = timeout(shared.config.connect_timeout, dialling)
            .await
            .ok()?
            .ok()?;
        Some(FlowRoute {
            connection,
            endpoint,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_loader_has_few_flows_to_each_of_many_nodes() {
        let flows = |memory| [0, 3, 50, 200].map(|nodes| flows_per_node(memory, nodes));
        assert_eq!(flows(256 << 20), [8, 8, 2, 2]);
        assert_eq!(flows(1 << 30), [32, 32, 5, 2]);
        assert_eq!(flows(16 << 30), [32, 32, 32, 20]);
    }
}
