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

use super::depth::{PIECE, PieceTime, RoundTrip};
use super::idle::MAX_IDLE;
use super::peer::PeerState;
use super::response::FetchedData;
use super::{CLOSE_CODE, ClientState};
use crate::quic::{MAX_FLOWS, QuicEndpoint};

/// The flows to one peer. Number 0 is its first connection, which is not kept here.
#[derive(Debug, Default)]
pub(super) struct Flows([Flow; MAX_FLOWS]);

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

    /// Puts a request for `len` bytes on the fastest flow that has room. If all are busy, takes the
    /// one with least to do, and also returns the number of a flow that the caller has to connect.
    fn choose(&mut self, len: u64, round_trip: &RoundTrip) -> (FlowUse, Option<usize>) {
        let is_open = |number: &usize| {
            let route = self.0[*number].route.as_ref();
            *number == 0 || route.is_some_and(|it| it.connection.close_reason().is_none())
        };
        let rank = |number: usize| {
            let load = &self.0[number].load;
            let in_flight = load.in_flight.load(Ordering::Relaxed);
            match in_flight < u64::from(round_trip.depth(&load.piece_time) * PIECE) {
                // A flow that has carried nothing still has a small congestion window.
                true if load.piece_time.micros() == 0 => (false, u64::MAX, number),
                true => (false, load.piece_time.micros().into(), number),
                false => (true, in_flight, number),
            }
        };
        let (is_busy, _, best) = (0..MAX_FLOWS)
            .filter(is_open)
            .map(rank)
            .min()
            .unwrap_or_default();
        let flow = &mut self.0[best];
        flow.load.in_flight.fetch_add(len, Ordering::Relaxed);
        let taken = FlowUse {
            route: flow.route.clone(),
            load: Arc::clone(&flow.load),
            len,
        };
        let new = (1..MAX_FLOWS).find(|number| is_busy && self.0[*number].used.is_none());
        for number in new.into_iter().chain([best]) {
            self.0[number].used = Some(Instant::now());
        }
        (taken, new)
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
    /// Chooses the flow for a read of `len` bytes. If all are busy, opens one for later reads.
    pub(super) fn choose_flow(
        self: &Arc<Self>,
        shared: &Arc<ClientState>,
        len: u32,
    ) -> Option<FlowUse> {
        let mut link = self.link.lock();
        let first = link.usable(&self.metrics)?.stable_id();
        let (taken, new) = link.flows.choose(len.into(), &self.round_trip);
        drop(link);
        if let Some(number) = new {
            let peer = Arc::clone(self);
            let client = Arc::clone(shared);
            shared.tasks.spawn(async move {
                let Some(route) = peer.dial_flow(&client, number).await else {
                    return debug!(node = %peer.node, "a further connection failed");
                };
                let mut link = peer.link.lock();
                // The flows end with the first connection.
                if link
                    .usable(&peer.metrics)
                    .is_some_and(|it| it.stable_id() == first)
                {
                    link.flows.0[number].route = Some(route);
                }
            });
        }
        Some(taken)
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
