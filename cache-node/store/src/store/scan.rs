//! The store while its disks are scanned.

use std::sync::{Arc, Weak};
use std::time::Duration;

use millpond_proto::BlockId;
use tokio::time::sleep;

use super::{BlockStore, BlockStoreInner};
use crate::disk::WriteRoute;
use crate::disks::Disks;
use crate::name_pages::is_name_page;
use crate::policy::Policy;

/// Pause between two looks whether the scans have ended.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

impl BlockStore {
    /// Returns the number of disks whose scan has not ended, without those that have failed.
    pub fn disks_scanning(&self) -> usize {
        self.inner.disks.scanning()
    }

    /// Waits until [`disks_scanning`](Self::disks_scanning) is 0.
    pub async fn wait_for_scan(&self) {
        wait_for(&self.inner.disks).await;
    }

    /// Looks on the disks for a block that their scans may not have reached. Until they end, reads
    /// and look-ups are sure to find a block only after this.
    pub async fn discover(&self, id: &BlockId) {
        if self.disks_scanning() > 0 && !self.inner.disks.contains(id) {
            Box::pin(self.inner.disks.discover(id)).await;
        }
    }
}

async fn wait_for(disks: &Disks) {
    while disks.scanning() > 0 {
        sleep(POLL_INTERVAL).await;
    }
}

/// Waits for the scans, and then writes the blocks that only memory has taken meanwhile.
pub(super) async fn write_afterwards(store: Weak<BlockStoreInner>, disks: Arc<Disks>) {
    wait_for(&disks).await;
    let Some(store) = store.upgrade() else { return };
    for id in store.memory.list() {
        if !disks.contains(&id)
            && let Some(block) = store.memory.get(&id)
        {
            store.writes.insert(id, block, WriteRoute::Direct).await;
            // One at a time, so that the buffer stays free for new blocks.
            store.writes.wait_until_written(&id).await;
        }
        if is_name_page(&id) && disks.contains(&id) {
            store.memory.set_policy(&id, Policy::ScanResistant);
        }
    }
}
