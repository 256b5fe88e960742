//! Reads blocks that other nodes hold.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use async_trait::async_trait;
use parking_lot::Mutex;
use tokio::time::timeout;

use millpond_net::NetError;
use millpond_net::block_client::{BlockClient, PeerAddr};
use millpond_proto::wire::frame::{NodeOp, NodeRequest};
use millpond_proto::{ErrorKind, NodeId};
use millpond_store::Block;

use crate::fill::{FillJob, Peek};
use crate::view::CurrentView;

/// Longest time that a node may take to answer whether it holds a block, which needs two look-ups in memory. If it
/// takes longer, the node is overloaded, and the UFS is faster.
const ANSWER_TIMEOUT: Duration = Duration::from_millis(500);

/// The same for a node that has missed that time, and not answered since.
// When a node hangs, its readers turn to the others, which ask it for each of its blocks.
const SUSPECT_TIMEOUT: Duration = Duration::from_millis(20);

/// Time after which such a node gets [`ANSWER_TIMEOUT`] again, since a distant one never answers in less.
const SUSPICION: Duration = Duration::from_secs(10);

/// Reads blocks from the nodes of the present cluster view.
#[derive(Debug)]
pub struct PeerBlocks {
    client: BlockClient,
    view: Arc<CurrentView>,
    suspects: Mutex<Suspects>,
}

impl PeerBlocks {
    /// Creates a reader that sends its requests through `client`.
    pub fn new(client: BlockClient, view: Arc<CurrentView>) -> Self {
        Self {
            client,
            view,
            suspects: Mutex::default(),
        }
    }
}

/// The nodes that have missed [`ANSWER_TIMEOUT`] and not answered since, and when they missed it.
#[derive(Debug, Default)]
struct Suspects(HashMap<NodeId, Instant>);

impl Suspects {
    /// Returns the time that `node` has for an answer.
    fn patience(&mut self, node: NodeId, now: Instant) -> Duration {
        self.0.retain(|_, since| now < *since + SUSPICION);
        match self.0.contains_key(&node) {
            true => SUSPECT_TIMEOUT,
            false => ANSWER_TIMEOUT,
        }
    }

    /// Records that `node` did not answer within `waited`.
    fn missed(&mut self, node: NodeId, waited: Duration, now: Instant) {
        if waited >= ANSWER_TIMEOUT {
            self.0.insert(node, now);
        }
    }

    fn answered(&mut self, node: NodeId) {
        self.0.remove(&node);
    }
}

#[async_trait]
impl Peek for PeerBlocks {
    async fn peek(
        &self,
        node: NodeId,
        job: &FillJob,
        deadline: Instant,
    ) -> Result<Block, ErrorKind> {
        let placement = self.view.load();
        let member = placement.view().member(node);
        let peer = PeerAddr {
            id: node,
            addr: member.ok_or(ErrorKind::NotFound)?.addr.clone(),
        };
        let request = NodeRequest {
            len: job.block_len(),
            file_size: job.file_size,
            // A peek never makes the other node fill the block. Two nodes could otherwise wait for each other.
            ..NodeRequest::new(NodeOp::Peek, placement.epoch(), job.block)
        };
        let answer = self.client.request(&peer, &request, deadline.into());
        let patience = self.suspects.lock().patience(node, Instant::now());
        let Ok(response) = timeout(patience, answer).await else {
            self.suspects.lock().missed(node, patience, Instant::now());
            return Err(ErrorKind::Timeout);
        };
        if matches!(response, Ok(_) | Err(NetError::Refused { .. })) {
            self.suspects.lock().answered(node);
        }
        let response = response.map_err(|error| error.kind())?;
        // A longer answer is not worth receiving: only the whole block can be stored.
        if response.head.data_len != job.block_len() {
            return Err(ErrorKind::Internal);
        }
        let data = response.read_data().await.map_err(|error| error.kind())?;
        Block::verified(data.bytes, data.checksums).ok_or(ErrorKind::Internal)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_one_fill_waits_long_for_a_hanging_node() {
        let (node, start) = (NodeId(1), Instant::now());
        let mut suspects = Suspects::default();
        suspects.missed(node, ANSWER_TIMEOUT, start);
        assert_eq!(suspects.patience(node, start), SUSPECT_TIMEOUT);
        assert_eq!(suspects.patience(NodeId(2), start), ANSWER_TIMEOUT);
        suspects.missed(node, SUSPECT_TIMEOUT, start + SUSPICION / 2);
        assert_eq!(suspects.patience(node, start + SUSPICION), ANSWER_TIMEOUT);

        suspects.missed(node, ANSWER_TIMEOUT, start);
        suspects.answered(node);
        assert_eq!(suspects.patience(node, start), ANSWER_TIMEOUT);
    }
}
