//! Fills the cache nodes with a file, without its data passing through the client.
//!
//! A node that is asked for one byte of a block fills the whole block. So each block takes two requests for one byte:
//! the first makes its owner fill it, the second asks whether the owner kept it. Reading the file instead would not do,
//! since a reader may bypass a node that is slow for a moment, and that node would then have nothing.

mod ranges;

use std::time::Duration;

use futures::{StreamExt as _, TryStreamExt as _, stream};
use millpond_net::NetError;
use millpond_net::block_client::PeerAddr;
use millpond_proto::wire::frame::{NodeOp, NodeRequest, Tier};
use millpond_proto::{BlockId, ErrorKind};
use serde::Serialize;
use tokio::time::{Instant, sleep};

use crate::cluster::peers::Peers;
use crate::cluster::snapshot::OWNERS;
use crate::data::DataService;
use crate::data::fetch::OpenFile;
use crate::error::ClientError;

/// Blocks of a file that are loaded at a time.
const PARALLEL_BLOCKS: usize = 8;

/// Pause before the owners of a block are asked again.
const PAUSE: Duration = Duration::from_millis(100);

/// The result of loading one file or several.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq, Serialize)]
pub struct LoadSummary {
    /// Bytes of the files.
    pub bytes: u64,
    /// Number of their blocks.
    pub blocks: u64,
    /// Blocks that their nodes had to fetch. The others were already cached.
    pub filled: u64,
    /// Blocks that were fetched and not kept, because their node has no room for them.
    pub not_kept: u64,
}

impl LoadSummary {
    /// Returns the sum of both summaries.
    #[must_use]
    pub const fn and(self, other: Self) -> Self {
        Self {
            bytes: self.bytes + other.bytes,
            blocks: self.blocks + other.blocks,
            filled: self.filled + other.filled,
            not_kept: self.not_kept + other.not_kept,
        }
    }
}

impl DataService {
    /// Makes the owners of these `blocks` of `file` fill them. Calls `on_block` with the length of
    /// each block that its owner holds.
    ///
    /// # Errors
    /// `Stale` if the file was replaced meanwhile; `Unavailable` if no node is in service; the kind of the node or the
    /// UFS that failed until the deadline of a block.
    pub(crate) async fn load(
        &self,
        file: &OpenFile,
        blocks: impl IntoIterator<Item = u64, IntoIter: Send> + Send,
        on_block: &(dyn Fn(u64) + Sync),
    ) -> Result<LoadSummary, ClientError> {
        stream::iter(blocks)
            .map(|index| async move {
                let peers = self.cluster.peers.as_ref().ok_or_else(|| no_nodes(file))?;
                let loaded = self
                    .load_block(peers, file, BlockId::new(file.id, index))
                    .await?;
                let bytes = self.layout.block_size().block_len(index, file.size).into();
                on_block(bytes);
                Ok(LoadSummary { bytes, ..loaded })
            })
            .buffer_unordered(PARALLEL_BLOCKS)
            .try_fold(LoadSummary::default(), |sum, block| async move {
                Ok(sum.and(block))
            })
            .await
    }

    /// Loads one block, and retries failures until the client's deadline.
    async fn load_block(
        &self,
        peers: &Peers,
        file: &OpenFile,
        block: BlockId,
    ) -> Result<LoadSummary, ClientError> {
        let deadline = Instant::now() + self.cluster.config.deadline;
        loop {
            let error = match self.load_once(peers, file, block, deadline).await {
                Ok(loaded) => return Ok(loaded),
                Err(error) => error,
            };
            if !error.may_end_with_time() || Instant::now() + PAUSE >= deadline {
                return Err(error);
            }
            tracing::debug!(
                %block,
                path = file.path,
                error = &error as &dyn std::error::Error,
                "a block could not be loaded, trying again"
            );
            sleep(PAUSE).await;
        }
    }

    /// Asks the owners of a block one after another to fill it.
    async fn load_once(
        &self,
        peers: &Peers,
        file: &OpenFile,
        block: BlockId,
        deadline: Instant,
    ) -> Result<LoadSummary, ClientError> {
        // The next owner only replaces one that cannot be reached: a block belongs where its readers look first.
        let snapshot = self.cluster.snapshot();
        let epoch = snapshot.view().epoch;
        let last = self.layout.block_size().block_len(block.index, file.size) - 1;
        let name = file.block_name(self.layout.block_size(), block.index).await;
        let request = |op| NodeRequest {
            // When the last byte is there, the whole block is.
            offset: last,
            len: 1,
            file_size: name.file_size,
            source: Some(file.source(name.version)),
            cached_only: op == NodeOp::Peek,
            ..NodeRequest::new(op, epoch, name.id)
        };
        let mut failed = no_nodes(file);
        for owner in snapshot.owners(&name.id, OWNERS) {
            // If this node hangs, the next one still has half of the time.
            let until = deadline.min(Instant::now() + self.cluster.config.deadline / 2);
            let ask = |op| ask(peers, &owner, request(op), until);
            let error = match ask(NodeOp::Read).await {
                Ok(Tier::Memory | Tier::Disk) => return Ok(block_summary(false, true)),
                Ok(_) => match ask(NodeOp::Peek).await {
                    Ok(_) => return Ok(block_summary(true, true)),
                    Err(error) if error.kind() == ErrorKind::NotFound => {
                        return Ok(block_summary(true, false));
                    }
                    Err(error) => error,
                },
                Err(error) => error,
            };
            let kind = error.kind();
            failed = match kind {
                ErrorKind::Stale | ErrorKind::NotFound => ClientError::stale(&file.path),
                _ => error.into(),
            };
            if kind == ErrorKind::Busy || !kind.try_next_source() {
                break;
            }
        }
        Err(failed)
    }
}

/// Sends a request for one byte, and returns the tier that it came from.
async fn ask(
    peers: &Peers,
    owner: &PeerAddr,
    request: NodeRequest,
    deadline: Instant,
) -> Result<Tier, NetError> {
    let response = peers.client.request(owner, &request, deadline).await?;
    let tier = response.head.tier;
    response.read_data().await?;
    Ok(tier)
}

/// Returns the summary for a single block. `filled` says that its node had to fetch it, `kept` that the node holds it
/// now.
const fn block_summary(filled: bool, kept: bool) -> LoadSummary {
    LoadSummary {
        bytes: 0,
        blocks: 1,
        filled: filled as u64,
        not_kept: !kept as u64,
    }
}

/// Returns the error for a client without cache nodes.
fn no_nodes(file: &OpenFile) -> ClientError {
    ClientError::NoNodes {
        path: file.path.clone(),
    }
}
