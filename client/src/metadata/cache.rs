//! The metadata cache: a [`NameCache`], with the rules that keep outdated answers out of it.
//!
//! Time is an argument, so that tests need not wait.

mod directory;
mod listings;

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use millpond_names::{
    Answer, CreateBursts, ListingId, NameCache, NameGroup, NameLimits, NameState, Search,
};
use millpond_net::clock;
use millpond_proto::change::{self, PathChange};
use millpond_proto::{ClusterView, FileVersion, MetadataMode, MetadataTrust};
use millpond_ufs::NamePage;
use millpond_ufs::info_cache::InfoCache;
use moka::policy::EvictionPolicy;
use moka::sync::Cache;
use parking_lot::{MappedMutexGuard, Mutex, MutexGuard};

use crate::attr::Attr;
use crate::cluster::snapshot::Snapshot;
use crate::coherence::Coherence;
use crate::coherence::reader::{Event, Ticket};
use crate::error::ClientError;
use crate::metadata::key_answers::KeyAnswers;

pub use directory::Directory;
pub(crate) use directory::remaining;
pub(crate) use listings::WholeListing;

/// Most bytes for each of the caches beside that of names.
const MAX_SIDE_CACHE: u64 = 32 << 20;

/// Bytes that a single answer takes beside its texts.
const STATE_LEN: usize = size_of::<CachedState>() + size_of::<Attr>() + 64;

/// The existence of a path.
#[derive(Debug, Clone)]
pub(crate) enum PathState {
    /// It exists, with these attributes.
    Present(Arc<Attr>),
    /// It does not exist.
    Absent,
}

impl PathState {
    /// Returns the attributes of `path`, whose state this is.
    ///
    /// # Errors
    /// [`ClientError::NotFound`] if it does not exist.
    pub(crate) fn attr_of(self, path: &str) -> Result<Arc<Attr>, ClientError> {
        match self {
            Self::Present(attr) => Ok(attr),
            Self::Absent => Err(ClientError::not_found(path)),
        }
    }

    /// Returns how long after its question this answer of a look-up is believed.
    pub(crate) fn validity(&self, trust: MetadataTrust) -> Duration {
        match self {
            Self::Present(_) => trust.presence(),
            Self::Absent => trust.absence(),
        }
    }
}

/// An answer from the cache, and how long it stays valid.
#[derive(Debug, Clone)]
pub(crate) struct CachedAnswer {
    pub(crate) known: PathState,
    pub(crate) valid: Duration,
}

/// The circumstances of a question to a store. They decide whether, and for how long, its answer may be cached.
// Caches lie one behind another: in the nodes, here and in the kernel. If each counted from when it got the answer, the
// ages would add up. Counted from the question to the store, the limit is the one that the user has set.
#[derive(Debug, Clone, Copy)]
pub(crate) struct LookupContext {
    /// The generation of the mount table in which the path was resolved.
    pub(crate) generation: u64,
    pub(crate) ticket: Ticket,
    /// Time of the question.
    pub(crate) at: Instant,
    /// The time for which the mount allows the answer to be believed.
    pub(crate) trust: MetadataTrust,
}

/// Attributes and listings by namespace path.
///
/// - Existing paths are believed for [`MetadataTrust::presence`], absent ones for [`MetadataTrust::absence`], both
///   counted from when the store was asked.
/// - The pages of a listing answer for their names. A complete listing also answers for absent ones.
/// - Where many files are being created, groups of names answer for the absent names that nothing else knows.
/// - A change of the mount table removes what lies at and below the mounts that differ.
/// - An answer is taken only if [`Coherence::may_cache`] allows it.
pub(crate) struct MetadataCache {
    names: Mutex<MountedNames>,
    /// The generation that `names` has reached at least, readable without its lock.
    followed: AtomicU64,
    /// Decoded listings, for programs that list a directory again. One is used only while `names` has it intact.
    directories: Cache<ListingId, Arc<Directory>>,
    /// Most bytes of all decoded listings, and of one.
    largest_directory: u64,
    default: MetadataTrust,
    coherence: Arc<Coherence>,
    /// Absent names in directories where many files are being created.
    pub(crate) bursts: CreateBursts,
    /// Headers of objects. Only gateways fill this.
    pub(crate) infos: InfoCache,
    /// Listings of keys. Only gateways fill this.
    pub(crate) keys: KeyAnswers,
}

/// The cache of names, and the mount table in which its paths were resolved.
struct MountedNames {
    cache: NameCache<CachedState>,
    generation: u64,
    view: Arc<ClusterView>,
}

/// The answer to one look-up; without `known` if the store has refused the path.
#[derive(Debug)]
struct CachedState {
    known: Option<PathState>,
    trust: MetadataTrust,
}

impl CachedState {
    fn to_name_state(&self) -> NameState {
        match &self.known {
            Some(PathState::Present(attr)) => NameState::Present(attr.metadata.clone()),
            Some(PathState::Absent) => NameState::Absent,
            None => NameState::Doubtful,
        }
    }
}

impl MetadataCache {
    /// Returns an empty cache of `capacity` bytes for the mounts of `snapshot`. `default` applies to mounts without
    /// settings of their own.
    pub(crate) fn new(
        capacity: u64,
        default: MetadataTrust,
        snapshot: &Snapshot,
        coherence: Arc<Coherence>,
    ) -> Self {
        let side = capacity.min(MAX_SIDE_CACHE);
        let largest_directory = side / 4;
        let limits = NameLimits::new(capacity - largest_directory, capacity / 4);
        Self {
            names: Mutex::new(MountedNames {
                cache: NameCache::new(limits),
                generation: snapshot.generation,
                view: Arc::clone(snapshot.view()),
            }),
            followed: AtomicU64::new(snapshot.generation),
            directories: Cache::builder()
                .max_capacity(largest_directory)
                .weigher(|_, directory: &Arc<Directory>| directory.weight())
                .eviction_policy(EvictionPolicy::lru())
                .build(),
            largest_directory,
            default,
            coherence,
            bursts: CreateBursts::default(),
            infos: InfoCache::new(side),
            keys: KeyAnswers::new(side),
        }
    }

    /// Returns the bytes that all entries take. The figure lags behind a little.
    pub(crate) fn bytes(&self) -> u64 {
        self.names.lock().cache.bytes() as u64 + self.directories.weighted_size()
    }

    /// Returns how long answers are believed on mounts without settings of their own.
    pub(crate) const fn default_trust(&self) -> MetadataTrust {
        self.default
    }

    /// Locks the names for a caller with the mount table of `snapshot`; `None` if that is outdated. If it is new, first
    /// forgets the mounts that differ.
    fn names_in(&self, snapshot: &Snapshot) -> Option<NamesGuard<'_>> {
        let mut names = self.names.lock();
        if names.generation < snapshot.generation {
            names.generation = snapshot.generation;
            let before = std::mem::replace(&mut names.view, Arc::clone(snapshot.view()));
            for path in before.mounts.differing_paths(&snapshot.view().mounts) {
                let (path, recursive) = (path.to_string(), true);
                // The directories above a mount exist because of it.
                let above = std::iter::successors(change::parent(&path), |dir| change::parent(dir));
                above.for_each(|dir| names.cache.forget_attributes(dir));
                names.cache.forget(&PathChange { path, recursive });
            }
            self.followed.store(snapshot.generation, Ordering::Release);
        }
        (names.generation == snapshot.generation)
            .then(|| MutexGuard::map(names, |it| &mut it.cache))
    }

    /// Makes the cache follow the mount table of `snapshot`, if that is new.
    pub(crate) fn follow_mounts(&self, snapshot: &Snapshot) {
        if self.followed.load(Ordering::Acquire) < snapshot.generation {
            drop(self.names_in(snapshot));
        }
    }

    /// Locks the names to add the answer to the question `asked`; `None` if that may not be cached.
    /// `outdates` tells whether a change makes the answer wrong.
    fn names_for(
        &self,
        asked: &LookupContext,
        outdates: impl FnMut(&PathChange) -> bool,
    ) -> Option<NamesGuard<'_>> {
        // Locked first, so that a change which is logged after the decision finds the answer.
        let names = self.names.lock();
        let may_add = is_cacheable(asked)
            && names.generation == asked.generation
            && self.coherence.may_cache(asked.ticket, outdates);
        may_add.then(|| MutexGuard::map(names, |it| &mut it.cache))
    }

    /// Returns the cached answer for `path`, if it is valid at `now`.
    pub(crate) fn get(
        &self,
        path: &str,
        snapshot: &Snapshot,
        now: Instant,
    ) -> Option<CachedAnswer> {
        let mut names = self.names_in(snapshot)?;
        if let Some(Answer {
            value, asked_at, ..
        }) = names.answer(path)
            && let Some(known) = &value.known
            && let valid = remaining(*asked_at, known.validity(value.trust), now)
            && !valid.is_zero()
        {
            let known = known.clone();
            return Some(CachedAnswer { known, valid });
        }
        let search = names.search(path, &[], now);
        drop(names);
        let from_listing = || {
            let Search::Listed(listed) = search else {
                return None;
            };
            let (mount, below) = snapshot.view().mounts.resolve(path)?;
            let trust = snapshot.trust(mount.id, self.default);
            let span = match &listed.found {
                Some(_) => trust.presence(),
                None if listed.is_requested => trust.absence_from_listing(),
                None => return None,
            };
            let valid = Some(remaining(listed.asked_at, span, now)).filter(|it| !it.is_zero())?;
            let known = match listed.found {
                Some((found, _)) => {
                    let store = snapshot.store(mount.id)?;
                    let attr = Attr::from_metadata(found, mount.id, &**store.opened()?, below);
                    PathState::Present(Arc::new(attr))
                }
                None => PathState::Absent,
            };
            Some(CachedAnswer { known, valid })
        };
        from_listing().or_else(|| {
            let (known, valid) = (
                PathState::Absent,
                self.bursts.absence(path, snapshot.generation, now)?,
            );
            Some(CachedAnswer { known, valid })
        })
    }

    /// Returns the last state of `path` that the store has told, however old, with its time.
    pub(crate) fn last_known(
        &self,
        path: &str,
        snapshot: &Snapshot,
    ) -> Option<(NameState, Instant)> {
        last_known_in(&mut *self.names_in(snapshot)?, path)
    }

    /// Caches the store's answer for `path`.
    pub(crate) fn put(&self, path: &str, known: PathState, asked: LookupContext) {
        self.put_state(path, Some(known), asked);
    }

    /// Records that the store has refused `path`, so that no earlier answer serves during an outage.
    pub(crate) fn put_refusal(&self, path: &str, asked: LookupContext) {
        self.put_state(path, None, asked);
    }

    fn put_state(&self, path: &str, known: Option<PathState>, asked: LookupContext) {
        let texts = match &known {
            Some(PathState::Present(attr)) => weight_of_texts(attr),
            Some(PathState::Absent) | None => 0,
        };
        let (trust, asked_at) = (asked.trust, asked.at);
        let value = CachedState { known, trust };
        let state = value.to_name_state();
        if let Some(mut names) = self.names_for(&asked, |change| change.concerns(path)) {
            let before = last_known_in(&mut names, path);
            let is_news = before.is_some_and(|(before, _)| state.contradicts(&before));
            names.put(
                path,
                Answer::new(value, asked_at),
                STATE_LEN + texts,
                is_news,
            );
        }
    }

    /// Keeps `page`, the names in the directory `dir` that begin with `start`, as `name` does. If it lacks some of them,
    /// the next group that is listed there is smaller.
    pub(crate) fn put_names(
        &self,
        dir: &str,
        name: &str,
        start: &str,
        page: NamePage,
        asked: LookupContext,
    ) {
        if !is_cacheable(&asked) {
            return;
        }
        self.bursts.record_listing(dir, name, start, &page);
        if !page.is_complete {
            return;
        }
        let now = clock::now();
        let valid = asked.at..asked.at + asked.trust.absence();
        let group = NameGroup::new(start, page.names, asked.generation, valid, now);
        self.bursts.add_group(dir, group, now, |group| {
            let mark = |name: &str| group.mark_changed(name);
            self.coherence
                .may_cache(asked.ticket, outdates_directory(dir, mark))
        });
    }

    /// Forgets everything that `change` concerns. Answers to earlier questions are not cached either.
    pub(crate) fn forget(&self, change: &PathChange) {
        self.coherence.on(Event::Found(change.clone()));
        self.remove(change);
    }

    /// Removes the entries that `change` concerns. The [`Coherence`] must have logged it.
    pub(super) fn remove(&self, change: &PathChange) {
        self.bursts.forget(change);
        self.infos.forget(change);
        let names = &mut self.names.lock().cache;
        names.forget(change);
        names.forget_missing_parents(
            &change.path,
            |state| matches!(&state.known, Some(PathState::Present(attr)) if attr.is_dir()),
        );
    }

    /// Does the same for a directory whose attributes changed, and keeps what is known of its names.
    pub(super) fn remove_attributes(&self, change: &PathChange) {
        self.names.lock().cache.forget_attributes(&change.path);
    }

    /// Forgets the listings of the directory `path`.
    pub(crate) fn forget_listings(&self, path: &str) {
        self.names.lock().cache.forget_listings(path);
    }
}

type NamesGuard<'a> = MappedMutexGuard<'a, NameCache<CachedState>>;

/// Returns the test whether a change outdates all that is known of the names in `dir`. It calls
/// `exclude` for each single name that has changed, and counts that name too if it gets `false`.
fn outdates_directory(
    dir: &str,
    mut exclude: impl FnMut(&str) -> bool,
) -> impl FnMut(&PathChange) -> bool {
    move |change| {
        let entry = change::split(&change.path).filter(|(parent, _)| *parent == dir);
        change.concerns(dir) || entry.is_some_and(|(_, name)| !exclude(name))
    }
}

fn last_known_in(names: &mut NameCache<CachedState>, path: &str) -> Option<(NameState, Instant)> {
    // A client spills no pages, so the search asks for none.
    let known = names.last_known(path, &[], clock::now(), CachedState::to_name_state);
    known.ok()?
}

/// Returns the bytes that the strings of `attr` take in memory.
fn weight_of_texts(attr: &Attr) -> usize {
    let version = match &attr.version {
        Some(FileVersion::Id(text) | FileVersion::ETag(text)) => text.len() + 16,
        _ => 0,
    };
    attr.ufs_uri.len() + version
}

/// Reports whether the mount's mode allows the answer to be cached at all.
fn is_cacheable(asked: &LookupContext) -> bool {
    asked.trust.mode != MetadataMode::Strict
}

millpond_proto::debug_fields!(MetadataCache as it { default, bytes: it.bytes() });

#[cfg(test)]
mod tests;
