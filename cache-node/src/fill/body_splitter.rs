//! Splits the body of one UFS request into the blocks that it covers.
//!
//! Each block keeps its own fill, with its own readers and its own outcome. Readers get bytes as they arrive. The fill
//! that sent the request copies the body for all of them.
//!
//! # When the request fails
//!
//! - **Permanently** (the file changed, access is denied, the body is too long, or the stream ends with an error after
//!   the last byte): every block fails with that error, and no byte is kept.
//! - **Temporarily**: complete blocks are kept, because the request named the file version. The fill that sent the
//!   request fails unless its own block is complete. The other fills have not sent a request yet. They read their
//!   missing bytes with one of their own.

use std::time::Duration;

use futures::StreamExt;
use tokio::time::timeout;

use millpond_proto::error::error_chain;
use millpond_proto::{BlockId, ErrorKind};
use millpond_store::Block;
use millpond_ufs::UfsError;
use millpond_ufs::ufs::ByteStream;

use crate::metrics::NodeMetrics;
use crate::refusal::RequestRefusal;

use super::buffer::BlockWriter;
use super::error;
use super::types::{MergedOutcome, MergedRead, OutcomeSender, QueuedBlock};

/// The reason why a request did not deliver all of its bytes.
#[derive(Debug, Clone)]
pub(super) enum UfsReadFailure {
    /// The UFS refused the request or broke off.
    Ufs(UfsError),
    /// No byte arrived for this long.
    Stalled(Duration),
    /// The body ended early.
    Short,
    /// The body had this many bytes too many.
    TooLong(u64),
}

/// The blocks that one request fills, in file order.
#[derive(Debug)]
pub(super) struct BodySplitter {
    /// The block of the fill that sent the request.
    own: BlockId,
    blocks: Vec<ReceivingBlock>,
    /// Position of the first incomplete block in `blocks`.
    current: usize,
}

#[derive(Debug)]
struct ReceivingBlock {
    queued: QueuedBlock,
    writer: BlockWriter,
    /// `None` for the fill that sent the request.
    outcome: Option<OutcomeSender>,
}

impl BodySplitter {
    /// Prepares empty buffers for the blocks of `read`. The fill of `own` sends the request.
    pub(super) fn new(own: BlockId, read: MergedRead) -> Self {
        let blocks = read.blocks.into_iter().map(|(queued, outcome)| {
            let len = queued.range.end - queued.range.start;
            ReceivingBlock {
                queued,
                writer: BlockWriter::new(len as u32),
                outcome,
            }
        });
        Self {
            own,
            blocks: blocks.collect(),
            current: 0,
        }
    }

    /// Prepares to receive the bytes that `writer` still lacks of a single block.
    pub(super) fn single(queued: QueuedBlock, writer: BlockWriter) -> Self {
        Self {
            own: queued.block,
            blocks: vec![ReceivingBlock {
                queued,
                writer,
                outcome: None,
            }],
            current: 0,
        }
    }

    /// Returns the number of blocks that other fills receive from this request.
    pub(super) fn merged_count(&self) -> u64 {
        let merged = self.blocks.iter().filter(|block| block.outcome.is_some());
        merged.count() as u64
    }

    /// Copies `stream` into the blocks and tells the other fills how the read ended. Returns the block of the fill that
    /// sent the request. `stall` is the longest time without a byte.
    pub(super) async fn receive(
        mut self,
        stream: ByteStream,
        stall: Duration,
        metrics: &NodeMetrics,
    ) -> Result<Block, RequestRefusal> {
        for block in &self.blocks {
            block.queued.fill.set_buffer(block.writer.buffer());
        }
        let received = self.copy_body(stream, stall, metrics).await;
        self.finish(received)
    }

    /// Tells the other fills that the request failed before its first byte. Returns the outcome of the fill that sent
    /// it.
    pub(super) fn fail(self, cause: UfsReadFailure) -> Result<Block, RequestRefusal> {
        self.finish(Err(cause))
    }

    /// Copies the whole stream into the blocks. Fails if it stalls, breaks off or has the wrong length.
    async fn copy_body(
        &mut self,
        mut stream: ByteStream,
        stall: Duration,
        metrics: &NodeMetrics,
    ) -> Result<(), UfsReadFailure> {
        loop {
            let next = timeout(stall, stream.next()).await;
            let Some(chunk) = next.map_err(|_| UfsReadFailure::Stalled(stall))? else {
                break;
            };
            let chunk = chunk.map_err(UfsReadFailure::Ufs)?;
            metrics.ufs_bytes.inc_by(chunk.len() as u64);
            self.append(&chunk)?;
        }
        match self.current == self.blocks.len() {
            true => Ok(()),
            false => Err(UfsReadFailure::Short),
        }
    }

    /// Distributes `bytes` over the blocks, starting with the first incomplete one, and wakes their readers.
    fn append(&mut self, mut bytes: &[u8]) -> Result<(), UfsReadFailure> {
        while !bytes.is_empty() {
            let Some(block) = self.blocks.get_mut(self.current) else {
                return Err(UfsReadFailure::TooLong(bytes.len() as u64));
            };
            let missing = block.writer.missing() as usize;
            let (now, later) = bytes.split_at(bytes.len().min(missing));
            block.writer.append(now);
            block.queued.fill.notify_readers();
            if block.writer.missing() == 0 {
                self.current += 1;
            }
            bytes = later;
        }
        Ok(())
    }

    /// Tells each other fill its outcome by the rules at the top of this module. Returns the outcome of the fill that
    /// sent the request.
    fn finish(self, received: Result<(), UfsReadFailure>) -> Result<Block, RequestRefusal> {
        let all_complete = self.current == self.blocks.len();
        let mut own = Err(error::lost(self.own));
        for block in self.blocks {
            let (id, writer) = (block.queued.block, block.writer);
            let len = writer.len();
            let have = len - writer.missing();
            let (is_own, is_complete) = (block.outcome.is_none(), have == len);
            let result = match &received {
                // An error after the last byte: the store says that the bytes are of another version.
                Err(cause) if all_complete || cause.is_permanent() || (is_own && !is_complete) => {
                    Err(cause.to_fill_error(id, have, len))
                }
                Err(_) if !is_complete => {
                    if let Some(outcome) = block.outcome {
                        let _ = outcome.send(MergedOutcome::BrokenOff(writer));
                    }
                    continue;
                }
                Ok(()) | Err(_) => {
                    let incomplete = UfsReadFailure::Short.to_fill_error(id, have, len);
                    writer.finish().ok_or(incomplete)
                }
            };
            match block.outcome {
                // The receiver is gone if that fill was cancelled.
                Some(outcome) => drop(outcome.send(MergedOutcome::Finished(result))),
                None => own = result,
            }
        }
        own
    }
}

impl UfsReadFailure {
    /// Reports whether the failure is permanent. Then it concerns every block of the request, even complete ones.
    fn is_permanent(&self) -> bool {
        match self {
            Self::Ufs(error) => !error.kind().is_transient(),
            Self::TooLong(_) => true,
            Self::Stalled(_) | Self::Short => false,
        }
    }

    /// Returns the error for the fill of `block`, which received `have` of its `len` bytes.
    pub(super) fn to_fill_error(&self, block: BlockId, have: u32, len: u32) -> RequestRefusal {
        let wrong_length = |have: u64| {
            let why = format!(": the UFS sent {have} bytes where {len} were asked for");
            (ErrorKind::Unavailable, why)
        };
        let (kind, why) = match self {
            Self::Ufs(error) => (
                error.kind(),
                format!(" from the UFS: {}", error_chain(error)),
            ),
            Self::Stalled(after) => (
                ErrorKind::Timeout,
                format!(": no byte from the UFS for {after:?} ({have} of {len} bytes)"),
            ),
            Self::Short => wrong_length(u64::from(have)),
            Self::TooLong(excess) => wrong_length(u64::from(have) + excess),
        };
        RequestRefusal::new(kind, format!("filling block {block}{why}"))
    }
}
