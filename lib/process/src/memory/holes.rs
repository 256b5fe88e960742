//! Counts the holes that freed buffers leave in the heap.
//!
//! Large buffers do not come from the heap, and cannot fill its holes. When long files replace short ones in a cache, the
//! process would hold the memory of both until the heap is trimmed.

use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;

use super::recycler::MAPPED;

/// Smaller buffers are too frequent for a counter that all threads share.
const SMALLEST: usize = 16 << 10;

/// Most bytes of holes that stay beside new large buffers.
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

#[cfg(test)]
mod tests {
    use super::*;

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
