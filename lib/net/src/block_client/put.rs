//! Transfers data to a peer: whole blocks, and data that belong to a request.

use std::sync::Arc;

use millpond_proto::compiled_once;
use millpond_proto::wire::frame::{NodeRequest, ResponseHead, Tier};
use tokio::time::Instant;

use super::ClientState;
use super::peer::{PeerExchange, PeerState, ResponseInput, encode_with_deadline};
use super::response::Response;
use crate::NetError;
use crate::assembly::{VerifiedData, encode_checksums};
use crate::lane::Lane;
use crate::stream::{ReceiveHalf, SendError, SendHalf};

const DOING: &str = "sending data to";

impl PeerState {
    /// Offers a block, and sends it if the peer accepts it. Returns the tier in which the peer has stored it.
    pub(super) async fn put(
        self: &Arc<Self>,
        shared: &Arc<ClientState>,
        request: &NodeRequest,
        block: &VerifiedData,
        deadline: Instant,
    ) -> Result<Tier, NetError> {
        let (mut exchange, tier) = self.offer(shared, request, deadline).await?;
        if tier != Tier::None {
            // The exchange is complete whether or not the peer hears of this.
            let _ = exchange.send.finish().await;
            return Ok(tier);
        }
        let (head, _) = self
            .send_data(shared, request, block, deadline, exchange)
            .await?;
        Ok(head.tier)
    }

    /// Sends a request with its data, and reads the head of the response.
    pub(super) async fn request_with_data(
        self: &Arc<Self>,
        shared: &Arc<ClientState>,
        request: &NodeRequest,
        data: &VerifiedData,
        deadline: Instant,
    ) -> Result<Response, NetError> {
        let (exchange, _) = self.offer(shared, request, deadline).await?;
        let (head, input) = self
            .send_data(shared, request, data, deadline, exchange)
            .await?;
        Ok(self.response(shared, request, head, input, deadline))
    }

    /// Sends the request without its data. `Tier::None` in the answer means that the peer accepts the data.
    // The node reserves memory before any byte is sent. A node that is busy, has the block, or does not know the
    // operation costs one small message, so no list of abilities has to be exchanged.
    async fn offer(
        self: &Arc<Self>,
        shared: &Arc<ClientState>,
        request: &NodeRequest,
        deadline: Instant,
    ) -> Result<(PeerExchange, Tier), NetError> {
        let mut exchange = self
            .open_exchange(shared, Lane::Data, deadline, DOING)
            .await?;
        let frame = encode_with_deadline(request, deadline)?.into();
        let PeerExchange { send, input } = &mut exchange;
        let ResponseInput { recv, liveness, .. } = input;
        let offering = async {
            let sent = send.write(frame, false).await;
            sent.map_err(|e| self.lost(e))?;
            self.read_answer(request, recv).await
        };
        liveness.expect_acknowledgement();
        let offered = liveness.watch(offering, deadline).await;
        let head = offered.map_err(|waited| self.wait_failed(waited, liveness, DOING))??;
        Ok((exchange, head.tier))
    }

    /// Sends the data that were offered. Returns the head of the response, and the direction on which the rest of it
    /// arrives.
    async fn send_data(
        &self,
        shared: &Arc<ClientState>,
        request: &NodeRequest,
        block: &VerifiedData,
        deadline: Instant,
        exchange: PeerExchange,
    ) -> Result<(ResponseHead, ResponseInput), NetError> {
        let PeerExchange {
            mut send,
            mut input,
        } = exchange;
        let ResponseInput { recv, liveness, .. } = &mut input;
        let sending = async {
            match send_block(&mut send, block).await {
                // A peer that stops the transfer explains itself in its answer.
                Ok(()) | Err(SendError::Stopped) => {}
                Err(error) => return Err(self.lost(error)),
            }
            self.read_answer(request, recv).await
        };
        liveness.expect_acknowledgement();
        let sent = liveness.watch(sending, deadline).await;
        let head = sent.map_err(|waited| self.wait_failed(waited, liveness, DOING))??;
        drop(send);
        let bytes = block.bytes.len() as u64;
        shared.metrics.sent_bytes.inc_by(bytes);
        Ok((head, input))
    }

    /// Reads the next response head. A refusal becomes an error.
    #[compiled_once]
    async fn read_answer(
        &self,
        request: &NodeRequest,
        recv: &mut ReceiveHalf,
    ) -> Result<ResponseHead, NetError> {
        let head = self.read_head(recv).await?;
        self.check_head(request, &head)?;
        match head.outcome {
            Ok(()) => Ok(head),
            Err(kind) => Err(NetError::Refused {
                node: self.node,
                kind,
                message: self.read_message(recv, head.trailer_len).await,
                epoch: head.epoch,
            }),
        }
    }
}

/// Sends the bytes of a block, followed by their checksums.
async fn send_block(send: &mut SendHalf, block: &VerifiedData) -> Result<(), SendError> {
    send.write(block.bytes.clone(), true).await?;
    let trailer = encode_checksums(&block.checksums);
    send.write(trailer.into(), true).await?;
    send.finish().await
}
