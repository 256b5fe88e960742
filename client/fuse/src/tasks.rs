//! Runs the requests and the background work of one mount, and waits for their end.

use std::time::Duration;

use tokio::runtime::Handle;
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use tokio_util::task::task_tracker::TaskTrackerToken;

use crate::callers::caller;

/// The tasks of one mount. Clones share them.
#[derive(Debug, Clone)]
pub(crate) struct Tasks {
    runtime: Handle,
    /// Requests and other work in flight.
    requests: TaskTracker,
    /// Tasks that belong to no request. A handover does not wait for them.
    services: TaskTracker,
    /// Work that must not be lost, however long it takes.
    vital: TaskTracker,
    ending: CancellationToken,
}

impl Tasks {
    pub(crate) fn new(runtime: Handle) -> Self {
        Self {
            runtime,
            requests: TaskTracker::new(),
            services: TaskTracker::new(),
            vital: TaskTracker::new(),
            ending: CancellationToken::new(),
        }
    }

    /// Runs a request that may have to wait. It begins on this thread, so that an answer from memory
    /// or a question to a node needs no other. The request is dropped if its caller is killed.
    pub(crate) fn run(&self, request: impl Future<Output = ()> + Send + 'static) {
        self.run_to_end(caller::until_killed(caller::current(), Box::pin(request)));
    }

    /// Like [`run`](Self::run), for a request that must not stop half way: it continues when its
    /// caller is killed.
    pub(crate) fn run_to_end(&self, request: impl Future<Output = ()> + Send + 'static) {
        millpond_client::start_here(&self.runtime, Box::pin(self.requests.track_future(request)));
    }

    /// Spawns a request that will have to wait. It is dropped if its caller is killed.
    pub(crate) fn spawn(&self, request: impl Future<Output = ()> + Send + 'static) {
        // The caller is read here, because the task runs on another thread, which has none.
        self.spawn_to_end(caller::until_killed(caller::current(), request));
    }

    /// Spawns `work` as a task that always runs to its end.
    pub(crate) fn spawn_to_end(&self, work: impl Future<Output = ()> + Send + 'static) {
        self.requests.spawn_on(work, &self.runtime);
    }

    /// Spawns `work`, which must not stop half way if its caller is killed. The handle fails only
    /// when the runtime shuts down.
    pub(crate) fn spawn_joinable<T: Send + 'static>(
        &self,
        work: impl Future<Output = T> + Send + 'static,
    ) -> JoinHandle<T> {
        self.requests.spawn_on(work, &self.runtime)
    }

    /// Spawns `service`, which belongs to no request and ends with the mount at the latest.
    pub(crate) fn spawn_service(&self, service: impl Future<Output = ()> + Send + 'static) {
        self.services.spawn_on(service, &self.runtime);
    }

    /// Runs `work`, which may block, on a thread for blocking work.
    pub(crate) fn spawn_blocking<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> JoinHandle<T> {
        self.requests.spawn_blocking_on(work, &self.runtime)
    }

    /// Has an unmount wait without a limit, until the returned token is dropped.
    pub(crate) fn hold_unmount(&self) -> TaskTrackerToken {
        self.vital.token()
    }

    /// Returns the token that is cancelled when this process begins to unmount.
    pub(crate) const fn ending(&self) -> &CancellationToken {
        &self.ending
    }

    /// Reports whether no request is in flight.
    pub(crate) fn is_idle(&self) -> bool {
        self.requests.is_empty()
    }

    /// Waits for requests and services up to `limit`, and then for all that hold the unmount.
    pub(crate) async fn finish(&self, limit: Duration) {
        // A tracker that is not closed never counts as finished, even without tasks.
        self.requests.close();
        self.services.close();
        let ended = futures::future::join(self.requests.wait(), self.services.wait());
        let _ = tokio::time::timeout(limit, ended).await;
        self.vital.close();
        self.vital.wait().await;
    }
}
