//! Reads several small files from a node with one request.

use std::time::Duration;

use millpond_proto::wire::batch::{self, HeldFile, WantedFile};
use millpond_proto::wire::frame::{NodeOp, NodeRequest};
use millpond_proto::wire::query::PathQuery;
use millpond_proto::{BlockId, Epoch, FileId};
use tokio::time::Instant;

use super::{BlockClient, PeerAddr};
use crate::NetError;

/// Time for which a node is asked for one file at a time after a batch has failed.
const PAUSE: Duration = Duration::from_secs(30);

impl BlockClient {
    /// Reports whether a batch is the cheapest way to get small files from `peer`.
    pub fn prefers_batches(&self, peer: &PeerAddr) -> bool {
        let state = self.shared.peer(peer);
        let failed = *state.batch_failed.lock();
        failed.is_none_or(|at| at.elapsed() > PAUSE) && !state.socket.is_open()
    }

    /// Asks `peer` for up to [`batch::MAX_FILES`] files. Returns those that it has cached, verified, each at the place
    /// of its wish.
    ///
    /// # Errors
    /// The errors of [`fetch`](Self::fetch).
    pub async fn fetch_batch(
        &self,
        peer: &PeerAddr,
        (files, epoch): (Vec<WantedFile>, Epoch),
        deadline: Instant,
    ) -> Result<Vec<Option<HeldFile>>, NetError> {
        let lens: Vec<u32> = files.iter().map(|file| file.len).collect();
        let request = NodeRequest {
            query: Some(PathQuery::Batch(files)),
            ..NodeRequest::new(NodeOp::Batch, epoch, BlockId::new(FileId([0; 16]), 0))
        };
        let state = self.shared.peer(peer);
        let fetched = self.fetch(peer, request, deadline).await;
        let decode = |answer: &[u8]| batch::decode_answer(answer, &lens);
        fetched
            .and_then(|fetched| decode(&fetched.data.bytes).map_err(|e| state.malformed(e)))
            .inspect_err(|_| *state.batch_failed.lock() = Some(Instant::now()))
    }
}
