//! Types that the queue of fills, the reads from the UFS and the body splitter exchange.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::oneshot;

use millpond_proto::{BlockId, FileVersion, NodeId};
use millpond_store::{Block, Demand, Policy};
use millpond_ufs::Ufs;

use crate::quotas::Allowance;
use crate::refusal::RequestRefusal;

use super::buffer::BlockWriter;
use super::progress::Fill;

/// A block to fill, and the sources it can be read from.
#[derive(Debug, Clone)]
pub struct FillJob {
    /// Id of the block.
    pub block: BlockId,
    /// The block's bytes in the file: at least one, at most the cluster's block size.
    pub range: Range<u64>,
    /// Size of the whole file in bytes.
    pub file_size: u64,
    /// The UFS that holds the file.
    pub ufs: Arc<dyn Ufs>,
    /// The file's path below the root of the UFS.
    pub path: String,
    /// The file version to read. The UFS refuses the read if the file has changed.
    pub version: FileVersion,
    /// Eviction policy that the tiers apply to the block.
    pub policy: Policy,
    /// The reason for the fill.
    pub demand: Demand,
    /// Longest time that the block is cached; `None` for no limit.
    pub ttl: Option<Duration>,
    /// The mount's quota on this node; `None` if the mount has no quota.
    pub allowance: Option<Allowance>,
    /// Nodes that may hold the block. They are asked in this order, before the UFS.
    pub holders: Vec<NodeId>,
    /// The ids that the block had before its file was renamed, with the nodes to ask for them first.
    pub former: Vec<(NodeId, BlockId)>,
}

impl FillJob {
    /// Returns the length of the block in bytes.
    pub fn block_len(&self) -> u32 {
        (self.range.end - self.range.start) as u32
    }
}

/// A block that waits for a read from the UFS.
#[derive(Debug)]
pub(super) struct QueuedBlock {
    pub(super) block: BlockId,
    /// The block's bytes in the file.
    pub(super) range: Range<u64>,
    pub(super) fill: Arc<Fill>,
}

/// One read from the UFS that serves several fills: adjacent blocks of one file, without a gap.
#[derive(Debug)]
pub(super) struct MergedRead {
    /// The blocks in file order. The sender is `None` for the fill that sends the request.
    pub(super) blocks: Vec<(QueuedBlock, Option<OutcomeSender>)>,
}

impl MergedRead {
    /// Returns the range of the file that all blocks together cover.
    pub(super) fn range(&self) -> Range<u64> {
        let (first, last) = (self.blocks.first(), self.blocks.last());
        let start = first.map_or(0, |(block, _)| block.range.start);
        let end = last.map_or(0, |(block, _)| block.range.end);
        start..end
    }
}

/// The end of a merged read, as told to a fill that did not send the request itself.
#[derive(Debug)]
pub(super) enum MergedOutcome {
    /// The block is complete, or its fill has failed.
    Finished(Result<Block, RequestRefusal>),
    /// The read broke off. The fill reads the bytes that the writer lacks with a request of its own.
    BrokenOff(BlockWriter),
}

/// Tells one fill how the merged read ended.
pub(super) type OutcomeSender = oneshot::Sender<MergedOutcome>;

/// Receives the end of the merged read that includes a fill's block.
pub(super) type OutcomeReceiver = oneshot::Receiver<MergedOutcome>;
