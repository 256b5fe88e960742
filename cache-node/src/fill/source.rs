//! Reads a block from another node that holds it, or from the UFS.

use std::fmt;
use std::sync::Arc;
use std::time::{Duration, Instant};

use async_trait::async_trait;
use futures::future::join;
use tokio::sync::oneshot::{self, error::RecvError};
use tokio::time::timeout;
use tracing::debug;

use millpond_net::clock;
use millpond_proto::{BlockId, ErrorKind, NodeId};
use millpond_store::Block;

use crate::metrics::NodeMetrics;
use crate::refusal::RequestRefusal;

use super::body_splitter::{BodySplitter, UfsReadFailure};
use super::error;
use super::progress::Fill;
use super::queue::FillQueue;
use super::types::{FillJob, MergedOutcome, OutcomeReceiver, QueuedBlock};

/// Reads blocks that other nodes hold. Such a read never makes the other node fill the block.
#[async_trait]
pub trait Peek: fmt::Debug + Send + Sync + 'static {
    /// Requests the whole block from `node`. Returns it with verified checksums.
    ///
    /// # Errors
    /// `NotFound` if the node does not hold the block. After any error the fill goes on with its next source.
    async fn peek(
        &self,
        node: NodeId,
        job: &FillJob,
        deadline: Instant,
    ) -> Result<Block, ErrorKind>;

    /// Returns a node that has `block` and is none of `asked`, if one says so within `patience`.
    async fn find(&self, block: BlockId, asked: &[NodeId], patience: Duration) -> Option<NodeId> {
        let _ = (block, asked, patience);
        None
    }
}

/// Asks the job's holders for the block, one after the other, and then searches for another one.
/// Returns the first answer, or `None` if no node sends the block before `deadline`.
pub(super) async fn read_from_peers(
    job: &FillJob,
    peers: &dyn Peek,
    deadline: Instant,
    metrics: &NodeMetrics,
) -> Option<Block> {
    let read = |node: NodeId, block| async move {
        let asked = FillJob {
            block,
            ..job.clone()
        };
        match peers.peek(node, &asked, deadline).await {
            Ok(block) if block.data.len() == job.block_len() as usize => {
                metrics.peer_bytes.inc_by(u64::from(job.block_len()));
                return Some(block);
            }
            Ok(block) => debug!(%node, bytes = block.data.len(), "a peer sent a wrong length"),
            Err(kind) => debug!(%node, %kind, "a peer does not send the block"),
        }
        None
    };
    let holders = job.holders.iter().map(|node| (*node, job.block));
    for (node, block) in job.former.iter().copied().chain(holders) {
        if let Some(block) = read(node, block).await {
            return Some(block);
        }
    }
    let left = deadline.saturating_duration_since(clock::now());
    read(peers.find(job.block, &job.holders, left).await?, job.block).await
}

/// Reads the block from the UFS and passes its bytes to the readers of `fill` as they arrive.
///
/// The request also covers queued neighbours of the block. If a neighbour's request goes out first and covers this
/// block, the function waits for that one instead.
pub(super) async fn read_from_ufs(
    job: &FillJob,
    fill: &Arc<Fill>,
    queue: &FillQueue,
    stall: Duration,
    metrics: &NodeMetrics,
) -> Result<Block, RequestRefusal> {
    let (entry, mut on_merge) = queue.add(job, fill);
    let (chosen, on_chosen) = oneshot::channel();
    let (opened, splitter) = {
        // The UFS layer calls this when the request may go out: only then is it known which fills still wait.
        let choose_range = || {
            let read = entry.take_with_neighbours()?;
            let range = read.range();
            for (queued, _) in &read.blocks {
                queued.fill.mark_requested();
            }
            metrics.ufs_reads.inc();
            let _ = chosen.send(read);
            Some(range)
        };
        let opening = job
            .ufs
            .read_chosen(&job.path, &job.version, Box::new(choose_range));
        // New memory takes time, so the buffers are made while the store is busy with the request.
        let preparing = async {
            let read = on_chosen.await.ok()?;
            // Lets the task of the connection send the request first.
            tokio::task::yield_now().await;
            Some(BodySplitter::new(job.block, read))
        };
        tokio::select! {
            // The merge comes first: if both are ready, the entry has left the queue and the block arrives with the
            // other request.
            biased;
            Ok(outcome) = &mut on_merge => {
                return await_merged_read(Ok(outcome), job, fill, stall, metrics).await;
            }
            both = join(timeout(stall, opening), preparing) => both,
        }
    };
    let opened = match opened {
        Ok(opened) => opened.map_err(UfsReadFailure::Ufs),
        Err(_) => Err(UfsReadFailure::Stalled(stall)),
    };
    let Some(splitter) = splitter else {
        return match opened {
            Err(cause) if entry.leave() => Err(cause.to_fill_error(job.block, 0, job.block_len())),
            // A neighbour took this block along between the last poll above and now.
            _ => await_merged_read(on_merge.await, job, fill, stall, metrics).await,
        };
    };
    metrics.joined_fills.inc_by(splitter.merged_count());
    match opened {
        Ok(Some((_, stream))) => splitter.receive(stream, stall, metrics).await,
        Ok(None) => Err(error::lost(job.block)),
        Err(cause) => splitter.fail(cause),
    }
}

/// Waits for the request of another fill that covers this block. If that request breaks off, reads the missing bytes
/// with a new one.
async fn await_merged_read(
    outcome: Result<OutcomeReceiver, RecvError>,
    job: &FillJob,
    fill: &Arc<Fill>,
    stall: Duration,
    metrics: &NodeMetrics,
) -> Result<Block, RequestRefusal> {
    let block = job.block;
    let lost = |_| error::lost(block);
    let writer = match outcome.map_err(lost)?.await.map_err(lost)? {
        MergedOutcome::Finished(result) => return result,
        MergedOutcome::BrokenOff(writer) => writer,
    };
    let queued = QueuedBlock {
        block,
        range: job.range.clone(),
        fill: Arc::clone(fill),
    };
    let rest = job.range.end - u64::from(writer.missing())..job.range.end;
    let splitter = BodySplitter::single(queued, writer);
    metrics.ufs_reads.inc();
    let opening = job.ufs.read(&job.path, &job.version, rest);
    match timeout(stall, opening).await {
        Ok(Ok(stream)) => splitter.receive(stream, stall, metrics).await,
        Ok(Err(error)) => splitter.fail(UfsReadFailure::Ufs(error)),
        Err(_) => splitter.fail(UfsReadFailure::Stalled(stall)),
    }
}
