//! Reads a file from its shards, and decodes it where some are lost.

use std::ops::Range;
use std::path::PathBuf;
use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use futures::future::join_all;
use futures::stream::{self, BoxStream, StreamExt as _, TryStreamExt as _};
use millpond_proto::{ErrorKind, MountId, NodeId};
use millpond_write_log::{Layout, Record, WriteId};

use super::file::ShardFile;
use super::{ShardId, Stripe, decode, with_parity};
use crate::cluster::{Cluster, NodeCall};
use crate::failure::{Failure, Result, blocking};

/// Stripes that one read fetches at a time.
const PARALLEL_STRIPES: usize = 2;

/// The place of each shard; `None` for those that are known to be missing.
#[derive(Debug)]
pub(crate) enum Holders {
    Nodes(Arc<Cluster>, MountId, Vec<Option<NodeId>>),
    /// Files on this host, for an export without a cluster.
    Files(Vec<Option<PathBuf>>),
}

/// The shards of one content.
#[derive(Debug)]
pub(crate) struct ShardReader {
    pub(crate) content: WriteId,
    pub(crate) layout: Layout,
    pub(crate) parts: Vec<(u64, u32)>,
    pub(crate) holders: Holders,
}

impl ShardReader {
    /// Returns the reader for the file of `record`; `None` if it has no shards.
    pub(crate) fn of(cluster: &Arc<Cluster>, mount: MountId, record: &Record) -> Option<Arc<Self>> {
        let shards = record.shards()?;
        Some(Arc::new(Self {
            content: record.content()?.id,
            layout: shards.layout,
            parts: shards.parts.clone(),
            holders: Holders::Nodes(
                Arc::clone(cluster),
                mount,
                shards.nodes.iter().copied().map(Some).collect(),
            ),
        }))
    }

    /// Reads `range`, as far as the file has it.
    pub(crate) fn stream(self: Arc<Self>, range: Range<u64>) -> BoxStream<'static, Result<Bytes>> {
        let stripes = Stripe::within(self.layout, &self.parts, range.clone()).collect();
        self.stream_stripes(stripes, range)
    }

    /// Reads the bytes of `stripes` that lie within `range`.
    pub(crate) fn stream_stripes(
        self: Arc<Self>,
        stripes: Vec<Stripe>,
        range: Range<u64>,
    ) -> BoxStream<'static, Result<Bytes>> {
        let read = move |stripe: Stripe| {
            let (reader, range) = (Arc::clone(&self), range.clone());
            async move { reader.read_stripe(&stripe, range).await }
        };
        let stripes = stream::iter(stripes).map(read).buffered(PARALLEL_STRIPES);
        stripes
            .map_ok(|pieces| stream::iter(pieces).map(Ok))
            .try_flatten()
            .boxed()
    }

    async fn read_stripe(&self, stripe: &Stripe, range: Range<u64>) -> Result<Vec<Bytes>> {
        let within = |at: u64| {
            (at.clamp(stripe.range.start, stripe.range.end) - stripe.range.start) as usize
        };
        let (start, end, len) = (
            within(range.start),
            within(range.end),
            stripe.piece_len(self.layout),
        );
        let places = start / len..end.div_ceil(len);
        let pieces = self.data_pieces(stripe, places.clone()).await?;
        let wanted = |(place, piece): (usize, Bytes)| {
            piece.slice(start.saturating_sub(place * len)..len.min(end - place * len))
        };
        Ok(places.zip(pieces).map(wanted).collect())
    }

    /// Computes the piece of a stripe that the shard `place` should have.
    pub(crate) async fn rebuild_piece(&self, stripe: &Stripe, place: usize) -> Result<Bytes> {
        let data = self.data_pieces(stripe, 0..self.layout.data()).await?;
        Ok(with_parity(self.layout, data).swap_remove(place))
    }

    /// Returns the data pieces `wanted` of a stripe. Others are fetched only if one of them fails.
    async fn data_pieces(&self, stripe: &Stripe, wanted: Range<usize>) -> Result<Vec<Bytes>> {
        let (needed, all) = (self.layout.data(), self.layout.shards());
        let first = if needed == 1 {
            self.nearest_copy(stripe)
        } else {
            wanted.start
        };
        let mut untried = (first..all).chain(0..first);
        let (mut found, mut failure, mut count) = (Vec::new(), None, wanted.len());
        loop {
            let places: Vec<usize> = untried.by_ref().take(count).collect();
            let pieces = join_all(places.iter().map(|place| self.piece(*place, stripe))).await;
            for (place, piece) in places.iter().zip(pieces) {
                match piece {
                    Ok(piece) => found.push((*place, piece)),
                    Err(error) => failure = Some(error),
                }
            }
            match &failure {
                None => return Ok(found.into_iter().map(|(_, piece)| piece).collect()),
                Some(_) if found.len() == needed => {
                    return Ok(decode(self.layout, &found).drain(wanted).collect());
                }
                Some(error) if places.is_empty() => {
                    let cause = format!(
                        "the file is not in the store yet, and only {} of its {all} shards can be read, where it takes {needed}: {error}",
                        found.len()
                    );
                    return Err(Failure::new(self.kind_of_loss(), cause));
                }
                Some(_) => count = needed - found.len(),
            }
        }
    }

    /// Returns the kind of a failed read. Readers try again only while enough holders count as running.
    fn kind_of_loss(&self) -> ErrorKind {
        let running = match &self.holders {
            Holders::Nodes(cluster, _, nodes) => nodes
                .iter()
                .flatten()
                .filter(|node| cluster.is_running(**node))
                .count(),
            Holders::Files(_) => 0,
        };
        if running < self.layout.data() {
            ErrorKind::Corrupt
        } else {
            ErrorKind::Unavailable
        }
    }

    /// Returns the copy on this node, or else one that spreads the reads over all.
    fn nearest_copy(&self, stripe: &Stripe) -> usize {
        let own = match &self.holders {
            Holders::Nodes(cluster, _, nodes) => nodes
                .iter()
                .position(|node| node.is_some() && *node == cluster.me()),
            Holders::Files(_) => None,
        };
        own.unwrap_or_else(|| stripe.slot as usize % self.layout.shards())
    }

    async fn piece(&self, place: usize, stripe: &Stripe) -> Result<Bytes> {
        let (id, slot) = (
            ShardId {
                content: self.content,
                place,
            },
            stripe.slot,
        );
        let missing = || Failure::new(ErrorKind::Unavailable, format!("shard {place} is missing"));
        let piece = match &self.holders {
            Holders::Nodes(cluster, mount, nodes) => {
                let node = nodes[place].ok_or_else(missing)?;
                cluster
                    .call(node, *mount, NodeCall::Read(id, slot), None)
                    .await?
            }
            Holders::Files(paths) => {
                let path = paths[place].clone().ok_or_else(missing)?;
                blocking(move || ShardFile::open(&path, id)?.read(slot)).await?
            }
        };
        Some(piece)
            .filter(|piece| piece.len() == stripe.piece_len(self.layout))
            .ok_or_else(missing)
    }
}

/// Joins the pieces of a read of `len` bytes.
pub(crate) async fn join_pieces(
    mut pieces: BoxStream<'_, Result<Bytes>>,
    len: u64,
) -> Result<Bytes> {
    let mut all = BytesMut::with_capacity(len as usize);
    while let Some(piece) = pieces.try_next().await? {
        all.extend_from_slice(&piece);
    }
    Ok(all.freeze())
}
