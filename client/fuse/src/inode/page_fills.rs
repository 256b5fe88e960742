//! Finds the writes that the kernel's pages may have missed.
//!
//! The kernel copies a write into its pages before it sends it. If the mount drops those pages in
//! between, another thread can fill them again from a draft that lacks the write.

use std::ops::Range;
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::Mutex;
use rangemap::RangeMap;

/// Stands for an unknown thread, as in the kernel's requests.
const ANY_THREAD: u32 = 0;

/// Most ranges that are told apart.
const MAX_RANGES: usize = 4096;

/// The pages of one file that were filled since its last write through the page cache.
#[derive(Debug, Default)]
pub(crate) struct PageFills {
    /// True once the mount has dropped pages of the open file. Until then nothing is recorded.
    is_watched: AtomicBool,
    /// The thread that has last filled each range.
    threads: Mutex<RangeMap<u64, u32>>,
}

impl PageFills {
    /// Begins to record, because pages are about to be dropped.
    pub(super) fn watch(&self) {
        self.is_watched.store(true, Ordering::SeqCst);
    }

    /// Ends that, because the last handle is closed.
    pub(super) fn forget(&self) {
        if self.is_watched.swap(false, Ordering::SeqCst) {
            self.threads.lock().clear();
        }
    }

    /// Records that the thread `tid` fills the pages of `bytes`. Call it before they are read.
    pub(crate) fn note(&self, bytes: Range<u64>, tid: u32) {
        if !self.is_watched.load(Ordering::SeqCst) || bytes.is_empty() {
            return;
        }
        let mut threads = self.threads.lock();
        threads.insert(bytes, tid);
        if threads.len() > MAX_RANGES {
            threads.insert(0..u64::MAX, ANY_THREAD);
        }
    }

    /// Reports whether pages may lack the `bytes` that the thread `tid` has just written to the
    /// draft. The kernel sends one write at a time, so the fills until now cannot miss a later one.
    pub(crate) fn may_have_missed(&self, bytes: &Range<u64>, tid: u32) -> bool {
        if !self.is_watched.load(Ordering::SeqCst) {
            return false;
        }
        let threads = std::mem::take(&mut *self.threads.lock());
        let mut fillers = threads.overlapping(bytes).map(|(_, filler)| *filler);
        fillers.any(|filler| filler != tid || filler == ANY_THREAD)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_another_threads_fill_of_dropped_pages_can_miss_a_write() {
        let fills = PageFills::default();
        let is_missed = |filled: Range<u64>, filler| {
            fills.note(filled, filler);
            fills.may_have_missed(&(10..20), 7)
        };
        assert!(!is_missed(0..4096, 8), "no pages were dropped");
        fills.watch();
        assert!(!is_missed(0..4096, 7), "a program reads, then writes");
        assert!(!is_missed(4096..8192, 8));
        assert!(is_missed(0..4096, 8));
        assert!(!fills.may_have_missed(&(10..20), 7), "the next write");
    }
}
