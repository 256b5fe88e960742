//! Gives each process its own [`Process`], also after a fork.
//!
//! A child has only the thread that called `fork`. It leaves its parent's runtime alone and starts another one. The two
//! still share the global state of libraries, such as the locks of `tracing` and the epochs of moka, which a thread must
//! not hold at that moment. So a fork first waits until no thread runs code of the client.
#![allow(
    unsafe_code,
    reason = "pthread_atfork, and a pointer that needs no lock"
)]

use std::cell::Cell;
use std::io;
use std::ptr;
use std::sync::atomic::{AtomicPtr, Ordering};
use std::sync::mpsc::{Sender, channel};
use std::sync::{PoisonError, RwLockWriteGuard};
use std::time::{Duration, Instant};

use millpond_client::ForkGuard;
use pyo3::Python;

use crate::process::Process;

/// Longest wait for the runtime's threads before a fork. One that takes longer hangs in a system call.
const PATIENCE: Duration = Duration::from_secs(2);

/// The state of this process; null until it is first needed.
static CURRENT: AtomicPtr<Process> = AtomicPtr::new(ptr::null_mut());

thread_local! {
    /// Set on the forking thread, from just before the fork until just after it.
    static PAUSE: Cell<Option<(ForkGuard, Pause)>> = const { Cell::new(None) };
}

/// Keeps all threads out of the client's code until it is dropped.
struct Pause {
    _python_threads: RwLockWriteGuard<'static, ()>,
    _runtime_threads: Vec<Sender<()>>,
}

/// Returns the state of this process, and starts it at the first call. The GIL keeps two threads from doing that.
pub(crate) fn current_process(_py: Python<'_>) -> io::Result<&'static Process> {
    if let Some(process) = started_process() {
        return Ok(process);
    }
    let process: &Process = Box::leak(Box::new(Process::start()?));
    CURRENT.store(ptr::from_ref(process).cast_mut(), Ordering::Release);
    Ok(process)
}

/// Returns the state of this process, if it was started.
pub(crate) fn started_process() -> Option<&'static Process> {
    // SAFETY: the pointer is null, or comes from a box that is never freed.
    unsafe { CURRENT.load(Ordering::Acquire).as_ref() }
}

/// Makes every later fork of this process safe.
// The C library's handlers run directly around the fork. Between those of `os.register_at_fork`, Python code runs, which
// could call the paused client.
pub(crate) fn register_handlers() -> io::Result<()> {
    // SAFETY: the handlers are never unloaded, since Python does not unload modules.
    match unsafe { libc::pthread_atfork(Some(pause), Some(resume_parent), Some(reset_child)) } {
        0 => Ok(()),
        code => Err(io::Error::from_raw_os_error(code)),
    }
}

/// Waits until Python's threads have left the client, and each thread of the runtime waits in a task of ours.
extern "C" fn pause() {
    let Some(process) = started_process() else {
        return;
    };
    let python_threads = process.running.write();
    let (arrive, arrivals) = channel();
    let occupy_thread = |_| {
        let (release, released) = channel::<()>();
        let arrive = arrive.clone();
        process.runtime.spawn(async move {
            let _ = arrive.send(());
            let _ = released.recv();
        });
        release
    };
    let threads = process.runtime.metrics().num_workers();
    let pause = Pause {
        _python_threads: python_threads.unwrap_or_else(PoisonError::into_inner),
        _runtime_threads: (0..threads).map(occupy_thread).collect(),
    };
    let deadline = Instant::now() + PATIENCE;
    for _ in 0..threads {
        let _ = arrivals.recv_timeout(deadline.saturating_duration_since(Instant::now()));
    }
    PAUSE.set(Some((ForkGuard::acquire(), pause)));
}

extern "C" fn resume_parent() {
    drop(PAUSE.take());
}

extern "C" fn reset_child() {
    if let Some((databases, pause)) = PAUSE.take() {
        drop(databases);
        std::mem::forget(pause);
    }
    if let Some(parent) = started_process() {
        parent.is_inherited.store(true, Ordering::Relaxed);
        CURRENT.store(ptr::null_mut(), Ordering::Release);
        // Otherwise all children would draw the same names for temporary files.
        let _ = rand::rng().reseed();
    }
}
