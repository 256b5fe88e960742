//! Directory listings, page by page: the entries of the store, and the names that exist because of mounts. A complete
//! listing comes from the cache; another one is read from the store once for all readers.

mod earned;
mod keys_ahead;
mod names;
mod position;
mod shared_listing;
mod store_listing;
mod walk;

use std::collections::HashSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::stream::{self, BoxStream};
use futures::{FutureExt as _, StreamExt as _, TryStreamExt as _};
use millpond_names::NamesPage;
use millpond_net::clock;
use millpond_proto::path::join;
use millpond_ufs::EntryKind;

use crate::attr::{Attr, DirEntry};
use crate::cluster::namespace::MountedPath;
use crate::coherence::reader::Scope;
use crate::error::ClientError;
use crate::metadata::MetadataService;
use crate::metadata::cache::{WholeListing, remaining};

pub(super) use earned::EarnedListings;
pub(crate) use keys_ahead::Walks;
pub(crate) use names::FileNames;
pub(crate) use shared_listing::{ListingObserver, Listings};
pub(crate) use walk::LARGE_PAGE;

use store_listing::ListedDirectory;

/// The pages of a directory.
pub(crate) type Pages = BoxStream<'static, Result<ListingPage, ClientError>>;

/// Some entries of a directory, in the order of its listing.
#[derive(Clone)]
pub struct ListingPage {
    entries: Arc<[DirEntry]>,
    asked_at: Instant,
    lifetime: Duration,
}

impl ListingPage {
    /// Returns a page of `entries` that may be believed for `lifetime` after the store was asked.
    pub(crate) const fn new(
        entries: Arc<[DirEntry]>,
        asked_at: Instant,
        lifetime: Duration,
    ) -> Self {
        Self {
            entries,
            asked_at,
            lifetime,
        }
    }

    /// Returns the time at which the store was asked for the listing.
    pub(crate) const fn asked_at(&self) -> Instant {
        self.asked_at
    }

    /// Returns the entries; at least one.
    pub fn entries(&self) -> &[DirEntry] {
        &self.entries
    }

    /// Returns how long the entries are still valid at `now`. The kernel may cache them as long.
    pub fn valid(&self, now: Instant) -> Duration {
        remaining(self.asked_at, self.lifetime, now)
    }

    /// Returns a page of `entries` that must not be cached.
    pub(crate) fn uncached(entries: impl Iterator<Item = DirEntry>) -> Self {
        Self::new(entries.collect(), clock::now(), Duration::ZERO)
    }

    /// Replaces each entry for which `replacement` returns another one. A page with replacements must not be cached.
    pub(crate) fn with_replacements(
        self,
        replacement: impl FnMut(&DirEntry) -> Option<DirEntry>,
    ) -> Self {
        let replacements: Vec<_> = self.entries.iter().map(replacement).collect();
        if replacements.iter().all(Option::is_none) {
            return self;
        }
        let entries = replacements.into_iter().zip(self.entries.iter());
        Self::uncached(entries.map(|(new, old)| new.unwrap_or_else(|| old.clone())))
    }
}

millpond_proto::debug_fields!(ListingPage as it { entries: it.entries.len() });

/// The cause of a listing.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ListingCause {
    /// A program has asked for it.
    Request,
    /// A program lists the directories beside it.
    AheadOfWalk,
    /// A program opens files in it or beside it. That earns no flat listing, which would show
    /// absence to a reader who waits for the next file.
    AheadOfOpens,
}

/// Most pages of a directory that are listed ahead.
pub(crate) const PAGES_AHEAD: usize = 10;

/// Lists the directory at the normalized `path`, from the cache or the store. The entries are cached, so that opening a
/// listed file asks the store nothing. `walk_began` is as in [`ListedDirectory`].
///
/// If a rename is still copying to the directory, it waits for that or fails.
pub(crate) fn list(
    service: Arc<MetadataService>,
    path: String,
    walk_began: Option<Instant>,
) -> Pages {
    let pages = list_with_marks(Arc::clone(&service), path.clone(), walk_began);
    let state = (service, path, pages, true);
    stream::try_unfold(
        state,
        |(service, path, mut pages, mut may_restart)| async move {
            while let Some(page) = pages.try_next().await? {
                if !service.suspects.note_entries(&path, page.entries()) {
                    return Ok(Some((page, (service, path, pages, false))));
                }
                // Otherwise the next listing would join this one.
                drop(pages);
                Box::pin(service.await_rename(&path)).await?;
                if !std::mem::take(&mut may_restart) {
                    return Err(ClientError::UnfinishedRename { path });
                }
                pages = list_with_marks(Arc::clone(&service), path.clone(), None);
            }
            Ok(None)
        },
    )
    .boxed()
}

/// Returns the pages of the directory at `path`, in which the mark of a rename is a file like others.
fn list_with_marks(
    service: Arc<MetadataService>,
    path: String,
    walk_began: Option<Instant>,
) -> Pages {
    if let Some(pages) = list_cached(&service, &path, true) {
        return pages;
    }
    stream::once(read_or_last_known(service, path, walk_began))
        .try_flatten()
        .boxed()
}

/// Returns the pages of a directory from its store, or the last known ones if the store is down.
async fn read_or_last_known(
    service: Arc<MetadataService>,
    path: String,
    walk_began: Option<Instant>,
) -> Result<Pages, ClientError> {
    let fresh = async {
        let mut pages = read_directory(
            Arc::clone(&service),
            path.clone(),
            ListingCause::Request,
            walk_began,
        )
        .await?;
        Ok(match pages.try_next().await? {
            Some(first) => stream::iter([Ok(first)]).chain(pages).boxed(),
            None => stream::empty().boxed(),
        })
    };
    let last_known = |grace| service.last_known_pages(&path, grace).boxed();
    service
        .or_last_known(&path, fresh.boxed(), last_known)
        .await
}

/// Returns the pages of the directory at `path` if it is cached. `is_requested` if a program has asked for them.
fn list_cached(service: &MetadataService, path: &str, is_requested: bool) -> Option<Pages> {
    let listing = service.cached_listing(path)?;
    if is_requested {
        service.cache.set_requested(listing.id);
    }
    Some(cached_pages(listing))
}

/// Lists the beginning of the directory at the normalized `path` into the cache, although no program has asked for it.
/// Returns the names of its files.
pub(crate) async fn list_ahead(
    service: &Arc<MetadataService>,
    path: &str,
    cause: ListingCause,
    max_pages: usize,
) -> FileNames {
    let mut names = FileNames::default();
    if let Some(listing) = service.cached_listing(path) {
        let entries = listing
            .pages
            .iter()
            .take(max_pages)
            .flat_map(NamesPage::entries);
        let files = entries.filter(|entry| entry.metadata.kind == EntryKind::File);
        files.for_each(|entry| names.push(&entry.name));
    } else if let Ok(pages) =
        read_directory(Arc::clone(service), path.to_owned(), cause, None).await
    {
        let mut pages = pages.take(max_pages);
        // A program finds an error itself if it gets there.
        while let Some(Ok(page)) = pages.next().await {
            let files = page.entries().iter().filter(|entry| entry.attr.is_file());
            files.for_each(|entry| names.push(&entry.name));
        }
        // Decoded here, beside the walk, which would otherwise wait for that at each directory.
        if cause == ListingCause::AheadOfWalk
            && let Some(listing) = service.cached_listing(path)
            && listing.pages.len() == 1
        {
            service.cache.directory(&listing);
        }
    }
    names
}

/// Returns the pages of a cached listing. Each is decoded when it is read.
pub(super) fn cached_pages(listing: WholeListing) -> Pages {
    let numbers = 0..listing.pages.len();
    let page = move |number: usize| {
        let entries = listing.decode(&listing.pages[number]).collect();
        let lifetime = listing.trust.presence();
        Ok(ListingPage::new(entries, listing.asked_at, lifetime))
    };
    stream::iter(numbers.map(page)).boxed()
}

/// Returns the pages of a directory that is not cached: first the names that exist because of mounts, then the entries
/// of the store.
async fn read_directory(
    service: Arc<MetadataService>,
    path: String,
    cause: ListingCause,
    walk_began: Option<Instant>,
) -> Result<Pages, ClientError> {
    let is_requested = cause == ListingCause::Request;
    service.wait_for_first_lease().await;
    let snapshot = service.cluster.snapshot();
    let place = MountedPath::of(&snapshot.view().mounts, &path);
    let fixed = place.is_fixed_directory();
    let first = mount_entries(&service, &path, &place.children).await;
    let first = stream::iter(first.map(Ok));
    let Some((mount, below)) = place.mount else {
        return if fixed {
            Ok(first.boxed())
        } else {
            Err(ClientError::NotFound { path })
        };
    };
    service.watch(Scope::Entries(&path)).await;
    let asked = service.lookup_context(&snapshot, Some(mount), Scope::Entries(&path));
    let target = ListedDirectory {
        path: path.clone(),
        mount,
        below,
        is_requested,
        walk_began,
        may_use_windows: cause != ListingCause::AheadOfOpens && walk_began.is_none(),
        // A directory above a mount need not exist in the store around it.
        may_be_absent: fixed,
        hidden: place.children.into_iter().collect::<HashSet<_>>(),
    };
    let reader = service.listings.join(&service, target, asked);
    // A listing that has ended since the caller looked at the cache cannot be joined any more, but is cached now.
    let cached = list_cached(&service, &path, is_requested);
    let pages = stream::try_unfold((service, reader), |(service, mut reader)| async {
        let page = reader.next(&service).await?;
        Ok(page.map(|page| (page, (service, reader))))
    });
    Ok(cached.unwrap_or_else(|| first.chain(pages).boxed()))
}

/// Returns a page with the `names` in the directory `path` that exist because of mounts; `None` if there are none.
async fn mount_entries(
    service: &Arc<MetadataService>,
    path: &str,
    names: &[String],
) -> Option<ListingPage> {
    let asked_at = clock::now();
    let entry = |name: &String| {
        let (service, name) = (Arc::clone(service), name.clone());
        let child = join(path, &name);
        async move {
            let attr = match service.look_up(&child).await {
                Ok(attr) => attr,
                // The mount was removed meanwhile, or the client is shutting down.
                Err(_) => Arc::new(Attr::virtual_directory()),
            };
            DirEntry {
                name: name.into(),
                attr,
            }
        }
    };
    let entries = futures::future::join_all(names.iter().map(entry)).await;
    (!entries.is_empty()).then(|| {
        let asked = service.lookup_context(&service.cluster.snapshot(), None, Scope::MountTable);
        ListingPage::new(entries.into(), asked_at, asked.trust.presence())
    })
}
