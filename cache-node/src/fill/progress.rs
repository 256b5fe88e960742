//! The state of one fill, which its task shares with all readers.

use std::ops::Range;
use std::sync::{Arc, OnceLock, Weak};

use bytes::Bytes;
use tokio::sync::{Mutex, OwnedSemaphorePermit, watch};

use millpond_proto::BlockId;
use millpond_proto::checksum::PAGE_SIZE;
use millpond_proto::wire::frame::Tier;
use millpond_store::block::piece_checksums;
use millpond_store::{Block, Policy};

use super::buffer::BlockBuffer;
use super::error;
use super::memory::with_memory;
use crate::refusal::RequestRefusal;

/// A running fill.
#[derive(Debug)]
pub(crate) struct Fill {
    block: BlockId,
    progress: watch::Sender<FillProgress>,
    /// The policy that the block gets. It is locked while the block enters the store, so that a
    /// change finds the block either here or there.
    pub(super) policy: Mutex<Policy>,
    memory: Weak<FillMemory>,
}

/// The permit for the block of a fill, once it has one. The fill's task and its readers share it.
#[derive(Debug, Default)]
pub(super) struct FillMemory(pub(super) OnceLock<OwnedSemaphorePermit>);

/// The progress of a fill. It only grows: a chosen source stays, and so do published bytes.
#[derive(Debug, Default)]
struct FillProgress {
    /// True once a request for the block has gone to the UFS.
    is_requested: bool,
    data: Option<FillData>,
    outcome: Option<Result<(), RequestRefusal>>,
}

/// The bytes of a fill, by their source.
#[derive(Debug, Clone)]
enum FillData {
    /// From the UFS. The buffer is still growing.
    Ufs(Arc<BlockBuffer>),
    /// From another node. The block is complete.
    Peer(Block),
}

impl FillData {
    /// Returns the length of the whole block in bytes.
    fn block_len(&self) -> u32 {
        match self {
            Self::Ufs(buffer) => buffer.len(),
            Self::Peer(block) => block.len() as u32,
        }
    }

    /// Returns the number of bytes from the start that can be read.
    fn published(&self) -> u32 {
        match self {
            Self::Ufs(buffer) => buffer.published(),
            Self::Peer(block) => block.len() as u32,
        }
    }

    /// Returns the bytes of `range` without a copy, or `None` if some of them are missing.
    fn slice(&self, range: Range<u32>) -> Option<Bytes> {
        match self {
            Self::Ufs(buffer) => buffer.slice(range),
            Self::Peer(block) => (range.end <= self.published())
                .then(|| block.data.slice(range.start as usize..range.end as usize)),
        }
    }

    /// Returns the checksum of page number `page`, or `None` if it is not known yet.
    fn page_checksum(&self, page: u32) -> Option<u32> {
        match self {
            Self::Ufs(buffer) => buffer.page_checksum(page),
            Self::Peer(block) => block.checksums.get(page as usize).copied(),
        }
    }

    /// Returns the source of the bytes, which readers are told.
    const fn tier(&self) -> Tier {
        match self {
            Self::Ufs(_) => Tier::Ufs,
            Self::Peer(_) => Tier::Peer,
        }
    }
}

impl Fill {
    /// Creates a fill without any bytes.
    pub(super) fn new(block: BlockId, policy: Policy, memory: &Arc<FillMemory>) -> Arc<Self> {
        Arc::new(Self {
            block,
            progress: watch::Sender::new(FillProgress::default()),
            policy: Mutex::new(policy),
            memory: Arc::downgrade(memory),
        })
    }

    /// Returns the id of the block.
    pub(crate) const fn block(&self) -> BlockId {
        self.block
    }

    /// Records that a request for the block goes to the UFS.
    pub(super) fn mark_requested(&self) {
        self.progress
            .send_modify(|progress| progress.is_requested = true);
    }

    /// Gives readers the buffer into which the bytes from the UFS are written.
    pub(crate) fn set_buffer(&self, buffer: Arc<BlockBuffer>) {
        let data = Some(FillData::Ufs(buffer));
        self.progress.send_modify(|progress| progress.data = data);
    }

    /// Wakes the readers after more bytes were published, or the fill has got its memory.
    pub(crate) fn notify_readers(&self) {
        self.progress.send_modify(|_| ());
    }

    /// Gives readers the complete block that another node has sent.
    pub(crate) fn set_peer_block(&self, block: Block) {
        let data = Some(FillData::Peer(block));
        self.progress.send_modify(|progress| progress.data = data);
    }

    /// Ends the fill with its outcome. Later calls have no effect.
    pub(crate) fn finish(&self, outcome: Result<(), RequestRefusal>) {
        self.progress.send_if_modified(|progress| {
            // Readers may have seen the first outcome already.
            let first = progress.outcome.is_none();
            if first {
                progress.outcome = Some(outcome);
            }
            first
        });
    }

    /// Reports whether the fill is reading from the UFS. Such a fill waits for no other node.
    pub(crate) fn reads_ufs(&self) -> bool {
        matches!(self.progress.borrow().data, Some(FillData::Ufs(_)))
    }

    /// Returns a new reader of this fill.
    pub(crate) fn reader(self: &Arc<Self>) -> FillReader {
        FillReader {
            progress: self.progress.subscribe(),
            fill: Arc::clone(self),
            is_starter: false,
            memory: self.memory.upgrade(),
        }
    }
}

/// A reader of a fill. Dropping it does not affect the fill. The block counts against the memory
/// for fills while it has a reader, even after the fill has ended.
#[derive(Debug)]
pub struct FillReader {
    fill: Arc<Fill>,
    progress: watch::Receiver<FillProgress>,
    is_starter: bool,
    memory: Option<Arc<FillMemory>>,
}

/// A part of a block that has arrived.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FillChunk {
    /// The bytes, which share the fill's memory.
    pub data: Bytes,
    /// One CRC32C per page piece of `data` (see `millpond_proto::checksum::pieces`).
    pub checksums: Vec<u32>,
    /// Source of the bytes: `Ufs` or `Peer`.
    pub tier: Tier,
}

impl FillReader {
    /// Marks the reader as that of the request which started the fill.
    pub(super) const fn for_starter(mut self) -> Self {
        self.is_starter = true;
        self
    }

    pub(super) const fn is_starter(&self) -> bool {
        self.is_starter
    }

    /// Gives up this reader's share in the memory for fills, because it has other memory now.
    pub(crate) fn release_memory(&mut self) {
        self.memory = None;
    }

    /// Returns the bytes to send for `chunk` of the fill: with the block's memory if the reader still
    /// has its share in that, or else a copy.
    pub(crate) fn chunk_to_send(&self, chunk: Bytes) -> Bytes {
        match &self.memory {
            Some(memory) => with_memory(chunk, Arc::clone(memory)),
            None => Bytes::copy_from_slice(&chunk),
        }
    }

    /// Reports whether the fill has yet to get its memory.
    pub(crate) fn lacks_memory(&self) -> bool {
        (self.memory.as_ref()).is_some_and(|memory| memory.0.get().is_none())
    }

    /// Waits until the fill has its memory, or has ended.
    pub(crate) async fn wait_for_memory(&self) {
        let has_it = |it: &FillProgress| it.outcome.is_some() || !self.lacks_memory();
        let _ = self.progress.clone().wait_for(has_it).await;
    }

    /// Returns another reader of the same fill.
    pub(super) fn another(&self) -> Self {
        self.fill.reader()
    }

    /// Waits until the store has been asked, a node has sent the block, or the fill has ended.
    pub(super) async fn wait_for_source(&mut self) {
        let has_source =
            |it: &FillProgress| it.is_requested || it.data.is_some() || it.outcome.is_some();
        let _ = self.progress.wait_for(has_source).await;
    }

    /// Waits until more than `known` bytes have come from the store, and returns their number.
    /// Returns `None` if the fill has ended without more, or has another source.
    pub(super) async fn arrived_beyond(&mut self, known: u32) -> Option<u32> {
        let arrived = |it: &FillProgress| it.data.as_ref().map_or(0, |data| data.published());
        let has_news = |it: &FillProgress| arrived(it) > known || it.outcome.is_some();
        let arrived = arrived(&*self.progress.wait_for(has_news).await.ok()?);
        (arrived > known && self.fill.reads_ufs()).then_some(arrived)
    }

    /// Reports whether this reader's request started the fill, and the fill reads the store. One reader of a fill does so.
    pub(crate) fn caused_store_read(&self) -> bool {
        self.is_starter && self.fill.reads_ufs()
    }

    /// Waits until the bytes from `at` to the end of their page have arrived. Returns them, together with all later
    /// bytes that have arrived too, at most up to `end`. The chunk ends at a page boundary or at `end`. `at` must be
    /// below `end`, and `end` within the block.
    ///
    /// # Errors
    /// Fails if the fill fails before it reaches these bytes.
    ///
    /// # Cancel safety
    /// Safe. The same call can be made again.
    pub async fn next(&mut self, at: u32, end: u32) -> Result<FillChunk, RequestRefusal> {
        let page_end = (at / PAGE_SIZE + 1).saturating_mul(PAGE_SIZE).min(end);
        let lost = || error::lost(self.fill.block());
        let source = {
            let ready = |p: &FillProgress| {
                let data = p.data.as_ref();
                p.outcome.is_some() || data.is_some_and(|data| data.published() >= page_end)
            };
            let progress = self.progress.wait_for(ready).await.map_err(|_| lost())?;
            match (&progress.data, &progress.outcome) {
                // Cloned, because the borrowed progress blocks the fill from publishing more.
                (Some(data), _) if data.published() >= page_end => data.clone(),
                (_, Some(Err(error))) => return Err(error.clone()),
                _ => return Err(lost()),
            }
        };
        let published = source.published().min(end);
        // Only whole pages have a checksum while the rest is arriving, so the chunk ends at a page boundary.
        let stop = if published == end {
            end
        } else {
            published / PAGE_SIZE * PAGE_SIZE
        };
        let data = source.slice(at..stop).ok_or_else(lost)?;
        let checksums = piece_checksums(&data, at, source.block_len() as usize, |page| {
            source.page_checksum(page)
        });
        Ok(FillChunk {
            data,
            checksums,
            tier: source.tier(),
        })
    }

    /// Waits until the block is in the store or the fill has failed.
    ///
    /// # Errors
    /// Fails if the fill failed.
    ///
    /// # Cancel safety
    /// Safe.
    pub async fn finished(&mut self) -> Result<(), RequestRefusal> {
        let ended = |p: &FillProgress| p.outcome.is_some();
        let outcome = match self.progress.wait_for(ended).await {
            Ok(progress) => progress.outcome.clone(),
            Err(_) => None,
        };
        outcome.unwrap_or_else(|| Err(error::lost(self.fill.block())))
    }
}
