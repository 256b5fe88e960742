//! Tasks that begin on the calling thread.

use std::mem::ManuallyDrop;
use std::sync::Arc;
use std::task::{Context, Wake, Waker};

use futures::future::BoxFuture;
use parking_lot::Mutex;
use tokio::runtime::Handle;

/// A task that waits for the first time, and is not known to its runtime yet.
struct Parked {
    runtime: Handle,
    /// The task, and whether it was woken.
    state: Mutex<(Option<BoxFuture<'static, ()>>, bool)>,
}

impl Wake for Parked {
    fn wake(self: Arc<Self>) {
        let (task, _) = std::mem::replace(&mut *self.state.lock(), (None, true));
        if let Some(task) = task {
            // A runtime that is closing drops the task at once. It is leaked then, because dropping
            // it may need a lock that the caller holds, as QUIC does while it wakes.
            let task = ManuallyDrop::new(task);
            (self.runtime).spawn(async move { ManuallyDrop::into_inner(task).await });
        }
    }
}

/// Runs `task` on this thread until it has to wait. It continues on `runtime` when it is woken.
// Spawning it at once would wake a thread only to find that there is nothing to do yet. The thread
// that receives its answer is awake anyway.
pub fn start_here(runtime: &Handle, mut task: BoxFuture<'static, ()>) {
    let parked = Arc::new(Parked {
        runtime: runtime.clone(),
        state: Mutex::default(),
    });
    let waker = Waker::from(Arc::clone(&parked));
    // Timers and sockets need a runtime, and this thread may belong to none.
    let _runtime = runtime.enter();
    if task
        .as_mut()
        .poll(&mut Context::from_waker(&waker))
        .is_ready()
    {
        return;
    }
    let mut state = parked.state.lock();
    if state.1 {
        drop(state);
        runtime.spawn(task);
    } else {
        state.0 = Some(task);
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;
    use std::thread;

    use tokio::sync::oneshot;

    use super::*;

    #[test]
    fn a_task_begins_here_and_continues_whenever_it_is_woken() {
        let runtime = tokio::runtime::Runtime::new().unwrap();
        for wakes_itself in [false, true] {
            let ((report, reports), (wake, woken)) = (mpsc::channel(), oneshot::channel());
            let task = async move {
                report.send(thread::current().id()).unwrap();
                if wakes_itself {
                    tokio::task::yield_now().await;
                }
                woken.await.unwrap();
                report.send(thread::current().id()).unwrap();
            };
            start_here(runtime.handle(), Box::pin(task));
            assert_eq!(reports.try_recv(), Ok(thread::current().id()));
            wake.send(()).unwrap();
            assert_ne!(reports.recv().unwrap(), thread::current().id());
        }
    }
}
