//! Puts listings into the cache page by page, and returns those that are whole.

use std::sync::Arc;
use std::time::{Duration, Instant};

use millpond_names::{
    Demand, EarnedListing, ListingId, Miss, NameCache, NamesPage, PageContent, PageId, SharedPage,
};
use millpond_net::clock;
use millpond_proto::path::join;
use millpond_proto::{MetadataTrust, MountId};
use millpond_ufs::{Ufs, UfsEntry};

use super::directory::ENTRY_OVERHEAD;
use super::{
    CachedState, Directory, LookupContext, MetadataCache, last_known_in, outdates_directory,
};
use crate::attr::DirEntry;
use crate::cluster::snapshot::Snapshot;

/// The pages of a complete listing in which nothing has changed.
pub(crate) struct WholeListing {
    pub(crate) id: ListingId,
    pub(crate) pages: Vec<NamesPage>,
    pub(crate) asked_at: Instant,
    pub(crate) trust: MetadataTrust,
    pub(crate) mount: MountId,
    /// The path of the directory below its mount.
    pub(crate) below: String,
    pub(crate) ufs: Arc<dyn Ufs>,
}

impl WholeListing {
    /// Decodes the entries of `page`.
    pub(crate) fn decode(&self, page: &NamesPage) -> impl Iterator<Item = DirEntry> {
        let convert = |entry| DirEntry::from_listed(entry, self.mount, &*self.ufs, &self.below);
        page.entries().map(convert)
    }
}

impl MetadataCache {
    /// Returns the whole listing of the directory `path`, however old it is.
    pub(crate) fn whole_listing(&self, path: &str, snapshot: &Snapshot) -> Option<WholeListing> {
        let names = self.names_in(snapshot)?;
        let listing = names.whole_listing(path)?;
        let page = |number| resident_page(&names, (listing.id, number));
        let pages = (0..listing.pages).map(page).collect::<Option<_>>()?;
        drop(names);
        let (mount, below) = snapshot.view().mounts.resolve(path)?;
        Some(WholeListing {
            id: listing.id,
            pages,
            asked_at: listing.asked_at,
            trust: snapshot.trust(mount.id, self.default),
            mount: mount.id,
            below: below.to_owned(),
            ufs: Arc::clone(snapshot.store(mount.id)?.opened()?),
        })
    }

    /// Returns `listing` decoded, the same value for each call; `None` if that would be too large.
    pub(crate) fn directory(&self, listing: &WholeListing) -> Option<Arc<Directory>> {
        let uri_len = listing.ufs.uri().len() + listing.below.len();
        let weight =
            |page: &NamesPage| page.count() * (ENTRY_OVERHEAD + uri_len) + 2 * page.bytes().len();
        let fits = listing.pages.iter().map(weight).sum::<usize>() as u64 <= self.largest_directory;
        let decode = || {
            let entries = listing.pages.iter().flat_map(|page| listing.decode(page));
            Arc::new(Directory::new(
                entries.collect(),
                listing.asked_at,
                listing.trust,
            ))
        };
        fits.then(|| self.directories.get_with(listing.id, decode))
    }

    /// Begins to cache a listing of the directory `path`, and returns its id; `None` if it may not be cached.
    pub(crate) fn begin_listing(&self, path: &str, asked: LookupContext) -> Option<ListingId> {
        let id = rand::random();
        self.add_listing(path, asked, |names| {
            names.begin_listing(id, path, asked.at, clock::now());
            id
        })
    }

    /// Caches a page of the directory `path` that a node has sent.
    pub(crate) fn add_shared_page(&self, path: &str, page: SharedPage, asked: LookupContext) {
        self.add_listing(path, asked, |names| {
            names.add_shared_page(path, page, clock::now())
        });
    }

    /// Has `add` put a listing of `path` into the cache. It does not answer for the names of mounts, nor for those
    /// that changed since the question `asked`.
    fn add_listing(
        &self,
        path: &str,
        asked: LookupContext,
        add: impl FnOnce(&mut NameCache<CachedState>) -> ListingId,
    ) -> Option<ListingId> {
        let view = Arc::clone(&self.names.lock().view);
        let mut changed: Vec<_> = view
            .mounts
            .children(path)
            .into_iter()
            .map(str::to_owned)
            .collect();
        let exclude = |name: &str| {
            changed.push(name.to_owned());
            true
        };
        let mut names = self.names_for(&asked, outdates_directory(path, exclude))?;
        let id = add(&mut names);
        changed.iter().for_each(|name| names.exclude_name(id, name));
        Some(id)
    }

    /// Adds the next `pages` to the listing `id`.
    pub(crate) fn append_pages(&self, id: ListingId, pages: &[NamesPage], asked_at: Instant) {
        for page in pages {
            self.names
                .lock()
                .cache
                .append_page(id, page, asked_at, false);
        }
    }

    /// Returns a page of a listing, unless that has left the cache.
    pub(crate) fn listed_page(&self, id: PageId) -> Option<NamesPage> {
        resident_page(&self.names.lock().cache, id)
    }

    /// Records that the listing `id` is complete.
    pub(crate) fn end_listing(&self, id: ListingId) {
        self.names.lock().cache.end_listing(id);
    }

    /// Records that a program has asked for the listing `id`. Only then does it show that a name is absent.
    pub(crate) fn set_requested(&self, id: ListingId) {
        self.names.lock().cache.set_requested(id);
    }

    /// Returns the request that a look-up of `path` costs; `None` if no listing would save it.
    pub(crate) fn miss_of(&self, path: &str) -> Option<Miss> {
        let names = &mut self.names.lock().cache;
        let known = last_known_in(names, path);
        let known = known.as_ref().and_then(|(known, _)| known.metadata());
        names.miss_of(path, known, clock::now())
    }

    /// Counts `miss` for the directory of `path`, whose answer is cached for `lifetime`.
    pub(crate) fn count_miss(&self, path: &str, miss: Miss, lifetime: Duration) {
        let names = &mut self.names.lock().cache;
        names.count_miss(path, miss, lifetime, clock::now());
    }

    /// Returns the listing that the look-ups in `dir` have earned. `None` if the directory is known
    /// to have over `limit` pages, or its pages would push out others.
    pub(crate) fn earned_listing(
        &self,
        dir: &str,
        lifetime: Duration,
        limit: u32,
    ) -> Option<EarnedListing> {
        let names = &mut self.names.lock().cache;
        let earned = names.earned_listing(dir, lifetime, clock::now())?;
        let fits = names.has_room_for_page(clock::now())
            && names.listings(dir).all(|it| it.pages <= limit);
        (earned.may_begin && fits).then_some(earned)
    }

    /// Makes the look-ups in `dir` earn their next listing anew.
    pub(crate) fn forget_demand(&self, dir: &str) {
        if let Some(demand) = self.names.lock().cache.demand(dir) {
            *demand = Demand::default();
        }
    }

    /// Reports whether a page fits that no program has asked for.
    pub(crate) fn has_room_for_page(&self) -> bool {
        self.names.lock().cache.has_room_for_page(clock::now())
    }

    /// Gives the listed `entries` of `dir` the attributes that they lack and a look-up has found for the same version.
    // A listing often has fewer attributes than `stat`. Without this, listing a directory would lose them.
    pub(crate) fn add_cached_attributes(&self, dir: &str, entries: &mut [UfsEntry]) {
        let mut names = self.names.lock();
        for UfsEntry {
            name,
            metadata: new,
        } in entries
        {
            let known = names.cache.answer(&join(dir, name));
            let known = known.and_then(|answer| answer.value.known.as_ref());
            if let Some(super::PathState::Present(old)) = known
                && (old.kind, old.size, &old.version) == (new.kind, new.size, &new.version)
            {
                new.mode = new.mode.or(old.mode);
                new.uid = new.uid.or(old.uid);
                new.gid = new.gid.or(old.gid);
                new.mtime = new.mtime.or(old.mtime);
                new.atime = new.atime.or(old.atime);
                new.ctime = new.ctime.or(old.ctime);
            }
        }
    }
}

fn resident_page(names: &NameCache<CachedState>, id: PageId) -> Option<NamesPage> {
    match names.page(id)?.0 {
        PageContent::Resident(page) => Some(page),
        _ => None,
    }
}
