//! The time after a start in which a node serves, but is still finding its cached files.
//!
//! A request for a block looks for that block. Work that needs all files or room on a disk waits.

use std::time::Duration;

use futures::{StreamExt as _, stream};
use millpond_proto::BlockId;
use millpond_proto::wire::frame::NodeRequest;
use tokio::time::timeout;

use super::{NodeService, RequestRefusal};

/// Longest time for which a request is held before it is refused.
const HOLD_TIME: Duration = Duration::from_secs(2);

/// Longest wait of a probe for a disk. Its answer also shows a late reader that the node lives.
const PROBE_WAIT: Duration = Duration::from_millis(50);

/// Number of blocks that one request looks for at a time.
const PARALLEL_LOOKUPS: usize = 8;

impl NodeService {
    /// Refuses a request unless the warm-up has ended, or does so soon.
    pub(super) async fn require_warm(&self) -> Result<(), RequestRefusal> {
        let waited = timeout(HOLD_TIME, self.blocks().warmed_up()).await;
        waited.map_err(|_| RequestRefusal::warming_up())
    }

    /// Looks for the block of a probe. Only one that would start a fill waits for a busy disk.
    pub(super) async fn discover_for_probe(&self, request: &NodeRequest) {
        let looking = self.store.discover(&request.block);
        match request.cached_only {
            true => looking.await,
            false => timeout(PROBE_WAIT, looking).await.unwrap_or_default(),
        }
    }

    /// Makes sure that look-ups find those of `blocks` that are on a disk.
    pub(super) async fn discover(&self, blocks: &[BlockId]) {
        if self.store.disks_scanning() > 0 {
            let one = |at: usize| self.store.discover(&blocks[at]);
            stream::iter(0..blocks.len())
                .for_each_concurrent(PARALLEL_LOOKUPS, one)
                .await;
        }
    }
}
