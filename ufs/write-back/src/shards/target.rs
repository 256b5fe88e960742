//! The calls that write one shard on its node.

use bytes::Bytes;
use futures::stream::{self, StreamExt as _, TryStreamExt as _};
use millpond_net::block_client::VerifiedData;
use millpond_proto::checksum::page_checksums;
use millpond_proto::{ErrorKind, MountId, NodeId};

use super::reader::ShardReader;
use super::{Label, ShardId, Stripe, piece_digest};
use crate::cluster::{Cluster, NodeCall};
use crate::failure::{Failure, Result};

/// Stripes that are in flight for one part, and for one rebuilt shard.
pub(crate) const PARALLEL_STRIPES: usize = 2;

/// Nodes that are tried in place of a failed one.
pub(crate) const MAX_SPARES: usize = 3;

/// One shard on its node.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Target<'a> {
    pub(crate) cluster: &'a Cluster,
    pub(crate) mount: MountId,
    pub(crate) node: NodeId,
    pub(crate) id: ShardId,
}

/// The end at which the rebuilding of a shard has failed.
#[derive(Debug)]
pub(crate) enum RebuildFailure {
    Source(Failure),
    Target(Failure),
}

impl Target<'_> {
    pub(crate) async fn write(self, slot: u64, piece: &VerifiedData) -> Result<()> {
        self.call(NodeCall::Write(self.id, slot), Some(piece)).await
    }

    pub(crate) async fn seal(self, label: &Label, digest: u64) -> Result<()> {
        self.call(NodeCall::Seal(self.id, label.clone(), digest), None)
            .await
    }

    /// Writes and seals a shard that has one piece.
    pub(crate) async fn put(self, label: &Label, piece: &VerifiedData) -> Result<()> {
        self.call(NodeCall::Put(self.id, label.clone()), Some(piece))
            .await
    }

    /// Sends a call that only names the shard, once.
    pub(crate) async fn tell(self, call: fn(ShardId) -> NodeCall) -> Result<()> {
        let answer = self
            .cluster
            .call(self.node, self.mount, call(self.id), None);
        answer.await.map(drop)
    }

    /// Computes the pieces of `stripes` from the other shards and sends them. Returns their digest.
    pub(crate) async fn rebuild(
        self,
        reader: &ShardReader,
        stripes: Vec<Stripe>,
    ) -> Result<u64, RebuildFailure> {
        let send = |stripe: Stripe| async move {
            let piece = reader.rebuild_piece(&stripe, self.id.place).await;
            let piece = with_checksums(piece.map_err(RebuildFailure::Source)?);
            let written = self.write(stripe.slot, &piece).await;
            written.map_err(RebuildFailure::Target)?;
            Ok::<_, RebuildFailure>(piece_digest(stripe.slot, &piece.checksums))
        };
        let sent = stream::iter(stripes)
            .map(send)
            .buffer_unordered(PARALLEL_STRIPES)
            .boxed();
        let digests: Vec<u64> = sent.try_collect().await?;
        Ok(digests.into_iter().fold(0, u64::wrapping_add))
    }

    async fn call(self, call: NodeCall, data: Option<&VerifiedData>) -> Result<()> {
        let send = || self.cluster.call(self.node, self.mount, call.clone(), data);
        let mut answer = send().await;
        let kind = |answer: &Result<Bytes>| answer.as_ref().err().map(Failure::kind);
        // The node may have restarted since the last call.
        if matches!(
            kind(&answer),
            Some(ErrorKind::Unavailable | ErrorKind::Timeout)
        ) {
            self.cluster.nodes.end_pause(self.node);
            answer = send().await;
        }
        if matches!(kind(&answer), Some(ErrorKind::Busy | ErrorKind::Internal)) {
            self.cluster.avoid(self.node);
        }
        answer.map(drop)
    }
}

pub(crate) fn with_checksums(bytes: Bytes) -> VerifiedData {
    VerifiedData {
        checksums: page_checksums(&bytes),
        bytes,
    }
}
