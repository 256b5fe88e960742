//! Caches directory listings, which clients read page by page. Each page is requested from the store once.

use std::collections::{HashMap, VecDeque};
use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures::{FutureExt as _, StreamExt as _};
use moka::policy::EvictionPolicy;
use moka::sync::Cache;
use parking_lot::Mutex;

use millpond_proto::wire::query::{MAX_PAGE, MaxAge, PathAttr, encode};
use millpond_proto::{ErrorKind, PathChange};
use millpond_ufs::{UfsEntry, UfsError};

use super::ResolvedPath;
use super::digests::ListingDigests;
use crate::metrics::{AnswerSource, NodeMetrics};

/// Memory that a listing takes beside its pages, in bytes.
const LISTING_OVERHEAD: u64 = 1024;

/// Number of entries in a full page of an object store. After a full page another one is likely.
const FULL_PAGE: usize = 1000;

/// Largest number of listings that clients read at the same time. Beyond it, clients ask the stores themselves.
const MAX_READING: usize = 256;

/// Time after the last request at which a listing is no longer continued.
const IDLE_LIMIT: Duration = Duration::from_secs(30);

/// The listings that this node caches.
pub(super) struct PagedListings {
    pub(super) digests: Arc<ListingDigests>,
    /// The latest listing of each directory, by its path in the namespace.
    latest: Cache<Arc<str>, Arc<PagedListing>>,
    /// The last of them that reached its end. It outlives later ones that fail, for clients that take
    /// an old listing while the store is down.
    complete: Cache<Arc<str>, Arc<PagedListing>>,
    /// The listings that clients are reading, by id.
    reading: Mutex<HashMap<u64, Arc<PagedListing>>>,
    /// Total size of the pages of all listings in bytes.
    total_bytes: Arc<AtomicU64>,
    capacity: u64,
}

/// A listing of one directory.
///
/// - Pages are numbered from 0 and never change.
/// - Other clients get the same listing while all of its pages are cached.
pub(crate) struct PagedListing {
    id: u64,
    path: Arc<str>,
    requested_at: Instant,
    /// Number of changes that were known when the listing began.
    seq: u64,
    source: tokio::sync::Mutex<millpond_ufs::ufs::EntryStream>,
    state: Mutex<PagedListingState>,
    total_bytes: Arc<AtomicU64>,
}

/// The pages that have arrived.
struct PagedListingState {
    pages: VecDeque<Bytes>,
    /// Number of pages that were dropped before the cached ones.
    first: usize,
    bytes: u64,
    /// The end of the listing, or the error that ended it. `None` while more pages may follow.
    end: Option<Result<(), UfsError>>,
    /// Time of the last request for a page.
    used: Instant,
    /// Number of clients that have read a page and will ask for the next one.
    readers: usize,
}

/// The answer to a request for one page.
pub(super) enum PageAnswer {
    /// The page exists.
    Entries {
        /// The encoded entries.
        entries: Bytes,
        /// `true` if this is the last page, `false` if another one may follow.
        last: bool,
    },
    /// The listing ends before this page.
    End,
}

/// The reason why there is no page.
#[derive(Debug)]
pub(crate) enum PageError {
    /// The listing or the page is no longer cached. The client has to begin again.
    Gone,
    /// Too many listings are being read, or their pages take too much memory.
    Busy,
    /// The store failed.
    Ufs(UfsError),
}

impl PagedListings {
    pub(super) fn new(capacity: u64) -> Self {
        let weigh = |_: &Arc<str>, listing: &Arc<PagedListing>| {
            let bytes = LISTING_OVERHEAD + listing.state.lock().bytes;
            u32::try_from(bytes).unwrap_or(u32::MAX)
        };
        let cache = || {
            Cache::builder()
                .max_capacity(capacity)
                .weigher(weigh)
                .eviction_policy(EvictionPolicy::lru())
                .support_invalidation_closures()
                .build()
        };
        Self {
            digests: Arc::new(ListingDigests::new(capacity / 4)),
            latest: cache(),
            complete: cache(),
            reading: Mutex::default(),
            total_bytes: Arc::default(),
            capacity,
        }
    }

    /// Returns the listing with this id, or `None` if it is no longer cached.
    pub(super) fn by_id(&self, id: u64) -> Option<Arc<PagedListing>> {
        self.reading.lock().get(&id).map(Arc::clone)
    }

    /// Returns a listing that can be read from its start. Reuses the latest one of the directory, even if it is still
    /// being read, unless pages of it are missing, it is older than `oldest` accepts, or it is outdated. `seq` is the
    /// number of changes known now. `is_outdated` reports whether a later change than the given number concerns the
    /// path.
    pub(super) fn open(
        &self,
        at: &ResolvedPath,
        oldest: MaxAge,
        seq: u64,
        is_outdated: impl Fn(&str, u64) -> bool,
    ) -> Result<Arc<PagedListing>, PageError> {
        // Locked throughout, so that simultaneous callers start one listing only.
        let mut reading = self.reading.lock();
        let known = [&self.complete, &self.latest].map(|cache| cache.get(&*at.path));
        let is_usable = |listing: &Arc<PagedListing>| {
            oldest.allows(true, listing.requested_at.elapsed())
                && !is_outdated(&at.path, listing.seq)
                && listing.is_readable_from_start()
        };
        if let Some(listing) = known.into_iter().flatten().find(is_usable) {
            listing.state.lock().used = Instant::now();
            reading.insert(listing.id, Arc::clone(&listing));
            return Ok(listing);
        }
        // Clients that have gone away leave their listings behind.
        reading.retain(|_, listing| listing.state.lock().used.elapsed() < IDLE_LIMIT);
        if reading.len() >= MAX_READING {
            return Err(PageError::Busy);
        }
        let now = Instant::now();
        let listing = Arc::new(PagedListing {
            id: rand::random(),
            path: at.path.as_str().into(),
            requested_at: now,
            seq,
            source: tokio::sync::Mutex::new(self.digests.list(at)),
            state: Mutex::new(PagedListingState {
                pages: VecDeque::new(),
                first: 0,
                bytes: 0,
                end: None,
                used: now,
                readers: 0,
            }),
            total_bytes: Arc::clone(&self.total_bytes),
        });
        self.latest
            .insert(Arc::clone(&listing.path), Arc::clone(&listing));
        reading.insert(listing.id, Arc::clone(&listing));
        Ok(listing)
    }

    /// Returns page number `page`, and whether it came from memory or from the store. Forgets the id of a listing that
    /// all of its clients have read to the end.
    ///
    /// # Cancel safety
    /// Safe. The next call returns the page that was waited for.
    pub(super) async fn page(
        &self,
        listing: &Arc<PagedListing>,
        page: usize,
        metrics: &NodeMetrics,
    ) -> Result<(PageAnswer, AnswerSource), PageError> {
        let answer = self.find_page(listing, page, metrics).await;
        let reads_on = matches!(answer, Ok((PageAnswer::Entries { last: false, .. }, _)));
        // Without this, a walk through a large tree would fill the table with listings that nobody continues, and all
        // clients would have to ask the store.
        let mut reading = self.reading.lock();
        if listing.count_readers(page, reads_on) == 0 {
            reading.remove(&listing.id);
        } else {
            // Another client may have ended the listing just before this one got its first page.
            reading.insert(listing.id, Arc::clone(listing));
        }
        drop(reading);
        answer
    }

    /// Returns page number `page` from memory, or else from the store.
    async fn find_page(
        &self,
        listing: &Arc<PagedListing>,
        page: usize,
        metrics: &NodeMetrics,
    ) -> Result<(PageAnswer, AnswerSource), PageError> {
        if let Some(answer) = listing.cached_page(page) {
            return Ok((answer?, AnswerSource::Memory));
        }
        let mut source = listing.source.lock().await;
        loop {
            // Another caller may have received the page while this one waited for the lock.
            if let Some(answer) = listing.cached_page(page) {
                return Ok((answer?, AnswerSource::Ufs));
            }
            metrics.metadata_requests.inc();
            let next = source.next().await;
            let short = matches!(&next, Some(Ok(entries)) if entries.len() < FULL_PAGE);
            self.add_answer(listing, next)?;
            // If the store's next answer is already there, it says whether a page follows. That saves the client a
            // request.
            if short && let Some(next) = source.next().now_or_never() {
                self.add_answer(listing, next)?;
            }
        }
    }

    /// Adds the store's next answer to the listing: a page, the end (`None`), or an error.
    fn add_answer(
        &self,
        listing: &Arc<PagedListing>,
        answer: Option<Result<Vec<UfsEntry>, UfsError>>,
    ) -> Result<(), PageError> {
        match answer {
            Some(Ok(entries)) => return self.add_entries(listing, entries),
            Some(Err(error)) => {
                listing.state.lock().end = Some(Err(error));
                self.drop_latest(listing);
            }
            None => {
                listing.state.lock().end = Some(Ok(()));
                if listing.is_readable_from_start() {
                    // Inserted again, because the cache weighs an entry only on insertion.
                    self.reweigh_latest(listing);
                }
            }
        }
        Ok(())
    }

    /// Encodes entries as pages and adds them to the listing. If the listing takes too much memory, drops its first
    /// pages and no longer caches it for other clients.
    fn add_entries(
        &self,
        listing: &Arc<PagedListing>,
        entries: Vec<UfsEntry>,
    ) -> Result<(), PageError> {
        let mut entries = entries.into_iter().peekable();
        while entries.peek().is_some() {
            let page: Vec<(String, PathAttr)> = entries
                .by_ref()
                .take(MAX_PAGE)
                .map(|entry| (entry.name, entry.metadata.into()))
                .collect();
            let page = Bytes::from(encode(&page).map_err(|_| PageError::Gone)?);
            let bytes = page.len() as u64;
            let total_bytes = self.total_bytes.fetch_add(bytes, Ordering::Relaxed) + bytes;
            let mut state = listing.state.lock();
            state.bytes += bytes;
            state.pages.push_back(page);
            if state.bytes <= self.capacity / 4 && total_bytes <= 2 * self.capacity {
                continue;
            }
            // Too large to be cached. A client that is far behind gets `PageError::Gone` and lists for itself.
            while state.pages.len() > PAGES_BEHIND
                && let Some(page) = state.pages.pop_front()
            {
                state.first += 1;
                state.bytes -= page.len() as u64;
                self.total_bytes
                    .fetch_sub(page.len() as u64, Ordering::Relaxed);
            }
            drop(state);
            self.drop_latest(listing);
        }
        Ok(())
    }

    /// Inserts the complete listing again with its present weight, if it is still the latest one of its directory.
    fn reweigh_latest(&self, listing: &Arc<PagedListing>) {
        let is_latest = self
            .latest
            .get(&listing.path)
            .is_some_and(|latest| Arc::ptr_eq(&latest, listing));
        if is_latest {
            for cache in [&self.latest, &self.complete] {
                cache.insert(Arc::clone(&listing.path), Arc::clone(listing));
            }
        }
    }

    /// Removes the listing from `latest`, if it is still there.
    fn drop_latest(&self, listing: &Arc<PagedListing>) {
        let is_latest = |latest: Arc<PagedListing>| Arc::ptr_eq(&latest, listing);
        if self.latest.get(&listing.path).is_some_and(is_latest) {
            self.latest.invalidate(&listing.path);
        }
    }

    /// Removes the listings that `change` concerns. Clients that are reading one finish it.
    pub(super) fn forget(&self, change: &PathChange) {
        for cache in [&self.latest, &self.complete] {
            cache.invalidate(&*change.path);
            // The listing of the parent has an entry for the changed path.
            if let Some(parent) = millpond_proto::change::parent(&change.path) {
                cache.invalidate(parent);
            }
            if !change.recursive {
                continue;
            }
            let change = change.clone();
            let result = cache.invalidate_entries_if(move |path, _| change.concerns_listing(path));
            if result.is_err() {
                // Cannot happen, because the cache was built with support for this.
                cache.invalidate_all();
            }
        }
    }
}

/// Number of latest pages that are kept of a listing that is too large to be cached. Clients that read it together need
/// them.
const PAGES_BEHIND: usize = 4;

impl PagedListing {
    /// Returns the id by which clients continue the listing.
    pub(super) const fn id(&self) -> u64 {
        self.id
    }

    /// Returns the time of the first request to the store.
    pub(super) const fn requested_at(&self) -> Instant {
        self.requested_at
    }

    /// Updates the number of readers after one of them got its answer for page number `page`, and returns it. `reads_on`
    /// says whether that client will ask for the next page.
    fn count_readers(&self, page: usize, reads_on: bool) -> usize {
        let mut state = self.state.lock();
        let others = match page {
            0 => state.readers,
            _ => state.readers.saturating_sub(1),
        };
        state.readers = others + usize::from(reads_on);
        state.readers
    }

    /// Reports whether the listing can be read from its start: no page was dropped and the store has not failed.
    fn is_readable_from_start(&self) -> bool {
        let state = self.state.lock();
        state.first == 0 && !matches!(state.end, Some(Err(_)))
    }

    /// Returns the answer for page number `page` if it is known: the page itself, the end of the listing, or an error.
    /// Returns `None` if the store has to be asked.
    fn cached_page(&self, page: usize) -> Option<Result<PageAnswer, PageError>> {
        let mut state = self.state.lock();
        state.used = Instant::now();
        let Some(at) = page.checked_sub(state.first) else {
            return Some(Err(PageError::Gone));
        };
        if let Some(page) = state.pages.get(at) {
            let last = at + 1 == state.pages.len() && matches!(state.end, Some(Ok(())));
            let entries = page.clone();
            return Some(Ok(PageAnswer::Entries { entries, last }));
        }
        // Skipping pages is refused. It would make the node read the whole listing for one request.
        if at > state.pages.len() {
            return Some(Err(PageError::Gone));
        }
        match state.end.clone()? {
            Ok(()) => Some(Ok(PageAnswer::End)),
            Err(error) => Some(Err(PageError::Ufs(error))),
        }
    }
}

impl Drop for PagedListing {
    fn drop(&mut self) {
        let bytes = self.state.get_mut().bytes;
        self.total_bytes.fetch_sub(bytes, Ordering::Relaxed);
    }
}

impl PageError {
    /// Returns the error's kind, which tells the caller what to do.
    pub(crate) fn kind(&self) -> ErrorKind {
        match self {
            Self::Gone => ErrorKind::Stale,
            Self::Busy => ErrorKind::Busy,
            Self::Ufs(error) => error.kind(),
        }
    }
}

impl fmt::Display for PageError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Gone => f.write_str("this page of the listing is no longer cached; list again"),
            Self::Busy => f.write_str("too many directories are being listed"),
            Self::Ufs(error) => error.fmt(f),
        }
    }
}

impl fmt::Debug for PagedListing {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("PagedListing")
            .field("id", &self.id)
            .field("path", &self.path)
            .finish_non_exhaustive()
    }
}

impl fmt::Debug for PagedListings {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("PagedListings")
            .field("reading", &self.reading.lock().len())
            .field("total_bytes", &self.total_bytes.load(Ordering::Relaxed))
            .finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use millpond_ufs::UfsContext;
    use prometheus_client::registry::Registry;

    use super::*;

    /// Any age of an answer is accepted.
    const ANY_AGE: MaxAge = MaxAge {
        presence_ms: u64::MAX,
        absence_ms: u64::MAX,
    };

    /// Makes a directory of `files` files, mounted at `/d`. It is removed with the first value.
    async fn directory(files: usize) -> (tempfile::TempDir, ResolvedPath) {
        let dir = tempfile::tempdir().unwrap();
        for n in 0..files {
            std::fs::write(dir.path().join(n.to_string()), "").unwrap();
        }
        let uri = format!("file://{}", dir.path().display());
        let options = BTreeMap::new();
        let opened = millpond_ufs::open(&uri, &options, UfsContext::detached());
        let place = ResolvedPath {
            mount: millpond_proto::MountId(1),
            path: "/d".to_owned(),
            below: String::new(),
            ufs: opened.await.unwrap(),
        };
        (dir, place)
    }

    /// Lists a directory of `files` files. Returns for each page whether it says that it is the last.
    async fn last_flags(files: usize) -> Vec<bool> {
        let (_dir, place) = directory(files).await;
        let metrics = NodeMetrics::new(&mut Registry::default());
        let listings = PagedListings::new(1 << 20);
        let listing = listings.open(&place, ANY_AGE, 0, |_, _| false).unwrap();
        let mut flags = Vec::new();
        loop {
            let page = listings.page(&listing, flags.len(), &metrics).await;
            match page.unwrap().0 {
                PageAnswer::Entries { last, .. } => flags.push(last),
                PageAnswer::End => return flags,
            }
        }
    }

    #[tokio::test]
    async fn a_page_that_is_not_full_says_that_it_is_the_last() {
        assert_eq!(last_flags(0).await, [false; 0]);
        assert_eq!(last_flags(3).await, [true]);
        assert_eq!(last_flags(FULL_PAGE + 3).await, [false, true]);
    }

    #[tokio::test]
    async fn a_walk_through_more_directories_than_may_be_read_at_once_is_not_refused() {
        let (_dir, place) = directory(1).await;
        let metrics = NodeMetrics::new(&mut Registry::default());
        let listings = PagedListings::new(1 << 20);
        for n in 0..=MAX_READING {
            let place = ResolvedPath {
                path: format!("/{n}"),
                ..place.clone()
            };
            let listing = listings.open(&place, ANY_AGE, 0, |_, _| false);
            let listing = listing.unwrap();
            listings.page(&listing, 0, &metrics).await.unwrap();
        }
        assert!(listings.reading.lock().is_empty());
    }

    #[tokio::test]
    async fn a_listing_can_be_continued_until_its_last_reader_has_all_pages() {
        let (_dir, place) = directory(FULL_PAGE + 3).await;
        let metrics = NodeMetrics::new(&mut Registry::default());
        let listings = PagedListings::new(1 << 20);
        let open = || listings.open(&place, ANY_AGE, 0, |_, _| false).unwrap();
        let (first, second) = (open(), open());
        assert_eq!(first.id, second.id);
        // Both clients read the first page, then both the second.
        for (page, is_known) in [(0, true), (0, true), (1, true), (1, false)] {
            listings.page(&first, page, &metrics).await.unwrap();
            assert_eq!(listings.by_id(first.id).is_some(), is_known);
        }
        // A client that opened the listing before that may read its first page only now.
        listings.page(&second, 0, &metrics).await.unwrap();
        assert!(listings.by_id(first.id).is_some());
    }
}
