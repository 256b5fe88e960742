//! Lists directories into the cache of names, as far as somebody wants their pages. Each page is
//! requested from the store once.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::{FutureExt as _, StreamExt as _};
use millpond_names::{Demand, ListingId, NameState, NamesPage, PageContent, age_in_ms};
use millpond_net::clock::{self, Age as _};
use millpond_proto::change::split;
use millpond_proto::wire::query::{ListAnswer, MaxAge};
use millpond_proto::{ErrorKind, PathChange};
use millpond_ufs::{UfsEntry, UfsError};
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::timeout;
use tracing::Instrument as _;

use super::coherence::is_near;
use super::trees::{CopiedListing, HeldDirectory};
use super::{NodeMetadata, ResolvedPath, drop_local_times};
use crate::metrics::AnswerSource;
use crate::refusal::RequestRefusal;

/// Number of entries in a full page of an object store. After a full page another one is likely.
const FULL_PAGE: usize = 1000;

/// Most listings that are continued at the same time. Beyond it, clients ask the stores themselves.
const MAX_RUNNING: usize = 256;

/// Time after the last request at which a listing is no longer continued.
const IDLE_LIMIT: Duration = Duration::from_secs(30);

/// The listings whose stores have more pages, by id.
pub(super) type RunningListings = Mutex<HashMap<ListingId, Arc<RunningListing>>>;

/// The handle of the task that reads one listing. The task ends when this is dropped.
#[derive(Debug)]
pub(super) struct RunningListing {
    pub(super) began: Instant,
    /// The number of pages that somebody wants.
    wanted: watch::Sender<u32>,
    progress: watch::Receiver<Progress>,
}

/// The number of pages that have arrived, or the error that has ended the listing.
type Progress = Result<u32, UfsError>;

impl NodeMetadata {
    /// Returns page `number` of the listing with the id `listing`. Without an id, takes a cached
    /// listing that is as young as `oldest` demands, or else begins one.
    pub(crate) async fn list(
        self: &Arc<Self>,
        at: ResolvedPath,
        oldest: MaxAge,
        listing: Option<ListingId>,
        number: u32,
    ) -> Result<ListAnswer, RequestRefusal> {
        let cached = || self.find_listing(&at, oldest, &self.running.lock());
        let id = match listing.or_else(cached) {
            Some(id) => id,
            None => match Box::pin(self.directory_at_holder(&at, oldest.presence_ms)).await {
                Some(HeldDirectory::Small(entries, asked_at)) => {
                    self.metrics.count_list(AnswerSource::Memory);
                    return Ok(list_answer(rand::random(), asked_at, true, entries));
                }
                Some(HeldDirectory::Large(copy)) => self.open_listing(&at, oldest, Some(copy))?,
                None => self.open_listing(&at, oldest, None)?,
            },
        };
        {
            let mut names = self.names.lock();
            names.hold(id, clock::now() + IDLE_LIMIT);
            if oldest.absence_ms > 0 {
                names.set_requested(id);
            }
        }
        let running = self.running.lock().get(&id).map(Arc::clone);
        let from = match running {
            Some(running) => running.wait_for_page(number).await?,
            None => AnswerSource::Memory,
        };
        let found = self.names.lock().page((id, number));
        let (content, asked_at, count) = found.ok_or_else(page_gone)?;
        let page = match content {
            PageContent::Resident(page) => Some(page),
            PageContent::Spilled => self.names.read_spilled((id, number)).await,
            _ => None,
        };
        if page.is_none() && count != Some(number) {
            return Err(page_gone());
        }
        self.metrics.count_list(from);
        let entries = page.iter().flat_map(NamesPage::entries);
        let is_last = count.is_some_and(|count| number + 1 >= count);
        Ok(list_answer(id, asked_at, is_last, entries))
    }

    /// Returns a listing of `at` that can be read from its start, and shows all changes so far. A
    /// new one is `copy`, or else comes from the store.
    fn open_listing(
        self: &Arc<Self>,
        at: &ResolvedPath,
        oldest: MaxAge,
        copy: Option<CopiedListing>,
    ) -> Result<ListingId, RequestRefusal> {
        // Locked throughout, so that simultaneous callers begin one listing only.
        let mut running = self.running.lock();
        match self.find_listing(at, oldest, &running) {
            Some(id) => Ok(id),
            None => self.begin_listing(at, &mut running, copy),
        }
    }

    /// Copies the directory `dir` from a flat listing unless it is small, so that clients get whole
    /// pages with their look-ups.
    pub(super) async fn copy_from_holder(self: Arc<Self>, dir: ResolvedPath, oldest: MaxAge) {
        if let Some(HeldDirectory::Large(copy)) =
            self.directory_at_holder(&dir, oldest.presence_ms).await
            && let Ok(id) = self.open_listing(&dir, oldest, Some(copy))
            && let Some(running) = self.running.lock().get(&id)
        {
            running.want(u32::MAX);
        }
    }

    /// Returns such a listing of `at` if one is cached or `running`.
    fn find_listing(
        &self,
        at: &ResolvedPath,
        oldest: MaxAge,
        running: &HashMap<ListingId, Arc<RunningListing>>,
    ) -> Option<ListingId> {
        if self.is_pending(|change| change.concerns_listing(&at.path)) {
            return None;
        }
        let mut names = self.names.lock();
        let refused = names.answer(&at.path);
        let refused = refused.filter(|answer| answer.value == NameState::Doubtful);
        let refused_at = refused.map(|answer| answer.asked_at);
        let unfinished = names.listings(&at.path);
        let unfinished = unfinished.filter(|it| it.is_intact && running.contains_key(&it.id));
        let mut known = names.whole_listing(&at.path).into_iter().chain(unfinished);
        let usable = known.find(|listing| {
            oldest.allows(true, listing.asked_at.age())
                && self.coherence.read().trusts(listing.asked_at)
                && refused_at.is_none_or(|refused_at| refused_at < listing.asked_at)
        });
        usable.map(|listing| listing.id)
    }

    /// Lists the directory `dir` as far as the look-ups in it have earned. Their answers are valid
    /// for `lifetime`. Returns the listing if it goes on, with the number of pages to expect.
    pub(super) fn list_for_look_ups(
        self: &Arc<Self>,
        dir: &ResolvedPath,
        lifetime: Duration,
    ) -> Option<(Arc<RunningListing>, u32)> {
        let mut running = self.running.lock();
        let mut names = self.names.lock();
        let earned = names.earned_listing(&dir.path, lifetime, clock::now())?;
        let begun = names
            .listings(&dir.path)
            .find(|it| running.contains_key(&it.id));
        drop(names);
        let id = match begun {
            Some(listing) => listing.id,
            None if earned.may_begin => self.begin_listing(dir, &mut running, None).ok()?,
            None => return None,
        };
        // One more, because only the request for that shows where a directory ends.
        running[&id].want(earned.pages.saturating_add(1));
        Some((Arc::clone(&running[&id]), earned.expected_pages))
    }

    /// Starts the task of a new listing. It takes the pages of `copy`, or else asks the store, once
    /// they are wanted.
    fn begin_listing(
        self: &Arc<Self>,
        at: &ResolvedPath,
        running: &mut HashMap<ListingId, Arc<RunningListing>>,
        copy: Option<CopiedListing>,
    ) -> Result<ListingId, RequestRefusal> {
        if running.len() >= MAX_RUNNING {
            let idle = running.iter().filter(|(_, listing)| listing.is_idle());
            let busy =
                || RequestRefusal::new(ErrorKind::Busy, "too many directories are being listed");
            let (&oldest, _) = idle.min_by_key(|(_, it)| it.began).ok_or_else(busy)?;
            running.remove(&oldest);
        }
        let (id, began) = (rand::random(), clock::now());
        let asked_at = copy.as_ref().map_or(began, |copy| copy.asked_at);
        self.names
            .lock()
            .begin_listing(id, &at.path, asked_at, began);
        self.names.lock().hold(id, began + IDLE_LIMIT);
        // The load has asked for it, even if this node has lost the answer since.
        if self.trees.loaded.covers(at) {
            self.names.lock().set_requested(id);
        }
        self.exclude_changes(id, &at.path, copy.as_ref());
        let (wanted, wishes) = watch::channel(0);
        let (reports, progress) = watch::channel(Ok(0));
        let listing = RunningListing {
            began,
            wanted,
            progress,
        };
        running.insert(id, Arc::new(listing));
        let (metadata, at) = (Arc::clone(self), at.clone());
        let task = async move {
            if let Err(error) = metadata.read_listing(id, &at, copy, wishes, &reports).await {
                metadata.note_failed_listing(id, &at.path, &error);
                reports.send_modify(|progress| *progress = Err(error));
            }
            metadata.running.lock().remove(&id);
        };
        self.tasks.spawn(task.in_current_span());
        Ok(id)
    }

    /// Keeps the new listing `id` of `dir`, which may be a `copy`, from answering for the changes
    /// so far. Later ones find it in the cache.
    fn exclude_changes(&self, id: ListingId, dir: &str, copy: Option<&CopiedListing>) {
        let mut names = self.names.lock();
        let coherence = self.coherence.read();
        let ticket = copy.map_or_else(|| coherence.ticket(), |copy| copy.ticket);
        let outdates = |change: &PathChange| match split(&change.path) {
            _ if copy.is_some() => is_near(change, dir),
            Some((parent, name)) if parent == dir => {
                names.exclude_name(id, name);
                false
            }
            _ => change.recursive && change.concerns(dir),
        };
        if !coherence.may_cache(ticket, outdates) {
            names.exclude_listing(id);
        }
    }

    /// Reads pages from `copy` or the store into the cache while they are wanted, and reports their number.
    async fn read_listing(
        &self,
        id: ListingId,
        at: &ResolvedPath,
        copy: Option<CopiedListing>,
        mut wanted: watch::Receiver<u32>,
        reports: &watch::Sender<Progress>,
    ) -> Result<(), UfsError> {
        let copied_at = copy.as_ref().map(|copy| copy.asked_at);
        // The holder keeps the names of a copy.
        let is_loaded =
            copy.is_none() && (self.trees.is_loading(at) || self.trees.loaded.covers(at));
        let pages = copy.map_or_else(|| at.ufs.list(&at.below), |copy| copy.pages);
        let listed_at = copied_at.unwrap_or_else(clock::now);
        let mut source = self.digests.follow(at, pages, listed_at);
        let (mut count, mut was_short) = (0, false);
        loop {
            // After a short page the end is likely, and it saves the client a request to know that
            // at once. A request that this begins is awaited, since it holds a slot of the store.
            let asked_at = clock::now();
            let next = was_short.then(|| source.next().now_or_never()).flatten();
            let (next, asked_at) = match next {
                Some(next) => (next, asked_at),
                None => {
                    reports.send_modify(|progress| *progress = Ok(count));
                    let wish = wanted.wait_for(|wanted| was_short || *wanted > count);
                    if !matches!(timeout(IDLE_LIMIT, wish).await, Ok(Ok(_))) {
                        return Ok(());
                    }
                    self.metrics
                        .metadata_requests
                        .inc_by(copied_at.is_none().into());
                    let asked_at = if was_short { asked_at } else { clock::now() };
                    (source.next().await, asked_at)
                }
            };
            let Some(mut entries) = next.transpose()? else {
                self.names.lock().end_listing(id);
                return Ok(());
            };
            was_short = entries.len() < FULL_PAGE && *wanted.borrow() > count;
            (entries.iter_mut()).for_each(|entry| drop_local_times(&mut entry.metadata));
            let asked_at = copied_at.unwrap_or(asked_at);
            for page in NamesPage::encode(&entries) {
                if !self
                    .names
                    .append((id, count), &page, asked_at, is_loaded)
                    .await
                {
                    self.forget_demand(&at.path);
                    return Ok(());
                }
                count += 1;
            }
        }
    }

    /// Records that the listing `id` of `dir` has ended with `error`.
    fn note_failed_listing(&self, id: ListingId, dir: &str, error: &UfsError) {
        let mut names = self.names.lock();
        if names.listings(dir).any(|it| it.id == id && it.pages == 0) {
            names.exclude_listing(id);
        }
        drop(names);
        self.forget_demand(dir);
        if matches!(error.kind(), ErrorKind::Denied | ErrorKind::NotFound) {
            self.doubt_directory(dir);
        }
    }

    /// Makes the look-ups in `dir` earn their next listing anew.
    fn forget_demand(&self, dir: &str) {
        if let Some(demand) = self.names.lock().demand(dir) {
            *demand = Demand::default();
        }
    }
}

/// Returns the answer with `entries` of the `listing` for which the store was asked at `asked_at`.
fn list_answer(
    listing: ListingId,
    asked_at: Instant,
    end: bool,
    entries: impl IntoIterator<Item = UfsEntry>,
) -> ListAnswer {
    let entries = entries.into_iter();
    ListAnswer {
        listing,
        age_ms: age_in_ms(asked_at, clock::now()),
        end,
        entries: entries.map(|it| (it.name, it.metadata.into())).collect(),
    }
}

impl RunningListing {
    /// Has at least `pages` pages read.
    fn want(&self, pages: u32) {
        self.wanted
            .send_modify(|wanted| *wanted = pages.max(*wanted));
    }

    /// Reports whether all wanted pages have arrived.
    fn is_idle(&self) -> bool {
        let wanted = *self.wanted.borrow();
        wanted > 0 && self.pages() >= wanted
    }

    /// Returns the number of pages that have arrived.
    pub(super) fn pages(&self) -> u32 {
        *self.progress.borrow().as_ref().unwrap_or(&0)
    }

    /// Waits until more than `pages` pages have arrived. Returns false if no further one is coming.
    pub(super) async fn wait_beyond(&self, pages: u32) -> bool {
        let is_coming = *self.wanted.borrow() > pages;
        is_coming && self.wait_for_page(pages).await.is_ok() && self.pages() > pages
    }

    /// Waits until the page `number` has arrived, or the listing has ended.
    async fn wait_for_page(&self, number: u32) -> Result<AnswerSource, RequestRefusal> {
        let mut progress = self.progress.clone();
        match *progress.borrow() {
            Ok(pages) if pages > number => return Ok(AnswerSource::Memory),
            // Skipping pages would make the node read the whole listing for one request.
            Ok(pages) if pages < number => return Err(page_gone()),
            Ok(_) | Err(_) => self.want(number + 1),
        }
        let is_over = |progress: &Progress| !matches!(progress, Ok(pages) if *pages <= number);
        match progress.wait_for(is_over).await.as_deref() {
            Ok(Err(error)) => Err(RequestRefusal::new(error.kind(), error.to_string())),
            // The task has also ended if the channel is closed.
            Ok(Ok(_)) | Err(_) => Ok(AnswerSource::Ufs),
        }
    }
}

/// Returns the refusal of a request for a page that the node no longer has.
fn page_gone() -> RequestRefusal {
    let message = "this page of the listing is no longer cached; list again";
    RequestRefusal::new(ErrorKind::Stale, message)
}
