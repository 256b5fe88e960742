//! Recent read failures, so that one call of an application does not wait for the same failure
//! twice.
//!
//! When a readahead fails, the kernel requests the page that the reader waits for once more, and
//! that wait cannot be interrupted (Linux, mm/filemap.c: `filemap_read_folio`). The second request
//! gets the answer of the first. The thread's next call is a new attempt.

use std::collections::{HashMap, HashSet};
use std::ops::Range;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use fuser::Errno;
use parking_lot::Mutex;

/// Time within which other threads that waited for the same pages repeat the request after a
/// failure.
const WAITER_WINDOW: Duration = Duration::from_millis(250);

/// The latest failed read of each file, by inode number.
#[derive(Debug)]
pub(crate) struct FailedReads {
    /// The longest time that one call may take. The thread whose read failed repeats its request
    /// within that time.
    deadline: Duration,
    by_ino: Mutex<HashMap<u64, FailedRead>>,
    /// Number of entries in the map: most reads see 0 and take no lock.
    count: AtomicUsize,
    /// A recent time, and the files whose reads have got ESTALE since.
    stale: Mutex<Option<(Instant, HashSet<u64>)>>,
}

/// A read that failed.
#[derive(Debug)]
struct FailedRead {
    range: Range<u64>,
    errno: Errno,
    at: Instant,
    /// The thread that sent the read.
    tid: u32,
    /// Threads that have received this errno for their second request.
    repeated_to: Vec<u32>,
}

impl FailedReads {
    /// `deadline` is the longest time that one call may take.
    pub(crate) fn new(deadline: Duration) -> Self {
        Self {
            deadline,
            by_ino: Mutex::new(HashMap::new()),
            count: AtomicUsize::new(0),
            stale: Mutex::default(),
        }
    }

    /// Records that the read of `range` by the thread `tid` failed with `errno`.
    pub(crate) fn note(&self, ino: u64, range: Range<u64>, errno: Errno, tid: u32, now: Instant) {
        let mut failures = self.by_ino.lock();
        failures.retain(|_, failure| now.saturating_duration_since(failure.at) < self.deadline);
        let failure = FailedRead {
            range,
            errno,
            at: now,
            tid,
            repeated_to: Vec::new(),
        };
        failures.insert(ino, failure);
        self.count.store(failures.len(), Ordering::Relaxed);
    }

    /// Records that a read of `ino` got ESTALE. Returns false if an earlier one may belong to the
    /// same call.
    pub(crate) fn note_stale(&self, ino: u64, now: Instant) -> bool {
        let mut stale = self.stale.lock();
        stale.take_if(|(since, _)| now.saturating_duration_since(*since) >= self.deadline);
        let (_, files) = stale.get_or_insert_with(|| (now, HashSet::new()));
        files.insert(ino)
    }

    /// Returns the errno to answer if the read at `offset` only repeats one that just failed,
    /// `None` for a new read.
    pub(crate) fn answer_to_repeat(&self, ino: u64, offset: u64, tid: u32) -> Option<Errno> {
        match self.count.load(Ordering::Relaxed) {
            0 => None,
            _ => self.answer_to_repeat_at(ino, offset, tid, Instant::now()),
        }
    }

    /// Does the same at the time `now`.
    fn answer_to_repeat_at(&self, ino: u64, offset: u64, tid: u32, now: Instant) -> Option<Errno> {
        let mut failures = self.by_ino.lock();
        let failure = failures.get_mut(&ino)?;
        let age = now.saturating_duration_since(failure.at);
        let limit = if tid == failure.tid {
            self.deadline
        } else {
            WAITER_WINDOW
        };
        // The kernel repeats a request once. What the thread requests after that belongs to a new
        // call, which gets a new attempt.
        if age >= limit || !failure.range.contains(&offset) || failure.repeated_to.contains(&tid) {
            return None;
        }
        failure.repeated_to.push(tid);
        Some(failure.errno)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const DEADLINE: Duration = Duration::from_secs(30);

    fn failed(now: Instant) -> FailedReads {
        let failures = FailedReads::new(DEADLINE);
        failures.note(7, 4096..8192, Errno::EIO, 1, now);
        failures
    }

    #[test]
    fn the_second_request_of_a_call_gets_the_errno_of_the_first() {
        let now = Instant::now();
        let failures = failed(now);
        assert!(
            failures.answer_to_repeat_at(7, 0, 1, now).is_none(),
            "another page"
        );
        assert!(
            failures.answer_to_repeat_at(8, 4096, 1, now).is_none(),
            "another file"
        );
        let late = now + DEADLINE / 2;
        assert!(failures.answer_to_repeat_at(7, 4096, 1, late).is_some());
        assert!(
            failures.answer_to_repeat_at(7, 4096, 1, late).is_none(),
            "a new call"
        );
        assert!(
            failed(now)
                .answer_to_repeat_at(7, 4096, 1, now + DEADLINE)
                .is_none()
        );
    }

    #[test]
    fn other_threads_that_waited_for_the_page_get_the_same_errno() {
        let now = Instant::now();
        let failures = failed(now);
        assert!(
            failures
                .answer_to_repeat_at(7, 5000, 2, now + WAITER_WINDOW / 2)
                .is_some()
        );
        assert!(
            failures
                .answer_to_repeat_at(7, 5000, 2, now + WAITER_WINDOW / 2)
                .is_none()
        );
        assert!(
            failures
                .answer_to_repeat_at(7, 5000, 3, now + WAITER_WINDOW)
                .is_none()
        );
    }

    #[test]
    fn a_stale_file_counts_once_within_the_time_of_a_call() {
        let deadline = Duration::from_secs(30);
        let reads = FailedReads::new(deadline);
        let now = Instant::now();
        let counted = [1, 2, 1].map(|ino| reads.note_stale(ino, now));
        assert_eq!(counted, [true, true, false]);
        assert!(reads.note_stale(1, now + deadline));
    }
}
