//! Finds requested ranges in memory and on disk, and sends them: as bytes, or directly from the file of their block.

use millpond_net::NetError;
use millpond_net::block_server::Reply;
use millpond_proto::ErrorKind;
use millpond_proto::wire::frame::{NodeOp, NodeRequest, Tier};
use millpond_store::{FileRange, Hit};

use super::{BlockRange, NodeService};

/// Bytes that are sent from a file before the next look whether the kernel still has the following ones in memory.
const FILE_PIECE: u32 = 1 << 20;

/// A requested range that a tier has.
pub(super) enum CachedRange {
    Bytes(Hit),
    File(FileRange, Tier),
}

impl CachedRange {
    /// Returns the tier for which the read counts.
    pub(super) const fn tier(&self) -> Tier {
        match self {
            Self::Bytes(hit) => hit.tier,
            Self::File(_, tier) => *tier,
        }
    }
}

impl NodeService {
    /// Finds the requested range in memory or on disk. Returns `None` if no tier has the block. An error means that
    /// there is no memory for the answer; the caller answers with `RequestRefusal::out_of_memory`.
    pub(super) async fn find_cached(
        &self,
        request: &NodeRequest,
        wanted: &BlockRange,
        reply: &mut Reply,
    ) -> Result<Option<CachedRange>, NetError> {
        let (block, offset, len) = (&request.block, request.offset, request.len);
        self.store.discover(block).await;
        // The first read of a block that was filled ahead is no hit.
        let counted_for = |tier| self.fills.count_read(block, len).unwrap_or(tier);
        let bytes = |mut hit: Hit| {
            if hit.tier == Tier::Memory {
                hit.data = self.fills.part_to_send(hit.data, wanted.block_len());
            }
            hit.tier = counted_for(hit.tier);
            CachedRange::Bytes(hit)
        };
        // A client that has found a damaged page asks for one byte of it. This read drops the file,
        // which would otherwise be sent again in place of a sound copy in memory.
        if request.op == NodeOp::Peek && request.cached_only && len == 1 {
            self.store.read_disk(block, offset, len).await;
        }
        if reply.is_clear() {
            self.store.note_file_reader();
        }
        // Bytes that the node has to copy come faster from memory than from a file.
        let copies_file =
            reply.takes_unverified() && len <= FILE_PIECE && self.store.locate(block) == Tier::Disk;
        if (reply.takes_sealed_files() || copies_file)
            && let Some(range) = self.store.open_range(block, offset, len).await
        {
            if reply.takes_file(range.checks()) {
                return Ok(Some(CachedRange::File(range, counted_for(Tier::Disk))));
            }
            if copies_file {
                reply.reserve(len).await?;
                if let Some(hit) = range.read().await {
                    return Ok(Some(bytes(hit)));
                }
            }
        }
        if reply.has_room(len)
            && let Some(hit) = self.store.read_memory(block, offset, len)
        {
            return Ok(Some(bytes(hit)));
        }
        if self.store.locate(block) == Tier::None {
            return Ok(None);
        }
        // Reserved first: a reply that waits keeps neither bytes from disk nor an evicted block.
        reply.reserve(len).await?;
        let hit = self.store.read(block, offset, len).await;
        Ok(hit.map(bytes))
    }

    /// Sends a range that a tier has, and counts its bytes.
    pub(super) async fn send_cached(
        &self,
        range: CachedRange,
        reply: Reply,
    ) -> Result<(), NetError> {
        let tier = range.tier();
        let len = match range {
            CachedRange::Bytes(Hit {
                data,
                checksums,
                tier,
            }) => {
                let len = data.len() as u64;
                reply.send(tier, data, &checksums).await?;
                len
            }
            CachedRange::File(range, _) => {
                send_from_file(&range, tier, reply).await?;
                u64::from(range.len)
            }
        };
        self.metrics.served_bytes.inc_by(len);
        self.usage.count_read(tier, len);
        Ok(())
    }
}

/// Sends a range from the file of its block.
async fn send_from_file(range: &FileRange, tier: Tier, reply: Reply) -> Result<(), NetError> {
    let mut body = reply.head_of_file(tier, range.checks()).await?;
    let mut sent = 0;
    while sent < range.len {
        let piece = FILE_PIECE.min(range.len - sent);
        if !range.keep_cached(sent, piece).await {
            body.abort(ErrorKind::Unavailable);
            let why = "the disk did not deliver the rest in time";
            return Err(NetError::Undelivered(why.to_owned()));
        }
        let offset = range.start + u64::from(sent);
        body.file(range.file(), offset, piece).await?;
        sent += piece;
    }
    body.finish(range.checksums()).await
}
