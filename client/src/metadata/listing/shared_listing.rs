//! A listing in flight that all concurrent readers of the directory share.

use std::collections::{BTreeMap, HashMap, VecDeque};
use std::fmt;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::time::Instant;

use millpond_names::ListingId;
use millpond_proto::{ErrorKind, MetadataMode};
use parking_lot::Mutex;

use super::ListingPage;
use super::names::FileNames;
use super::store_listing::{ListedDirectory, ListingPosition, RawPage, StoreListing};
use crate::error::ClientError;
use crate::metadata::MetadataService;
use crate::metadata::cache::{LookupContext, remaining, weight_of};

/// Called when a directory was listed completely, with its path and the names of its files in the order of the listing.
pub(crate) type ListingObserver = Box<dyn Fn(&str, FileNames) + Send + Sync>;

/// The listings in flight that further readers may join, by path.
pub(crate) struct Listings {
    observer: ListingObserver,
    under_way: Mutex<HashMap<Arc<str>, Weak<SharedListing>>>,
    /// Bytes of all pages that these listings hold.
    held: AtomicU64,
}

/// A listing in flight. The first reader to need a page reads it from the store, and all readers get it.
///
/// - While the listing has all its pages, readers may join it.
/// - When it becomes too large, it drops pages that all readers have, and in any case the oldest ones. A
///   reader that falls behind goes on with a listing of its own.
// The store bills each page, and many programs may list the same directory at the same time.
pub(super) struct SharedListing {
    listings: Arc<Listings>,
    target: ListedDirectory,
    asked: LookupContext,
    /// Locked by the reader that gets the next page.
    source: tokio::sync::Mutex<StoreListing>,
    state: Mutex<ListingState>,
}

/// The pages and readers of a shared listing.
#[derive(Default)]
struct ListingState {
    pages: VecDeque<ListingPage>,
    /// Number of pages that were dropped from the front.
    first: usize,
    end: Option<Result<(), ClientError>>,
    weight: u64,
    /// Time at which the store was asked for the first page; `None` until that has come. It can be before this listing
    /// began: the owner may have had the page already.
    asked_at: Option<Instant>,
    /// True if no page was dropped, so that further readers may join.
    whole: bool,
    /// The names of the files so far.
    names: FileNames,
    /// True if a program has asked for the listing.
    is_requested: bool,
    /// True if the listing continues another one, so that its end does not make it complete.
    is_detached: bool,
    /// The listing in the cache of names; `None` before the first page, and if it may not be cached.
    cached_as: Option<ListingId>,
    /// The next page of each reader.
    readers: BTreeMap<u64, usize>,
    next_reader: u64,
}

/// One reader of a shared listing.
pub(super) struct ListingReader {
    listing: Arc<SharedListing>,
    id: u64,
    page: usize,
    passed: ListingPosition,
}

/// The outcome of a request for the next page.
pub(super) enum NextPage {
    Page(ListingPage),
    End,
    Failed(ClientError),
    /// The listing has dropped pages that this reader needs.
    Behind,
}

impl Listings {
    /// Returns an empty set. `observer` is told of each directory that is listed completely.
    pub(crate) fn new(observer: ListingObserver) -> Arc<Self> {
        Arc::new(Self {
            observer,
            under_way: Mutex::default(),
            held: AtomicU64::new(0),
        })
    }

    /// Returns a reader of the directory `target` from its start. It joins the listing in flight if that is still
    /// valid, and starts a new one otherwise. Others may join a `whole` listing.
    pub(super) fn join(
        self: &Arc<Self>,
        service: &MetadataService,
        target: ListedDirectory,
        asked: LookupContext,
        whole: bool,
    ) -> ListingReader {
        if !whole || asked.trust.mode == MetadataMode::Strict {
            let listing = self.new_listing(
                StoreListing::new(target, ListingPosition::default()),
                asked,
                false,
            );
            return Arc::new(listing).reader(ListingPosition::default());
        }
        let mut under_way = self.under_way.lock();
        // This has to outlive the lock: dropping the last reference to a listing takes the same lock.
        let present = under_way.get(&*target.path).and_then(Weak::upgrade);
        if let Some(listing) = &present
            && listing.is_joinable(service, &asked)
        {
            drop(under_way);
            listing.state.lock().is_requested |= target.is_requested;
            return Arc::clone(listing).reader(ListingPosition::default());
        }
        let path: Arc<str> = target.path.as_str().into();
        let source = StoreListing::new(target, ListingPosition::default());
        let listing = Arc::new(self.new_listing(source, asked, true));
        under_way.insert(path, Arc::downgrade(&listing));
        drop(under_way);
        listing.reader(ListingPosition::default())
    }

    /// Returns the bytes of all pages that are held.
    #[cfg(test)]
    pub(crate) fn held(&self) -> u64 {
        self.held.load(Ordering::Relaxed)
    }

    /// Returns a new listing that reads from `source` and was begun with the context `asked`. A `whole` one keeps all
    /// pages, as long as there is memory for them.
    fn new_listing(
        self: &Arc<Self>,
        source: StoreListing,
        asked: LookupContext,
        whole: bool,
    ) -> SharedListing {
        SharedListing {
            listings: Arc::clone(self),
            target: source.target().clone(),
            asked,
            state: Mutex::new(ListingState {
                whole,
                is_requested: source.target().is_requested,
                ..ListingState::default()
            }),
            source: tokio::sync::Mutex::new(source),
        }
    }
}

impl SharedListing {
    /// Returns the context of the listing, with the time of its first page.
    fn asked(&self) -> LookupContext {
        LookupContext {
            at: self.state.lock().asked_at.unwrap_or(self.asked.at),
            ..self.asked
        }
    }

    /// Reports whether a reader whose question has the context `asked` may join.
    fn is_joinable(&self, service: &MetadataService, asked: &LookupContext) -> bool {
        let began = self.asked().at;
        let fresh = !remaining(began, self.asked.trust.presence(), asked.at).is_zero();
        let same = self.asked.generation == asked.generation
            && self.asked.trust == asked.trust
            && !service
                .cache
                .is_listing_outdated(&self.target.path, self.asked.seq);
        let state = self.state.lock();
        fresh && same && state.whole && !matches!(state.end, Some(Err(_)))
    }

    /// Returns a new reader that starts with the first page that is held.
    fn reader(self: Arc<Self>, passed: ListingPosition) -> ListingReader {
        let mut state = self.state.lock();
        let id = state.next_reader;
        state.next_reader += 1;
        state.readers.insert(id, 0);
        drop(state);
        ListingReader {
            listing: self,
            id,
            page: 0,
            passed,
        }
    }

    /// Reads the next page from `source` and keeps it for the readers and in the cache.
    ///
    /// # Cancel safety
    /// Safe, as [`StoreListing::next`] is.
    async fn read_page(&self, service: &Arc<MetadataService>, source: &mut StoreListing) {
        let next = source.next(service).await;
        let (cache, path, mut state) = (&service.cache, &self.target.path, self.state.lock());
        if state.asked_at.is_none()
            && let Ok(first) = &next
        {
            let at = first
                .as_ref()
                .map_or(self.asked.at, |page| page.asked_at.min(self.asked.at));
            state.asked_at = Some(at);
            state.cached_as = cache.begin_listing(path, LookupContext { at, ..self.asked });
        }
        match next {
            Ok(Some(raw)) => self.add_page(service, &mut state, raw),
            Ok(None) => {
                state.end = Some(Ok(()));
                if let Some(id) = state.cached_as.filter(|_| !state.is_detached) {
                    if state.is_requested {
                        cache.set_requested(id);
                    }
                    cache.end_listing(id);
                }
                (self.listings.observer)(path, std::mem::take(&mut state.names));
            }
            Err(error) => {
                if error.kind() == ErrorKind::Denied {
                    cache.put_refusal(path, self.asked);
                }
                state.end = Some(Err(error));
            }
        }
    }

    /// Adds a page for the readers. Stops keeping all pages if the listing becomes too large.
    fn add_page(&self, service: &MetadataService, state: &mut ListingState, raw: RawPage) {
        let files = raw.entries.iter().filter(|entry| entry.attr.is_file());
        files.for_each(|entry| state.names.push(&entry.name));
        let weight: u64 = raw.entries.iter().map(weight_of).sum();
        let held = self.listings.held.fetch_add(weight, Ordering::Relaxed) + weight;
        state.weight += weight;
        let largest = service.cache.largest_directory();
        state.whole &= state.weight <= largest && held <= 2 * largest;
        if let Some(id) = state.cached_as {
            service.cache.append_pages(id, &raw.encoded, raw.asked_at);
        }
        let page = ListingPage::new(raw.entries.into(), raw.asked_at, self.asked.trust);
        state.pages.push_back(page);
        self.drop_pages(state, largest);
    }

    /// Drops pages that no reader needs, and the oldest ones if the rest is more than `largest` bytes.
    fn drop_pages(&self, state: &mut ListingState, largest: u64) {
        if state.whole {
            return;
        }
        let needed = state.readers.values().min().copied().unwrap_or(usize::MAX);
        while state.pages.len() > 1 && (state.first < needed || state.weight > largest) {
            let Some(page) = state.pages.pop_front() else {
                return;
            };
            let weight: u64 = page.entries.iter().map(weight_of).sum();
            self.listings.held.fetch_sub(weight, Ordering::Relaxed);
            state.weight -= weight;
            state.first += 1;
        }
    }
}

impl Drop for SharedListing {
    fn drop(&mut self) {
        let weight = self.state.get_mut().weight;
        self.listings.held.fetch_sub(weight, Ordering::Relaxed);
        let mut under_way = self.listings.under_way.lock();
        // Another listing of the same directory may have replaced this one.
        if let Some(listing) = under_way.get(&*self.target.path)
            && listing.strong_count() == 0
        {
            under_way.remove(&*self.target.path);
        }
    }
}

impl ListingReader {
    /// Returns the next page, and reads it from the store if no other reader has.
    ///
    /// # Cancel safety
    /// Safe: the same page comes with the next call.
    pub(super) async fn next(&mut self, service: &Arc<MetadataService>) -> NextPage {
        loop {
            if let Some(next) = self.next_held(service) {
                return next;
            }
            let listing = Arc::clone(&self.listing);
            let mut source = listing.source.lock().await;
            // Another reader may have read the page meanwhile.
            if let Some(next) = self.next_held(service) {
                return next;
            }
            listing.read_page(service, &mut source).await;
        }
    }

    /// Returns the next page if the listing holds it, or its end; `None` if the store has to be asked.
    fn next_held(&mut self, service: &MetadataService) -> Option<NextPage> {
        let mut state = self.listing.state.lock();
        let Some(at) = self.page.checked_sub(state.first) else {
            return Some(NextPage::Behind);
        };
        if let Some(page) = state.pages.get(at) {
            let page = page.clone();
            self.page += 1;
            state.readers.insert(self.id, self.page);
            self.listing
                .drop_pages(&mut state, service.cache.largest_directory());
            drop(state);
            self.passed.skip_past(&page.entries);
            return Some(NextPage::Page(page));
        }
        match state.end.clone()? {
            Ok(()) => Some(NextPage::End),
            Err(error) => Some(NextPage::Failed(error)),
        }
    }

    /// Returns a reader that continues from here with a listing of its own.
    pub(super) fn detach(self, service: &MetadataService) -> Self {
        let listings = &self.listing.listings;
        let source = StoreListing::new(self.listing.target.clone(), self.passed.clone());
        let asked = LookupContext {
            at: Instant::now(),
            seq: service.cache.seq(),
            ..self.listing.asked
        };
        let mut listing = listings.new_listing(source, asked, false);
        listing.state.get_mut().is_detached = true;
        Arc::new(listing).reader(self.passed.clone())
    }
}

impl Drop for ListingReader {
    fn drop(&mut self) {
        self.listing.state.lock().readers.remove(&self.id);
    }
}

impl fmt::Debug for Listings {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Listings")
            .field("held", &self.held.load(Ordering::Relaxed))
            .finish_non_exhaustive()
    }
}
