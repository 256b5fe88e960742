//! Stops the threads of a session between two requests.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use parking_lot::{Condvar, Mutex};

/// A gate that each thread of the session passes after each request.
#[derive(Debug, Default)]
pub(crate) struct SessionGate {
    /// Number of threads of the session.
    threads: usize,
    is_closed: AtomicBool,
    /// Number of threads that wait at the gate.
    waiting: Mutex<usize>,
    changed: Condvar,
}

impl SessionGate {
    pub(crate) fn new(threads: usize) -> Self {
        Self {
            threads,
            ..Self::default()
        }
    }

    pub(crate) const fn threads(&self) -> usize {
        self.threads
    }

    /// Returns at once if the gate is open, and otherwise when it is opened.
    pub(crate) fn pass(&self) {
        if !self.is_closed.load(Ordering::Relaxed) {
            return;
        }
        let mut waiting = self.waiting.lock();
        *waiting += 1;
        self.changed.notify_all();
        let is_closed = |_: &mut usize| self.is_closed.load(Ordering::Relaxed);
        self.changed.wait_while(&mut waiting, is_closed);
        *waiting -= 1;
    }

    /// Stops each thread after its next request.
    pub(crate) fn close(&self) {
        self.is_closed.store(true, Ordering::Relaxed);
    }

    /// Lets the threads go on.
    pub(crate) fn open(&self) {
        // Under the lock, so that no thread misses the signal between its check and its wait.
        let _waiting = self.waiting.lock();
        self.is_closed.store(false, Ordering::Relaxed);
        self.changed.notify_all();
    }

    /// Returns the number of threads that wait.
    pub(crate) fn waiting(&self) -> usize {
        *self.waiting.lock()
    }

    /// Blocks until all threads wait at the gate. Returns false if that takes longer than `limit`.
    pub(crate) fn wait_for_all(&self, limit: Duration) -> bool {
        let mut waiting = self.waiting.lock();
        let are_missing = |waiting: &mut usize| *waiting < self.threads;
        !self
            .changed
            .wait_while_for(&mut waiting, are_missing, limit)
            .timed_out()
    }
}
