//! The node's cache of names. Pages that do not fit into it are kept as blocks, in memory or on disk.

use std::time::{Duration, Instant};

use millpond_names::{ListingId, NameCache, NameLimits, NameState, NamesPage, PageId};
use millpond_net::clock;
use millpond_proto::wire::frame::Tier;
use millpond_proto::{BlockId, FileId, FileVersion};
use millpond_store::{Block, BlockStore};
use parking_lot::{Mutex, MutexGuard};

/// Time after which a page's block goes in any case. Only this process can use it, and one that is
/// killed leaves its blocks behind.
const SPILLED_TTL: Duration = Duration::from_secs(30 * 24 * 3600);

/// The cache, and the place of its spilled pages.
#[derive(Debug)]
pub(super) struct NodeNames {
    cache: Mutex<NameCache<NameState>>,
    blocks: Option<BlockStore>,
}

impl NodeNames {
    pub(super) fn new(limits: NameLimits, blocks: Option<BlockStore>) -> Self {
        let cache = Mutex::new(NameCache::new(limits));
        Self { cache, blocks }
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
    pub(super) async fn spill_if_due(&self, id: PageId, page: &NamesPage) -> bool {
        let blocks = self.blocks.as_ref();
        let spilled_to = blocks.filter(|_| self.lock().should_spill(page));
        if let Some(blocks) = spilled_to {
            let block = Block::new(page.bytes().clone()).with_ttl(Some(SPILLED_TTL));
            blocks.insert(block_of(id), block).await;
        }
        spilled_to.is_some()
    }

    /// Adds `page` to its listing, as the page `id`. Returns false if the listing was evicted.
    pub(super) async fn append(&self, id: PageId, page: &NamesPage, asked_at: Instant) -> bool {
        let is_spilled = self.spill_if_due(id, page).await;
        let mut cache = self.lock();
        let appended = cache.append_page(id.0, page, asked_at, is_spilled);
        if appended.is_none() {
            cache.lose_page(id);
        }
        appended.is_some()
    }

    /// Removes the outdated listings that nobody reads. Returns the removal of blocks whose pages are
    /// gone, if there are any.
    pub(super) fn sweep(&self) -> Option<impl Future<Output = ()> + use<>> {
        let unneeded = self.lock().sweep(clock::now());
        let blocks = self.blocks.clone().filter(|_| !unneeded.is_empty())?;
        let unneeded: Vec<_> = unneeded.into_iter().map(block_of).collect();
        Some(async move { drop(blocks.remove_all(&unneeded).await) })
    }
}

/// Returns the block that holds a spilled page. No file has its id, since no store has this URI.
fn block_of((listing, number): (ListingId, u32)) -> BlockId {
    let file = FileId::derive("millpond:names", &FileVersion::Modified(0), listing);
    BlockId::new(file, number.into())
}
