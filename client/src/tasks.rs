//! The client's background tasks. They are tracked and cancelled together, and can be started from any thread.

pub(crate) mod eager;

use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use tokio::runtime::Handle;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

/// Starts tasks on the runtime in which the client was created.
#[derive(Debug, Clone)]
pub(crate) struct Tasks {
    tracker: TaskTracker,
    // Cloning a token takes a lock, and cloning an `Arc` does not.
    token: Arc<CancellationToken>,
    runtime: Handle,
}

impl Tasks {
    /// Returns an empty set of tasks on the current runtime.
    pub(crate) fn new() -> Self {
        Self {
            tracker: TaskTracker::new(),
            token: Arc::default(),
            runtime: Handle::current(),
        }
    }

    /// Runs `task` until it ends or the client shuts down. May be called on any thread.
    pub(crate) fn start(&self, task: impl Future<Output = ()> + Send + 'static) {
        // Reads may be answered on any thread, and `tokio::spawn` panics on one that belongs to no runtime.
        self.runtime.spawn(self.tracked(Box::pin(task)));
    }

    /// Does the same as [`start`](Self::start), but runs `task` on this thread until it has to wait.
    /// The caller must hold no lock.
    pub(crate) fn start_here(&self, task: impl Future<Output = ()> + Send + 'static) {
        eager::start_here(&self.runtime, self.tracked(Box::pin(task)));
    }

    /// Returns `task`, which shutdown cancels and waits for.
    // With one type for all tasks, tokio's part is compiled once: it takes the compiler half a second for each type.
    fn tracked(&self, task: BoxFuture<'static, ()>) -> BoxFuture<'static, ()> {
        let token = Arc::clone(&self.token);
        Box::pin(self.tracker.track_future(async move {
            tokio::select! {
                biased;
                () = token.cancelled() => {}
                () = task => {}
            }
        }))
    }

    /// Tells all tasks to end. Does not wait.
    pub(crate) fn cancel(&self) {
        self.token.cancel();
        self.tracker.close();
    }

    /// Reports whether the tasks were told to end.
    pub(crate) fn is_cancelled(&self) -> bool {
        self.token.is_cancelled()
    }

    /// Cancels all tasks, and waits for them at most `limit`.
    pub(crate) async fn stop(&self, limit: Duration) {
        self.cancel();
        if tokio::time::timeout(limit, self.tracker.wait())
            .await
            .is_err()
        {
            tracing::warn!(tasks = self.tracker.len(), "tasks did not end in time");
        }
    }
}
