//! Tracks which directory listings the kernel may have cached, and when it may use them.
//!
//! The kernel caches one listing per directory, whichever handles filled it: each handle that may
//! cache appends the entries it reads if they follow the cached ones. So all handles that may cache
//! at the same time must read the same listing. Otherwise the cache could hold the beginning of one
//! listing and the end of another.

use std::collections::HashMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

use fuser::FopenFlags;
use parking_lot::Mutex;

/// Cached listings are dropped from the kernel this long before they expire. Listings with less
/// than twice this time left are not cached there.
pub(crate) const EXPIRY_MARGIN: Duration = Duration::from_secs(5);

/// The listings by the directory's inode number. A listing is identified by its address: it is
/// immutable, and a changed directory has a new one.
#[derive(Debug)]
pub(crate) struct KernelListings<T> {
    dirs: Mutex<HashMap<u64, KernelListing<T>>>,
}

/// The listing that the kernel may have cached for one directory.
#[derive(Debug)]
struct KernelListing<T> {
    /// The listing that the caching handles read, or read last.
    listing: Weak<T>,
    /// True once the kernel has certainly dropped all earlier listings.
    settled: bool,
    /// Number of open handles that may cache.
    opens: u32,
}

/// Permission of one directory handle to use the kernel's listing cache.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ListingCaching {
    /// The handle neither reads the cache nor fills it. What was cached is dropped.
    No,
    /// The handle fills the cache. What was cached is dropped.
    Fill,
    /// The handle reads the cache, which holds the same listing.
    Keep,
}

impl ListingCaching {
    /// Returns the flags of the reply to an `opendir`.
    pub(crate) const fn open_flags(self) -> FopenFlags {
        match self {
            Self::No => FopenFlags::empty(),
            Self::Fill => FopenFlags::FOPEN_CACHE_DIR,
            Self::Keep => FopenFlags::FOPEN_CACHE_DIR.union(FopenFlags::FOPEN_KEEP_CACHE),
        }
    }
}

impl<T> KernelListings<T> {
    pub(crate) fn new() -> Self {
        Self {
            dirs: Mutex::new(HashMap::new()),
        }
    }

    /// Counts an open of the directory `ino` by a handle that reads `listing`, and returns how it
    /// may use the cache. With [`ListingCaching::No`] the open is not counted.
    pub(crate) fn open(&self, ino: u64, listing: &Arc<T>) -> ListingCaching {
        let mut dirs = self.dirs.lock();
        // The kernel drops its cached listing when it handles the answer to an open, and it may
        // handle the answer to a later open first. So `Keep` is returned only after
        // `confirm_dropped`.
        let dir = dirs.entry(ino).or_insert_with(KernelListing::new);
        if dir.is_listing(listing) {
            dir.opens += 1;
            return if dir.settled {
                ListingCaching::Keep
            } else {
                ListingCaching::Fill
            };
        }
        // The kernel caches one listing for each directory, and other handles still read an older
        // one from it.
        if dir.opens > 0 {
            return ListingCaching::No;
        }
        *dir = KernelListing {
            listing: Arc::downgrade(listing),
            settled: false,
            opens: 1,
        };
        ListingCaching::Fill
    }

    /// Notes that the kernel has dropped earlier listings. It has when entries are requested
    /// through a handle that was opened with [`ListingCaching::Fill`]: it requests none before it
    /// has handled the answer to the open.
    pub(crate) fn confirm_dropped(&self, ino: u64, listing: &Arc<T>) {
        let mut dirs = self.dirs.lock();
        if let Some(dir) = dirs.get_mut(&ino).filter(|dir| dir.is_listing(listing)) {
            dir.settled = true;
        }
    }

    /// Lets a handle that reads the directory from the start again continue with the listing `new`
    /// instead of `old`. Returns false if other handles may cache: they need the old one.
    pub(crate) fn replace(&self, ino: u64, old: &Arc<T>, new: &Arc<T>) -> bool {
        let mut dirs = self.dirs.lock();
        match dirs.get_mut(&ino) {
            // The kernel requests the start again only after it has dropped its cached entries, so
            // from here on it caches entries of the new listing alone.
            Some(dir) if dir.is_listing(old) && dir.opens == 1 => {
                dir.listing = Arc::downgrade(new);
                true
            }
            _ => false,
        }
    }

    /// Counts the release of an open that [`open`](Self::open) counted.
    pub(crate) fn release(&self, ino: u64) {
        if let Some(dir) = self.dirs.lock().get_mut(&ino) {
            dir.opens = dir.opens.saturating_sub(1);
        }
    }

    /// Forgets the directory `ino`, as the kernel did.
    pub(crate) fn forget(&self, ino: u64) {
        self.dirs.lock().remove(&ino);
    }

    /// Returns the directories that are open with a listing for which `is_over` returns true. Their
    /// handles could continue to read it from the kernel's cache.
    pub(crate) fn open_dirs_where(&self, mut is_over: impl FnMut(&T) -> bool) -> Vec<u64> {
        let dirs = self.dirs.lock();
        let open = dirs.iter().filter(|(_, dir)| dir.opens > 0);
        // No handle reads a listing that has been freed, so the cached copy is obsolete.
        open.filter(|(_, dir)| dir.listing.upgrade().is_none_or(|it| is_over(&it)))
            .map(|(ino, _)| *ino)
            .collect()
    }
}

impl<T> KernelListing<T> {
    const fn new() -> Self {
        Self {
            listing: Weak::new(),
            settled: false,
            opens: 0,
        }
    }

    /// Reports whether this is the listing `listing`.
    fn is_listing(&self, listing: &Arc<T>) -> bool {
        std::ptr::eq(self.listing.as_ptr(), Arc::as_ptr(listing))
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const DIR: u64 = 7;

    #[test]
    fn a_listing_is_kept_once_the_kernel_has_requested_its_entries() {
        let dirs = KernelListings::new();
        let listing = Arc::new(());
        assert_eq!(dirs.open(DIR, &listing), ListingCaching::Fill);
        assert_eq!(dirs.open(DIR, &listing), ListingCaching::Fill);
        dirs.confirm_dropped(DIR, &listing);
        assert_eq!(dirs.open(DIR, &listing), ListingCaching::Keep);
        for _ in 0..3 {
            dirs.release(DIR);
        }
        assert_eq!(dirs.open(DIR, &listing), ListingCaching::Keep);
        dirs.forget(DIR);
        assert_eq!(dirs.open(DIR, &listing), ListingCaching::Fill);
    }

    #[test]
    fn a_new_listing_is_cached_when_no_handle_reads_the_old_one() {
        let dirs = KernelListings::new();
        let (old, new) = (Arc::new(1), Arc::new(2));
        assert_eq!(dirs.open(DIR, &old), ListingCaching::Fill);
        dirs.confirm_dropped(DIR, &old);
        assert_eq!(dirs.open(DIR, &new), ListingCaching::No);
        assert_eq!(dirs.open_dirs_where(|listing| *listing == 1), [DIR]);
        dirs.release(DIR);
        assert!(dirs.open_dirs_where(|_| true).is_empty());
        assert_eq!(dirs.open(DIR, &new), ListingCaching::Fill);
        // A late confirmation for the old listing does not count for the new one.
        dirs.confirm_dropped(DIR, &old);
        assert_eq!(dirs.open(DIR, &new), ListingCaching::Fill);
    }

    #[test]
    fn a_single_handle_continues_with_a_new_listing() {
        let dirs = KernelListings::new();
        let (old, new) = (Arc::new(1), Arc::new(2));
        dirs.open(DIR, &old);
        dirs.open(DIR, &old);
        assert!(!dirs.replace(DIR, &old, &new));
        dirs.release(DIR);
        assert!(dirs.replace(DIR, &old, &new));
        assert_eq!(dirs.open(DIR, &old), ListingCaching::No);
    }

    /// A step of the kernel or the client. The kernel handles the answers to opens in any order.
    /// From then on the handle reads one entry after the other.
    #[derive(Debug, Clone)]
    enum Step {
        /// Opens the directory with the client's current listing.
        Open,
        /// The client gets a new listing.
        Change,
        /// The kernel handles one of the pending answers.
        Answer(usize),
        /// One of the open handles reads its next entry.
        Read(usize),
        /// One of the open handles is closed.
        Close(usize),
    }

    fn steps() -> impl Strategy<Value = Vec<Step>> {
        let step = prop_oneof![
            3 => Just(Step::Open),
            1 => Just(Step::Change),
            3 => any::<usize>().prop_map(Step::Answer),
            8 => any::<usize>().prop_map(Step::Read),
            2 => any::<usize>().prop_map(Step::Close),
        ];
        prop::collection::vec(step, 1..150)
    }

    /// A directory handle of the kernel, or the answer that will open it.
    #[derive(Debug)]
    struct Handle {
        listing: Arc<u32>,
        caching: ListingCaching,
        at: usize,
        settled: bool,
    }

    const ENTRIES: usize = 3;

    proptest! {
        #[test]
        fn a_handle_reads_entries_of_its_own_listing_only(steps in steps()) {
            let dirs = KernelListings::new();
            let mut now = Arc::new(0);
            let mut answers: Vec<Handle> = Vec::new();
            let mut open: Vec<Handle> = Vec::new();
            // The listing of each entry in the kernel's cache.
            let mut cache: Vec<u32> = Vec::new();
            for step in steps {
                match step {
                    Step::Change => now = Arc::new(*now + 1),
                    Step::Open => answers.push(Handle {
                        caching: dirs.open(DIR, &now),
                        listing: Arc::clone(&now),
                        at: 0,
                        settled: false,
                    }),
                    Step::Answer(at) if !answers.is_empty() => {
                        let handle = answers.swap_remove(at % answers.len());
                        if handle.caching != ListingCaching::Keep {
                            cache.clear();
                        }
                        open.push(handle);
                    }
                    Step::Read(at) if !open.is_empty() => {
                        let count = open.len();
                        let handle = &mut open[at % count];
                        let number = handle.at % ENTRIES;
                        handle.at += 1;
                        let caches = handle.caching != ListingCaching::No;
                        if caches && let Some(cached) = cache.get(number) {
                            prop_assert_eq!(*cached, *handle.listing);
                            continue;
                        }
                        if handle.caching == ListingCaching::Fill && !handle.settled {
                            dirs.confirm_dropped(DIR, &handle.listing);
                            handle.settled = true;
                        }
                        if caches && cache.len() == number {
                            cache.push(*handle.listing);
                        }
                    }
                    Step::Close(at) if !open.is_empty() => {
                        let handle = open.swap_remove(at % open.len());
                        if handle.caching != ListingCaching::No {
                            dirs.release(DIR);
                        }
                    }
                    Step::Answer(_) | Step::Read(_) | Step::Close(_) => {}
                }
            }
        }
    }
}
