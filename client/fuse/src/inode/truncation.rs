//! Keeps readers from finding zeros in a file that is being truncated.
//!
//! The kernel fills the rest of a page with zeros when a read ends early, and normally takes that
//! for the end of the file. During a truncation it keeps its old size instead, and returns the zeros
//! as data. So such a read is answered only when the kernel has the new size.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

/// Time within which the kernel handles an answer that contains a new size.
pub(crate) const ANSWER_TIME: Duration = Duration::from_millis(100);

/// Interval at which a waiting read checks the truncation.
const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// The latest truncation of one inode. The kernel runs one at a time.
#[derive(Debug, Default)]
pub(crate) struct Truncation {
    /// False if the kernel surely has the size. Lets reads and writes go without a lock.
    is_unconfirmed: AtomicBool,
    latest: Mutex<Request>,
}

#[derive(Debug, Default)]
struct Request {
    /// Counts the truncations of the inode.
    number: u64,
    /// The calling thread, or 0 if it is unknown.
    tid: u32,
    answered: Option<Instant>,
}

impl Truncation {
    /// Records that the thread `tid` has asked for another size.
    pub(crate) fn begin(&self, tid: u32) {
        let mut latest = self.latest.lock();
        *latest = Request {
            number: latest.number + 1,
            tid,
            answered: None,
        };
        self.is_unconfirmed.store(true, Ordering::SeqCst);
    }

    /// Records that the request is about to be answered.
    pub(crate) fn note_answer(&self) {
        self.latest.lock().answered = Some(Instant::now());
    }

    /// Records a write. The kernel sends none until it has taken the size from an answer.
    pub(crate) fn note_write(&self) {
        if self.is_unconfirmed.load(Ordering::SeqCst) && self.latest.lock().answered.is_some() {
            self.is_unconfirmed.store(false, Ordering::SeqCst);
        }
    }

    /// Returns the number of the truncation for which a short read of the thread `tid` has to wait.
    pub(crate) fn pending_for(&self, tid: u32) -> Option<u64> {
        if !self.is_unconfirmed.load(Ordering::SeqCst) {
            return None;
        }
        let latest = self.latest.lock();
        // A thread that reads has returned from its own truncation.
        let is_own = tid != 0 && tid == latest.tid;
        if latest
            .answered
            .is_some_and(|at| is_own || at.elapsed() >= ANSWER_TIME)
        {
            self.is_unconfirmed.store(false, Ordering::SeqCst);
            return None;
        }
        Some(latest.number)
    }

    /// Waits until the kernel has the size that the truncation `number` has set, or a later one.
    pub(crate) async fn wait_for(&self, number: u64) {
        while self.pending_for(0) == Some(number) {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const WRITER: u32 = 7;
    const READER: u32 = 8;

    #[tokio::test(start_paused = true)]
    async fn a_short_read_waits_until_the_kernel_has_handled_the_answer() {
        let truncation = Truncation::default();
        assert_eq!(truncation.pending_for(READER), None);
        truncation.begin(WRITER);
        tokio::time::sleep(10 * ANSWER_TIME).await;
        let number = truncation.pending_for(READER).unwrap();
        truncation.note_answer();
        let answered = Instant::now();
        truncation.wait_for(number).await;
        assert_eq!(answered.elapsed(), ANSWER_TIME);
    }

    #[tokio::test(start_paused = true)]
    async fn no_read_waits_once_the_truncating_program_has_gone_on() {
        let proofs: [fn(&Truncation); 2] = [Truncation::note_write, |truncation| {
            assert_eq!(truncation.pending_for(WRITER), None);
        }];
        for prove in proofs {
            let truncation = Truncation::default();
            truncation.begin(WRITER);
            truncation.note_answer();
            assert!(truncation.pending_for(READER).is_some());
            prove(&truncation);
            assert_eq!(truncation.pending_for(READER), None);
        }
    }
}
