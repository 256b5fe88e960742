//! Further QUIC connections to a peer from which much is read.
//!
//! Networks limit single flows: EC2 to 5 Gbit/s, and a bond to one of its links. So a busy client
//! reads from several UDP ports. An idle one has only its first connection, which also carries all
//! that is no block data.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use quinn::Connection;
use tokio::time::{Instant, timeout};
use tracing::debug;

use super::idle::MAX_IDLE;
use super::peer::PeerState;
use super::{CLOSE_CODE, ClientState};
use crate::quic::{MAX_FLOWS, QuicEndpoint};

/// Bytes in flight on each flow from which on another one is opened.
const BUSY_BYTES: u64 = 1 << 20;

/// The flows to one peer. Number 0 is its first connection, which is not kept here.
#[derive(Debug, Default)]
pub(super) struct Flows([Flow; MAX_FLOWS]);

#[derive(Debug, Default)]
struct Flow {
    route: Option<FlowRoute>,
    in_flight: Arc<AtomicU64>,
    /// The time of its last use or attempt to connect; `None` if that is long ago.
    used: Option<Instant>,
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
    in_flight: Arc<AtomicU64>,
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
                flow.route = None;
            }
        }
    }

    /// Puts a request for `len` bytes on the flow that has least to do. If even that is busy, also
    /// returns the number of a flow that the caller has to connect.
    fn choose(&mut self, len: u64) -> (FlowUse, Option<usize>) {
        let is_open = |number: &usize| {
            let route = self.0[*number].route.as_ref();
            *number == 0 || route.is_some_and(|it| it.connection.close_reason().is_none())
        };
        let load = |number: &usize| self.0[*number].in_flight.load(Ordering::Relaxed);
        let best = (0..MAX_FLOWS).filter(is_open).min_by_key(load).unwrap_or(0);
        let flow = &mut self.0[best];
        let is_busy = flow.in_flight.fetch_add(len, Ordering::Relaxed) >= BUSY_BYTES;
        let taken = FlowUse {
            route: flow.route.clone(),
            in_flight: Arc::clone(&flow.in_flight),
            len,
        };
        let new = (1..MAX_FLOWS).find(|number| is_busy && self.0[*number].used.is_none());
        for number in new.into_iter().chain([best]) {
            self.0[number].used = Some(Instant::now());
        }
        (taken, new)
    }
}

impl Drop for FlowUse {
    fn drop(&mut self) {
        self.in_flight.fetch_sub(self.len, Ordering::Relaxed);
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
        let (taken, new) = link.flows.choose(len.into());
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
