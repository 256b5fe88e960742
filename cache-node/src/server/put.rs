//! Accepts blocks that clients have just written, and those that other nodes hand over.
//!
//! The content cannot be verified against the store, because no store provides checksums for parts of an object. So
//! blocks are accepted from clients only for mounts with `cache_writes=true`, and from nodes only while the cluster has
//! them drain, after a rename, or if this node owns them. They never replace a block that is already here.

use std::time::Duration;

use bytes::Bytes;

use millpond_net::NetError;
use millpond_net::block_server::DataOffer;
use millpond_net::tls::{PeerIdentity, PeerRole};
use millpond_proto::profile::caches_writes;
use millpond_proto::ring::MAX_OWNERS;
use millpond_proto::wire::frame::{NodeRequest, Retention, Tier};
use millpond_proto::{ErrorKind, MemberState, NodeId, Profile};
use millpond_store::{Admission, Block, Demand, Policy, RefusalReason};

use super::validation::BlockRange;
use super::{BlockOrigin, NodeService, RequestRefusal, mount_ttl};
use crate::catalog::Depth;
use crate::metrics::PutOutcome;
use crate::quotas::Allowance;

/// Longest time that an offered block waits for memory. Its sender waits as long.
const PATIENCE: Duration = Duration::from_secs(2);

/// The rules by which a block is kept: eviction policy, lifetime and quota.
struct RetentionRules {
    policy: Policy,
    ttl: Option<Duration>,
    allowance: Option<Allowance>,
}

impl NodeService {
    /// Receives an offered block if this node wants it, answers the offer, and counts its outcome.
    pub(super) async fn put(
        &self,
        caller: &PeerIdentity,
        request: &NodeRequest,
        mut offer: DataOffer,
    ) -> Result<(), NetError> {
        let received = self.receive_block(caller, request, &mut offer).await;
        if received.is_ok() {
            self.end_pin_of_removed_mount(request).await;
        }
        let reply = offer.into_reply();
        match received {
            Ok((outcome, tier)) => {
                self.metrics.count_put(outcome);
                reply.send(tier, Bytes::new(), &[]).await
            }
            Err(RequestRefusal { kind, message }) => {
                self.metrics.count_put(PutOutcome::Refused(kind));
                tracing::debug!(%kind, message, "an offered block was refused");
                reply.fail(kind, message).await
            }
        }
    }

    /// Takes back the pin that a block has come with, if its mount was removed while it was on its way.
    async fn end_pin_of_removed_mount(&self, request: &NodeRequest) {
        let placement = self.view.load();
        let is_mounted = |mount| placement.view().mounts.by_id(mount).is_some();
        let is_removed = (request.source.as_ref()).is_none_or(|it| !is_mounted(it.mount));
        if is_removed && request.retention.profile == Profile::Pin {
            let mut paths = self.quotas.catalog.paths(request.block.file).into_iter();
            if !paths.any(|it| is_mounted(it.mount) && it.rule == Some(Policy::Pin)) {
                let blocks = self.blocks();
                blocks.set_policy(&[request.block], Policy::default()).await;
            }
        }
    }

    /// Checks the offer, receives the block and stores it. Returns the outcome and the tier that now has the block, or
    /// `Tier::None` if there was no room for it.
    async fn receive_block(
        &self,
        caller: &PeerIdentity,
        request: &NodeRequest,
        offer: &mut DataOffer,
    ) -> Result<(PutOutcome, Tier), RequestRefusal> {
        self.authorize(caller, request).await?;
        let range = BlockRange::from_request(request, self.view.load().view().block_size)?;
        if !range.is_whole() {
            let message = "only whole blocks are accepted";
            return Err(RequestRefusal::new(ErrorKind::Invalid, message));
        }
        let renamed = request
            .source
            .as_ref()
            .filter(|source| caller.role != PeerRole::Client && self.renames.leads_to(source));
        let RetentionRules {
            policy,
            ttl,
            allowance,
        } = match caller.role {
            PeerRole::Client => self.written_block_rules(request).await?,
            PeerRole::Node(_) if renamed.is_some() => self.renamed_block_rules(request).await?,
            PeerRole::Node(node) => self.handed_block_rules(node, request).await?,
            PeerRole::Coordinator | PeerRole::GroupMember => {
                let message = "only clients and nodes may offer blocks";
                return Err(RequestRefusal::new(ErrorKind::Denied, message));
            }
        };
        self.store.discover(&request.block).await;
        // A block that is here is never replaced, because the content of an offered one cannot be verified.
        if self.store.locate(&request.block) != Tier::None {
            // A reader has made this node fetch it, without the pin that a job gave it.
            if policy == Policy::Pin && !self.store.is_pinned(&request.block) {
                self.blocks().set_policy(&[request.block], policy).await;
            }
            return self.confirm(caller, request, PutOutcome::Present).await;
        }
        // A disk that is being scanned takes no blocks.
        if caller.role != PeerRole::Client {
            self.require_warm().await?;
        }
        // Reserved before `accept` lets the sender go on, so that no byte arrives without memory for it.
        let Some(_room) = self.fills.reserve_memory(request.len, PATIENCE).await else {
            return Err(RequestRefusal::out_of_memory());
        };
        let received = offer.accept().await;
        let data = received.map_err(|(kind, message)| RequestRefusal::new(kind, message))?;
        let Some(block) = Block::verified(data.bytes, data.checksums) else {
            let message = "a block needs one checksum for each page";
            return Err(RequestRefusal::new(ErrorKind::Invalid, message));
        };
        // Nothing is gained if one pinned block pushes another out, and its sender would count both.
        let is_handed_over = caller.role != PeerRole::Client && renamed.is_none();
        let pin_room = (is_handed_over && policy == Policy::Pin)
            .then(|| self.store.room_to_pin(&request.block, request.len));
        let fills_quota =
            || (allowance.as_ref()).is_some_and(|it| !it.has_room_to_pin(request.len));
        if pin_room
            .as_ref()
            .is_some_and(|it| it.is_none() || fills_quota())
        {
            return Ok((PutOutcome::Full, Tier::None));
        }
        let (store, id, len) = (&self.store, request.block, request.len);
        let insert = store.insert(id, block.with_policy(policy).with_ttl(ttl));
        match allowance {
            None => drop(insert.await),
            Some(quota) => {
                if !(quota.insert(store, id, len, policy, Demand::Read, insert)).await {
                    return Ok((PutOutcome::Full, Tier::None));
                }
            }
        }
        if let Some(source) = renamed {
            self.renames.forward(request.block.file, source);
        }
        self.confirm(caller, request, PutOutcome::Kept).await
    }

    /// Returns `outcome` and the tier that has the block of `request`, unless the tiers have refused
    /// or evicted it. A node gives up its own copy, so for such a caller it has to be on disk.
    async fn confirm(
        &self,
        caller: &PeerIdentity,
        request: &NodeRequest,
        outcome: PutOutcome,
    ) -> Result<(PutOutcome, Tier), RequestRefusal> {
        if caller.role != PeerRole::Client {
            match self.store.write_through(&request.block).await {
                None | Some(Admission::Accepted | Admission::Present) => {}
                Some(Admission::Refused(RefusalReason::Busy))
                    if self.store.disks_scanning() > 0 =>
                {
                    return Err(RequestRefusal::warming_up());
                }
                Some(Admission::Refused(RefusalReason::Busy | RefusalReason::Closed)) => {
                    let message = "its disks cannot take the block now";
                    return Err(RequestRefusal::new(ErrorKind::Busy, message));
                }
                Some(_) => return Ok((PutOutcome::Full, Tier::None)),
            }
            // Checked last: a drain that has begun meanwhile may have listed its blocks without this one.
            let own_state = self.view.load().view().member(self.me).map(|it| it.state);
            if own_state == Some(MemberState::Draining) {
                let message = "it is draining itself";
                return Err(RequestRefusal::new(ErrorKind::Busy, message));
            }
        }
        Ok(match self.store.locate(&request.block) {
            Tier::None => (PutOutcome::Full, Tier::None),
            tier => (outcome, tier),
        })
    }

    /// Returns the rules for a block of a file that a client has written. Refuses it unless its mount has
    /// `cache_writes=true`.
    async fn written_block_rules(
        &self,
        request: &NodeRequest,
    ) -> Result<RetentionRules, RequestRefusal> {
        let BlockOrigin { mount, source, .. } = self.verified_origin(request).await?;
        if !caches_writes(&mount.options).unwrap_or_default() {
            let message = format!("{} is not mounted with cache_writes=true", mount.path);
            return Err(RequestRefusal::new(ErrorKind::Denied, message));
        }
        Ok(RetentionRules {
            policy: self.policy_of(request.block.file, &mount, &source.path),
            ttl: mount_ttl(&mount),
            allowance: self.allowance_of(request.block.file, &mount),
        })
    }

    /// Returns the rules for a block that follows the rename of its file.
    async fn renamed_block_rules(
        &self,
        request: &NodeRequest,
    ) -> Result<RetentionRules, RequestRefusal> {
        let is_known = self.quotas.catalog.touch(request.block.file);
        let BlockOrigin { mount, source, .. } = self.verified_origin(request).await?;
        if !is_known {
            // The file may have been removed before this node knew of it.
            self.suspects
                .add(mount.id, &source.path, Depth::File, Duration::ZERO);
        }
        Ok(RetentionRules {
            policy: match request.retention.profile {
                Profile::Pin => Policy::Pin,
                _ => self.policy_of(request.block.file, &mount, &source.path),
            },
            ttl: remaining_ttl(request.retention),
            allowance: self.allowance_of(request.block.file, &mount),
        })
    }

    /// Returns the rules for a block that `node` offers. Refuses it unless that node is draining, or
    /// this one is among its owners.
    async fn handed_block_rules(
        &self,
        node: NodeId,
        request: &NodeRequest,
    ) -> Result<RetentionRules, RequestRefusal> {
        // The sender may know the new view before this node does.
        let may_offer = self
            .view
            .wait_for(self.view.timeouts().newer_view(), |placement| {
                let owners = placement.ring().owners(&request.block, MAX_OWNERS);
                let owns =
                    placement.epoch() == request.epoch && owners.as_slice().contains(&self.me);
                match placement.view().member(node)?.state {
                    MemberState::Draining => Some(()),
                    MemberState::Active if owns => Some(()),
                    _ => None,
                }
            });
        if may_offer.await.is_none() {
            let message =
                format!("in the view of this node, {node} has no blocks to hand over to it");
            return Err(RequestRefusal::new(ErrorKind::Denied, message));
        }
        // Records the file in the catalog. A block without a known source is still worth having.
        let origin = self.verified_origin(request).await.ok();
        let rule = (origin.as_ref()).map(|it| self.pins.policy(&it.mount, &it.source.path));
        Ok(RetentionRules {
            policy: match rule {
                Some(Policy::Pin) => Policy::Pin,
                _ => request.retention.profile.into(),
            },
            ttl: remaining_ttl(request.retention),
            allowance: origin.and_then(|it| self.allowance_of(request.block.file, &it.mount)),
        })
    }
}

/// Returns the time that a block from another node has left.
fn remaining_ttl(retention: Retention) -> Option<Duration> {
    retention
        .seconds
        .map(|seconds| Duration::from_secs(seconds.get().into()))
}
