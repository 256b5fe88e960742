//! Reads blocks of nodes on this host into the caller's own memory, or maps them.
//!
//! These calls save the copy through a buffer of the client. They never use the network for data and never fill a block.
//! If they fail, the caller makes an ordinary request, which also reports a damaged page to its node.

use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use futures::{StreamExt as _, stream};
use millpond_proto::BlockId;
use millpond_proto::wire::frame::Tier;
use millpond_proto::wire::local::{LocalOffer, LocalRequest};
use tokio::time::{Instant, timeout_at};
use tracing::debug;

use super::channel::SocketAnswer;
use super::file::{BlockFile, ReadFailure, on_reader_thread, would_wait};
use super::mapping::{BlockMapping, FilledSlot, Slot, UnfinishedMapping};
use super::{LOOKUP_TIMEOUT, LocalSockets, cache_descriptor};
use crate::block_client::peer::PeerState;
use crate::block_client::{BlockClient, PeerAddr};
use crate::metrics::DataTransport;

/// Blocks of one mapping that are requested and verified at a time.
const MAPPED_AT_ONCE: usize = 8;

/// A part of a block, and the node that may have it.
#[derive(Debug, Clone)]
pub struct BlockPart {
    /// The node to ask.
    pub peer: PeerAddr,
    /// The block.
    pub block: BlockId,
    /// The byte range within the block; not empty.
    pub range: Range<u32>,
}

/// The source of the bytes that [`BlockClient::copy_local`] has copied.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LocalCopy {
    /// The tier that the node named for the block.
    pub tier: Tier,
    /// True if they came from the block's file, false if the node sent them through its socket.
    pub from_file: bool,
}

/// The use for which a block's file is wanted.
#[derive(Clone, Copy, PartialEq, Eq)]
enum FileUse {
    Copy,
    /// A sealed file will not do, so the node first replaces it with a plain one.
    Map,
}

/// A node's answer for a block that it has.
enum LocalBlock {
    File(Arc<BlockFile>),
    Bytes(Bytes, Tier),
}

impl BlockClient {
    /// Fills `out`, which is as long as `part`, if the node is on this host and has the block in memory or in the page
    /// cache. After `None`, `out` may hold bytes that were not verified.
    pub async fn copy_local(&self, part: &BlockPart, out: &mut [u8]) -> Option<LocalCopy> {
        let local = self.shared.local.as_ref()?;
        let (transport, tier) = match self.find_local(local, part, FileUse::Copy).await? {
            LocalBlock::File(file) => {
                let copied = file.copy_cached(part.range.start, out);
                copied.map_err(|failure| log_failure(part, &failure)).ok()?;
                (DataTransport::Descriptor, file.tier)
            }
            LocalBlock::Bytes(bytes, tier) => {
                out.copy_from_slice(&bytes);
                (DataTransport::Socket, tier)
            }
        };
        local.metrics.received(transport, out.len() as u64);
        let from_file = matches!(transport, DataTransport::Descriptor);
        Some(LocalCopy { tier, from_file })
    }

    /// Maps consecutive `parts` of a file into memory, and verifies them. Returns `None` unless each is on the disk of a
    /// node on this host, and all are read by `deadline`.
    pub async fn map_local(&self, parts: &[BlockPart], deadline: Instant) -> Option<BlockMapping> {
        let local = self.shared.local.as_ref()?;
        // Asked first, so that no node unseals blocks for a mapping that cannot be complete.
        for part in parts {
            self.local_offer(&self.shared.peer(&part.peer)).await?;
        }
        let ranges: Vec<_> = parts.iter().map(|part| part.range.clone()).collect();
        let (mapping, slots) = UnfinishedMapping::reserve(&ranges).ok()?;
        let mut fills = Vec::with_capacity(parts.len());
        for (part, slot) in parts.iter().zip(slots) {
            fills.push(self.fill_slot(local, part, slot, deadline));
        }
        let (mut fills, mut filled) = (
            stream::iter(fills).buffer_unordered(MAPPED_AT_ONCE),
            Vec::new(),
        );
        while let Some(slot) = fills.next().await {
            filled.push(slot?);
        }
        let mapping = mapping.finish(&filled)?;
        local
            .metrics
            .received(DataTransport::Descriptor, mapping.as_ref().len() as u64);
        Some(mapping)
    }

    /// Maps `part` into `slot`, on a thread that may wait for the disk.
    async fn fill_slot(
        &self,
        local: &LocalSockets,
        part: &BlockPart,
        slot: Slot,
        deadline: Instant,
    ) -> Option<FilledSlot> {
        // A node that has no file for the block sends the requested bytes instead, so only the last one is requested.
        let last_byte = BlockPart {
            range: part.range.end - 1..part.range.end,
            ..part.clone()
        };
        let LocalBlock::File(file) = self.find_local(local, &last_byte, FileUse::Map).await? else {
            return None;
        };
        let filled = on_reader_thread(&local.readers, deadline, move || slot.fill(&file)).await;
        filled.map_err(|failure| log_failure(part, &failure)).ok()
    }

    /// Returns the socket of `peer`; `None` if it has none for this host.
    async fn local_offer(&self, peer: &Arc<PeerState>) -> Option<Arc<LocalOffer>> {
        let offer = peer.offer_or_look_up(&self.shared);
        if offer.is_some() || peer.socket.looked_up.is_cancelled() {
            return offer;
        }
        // Without this wait, the first read of every process would take the slower way through the network.
        let until = Instant::now() + self.timeouts().local_socket();
        timeout_at(until, peer.socket.looked_up.cancelled())
            .await
            .ok()?;
        peer.offer_or_look_up(&self.shared)
    }

    /// Returns the file of the block, or the bytes of `part`; `None` if the node is on another host or lacks the block.
    async fn find_local(
        &self,
        local: &LocalSockets,
        part: &BlockPart,
        purpose: FileUse,
    ) -> Option<LocalBlock> {
        let (offset, len) = (part.range.start, part.range.len() as u32);
        let opens_seals = purpose == FileUse::Copy;
        if let Some(file) = local.descriptors.get(&part.block)
            && (opens_seals || !file.is_sealed())
        {
            return file.contains(offset, len).then_some(LocalBlock::File(file));
        }
        let peer = self.shared.peer(&part.peer);
        let offer = self.local_offer(&peer).await?;
        let request = LocalRequest {
            block: part.block,
            offset,
            len,
            damaged: false,
            opens_seals,
        };
        let until = Instant::now()
            + match purpose {
                FileUse::Copy => self.timeouts().local_socket(),
                FileUse::Map => LOOKUP_TIMEOUT,
            };
        match peer.ask_socket(local, &offer, &request, until).await? {
            SocketAnswer::File(file) => {
                let file = Arc::new(file);
                cache_descriptor(&self.shared, local, part.block, &file);
                Some(LocalBlock::File(file))
            }
            SocketAnswer::Bytes(data, tier, _) => Some(LocalBlock::Bytes(data.bytes, tier)),
            SocketAnswer::Corrupt | SocketAnswer::Elsewhere => None,
        }
    }
}

/// Logs why the file of a block could not be used. It is no failure that its pages are not in the page cache.
fn log_failure(part: &BlockPart, failure: &ReadFailure) {
    if !matches!(failure, ReadFailure::Io(error) if would_wait(error)) {
        debug!(block = %part.block, ?failure, "cannot use a block's file directly");
    }
}
