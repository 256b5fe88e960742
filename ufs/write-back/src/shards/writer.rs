//! Sends a file's shards to their nodes, and rebuilds those that are lost.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::join_all;
use futures::stream::{self, StreamExt as _, TryStreamExt as _};
use millpond_net::block_client::VerifiedData;
use millpond_proto::checksum::page_checksums;
use millpond_proto::{ErrorKind, MountId, NodeId};
use millpond_write_log::{Layout, Shards, WriteId};
use parking_lot::Mutex;
use tokio::time::{Instant, sleep};

use super::reader::{Holders, ShardReader, join_pieces};
use super::store::WRITER_LEASE;
use super::{Label, ShardId, Stripe, piece_digest, with_parity};
use crate::LogCopy;
use crate::cluster::{Cluster, NodeCall};
use crate::failure::{Failure, Result};

/// Time that a full node gets to release shipped shards, and the pause between two attempts.
const ROOM_TIMEOUT: Duration = Duration::from_secs(4);
const ROOM_PAUSE: Duration = Duration::from_millis(250);

/// Stripes that are in flight for one part, and for one rebuilt shard.
const PARALLEL_STRIPES: usize = 2;

/// Nodes that are tried in place of a failed one.
pub(crate) const MAX_SPARES: usize = 3;

/// Most changes of length between the parts of a file, which its record lists.
const MAX_RUNS: usize = 256;

/// The shards of a file that is being written.
#[derive(Debug)]
pub(crate) struct ShardWriter {
    cluster: Arc<Cluster>,
    mount: MountId,
    pub(crate) content: WriteId,
    layout: Layout,
    nodes: Vec<NodeId>,
    /// The failure after which a shard is no longer written, by place.
    failures: Mutex<Vec<Option<Failure>>>,
    parts: Mutex<BTreeMap<u32, SentPart>>,
}

/// A part that at least k nodes have.
#[derive(Debug, Clone)]
pub(crate) struct SentPart {
    pub(crate) number: u32,
    pub(crate) range: Range<u64>,
    /// The digest of its pieces by place; `None` where one is missing.
    digests: Vec<Option<u64>>,
}

impl ShardWriter {
    /// Chooses the nodes for a new file.
    pub(crate) fn new(cluster: &Arc<Cluster>, mount: MountId, layout: Layout) -> Result<Self> {
        let nodes = cluster.choose_nodes(&[], layout.shards());
        if nodes.len() < layout.shards() {
            let cause = format!(
                "{} cache nodes are needed, and {} are in service",
                layout.shards(),
                nodes.len()
            );
            return Err(Failure::new(ErrorKind::Unavailable, cause));
        }
        Ok(Self {
            cluster: Arc::clone(cluster),
            mount,
            content: WriteId(rand::random()),
            layout,
            nodes,
            failures: Mutex::new(vec![None; layout.shards()]),
            parts: Mutex::default(),
        })
    }

    /// Sends a part, or replaces it. Succeeds as long as the failed shards can be rebuilt.
    pub(crate) async fn send_part(&self, number: u32, offset: u64, data: &Bytes) -> Result<()> {
        self.forget_part(number);
        let range = offset..offset + data.len() as u64;
        let send = |stripe: Stripe| {
            let bytes = data.slice(
                (stripe.range.start - offset) as usize..(stripe.range.end - offset) as usize,
            );
            self.send_stripe(stripe, bytes)
        };
        let stripes = Stripe::of_part(self.layout, number, range.clone());
        let mut sent = stream::iter(stripes)
            .map(send)
            .buffer_unordered(PARALLEL_STRIPES)
            .boxed();
        let mut digests = vec![Some(0_u64); self.nodes.len()];
        while let Some(pieces) = sent.next().await {
            self.check_failures()?;
            for (sum, piece) in digests.iter_mut().zip(pieces) {
                *sum = sum.zip(piece).map(|(sum, piece)| sum.wrapping_add(piece));
            }
        }
        self.parts.lock().insert(
            number,
            SentPart {
                number,
                range,
                digests,
            },
        );
        Ok(())
    }

    /// Returns the digest of each piece that has arrived.
    async fn send_stripe(&self, stripe: Stripe, bytes: Bytes) -> Vec<Option<u64>> {
        let (pieces, slot) = (
            with_parity(self.layout, stripe.cut(self.layout, bytes)),
            stripe.slot,
        );
        let send = |(place, piece): (usize, Bytes)| async move {
            if self.failures.lock()[place].is_some() {
                return None;
            }
            let sent = self.target(place).write(slot, piece).await;
            sent.map_err(|error| self.failures.lock()[place] = Some(error))
                .ok()
        };
        join_all(pieces.into_iter().enumerate().map(send)).await
    }

    fn check_failures(&self) -> Result<()> {
        self.failures
            .lock()
            .iter()
            .flatten()
            .nth(self.layout.parity())
            .cloned()
            .map_or(Ok(()), Err)
    }

    /// Has every shard synced, on another node where its own has failed. Returns them with their label.
    pub(crate) async fn seal(
        &self,
        log: &LogCopy,
        path: &str,
        size: u64,
    ) -> Result<(Shards, Label)> {
        let parts = &self.sent_parts();
        let label = &Label::new(log, path, self.layout, lengths(parts, size)?);
        let seal = |place: usize| async move {
            let digest = parts.iter().try_fold(0_u64, |sum, part| {
                Some(sum.wrapping_add(part.digests[place]?))
            })?;
            let sealed = self.target(place).seal(label, digest).await;
            sealed
                .map_err(|error| self.failures.lock()[place] = Some(error))
                .ok()?;
            Some(self.nodes[place])
        };
        let mut nodes = join_all((0..self.nodes.len()).map(seal)).await;
        self.check_failures()?;
        while let Some(place) = nodes.iter().position(Option::is_none) {
            let holders: Vec<_> = nodes.iter().flatten().copied().collect();
            let mut spares = self.cluster.choose_nodes(&holders, MAX_SPARES);
            spares.sort_by_key(|spare| self.nodes.contains(spare));
            let reader = self.reader(nodes.clone());
            nodes[place] =
                Some(rebuild(&self.cluster, self.mount, &reader, label, place, spares).await?);
        }
        let shards = Shards {
            layout: self.layout,
            nodes: nodes.into_iter().flatten().collect(),
            parts: label.parts.clone(),
        };
        Ok((shards, label.clone()))
    }

    pub(crate) fn sent_parts(&self) -> Vec<SentPart> {
        self.parts.lock().values().cloned().collect()
    }

    pub(crate) fn forget_part(&self, number: u32) {
        self.parts.lock().remove(&number);
    }

    /// Reads a part back from the nodes that have it.
    pub(crate) async fn read_part(&self, part: &SentPart) -> Result<Bytes> {
        let nodes = self
            .nodes
            .iter()
            .zip(&part.digests)
            .map(|(node, digest)| digest.map(|_| *node))
            .collect();
        let stripes = Stripe::of_part(self.layout, part.number, part.range.clone()).collect();
        let pieces = Arc::new(self.reader(nodes)).stream_stripes(stripes, part.range.clone());
        join_pieces(pieces, part.range.end - part.range.start).await
    }

    /// Keeps the nodes from deleting the unsealed shards, for as long as it runs.
    pub(crate) async fn keep_alive(self: Arc<Self>) {
        loop {
            sleep(WRITER_LEASE / 6).await;
            self.tell_all(NodeCall::Touch).await;
        }
    }

    /// Deletes the unsealed shards. Nodes that miss this do so after the writer's lease.
    pub(crate) async fn abort(&self) {
        self.tell_all(NodeCall::Abort).await;
    }

    async fn tell_all(&self, call: fn(ShardId) -> NodeCall) {
        let tell = |place| {
            self.cluster.call(
                self.nodes[place],
                self.mount,
                call(self.target(place).id),
                None,
            )
        };
        join_all((0..self.nodes.len()).map(tell)).await;
    }

    fn target(&self, place: usize) -> Target<'_> {
        Target {
            cluster: &self.cluster,
            mount: self.mount,
            node: self.nodes[place],
            id: ShardId {
                content: self.content,
                place,
            },
        }
    }

    fn reader(&self, nodes: Vec<Option<NodeId>>) -> ShardReader {
        let holders = Holders::Nodes(Arc::clone(&self.cluster), self.mount, nodes);
        ShardReader {
            content: self.content,
            layout: self.layout,
            parts: Vec::new(),
            holders,
        }
    }
}

impl Label {
    /// Returns the label of shards that are sealed now.
    pub(crate) fn new(log: &LogCopy, path: &str, layout: Layout, parts: Vec<(u64, u32)>) -> Self {
        let (identity, term) = log.read(|log| (log.header().position.log, log.header().term));
        Self {
            log: identity,
            term,
            written_ms: log.now_ms(),
            path: path.to_owned(),
            layout,
            parts,
        }
    }
}

/// One shard on its node.
struct Target<'a> {
    cluster: &'a Cluster,
    mount: MountId,
    node: NodeId,
    id: ShardId,
}

impl Target<'_> {
    /// Sends a piece, and returns its digest.
    async fn write(&self, slot: u64, piece: Bytes) -> Result<u64> {
        let piece = with_checksums(piece);
        self.call(NodeCall::Write(self.id, slot), Some(&piece))
            .await?;
        Ok(piece_digest(slot, &piece.checksums))
    }

    async fn seal(&self, label: &Label, digest: u64) -> Result<()> {
        self.call(NodeCall::Seal(self.id, label.clone(), digest), None)
            .await
    }

    async fn call(&self, call: NodeCall, data: Option<&VerifiedData>) -> Result<()> {
        let (started, mut has_failed) = (Instant::now(), false);
        loop {
            match self
                .cluster
                .call(self.node, self.mount, call.clone(), data)
                .await
            {
                Err(error)
                    if error.kind() == ErrorKind::Busy && started.elapsed() < ROOM_TIMEOUT =>
                {
                    sleep(ROOM_PAUSE).await
                }
                // The node may have restarted since the last call.
                Err(error) if error.kind().is_transient() && !has_failed => {
                    has_failed = true;
                    self.cluster.nodes.end_pause(self.node);
                }
                answer => return answer.map(drop),
            }
        }
    }
}

/// Computes the shard `place` from the others, and seals it on the first of `spares` that takes it.
pub(crate) async fn rebuild(
    cluster: &Cluster,
    mount: MountId,
    reader: &ShardReader,
    label: &Label,
    place: usize,
    spares: Vec<NodeId>,
) -> Result<NodeId> {
    let mut failure = Failure::new(
        ErrorKind::Unavailable,
        "a cache node has failed, and there is no other for its shard",
    );
    let (layout, id) = (
        label.layout,
        ShardId {
            content: reader.content,
            place,
        },
    );
    for node in spares {
        let target = &Target {
            cluster,
            mount,
            node,
            id,
        };
        let send = |stripe: Stripe| async move {
            let data = reader.data_pieces(&stripe, 0..layout.data()).await?;
            target
                .write(stripe.slot, with_parity(layout, data).swap_remove(place))
                .await
        };
        let stripes: Vec<_> = Stripe::within(layout, &label.parts, 0..u64::MAX).collect();
        let sent = stream::iter(stripes)
            .map(send)
            .buffer_unordered(PARALLEL_STRIPES)
            .boxed();
        let sealed = match sent.try_collect::<Vec<u64>>().await {
            Ok(digests) => {
                target
                    .seal(label, digests.into_iter().fold(0, u64::wrapping_add))
                    .await
            }
            Err(error) => Err(error),
        };
        match sealed {
            Ok(()) => return Ok(node),
            Err(error) => failure = error,
        }
        let _ = cluster.call(node, mount, NodeCall::Abort(id), None).await;
    }
    Err(failure)
}

/// Returns the lengths of `parts` in runs, if they make up a file of `size` bytes.
fn lengths(parts: &[SentPart], size: u64) -> Result<Vec<(u64, u32)>> {
    let follows = |end, (number, part): (u32, &SentPart)| {
        (part.number == number && part.range.start == end).then_some(part.range.end)
    };
    if (0..).zip(parts).try_fold(0, follows) != Some(size) {
        return Err(Failure::new(
            ErrorKind::Invalid,
            "the parts do not make up the file",
        ));
    }
    let len = |part: &SentPart| part.range.end - part.range.start;
    let runs: Vec<_> = parts
        .chunk_by(|a, b| len(a) == len(b))
        .map(|run| (len(&run[0]), run.len() as u32))
        .collect();
    if runs.len() > MAX_RUNS {
        return Err(Failure::new(
            ErrorKind::Unsupported,
            "its parts have too many different lengths",
        ));
    }
    Ok(runs)
}

pub(crate) fn with_checksums(bytes: Bytes) -> VerifiedData {
    VerifiedData {
        checksums: page_checksums(&bytes),
        bytes,
    }
}
