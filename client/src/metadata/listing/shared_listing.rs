//! A listing in flight that all concurrent readers of the directory share.

use std::collections::HashMap;
use std::sync::{Arc, Weak};

use millpond_names::{ListingId, NamesPage};
use millpond_proto::{ErrorKind, MetadataMode};
use parking_lot::Mutex;

use super::ListingPage;
use super::names::FileNames;
use super::position::ListingPosition;
use super::store_listing::{ListedDirectory, StoreListing};
use crate::attr::DirEntry;
use crate::coherence::reader::Scope;
use crate::error::ClientError;
use crate::metadata::MetadataService;
use crate::metadata::cache::{LookupContext, remaining};

/// Called when a directory was listed completely, with its path and the names of its files in the order of the listing.
pub(crate) type ListingObserver = Box<dyn Fn(&str, FileNames) + Send + Sync>;

/// The listings in flight that further readers may join, by path.
pub(crate) struct Listings {
    observer: ListingObserver,
    under_way: Mutex<HashMap<String, Weak<SharedListing>>>,
}

/// A listing in flight. The first reader to need a page reads it from the store, and the others take it from the cache
/// of names. A reader whose page has left the cache goes on with a listing of its own.
// The store bills each page, and many programs may list the same directory at the same time.
struct SharedListing {
    listings: Arc<Listings>,
    target: ListedDirectory,
    /// Locked by the reader that gets the next page.
    source: tokio::sync::Mutex<StoreListing>,
    /// False if the listing continues another one, so that its end does not make it complete.
    is_from_start: bool,
    state: Mutex<ListingState>,
}

/// The progress of a shared listing.
struct ListingState {
    /// Its time is that of the first page, once that has come. The owner may have had the page already.
    asked: LookupContext,
    /// Number of pages that were given to the cache.
    pages: u32,
    /// The listing in the cache; `None` before the first page, and if it may not be cached.
    cached_as: Option<ListingId>,
    end: Option<Result<(), ClientError>>,
    /// The names of the files so far.
    names: FileNames,
    /// True if a program has asked for the listing.
    is_requested: bool,
}

/// One reader of a shared listing.
pub(super) struct ListingReader {
    listing: Arc<SharedListing>,
    page: u32,
    passed: ListingPosition,
}

impl Listings {
    /// Returns an empty set. `observer` is told of each directory that is listed completely.
    pub(crate) fn new(observer: ListingObserver) -> Arc<Self> {
        let under_way = Mutex::default();
        Arc::new(Self {
            observer,
            under_way,
        })
    }

    /// Returns a reader of the directory `target` from its start. It joins the listing in flight if that is still
    /// valid, and starts a new one otherwise.
    pub(super) fn join(
        self: &Arc<Self>,
        service: &MetadataService,
        target: ListedDirectory,
        asked: LookupContext,
    ) -> ListingReader {
        // Its pages may be too old for other readers.
        if target.walk_began.is_some() {
            return self.begin(target, asked, None);
        }
        let mut under_way = self.under_way.lock();
        // This has to outlive the lock: dropping the last reference to a listing takes the same lock.
        let present = under_way.get(&target.path).and_then(Weak::upgrade);
        let reader = match present
            .as_ref()
            .filter(|it| it.is_joinable(service, &asked))
        {
            Some(listing) => {
                listing.state.lock().is_requested |= target.is_requested;
                let (listing, passed) = (Arc::clone(listing), ListingPosition::default());
                ListingReader {
                    listing,
                    page: 0,
                    passed,
                }
            }
            None => {
                let reader = self.begin(target, asked, None);
                under_way.insert(
                    reader.listing.target.path.clone(),
                    Arc::downgrade(&reader.listing),
                );
                reader
            }
        };
        drop(under_way);
        reader
    }

    /// Returns the reader of a new listing, which continues after `passed` if that is given.
    fn begin(
        self: &Arc<Self>,
        target: ListedDirectory,
        asked: LookupContext,
        passed: Option<ListingPosition>,
    ) -> ListingReader {
        let (is_from_start, passed) = (passed.is_none(), passed.unwrap_or_default());
        let listing = Arc::new(SharedListing {
            listings: Arc::clone(self),
            source: tokio::sync::Mutex::new(StoreListing::new(target.clone(), passed.clone())),
            is_from_start,
            state: Mutex::new(ListingState {
                asked,
                pages: 0,
                cached_as: None,
                end: None,
                names: FileNames::default(),
                is_requested: target.is_requested,
            }),
            target,
        });
        ListingReader {
            listing,
            page: 0,
            passed,
        }
    }
}

impl SharedListing {
    /// Reports whether a reader whose question has the context `asked` may join.
    fn is_joinable(&self, service: &MetadataService, asked: &LookupContext) -> bool {
        let state = self.state.lock();
        let ours = state.asked;
        asked.trust.mode != MetadataMode::Strict
            && (ours.generation, ours.trust) == (asked.generation, asked.trust)
            && !remaining(ours.at, ours.trust.presence(), asked.at).is_zero()
            && service
                .coherence
                .may_cache(ours.ticket, |it| it.concerns_listing(&self.target.path))
            && !matches!(state.end, Some(Err(_)))
            && (state.pages == 0 || state.page(service, 0).is_some())
    }

    /// Returns the page `number`, which another reader has got, if it is still cached.
    fn cached_page(&self, service: &MetadataService, number: u32) -> Option<ListingPage> {
        let state = self.state.lock();
        let (page, asked) = (state.page(service, number)?, state.asked);
        drop(state);
        let ListedDirectory { mount, below, .. } = &self.target;
        let store = service.cluster.snapshot().store(*mount)?;
        let ufs = store.opened()?;
        let entries = page
            .entries()
            .map(|entry| DirEntry::from_listed(entry, *mount, &**ufs, below));
        let lifetime = asked.trust.presence();
        Some(ListingPage::new(entries.collect(), asked.at, lifetime))
    }

    /// Reads the next page from `source` into the cache. Returns it, with the number of pages so far.
    ///
    /// # Cancel safety
    /// Safe, as [`StoreListing::next`] is.
    async fn read_page(
        &self,
        service: &Arc<MetadataService>,
        source: &mut StoreListing,
    ) -> Option<(ListingPage, u32)> {
        let next = source.next(service).await;
        let (cache, path, mut state) = (&service.cache, &self.target.path, self.state.lock());
        if let (0, Ok(first)) = (state.pages, &next) {
            let at = first.as_ref().map_or(state.asked.at, |page| page.asked_at);
            state.asked.at = state.asked.at.min(at);
            state.cached_as = cache.begin_listing(path, state.asked);
            if first.is_some() {
                service.prove_directories(path, state.asked, |it| it.concerns_listing(path));
            }
        }
        match next {
            Ok(Some(raw)) => {
                let files = raw.entries.iter().filter(|entry| entry.attr.is_file());
                files.for_each(|entry| state.names.push(&entry.name));
                if let Some(id) = state.cached_as {
                    cache.append_pages(id, &raw.encoded, raw.asked_at);
                }
                state.pages += raw.encoded.len() as u32;
                let lifetime = state.asked.trust.presence();
                let page = ListingPage::new(raw.entries.into(), raw.asked_at, lifetime);
                return Some((page, state.pages));
            }
            Ok(None) => {
                state.end = Some(Ok(()));
                if let Some(id) = state.cached_as.filter(|_| self.is_from_start) {
                    if state.is_requested {
                        cache.set_requested(id);
                    }
                    cache.end_listing(id);
                }
                (self.listings.observer)(path, std::mem::take(&mut state.names));
            }
            Err(error) => {
                if error.kind() == ErrorKind::Denied {
                    cache.put_refusal(path, state.asked);
                }
                state.end = Some(Err(error));
            }
        }
        None
    }
}

impl ListingState {
    fn page(&self, service: &MetadataService, number: u32) -> Option<NamesPage> {
        service.cache.listed_page((self.cached_as?, number))
    }
}

impl Drop for SharedListing {
    fn drop(&mut self) {
        let mut under_way = self.listings.under_way.lock();
        // Another listing of the same directory may have replaced this one.
        if let Some(listing) = under_way.get(&self.target.path)
            && listing.strong_count() == 0
        {
            under_way.remove(&self.target.path);
        }
    }
}

impl ListingReader {
    /// Returns the next page, and reads it from the store if no other reader has; `None` at the end.
    ///
    /// # Cancel safety
    /// Safe: the same page comes with the next call.
    pub(super) async fn next(
        &mut self,
        service: &Arc<MetadataService>,
    ) -> Result<Option<ListingPage>, ClientError> {
        loop {
            let listing = Arc::clone(&self.listing);
            let is_behind = || self.page < listing.state.lock().pages;
            let next = if is_behind() {
                let page = listing.cached_page(service, self.page);
                if page.is_none() {
                    self.detach(service);
                }
                page.map(|page| (page, self.page + 1))
            } else {
                let mut source = listing.source.lock().await;
                let end = listing.state.lock().end.clone();
                match end {
                    // Another reader has read the page meanwhile.
                    _ if is_behind() => None,
                    Some(end) => return end.map(|()| None),
                    None => listing.read_page(service, &mut source).await,
                }
            };
            if let Some((page, next_number)) = next {
                self.page = next_number;
                page.entries.iter().for_each(|it| self.passed.add(&it.name));
                return Ok(Some(page));
            }
        }
    }

    /// Continues from here with a listing of its own.
    fn detach(&mut self, service: &MetadataService) {
        let listing = Arc::clone(&self.listing);
        let generation = listing.state.lock().asked.generation;
        let snapshot = service.cluster.snapshot();
        let now = service.lookup_context(
            &snapshot,
            Some(listing.target.mount),
            Scope::Entries(&listing.target.path),
        );
        let asked = LookupContext { generation, ..now };
        let passed = (self.page > 0 || !listing.is_from_start).then(|| self.passed.clone());
        *self = listing
            .listings
            .begin(listing.target.clone(), asked, passed);
    }
}

millpond_proto::debug_fields!(Listings {});
