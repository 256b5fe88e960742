//! The metadata cache: attributes by path and whole directories, in a bounded amount of memory.
//!
//! Time is an argument, so that tests need not wait.

mod create_bursts;
mod directory;
mod name_group;
mod pending;

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use millpond_proto::change::{self, ChangeLog, PathChange};
use millpond_proto::{MetadataMode, MetadataTrust};
use millpond_ufs::NamePage;
use millpond_ufs::info_cache::InfoCache;
use moka::policy::EvictionPolicy;
use moka::sync::Cache;
use parking_lot::Mutex;

use crate::attr::{Attr, DirEntry};
use crate::error::ClientError;
use crate::metadata::key_answers::KeyAnswers;

pub(crate) use create_bursts::{LARGEST as LARGEST_GROUP, split};
pub use directory::Directory;
pub(crate) use directory::{remaining, weight_of};

use create_bursts::CreateBursts;
use name_group::NameGroup;
use pending::PendingChanges;

/// Bytes that an entry takes besides its strings.
const ENTRY_OVERHEAD: usize = 640;

/// A directory is cached only if it takes no more than this fraction of the cache.
const LARGEST_SHARE: u64 = 4;

/// Changes that are remembered one by one. After more of them at once, everything counts as changed.
const REMEMBERED_CHANGES: usize = 1024;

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
            Self::Absent => Err(ClientError::NotFound {
                path: path.to_owned(),
            }),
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
    /// The number of the last change that was known then.
    pub(crate) seq: u64,
    /// Time of the question.
    pub(crate) at: Instant,
    /// The time for which the mount allows the answer to be believed.
    pub(crate) trust: MetadataTrust,
}

/// Attributes and directories by namespace path.
///
/// - Existing paths are believed for [`MetadataTrust::presence`], absent ones for [`MetadataTrust::absence`], both
///   counted from when the store was asked.
/// - A directory answers for all names, listed or not, except for those that this client changed since it was listed.
/// - If both an attribute and a directory answer for a path, the later one counts.
/// - Where many files are being created, groups of names answer for the absent names that neither of them knows.
/// - An entry is valid for one generation of the mount table.
/// - An answer is not cached if its path changed after the question was asked, or while a change of it is pending.
/// - Errors are never cached, nor are directories that were not listed completely.
pub(crate) struct MetadataCache {
    /// Attributes by path (the root's under `""`), and directories by their path with a trailing `/`.
    // So the key of either is a slice of the path that is looked up, and a look-up allocates nothing.
    entries: Cache<Arc<str>, CacheEntry>,
    capacity: u64,
    default: MetadataTrust,
    changes: Mutex<ChangeLog>,
    /// The number of the last change.
    // Most look-ups see here, without the lock, that nothing changed.
    seq: AtomicU64,
    pub(crate) pending: PendingChanges,
    /// Absent names in directories where many files are being created.
    pub(crate) bursts: CreateBursts,
    /// Headers of objects. Only gateways fill this, with up to as many bytes again.
    pub(crate) infos: InfoCache,
    /// Listings of keys. Only gateways fill this, with up to as many bytes again.
    pub(crate) keys: KeyAnswers,
}

/// A cached value, and the question that it answers.
#[derive(Clone)]
struct CacheEntry {
    what: CachedValue,
    asked: LookupContext,
}

/// A value of the cache.
#[derive(Clone)]
enum CachedValue {
    Attr(PathState),
    Directory(Arc<Directory>),
}

impl MetadataCache {
    /// Returns an empty cache of `capacity` bytes. `default` applies to mounts without settings of their own.
    pub(crate) fn new(capacity: u64, default: MetadataTrust) -> Self {
        let weigh = |path: &Arc<str>, entry: &CacheEntry| {
            let value = match &entry.what {
                CachedValue::Attr(PathState::Present(attr)) => directory::weight_of_texts(attr),
                CachedValue::Attr(PathState::Absent) => 0,
                CachedValue::Directory(directory) => directory.weight() as usize,
            };
            u32::try_from(path.len() + value + ENTRY_OVERHEAD).unwrap_or(u32::MAX)
        };
        Self {
            entries: Cache::builder()
                .max_capacity(capacity)
                .weigher(weigh)
                .eviction_policy(EvictionPolicy::lru())
                .support_invalidation_closures()
                .build(),
            capacity,
            default,
            changes: Mutex::new(ChangeLog::new(REMEMBERED_CHANGES)),
            seq: AtomicU64::new(0),
            pending: PendingChanges::default(),
            bursts: CreateBursts::default(),
            infos: InfoCache::new(capacity),
            keys: KeyAnswers::new(capacity),
        }
    }

    /// Returns the bytes that all entries take. The figure lags behind a little.
    pub(crate) fn bytes(&self) -> u64 {
        self.entries.weighted_size()
    }

    /// Returns how long answers are believed on mounts without settings of their own.
    pub(crate) const fn default_trust(&self) -> MetadataTrust {
        self.default
    }

    /// Returns the most bytes of a directory that is cached.
    pub(crate) const fn largest_directory(&self) -> u64 {
        self.capacity / LARGEST_SHARE
    }

    /// Returns the number of the last known change.
    // Changes are numbered and not timed, so that clocks play no part in whether an answer is older than a change.
    pub(crate) fn seq(&self) -> u64 {
        self.seq.load(Ordering::Acquire)
    }

    /// Returns the cached answer for `path`, if it is valid at `now` in this `generation` of the mount table.
    pub(crate) fn get(&self, path: &str, generation: u64, now: Instant) -> Option<CachedAnswer> {
        let attr = self.attr(path, generation, now);
        let listed = self.attr_from_listing(path, generation, now);
        match (attr, listed) {
            (Some((a, a_at)), Some((l, l_at))) => Some(if l_at > a_at { l } else { a }),
            (None, None) => self.bursts.absence(path, generation, now),
            (attr, listed) => attr.or(listed).map(|(believed, _)| believed),
        }
    }

    /// Returns the cached attributes of `path`, and when the store was asked for them.
    fn attr(&self, path: &str, generation: u64, now: Instant) -> Option<(CachedAnswer, Instant)> {
        let entry = self.entries.get(attr_key(path))?;
        let CachedValue::Attr(known) = entry.what else {
            return None;
        };
        let trust = entry.asked.trust;
        let span = match known {
            PathState::Present(_) => trust.presence(),
            PathState::Absent => trust.absence(),
        };
        let valid = remaining(entry.asked.at, span, now);
        let holds = entry.asked.generation == generation && !valid.is_zero();
        holds.then_some((CachedAnswer { known, valid }, entry.asked.at))
    }

    /// Returns the answer for `path` that follows from the listing of its directory, and when the store was asked for
    /// it.
    fn attr_from_listing(
        &self,
        path: &str,
        generation: u64,
        now: Instant,
    ) -> Option<(CachedAnswer, Instant)> {
        // With its trailing `/`, `dir` is the directory's key.
        let (dir, name) = path.split_at(path.rfind('/')? + 1);
        if name.is_empty() {
            return None;
        }
        let directory = self.directory_at(dir, generation)?;
        if directory.is_changed(name) {
            return None;
        }
        let (known, valid) = match directory.get(name) {
            Some(entry) => {
                let known = PathState::Present(Arc::clone(&entry.attr));
                (known, directory.valid(now))
            }
            None => (PathState::Absent, directory.absence_valid(now)),
        };
        (!valid.is_zero()).then_some((CachedAnswer { known, valid }, directory.asked_at()))
    }

    /// Returns the complete directory `path`, if its listing is valid at `now` and nothing in it changed since.
    pub(crate) fn directory(
        &self,
        path: &str,
        generation: u64,
        now: Instant,
    ) -> Option<Arc<Directory>> {
        let directory = match path {
            "/" => self.directory_at(path, generation),
            path => self.directory_at(&directory_key(path), generation),
        }?;
        let is_whole = !directory.has_changes() && !directory.valid(now).is_zero();
        is_whole.then_some(directory)
    }

    /// Returns the directory whose cache key is `key`, however old its listing is.
    fn directory_at(&self, key: &str, generation: u64) -> Option<Arc<Directory>> {
        let entry = self.entries.get(key)?;
        match entry.what {
            CachedValue::Directory(directory) if entry.asked.generation == generation => {
                Some(directory)
            }
            CachedValue::Directory(_) | CachedValue::Attr(_) => None,
        }
    }

    /// Caches the store's answer for `path`.
    pub(crate) fn put(&self, path: &str, known: PathState, asked: LookupContext) {
        // Answers in mode `strict` are not cached: nobody may use them later.
        if is_cacheable(&asked) {
            let concerned = |change: &PathChange| change.concerns(path);
            self.insert_current(attr_key(path), CachedValue::Attr(known), asked, concerned);
        }
    }

    /// Caches `entries` as the complete directory `path`, unless it is too large. Names that changed since the question
    /// `asked` are left out of its answers.
    pub(crate) fn put_directory(&self, path: &str, entries: Vec<DirEntry>, asked: LookupContext) {
        let Some(directory) = Directory::new(entries, asked.at, asked.trust) else {
            return;
        };
        if !is_cacheable(&asked) || u64::from(directory.weight()) > self.largest_directory() {
            return;
        }
        let directory = Arc::new(directory);
        let mark = |name: &str| directory.mark_changed(name);
        let Some(seq) = self.mark_changes_since(asked.seq, path, mark) else {
            return;
        };
        let (key, what) = (
            directory_key(path),
            CachedValue::Directory(Arc::clone(&directory)),
        );
        self.entries
            .insert(Arc::from(&*key), CacheEntry { what, asked });
        // A change between the check and the insertion found no entry to remove.
        if self.mark_changes_since(seq, path, mark).is_none() {
            self.entries.invalidate(&*key);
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
        let now = Instant::now();
        let group = NameGroup::new(start, page.names, asked, now);
        self.bursts.add_group(dir, group, now, |group| {
            let mark = |name: &str| group.mark_changed(name);
            self.mark_changes_since(asked.seq, dir, mark).is_some()
        });
    }

    /// Calls `mark` for the names in the directory `path` that changed after change `seq` or are being changed, and returns the number of the
    /// last change. `None` means that all of the directory may be outdated, or `mark` returned `false`.
    fn mark_changes_since(
        &self,
        seq: u64,
        path: &str,
        mut mark: impl FnMut(&str) -> bool,
    ) -> Option<u64> {
        let mut spoils = |change: &PathChange| {
            let name = change.path.rsplit('/').next().unwrap_or_default();
            let is_in_it = change::parent(&change.path) == Some(path);
            change.concerns(path) || (is_in_it && !mark(name))
        };
        if self.pending.any(&mut spoils) {
            return None;
        }
        if self.seq() == seq {
            return Some(seq);
        }
        let changes = self.changes.lock();
        let is_spoilt = changes.since(seq)?.any(spoils);
        (!is_spoilt).then(|| changes.seq())
    }

    /// Inserts `what` as the answer to the question `asked`, unless a change since then fulfils `concerned`.
    fn insert_current(
        &self,
        key: &str,
        what: CachedValue,
        asked: LookupContext,
        concerned: impl Fn(&PathChange) -> bool,
    ) {
        if self.changed_since(asked.seq, &concerned) {
            return;
        }
        self.entries
            .insert(Arc::from(key), CacheEntry { what, asked });
        // A change between the check and the insertion found no entry to remove.
        if self.changed_since(asked.seq, &concerned) {
            self.entries.invalidate(key);
        }
    }

    /// Reports whether a pending change, or one after number `seq`, fulfils `concerned`. If there were too many to
    /// remember, it counts as if one did.
    pub(crate) fn changed_since(&self, seq: u64, concerned: impl Fn(&PathChange) -> bool) -> bool {
        // In this order, since a change is logged before it stops being pending.
        self.pending.any(&concerned)
            || (self.seq() != seq
                && self
                    .changes
                    .lock()
                    .since(seq)
                    .is_none_or(|mut news| news.any(concerned)))
    }

    /// Reports whether a change after number `seq` fulfils `concerned`, and there were few enough to remember.
    pub(crate) fn knows_change(&self, seq: u64, concerned: impl Fn(&PathChange) -> bool) -> bool {
        let changes = self.changes.lock();
        changes.since(seq).is_some_and(|mut new| new.any(concerned))
    }

    /// Returns the number of changes after number `seq` that concern `path`; `None` if there were too many to remember.
    pub(crate) fn count_changes(&self, seq: u64, path: &str) -> Option<usize> {
        Some(
            self.changes
                .lock()
                .since(seq)?
                .filter(|change| change.concerns(path))
                .count(),
        )
    }

    /// Reports whether a listing of the directory `path` may be outdated, if it began when `seq` was the last change.
    pub(crate) fn is_listing_outdated(&self, path: &str, seq: u64) -> bool {
        self.changed_since(seq, |change| change.concerns_listing(path))
    }

    /// Returns `attr`, which comes from a listing, with the attributes that it lacks and the cache has for the same
    /// version of `path`.
    // A listing often has fewer attributes than `stat`. Without this, listing a directory would lose those that earlier
    // look-ups have found.
    pub(crate) fn with_cached_attributes(
        &self,
        path: &str,
        generation: u64,
        mut attr: Attr,
    ) -> Attr {
        let Some(entry) = self.entries.get(attr_key(path)) else {
            return attr;
        };
        if let CachedValue::Attr(PathState::Present(old)) = entry.what
            && entry.asked.generation == generation
            && attr.kind == old.kind
            && attr.version == old.version
            && attr.size == old.size
        {
            attr.mode = attr.mode.or(old.mode);
            attr.uid = attr.uid.or(old.uid);
            attr.gid = attr.gid.or(old.gid);
            attr.mtime = attr.mtime.or(old.mtime);
            attr.atime = attr.atime.or(old.atime);
            attr.ctime = attr.ctime.or(old.ctime);
        }
        attr
    }

    /// Forgets everything that `change` concerns. Answers to earlier questions are not cached either.
    pub(crate) fn forget(&self, change: PathChange) {
        // The change is logged before entries are removed. An outdated answer that is inserted after the removal is
        // then recognised by its number.
        self.log_change(&change);
        if let Some(parent) = change::parent(&change.path) {
            self.entries.invalidate(&*directory_key(parent));
        }
        self.forget_entries(change);
    }

    /// Does the same as [`forget`](Self::forget) for a change that this client made at `now`, but keeps what is known
    /// of other names in the directory.
    // A program that creates many files there would otherwise ask the store for each name.
    pub(crate) fn forget_own_change(&self, change: PathChange, now: Instant) {
        self.log_change(&change);
        self.mark_in_parent(&change, now);
        self.forget_entries(change);
    }

    /// Does the same for a directory whose attributes changed, and keeps what is known of its names.
    pub(crate) fn forget_own_times(&self, change: &PathChange, now: Instant) {
        self.number_change(change);
        self.mark_in_parent(change, now);
        self.entries.invalidate(attr_key(&change.path));
    }

    /// Keeps the listing of its directory from answering for the path of `change`.
    fn mark_in_parent(&self, change: &PathChange, now: Instant) {
        if let Some(parent) = change::parent(&change.path) {
            let key = directory_key(parent);
            let name = change.path.rsplit('/').next().unwrap_or_default();
            let stays_valid = self.entries.get(&*key).is_some_and(|entry| {
                matches!(entry.what, CachedValue::Directory(directory)
                    if !directory.valid(now).is_zero() && directory.mark_changed(name))
            });
            if !stays_valid {
                self.entries.invalidate(&*key);
            }
        }
    }

    /// Logs `change`, so that answers to earlier questions are not cached.
    fn log_change(&self, change: &PathChange) {
        self.number_change(change);
        self.bursts.forget(change);
        self.infos.forget(change);
    }

    fn number_change(&self, change: &PathChange) {
        let mut changes = self.changes.lock();
        let seq = changes.push(change.clone());
        // This happens under the lock, so that of two changes at once the later number remains.
        self.seq.store(seq, Ordering::Release);
    }

    /// Removes the entries for the path of `change`, and those below it if it is recursive.
    fn forget_entries(&self, change: PathChange) {
        self.entries.invalidate(attr_key(&change.path));
        self.entries.invalidate(&*directory_key(&change.path));
        if change.path == "/" && change.recursive {
            self.entries.invalidate_all();
        } else if change.recursive {
            let below = directory_key(&change.path);
            let result = self
                .entries
                .invalidate_entries_if(move |key, _| key.starts_with(&*below));
            if result.is_err() {
                // This cannot happen: the cache was built with support for it.
                self.entries.invalidate_all();
            }
        }
    }
}

/// Reports whether the mount's mode allows the answer to be cached at all.
fn is_cacheable(asked: &LookupContext) -> bool {
    asked.trust.mode != MetadataMode::Strict
}

/// Returns the cache key for the attributes of `path`.
fn attr_key(path: &str) -> &str {
    if path == "/" { "" } else { path }
}

/// Returns the cache key for the directory `path`.
fn directory_key(path: &str) -> String {
    if path.ends_with('/') {
        path.to_owned()
    } else {
        format!("{path}/")
    }
}

impl fmt::Debug for MetadataCache {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("MetadataCache")
            .field("default", &self.default)
            .field("entries", &self.entries.entry_count())
            .finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests;
