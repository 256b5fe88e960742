//! The time after a start in which a node serves, but is still finding its cached files.
//!
//! A request for a block looks for that block. Work that needs all files or room on a disk waits.

use std::time::Duration;

use futures::{StreamExt as _, stream};
use millpond_net::NetError;
use millpond_proto::wire::frame::NodeRequest;
use millpond_proto::{BlockId, ErrorKind};
use tokio::time::timeout;

use crate::server::{NodeService, RequestRefusal};

/// The message of a refusal after which other nodes ask again for as long as it takes.
const WARMING_UP: &str = "it has just started, and is still scanning its disks";

/// Longest time for which a request is held before it gets that refusal.
const HOLD_TIME: Duration = Duration::from_secs(2);

/// Longest wait of a probe for a disk. Its answer also shows a late reader that the node lives.
const PROBE_WAIT: Duration = Duration::from_millis(50);

/// Number of blocks that one request looks for at a time.
const PARALLEL_LOOKUPS: usize = 8;

impl NodeService {
    /// Waits until the catalog is loaded and the disks are scanned.
    pub(crate) async fn warmed_up(&self) {
        self.quotas.catalog.wait_until_loaded().await;
        self.store.wait_for_scan().await;
    }

    /// Refuses a request unless the warm-up has ended, or does so soon.
    pub(crate) async fn require_warm(&self) -> Result<(), RequestRefusal> {
        let waited = timeout(HOLD_TIME, self.warmed_up()).await;
        waited.map_err(|_| RequestRefusal::new(ErrorKind::Busy, WARMING_UP))
    }

    /// Looks for the block of a probe. Only one that would start a fill waits for a busy disk.
    pub(crate) async fn discover_for_probe(&self, request: &NodeRequest) {
        let looking = self.store.discover(&request.block);
        match request.cached_only {
            true => looking.await,
            false => timeout(PROBE_WAIT, looking).await.unwrap_or_default(),
        }
    }

    /// Makes sure that look-ups find those of `blocks` that are on a disk.
    pub(crate) async fn discover(&self, blocks: &[BlockId]) {
        if self.store.disks_scanning() > 0 {
            let one = |at: usize| self.store.discover(&blocks[at]);
            stream::iter(0..blocks.len())
                .for_each_concurrent(PARALLEL_LOOKUPS, one)
                .await;
        }
    }
}

/// Reports whether `error` is the refusal of [`NodeService::require_warm`].
pub(crate) fn is_warming_up(error: &NetError) -> bool {
    matches!(error, NetError::Refused { message, .. } if message == WARMING_UP)
}
