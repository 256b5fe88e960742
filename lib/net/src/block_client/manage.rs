//! Sends the calls that carry no block data, and decodes their answers.

use std::time::Duration;

use futures::future::BoxFuture;
use millpond_proto::wire::call::{CallRequest, NodeCall};
use millpond_proto::wire::frame::{NodeOp, NodeRequest, ResponseHead};
use millpond_proto::wire::manage::CacheCall;
use millpond_proto::wire::query::{self, MAX_ANSWER_LEN, PathQuery};
use millpond_proto::{BlockId, Epoch, FileId, MountId};
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::time::Instant;

use super::{BlockClient, PeerAddr};
use crate::NetError;

impl BlockClient {
    /// Sends `call` to `peer`, and waits at most `patience` for its answer.
    ///
    /// # Errors
    /// The errors of [`request`](Self::request). A node of a release without this call answers `Invalid`.
    #[doc(hidden)]
    pub async fn call<C: NodeCall>(
        &self,
        peer: &PeerAddr,
        call: C,
        patience: Duration,
    ) -> Result<C::Answer, NetError> {
        let request = CallRequest::new(call, Epoch(0));
        let sending = self.send_call(peer, &request, Instant::now() + patience);
        Ok(sending.await?.0)
    }

    /// Does the same for a caller that names its epoch, or needs the head of the answer.
    ///
    /// # Errors
    /// The same.
    #[doc(hidden)]
    pub async fn send_call<C: NodeCall>(
        &self,
        peer: &PeerAddr,
        call: &CallRequest<C>,
        deadline: Instant,
    ) -> Result<(C::Answer, ResponseHead), NetError> {
        self.exchange_call(peer, call.request(), deadline).await
    }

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
        self.send_untyped(peer, PathQuery::Manage(call), patience)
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
        self.send_untyped(peer, PathQuery::Store { mount, call }, patience)
            .await
    }

    /// Serves the two released functions above, whose callers choose the type of the answer.
    async fn send_untyped<T: DeserializeOwned>(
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
        let exchange = self.exchange_call(peer, &request, Instant::now() + patience);
        Ok(exchange.await?.0)
    }

    async fn exchange_call<T: DeserializeOwned>(
        &self,
        peer: &PeerAddr,
        request: &NodeRequest,
        deadline: Instant,
    ) -> Result<(T, ResponseHead), NetError> {
        // The type of this future is erased, or callers would nest deeper than the compiler follows.
        let exchange: BoxFuture<'_, Result<_, NetError>> = Box::pin(async move {
            let response = self.request(peer, request, deadline).await?;
            let head = response.head;
            Ok((response.read_data().await?, head))
        });
        let (data, head) = exchange.await?;
        let answer = query::decode(&data.bytes).map_err(|source| NetError::Frame {
            node: peer.id,
            source,
        })?;
        Ok((answer, head))
    }
}
