//! The life of listings in the cache: they grow page by page, replace older ones, and are evicted.

use std::sync::Arc;
use std::time::{Duration, Instant};

use super::NameCache;
use crate::demand::Demand;
use crate::listing::{Listing, ListingId, PageContent, PageId};
use crate::page::NamesPage;
use crate::wire::{SharedPage, age_in_ms, instant_before};

/// Most listings of one directory: a complete one, and later ones that have not ended.
const MAX_LISTINGS_PER_DIR: usize = 3;

/// Most changed names that are sent with a page. With more, the page is not shared.
const MAX_SHARED_CHANGES: usize = 4096;

/// Time without use after which a listing gives way to pages that nobody has asked for.
const IDLE_AFTER: Duration = Duration::from_secs(60);

/// Largest page that is never spilled, in bytes. Its index entry would take about as much.
const MAX_SMALL_PAGE: usize = 1024;

/// Number of evicted listings that are remembered.
const REMEMBERED_EVICTIONS: usize = 256;

/// The state of one listing.
#[derive(Debug, Clone, Copy)]
pub struct ListingSummary {
    /// The listing.
    pub id: ListingId,
    /// The time at which the store was asked for the first page.
    pub asked_at: Instant,
    /// Number of known pages.
    pub pages: u32,
    /// True if these are all pages of the directory.
    pub is_complete: bool,
    /// True if no page is missing and no name has changed, so that the pages can be listed again.
    pub is_intact: bool,
}

impl<T> NameCache<T> {
    /// Begins the listing `id` of `dir`, for which the store was asked at `asked_at`. From now on
    /// it is told of changes. Does nothing if the listing is known.
    pub fn begin_listing(&mut self, id: ListingId, dir: &str, asked_at: Instant, now: Instant) {
        if self.listings.contains_key(&id) {
            return;
        }
        if self.listings_of(dir).count() >= MAX_LISTINGS_PER_DIR {
            let worth = |listing: &&Listing| (listing.is_complete(), listing.slots.len());
            let least = self.listings_of(dir).min_by_key(worth).map(|it| it.id);
            self.retire_where(dir, |listing| Some(listing.id) == least);
        }
        let later = self.listings_of(dir).filter(|it| it.asked_at > asked_at);
        let place = later.count();
        self.dir_entry(dir).listings.insert(place, id);
        let listing = Listing::new(id, dir.into(), asked_at, now);
        self.listing_bytes += listing.bytes;
        self.listings.insert(id, listing);
        self.evict_listings();
    }

    /// Adds the next page to the listing `id`, and returns its id; `None` if the listing was
    /// evicted. Unless `is_spilled`, the cache keeps the bytes.
    pub fn append_page(
        &mut self,
        id: ListingId,
        page: &NamesPage,
        asked_at: Instant,
        is_spilled: bool,
    ) -> Option<PageId> {
        let last = self.listings.get(&id)?.slots.last();
        let number = last.map_or(0, |last| last.number + 1);
        let after = last.map(|last| last.last.clone()).unwrap_or_default();
        let content = match is_spilled {
            true => PageContent::Spilled,
            false => PageContent::Resident(page.clone()),
        };
        self.insert_page((id, number), &after, page, asked_at, content);
        self.listings.contains_key(&id).then_some((id, number))
    }

    /// Records that the listing `id` has no further pages. It replaces all that is older.
    pub fn end_listing(&mut self, id: ListingId) {
        self.update(id, |it| it.page_count = Some(it.slots.len() as u32));
        self.replace_older(id);
    }

    /// Records that a program has asked for the listing `id`, which is not only listed ahead.
    pub fn set_requested(&mut self, id: ListingId) {
        self.update(id, |listing| listing.is_requested = true);
    }

    /// Keeps the listing `id` from answering for `name`, which changed before the listing was known
    /// here.
    pub fn exclude_name(&mut self, id: ListingId, name: &str) {
        self.update(id, |listing| listing.mark_changed(name, None));
    }

    /// Keeps the listing `id` from answering for any name.
    pub fn exclude_listing(&mut self, id: ListingId) {
        if let Some(dir) = self.listings.get(&id).map(|it| Arc::clone(&it.dir)) {
            self.retire_where(&dir, |listing| listing.id == id);
        }
    }

    /// Keeps the listing `id` readable until `end` even if it gets outdated, since somebody reads it.
    pub fn hold(&mut self, id: ListingId, end: Instant) {
        if let Some(listing) = self.listings.to_back(&id) {
            listing.held_until = Some(end);
        }
    }

    /// Removes the outdated listings that are not held at `now`. Returns the spilled pages that
    /// nobody needs any more.
    pub fn sweep(&mut self, now: Instant) -> Vec<PageId> {
        for id in std::mem::take(&mut self.retired) {
            match self.listings.get(&id).and_then(|it| it.held_until) {
                Some(end) if now < end => self.retired.push(id),
                _ => self.remove_listing(id),
            }
        }
        std::mem::take(&mut self.unneeded)
    }

    /// Returns the listings that answer for names in `dir`, the latest first.
    pub fn listings(&self, dir: &str) -> impl Iterator<Item = ListingSummary> {
        self.listings_of(dir).map(|listing| ListingSummary {
            id: listing.id,
            asked_at: listing.asked_at,
            pages: listing.slots.len() as u32,
            is_complete: listing.is_complete(),
            is_intact: listing.changed.is_empty()
                && !(listing.slots.iter()).any(|it| matches!(it.content, PageContent::Missing)),
        })
    }

    /// Returns the listing of `dir` that can be listed again without the store: it is complete and
    /// intact, and the store has sent no page of a later one.
    pub fn whole_listing(&self, dir: &str) -> Option<ListingSummary> {
        let latest = self.listings(dir).find(|it| it.pages > 0 || it.is_complete);
        latest.filter(|listing| listing.is_complete && listing.is_intact)
    }

    /// Returns the content of a page, the time of its listing, and the number of all pages if that
    /// is known. `None` if the listing is gone.
    pub fn page(&self, (id, number): PageId) -> Option<(PageContent, Instant, Option<u32>)> {
        let listing = self.listings.get(&id)?;
        let slot = listing.slot(number);
        let content = slot.map_or(PageContent::Missing, |slot| slot.content.clone());
        Some((content, listing.asked_at, listing.page_count))
    }

    /// Records that a spilled page could not be read back.
    pub fn lose_page(&mut self, (id, number): PageId) {
        self.update(id, |it| it.set_content(number, PageContent::Missing));
        self.unneeded.push((id, number));
    }

    /// Returns the directories whose listings from `since` on were lately evicted.
    pub fn evicted_since(&self, since: Instant) -> impl Iterator<Item = &Arc<str>> {
        let recent = self.evicted.iter().filter(move |(_, at)| *at >= since);
        recent.map(|(dir, _)| dir)
    }

    /// Returns the pages of the listings from `since` on that are not in the cache, with their
    /// directories.
    pub fn spilled_since(&self, since: Instant) -> impl Iterator<Item = (&Arc<str>, PageId)> {
        let recent = self
            .listings
            .values()
            .filter(move |it| it.asked_at >= since);
        recent.flat_map(|listing| {
            let slots = listing.slots.iter();
            let away = slots.filter(|slot| !matches!(slot.content, PageContent::Resident(_)));
            away.map(|slot| (&listing.dir, (listing.id, slot.number)))
        })
    }

    /// Reports whether `page` should be spilled. Half of the memory is left for indexes.
    pub fn should_spill(&self, page: &NamesPage) -> bool {
        let len = page.bytes().len();
        len > MAX_SMALL_PAGE && self.page_bytes + self.reserved + len > self.limits.listings / 2
    }

    /// Reports whether a page fits that nobody has asked for, without evicting listings in use.
    // Otherwise a dataset that does not fit would replace a page for each look-up.
    pub fn has_room_for_page(&self, now: Instant) -> bool {
        let oldest = self.listings.front();
        self.listing_bytes < self.limits.listings - self.limits.listings / 16
            || oldest.is_some_and(|(_, listing)| now - listing.used_at > IDLE_AFTER)
    }

    /// Returns the page `id`, which has the bytes `page`, for another cache; `None` if its listing
    /// has not ended or has changed too much.
    pub fn share_page(&self, id: PageId, page: NamesPage, now: Instant) -> Option<SharedPage> {
        let listing = self.listings.get(&id.0)?;
        let (slot, page_count) = (listing.slot(id.1)?, listing.page_count?);
        (listing.changed.len() <= MAX_SHARED_CHANGES).then(|| SharedPage {
            id,
            page_count,
            after: slot.after.to_string(),
            listing_age_ms: age_in_ms(listing.asked_at, now),
            page_age_ms: age_in_ms(slot.asked_at, now),
            changed: listing.changed.keys().cloned().collect(),
            page,
        })
    }

    /// Adds a page of `dir` that another cache shared at `shared_at` or later. Returns its listing.
    pub fn add_shared_page(&mut self, dir: &str, it: SharedPage, shared_at: Instant) -> ListingId {
        let id = it.id.0;
        let before = |age_ms| instant_before(age_ms, shared_at);
        self.begin_listing(id, dir, before(it.listing_age_ms), shared_at);
        self.update(id, |listing| {
            listing.page_count = Some(it.page_count);
            (it.changed.iter()).for_each(|name| listing.mark_changed(name, None));
        });
        let content = PageContent::Resident(it.page.clone());
        self.insert_page(it.id, &it.after, &it.page, before(it.page_age_ms), content);
        self.replace_older(id);
        id
    }

    /// Indexes `page` and removes the single answers that it replaces.
    fn insert_page(
        &mut self,
        (id, number): PageId,
        after: &str,
        page: &NamesPage,
        asked_at: Instant,
        content: PageContent,
    ) {
        self.listings.to_back(&id);
        self.update(id, |listing| {
            listing.index(number, after, page, asked_at);
            listing.set_content(number, content);
        });
        if let Some(dir) = self.dir_answered_by(id)
            && !self.dirs[&dir].answers.is_empty()
        {
            let mut path = format!("{}/", dir.trim_end_matches('/'));
            let dir_len = path.len();
            page.for_each_name(|name| {
                path.replace_range(dir_len.., name);
                self.remove_answer_before(&path, asked_at);
            });
        }
        self.evict_listings();
    }

    /// Removes the listings and single answers from before the listing `id`, if that is complete.
    fn replace_older(&mut self, id: ListingId) {
        let is_complete = |_: &Arc<str>| self.listings[&id].is_complete();
        let Some(dir) = self.dir_answered_by(id).filter(is_complete) else {
            return;
        };
        let asked_at = self.listings[&id].asked_at;
        self.dir_entry(&dir).demand = Demand::default();
        for path in self.dirs[&dir].answers.clone() {
            self.remove_answer_before(&path, asked_at);
        }
        self.retire_where(&dir, |it| it.id != id && it.asked_at <= asked_at);
    }

    fn remove_answer_before(&mut self, path: &str, time: Instant) {
        let known = self.answers.get(path);
        if known.is_some_and(|(answer, _)| answer.asked_at < time) {
            self.remove_answer(path);
        }
    }

    /// Returns the directory of the listing `id`, if the listing answers for its names.
    fn dir_answered_by(&self, id: ListingId) -> Option<Arc<str>> {
        let dir = &self.listings.get(&id)?.dir;
        let is_used = self.dirs.get(dir)?.listings.contains(&id);
        is_used.then(|| Arc::clone(dir))
    }

    /// Changes the listing `id`, if it exists, and counts its bytes again.
    pub(super) fn update(&mut self, id: ListingId, update: impl FnOnce(&mut Listing)) {
        if let Some(listing) = self.listings.get_mut(&id) {
            self.listing_bytes -= listing.bytes;
            self.page_bytes -= listing.page_bytes;
            update(listing);
            self.listing_bytes += listing.bytes;
            self.page_bytes += listing.page_bytes;
        }
    }

    /// Evicts listings until the rest fits. The last one first gives up the bytes of its pages.
    pub(super) fn evict_listings(&mut self) {
        while self.listing_bytes + self.reserved > self.limits.listings
            && let Some((&id, oldest)) = self.listings.front()
        {
            let mut slots = oldest.slots.iter();
            let resident = slots.find(|slot| matches!(slot.content, PageContent::Resident(_)));
            let asked_at = oldest.asked_at;
            // Listings that were outdated, or only made ahead, are no loss.
            if oldest.is_requested && !self.retired.contains(&id) {
                self.evicted.push_front((Arc::clone(&oldest.dir), asked_at));
                self.evicted.truncate(REMEMBERED_EVICTIONS);
            }
            match resident.map(|slot| slot.number) {
                Some(number) if self.listings.len() == 1 => {
                    self.update(id, |it| it.set_content(number, PageContent::Missing));
                }
                _ => {
                    // Older listings would answer in its place.
                    if let Some(dir) = self.dir_answered_by(id) {
                        self.retire_where(&dir, |listing| listing.asked_at <= asked_at);
                    }
                    self.remove_listing(id);
                }
            }
        }
    }

    /// Retires the listings of `dir` that fulfil `is_outdated`.
    pub(super) fn retire_where(&mut self, dir: &str, is_outdated: impl Fn(&Listing) -> bool) {
        let outdated = self.listings_of(dir).filter(|listing| is_outdated(listing));
        for id in outdated.map(|listing| listing.id).collect::<Vec<_>>() {
            self.update_dir(dir, |dir| dir.listings.retain(|other| *other != id));
            self.retire(id);
        }
    }

    /// Removes a listing that its directory no longer names, unless a reader may need more of it.
    pub(super) fn retire(&mut self, id: ListingId) {
        let listing = &self.listings[&id];
        match listing.held_until.is_some() && listing.page_count.is_none_or(|count| count > 1) {
            true => self.retired.push(id),
            false => self.remove_listing(id),
        }
    }

    fn remove_listing(&mut self, id: ListingId) {
        if let Some(listing) = self.listings.remove(&id) {
            self.listing_bytes -= listing.bytes;
            self.page_bytes -= listing.page_bytes;
            let slots = listing.slots.iter();
            let spilled = slots.filter(|slot| matches!(slot.content, PageContent::Spilled));
            self.unneeded.extend(spilled.map(|slot| (id, slot.number)));
        }
    }
}
