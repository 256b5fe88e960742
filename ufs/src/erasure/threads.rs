//! The threads of one disk. Every system call on a disk runs there, `close` included, so a disk
//! that hangs blocks neither the others nor the runtime and its shutdown.

use std::collections::VecDeque;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use parking_lot::{Condvar, Mutex, MutexGuard};
use tokio::sync::oneshot;

/// Most threads of a disk.
const MAX_THREADS: usize = 16;

/// Most calls that wait for a thread.
const MAX_WAITING: usize = 4096;

/// Time after which an idle thread ends.
const IDLE_TIMEOUT: Duration = Duration::from_secs(5);

/// Threads that start on demand.
#[derive(Default)]
pub(super) struct DiskThreads {
    queue: Mutex<Queue>,
    has_work: Condvar,
    /// Calls that were given up and have not returned.
    overdue: AtomicUsize,
}

#[derive(Default)]
struct Queue {
    jobs: VecDeque<Box<dyn FnOnce() + Send>>,
    threads: usize,
}

/// A call that both its caller and its thread refer to.
pub(super) struct Ticket {
    threads: Arc<DiskThreads>,
    is_overdue: AtomicBool,
}

impl DiskThreads {
    /// Reports whether a call that was given up has still not returned.
    pub(super) fn hangs(&self) -> bool {
        self.overdue.load(Ordering::Relaxed) > 0
    }

    /// Queues `job`, which is skipped if the receiver is dropped before it starts.
    pub(super) fn call<T: Send + 'static>(
        self: &Arc<Self>,
        job: impl FnOnce() -> io::Result<T> + Send + 'static,
    ) -> (Arc<Ticket>, oneshot::Receiver<io::Result<T>>) {
        let (sender, receiver) = oneshot::channel();
        let ticket = Arc::new(Ticket {
            threads: Arc::clone(self),
            is_overdue: AtomicBool::new(false),
        });
        let most = if self.hangs() {
            MAX_THREADS
        } else {
            MAX_WAITING
        };
        if self.queue.lock().jobs.len() >= most {
            let _ = sender.send(Err(io::Error::other("too many calls wait for it")));
            return (ticket, receiver);
        }
        let running = Arc::clone(&ticket);
        self.run(Box::new(move || {
            if !sender.is_closed() {
                let _ = sender.send(job());
            }
            drop(running);
        }));
        (ticket, receiver)
    }

    /// Queues `job` whatever waits already. For closing files, whose number is limited.
    pub(super) fn run(self: &Arc<Self>, job: Box<dyn FnOnce() + Send>) {
        let mut queue = self.queue.lock();
        queue.jobs.push_back(job);
        if !self.has_work.notify_one() && queue.threads < MAX_THREADS {
            let (this, thread) = (Arc::clone(self), std::thread::Builder::new());
            match thread.name("ec-disk".to_owned()).spawn(move || this.work()) {
                Ok(_) => queue.threads += 1,
                Err(error) => tracing::warn!(%error, "cannot start a thread for a disk"),
            }
        }
    }

    fn work(&self) {
        let mut queue = self.queue.lock();
        loop {
            if let Some(job) = queue.jobs.pop_front() {
                MutexGuard::unlocked(&mut queue, job);
            } else if self.has_work.wait_for(&mut queue, IDLE_TIMEOUT).timed_out()
                && queue.jobs.is_empty()
            {
                queue.threads -= 1;
                return;
            }
        }
    }
}

impl Ticket {
    /// Counts the disk as hanging until the call returns.
    pub(super) fn give_up(&self) {
        if !self.is_overdue.swap(true, Ordering::Relaxed) {
            self.threads.overdue.fetch_add(1, Ordering::Relaxed);
        }
    }
}

impl Drop for Ticket {
    fn drop(&mut self) {
        if *self.is_overdue.get_mut() {
            self.threads.overdue.fetch_sub(1, Ordering::Relaxed);
        }
    }
}

millpond_proto::debug_fields!(DiskThreads { overdue });
