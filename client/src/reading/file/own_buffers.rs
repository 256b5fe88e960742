//! Reads into the caller's memory, and mappings of cached blocks.
//!
//! Blocks that a node on this host has in the page cache are copied once, or not at all. They do not enter the memory
//! tier, which would only hold them a second time on the same host.

use std::ops::Range;
use std::sync::atomic::Ordering;

use millpond_net::block_client::{BlockMapping, BlockPart};
use millpond_proto::wire::frame::Tier;
use millpond_proto::{BlockId, compiled_once};
use tokio::time::Instant;

use super::read_ahead::ReadState;
use super::{FileHandle, PARALLEL_PIECES};
use crate::error::ClientError;
use crate::pieces::TRANSFER;
use crate::sources::{Origin, OriginBytes};

/// Bytes of a long read that are fetched at a time. The client's deadline holds for each such step.
const STEP: usize = PARALLEL_PIECES * TRANSFER as usize;

impl FileHandle {
    /// Fills `out` with the bytes at `offset`, and returns their number. It is short only at the end of the file.
    ///
    /// # Errors
    /// The errors of [`read`](Self::read). The content of `out` is then undefined.
    ///
    /// # Cancel safety
    /// Safe; nothing writes to `out` after the future is dropped.
    #[compiled_once]
    pub async fn read_into(&self, offset: u64, out: &mut [u8]) -> Result<usize, ClientError> {
        let len = self.file.size.saturating_sub(offset).min(out.len() as u64);
        let out = &mut out[..len as usize];
        self.refuse_if_wrong()?;
        self.service.note_read(&self.file, offset);
        // A reader who goes on behind fetched bytes has read-ahead, which would take skipped blocks for a seek.
        let copied = match self.fetched_to.load(Ordering::Relaxed) == offset {
            true => 0,
            false => self.copy_from_this_host(offset, out).await,
        };
        self.check_bytes(offset, &out[..copied]).await?;
        let mut at = offset + copied as u64;
        for step in out[copied..].chunks_mut(STEP) {
            let end = at + step.len() as u64;
            self.fetch_into(at, step).await?;
            self.check_bytes(at, step).await?;
            self.fetched_to.store(end, Ordering::Relaxed);
            at = end;
        }
        Ok(out.len())
    }

    /// Returns `range`, cut at the end of the file, as a mapping of the files of cache nodes on this host. Returns `None`
    /// if it is empty, or a block is not on the disk of such a node.
    ///
    /// Every page is verified once, by this call. The mapping keeps the blocks' disk space until it is dropped.
    #[compiled_once]
    pub async fn map(&self, range: Range<u64>) -> Option<BlockMapping> {
        let cluster = &self.service.cluster;
        let (start, end) = (range.start, range.end.min(self.file.size));
        let peers = cluster.peers.as_ref().filter(|_| start < end)?;
        let size = self.service.data.layout.block_size().bytes();
        let parts = (start / size..end.div_ceil(size)).map(|index| {
            let first = index * size;
            let range = start.saturating_sub(first) as u32..(end - first).min(size) as u32;
            self.block_part(BlockId::new(self.file.id, index), range)
        });
        let parts: Vec<BlockPart> = parts.collect::<Option<_>>()?;
        let deadline = Instant::now() + cluster.config.deadline;
        let mapped = peers.client.map_local(&parts, deadline).await?;
        // The caller then reads instead, and gets the error.
        self.check_read(start..end, &[]).await.ok()?;
        let mut counted = OriginBytes::default();
        counted.add(Origin::NodeDisk, end - start);
        self.count_read(start, counted);
        Some(mapped)
    }

    /// Fills `out` from its start on, as far as the memory tier or nodes on this host have the bytes at hand. Returns how
    /// many it has filled.
    async fn copy_from_this_host(&self, offset: u64, out: &mut [u8]) -> usize {
        let (cluster, file) = (&self.service.cluster, &self.file);
        let (layout, started) = (self.service.data.layout, Instant::now());
        let mut copied = 0;
        for span in layout.plan(file.id, file.size, offset, out.len() as u64) {
            if copied > 0 {
                // Nothing below has to wait, so a long read would keep the thread from other tasks to its end.
                tokio::task::yield_now().await;
            }
            let mut out = &mut out[copied..][..span.len() as usize];
            let (mut counted, mut is_worth_going_on) = (OriginBytes::default(), true);
            if let Some(data) = self.in_memory(&span) {
                data.copy_out(&mut out, &mut counted);
            } else {
                let start = span.in_block();
                let part = self.block_part(span.block(), start..start + span.len());
                let (Some(peers), Some(part)) = (&cluster.peers, part) else {
                    break;
                };
                let Some(copy) = peers.client.copy_local(&part, out).await else {
                    break;
                };
                let origin = match copy.tier {
                    Tier::Disk => Origin::NodeDisk,
                    _ => Origin::NodeMemory,
                };
                counted.add(origin, span.len().into());
                // Bytes from a socket come faster with several requests in flight.
                is_worth_going_on = copy.from_file;
            }
            self.count_read(offset + copied as u64, counted);
            // Otherwise the guess that has fetched these bytes would not hear that it was right.
            if counted.ahead > 0 {
                self.read_ahead(offset + copied as u64, span.len(), ReadState::Answered);
            }
            copied += span.len() as usize;
            if !is_worth_going_on {
                break;
            }
        }
        // Nothing of this has waited for a store.
        file.account
            .count_wait(started.elapsed(), OriginBytes::default());
        copied
    }

    /// Fills `out`, which lies within the file, through the memory tier.
    async fn fetch_into(&self, offset: u64, out: &mut [u8]) -> Result<(), ClientError> {
        let (cluster, len, started) = (&self.service.cluster, out.len() as u32, Instant::now());
        let mode = self.read_ahead(offset, len, ReadState::Open);
        let (spans, deadline) = (self.plan(offset, len), started + cluster.config.deadline);
        let mut counted = OriginBytes::default();
        let gathered = self.gather(spans, out, mode, deadline, &mut counted);
        let gathered = gathered.await;
        self.count_read(offset, counted);
        self.file.account.count_wait(started.elapsed(), counted);
        gathered.inspect_err(|error| cluster.accounts.count_failed_read(error))
    }

    /// Returns `range` of `block` with the node that readers ask first; `None` if there is no node.
    fn block_part(&self, block: BlockId, range: Range<u32>) -> Option<BlockPart> {
        let peer = self.service.cluster.first_owner(&block)?;
        Some(BlockPart { peer, block, range })
    }
}
