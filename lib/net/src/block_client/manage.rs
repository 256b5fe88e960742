//! Calls that inspect or change a node's cache.

use std::time::Duration;

use millpond_proto::wire::frame::{NodeOp, NodeRequest};
use millpond_proto::wire::manage::CacheCall;
use millpond_proto::wire::query::{self, MAX_ANSWER_LEN, PathQuery};
use millpond_proto::{BlockId, Epoch, FileId, MountId};
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::time::Instant;

use super::{BlockClient, PeerAddr};
use crate::NetError;

impl BlockClient {
    /// Sends `call` to `peer`, and waits at most `patience` for the answer, whose type [`CacheCall`] names.
    ///
    /// # Errors
    /// The errors of [`request`](Self::request). A node of a release without these calls answers `Invalid`.
    pub async fn manage<T: DeserializeOwned>(
        &self,
        peer: &PeerAddr,
        call: CacheCall,
        patience: Duration,
    ) -> Result<T, NetError> {
        self.send_call(peer, PathQuery::Manage(call), patience)
            .await
    }

    /// Does the same as [`manage`](Self::manage) with a `TreeCall` of `millpond-names` about `mount`.
    ///
    /// # Errors
    /// The same.
    pub async fn manage_trees<T: DeserializeOwned>(
        &self,
        peer: &PeerAddr,
        mount: MountId,
        call: &(impl Serialize + Sync),
        patience: Duration,
    ) -> Result<T, NetError> {
        let call = query::encode(call).map_err(NetError::Encode)?;
        self.send_call(peer, PathQuery::Store { mount, call }, patience)
            .await
    }

    async fn send_call<T: DeserializeOwned>(
        &self,
        peer: &PeerAddr,
        query: PathQuery,
        patience: Duration,
    ) -> Result<T, NetError> {
        let request = NodeRequest {
            len: MAX_ANSWER_LEN,
            query: Some(query),
            ..NodeRequest::new(NodeOp::Manage, Epoch(0), BlockId::new(FileId([0; 16]), 0))
        };
        let response = Box::pin(self.request(peer, &request, Instant::now() + patience)).await?;
        let data = response.read_data().await?;
        query::decode(&data.bytes).map_err(|source| NetError::Frame {
            node: peer.id,
            source,
        })
    }
}
