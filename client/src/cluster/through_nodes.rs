//! Stores for which this client has no credentials. The cache nodes make its calls.

use std::sync::{Arc, Weak};
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use millpond_net::NetError;
use millpond_net::block_client::{PeerAddr, VerifiedData};
use millpond_proto::checksum::page_checksums;
use millpond_proto::wire::frame::{NodeOp, NodeRequest};
use millpond_proto::wire::query::{PathQuery, encode, split};
use millpond_proto::{BlockId, ErrorKind, FileId, MountId, NodeId, compiled_once};
use millpond_ufs::remote::{CallCarrier, CarriedCall, RemoteAnswer, RemoteCall};
use tokio::time::{Instant, sleep};

use crate::cluster::ClusterService;

/// Longest time for the answer of one node.
// A node waits up to 20 s for memory, receives the data, and reports 15 s later that it is still
// busy with the call.
const ANSWER_WITHIN: Duration = Duration::from_secs(60);

/// Time for which nodes are asked again after all of them failed.
// The client has no other way to the store.
const PATIENCE: Duration = Duration::from_secs(15);

/// Time for which a change is offered again to nodes that answer, but have no room for it yet.
// They are busy with earlier calls, often those of the same save.
const BUSY_PATIENCE: Duration = Duration::from_mins(10);

/// Pause after all nodes have failed.
const PAUSE: Duration = Duration::from_millis(200);

/// Carries calls on the store of one mount to the cache nodes.
// It works below the `Ufs` trait, so that a client without credentials lists, writes and renames by the same code as
// any other.
#[derive(Debug)]
pub(crate) struct ThroughNodes {
    pub(super) service: Weak<ClusterService>,
    pub(super) mount: MountId,
}

#[async_trait]
impl CallCarrier for ThroughNodes {
    async fn carry(
        &self,
        by: Option<u64>,
        call: &RemoteCall,
        data: Bytes,
    ) -> Result<CarriedCall, (ErrorKind, String)> {
        // An upload stays with the node `by` where it began, since only that node knows its parts.
        let unavailable = |why: &str| (ErrorKind::Unavailable, why.to_owned());
        let service = self
            .service
            .upgrade()
            .ok_or_else(|| unavailable("the client ends"))?;
        let body = encode(call).map_err(|e| (ErrorKind::Invalid, e.to_string()))?;
        let query = PathQuery::Store {
            mount: self.mount,
            call: body,
        };
        let checksums = page_checksums(&data);
        let data = VerifiedData {
            bytes: data,
            checksums,
        };
        let began = Instant::now();
        let mut last = unavailable("no cache node is in service");
        loop {
            let mut patience = by.map_or(PATIENCE, |_| Duration::ZERO);
            for node in service.nodes_to_ask(by) {
                match service.call_store(&node, query.clone(), &data).await {
                    Ok(carried) => return Ok(carried),
                    Err(error) => {
                        let may_go_on = !call.changes() || was_not_executed(&error);
                        last = (error.kind(), error.to_string());
                        if !may_go_on || !may_succeed_elsewhere(error.kind()) {
                            return Err(last);
                        }
                        if call.changes() && error.kind() == ErrorKind::Busy {
                            patience = BUSY_PATIENCE;
                        }
                    }
                }
            }
            if began.elapsed() >= patience {
                let (kind, why) = last;
                let why = format!(
                    "{why}; this client reaches the store through cache nodes alone (nodes_only)"
                );
                return Err((kind, why));
            }
            sleep(PAUSE).await;
        }
    }
}

impl ClusterService {
    /// Returns the nodes to ask: only `by` if it is given, otherwise all in random order, unreachable ones last.
    pub(super) fn nodes_to_ask(&self, by: Option<u64>) -> Vec<PeerAddr> {
        let snapshot = self.snapshot();
        if let Some(by) = by {
            return snapshot.peer(NodeId(by)).into_iter().collect();
        }
        let serving = snapshot.view().serving();
        let mut nodes: Vec<PeerAddr> = serving.filter_map(|m| snapshot.peer(m.id)).collect();
        if !nodes.is_empty() {
            // This spreads the calls over all nodes.
            let first = rand::random::<u32>() as usize % nodes.len();
            nodes.rotate_left(first);
        }
        let is_down = |node: &PeerAddr| {
            let peers = self.peers.as_ref();
            peers.is_some_and(|peers| peers.client.is_down(node.id))
        };
        // This sort is stable, so the random order remains among the nodes that can be reached.
        nodes.sort_by_key(is_down);
        nodes
    }

    /// Sends one call on a store to `node`, and returns its answer.
    #[compiled_once]
    pub(crate) async fn call_store(
        self: &Arc<Self>,
        node: &PeerAddr,
        query: PathQuery,
        data: &VerifiedData,
    ) -> Result<CarriedCall, NetError> {
        let Some(peers) = &self.peers else {
            return Err(NetError::Undelivered("there is no cluster".into()));
        };
        let epoch = self.snapshot().view().epoch;
        let request = NodeRequest {
            len: data.bytes.len() as u32,
            query: Some(query),
            ..NodeRequest::new(NodeOp::Store, epoch, BlockId::new(FileId([0; 16]), 0))
        };
        let deadline = Instant::now() + ANSWER_WITHIN;
        let response = match data.bytes.is_empty() {
            true => peers.client.request(node, &request, deadline).await?,
            false => {
                let client = &peers.client;
                client
                    .request_with_data(node, &request, data, deadline)
                    .await?
            }
        };
        peers.report_epoch(response.head.epoch);
        let data = response.read_data().await?.bytes;
        let malformed = |source| NetError::Frame {
            node: node.id,
            source,
        };
        let (answer, rest) = split::<RemoteAnswer>(&data).map_err(malformed)?;
        Ok(CarriedCall {
            by: node.id.0,
            answer,
            data: data.slice(data.len() - rest..),
        })
    }
}

/// Reports whether the node certainly did not carry out the call.
// A call that changes something may only be repeated at another node if the first one did nothing.
const fn was_not_executed(error: &NetError) -> bool {
    matches!(
        error,
        NetError::Connect { .. }
            | NetError::Down { .. }
            | NetError::Refused {
                kind: ErrorKind::Busy | ErrorKind::Unavailable,
                ..
            }
    )
}

/// Reports whether another node may succeed after this failure.
const fn may_succeed_elsewhere(kind: ErrorKind) -> bool {
    matches!(
        kind,
        ErrorKind::Busy
            | ErrorKind::Unavailable
            | ErrorKind::Timeout
            | ErrorKind::Corrupt
            | ErrorKind::Internal
            // During an upgrade, a node may not know the call or the kind of store.
            | ErrorKind::Invalid
            | ErrorKind::Unsupported
    )
}
