//! Answers clients on the same host, which use the Unix socket.

use millpond_net::block_server::SharedBlock;
use millpond_proto::wire::frame::Tier;
use millpond_proto::wire::local::LocalRequest;
use millpond_store::{Hit, Quota};

use super::NodeService;
use crate::catalog::FilePath;

impl NodeService {
    /// Returns the block's open file, or the requested range from memory if that is faster. Returns `None`
    /// if no tier has the block; the client then requests it over QUIC.
    pub(super) async fn share_local(&self, request: &LocalRequest) -> Option<SharedBlock> {
        self.store.discover(&request.block).await;
        if request.damaged {
            return self.recheck_damaged(request).await;
        }
        // The first read of a block that was filled ahead counts as a miss, like one that starts a fill.
        if self.fills.is_unread(&request.block) {
            return None;
        }
        // Only a request over the network names the path at which its reader has found the file.
        if self.quotas.catalog.record_read(request.block.file) == FilePath::LeftBehind {
            return None;
        }
        self.quotas.update(&[request.block], Quota::touch);
        // A file in the kernel's page cache is preferred to memory. Reading it costs the client less than being sent
        // the bytes, and it need not ask again for the same block.
        let LocalRequest {
            block, offset, len, ..
        } = request;
        let shared = match len {
            // A client that maps the block asks for one byte, and has no use for anything but a plain file.
            1 if !request.opens_seals => self.store.open_file_to_map(block).await,
            _ => self.store.open_file_to_read(block, *offset, *len).await,
        };
        if let Some(shared) = shared.filter(|it| request.opens_seals || !it.checks.is_sealed()) {
            self.metrics.count_served(Tier::Disk);
            // The client reads the file itself, and does not say how much of it.
            self.usage.count_read(Tier::Disk, shared.len.into());
            return Some(SharedBlock::File {
                file: shared.file,
                start: shared.start,
                len: shared.len,
                checks: shared.checks,
            });
        }
        let mut hit = self.store.read_memory(block, *offset, *len)?;
        // The request does not tell the length of its block.
        let longest = self.view.load().view().block_size.bytes() as u32;
        hit.data = self.fills.part_to_send(hit.data, longest);
        Some(self.answer_with_bytes(hit))
    }

    /// Verifies the requested pages of a file that the client found damaged, and drops the file if they are. Returns
    /// the range as bytes, from the disk or else from memory.
    async fn recheck_damaged(&self, request: &LocalRequest) -> Option<SharedBlock> {
        let (block, offset, len) = (&request.block, request.offset, request.len);
        // This read verifies the pages, and drops the file if one is damaged.
        let on_disk = self.store.read_disk(block, offset, len).await;
        let hit = on_disk.or_else(|| self.store.read_memory(block, offset, len))?;
        Some(self.answer_with_bytes(hit))
    }

    /// Returns the answer with the bytes of `hit`, and counts it.
    fn answer_with_bytes(&self, hit: Hit) -> SharedBlock {
        self.metrics.count_served(hit.tier);
        self.usage.count_read(hit.tier, hit.data.len() as u64);
        self.metrics.served_bytes.inc_by(hit.data.len() as u64);
        SharedBlock::Bytes {
            data: hit.data,
            checksums: hit.checksums,
            tier: hit.tier,
        }
    }
}
