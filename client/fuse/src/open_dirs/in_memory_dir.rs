//! An open directory whose complete listing is in the client's memory.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Instant;

use futures::TryStreamExt;
use millpond_client::{ChangeMark, ClientError, Directory, FileSystem};
use parking_lot::Mutex;

use crate::kernel_cache::kernel_listings::{EXPIRY_MARGIN, KernelListings, ListingCaching};

/// A directory handle that reads one listing, and after a rewind possibly a newer one.
#[derive(Debug)]
pub(crate) struct InMemoryDir {
    ino: u64,
    listing: Mutex<Arc<Directory>>,
    /// The path of the listing, and a moment before it was taken.
    origin: Mutex<(String, ChangeMark)>,
    /// True if the kernel may cache what this handle reads. Such a handle is counted in
    /// [`KernelListings`].
    caches: bool,
    /// Set until the first request, which proves that the kernel has dropped earlier listings.
    unconfirmed: AtomicBool,
}

impl InMemoryDir {
    /// Opens the directory `ino` with `listing` from `origin`. Also returns whether the kernel may cache it;
    /// never if `may_cache` is false.
    pub(crate) fn open(
        kernel: &KernelListings<Directory>,
        ino: u64,
        listing: Arc<Directory>,
        origin: (String, ChangeMark),
        may_cache: bool,
    ) -> (Self, ListingCaching) {
        let caching = if may_cache && listing.valid(Instant::now()) >= 2 * EXPIRY_MARGIN {
            kernel.open(ino, &listing)
        } else {
            ListingCaching::No
        };
        let whole = Self {
            ino,
            listing: Mutex::new(listing),
            origin: Mutex::new(origin),
            caches: caching != ListingCaching::No,
            unconfirmed: AtomicBool::new(caching == ListingCaching::Fill),
        };
        (whole, caching)
    }

    /// Returns the listing to continue with. Called for each request, because the first one
    /// confirms that the kernel has dropped earlier listings.
    pub(crate) fn listing(&self, kernel: &KernelListings<Directory>) -> Arc<Directory> {
        let listing = Arc::clone(&self.listing.lock());
        if self.unconfirmed.swap(false, Ordering::Relaxed) {
            kernel.confirm_dropped(self.ino, &listing);
        }
        listing
    }

    /// Returns the listing for a read from the first entry, and whether it was in memory. Takes a
    /// newer one if there is one, and lists the directory if the last listing has expired. Keeps
    /// the old one while other handles have the kernel cache it.
    ///
    /// # Errors
    /// The errors of [`FileSystem::pages`].
    pub(crate) async fn listing_from_start(
        &self,
        kernel: &KernelListings<Directory>,
        fs: &FileSystem,
        path: &str,
    ) -> Result<(Arc<Directory>, bool), ClientError> {
        // Called only to confirm that the kernel has dropped earlier listings.
        let _ = self.listing(kernel);
        let mark = fs.metadata().change_mark();
        let mut fresh = fs.list_cached(path);
        let at_hand = fresh.is_some();
        if !at_hand {
            // The pages are not needed here. Reading them to the end puts the whole listing into
            // the client's cache.
            let mut pages = fs.pages(path);
            while pages.try_next().await?.is_some() {}
            fresh = fs.list_cached(path);
        }
        let mut listing = self.listing.lock();
        if let Some(fresh) = fresh
            && !Arc::ptr_eq(&fresh, &listing)
            && (!self.caches || kernel.replace(self.ino, &listing, &fresh))
        {
            *listing = fresh;
            *self.origin.lock() = (path.to_owned(), mark);
        }
        Ok((Arc::clone(&listing), at_hand))
    }

    /// Reports whether an entry has changed since the listing was taken.
    pub(crate) fn is_outdated(&self, fs: &FileSystem) -> bool {
        let (path, mark) = &*self.origin.lock();
        fs.metadata().has_listing_changed_since(*mark, path)
    }

    /// Counts the close of the handle.
    pub(crate) fn release(&self, kernel: &KernelListings<Directory>) {
        if self.caches {
            kernel.release(self.ino);
        }
    }
}
