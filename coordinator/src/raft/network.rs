//! openraft's messages to the other coordinators, as JSON over a transport.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use millpond_proto::ErrorKind;
use millpond_proto::wire::pb::ConsensusKind;
use openraft::BasicNode;
use openraft::errors::{NetworkError, RPCError, ReplicationClosed, StreamingError, Unreachable};
use openraft::network::{RPCOption, RaftNetworkFactory, RaftNetworkV2};
use openraft::raft::{
    AppendEntriesRequest, AppendError, AppendResult, SnapshotResponse, VoteRequest, VoteResponse,
};
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::wire::{Answer, AppendAnswer, NamedSnapshotMeta, SnapshotPiece};
use super::{BYTES_PER_MESSAGE, PROPOSAL_DEADLINE, RaftTypes, Snapshot, Vote};
use crate::failure::Failure;

/// Length from which a message may take longer than the usual time of an answer.
const LONG_MESSAGE_BYTES: usize = 16 << 10;

/// A transport for Raft messages to other coordinators. Tests use a simulated network.
#[tonic::async_trait]
pub(crate) trait RaftTransport: Send + Sync + 'static {
    /// Sends one message to the coordinator `target` at `addr`, and returns its answer if that arrives within `limit`.
    ///
    /// # Errors
    /// It does not answer, or refuses. An error of its consensus is in the answer.
    async fn send(
        &self,
        target: u64,
        addr: &str,
        kind: ConsensusKind,
        body: Vec<u8>,
        limit: Duration,
    ) -> Result<Vec<u8>, Failure>;
}

/// Creates clients for the other coordinators. openraft asks for one for each kind of message.
pub(super) struct RaftClientFactory {
    transport: Arc<dyn RaftTransport>,
    /// The flags that the clients of each coordinator share, by its id.
    silent: BTreeMap<u64, Arc<AtomicBool>>,
}

/// Sends Raft messages to one other coordinator.
pub(super) struct RaftClient {
    transport: Arc<dyn RaftTransport>,
    target: u64,
    addr: String,
    /// `true` if the last message to that coordinator got no answer.
    silent: Arc<AtomicBool>,
}

type RaftReply<T> = Result<T, RPCError<RaftTypes>>;

impl RaftClientFactory {
    pub(super) fn new(transport: Arc<dyn RaftTransport>) -> Self {
        let silent = BTreeMap::new();
        Self { transport, silent }
    }
}

impl RaftNetworkFactory<RaftTypes> for RaftClientFactory {
    type Network = RaftClient;

    async fn new_client(&mut self, target: u64, node: &BasicNode) -> RaftClient {
        RaftClient {
            transport: Arc::clone(&self.transport),
            target,
            addr: node.addr.clone(),
            silent: Arc::clone(self.silent.entry(target).or_default()),
        }
    }
}

impl RaftClient {
    /// Sends `message`, and decodes its answer. openraft's heartbeats go on meanwhile.
    async fn call<T: DeserializeOwned>(
        &self,
        kind: ConsensusKind,
        message: &(impl Serialize + Sync),
        option: &RPCOption,
    ) -> RaftReply<T> {
        let body = serde_json::to_vec(message).map_err(|e| NetworkError::new(&e))?;
        let limit = match body.len() < LONG_MESSAGE_BYTES {
            true => option.hard_ttl(),
            false => option.hard_ttl().max(PROPOSAL_DEADLINE),
        };
        let answer = self
            .transport
            .send(self.target, &self.addr, kind, body, limit)
            .await;
        self.log_reachability(answer.as_ref().err());
        let answer = answer.map_err(|error| match error.kind() {
            // openraft repeats the message at once after this error.
            ErrorKind::Timeout => RPCError::Network(NetworkError::new(&error)),
            // openraft waits a little before it tries again after this one.
            _ => RPCError::Unreachable(Unreachable::new(&error)),
        })?;
        let answer: Answer<T> =
            serde_json::from_slice(&answer).map_err(|e| NetworkError::new(&e))?;
        answer.map_err(|refusal| Unreachable::new(&refusal).into())
    }

    /// Sends `snapshot` in pieces. Returns the answer to the last one, or the first that names a
    /// later vote. After an error openraft begins again.
    async fn send_pieces(
        &self,
        vote: Vote,
        snapshot: Snapshot,
        option: &RPCOption,
    ) -> RaftReply<SnapshotResponse<RaftTypes>> {
        let meta = NamedSnapshotMeta::new(snapshot.meta);
        let data = snapshot.snapshot;
        let mut offset = 0;
        loop {
            let end = data.len().min(offset + BYTES_PER_MESSAGE);
            let piece = SnapshotPiece {
                vote,
                meta: meta.clone(),
                offset,
                data: data[offset..end].to_vec(),
                done: end == data.len(),
            };
            let answer: SnapshotResponse<RaftTypes> =
                self.call(ConsensusKind::Snapshot, &piece, option).await?;
            if piece.done || answer.vote > vote {
                return Ok(answer);
            }
            offset = end;
        }
    }

    /// Logs one line when the coordinator stops answering, and one when it answers again.
    fn log_reachability(&self, error: Option<&Failure>) {
        let (coordinator, addr) = (self.target, &self.addr);
        match (error, self.silent.swap(error.is_some(), Ordering::Relaxed)) {
            (Some(error), false) => {
                tracing::warn!(coordinator, addr, %error, "coordinator does not answer");
            }
            (None, true) => tracing::info!(coordinator, addr, "coordinator answers again"),
            _ => {}
        }
    }
}

impl RaftNetworkV2<RaftTypes> for RaftClient {
    type SnapshotData = Vec<u8>;

    async fn append_entries(
        &mut self,
        rpc: AppendEntriesRequest<RaftTypes>,
        option: RPCOption,
    ) -> RaftReply<AppendResult<RaftTypes>> {
        Ok(
            match self.call(ConsensusKind::Append, &rpc, &option).await? {
                AppendAnswer::Success => Ok(rpc.last_log_id()),
                AppendAnswer::HigherVote(vote) => Err(AppendError::HigherVote(vote)),
                AppendAnswer::Conflict => {
                    let impossible =
                        || NetworkError::from_string("a conflict before the first entry");
                    let log_id = rpc.prev_log_id.ok_or_else(impossible)?;
                    Err(AppendError::Conflict { log_id, hint: None })
                }
            },
        )
    }

    async fn full_snapshot(
        &mut self,
        vote: Vote,
        snapshot: Snapshot,
        cancel: impl Future<Output = ReplicationClosed> + Send + 'static,
        option: RPCOption,
    ) -> Result<SnapshotResponse<RaftTypes>, StreamingError<RaftTypes>> {
        tokio::select! {
            closed = cancel => Err(closed.into()),
            answer = self.send_pieces(vote, snapshot, &option) => Ok(answer?),
        }
    }

    async fn vote(
        &mut self,
        rpc: VoteRequest<RaftTypes>,
        option: RPCOption,
    ) -> RaftReply<VoteResponse<RaftTypes>> {
        self.call(ConsensusKind::Vote, &rpc, &option).await
    }
}
