//! Fetches a file of one block, and returns the description that the store sends with its bytes.

use std::sync::Arc;

use millpond_names::calls::changes::FillAndDescribe;
use millpond_ufs::object_call::ObjectInfo;
use tokio::time::timeout;

use super::{FetchMode, OpenFile};
use crate::data::DataService;
use crate::data::memory::FetchReason;

impl DataService {
    /// Reports whether the next file that is fetched will probably come from the store.
    pub(crate) fn expects_store_reads(&self) -> bool {
        self.reads_directly() || self.ahead_queue.is_cold()
    }

    /// Starts to fetch all of `file`. Returns the store's description of it, if that takes a request
    /// to the store which begins after this call and finds the same version.
    pub(crate) async fn fetch_and_describe(
        self: &Arc<Self>,
        file: &Arc<OpenFile>,
        reason: FetchReason,
    ) -> Option<ObjectInfo> {
        let mode = FetchMode {
            // So that it does not queue behind streams. A node is to keep the block.
            isolated: self.reads_directly(),
            holder: None,
            reason,
        };
        match mode.isolated {
            true => self.describe_by_own_read(file, mode).await,
            false => self.describe_by_fill(file, mode).await,
        }
    }

    async fn describe_by_own_read(
        self: &Arc<Self>,
        file: &Arc<OpenFile>,
        mode: FetchMode,
    ) -> Option<ObjectInfo> {
        let description = file.ufs.describe_next_read(&file.below);
        let started = 0..self.fetch_ahead(file, 0..file.size, mode);
        let patience = self.cluster.timeouts().look_up();
        tokio::select! {
            biased;
            info = timeout(patience, description?.arrived()) => info.ok()?,
            _ = self.wait_for_fetches(file, started) => None,
        }
    }

    async fn describe_by_fill(
        self: &Arc<Self>,
        file: &Arc<OpenFile>,
        mode: FetchMode,
    ) -> Option<ObjectInfo> {
        let client = &self.cluster.peers.as_ref()?.client;
        let owner = self.cluster.first_owner(&file.own_block_name(0).id);
        let owner = owner.filter(|it| !client.is_down(it.id) && !client.is_suspect(it.id))?;
        // Set aside while the node fills, or further guesses would spend the same bytes.
        let set_aside = match mode.reason {
            FetchReason::Guess => file.size,
            FetchReason::Read | FetchReason::Plan => 0,
        };
        file.record.pool.try_pay(set_aside).then_some(())?;
        let call = FillAndDescribe {
            source: file.source(&file.version),
            size: file.size,
        };
        let answer = client.call(&owner, call, self.cluster.timeouts().look_up());
        let info = answer.await.ok().flatten();
        // The fetch pays for the bytes that it has memory for. A fill has cost the others too.
        let reached = self.fetch_ahead(file, 0..file.size, mode);
        if info.is_none() {
            file.record.pool.earn(set_aside);
            return None;
        }
        file.record.pool.earn(set_aside.min(reached));
        self.ahead_queue.note_cold_block();
        file.account.count_fill(file.size);
        info
    }
}
