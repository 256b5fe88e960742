//! One listing of a directory: its pages, the index that finds a name's page, and the names that
//! changed since.
//!
//! Each page *covers* the names above the greatest one of the pages before it, up to its own
//! greatest. So a sorted listing needs two names of index for a page. A name that comes out of
//! order is a *stray*, and is indexed by its hash. Thus no store has to sort.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;
use std::time::Instant;

use millpond_proto::checksum::crc32c;
use millpond_ufs::Metadata;

use crate::page::NamesPage;

/// Bytes of a listing and of its places in the cache's tables, without its pages.
const LISTING_OVERHEAD: usize = 512;
/// Bytes of a page beside its content and its two bounds.
const SLOT_OVERHEAD: usize = 192;
/// Bytes of a stray in the index.
const STRAY_LEN: usize = 18;
/// Bytes of a changed name beside its text.
const CHANGE_OVERHEAD: usize = 96;

/// The number of a listing. It is random, so that it means the same in every process.
pub type ListingId = u64;

/// A listing, and the number of one of its pages.
pub type PageId = (ListingId, u32);

/// The place of a page's bytes.
#[derive(Debug, Clone)]
pub enum PageContent {
    /// They are in the cache.
    Resident(NamesPage),
    /// The owner of the cache keeps them elsewhere.
    Spilled,
    /// They were evicted or damaged, or have not arrived. The page answers for no name.
    Missing,
}

/// The result of a search for one name in the listings of its directory.
#[derive(Debug)]
pub enum Search {
    /// A listing tells the state of the name.
    Listed(Listed),
    /// The search has to be repeated with this spilled page.
    NeedsPage(PageId),
    /// The name has changed since it was listed.
    Changed,
    /// No listing tells.
    Unknown,
}

/// The state of a name in a listing.
#[derive(Debug)]
pub struct Listed {
    /// The attributes, and the page that has them; `None` if a complete listing lacks the name.
    pub found: Option<(Metadata, PageId)>,
    /// The time at which the store was asked.
    pub asked_at: Instant,
    /// False if the directory was only listed ahead. It then shows nobody that a name is absent.
    // Otherwise a program that reads files as another tool adds them would miss the next one,
    // although nobody has looked for it before.
    pub is_requested: bool,
}

/// The known pages of one listing.
#[derive(Debug)]
pub(crate) struct Listing {
    pub(crate) id: ListingId,
    pub(crate) dir: Arc<str>,
    /// The time at which the store was asked for the first page.
    pub(crate) asked_at: Instant,
    pub(crate) is_requested: bool,
    /// Sorted by their numbers, and so by their names.
    pub(crate) slots: Vec<PageSlot>,
    /// Hashes of names, each with the number of a page that has such a name.
    strays: BTreeSet<(u32, u32)>,
    /// The number of all pages, once the store has sent the last.
    pub(crate) page_count: Option<u32>,
    /// The names for which the pages do not answer. A name has a time if a look-up found another
    /// state then, and none if a change was announced.
    pub(crate) changed: HashMap<Box<str>, Option<Instant>>,
    /// Bytes of everything here.
    pub(crate) bytes: usize,
    /// Bytes of the resident pages.
    pub(crate) page_bytes: usize,
    pub(crate) used_at: Instant,
    /// The listing can be read by its id until then, even if it is outdated.
    pub(crate) held_until: Option<Instant>,
}

/// A page with its place in the listing.
#[derive(Debug)]
pub(crate) struct PageSlot {
    pub(crate) number: u32,
    /// The greatest name of the pages before; empty for the first page.
    pub(crate) after: Box<str>,
    /// The greatest name up to and including this page.
    pub(crate) last: Box<str>,
    pub(crate) asked_at: Instant,
    pub(crate) content: PageContent,
}

impl Listing {
    pub(crate) fn new(id: ListingId, dir: Arc<str>, asked_at: Instant, now: Instant) -> Self {
        Self {
            id,
            bytes: LISTING_OVERHEAD + dir.len(),
            dir,
            asked_at,
            is_requested: false,
            slots: Vec::with_capacity(1),
            strays: BTreeSet::new(),
            page_count: None,
            changed: HashMap::new(),
            page_bytes: 0,
            used_at: now,
            held_until: None,
        }
    }

    /// Indexes `page`, which has `number` and follows the name `after`. Does not keep its bytes.
    pub(crate) fn index(&mut self, number: u32, after: &str, page: &NamesPage, asked_at: Instant) {
        let Err(place) = self.place_of(number) else {
            return;
        };
        let (mut last, strays) = (after.to_owned(), self.strays.len());
        page.for_each_name(|name| {
            if name <= after {
                self.strays.insert((crc32c(name.as_bytes()), number));
            } else if *name > *last {
                name.clone_into(&mut last);
            }
        });
        self.bytes += (self.strays.len() - strays) * STRAY_LEN;
        self.bytes += SLOT_OVERHEAD + after.len() + last.len();
        let slot = PageSlot {
            number,
            after: after.into(),
            last: last.into(),
            asked_at,
            content: PageContent::Missing,
        };
        self.slots.insert(place, slot);
    }

    /// Sets the content of the indexed page `number`.
    pub(crate) fn set_content(&mut self, number: u32, content: PageContent) {
        let len = |content: &PageContent| match content {
            PageContent::Resident(page) => page.bytes().len(),
            PageContent::Spilled | PageContent::Missing => 0,
        };
        if let Ok(place) = self.place_of(number) {
            let added = len(&content);
            let removed = len(&std::mem::replace(&mut self.slots[place].content, content));
            self.bytes = self.bytes + added - removed;
            self.page_bytes = self.page_bytes + added - removed;
        }
    }

    /// Keeps the pages from answering for `name`. `found_at` is as in [`changed`](Self::changed).
    pub(crate) fn mark_changed(&mut self, name: &str, found_at: Option<Instant>) {
        if self.changed.insert(name.into(), found_at).is_none() {
            self.bytes += CHANGE_OVERHEAD + name.len();
        }
    }

    /// Searches `name` in the resident pages and those that are `loaded`.
    pub(crate) fn search(&self, name: &str, loaded: &[(PageId, NamesPage)]) -> Search {
        if self.changed.contains_key(name) {
            return Search::Changed;
        }
        let listed = |found, asked_at| {
            Search::Listed(Listed {
                found,
                asked_at,
                is_requested: self.is_requested,
            })
        };
        let mut shows_absence = self.is_complete();
        for slot in self.candidates(name) {
            let id = (self.id, slot.number);
            let page = match &slot.content {
                PageContent::Resident(page) => page,
                PageContent::Spilled => match loaded.iter().find(|(of, _)| *of == id) {
                    Some((_, page)) => page,
                    None => return Search::NeedsPage(id),
                },
                PageContent::Missing => {
                    shows_absence = false;
                    continue;
                }
            };
            if let Some(metadata) = page.get(name) {
                return listed(Some((metadata, id)), slot.asked_at);
            }
        }
        match shows_absence {
            true => listed(None, self.asked_at),
            false => Search::Unknown,
        }
    }

    /// Returns the indexed pages that may have `name`.
    pub(crate) fn candidates(&self, name: &str) -> impl Iterator<Item = &PageSlot> {
        let place = self.slots.partition_point(|slot| *slot.last < *name);
        let covering = self.slots.get(place).filter(|slot| *slot.after < *name);
        let hash = crc32c(name.as_bytes());
        let strays = self.strays.range((hash, 0)..=(hash, u32::MAX));
        let strays = strays.filter_map(|(_, number)| self.slot(*number));
        strays.chain(covering)
    }

    /// Reports whether every page of the directory is indexed.
    pub(crate) fn is_complete(&self) -> bool {
        self.page_count == Some(self.slots.len() as u32)
    }

    pub(crate) fn slot(&self, number: u32) -> Option<&PageSlot> {
        self.slots.get(self.place_of(number).ok()?)
    }

    fn place_of(&self, number: u32) -> Result<usize, usize> {
        self.slots.binary_search_by_key(&number, |slot| slot.number)
    }
}
