//! The runtime and the connections of one process.

use std::future::poll_fn;
use std::io;
use std::mem::ManuallyDrop;
use std::pin::pin;
use std::sync::RwLock;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use millpond_ufs::context::InFlightLimit;
use tokio::runtime::{Builder, Runtime};
use tokio::sync::Semaphore;

use crate::connections::Connections;
use crate::saves::OpenSaves;

/// Most threads of the runtime. They are enough to fill a fast network, and every worker of a data loader has its own.
const MAX_THREADS: usize = 16;
/// Background loads that run at a time. The others wait in the order in which they were started.
const LOADS_AT_ONCE: usize = 2;

/// The state that a forked child cannot take over, because it has none of the threads. It is never dropped.
#[derive(Debug)]
pub(crate) struct Process {
    pub(crate) runtime: Runtime,
    pub(crate) connections: Connections,
    pub(crate) saves: OpenSaves,
    pub(crate) load_turns: Semaphore,
    /// Held for reading by each Python thread while it runs code of the client, and for writing during a fork.
    // The lock of the standard library: parking_lot would leave waiting threads in a table that the child uses too.
    pub(crate) running: RwLock<()>,
    /// True in a child, for the state of its parent.
    pub(crate) is_inherited: AtomicBool,
}

impl Process {
    /// Starts the threads.
    pub(crate) fn start() -> io::Result<Self> {
        InFlightLimit::share_in_process();
        let cores = std::thread::available_parallelism().map_or(2, usize::from);
        let runtime = Builder::new_multi_thread()
            .worker_threads(cores.min(MAX_THREADS))
            .thread_name("millpond")
            .enable_all()
            .build()?;
        Ok(Self {
            runtime,
            connections: Connections::default(),
            saves: OpenSaves::default(),
            load_turns: Semaphore::new(LOADS_AT_ONCE),
            running: RwLock::new(()),
            is_inherited: AtomicBool::new(false),
        })
    }

    /// Runs `future` on this thread, for at most `limit`. Returns `None` if it has not ended by then.
    pub(crate) fn run_for<T>(&self, limit: Duration, future: impl Future<Output = T>) -> Option<T> {
        let _context = self.runtime.enter();
        let mut limited = pin!(tokio::time::timeout(limit, future));
        let outcome = self.runtime.handle().block_on(poll_fn(|context| {
            let _running = self.running.read();
            limited.as_mut().poll(context)
        }));
        outcome.ok()
    }
}

/// A value that belongs to the runtime of one process. A forked child can neither use it nor drop it: its locks may be
/// held by threads that the child does not have, and its files are the parent's to finish.
#[derive(Debug)]
pub(crate) struct ProcessBound<T> {
    process: &'static Process,
    value: ManuallyDrop<Option<T>>,
}

impl<T> ProcessBound<T> {
    pub(crate) const fn new(process: &'static Process, value: T) -> Self {
        Self {
            process,
            value: ManuallyDrop::new(Some(value)),
        }
    }

    /// Returns the value; `None` in a forked child, or after [`take`](Self::take).
    pub(crate) fn get(&self) -> Option<&T> {
        self.value.as_ref().filter(|_| !self.is_inherited())
    }

    /// Takes the value out; `None` in a forked child, or if it was taken before.
    pub(crate) fn take(&mut self) -> Option<T> {
        self.get()?;
        self.value.take()
    }

    /// Reports whether this is a forked child of the value's process.
    pub(crate) fn is_inherited(&self) -> bool {
        self.process.is_inherited.load(Ordering::Relaxed)
    }
}

impl<T> Drop for ProcessBound<T> {
    fn drop(&mut self) {
        if let Some(value) = self.take() {
            // Handles of the client start tasks when they are dropped.
            let _context = self.process.runtime.enter();
            drop(value);
        }
    }
}
