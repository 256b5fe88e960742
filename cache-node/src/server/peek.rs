//! Answers peeks, which are the small reads of clients, and decides which of their blocks are filled.
//!
//! While the node has free room, each block that is asked for again and again is filled. A full node
//! fills only blocks that it will keep, and only as fast as peeks pay for that.

use millpond_net::NetError;
use millpond_net::block_server::Reply;
use millpond_proto::ErrorKind;
use millpond_proto::ring::MAX_OWNERS;
use millpond_proto::wire::frame::NodeRequest;
use millpond_store::{Policy, Quota};

use super::validation::BlockRange;
use super::{NodeService, RequestRefusal, send_answer};
use crate::fill::FillJob;
use crate::quotas::Allowance;

impl NodeService {
    /// Answers a peek: a read of a block that this node already has or is just reading from the UFS. Otherwise the
    /// answer is `NotFound`. Only a block that is worth it is filled after all.
    pub(super) async fn peek(
        &self,
        request: NodeRequest,
        mut reply: Reply,
    ) -> Result<(), NetError> {
        let range = match BlockRange::from_request(&request, self.view.load().view().block_size) {
            Ok(range) => range,
            Err(refusal) => return send_answer(reply, Err(refusal)).await,
        };
        match self.find_cached(&request, &range, &mut reply).await {
            Ok(Some(cached)) => {
                self.peek_misses.earn(request.len, true);
                self.quotas.update(&[request.block], Quota::touch);
                return self.send_hit(&request, cached, reply).await;
            }
            Ok(None) => self.peek_misses.earn(request.len, false),
            Err(_) => return send_answer(reply, Err(RequestRefusal::out_of_memory())).await,
        }
        // Bytes that are arriving from the UFS count as present. The caller would only read them from there a second
        // time.
        match self.fills.join_ufs_read(&request.block) {
            Some(reader) => {
                match Box::pin(self.stream(&request, &range, reader, reply, false)).await? {
                    Some(stuck) => send_answer(stuck, Err(RequestRefusal::out_of_memory())).await,
                    None => Ok(()),
                }
            }
            None if may_fill(&request)
                && Box::pin(self.is_worth_filling(&request, &range)).await =>
            {
                Box::pin(self.read(request, reply)).await
            }
            None => {
                self.count_for_epochs(&request);
                reply.fail(ErrorKind::NotFound, "not held here").await
            }
        }
    }

    /// Tells the tiers of a failed peek if it has the first byte of its block, which is read once in
    /// each epoch. So the next dataset takes the place of an idle one, although nothing is filled.
    fn count_for_epochs(&self, request: &NodeRequest) {
        if let Some(source) = request
            .source
            .as_ref()
            .filter(|_| may_fill(request) && request.offset == 0)
        {
            self.store.count_miss(&request.block);
            self.quotas.count_miss(source.mount, &request.block);
        }
    }

    /// Reports whether the block of `job` would be kept, without evicting another one.
    pub(super) fn has_free_room(&self, job: &FillJob) -> bool {
        let len = job.block_len();
        let is_in_quota = |allowance: &Allowance| allowance.has_free_room(len);
        self.store.has_free_room(len)
            && job.allowance.as_ref().is_none_or(is_in_quota)
            && self.would_keep(job)
    }

    /// Reports whether the block of `job` would be kept, if need be in place of another one. Held
    /// blocks never take all of a tier, so one may be refused although there is room.
    fn would_keep(&self, job: &FillJob) -> bool {
        let len = job.block_len();
        let is_in_quota = |allowance: &Allowance| allowance.would_hold(len);
        job.policy != Policy::Hold
            || (self.store.would_hold(&job.block, len)
                && job.allowance.as_ref().is_none_or(is_in_quota))
    }

    /// Counts a client's failed peek. Reports whether there were many, or the client would read from
    /// the store what this node, as the owner in its zone, can get from another one. A replica only
    /// copies what another node has, since the owner is about to read the store for the same clients.
    async fn is_worth_filling(&self, request: &NodeRequest, range: &BlockRange) -> bool {
        let block = request.block;
        let placement = self.view.load();
        let owners = placement.ring().owners(&block, MAX_OWNERS);
        if !placement.leads_zone(owners.as_slice(), self.me) {
            // Streams peek at replicas too, and each of their requests counts.
            let is_in_demand = self
                .peek_misses
                .record_miss(block, 0..range.block_len(), u32::MAX);
            return is_in_demand && self.fills.is_at_peer(block).await;
        }
        if self
            .peek_misses
            .record_miss(block, range.start()..range.end(), range.block_len() / 2)
        {
            match self.fill_job(request, range).await {
                Ok(job) if !self.admits_for_peeks(&job) => {}
                // The read reports why there is no job.
                Ok(_) | Err(_) => return true,
            }
        }
        self.fills.is_at_peer(block).await
    }

    /// Reports whether small reads may have the block of `job` filled, and pays for it if so.
    fn admits_for_peeks(&self, job: &FillJob) -> bool {
        self.has_free_room(job)
            || (self.would_keep(job) && self.peek_misses.try_pay(job.block_len()))
    }
}

/// Reports whether a peek allows the node to fill its block.
const fn may_fill(request: &NodeRequest) -> bool {
    request.source.is_some() && !request.cached_only
}
