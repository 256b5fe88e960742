//! Puts written data into the cache, so that its next reader finds it there.
//!
//! A block is named by the version of its file, which the store assigns when it has the whole file. So the blocks go to
//! their nodes after the upload, from the staged bytes, and before the call that flushed the file returns. No failure
//! here can fail a write.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use futures::{StreamExt as _, stream};
use millpond_net::NetError;
use millpond_net::block_client::{PeerAddr, VerifiedData};
use millpond_proto::checksum::page_checksums;
use millpond_proto::wire::frame::{NodeOp, NodeRequest, Tier};
use millpond_proto::{ErrorKind, NodeId};
use parking_lot::Mutex;
use tokio::time::{Instant, sleep};

use crate::changing::ChangeService;
use crate::changing::write::content_map::{ByteSource, Stretch};
use crate::cluster::peers::Peers;
use crate::cluster::snapshot::OWNERS;
use crate::data::fetch::OpenFile;
use crate::data::memory::FetchReason;
use crate::metrics::CacheFillOutcome;
use crate::sources::Origin;

use super::content::io::ContentIo;

/// Blocks of one file that are sent to nodes at a time.
// Sending blocks during the upload would need a temporary name, other nodes, and a second transfer to the owners.
const PARALLEL_BLOCKS: usize = 8;

/// Longest time that a reachable node may take for a block, busy times included.
const PATIENCE: Duration = Duration::from_secs(10);

/// Pause before a busy node is asked again.
const PAUSE: Duration = Duration::from_millis(100);

/// Caches `file`, the version that the store has just made of this draft. Its last piece is cached here. If the
/// mount says so, all blocks are also sent to the nodes that own them; blocks that are no longer staged are fetched
/// by their nodes, in the background. `is_patch` says that a volume had the file before.
pub(super) async fn fill_cache(io: ContentIo<'_>, file: &Arc<OpenFile>, is_patch: bool) {
    let service = io.service;
    if service.drafts.are_ending() {
        return;
    }
    cache_last_piece(io, file, is_patch).await;
    let snapshot = service.cluster.snapshot();
    let Some(peers) = &service.cluster.peers else {
        return;
    };
    if snapshot.has_no_nodes() || !snapshot.caches_writes(file.mount) {
        return;
    }
    let fill = CacheFill {
        io,
        peers,
        file,
        excluded: Mutex::default(),
        failure: Mutex::default(),
    };
    let unsent = stream::iter(blocks_with_data(io, file.size, is_patch))
        .map(|index| fill.send_block(index))
        .buffer_unordered(PARALLEL_BLOCKS)
        .filter_map(std::future::ready);
    let unsent: Vec<u64> = unsent.collect().await;
    if let Some(error) = fill.failure.into_inner() {
        tracing::warn!(
            path = file.path,
            error = &error as &dyn std::error::Error,
            "some written blocks are not in the cache nodes; readers get them from the store"
        );
    }
    if !unsent.is_empty() {
        service
            .cluster
            .tasks
            .start(load_blocks(Arc::clone(service), Arc::clone(file), unsent));
    }
}

/// Returns the indexes of the blocks that are not all zeros, in order. Readers get the others from the store.
fn blocks_with_data(
    io: ContentIo<'_>,
    size: u64,
    is_patch: bool,
) -> impl Iterator<Item = u64> + use<> {
    let block = io.service.data.layout.block_size().bytes();
    let content = io.content();
    let data: Vec<_> = match is_patch {
        // The other blocks stay cached as they are, and may be holes of any length.
        true => content.written().into_iter().collect(),
        false => (content.plan(0..size).into_iter())
            .filter_map(|Stretch { range, from }| (from != ByteSource::Zeros).then_some(range))
            .collect(),
    };
    let mut next = 0;
    data.into_iter().flat_map(move |range| {
        let blocks = next.max(range.start / block)..range.end.div_ceil(block);
        next = next.max(blocks.end);
        blocks
    })
}

/// Caches the last piece of the file, which for a small file is all of it.
async fn cache_last_piece(io: ContentIo<'_>, file: &OpenFile, is_patch: bool) {
    // When a page was written in part, the kernel reads the rest of it as soon as somebody reads the page.
    let Some(last) = file.size.checked_sub(1) else {
        return;
    };
    let service = io.service;
    let piece = service.data.layout.piece_at(file.id, file.size, last);
    // Copying a piece would cost more than a short patch itself.
    let is_patched = is_patch && io.content().base() > 0;
    if is_patched || !io.content().is_local(piece.range()) {
        return;
    }
    if let Ok(data) = io.read_range(piece.range()).await {
        service
            .data
            .memory
            .insert(piece.id, 0, data, (Origin::Memory, FetchReason::Read), None);
        service
            .cluster
            .metrics
            .cached_bytes
            .set(service.data.memory.live_bytes() as i64);
    }
}

/// Makes the owners of `blocks` fetch them from the store. Stops if the file is replaced.
async fn load_blocks(service: Arc<ChangeService>, file: Arc<OpenFile>, blocks: Vec<u64>) {
    if let Err(error) = service.data.load(&file, blocks, &|_| {}).await {
        tracing::debug!(
            path = file.path,
            error = &error as &dyn std::error::Error,
            "the cache nodes did not fetch all written blocks"
        );
    }
}

/// A file whose blocks are being sent to the nodes.
struct CacheFill<'a> {
    io: ContentIo<'a>,
    peers: &'a Peers,
    file: &'a Arc<OpenFile>,
    /// Nodes that rejected a block, and why. They are not offered further blocks.
    excluded: Mutex<HashMap<NodeId, ErrorKind>>,
    /// The first of these failures.
    failure: Mutex<Option<NetError>>,
}

impl CacheFill<'_> {
    /// Sends the block `index` to its owner. Returns the index if the owner has to fetch the block instead.
    async fn send_block(&self, index: u64) -> Option<u64> {
        let service = self.io.service;
        let range = service
            .data
            .layout
            .block_size()
            .range(index, self.file.size);
        let (outcome, unsent) = if self.io.content().is_local(range.clone()) {
            let _memory = service
                .staging
                .memory_to_send(range.end - range.start)
                .await;
            match self.io.read_range(range).await {
                Ok(bytes) => (self.offer(index, bytes).await, None),
                // The staging disk failed. The store has the bytes.
                Err(_) => (CacheFillOutcome::Fetched, Some(index)),
            }
        } else {
            (CacheFillOutcome::Fetched, Some(index))
        };
        service.cluster.metrics.count_written_block(outcome);
        unsent
    }

    /// Sends the block `index`, whose bytes are `bytes`, to its first owner that can be reached.
    async fn offer(&self, index: u64, bytes: bytes::Bytes) -> CacheFillOutcome {
        // The node is asked whether it wants the block before any byte is sent. So memory is reserved first, and a busy
        // node costs only a question.
        // The next owner only replaces one that cannot be reached: a block belongs where its readers look first.
        let snapshot = self.io.service.cluster.snapshot();
        let name = self
            .file
            .block_name(snapshot.view().block_size, index)
            .await;
        let block = name.id;
        let request = NodeRequest {
            len: bytes.len() as u32,
            file_size: name.file_size,
            source: Some(self.file.source(name.version)),
            ..NodeRequest::new(NodeOp::Put, snapshot.view().epoch, block)
        };
        let data = VerifiedData {
            checksums: page_checksums(&bytes),
            bytes,
        };
        for owner in snapshot.owners(&block, OWNERS) {
            let known = self.excluded.lock().get(&owner.id).copied();
            let kind = match known {
                Some(kind) => kind,
                None => match self.put(&owner, &request, &data).await {
                    Ok(Tier::None) => return CacheFillOutcome::NotKept,
                    Ok(_) => return CacheFillOutcome::Taken,
                    Err(error) => self.exclude_node(owner.id, error),
                },
            };
            if kind != ErrorKind::Unavailable {
                break;
            }
        }
        CacheFillOutcome::Refused
    }

    /// Excludes a node from further offers, and returns the kind of its failure.
    fn exclude_node(&self, node: NodeId, error: NetError) -> ErrorKind {
        let kind = error.kind();
        self.excluded.lock().insert(node, kind);
        self.failure.lock().get_or_insert(error);
        kind
    }

    /// Sends a block to `owner`, and returns the tier in which it keeps the block. Waits and repeats while it is busy.
    async fn put(
        &self,
        owner: &PeerAddr,
        request: &NodeRequest,
        data: &VerifiedData,
    ) -> Result<Tier, NetError> {
        let deadline = Instant::now() + PATIENCE;
        loop {
            match self.peers.client.put(owner, request, data, deadline).await {
                Err(error)
                    if error.kind() == ErrorKind::Busy && Instant::now() + PAUSE < deadline =>
                {
                    sleep(PAUSE).await;
                }
                result => return result,
            }
        }
    }
}
