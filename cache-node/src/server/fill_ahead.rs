//! Fills blocks for a client that will read them soon, but has no memory or bandwidth for them yet.

use bytes::Bytes;
use millpond_names::calls::changes::FillAndDescribe;
use millpond_net::NetError;
use millpond_net::block_server::Reply;
use millpond_net::tls::PeerIdentity;
use millpond_proto::wire::frame::{NodeOp, NodeRequest, SPARSE_FILL_LEN, STREAM_FILL_LEN, Tier};
use millpond_proto::{BlockId, ErrorKind, MountId};
use millpond_store::Policy;
use millpond_ufs::object_call::ObjectInfo;

use super::access::check_path_access;
use super::validation::BlockRange;
use super::{NodeService, RequestRefusal, send_answer};
use crate::fill::{FillJob, JoinedFill};

impl NodeService {
    /// Fills the request's block, and answers with its source once the range is here. Answers
    /// [`Tier::None`] at once if the block might not stay, because the store would be read twice,
    /// and later if other fills leave no room for it.
    pub(super) async fn fill_ahead(
        &self,
        request: &NodeRequest,
        mut reply: Reply,
    ) -> Result<(), NetError> {
        match self.wait_for_fill(request, &mut reply).await {
            Ok(tier) => reply.send(tier, Bytes::new(), &[]).await,
            Err(refusal) => send_answer(reply, Err(refusal)).await,
        }
    }

    async fn wait_for_fill(
        &self,
        request: &NodeRequest,
        reply: &mut Reply,
    ) -> Result<Tier, RequestRefusal> {
        let range = BlockRange::from_request(request, self.view.load().view().block_size)?;
        let job = self.fill_job(request, &range).await?;
        let is_admitted = match request.len {
            SPARSE_FILL_LEN => self.has_free_room(&job),
            STREAM_FILL_LEN => {
                let room = self.room_for(&job).min(self.fills.room_in_memory());
                self.fills.admit_ahead(&job, room)
            }
            _ => self.fills.admit_ahead(&job, self.room_for(&job)),
        };
        if !is_admitted {
            return Ok(Tier::None);
        }
        let mount = request.source.as_ref().map_or(MountId(0), |it| it.mount);
        let joined = match self.fills.join_behind_readers(mount, job).await {
            Err(refusal) if refusal.kind == ErrorKind::Busy => return Ok(Tier::None),
            joined => joined?,
        };
        let JoinedFill::Filling(mut reader) = joined else {
            return Ok(self.store.locate(&request.block));
        };
        let tier = reader.next(range.end() - 1, range.end()).await?.tier;
        reply.effort().started_fill = reader.caused_store_read();
        Ok(tier)
    }

    /// Fills the only block of a file, and returns the description that the store sends with it.
    /// Returns `None` at once if the block is here or on its way, or might not stay.
    pub(super) async fn fill_and_describe(
        &self,
        caller: &PeerIdentity,
        FillAndDescribe { source, size }: FillAndDescribe,
    ) -> Result<Option<ObjectInfo>, RequestRefusal> {
        let mount = self.known_mount(source.mount).await?;
        check_path_access(caller, mount.path.as_str())?;
        let ufs = self.open_ufs(&mount).await?;
        let file = ufs.file_id(&ufs.object_uri(&source.path), &source.version, size);
        let block = BlockId::new(file, 0);
        if self.fills.is_filling_or_cached(&block) {
            return Ok(None);
        }
        let Some(description) = ufs.describe_next_read(&source.path) else {
            return Ok(None);
        };
        let request = NodeRequest {
            len: u32::try_from(size).unwrap_or(u32::MAX),
            file_size: size,
            source: Some(source),
            ..NodeRequest::new(NodeOp::Read, self.view.load().epoch(), block)
        };
        let range = BlockRange::from_request(&request, self.view.load().view().block_size)?;
        let job = self.fill_job(&request, &range).await?;
        if !self.fills.admit_ahead(&job, self.room_for(&job)) {
            return Ok(None);
        }
        // Not behind the readers, since a look-up waits for it.
        let JoinedFill::Filling(mut reader) = self.fills.join(job)? else {
            return Ok(None);
        };
        Ok(tokio::select! {
            biased;
            info = description.arrived() => info,
            // Another node had the block.
            _ = reader.finished() => None,
        })
    }

    /// Returns the bytes of unread blocks like that of `job` that the tiers are sure to keep for a while.
    fn room_for(&self, job: &FillJob) -> u64 {
        let stats = self.store.stats();
        let (capacity, used, held) = match stats.disk_capacity > stats.memory_capacity {
            true => (stats.disk_capacity, stats.disk_used, stats.disk_held),
            false => (stats.memory_capacity, stats.memory_used, stats.memory_held),
        };
        let unheld = capacity.saturating_sub(held);
        match job.policy {
            _ if job.allowance.is_some() => 0,
            // Other blocks give way, except for a small part of the tier.
            Policy::Hold | Policy::Pin => unheld.saturating_sub(capacity / 16) / 2,
            // S3-FIFO has a tenth of a full tier for blocks that were not read yet.
            Policy::ScanResistant => (capacity.saturating_sub(used) / 2).max(unheld / 20),
        }
    }
}
