//! Sends a file's shards to their nodes.
//!
//! The caller drops a part once it is sent. So a node that fails or leaves is replaced at once, and
//! the pieces that a shard lacks are rebuilt while the file is still being written.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use futures::future::join_all;
use futures::stream::{self, StreamExt as _};
use millpond_proto::{ErrorKind, MountId, NodeId};
use millpond_write_log::{Layout, Shards, WriteId};
use parking_lot::Mutex;
use tokio::time::{Instant, sleep, timeout};

use super::reader::{Holders, ShardReader, join_pieces};
use super::store::WRITER_LEASE;
use super::target::{MAX_SPARES, PARALLEL_STRIPES, RebuildFailure, Target, with_checksums};
use super::{Label, PIECE, ShardId, Stripe, piece_digest, with_parity};
use crate::LogCopy;
use crate::cluster::{Cluster, NodeCall};
use crate::failure::{Failure, Result};

/// Interval at which failed nodes are tried again, and missing pieces are rebuilt.
const MEND_INTERVAL: Duration = Duration::from_millis(500);

/// Time for which the read of a part waits for a node that may be restarting.
const RESTART_TIMEOUT: Duration = Duration::from_secs(30);

/// Most changes of length between the parts of a file, which its record lists.
const MAX_RUNS: usize = 256;

/// The shards of a file that is being written.
#[derive(Debug)]
pub(crate) struct ShardWriter {
    cluster: Arc<Cluster>,
    mount: MountId,
    pub(crate) content: WriteId,
    layout: Layout,
    placement: Mutex<Placement>,
    parts: Mutex<BTreeMap<u32, SentPart>>,
    /// Locked while pieces of a part are rebuilt, so that they cannot overwrite a later version.
    mending: tokio::sync::Mutex<()>,
    is_sealing: AtomicBool,
    /// The shards of a short file that was sealed as it was sent.
    sealed: OnceLock<(Shards, Label)>,
}

/// The nodes of a file's shards.
#[derive(Debug, Default)]
struct Placement {
    /// The node that is to have each shard.
    nodes: Vec<NodeId>,
    /// Nodes that get nothing for the moment, and the reason.
    failures: BTreeMap<NodeId, Failure>,
    /// Shards and nodes that were replaced. They serve their pieces until those are rebuilt.
    former: BTreeSet<(usize, NodeId)>,
}

/// A part that at least k nodes have.
#[derive(Debug, Clone)]
pub(crate) struct SentPart {
    pub(crate) number: u32,
    pub(crate) range: Range<u64>,
    /// The digest of its pieces in each shard.
    digests: Vec<u64>,
    /// The node that has these pieces.
    holders: Vec<Option<NodeId>>,
}

impl ShardWriter {
    /// Chooses the nodes for a new file.
    pub(crate) fn new(
        cluster: &Arc<Cluster>,
        mount: MountId,
        content: WriteId,
        layout: Layout,
    ) -> Result<Self> {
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
            content,
            layout,
            placement: Mutex::new(Placement {
                nodes,
                ..Placement::default()
            }),
            parts: Mutex::default(),
            mending: tokio::sync::Mutex::default(),
            is_sealing: AtomicBool::new(false),
            sealed: OnceLock::new(),
        })
    }

    /// Sends the whole file at `path`. Copies of a short one take one call each, if all goes well.
    pub(crate) async fn send_file(&self, log: &LogCopy, path: &str, data: &Bytes) -> Result<()> {
        // The label needs the log's present term, and must be committed soon.
        let is_ready = log.is_recent()
            && log.read(|log| log.header().position.log != 0 && log.has_room_for(1));
        if is_ready && self.layout.data() == 1 && data.len() as u64 <= PIECE {
            let label = &Label::new(log, path, self.layout, vec![(data.len() as u64, 1)]);
            let (nodes, piece) = (
                self.placement.lock().nodes.clone(),
                &with_checksums(data.clone()),
            );
            let put = |(place, node): (usize, NodeId)| async move {
                match self.target(place, node).put(label, piece).await {
                    Ok(()) => return true,
                    Err(error) if error.kind() == ErrorKind::Corrupt => {}
                    Err(error) => self.fail(node, error),
                }
                false
            };
            let sealed = join_all(nodes.clone().into_iter().enumerate().map(put)).await;
            if !sealed.contains(&false) {
                let shards = Shards {
                    layout: self.layout,
                    nodes,
                    parts: label.parts.clone(),
                };
                self.sealed.get_or_init(|| (shards, label.clone()));
                return Ok(());
            }
        }
        self.send_part(0, 0, data).await
    }

    /// Sends a part, or replaces it. Without a spare for a failed node, it succeeds as long as the
    /// missing pieces can be rebuilt when that returns.
    pub(crate) async fn send_part(&self, number: u32, offset: u64, data: &Bytes) -> Result<()> {
        if self.parts.lock().contains_key(&number) {
            let _mending = self.mending.lock().await;
            self.forget_part(number);
        }
        let mut part = SentPart {
            number,
            range: offset..offset + data.len() as u64,
            digests: Vec::new(),
            holders: vec![None; self.layout.shards()],
        };
        let missing = |part: &SentPart| part.holders.iter().filter(|it| it.is_none()).count();
        let mut may_retry = true;
        for _ in 0..=MAX_SPARES + 1 {
            self.replace_failed();
            let targets = self.targets_of(&part);
            if targets.iter().any(Option::is_some) {
                self.send_pieces(&mut part, data, &targets).await;
            } else if missing(&part) > self.layout.parity() && std::mem::take(&mut may_retry) {
                // A node that has failed during an earlier part may be back.
                self.placement.lock().failures.clear();
            } else {
                break;
            }
        }
        if missing(&part) > 0 {
            // A full node has waited for room already, and will not be back soon.
            let failure = self.failure();
            if missing(&part) > self.layout.parity() || failure.kind() == ErrorKind::Busy {
                return Err(failure);
            }
        }
        self.parts.lock().insert(number, part);
        Ok(())
    }

    /// Sends the pieces of `part` to the nodes in `targets`, and notes those that have got all.
    async fn send_pieces(&self, part: &mut SentPart, data: &Bytes, targets: &[Option<NodeId>]) {
        let offset = part.range.start;
        let send = |stripe: Stripe| {
            let Range { start, end } = stripe.range;
            let bytes = data.slice((start - offset) as usize..(end - offset) as usize);
            self.send_stripe(stripe, bytes, targets)
        };
        let stripes = Stripe::of_part(self.layout, part.number, part.range.clone());
        let mut sent = stream::iter(stripes)
            .map(send)
            .buffer_unordered(PARALLEL_STRIPES)
            .boxed();
        let mut receivers = targets.to_vec();
        part.digests = vec![0; targets.len()];
        while let Some(pieces) = sent.next().await {
            for (place, (digest, has_arrived)) in pieces.into_iter().enumerate() {
                part.digests[place] = part.digests[place].wrapping_add(digest);
                receivers[place].take_if(|_| !has_arrived);
            }
        }
        for (holder, receiver) in part.holders.iter_mut().zip(receivers) {
            *holder = receiver.or(*holder);
        }
    }

    /// Returns the digest of each piece, and whether it has arrived.
    async fn send_stripe(
        &self,
        stripe: Stripe,
        bytes: Bytes,
        targets: &[Option<NodeId>],
    ) -> Vec<(u64, bool)> {
        let (pieces, slot) = (
            with_parity(self.layout, stripe.cut(self.layout, bytes)),
            stripe.slot,
        );
        let send = |(place, piece): (usize, Bytes)| async move {
            let piece = with_checksums(piece);
            let digest = piece_digest(slot, &piece.checksums);
            let Some(node) = targets[place].filter(|node| !self.has_failed(*node)) else {
                return (digest, false);
            };
            let sent = self.target(place, node).write(slot, &piece).await;
            (digest, sent.map_err(|error| self.fail(node, error)).is_ok())
        };
        join_all(pieces.into_iter().enumerate().map(send)).await
    }

    /// Returns, for each shard, the node that lacks the pieces of `part` and can take them.
    fn targets_of(&self, part: &SentPart) -> Vec<Option<NodeId>> {
        let placement = self.placement.lock();
        let lacks = |(node, holder): (&NodeId, &Option<NodeId>)| {
            (*holder != Some(*node) && !placement.failures.contains_key(node)).then_some(*node)
        };
        placement
            .nodes
            .iter()
            .zip(&part.holders)
            .map(lacks)
            .collect()
    }

    /// Gives the shards of nodes that have failed or are leaving to others, if there are any.
    fn replace_failed(&self) {
        let placement = &mut *self.placement.lock();
        for place in 0..placement.nodes.len() {
            let (node, failures) = (placement.nodes[place], &placement.failures);
            if !failures.contains_key(&node) && self.cluster.may_keep_shards(node) {
                continue;
            }
            let spares = self
                .cluster
                .choose_nodes(&placement.nodes, failures.len() + 1);
            if let Some(spare) = spares.into_iter().find(|it| !failures.contains_key(it)) {
                placement.nodes[place] = spare;
                placement.former.remove(&(place, spare));
                placement.former.insert((place, node));
            }
        }
    }

    fn fail(&self, node: NodeId, failure: Failure) {
        self.placement.lock().failures.insert(node, failure);
    }

    fn has_failed(&self, node: NodeId) -> bool {
        self.placement.lock().failures.contains_key(&node)
    }

    /// Returns the reason for which a shard has no working node.
    fn failure(&self) -> Failure {
        let placement = self.placement.lock();
        let mut failures = placement
            .nodes
            .iter()
            .filter_map(|it| placement.failures.get(it));
        failures.next().cloned().unwrap_or_else(|| {
            let cause = "a cache node has failed, and there is no other for its shard";
            Failure::new(ErrorKind::Unavailable, cause)
        })
    }

    /// Notes that `node` has lost its pieces of the parts `numbers` in the shard `place`.
    fn forget_pieces(&self, place: usize, node: NodeId, numbers: &[u32]) {
        let mut parts = self.parts.lock();
        for number in numbers {
            if let Some(part) = parts.get_mut(number) {
                part.holders[place].take_if(|holder| *holder == node);
            }
        }
    }

    /// Rebuilds the pieces that the nodes of the shards lack. Fails if a part cannot be read.
    async fn mend(&self) -> Result<()> {
        self.replace_failed();
        for number in self.part_numbers() {
            let _mending = self.mending.lock().await;
            let Some(part) = self.parts.lock().get(&number).cloned() else {
                continue;
            };
            for (place, node) in self.targets_of(&part).into_iter().enumerate() {
                let Some(node) = node else { continue };
                let (reader, stripes) = self.reader(&part);
                match self.target(place, node).rebuild(&reader, stripes).await {
                    Ok(digest) if digest == part.digests[place] => {
                        if let Some(part) = self.parts.lock().get_mut(&number) {
                            part.holders[place] = Some(node);
                        }
                    }
                    Ok(_) => {
                        let cause = "a cache node has another piece than was sent";
                        return Err(Failure::new(ErrorKind::Corrupt, cause));
                    }
                    Err(RebuildFailure::Source(error)) => return Err(error),
                    Err(RebuildFailure::Target(error)) => self.fail(node, error),
                }
            }
        }
        Ok(())
    }

    /// Has every shard synced, on another node where its own fails. Returns them with their label.
    pub(crate) async fn seal(
        &self,
        log: &LogCopy,
        path: &str,
        size: u64,
    ) -> Result<(Shards, Label)> {
        if let Some(sealed) = self.sealed.get() {
            return Ok(sealed.clone());
        }
        let lengths = lengths(&self.sent_parts(), size)?;
        self.is_sealing.store(true, Ordering::Relaxed);
        self.retry_failed();
        for _ in 0..=MAX_SPARES {
            self.mend().await?;
            let (nodes, parts) = (self.placement.lock().nodes.clone(), &self.sent_parts());
            let label = Label::new(log, path, self.layout, lengths.clone());
            let seal = |place: usize| self.seal_shard(place, nodes[place], parts, &label);
            let sealed = join_all((0..nodes.len()).map(seal)).await;
            if !sealed.contains(&false) {
                self.drop_former().await;
                let shards = Shards {
                    layout: self.layout,
                    nodes,
                    parts: lengths,
                };
                return Ok((shards, label));
            }
        }
        Err(self.failure())
    }

    /// Reports whether `node` has all of the shard `place`, and has synced it.
    async fn seal_shard(
        &self,
        place: usize,
        node: NodeId,
        parts: &[SentPart],
        label: &Label,
    ) -> bool {
        let digest = parts.iter().try_fold(0_u64, |sum, part| {
            (part.holders[place] == Some(node)).then(|| sum.wrapping_add(part.digests[place]))
        });
        let Some(digest) = digest.filter(|_| !self.has_failed(node)) else {
            return false;
        };
        let Err(error) = self.target(place, node).seal(label, digest).await else {
            return true;
        };
        match error.kind() {
            ErrorKind::Corrupt | ErrorKind::NotFound => {
                self.forget_pieces(place, node, &self.part_numbers());
            }
            _ => self.fail(node, error),
        }
        false
    }

    /// Gives failed nodes another chance, where no spare takes their place.
    fn retry_failed(&self) {
        self.replace_failed();
        self.placement.lock().failures.clear();
    }

    pub(crate) fn sent_parts(&self) -> Vec<SentPart> {
        self.parts.lock().values().cloned().collect()
    }

    fn part_numbers(&self) -> Vec<u32> {
        self.parts.lock().keys().copied().collect()
    }

    pub(crate) fn forget_part(&self, number: u32) {
        self.parts.lock().remove(&number);
    }

    /// Reads a part back from the nodes that have it.
    pub(crate) async fn read_part(&self, part: &SentPart) -> Result<Bytes> {
        let began = Instant::now();
        loop {
            let (reader, stripes) = self.reader(part);
            let pieces = Arc::new(reader).stream_stripes(stripes, part.range.clone());
            let read = join_pieces(pieces, part.range.end - part.range.start).await;
            let is_away = part
                .holders
                .iter()
                .flatten()
                .any(|it| !self.cluster.answers(*it));
            if read.is_ok() || !is_away || began.elapsed() > RESTART_TIMEOUT {
                return read;
            }
            sleep(MEND_INTERVAL).await;
        }
    }

    /// Keeps the unsealed shards whole, and the nodes from deleting them, for as long as it runs.
    pub(crate) async fn keep_alive(self: Arc<Self>) {
        let touch = async {
            loop {
                sleep(WRITER_LEASE / 6).await;
                // A later part may have arrived after the node has answered.
                let numbers = &self.part_numbers();
                let touch = |(place, node): (usize, NodeId)| {
                    let writer = &*self;
                    async move {
                        let touched = writer.target(place, node).tell(NodeCall::Touch).await;
                        if touched.is_err_and(|error| error.kind() == ErrorKind::NotFound) {
                            writer.forget_pieces(place, node, numbers);
                        }
                    }
                };
                join_all(self.shards().into_iter().map(touch)).await;
            }
        };
        let mend = async {
            loop {
                sleep(MEND_INTERVAL).await;
                if self.is_sealing.load(Ordering::Relaxed) {
                    return;
                }
                self.retry_failed();
                match self.mend().await {
                    Ok(()) => self.drop_former().await,
                    Err(error) => tracing::debug!(%error, "a shard cannot be rebuilt yet"),
                }
            }
        };
        tokio::join!(touch, mend);
    }

    /// Deletes the unsealed shards. Nodes that miss this do so after the writer's lease.
    pub(crate) async fn abort(&self) {
        self.parts.lock().clear();
        self.delete(self.shards()).await;
    }

    /// Deletes the shards of replaced nodes that no part needs any more.
    async fn drop_former(&self) {
        let mut unneeded = Vec::new();
        self.placement.lock().former.retain(|&(place, node)| {
            let is_needed = self
                .parts
                .lock()
                .values()
                .any(|it| it.holders[place] == Some(node));
            unneeded.extend((!is_needed).then_some((place, node)));
            is_needed
        });
        self.delete(unneeded).await;
    }

    async fn delete(&self, mut shards: Vec<(usize, NodeId)>) {
        shards.retain(|(_, node)| self.cluster.answers(*node));
        let delete = |(place, node)| self.target(place, node).tell(NodeCall::Abort);
        let deleted = join_all(shards.into_iter().map(delete));
        let _ = timeout(2 * MEND_INTERVAL, deleted).await;
    }

    /// Returns each shard and node that may have pieces.
    fn shards(&self) -> Vec<(usize, NodeId)> {
        let placement = self.placement.lock();
        let present = placement.nodes.iter().copied().enumerate();
        present.chain(placement.former.iter().copied()).collect()
    }

    fn target(&self, place: usize, node: NodeId) -> Target<'_> {
        Target {
            cluster: &self.cluster,
            mount: self.mount,
            node,
            id: ShardId {
                content: self.content,
                place,
            },
        }
    }

    /// Returns the reader of `part`, and its stripes.
    fn reader(&self, part: &SentPart) -> (ShardReader, Vec<Stripe>) {
        let reader = ShardReader {
            content: self.content,
            layout: self.layout,
            parts: Vec::new(),
            holders: Holders::Nodes(Arc::clone(&self.cluster), self.mount, part.holders.clone()),
        };
        let stripes = Stripe::of_part(self.layout, part.number, part.range.clone());
        (reader, stripes.collect())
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
