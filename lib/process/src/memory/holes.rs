//! Notices when the heap and the huge pages should give memory to each other.
//!
//! Neither can use what the other has freed. When long files replace short ones in a cache, or short
//! ones long ones, the process would hold the memory of both.

use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;

use super::recycler::MAPPED;

/// Smaller buffers are too frequent for a counter that all threads share.
const SMALLEST: usize = 16 << 10;

/// Most bytes that one side takes before the other gives back what it has freed.
const TOLERATED: usize = 16 << 20;

/// An estimate of the bytes that were freed in the heap and not used again.
pub(super) struct HeapHoles(AtomicUsize);

impl HeapHoles {
    pub(super) const fn new() -> Self {
        Self(AtomicUsize::new(0))
    }

    /// Counts a freed buffer of `size` bytes.
    pub(super) fn count_freed(&self, size: usize) {
        if (SMALLEST..MAPPED).contains(&size) {
            self.0.fetch_add(size, Relaxed);
        }
    }

    /// Counts a new buffer of `size` bytes. Returns `true` if the caller must trim the heap first.
    pub(super) fn count_new(&self, size: usize) -> bool {
        if (SMALLEST..MAPPED).contains(&size) {
            self.0
                .update(Relaxed, Relaxed, |holes| holes.saturating_sub(size));
        }
        size >= MAPPED && self.0.load(Relaxed) > TOLERATED && self.0.swap(0, Relaxed) > TOLERATED
    }
}

/// The bytes by which the heap has grown since its last low, or since huge pages gave way to it.
pub(super) struct HeapGrowth(AtomicUsize);

impl HeapGrowth {
    pub(super) const fn new() -> Self {
        Self(AtomicUsize::new(0))
    }

    /// Counts a freed buffer of `size` bytes.
    pub(super) fn count_freed(&self, size: usize) {
        if size >= SMALLEST {
            self.0
                .update(Relaxed, Relaxed, |grown| grown.saturating_sub(size));
        }
    }

    /// Counts a new buffer of `size` bytes. Returns the bytes of kept huge pages that have to go now.
    pub(super) fn count_new(&self, size: usize) -> Option<usize> {
        let is_due = size >= SMALLEST && self.0.fetch_add(size, Relaxed) + size > TOLERATED;
        is_due.then(|| self.0.swap(0, Relaxed))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn huge_pages_give_way_only_to_a_heap_that_grows() {
        let growth = HeapGrowth::new();
        for _ in 0..1000 {
            assert_eq!(growth.count_new(400 << 10), None);
            growth.count_freed(400 << 10);
        }
        let given: usize = (0..258).filter_map(|_| growth.count_new(128 << 10)).sum();
        assert_eq!(given, 258 * (128 << 10));
    }

    #[test]
    fn the_heap_is_trimmed_only_when_large_buffers_replace_small_ones() {
        let holes = HeapHoles::new();
        for _ in 0..1000 {
            holes.count_freed(128 << 10);
            assert!(!holes.count_new(128 << 10) && !holes.count_new(1 << 20));
        }
        (0..200).for_each(|_| holes.count_freed(128 << 10));
        assert!(holes.count_new(1 << 20));
        assert!(!holes.count_new(1 << 20));
    }
}
