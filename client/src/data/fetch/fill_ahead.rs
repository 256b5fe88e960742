//! Has nodes fetch blocks from the store before this client asks for their bytes.
//!
//! Such a request takes neither memory nor a TCP connection, so any number of them can wait for the
//! store at once. The bytes then cross the link at its own pace.

use std::ops::Range;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use millpond_proto::wire::frame::{NodeOp, NodeRequest, SPARSE_FILL_LEN, STREAM_FILL_LEN, Tier};
use tokio::sync::oneshot;
use tokio::time::Instant;

use super::OpenFile;
use super::ahead_queue::{LinkShare, Turn};
use super::in_flight::FetchTicket;
use crate::data::DataService;
use crate::pieces::PieceRange;

/// The end of a request to fill blocks, from the best to the worst.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum FillOutcome {
    Cached,
    Filled,
    /// The owner has no room or time for unread blocks, or fills this one for a reader.
    Declined,
    Failed,
}

impl DataService {
    /// Has the blocks with these `bytes` of `file` filled. Returns the worst outcome. A load needs them in
    /// bursts, so they may wait on the nodes' disks. A stream gains nothing from that.
    pub(crate) async fn fill_blocks(
        &self,
        file: &OpenFile,
        bytes: &Range<u64>,
        is_for_load: bool,
    ) -> FillOutcome {
        let mut parts: Vec<_> = self.parts_of(file, bytes).collect();
        if let Some(disk) = &self.disk {
            parts.retain(|part| !disk.holds(file.id, &part.in_file()));
        }
        parts.dedup_by_key(|part| part.block());
        for part in parts.iter_mut().filter(|_| !is_for_load) {
            // The node answers when it has the end of the range.
            let start = part.range.end.saturating_sub(STREAM_FILL_LEN);
            part.range.start = part.range.start.max(start);
        }
        let filled = join_all(parts.iter().map(|part| self.fill_ahead(file, part))).await;
        filled.into_iter().max().unwrap_or(FillOutcome::Cached)
    }

    /// Has the blocks with these `bytes` of `file` filled, for a reader of a few bytes of each. A
    /// node does so only if it has free room.
    pub(crate) fn fill_free_room(self: &Arc<Self>, file: &Arc<OpenFile>, bytes: &Range<u64>) {
        let first_pieces = self.parts_of(file, bytes).filter(|it| it.in_block() == 0);
        for PieceRange { piece, .. } in first_pieces {
            let range = 0..SPARSE_FILL_LEN;
            self.start_fill(file, PieceRange { piece, range });
        }
    }

    /// Asks the owner of `part` to fill its block, and waits until it has the part.
    async fn fill_ahead(&self, file: &OpenFile, part: &PieceRange) -> FillOutcome {
        let file = file.renamed.get().map_or(file, |next| next.latest());
        let block_size = self.layout.block_size();
        let name = file.block_name(block_size, part.block().index).await;
        let (Some(peers), Some(owner)) = (&self.cluster.peers, self.cluster.first_owner(&name.id))
        else {
            return FillOutcome::Failed;
        };
        if peers.client.is_suspect(owner.id) {
            return FillOutcome::Failed;
        }
        let request = NodeRequest {
            offset: part.in_block(),
            len: part.len(),
            file_size: name.file_size,
            source: Some(file.source(name.version)),
            cached_only: true,
            ..NodeRequest::new(NodeOp::Probe, self.cluster.snapshot().view().epoch, name.id)
        };
        let asked = Instant::now();
        let deadline = asked + self.cluster.inner_deadline();
        let Ok(answer) = peers.client.fetch(&owner, request, deadline).await else {
            return FillOutcome::Failed;
        };
        let head = answer.head;
        if head.effort.started_fill {
            let len = block_size.block_len(part.block().index, file.size);
            file.account.count_fill(len.into());
        }
        if matches!(head.tier, Tier::Ufs | Tier::Peer) {
            self.ahead_queue.note_cold_block();
            // Streams have to stay as far ahead as the store is slow.
            let filling = Duration::from_micros(head.effort.busy_us.into());
            self.peer_pace.lock().record_answer(
                asked.elapsed(),
                filling,
                Instant::now().into_std(),
            );
        }
        match head.tier {
            Tier::None => FillOutcome::Declined,
            Tier::Memory | Tier::Disk => FillOutcome::Cached,
            _ => FillOutcome::Filled,
        }
    }

    /// Waits until `part`, which has this `turn` in the queue of read-ahead, may be requested from
    /// its node: when the link has room for it, or a reader waits for it. Returns no share of the
    /// link if the request will first wait for the store.
    pub(super) async fn wait_for_turn(
        self: &Arc<Self>,
        file: &Arc<OpenFile>,
        part: &PieceRange,
        ticket: &FetchTicket,
        turn: Turn,
    ) -> Option<LinkShare> {
        let queue = &self.ahead_queue;
        let len = part.len().into();
        let place = turn.place;
        let mut wanted = pin!(ticket.reader_waits());
        tokio::select! {
            biased;
            () = queue.wait_for_cold_block() => {}
            () = &mut wanted => return Some(queue.take_now(len)),
            share = turn.wait() => return share,
        }
        tokio::select! {
            biased;
            () = &mut wanted => return None,
            is_filled = self.start_fill(file, part.clone()) => is_filled.ok()?.then_some(())?,
        }
        Some(tokio::select! {
            () = wanted => queue.take_now(len),
            share = queue.enqueue(place, len).wait() => share?,
        })
    }

    /// Runs [`fill_ahead`](Self::fill_ahead) in a task, which counts the fill even if nobody waits.
    fn start_fill(
        self: &Arc<Self>,
        file: &Arc<OpenFile>,
        part: PieceRange,
    ) -> oneshot::Receiver<bool> {
        let (done, outcome) = oneshot::channel();
        let service = Arc::clone(self);
        let file = Arc::clone(file);
        self.cluster.tasks.start(async move {
            let _ = done.send(service.fill_ahead(&file, &part).await <= FillOutcome::Filled);
        });
        outcome
    }
}
