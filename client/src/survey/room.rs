//! Bounds the memory that all searches of a process take together. A node runs up to 16 jobs.
//!
//! Nobody waits for room: a search without it works in smaller batches, which costs more requests.

use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

/// The bytes that no [`Room`] has taken.
static SPARE: AtomicUsize = AtomicUsize::new(24 << 20);

/// The memory of one batch or set. Dropping it gives that back.
#[derive(Debug)]
pub(super) struct Room {
    spare: &'static AtomicUsize,
    /// The bytes that it may still use without taking any.
    own: usize,
    taken: usize,
}

impl Room {
    /// Returns a room that has `own` bytes whatever the others take.
    pub(super) fn new(own: usize) -> Self {
        Self {
            spare: &SPARE,
            own,
            taken: 0,
        }
    }

    /// Counts `bytes` more, and reports whether there was room for them.
    pub(super) fn add(&mut self, bytes: usize) -> bool {
        if let Some(left) = self.own.checked_sub(bytes) {
            self.own = left;
            return true;
        }
        let take = |spare: usize| spare.checked_sub(bytes);
        let fits = self.spare.fetch_update(Relaxed, Relaxed, take).is_ok();
        if fits {
            self.taken += bytes;
        }
        fits
    }
}

impl Drop for Room {
    fn drop(&mut self) {
        self.spare.fetch_add(self.taken, Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rooms_share_the_spare_bytes_and_keep_their_own() {
        static SPARE: AtomicUsize = AtomicUsize::new(100);
        let room = || Room {
            spare: &SPARE,
            own: 10,
            taken: 0,
        };
        let mut first = room();
        let mut second = room();
        assert!(first.add(100));
        assert!(second.add(10));
        assert!(!second.add(1));
        drop(first);
        assert!(second.add(100));
    }
}
