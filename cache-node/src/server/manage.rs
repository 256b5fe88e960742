//! Answers the calls with which jobs and commands inspect and change the cache.

use std::time::Duration;

use bytes::Bytes;
use millpond_net::NetError;
use millpond_net::block_server::Reply;
use millpond_net::tls::{PeerIdentity, PeerRole};
use millpond_proto::wire::frame::{BlockSource, NodeOp, NodeRequest, Tier};
use millpond_proto::wire::manage::{BlockChange, CacheCall, Presence, Rename};
use millpond_proto::wire::query::PathQuery;
use millpond_proto::{BlockId, ErrorKind, MountId, NodeId};
use millpond_store::{Demand, Policy};
use millpond_ufs::ContentHasher;

use super::access::check_path_access;
use super::paths::encode_answer;
use super::validation::BlockRange;
use super::{NodeService, RequestRefusal, send_answer};
use crate::catalog::Depth;
use crate::fill::JoinedFill;

/// Most blocks of a file that is discarded: 4 TiB with the default size. The hub allows far less.
const MAX_DISCARDED: u64 = 1 << 20;

impl NodeService {
    /// Answers a [`CacheCall`], or a call about trees.
    pub(super) async fn manage(
        &self,
        caller: &PeerIdentity,
        request: NodeRequest,
        reply: Reply,
    ) -> Result<(), NetError> {
        let answer = match request.query {
            Some(PathQuery::Manage(call)) => self.run_cache_call(caller, call).await,
            Some(PathQuery::Store { mount, call }) => {
                self.run_tree_call(caller, mount, &call).await
            }
            _ => Err(RequestRefusal::new(
                ErrorKind::Invalid,
                "the request does not match its operation",
            )),
        };
        send_answer(reply, answer.map(Bytes::from)).await
    }

    /// Carries out `call`, and returns its encoded answer.
    async fn run_cache_call(
        &self,
        caller: &PeerIdentity,
        call: CacheCall,
    ) -> Result<Vec<u8>, RequestRefusal> {
        // Nodes act only on jobs, and the coordinators accept those only from operators.
        let is_for_clients = matches!(
            call,
            CacheCall::Locate(_)
                | CacheCall::Renamed { .. }
                | CacheCall::PutList { .. }
                | CacheCall::Verified { .. }
                | CacheCall::IsVerified(_)
        );
        if !is_for_clients && !matches!(caller.role, PeerRole::Node(_)) {
            let message = format!(
                "{caller} may not change the cache: that takes a job, such as `millpond free`"
            );
            return Err(RequestRefusal::new(ErrorKind::Denied, message));
        }
        match &call {
            CacheCall::Locate(blocks) | CacheCall::IsVerified(blocks) => {
                self.discover(blocks).await
            }
            CacheCall::Find { block, .. } => self.store.discover(block).await,
            CacheCall::Fill { .. }
            | CacheCall::Change { .. }
            | CacheCall::Sweep { .. }
            | CacheCall::Knows(_) => self.require_warm().await?,
            _ => {}
        }
        match call {
            CacheCall::Locate(blocks) => encode_answer(
                &blocks
                    .iter()
                    .map(|block| self.presence(block))
                    .collect::<Vec<_>>(),
            ),
            CacheCall::Fill {
                block,
                source,
                file_size,
                pin,
                holder,
            } => {
                let request = NodeRequest {
                    len: 1,
                    file_size,
                    source: Some(source),
                    ..NodeRequest::new(NodeOp::Read, self.view.load().epoch(), block)
                };
                encode_answer(&self.load_block(&request, pin, holder).await?)
            }
            CacheCall::Change {
                mount,
                blocks,
                change,
            } => encode_answer(&self.change_blocks(mount, &blocks, change).await),
            CacheCall::Sweep { path, change } => encode_answer(&self.sweep(path, change).await),
            // Jobs of earlier releases send this. Their listings have filled the owner's cache.
            CacheCall::Remember { .. } => encode_answer(&()),
            CacheCall::PutList {
                id,
                offset,
                data,
                last,
            } => encode_answer(&self.lists.put(id, offset, data, last).await?),
            CacheCall::Listed(dirs) => {
                self.suspect_listed(dirs);
                encode_answer(&())
            }
            CacheCall::Digest { dir, max_age_ms } => {
                let mut digest = self
                    .metadata
                    .digests
                    .get(&dir, Duration::from_millis(max_age_ms));
                if digest.is_none()
                    && let Ok(at) = self.resolve(caller, &dir).await
                {
                    digest = self.metadata.digest_from_tree(&at, max_age_ms).await;
                }
                encode_answer(&digest)
            }
            CacheCall::BeginLoad { paths, age_ms } => {
                encode_answer(&self.begin_load(paths, Duration::from_millis(age_ms)).await)
            }
            CacheCall::Knows(path) => {
                let placement = self.view.load();
                let at = placement.view().mounts.resolve(path.as_str());
                encode_answer(
                    &at.is_some_and(|(mount, below)| {
                        self.has_files_at(mount.id, below, Depth::Tree)
                    }),
                )
            }
            CacheCall::Renamed { mount, renames } => {
                encode_answer(&self.accept_renames(caller, mount, renames).await?)
            }
            CacheCall::Find { block, epoch } => encode_answer(&(
                self.store.locate(&block) != Tier::None,
                self.view.misplaced.owners(epoch),
            )),
            CacheCall::Verified {
                source,
                file_size,
                is_intact,
            } => encode_answer(
                &self
                    .accept_verified(caller, &source, file_size, is_intact)
                    .await?,
            ),
            CacheCall::IsVerified(blocks) => {
                let known = blocks
                    .first()
                    .map(|block| self.fills.verified().get(block.file));
                let mut known = known.unwrap_or_default();
                // Readers would get a missing block from the store.
                let is_here = |block| self.store.locate(block) != Tier::None;
                known.is_intact = known.is_intact && blocks.iter().all(is_here);
                encode_answer(&known)
            }
            CacheCall::GetList { id, offset } => {
                encode_answer(&self.lists.piece(id, offset).await?)
            }
        }
    }

    /// Follows the renames of a caller who may write to `mount`, and so decides its content anyway.
    async fn accept_renames(
        &self,
        caller: &PeerIdentity,
        mount: MountId,
        renames: Vec<Rename>,
    ) -> Result<(), RequestRefusal> {
        let mount = self.known_mount(mount).await?;
        check_path_access(caller, mount.path.as_str())?;
        if !self.open_ufs(&mount).await?.abilities().write {
            return Err(RequestRefusal::new(
                ErrorKind::Denied,
                format!("{} is read-only", mount.path),
            ));
        }
        renames
            .into_iter()
            .for_each(|rename| self.follow_rename(mount.id, rename));
        Ok(())
    }

    /// Remembers a file that `caller` has found intact, or drops the blocks of a wrong one.
    async fn accept_verified(
        &self,
        caller: &PeerIdentity,
        source: &BlockSource,
        size: u64,
        is_intact: bool,
    ) -> Result<(), RequestRefusal> {
        let mount = self.known_mount(source.mount).await?;
        check_path_access(caller, mount.path.as_str())?;
        let ufs = self.open_ufs(&mount).await?;
        let file = ufs.file_id(&ufs.object_uri(&source.path), &source.version, size);
        // No client can tell that another file is wrong.
        if ContentHasher::of(&source.version, size).is_none() {
            let message = format!("{caller} can verify only files whose versions name a hash");
            return Err(RequestRefusal::new(ErrorKind::Denied, message));
        }
        self.fills.verified().record(file, is_intact);
        if is_intact {
            return Ok(());
        }
        let count = self.view.load().view().block_size.count(size);
        let blocks = (0..count.min(MAX_DISCARDED)).map(|index| BlockId::new(file, index));
        let mut blocks: Vec<_> = blocks.collect();
        self.discover(&blocks).await;
        blocks.retain(|block| self.presence(block).tier != Tier::None);
        self.change_blocks(mount.id, &blocks, BlockChange::Free)
            .await;
        Ok(())
    }

    /// Returns the state of a block.
    fn presence(&self, block: &BlockId) -> Presence {
        let tier = self.store.locate(block);
        Presence {
            tier,
            pinned: tier != Tier::None && self.store.is_pinned(block),
        }
    }

    /// Caches the block of `request`, and returns the tier that it came from. `holder` is asked for it before the store.
    async fn load_block(
        &self,
        request: &NodeRequest,
        pin: bool,
        holder: Option<NodeId>,
    ) -> Result<Tier, RequestRefusal> {
        let range = BlockRange::from_request(request, self.view.load().view().block_size)?;
        let mut job = self.fill_job(request, &range).await?;
        let mount = request
            .source
            .as_ref()
            .map_or(MountId(0), |source| source.mount);
        job.demand = Demand::Load;
        if pin {
            job.policy = Policy::Pin;
        }
        if let Some(holder) = holder.filter(|holder| !job.holders.contains(holder)) {
            job.holders.insert(0, holder);
        }
        let from = match self.fills.join_behind_readers(mount, job).await? {
            JoinedFill::Present => self.store.locate(&request.block),
            JoinedFill::Filling(mut reader) => {
                reader.finished().await?;
                if reader.caused_store_read() {
                    self.usage.count_job_fill(mount, range.block_len().into());
                }
                reader.next(0, 1).await?.tier
            }
        };
        self.store.keep_loaded(&request.block).await;
        if pin && !self.store.is_pinned(&request.block) {
            // A reader has started the fill, with the policy of the mount.
            self.change_blocks(mount, &[request.block], BlockChange::Pin)
                .await;
        }
        Ok(from)
    }
}
