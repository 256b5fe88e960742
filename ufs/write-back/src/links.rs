//! The calls that leave a process: to the leading coordinator, and to nodes. The simulation
//! answers them without sockets.

use std::fmt::Debug;
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use millpond_net::block_client::{BlockClient, PeerAddr, VerifiedData};
use millpond_net::control::ControlClient;
use millpond_proto::wire::frame::{NodeOp, NodeRequest};
use millpond_proto::wire::query::{PathQuery, encode};
use millpond_proto::{BlockId, Epoch, FileId, MountId, NodeId};
use millpond_write_log::{BatchAnswer, LogAnswer, LogCall, ShipperReport};
use tokio::time::Instant;

use crate::cluster::NodeCall;
use crate::failure::Result;

/// Longest time for a node's answer. Syncing a long shard takes a while; a dead node is noticed
/// much sooner, by its silence.
const CALL_TIMEOUT: Duration = Duration::from_secs(120);

/// The way to the leading coordinator.
#[async_trait]
pub(crate) trait LeaderLink: Debug + Send + Sync {
    /// Makes a [`LogCall::Sync`].
    async fn sync(&self, call: &LogCall) -> Result<LogAnswer>;

    /// Makes a [`LogCall::Batch`].
    async fn batch(&self, call: &LogCall) -> Result<BatchAnswer>;

    async fn report(&self, report: &ShipperReport) -> Result<()>;
}

/// The way to other nodes.
#[async_trait]
pub(crate) trait NodeLink: Debug + Send + Sync {
    /// Sends `call` to `peer`, which is a member of the view with `epoch`.
    async fn call(
        &self,
        peer: &PeerAddr,
        epoch: Epoch,
        mount: MountId,
        call: NodeCall,
        data: Option<&VerifiedData>,
    ) -> Result<Bytes>;

    /// Reports whether the last call to `node` has failed, so that the next ones fail at once.
    fn is_down(&self, node: NodeId) -> bool;

    /// Lets the next call try `node` although it is down.
    fn end_pause(&self, node: NodeId);
}

#[async_trait]
impl LeaderLink for ControlClient {
    async fn sync(&self, call: &LogCall) -> Result<LogAnswer> {
        Ok(self.write_back(call).await?)
    }

    async fn batch(&self, call: &LogCall) -> Result<BatchAnswer> {
        Ok(self.write_back(call).await?)
    }

    async fn report(&self, report: &ShipperReport) -> Result<()> {
        Ok(self.write_back(report).await?)
    }
}

#[async_trait]
impl NodeLink for BlockClient {
    async fn call(
        &self,
        peer: &PeerAddr,
        epoch: Epoch,
        mount: MountId,
        call: NodeCall,
        data: Option<&VerifiedData>,
    ) -> Result<Bytes> {
        let request = NodeRequest {
            len: data.map_or(0, |data| data.bytes.len() as u32),
            query: Some(PathQuery::WriteBack {
                mount,
                call: encode(&call)?,
            }),
            ..NodeRequest::new(NodeOp::Store, epoch, BlockId::new(FileId([0; 16]), 0))
        };
        let deadline = Instant::now() + CALL_TIMEOUT;
        let response = match data {
            Some(data) => {
                self.request_with_data(peer, &request, data, deadline)
                    .await?
            }
            None => self.request(peer, &request, deadline).await?,
        };
        Ok(response.read_data().await?.bytes)
    }

    fn is_down(&self, node: NodeId) -> bool {
        Self::is_down(self, node)
    }

    fn end_pause(&self, node: NodeId) {
        Self::end_pause(self, node);
    }
}
