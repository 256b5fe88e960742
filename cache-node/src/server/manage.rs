//! Answers the calls with which jobs and commands inspect and change the cache.

use std::time::Duration;

use bytes::Bytes;
use millpond_net::NetError;
use millpond_net::block_server::Reply;
use millpond_net::tls::PeerIdentity;
use millpond_proto::pinned_load::NO_ROOM;
use millpond_proto::wire::call::NO_MOUNT;
use millpond_proto::wire::frame::{BlockSource, NodeOp, NodeRequest, Tier};
use millpond_proto::wire::manage::{AboutCache, BlockChange, CacheCall, Presence, Rename};
use millpond_proto::wire::query::PathQuery;
use millpond_proto::{BlockId, ErrorKind, MountId, NodeId};
use millpond_store::{Demand, PinRoom, Policy};
use millpond_ufs::ContentHasher;

use super::access::check_path_access;
use super::calls::admit;
use super::validation::BlockRange;
use super::{NodeService, RequestRefusal, send_answer};
use crate::catalog::Depth;
use crate::fill::{FillJob, JoinedFill};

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
        let call = admit(caller, Some(call), NO_MOUNT)?;
        let catalog = &self.quotas.catalog;
        match &call {
            AboutCache::Locate(call, _) => self.discover(&call.blocks).await,
            AboutCache::IsVerified(call, _) => self.discover(&call.blocks).await,
            AboutCache::Find(call, _) => self.store.discover(&call.block).await,
            AboutCache::Fill(..)
            | AboutCache::Change(..)
            | AboutCache::PinnedAt(..)
            | AboutCache::Sweep(..)
            | AboutCache::Knows(..) => self.require_warm().await?,
            _ => {}
        }
        Ok(match call {
            AboutCache::Locate(call, to) => to.encode(
                &call
                    .blocks
                    .iter()
                    .map(|block| self.presence(block))
                    .collect(),
            ),
            AboutCache::Find(call, to) => to.encode(&(
                self.store.locate(&call.block) != Tier::None,
                self.view.misplaced.owners(call.epoch),
            )),
            AboutCache::Fill(call, to) => {
                let request = NodeRequest {
                    len: 1,
                    file_size: call.file_size,
                    source: Some(call.source),
                    ..NodeRequest::new(NodeOp::Read, self.view.load().epoch(), call.block)
                };
                to.encode(&self.load_block(&request, call.pin, call.holder).await?)
            }
            AboutCache::Change(call, to) => {
                let cached = self.blocks();
                to.encode(
                    &cached
                        .change_blocks(call.mount, &call.blocks, call.change)
                        .await,
                )
            }
            AboutCache::PinnedAt(call, to) => {
                self.record_pinned(call.files).await;
                to.encode(&())
            }
            AboutCache::Sweep(call, to) => {
                to.encode(&self.blocks().sweep(call.path, call.change).await)
            }
            AboutCache::Knows(call, to) => {
                let placement = self.view.load();
                let at = placement.view().mounts.resolve(call.path.as_str());
                to.encode(&at.is_some_and(|(mount, below)| {
                    catalog.has_files_at(mount.id, below, Depth::Tree)
                }))
            }
            AboutCache::PutList(call, to) => to.encode(
                &self
                    .lists
                    .put(call.id, call.offset, call.data, call.last)
                    .await?,
            ),
            AboutCache::GetList(call, to) => {
                to.encode(&self.lists.piece(call.id, call.offset).await?)
            }
            AboutCache::Listed(mut call, to) => {
                call.dirs
                    .retain(|dir| catalog.has_files_at(dir.mount, &dir.below, Depth::Entries));
                self.suspects.add_listed(call.dirs);
                to.encode(&())
            }
            AboutCache::Digest(call, to) => {
                let max_age = Duration::from_millis(call.max_age_ms);
                let mut digest = self.metadata.digests.get(&call.dir, max_age);
                if digest.is_none()
                    && let Ok(at) = self.resolve(caller, &call.dir).await
                {
                    digest = self.metadata.digest_from_tree(&at, call.max_age_ms).await;
                }
                to.encode(&digest.map(|hashes| hashes.to_vec()))
            }
            AboutCache::BeginLoad(call, to) => {
                self.store.begin_load();
                self.quotas.begin_load();
                let age = Duration::from_millis(call.age_ms);
                self.suspects.check_load(call.paths, age).await;
                to.encode(&())
            }
            AboutCache::Renamed(call, to) => to.encode(
                &self
                    .accept_renames(caller, call.mount, call.renames)
                    .await?,
            ),
            AboutCache::Verified(call, to) => {
                let accepting =
                    self.accept_verified(caller, &call.source, call.file_size, call.is_intact);
                to.encode(&accepting.await?)
            }
            AboutCache::IsVerified(call, to) => {
                let first = call.blocks.first();
                let known = first.map(|block| self.fills.verified().get(block.file));
                let mut known = known.unwrap_or_default();
                // Readers would get a missing block from the store.
                let is_here = |block| self.store.locate(block) != Tier::None;
                known.is_intact = known.is_intact && call.blocks.iter().all(is_here);
                to.encode(&known)
            }
        }?)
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
        for rename in renames {
            self.renames
                .follow(&self.quotas.catalog, &self.view, mount.id, rename);
        }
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
        self.blocks()
            .change_blocks(mount.id, &blocks, BlockChange::Free)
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
        let is_kept = job.policy == Policy::Pin && {
            let placement = self.view.load();
            let mount = placement.view().mounts.by_id(mount);
            mount.is_some_and(|it| self.pins.replicas(it, &job.path).is_some())
        };
        // Only a user's `load --pin` pushes other pins out. Two restores would take turns for ever.
        let _room = match is_kept && !pin {
            true => Some(self.room_beside_pins(&job)?),
            false => None,
        };
        let pin = pin || is_kept;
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
            self.blocks()
                .change_blocks(mount, &[request.block], BlockChange::Pin)
                .await;
        }
        Ok(from)
    }

    /// Sets room aside for the block of `job`, unless it would evict a pinned one.
    fn room_beside_pins(&self, job: &FillJob) -> Result<PinRoom, RequestRefusal> {
        if self.store.locate(&job.block) != Tier::None {
            return Ok(PinRoom::default());
        }
        let len = job.block_len();
        let fits_quota = job
            .allowance
            .as_ref()
            .is_none_or(|it| it.has_room_to_pin(len));
        let room = self
            .store
            .room_to_pin(&job.block, len)
            .filter(|_| fits_quota);
        room.ok_or_else(|| {
            let message = format!(
                "{NO_ROOM} beside the pinned files, in the node or in the mount's cache_quota"
            );
            RequestRefusal::new(ErrorKind::Invalid, message)
        })
    }
}
