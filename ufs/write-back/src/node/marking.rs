//! Marks the shared directory of a new mount, so that no host takes its bare mount point for it.

use std::time::Duration;

use millpond_ufs::probe;
use tokio::time::sleep;

use super::Shipper;
use crate::ambient;
use crate::failure::Result;
use crate::shared_dir::{ask_nodes_for_mark, name_mark, remove_mark, set_mark};

/// Time for which each node leaves the marking to those before it.
const TURN: Duration = Duration::from_millis(300);

/// Pause after an attempt that has named no mark.
const RETRY_PAUSE: Duration = Duration::from_secs(60);

impl Shipper {
    /// Returns when the log names a mark, or if the store needs none.
    pub(super) async fn mark_share(&self) {
        if !self.store.abilities().local_files {
            return;
        }
        let nodes = self.node.cluster.running_nodes();
        let before = nodes.iter().take_while(|it| **it != self.node.me).count();
        sleep(TURN * before as u32).await;
        let is_marked = || self.log.read(|log| log.header().store_mark.is_some());
        loop {
            if self.log.refresh().await.is_ok()
                && !is_marked()
                && let Err(error) = self.propose_mark().await
            {
                tracing::debug!(%error, "the store cannot be marked");
            }
            if is_marked() {
                return;
            }
            sleep(RETRY_PAUSE).await;
        }
    }

    /// Leaves a mark, and has the log name it if most nodes find it. Half of them will do if the
    /// directory has entries, which a bare mount point has not.
    async fn propose_mark(&self) -> Result<()> {
        let store = &*self.store;
        let has_entries = probe(store).await?;
        let id = ambient::random();
        set_mark(store, id).await?;
        let votes = ask_nodes_for_mark(&self.node.cluster, self.log.mount, id).await;
        match 2 * votes.found + usize::from(has_entries) > votes.asked {
            true => name_mark(store, &self.log, id).await,
            false => remove_mark(store, id).await,
        }
        Ok(())
    }
}
