//! Listings and single answers by path, within a limit of memory.

mod listings;

use std::collections::{BTreeMap, HashSet, VecDeque};
use std::ops::Bound::{Included, Unbounded};
use std::sync::Arc;
use std::time::Instant;

use hashlink::LinkedHashMap;
use millpond_proto::PathChange;
use millpond_proto::change::{parent, split};

use crate::demand::Demand;
use crate::listing::{Listed, Listing, ListingId, PageId, Search};
use crate::page::NamesPage;
use crate::wire::NameState;

pub use listings::ListingSummary;

/// Bytes of a single answer's places in the tables, and of its share of a directory.
const ANSWER_OVERHEAD: usize = 224;

/// Most changed names of a listing. With more it is dropped.
const MAX_CHANGED_NAMES: usize = 1 << 16;

/// The memory that a [`NameCache`] may take, in bytes.
#[derive(Debug, Clone, Copy)]
pub struct NameLimits {
    /// For single answers.
    pub answers: usize,
    /// For listings.
    pub listings: usize,
}

impl NameLimits {
    /// Returns limits of `total` bytes, of which `answers` are for single answers.
    pub const fn new(total: u64, answers: u64) -> Self {
        Self {
            answers: answers as usize,
            listings: (total - answers) as usize,
        }
    }
}

/// The answer to a look-up of one path.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Answer<T> {
    /// The answer, in the form that the user of the cache needs.
    pub value: T,
    /// The time at which the store was asked.
    pub asked_at: Instant,
}

impl<T> Answer<T> {
    /// Returns the answer `value`, for which the store was asked at `asked_at`.
    pub const fn new(value: T, asked_at: Instant) -> Self {
        Self { value, asked_at }
    }
}

/// The knowledge about paths of the namespace. `T` is the value of a single answer.
///
/// - Of two answers about a path, the later one counts. An eviction does not bring the earlier one
///   back.
/// - A change removes what it concerns, and nothing else. The listing of its directory goes on
///   answering for all other names.
/// - Entries stay until their room is needed, however old they are. The least recently used go.
///
/// The caller must not add what was asked for before a change that the cache has already seen.
#[derive(Debug)]
pub struct NameCache<T> {
    limits: NameLimits,
    /// By path, each with its bytes. The least recently used is first.
    answers: LinkedHashMap<Arc<str>, (Answer<T>, usize)>,
    answer_bytes: usize,
    /// The least recently used is first.
    listings: LinkedHashMap<ListingId, Listing>,
    listing_bytes: usize,
    /// The part of `listing_bytes` that resident pages take.
    page_bytes: usize,
    /// Bytes of flat listings. They are kept elsewhere, but within the limit for listings.
    reserved: usize,
    /// The directories with answers or listings, by path. Sorted, so that a tree is a range.
    dirs: BTreeMap<Arc<str>, CachedDir>,
    /// Listings that answer nothing any more, but may still be read by their ids.
    retired: Vec<ListingId>,
    /// Spilled pages that nobody needs any more.
    unneeded: Vec<PageId>,
    /// The directories of the listings that were evicted last, with the times of these listings.
    evicted: VecDeque<(Arc<str>, Instant)>,
}

/// The entries of the cache that belong to one directory.
#[derive(Debug, Default)]
struct CachedDir {
    /// The paths in it that have single answers.
    answers: HashSet<Arc<str>>,
    /// The latest is first.
    listings: Vec<ListingId>,
    demand: Demand,
}

impl<T> NameCache<T> {
    /// Returns an empty cache.
    pub fn new(limits: NameLimits) -> Self {
        Self {
            limits,
            answers: LinkedHashMap::new(),
            answer_bytes: 0,
            listings: LinkedHashMap::new(),
            listing_bytes: 0,
            page_bytes: 0,
            reserved: 0,
            dirs: BTreeMap::new(),
            retired: Vec::new(),
            unneeded: Vec::new(),
            evicted: VecDeque::new(),
        }
    }

    /// Returns the bytes that everything takes.
    pub const fn bytes(&self) -> usize {
        self.answer_bytes + self.listing_bytes + self.reserved
    }

    /// Leaves `bytes` of the memory for listings to flat listings, and evicts what no longer fits.
    pub fn set_reserved(&mut self, bytes: usize) {
        self.reserved = bytes;
        self.evict_listings();
    }

    /// Returns the number of single answers about names in `dir`.
    pub fn answers_in(&self, dir: &str) -> usize {
        self.dirs.get(dir).map_or(0, |dir| dir.answers.len())
    }

    /// Returns the single answer about `path`. No listing has a later one.
    pub fn answer(&mut self, path: &str) -> Option<&Answer<T>> {
        self.answers.to_back(path).map(|(answer, _)| &*answer)
    }

    /// Searches `path` in the listings of its directory, the latest first. `loaded` are spilled
    /// pages that an earlier search has asked for.
    pub fn search(&mut self, path: &str, loaded: &[(PageId, NamesPage)], now: Instant) -> Search {
        let (dir, name) = dir_and_name(path);
        for id in self.dirs.get(dir).iter().flat_map(|dir| &dir.listings) {
            let search = self.listings[id].search(name, loaded);
            if !matches!(search, Search::Unknown) {
                if let Some(listing) = self.listings.to_back(id) {
                    listing.used_at = now;
                }
                return search;
            }
        }
        Search::Unknown
    }

    /// Returns the last state of `path` that the store has told, however old, with its time.
    /// `state_of` converts a single answer. It is [`NameState::Doubtful`] if the store may have
    /// told another one since, or has refused the directory.
    ///
    /// # Errors
    /// The spilled page that has to be added to `loaded`.
    pub fn last_known(
        &mut self,
        path: &str,
        loaded: &[(PageId, NamesPage)],
        now: Instant,
        state_of: impl Fn(&T) -> NameState,
    ) -> Result<Option<(NameState, Instant)>, PageId> {
        let known = match self.answer(path) {
            Some(answer) => Some((state_of(&answer.value), answer.asked_at)),
            None => match self.search(path, loaded, now) {
                Search::Listed(it) => Some((it.found.map(|(found, _)| found).into(), it.asked_at)),
                Search::NeedsPage(page) => return Err(page),
                Search::Changed | Search::Unknown => None,
            },
        };
        let (dir, name) = dir_and_name(path);
        let heard_at = |listing: &Listing| match listing.changed.get(name) {
            Some(found_at) => *found_at,
            None => listing.candidates(name).next().map(|_| listing.asked_at),
        };
        let refused = self.answers.get(dir).map(|(answer, _)| answer);
        let refused = refused.filter(|answer| state_of(&answer.value) == NameState::Doubtful);
        let doubts = self.listings_of(dir).filter_map(heard_at);
        let doubt = doubts.chain(refused.map(|answer| answer.asked_at)).max();
        Ok(match doubt {
            Some(at) if known.as_ref().is_none_or(|(_, known_at)| *known_at < at) => {
                Some((NameState::Doubtful, at))
            }
            _ => known,
        })
    }

    /// Keeps `answer` about `path`, unless a later one is known. Its value takes `len` bytes.
    /// `is_news` says that it differs from the known state, so that listings are wrong about it.
    pub fn put(&mut self, path: &str, answer: Answer<T>, len: usize, is_news: bool) {
        let ((dir, name), asked_at) = (dir_and_name(path), answer.asked_at);
        let knows_better = |listing: &Listing| {
            listing.asked_at > asked_at && matches!(listing.search(name, &[]), Search::Listed(_))
        };
        let known = self.answers.get(path);
        if known.is_some_and(|(known, _)| known.asked_at > asked_at)
            || self.listings_of(dir).any(knows_better)
        {
            return;
        }
        let is_marked = |listing: &Listing| listing.changed.get(name).is_some_and(Option::is_some);
        if is_news || self.listings_of(dir).any(is_marked) {
            self.mark_changed(path, Some(asked_at));
        }
        let len = ANSWER_OVERHEAD + path.len() + len;
        self.answer_bytes += len;
        if let Some(known) = self.answers.to_back(path) {
            self.answer_bytes -= std::mem::replace(known, (answer, len)).1;
        } else {
            let path = Arc::<str>::from(path);
            match self.dirs.get_mut(dir) {
                Some(dir) => dir.answers.insert(Arc::clone(&path)),
                None => self.dir_entry(dir).answers.insert(Arc::clone(&path)),
            };
            self.answers.insert(path, (answer, len));
        }
        while self.answer_bytes > self.limits.answers
            && let Some((oldest, _)) = self.answers.front()
        {
            self.remove_answer(&Arc::clone(oldest));
        }
    }

    /// Returns the demand for names in `dir`; `None` if nothing is known of that directory.
    pub fn demand(&mut self, dir: &str) -> Option<&mut Demand> {
        self.dirs.get_mut(dir).map(|dir| &mut dir.demand)
    }

    /// Forgets everything that `change` concerns.
    pub fn forget(&mut self, change: &PathChange) {
        self.forget_attributes(&change.path);
        self.forget_listings(&change.path);
        // In an object store, a new file also makes the directories above it.
        for dir in std::iter::successors(parent(&change.path), |dir| parent(dir)) {
            let (above, name) = dir_and_name(dir);
            let may_lack = |listing: &Listing| {
                let search = listing.search(name, &[]);
                matches!(
                    search,
                    Search::Listed(Listed { found: None, .. }) | Search::NeedsPage(_)
                )
            };
            if self.listings_of(above).any(may_lack) {
                self.mark_changed(dir, None);
            }
        }
        if !change.recursive {
            return;
        }
        let below = format!("{}/", change.path.trim_end_matches('/'));
        let dirs = self.dirs.range::<str, _>((Included(&*below), Unbounded));
        let dirs = dirs.map(|(dir, _)| dir);
        let dirs = dirs.take_while(|dir| dir.starts_with(&below)).cloned();
        for dir in dirs.chain([Arc::from(&*change.path)]).collect::<Vec<_>>() {
            if let Some(dir) = self.dirs.remove(&dir) {
                dir.answers.iter().for_each(|path| self.remove_answer(path));
                dir.listings.into_iter().for_each(|id| self.retire(id));
            }
        }
    }

    /// Forgets the answers by which a directory above `path` is missing. In an object store, a new
    /// file brings its directories along.
    pub fn forget_missing_parents(&mut self, path: &str, is_directory: impl Fn(&T) -> bool) {
        for dir in std::iter::successors(parent(path), |dir| parent(dir)) {
            let known = self.answers.get(dir);
            if known.is_some_and(|(answer, _)| !is_directory(&answer.value)) {
                self.remove_answer(dir);
            }
        }
    }

    /// Forgets the state of `path`. If it is a directory, the names in it stay known.
    pub fn forget_attributes(&mut self, path: &str) {
        self.remove_answer(path);
        self.mark_changed(path, None);
    }

    /// Forgets the listings of `dir`.
    pub fn forget_listings(&mut self, dir: &str) {
        self.retire_where(dir, |_| true);
    }

    /// Keeps the listings from answering for `path`. With `found_at`, only those from before then.
    fn mark_changed(&mut self, path: &str, found_at: Option<Instant>) {
        let (dir, name) = dir_and_name(path);
        let is_older = |listing: &&Listing| found_at.is_none_or(|at| listing.asked_at <= at);
        let older = self.listings_of(dir).filter(is_older);
        for id in older.map(|listing| listing.id).collect::<Vec<_>>() {
            self.update(id, |listing| listing.mark_changed(name, found_at));
        }
        self.retire_where(dir, |listing| listing.changed.len() > MAX_CHANGED_NAMES);
        self.evict_listings();
    }

    /// Removes the answer for `path`. Listings still answer for it.
    pub fn remove_answer(&mut self, path: &str) {
        if let Some((_, len)) = self.answers.remove(path) {
            self.answer_bytes -= len;
            self.update_dir(dir_and_name(path).0, |dir| {
                dir.answers.remove(path);
                // The bytes of removed answers count as free.
                if dir.answers.capacity() > 4 * dir.answers.len() + 8 {
                    dir.answers.shrink_to_fit();
                }
            });
        }
    }

    /// Returns the listings that answer for names in `dir`, the latest first.
    fn listings_of(&self, dir: &str) -> impl Iterator<Item = &Listing> {
        let ids = self.dirs.get(dir).into_iter().flat_map(|dir| &dir.listings);
        ids.map(|id| &self.listings[id])
    }

    fn dir_entry(&mut self, dir: &str) -> &mut CachedDir {
        self.dirs.entry(dir.into()).or_default()
    }

    /// Changes the entry of `path`, and removes it if it is empty then.
    fn update_dir(&mut self, path: &str, update: impl FnOnce(&mut CachedDir)) {
        if let Some(dir) = self.dirs.get_mut(path) {
            update(dir);
            if dir.answers.is_empty() && dir.listings.is_empty() {
                self.dirs.remove(path);
            }
        }
    }
}

/// Returns the directory of `path` and its name there. The root is in no directory that is listed.
fn dir_and_name(path: &str) -> (&str, &str) {
    split(path).unwrap_or(("", ""))
}

#[cfg(test)]
mod tests;
