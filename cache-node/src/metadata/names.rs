//! The node's cache of names. Pages that do not fit into it are kept as blocks, in memory or on disk.

use std::collections::HashMap;
use std::time::{Duration, Instant};

use millpond_names::{ListingId, NameCache, NameLimits, NameState, NamesPage, PageId};
use millpond_net::clock;
use millpond_proto::BlockId;
use millpond_proto::wire::frame::Tier;
use millpond_store::{Block, BlockStore, Policy, is_name_page, name_page_block};
use parking_lot::{Mutex, MutexGuard};

/// Time after which a page's block goes in any case. Only this process can use it, and one that is
/// killed leaves its blocks behind.
const SPILLED_TTL: Duration = Duration::from_secs(30 * 24 * 3600);

/// The claim of a spilled page to the disk, or to the memory of a node without one.
#[derive(Debug, Clone, Copy)]
pub(super) enum PageRank {
    /// It competes with cached data.
    Cached,
    /// It outranks data in a third of the space.
    Loaded,
    /// It may use a second third, because the names that it replaces go only afterwards.
    Replacement,
}

/// The spilled pages that outrank data, with their lengths.
#[derive(Debug, Default)]
struct PinnedPages {
    lengths: HashMap<BlockId, u64>,
    bytes: u64,
}

impl PinnedPages {
    /// Counts the page `id`, unless all would then exceed `limit` bytes. Reports whether it has.
    fn add(&mut self, id: BlockId, len: u64, limit: u64) -> bool {
        self.remove(&id);
        let fits = self.bytes + len <= limit;
        if fits {
            self.lengths.insert(id, len);
            self.bytes += len;
        }
        fits
    }

    fn remove(&mut self, id: &BlockId) {
        self.bytes -= self.lengths.remove(id).unwrap_or(0);
    }
}

/// The cache, and the place of its spilled pages.
#[derive(Debug)]
pub(super) struct NodeNames {
    cache: Mutex<NameCache<NameState>>,
    blocks: Option<BlockStore>,
    pinned: Mutex<PinnedPages>,
}

impl NodeNames {
    pub(super) fn new(limits: NameLimits, blocks: Option<BlockStore>) -> Self {
        let cache = Mutex::new(NameCache::new(limits));
        Self {
            cache,
            blocks,
            pinned: Mutex::default(),
        }
    }

    pub(super) fn lock(&self) -> MutexGuard<'_, NameCache<NameState>> {
        self.cache.lock()
    }

    /// Returns the result of `search`, which is repeated with each spilled page that it asks for.
    pub(super) async fn with_pages<R>(
        &self,
        mut search: impl FnMut(&mut NameCache<NameState>, &[(PageId, NamesPage)]) -> Result<R, PageId>,
    ) -> R {
        let mut loaded = Vec::new();
        loop {
            let outcome = search(&mut self.lock(), &loaded);
            match outcome {
                Ok(found) => return found,
                Err(id) => loaded.extend(self.read_spilled(id).await.map(|page| (id, page))),
            }
        }
    }

    /// Reads a spilled page. One that is evicted or damaged is dropped from its listing.
    pub(super) async fn read_spilled(&self, id: PageId) -> Option<NamesPage> {
        let block = self.blocks.as_ref()?.read_whole(&block_of(id)).await;
        let page = block.and_then(|block| NamesPage::try_from(block.data).ok());
        if page.is_none() {
            self.lock().lose_page(id);
        }
        page
    }

    /// Reports whether the block of a spilled page is still there.
    pub(super) fn has_spilled(&self, id: PageId) -> bool {
        let blocks = self.blocks.as_ref();
        blocks.is_some_and(|blocks| blocks.locate(&block_of(id)) != Tier::None)
    }

    /// Keeps `page` as a block if the memory for pages is used up. Reports whether it has.
    pub(super) async fn spill_if_due(&self, id: PageId, page: &NamesPage, rank: PageRank) -> bool {
        let blocks = self.blocks.as_ref();
        let spilled_to = blocks.filter(|_| self.lock().should_spill(page));
        if let Some(blocks) = spilled_to {
            let mut block = Block::new(page.bytes().clone()).with_ttl(Some(SPILLED_TTL));
            let tiers = blocks.stats();
            let capacity = match tiers.disk_capacity {
                0 => tiers.memory_capacity,
                of_disk => of_disk,
            };
            let limit = match rank {
                PageRank::Cached => 0,
                PageRank::Loaded => capacity / 3,
                PageRank::Replacement => capacity / 3 * 2,
            };
            if self
                .pinned
                .lock()
                .add(block_of(id), block.len() as u64, limit)
            {
                block.policy = Policy::Pin;
            }
            blocks.insert(block_of(id), block).await;
        }
        spilled_to.is_some()
    }

    /// Adds `page` to its listing, as the page `id`. Returns false if the listing was evicted.
    pub(super) async fn append(
        &self,
        id: PageId,
        page: &NamesPage,
        asked_at: Instant,
        is_loaded: bool,
    ) -> bool {
        let rank = if is_loaded {
            PageRank::Loaded
        } else {
            PageRank::Cached
        };
        let is_spilled = self.spill_if_due(id, page, rank).await;
        let mut cache = self.lock();
        let appended = cache.append_page(id.0, page, asked_at, is_spilled);
        if appended.is_none() {
            cache.lose_page(id);
        }
        appended.is_some()
    }

    /// Removes the pinned pages that this process has not made.
    pub(super) async fn remove_old_pages(&self) {
        let Some(blocks) = &self.blocks else {
            return;
        };
        let mut old = blocks.list().await;
        old.retain(|id| is_name_page(id) && blocks.is_pinned(id));
        old.retain(|id| !self.pinned.lock().lengths.contains_key(id));
        if !old.is_empty() {
            blocks.remove_all(&old).await;
        }
    }

    /// Removes the outdated listings that nobody reads. Returns the removal of blocks whose pages are
    /// gone, if there are any.
    pub(super) fn sweep(&self) -> Option<impl Future<Output = ()> + use<>> {
        let unneeded = self.lock().sweep(clock::now());
        let blocks = self.blocks.clone().filter(|_| !unneeded.is_empty())?;
        let unneeded: Vec<_> = unneeded.into_iter().map(block_of).collect();
        unneeded.iter().for_each(|id| self.pinned.lock().remove(id));
        Some(async move { drop(blocks.remove_all(&unneeded).await) })
    }
}

/// Returns the block that holds a spilled page.
fn block_of((listing, number): (ListingId, u32)) -> BlockId {
    name_page_block(listing, number)
}
