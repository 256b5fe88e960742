//! Bounds the memory that all searches of a process take together. A node runs up to 16 jobs.
//!
//! Nobody waits for room: a search without it works in smaller batches, which costs more requests,
//! or sends fewer of them at a time.

use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

/// The bytes that no [`Room`] has taken.
static SPARE: AtomicUsize = AtomicUsize::new(24 << 20);

/// Most directories that one search lists, and paths that it looks up, at a time.
pub(super) const PARALLEL_REQUESTS: usize = 32;

/// Most paths that the answer to one request adds to a queue: a page of a listing.
const PAGE_PATHS: usize = 1000;

/// Number of paths beyond which a queue is long, however much room is left.
pub(super) const LONG_QUEUE: usize = 16 * PAGE_PATHS;

/// Number of places for paths that all queues share.
const ALL_PATHS: usize = 128 * PAGE_PATHS;

/// Returns the places for paths that no [`QueueRoom`] has taken.
#[cfg(not(test))]
fn spare_paths() -> &'static AtomicUsize {
    static SPARE_PATHS: AtomicUsize = AtomicUsize::new(ALL_PATHS);
    &SPARE_PATHS
}

/// Returns the places of this test's thread, so that tests beside it do not change its requests.
#[cfg(test)]
fn spare_paths() -> &'static AtomicUsize {
    thread_local! {
        static SPARE_PATHS: &'static AtomicUsize = Box::leak(Box::new(AtomicUsize::new(ALL_PATHS)));
    }
    SPARE_PATHS.with(|spare| *spare)
}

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
        let fits = self.spare.try_update(Relaxed, Relaxed, take).is_ok();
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

/// The room for the paths that one search has found and has yet to visit, and for those that its
/// requests may bring. Dropping it gives that back.
///
/// While its queue is long, a search visits the paths of a page before it reads the next one. So the
/// queue grows with the depth of the tree, and not with its size.
#[derive(Debug)]
pub(super) struct QueueRoom {
    spare: &'static AtomicUsize,
    /// The requests that may run whatever the others take.
    own_requests: usize,
    taken: usize,
    /// True if the last request did not get room.
    is_cramped: bool,
}

impl QueueRoom {
    pub(super) fn new(own_requests: usize) -> Self {
        Self {
            spare: spare_paths(),
            own_requests,
            taken: 0,
            is_cramped: false,
        }
    }

    /// Returns the room of a search to which the others leave nothing.
    #[cfg(test)]
    pub(super) fn cramped() -> Self {
        static NOTHING: AtomicUsize = AtomicUsize::new(0);
        let mut room = Self::new(1);
        room.spare = &NOTHING;
        room
    }

    /// Reports whether a further request may start beside `queued` paths and `running` requests, and
    /// takes the room for all of them.
    pub(super) fn admits(&mut self, queued: usize, running: usize) -> bool {
        if running >= PARALLEL_REQUESTS {
            return false;
        }
        let wanted = queued + (running + 1) * PAGE_PATHS;
        let resize = |spare: usize| (spare + self.taken).checked_sub(wanted);
        self.is_cramped = self.spare.try_update(Relaxed, Relaxed, resize).is_err();
        if !self.is_cramped {
            self.taken = wanted;
        }
        !self.is_cramped || running < self.own_requests
    }

    /// Reports whether a queue of `queued` paths is long.
    pub(super) const fn is_long(&self, queued: usize) -> bool {
        queued > if self.is_cramped { 0 } else { LONG_QUEUE }
    }
}

impl Drop for QueueRoom {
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

    #[test]
    fn a_search_runs_all_its_requests_until_others_take_their_room() {
        static SPARE: AtomicUsize = AtomicUsize::new(40 * PAGE_PATHS);
        let room = || {
            let mut room = QueueRoom::new(2);
            room.spare = &SPARE;
            room
        };
        let requests = |room: &mut QueueRoom| (0..).take_while(|n| room.admits(0, *n)).count();
        let mut all = [room(), room(), room()];
        assert_eq!(all.each_mut().map(requests), [PARALLEL_REQUESTS, 8, 2]);
        assert!(!all[0].is_long(1) && all[2].is_long(1));
        drop(all);
        assert_eq!(SPARE.load(Relaxed), 40 * PAGE_PATHS);
    }
}
