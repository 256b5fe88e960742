//! Digests of the listings that this node makes. With them, other nodes find the deleted and
//! replaced files among those that they have cached, without listing the store themselves.

use std::collections::HashSet;
use std::sync::Arc;
use std::task::{Poll, ready};
use std::time::{Duration, Instant};

use futures::{StreamExt as _, stream};
use millpond_net::clock::Age as _;
use millpond_proto::checksum::crc32c;
use millpond_proto::path::join;
use millpond_proto::wire::query::PathInMount;
use millpond_proto::{ErrorKind, FileId};
use millpond_ufs::ufs::EntryStream;
use millpond_ufs::{Metadata, Ufs, UfsEntry};
use moka::policy::EvictionPolicy;
use moka::sync::Cache;
use parking_lot::Mutex;

use super::trees::HeldDirectory;
use super::{NodeMetadata, ResolvedPath};

/// Memory that a digest takes beside its path and its hashes, in bytes.
const ENTRY_OVERHEAD: usize = 256;
/// Most entries of a digest. It must fit into one answer.
const MAX_ENTRIES: usize = 1_000_000;
/// Most directories that wait to be announced.
const MAX_NEWS: usize = 16_384;
/// Time after which a listing is announced although it is as before. A node may have missed it.
const ANNOUNCE_AGAIN: Duration = Duration::from_secs(600);

/// Stands for one version of a file, or for the name of a subdirectory.
pub(crate) type EntryHash = [u8; 4];

/// The digests of the latest listings.
pub(crate) struct ListingDigests {
    latest: Cache<PathInMount, Digest>,
    /// The directories to announce.
    news: Mutex<HashSet<PathInMount>>,
}

#[derive(Clone)]
struct Digest {
    /// Sorted.
    entries: Arc<[EntryHash]>,
    listed_at: Instant,
    announced_at: Instant,
}

impl ListingDigests {
    /// Keeps about `capacity` bytes of digests.
    pub(super) fn new(capacity: u64) -> Self {
        let weigh = |dir: &PathInMount, digest: &Digest| {
            (ENTRY_OVERHEAD + dir.below.len() + size_of_val(&*digest.entries)) as u32
        };
        let latest = Cache::builder()
            .max_capacity(capacity)
            .weigher(weigh)
            .eviction_policy(EvictionPolicy::lru())
            .build();
        Self {
            latest,
            news: Mutex::default(),
        }
    }

    /// Passes on the `pages` of the directory `at`, for which its store was asked at `listed_at`.
    /// Keeps their digest if they are read to their end.
    pub(super) fn follow(
        self: &Arc<Self>,
        at: &ResolvedPath,
        mut pages: EntryStream,
        listed_at: Instant,
    ) -> EntryStream {
        let (digests, at) = (Arc::clone(self), at.clone());
        let mut hashes = Some(Vec::new());
        stream::poll_fn(move |context| {
            let page = ready!(pages.poll_next_unpin(context));
            match (&page, hashes.take()) {
                (Some(Ok(entries)), Some(mut so_far)) => {
                    so_far.extend(entries.iter().map(|entry| hash_of_entry(&at, entry)));
                    hashes = (so_far.len() <= MAX_ENTRIES).then_some(so_far);
                }
                (Some(Err(error)), _) if error.kind() != ErrorKind::NotFound => {}
                (_, Some(all)) => digests.record(&at, all, listed_at),
                (_, None) => {}
            }
            Poll::Ready(page)
        })
        .boxed()
    }

    fn record(&self, at: &ResolvedPath, mut entries: Vec<EntryHash>, listed_at: Instant) {
        entries.sort_unstable();
        let dir = PathInMount {
            mount: at.mount,
            below: at.below.clone(),
        };
        let same = self
            .latest
            .get(&dir)
            .filter(|last| *last.entries == *entries && last.announced_at.age() < ANNOUNCE_AGAIN);
        let announced_at = same.as_ref().map_or(listed_at, |same| same.announced_at);
        self.latest.insert(
            dir.clone(),
            Digest {
                entries: entries.into(),
                listed_at,
                announced_at,
            },
        );
        let mut news = self.news.lock();
        if same.is_none() && news.len() < MAX_NEWS {
            news.insert(dir);
        }
    }

    /// Returns the sorted hashes of the entries of `dir`, if it was listed within `max_age`.
    pub(crate) fn get(&self, dir: &PathInMount, max_age: Duration) -> Option<Arc<[EntryHash]>> {
        let digest = self.latest.get(dir)?;
        (digest.listed_at.age() <= max_age).then_some(digest.entries)
    }

    /// Returns the directories whose listings may have changed since the last call.
    pub(crate) fn take_news(&self) -> HashSet<PathInMount> {
        std::mem::take(&mut self.news.lock())
    }
}

impl NodeMetadata {
    /// Returns the digest of the directory `at` from a flat listing that is younger than `max_age_ms`.
    pub(crate) async fn digest_from_tree(
        self: &Arc<Self>,
        at: &ResolvedPath,
        max_age_ms: u64,
    ) -> Option<Arc<[EntryHash]>> {
        let mut pages = match self.directory_at_holder(at, max_age_ms).await? {
            HeldDirectory::Small(entries, _) => stream::iter([Ok(entries)]).boxed(),
            HeldDirectory::Large(copy) => copy.pages,
        };
        let mut hashes = Vec::new();
        while let Some(page) = pages.next().await {
            let page = page
                .ok()
                .filter(|it| hashes.len() + it.len() <= MAX_ENTRIES)?;
            hashes.extend(page.iter().map(|entry| hash_of_entry(at, entry)));
        }
        hashes.sort_unstable();
        Some(hashes.into())
    }
}

/// Returns the hash of `entry` in the directory `dir`.
fn hash_of_entry(dir: &ResolvedPath, entry: &UfsEntry) -> EntryHash {
    let file = file_id(&*dir.ufs, &join(&dir.below, &entry.name), &entry.metadata);
    file.map_or_else(|| hash_of_name(&entry.name), hash_of_file)
}

/// Returns the id of the file that `ufs` has at `path`; `None` if that is no file with a version.
pub(crate) fn file_id(ufs: &dyn Ufs, path: &str, found: &Metadata) -> Option<FileId> {
    let version = found.version.as_ref().filter(|_| !found.is_directory())?;
    Some(ufs.file_id(&ufs.object_uri(path), version, found.size))
}

pub(crate) const fn hash_of_file(FileId([a, b, c, d, ..]): FileId) -> EntryHash {
    [a, b, c, d]
}

pub(crate) fn hash_of_name(name: &str) -> EntryHash {
    crc32c(name.as_bytes()).to_le_bytes()
}
