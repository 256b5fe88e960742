//! Sends the calls that carry no block data, and decodes their answers.

use std::time::Duration;

use bytes::Bytes;
use millpond_proto::wire::call::{CallRequest, NodeCall};
use millpond_proto::wire::frame::{NodeRequest, ResponseHead};
use millpond_proto::wire::query;
use millpond_proto::{Epoch, compiled_once};
use tokio::time::Instant;

use super::{BlockClient, PeerAddr};
use crate::NetError;

impl BlockClient {
    /// Sends `call` to `peer`, and waits at most `patience` for its answer.
    ///
    /// # Errors
    /// The errors of [`request`](Self::request). A node of a release without this call answers `Invalid`.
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

    /// Sends the request `call` to `peer`. Returns the answer with its head.
    ///
    /// # Errors
    /// The errors of [`call`](Self::call).
    pub async fn send_call<C: NodeCall>(
        &self,
        peer: &PeerAddr,
        call: &CallRequest<C>,
        deadline: Instant,
    ) -> Result<(C::Answer, ResponseHead), NetError> {
        let (data, head) = self.exchange_call(peer, call.request(), deadline).await?;
        let answer = query::decode(&data).map_err(|source| NetError::Frame {
            node: peer.id,
            source,
        })?;
        Ok((answer, head))
    }

    /// Returns the encoded answer to `request`.
    // Without a type parameter, so that it is compiled once for all calls.
    #[compiled_once]
    async fn exchange_call(
        &self,
        peer: &PeerAddr,
        request: &NodeRequest,
        deadline: Instant,
    ) -> Result<(Bytes, ResponseHead), NetError> {
        let response = self.request(peer, request, deadline).await?;
        let head = response.head;
        Ok((response.read_data().await?.bytes, head))
    }
}
