//! Answers requests of clients and other nodes. Blocks come from memory, from disk, or from a fill.

mod access;
mod batch;
mod cached;
mod calls;
mod changes;
mod fill_ahead;
mod fill_turns;
mod heat;
mod local_clients;
mod manage;
mod new_files;
mod paths;
mod peek;
mod peek_misses;
mod put;
mod stalls;
mod stores;
mod trees;
mod validation;
mod warm_up;

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use prost::Message;
use tracing::{Instrument, debug, debug_span};

use millpond_net::NetError;
use millpond_net::block_server::{BlockService, DataOffer, Reply, SharedBlock};
use millpond_net::clock;
use millpond_net::roster::RosterQuestion;
use millpond_net::tls::PeerIdentity;
use millpond_proto::checksum::page_checksums;
use millpond_proto::error::error_chain;
use millpond_proto::profile::cache_ttl;
use millpond_proto::wire::frame::{BlockSource, NodeOp, NodeRequest, Tier};
use millpond_proto::wire::local::LocalRequest;
use millpond_proto::wire::pb;
use millpond_proto::wire::query::MAX_ANSWER_LEN;
use millpond_proto::{Epoch, ErrorKind, Mount, MountId, NodeId};
use millpond_store::{BlockStore, Demand};
use millpond_ufs::Ufs;
use millpond_ufs::remote::CallServer;

use crate::cached_blocks::CachedBlocks;
use crate::catalog::FilePath;
use crate::fill::{FillJob, FillReader, Fills, JoinedFill};
use crate::jobs::ListStore;
use crate::metadata::NodeMetadata;
use crate::metrics::NodeMetrics;
use crate::pins::Pins;
use crate::quotas::Quotas;
use crate::refusal::RequestRefusal;
use crate::renames::Renames;
use crate::suspects::Suspects;
use crate::ufs_table::UfsTable;
use crate::usage::NodeUsage;
use crate::view::CurrentView;

use self::cached::CachedRange;
pub use self::heat::Heat;
pub use self::peek_misses::PeekMisses;
pub use self::stalls::StallWatch;
use self::validation::BlockRange;

/// Number of attempts to read a block before the request is refused. After each one the block was evicted between the
/// look-up and the read, which takes microseconds.
const MAX_TRIES: u32 = 4;

/// Everything that a node needs to answer requests.
#[derive(Debug)]
pub struct NodeService {
    /// Number of this node.
    pub me: NodeId,
    /// The cluster view in use.
    pub view: Arc<CurrentView>,
    /// The memory tier and the disk tier.
    pub store: BlockStore,
    /// The running fills.
    pub fills: Fills,
    /// The open UFS of each mount.
    pub ufs: Arc<UfsTable>,
    /// The cache of attributes and listings.
    pub metadata: Arc<NodeMetadata>,
    /// The node's counters.
    pub metrics: Arc<NodeMetrics>,
    /// Counts of the blocks that clients have peeked at without success.
    pub peek_misses: PeekMisses,
    /// Counts of how much each block is read.
    pub heat: Heat,
    /// The quotas of the mounts.
    pub quotas: Arc<Quotas>,
    /// Running calls on stores for clients that cannot reach these stores themselves.
    pub stores: CallServer,
    /// The pinned paths.
    pub pins: Pins,
    /// The paths whose cached files are to be compared with their stores.
    pub suspects: Suspects,
    /// The recent renames.
    pub renames: Renames,
    /// The lists of paths that this node keeps for jobs.
    pub lists: ListStore,
    /// The counters for `millpond top`.
    pub usage: NodeUsage,
    /// The times at which this process was not scheduled.
    pub stalls: StallWatch,
}

#[async_trait]
impl BlockService for NodeService {
    fn epoch(&self) -> Epoch {
        self.view.load().epoch()
    }

    async fn serve(
        &self,
        caller: &PeerIdentity,
        request: NodeRequest,
        mut reply: Reply,
    ) -> Result<(), NetError> {
        if matches!(
            request.op,
            NodeOp::Read | NodeOp::Peek | NodeOp::Probe | NodeOp::Stat | NodeOp::List
        ) {
            let stalled = self.stalls.before_request(clock::now());
            reply.effort().stalled_us = u32::try_from(stalled.as_micros()).unwrap_or(u32::MAX);
        }
        let span = debug_span!("request", op = ?request.op, block = %request.block, %caller);
        async {
            if let Err(refusal) = self.authorize(caller, &request).await {
                return send_answer(reply, Err(refusal)).await;
            }
            match request.op {
                NodeOp::Read => self.read(request, reply).await,
                NodeOp::Peek => self.peek(request, reply).await,
                NodeOp::Probe => self.probe(&request, reply).await,
                NodeOp::Stats => match RosterQuestion::of(&request) {
                    Some(question) => {
                        Box::pin(self.answer_roster(question, request.epoch, reply)).await
                    }
                    None => self.stats(reply).await,
                },
                NodeOp::Stat | NodeOp::List | NodeOp::Forget | NodeOp::Watch => {
                    Box::pin(self.answer_path_query(caller, request, reply)).await
                }
                NodeOp::Store => Box::pin(self.call_store(caller, &request, reply)).await,
                NodeOp::Manage => Box::pin(self.manage(caller, request, reply)).await,
                NodeOp::Batch => Box::pin(self.read_batch(caller, request, reply)).await,
                NodeOp::Local | NodeOp::Put => {
                    let message = "this operation needs another kind of request";
                    reply.fail(ErrorKind::Unsupported, message).await
                }
            }
        }
        .instrument(span)
        .await
    }

    async fn receive(
        &self,
        caller: &PeerIdentity,
        request: NodeRequest,
        offer: DataOffer,
    ) -> Result<(), NetError> {
        if request.op == NodeOp::Store {
            let span = debug_span!("store", %caller);
            return self
                .call_store_with_data(caller, &request, offer)
                .instrument(span)
                .await;
        }
        let span = debug_span!("put", block = %request.block, %caller);
        self.put(caller, &request, offer).instrument(span).await
    }

    async fn share(&self, request: &LocalRequest) -> Option<SharedBlock> {
        self.share_local(request).await
    }
}

impl NodeService {
    /// Returns the parts that changes of cached blocks need.
    pub(crate) fn blocks(&self) -> CachedBlocks {
        CachedBlocks {
            view: Arc::clone(&self.view),
            store: self.store.clone(),
            fills: self.fills.clone(),
            quotas: Arc::clone(&self.quotas),
            suspects: self.suspects.clone(),
            pins: self.pins.clone(),
        }
    }

    /// Answers a read. Fills the block if no tier has it, unless other reads wait behind this one
    /// on its connection, which the caller says by `cached_only`.
    async fn read(&self, request: NodeRequest, mut reply: Reply) -> Result<(), NetError> {
        let range = match BlockRange::from_request(&request, self.view.load().view().block_size) {
            Ok(range) => range,
            Err(refusal) => return self.refuse(reply, refusal).await,
        };
        if let Some(owners) = self.record_heat(&request, &range) {
            reply.set_owner_count(owners);
        }
        for _ in 0..MAX_TRIES {
            match self.find_cached(&request, &range, &mut reply).await {
                Ok(Some(cached)) => {
                    self.metrics.count_served(cached.tier());
                    if let Some(source) = &request.source {
                        let (mount, block) = (source.mount, request.block);
                        self.quotas
                            .record_use(mount, block, range.block_len(), &self.store);
                    }
                    return self.send_hit(&request, cached, reply).await;
                }
                Ok(None) if request.cached_only => {
                    return reply.fail(ErrorKind::NotFound, "not held here").await;
                }
                Ok(None) => {}
                Err(_) => return self.refuse(reply, RequestRefusal::out_of_memory()).await,
            }
            let joined = match Box::pin(self.fill_job(&request, &range)).await {
                Ok(job) => Box::pin(self.join_fill(job, &reply)).await,
                Err(refusal) => Err(refusal),
            };
            match joined {
                // The block has arrived since it was looked up above, so the next round finds it.
                Ok(JoinedFill::Present) => {}
                Ok(JoinedFill::Filling(reader)) => {
                    match Box::pin(self.stream(&request, &range, reader, reply, true)).await? {
                        Some(stuck) => reply = stuck,
                        None => return Ok(()),
                    }
                    // It waits without the block now, and looks for it again afterwards.
                    if reply.reserve(request.len).await.is_err() {
                        return self.refuse(reply, RequestRefusal::out_of_memory()).await;
                    }
                }
                Err(refusal) => return self.refuse(reply, refusal).await,
            }
        }
        let message = "the block is evicted faster than it can be read; the tiers are too small";
        self.refuse(reply, RequestRefusal::new(ErrorKind::Busy, message))
            .await
    }

    /// Sends a range that a tier has, and records the read in the catalog.
    async fn send_hit(
        &self,
        request: &NodeRequest,
        cached: CachedRange,
        reply: Reply,
    ) -> Result<(), NetError> {
        let is_known = self.quotas.catalog.record_read(request.block.file) == FilePath::Known;
        self.send_cached(cached, reply).await?;
        if !is_known && request.source.is_some() {
            // A draining node has handed the block over without its path. A wrong source is simply not recorded.
            let _ = Box::pin(self.verified_origin(request)).await;
        }
        Ok(())
    }

    /// Counts the read for the block's heat. Returns the number of owners that should serve the block, or `None` if
    /// this node is not its first owner: only that one counts.
    fn record_heat(&self, request: &NodeRequest, range: &BlockRange) -> Option<u8> {
        let placement = self.view.load();
        if placement.ring().owner(&request.block) != Some(self.me) {
            return None;
        }
        let now = clock::now();
        let (block, len) = (request.block, request.len);
        Some(self.heat.record_read(block, len, range.block_len(), now))
    }

    /// Answers which tier has the block. Fills it first if the request asks for that.
    async fn probe(&self, request: &NodeRequest, mut reply: Reply) -> Result<(), NetError> {
        self.discover_for_probe(request).await;
        let tier = self.store.locate(&request.block);
        if tier == Tier::None && request.cached_only {
            return Box::pin(self.fill_ahead(request, reply)).await;
        }
        if self
            .fills
            .has_fetched_within(self.view.timeouts().longest_stall())
        {
            // Reports a backlog: the caller's read is late because it waits behind those of others.
            reply.effort().limited_percent = 100;
        }
        reply.send(tier, Bytes::new(), &[]).await
    }

    /// Answers with the node's counters.
    async fn stats(&self, reply: Reply) -> Result<(), NetError> {
        let stats = self.metrics.node_stats(&self.store);
        let data = pb::NodeStats::from(stats).encode_to_vec();
        send_answer(reply, Ok(data.into())).await
    }

    /// Sends the bytes of a fill as they arrive. `counts` says whether the request counts as a read
    /// in the metrics. Returns the reply unsent if it had to [give up](Self::reserve_reply) the fill.
    async fn stream(
        &self,
        request: &NodeRequest,
        range: &BlockRange,
        mut reader: FillReader,
        mut reply: Reply,
        counts: bool,
    ) -> Result<Option<Reply>, NetError> {
        let (mut at, end) = (range.start(), range.end());
        // Awaited before the head is sent: only until then can the caller get an error with its reason.
        let first = async {
            let chunk = reader.next(at, end).await?;
            let is_reserved = self.reserve_reply(&mut reply, request.len).await?;
            Ok(is_reserved.then_some(chunk))
        };
        let first = match first.await {
            Ok(Some(chunk)) => chunk,
            Ok(None) => return Ok(Some(reply)),
            Err(refusal) if counts => return self.refuse(reply, refusal).await.map(|()| None),
            Err(refusal) => return send_answer(reply, Err(refusal)).await.map(|()| None),
        };
        // A short range is copied. Otherwise a few replies could hold all memory for fills.
        if request.len < range.block_len() / 4 {
            reader.release_memory();
        }
        let tier = first.tier;
        self.fills.count_read(&request.block, request.len);
        if let Some(source) = &request.source {
            reply.effort().started_fill = reader.caused_store_read();
            reply.effort().limited_percent = self.ufs.accounts.limited_percent(source.mount);
        }
        let mut checksums = first.checksums;
        at += first.data.len() as u32;
        let mut body = reply.head(tier, end - range.start()).await?;
        body.data(reader.chunk_to_send(first.data)).await?;
        while at < end {
            match reader.next(at, end).await {
                Ok(chunk) => {
                    at += chunk.data.len() as u32;
                    checksums.extend_from_slice(&chunk.checksums);
                    body.data(reader.chunk_to_send(chunk.data)).await?;
                }
                Err(error) => {
                    let kind = error.kind;
                    debug!(%error, "broke off in the middle of a block");
                    if counts {
                        self.metrics.count_failed(kind);
                    }
                    body.abort(kind);
                    return Ok(None);
                }
            }
        }
        // Checksums follow the data. Otherwise the first byte would have to wait for the last page.
        body.finish(&checksums).await?;
        self.usage.count_read(tier, u64::from(end - range.start()));
        if counts {
            self.metrics.count_served(tier);
        }
        self.metrics
            .served_bytes
            .inc_by(u64::from(end - range.start()));
        Ok(None)
    }

    /// Returns the job to fill the request's block. Refuses the request if it does not name a valid source of the
    /// block.
    async fn fill_job(
        &self,
        request: &NodeRequest,
        range: &BlockRange,
    ) -> Result<FillJob, RequestRefusal> {
        let BlockOrigin { mount, ufs, source } = self.verified_origin(request).await?;
        let placement = self.view.load();
        let holders = placement.holders(&request.block, self.me, clock::now());
        let former = self
            .renames
            .former_blocks(self.me, placement.ring(), &*ufs, source, request);
        Ok(FillJob {
            block: request.block,
            range: range.file_range(),
            file_size: request.file_size,
            ufs,
            path: source.path.clone(),
            version: source.version.clone(),
            policy: self.policy_of(request.block.file, &mount, &source.path),
            demand: match request.offset == 0 {
                true => Demand::Read,
                false => Demand::Continuation,
            },
            former,
            ttl: mount_ttl(&mount),
            allowance: self.allowance_of(request.block.file, &mount),
            holders,
        })
    }

    /// Returns the file and the UFS that the request names as the source of its block. Refuses the request unless the
    /// block's id follows from them, which keeps wrong bytes from being stored under an id. Also records the file in
    /// the catalog.
    async fn verified_origin<'r>(
        &self,
        request: &'r NodeRequest,
    ) -> Result<BlockOrigin<'r>, RequestRefusal> {
        let Some(source) = &request.source else {
            let message = "the request does not name the source of its block";
            return Err(RequestRefusal::new(ErrorKind::Invalid, message));
        };
        let BlockSource {
            mount,
            path,
            version,
        } = source;
        let mount = self.known_mount(*mount).await?;
        let ufs = self.open_ufs(&mount).await?;
        // The id is derived from what this node itself would read, not taken from the request.
        let derived = ufs.file_id(&ufs.object_uri(path), version, request.file_size);
        if derived != request.block.file {
            let message = format!(
                "block {} is not of {} in {version} with {} bytes",
                request.block,
                ufs.object_uri(path),
                request.file_size
            );
            return Err(RequestRefusal::new(ErrorKind::Invalid, message));
        }
        // Recorded for every mount: it may get a quota, a pin or an idle time later, which then includes this file.
        Box::pin(self.record_read(derived, &mount, source, request.file_size)).await;
        Ok(BlockOrigin { mount, ufs, source })
    }

    /// Returns the mount with this id. Refuses the request if the mount does not appear in time.
    async fn known_mount(&self, id: MountId) -> Result<Mount, RequestRefusal> {
        let mount = self.view.mount(id, self.view.timeouts().newer_view()).await;
        mount.ok_or_else(|| {
            let version = self.view.load().view().version;
            let message = format!("mount {id} is unknown to this node (view {version})");
            RequestRefusal::new(ErrorKind::Unavailable, message)
        })
    }

    /// Returns the open UFS of `mount`. Refuses the request if this node cannot open it.
    async fn open_ufs(&self, mount: &Mount) -> Result<Arc<dyn Ufs>, RequestRefusal> {
        self.ufs.get(mount).await.map_err(|error| {
            // This node may lack a credential or a route that the caller has. `Unavailable` makes the caller ask the
            // UFS itself.
            RequestRefusal::new(ErrorKind::Unavailable, error_chain(&error))
        })
    }

    /// Counts a failed read and answers with the refusal.
    async fn refuse(&self, reply: Reply, refusal: RequestRefusal) -> Result<(), NetError> {
        let RequestRefusal { kind, message } = refusal;
        self.metrics.count_failed(kind);
        debug!(%kind, message, "refused");
        reply.fail(kind, message).await
    }
}

/// Sends an answer that is not block data, or the refusal of the request. Refuses an answer that is too long for a
/// reply.
async fn send_answer(reply: Reply, answer: Result<Bytes, RequestRefusal>) -> Result<(), NetError> {
    match answer {
        Ok(data) if data.len() <= MAX_ANSWER_LEN as usize => {
            let checksums = page_checksums(&data);
            reply.send(Tier::None, data, &checksums).await
        }
        Ok(_) => {
            let message = "the answer is too long to be sent";
            reply.fail(ErrorKind::Unsupported, message).await
        }
        Err(RequestRefusal { kind, message }) => {
            debug!(%kind, message, "refused");
            reply.fail(kind, message).await
        }
    }
}

/// The source of a block.
struct BlockOrigin<'r> {
    mount: Mount,
    ufs: Arc<dyn Ufs>,
    source: &'r BlockSource,
}

/// Returns the longest time that the blocks of a mount are cached, or `None` for no limit.
fn mount_ttl(mount: &Mount) -> Option<Duration> {
    cache_ttl(&mount.options).unwrap_or_default()
}
