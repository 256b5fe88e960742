//! Runs the calls for one volume in turn, and each to its end.

use std::collections::HashMap;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use futures::future::BoxFuture;
use parking_lot::Mutex;
use tokio::sync::OwnedMutexGuard;
use tokio_util::task::TaskTracker;
use tonic::{Response, Status};

use crate::volume::Secrets;

/// The calls under way. Clones share them.
#[derive(Debug, Clone, Default)]
pub(crate) struct VolumeCalls {
    locks: Arc<Mutex<HashMap<String, Weak<tokio::sync::Mutex<()>>>>>,
    tasks: TaskTracker,
}

impl VolumeCalls {
    /// Runs `work` once no other call for `volume` runs, and logs the outcome without `secrets`.
    ///
    /// # Errors
    /// `ABORTED` if the turn does not come in time; the error of `work`.
    pub(crate) async fn run<T: Send + 'static>(
        &self,
        call: &'static str,
        volume: String,
        secrets: Secrets,
        work: BoxFuture<'static, Result<T, Status>>,
    ) -> Result<Response<T>, Status> {
        // Pods that start together publish one volume at once. A short wait spares them the kubelet's back-off.
        let turn = tokio::time::timeout(TURN_TIMEOUT, self.lock(&volume).lock_owned()).await;
        let turn = turn.map_err(|_| {
            Status::aborted("another call for this volume is under way; try again later")
        })?;
        // A task, because the server drops this future when the caller's deadline passes.
        let task = self.tasks.spawn(async move {
            let started = Instant::now();
            let result = work.await.map_err(|status| secrets.redact(&status));
            drop(turn);
            let took_ms = started.elapsed().as_millis() as u64;
            match &result {
                Ok(_) => tracing::info!(call, volume, took_ms, "done"),
                Err(status) => {
                    let (code, error) = (status.code(), status.message());
                    tracing::warn!(call, volume, took_ms, ?code, error, "failed");
                }
            }
            result
        });
        let result = task.await;
        let result = result.map_err(|_| Status::internal(format!("{call} ended unexpectedly")))?;
        result.map(Response::new)
    }

    /// Keeps calls for `volume` waiting until the result is dropped. `None` if one is under way.
    pub(crate) fn try_turn(&self, volume: &str) -> Option<OwnedMutexGuard<()>> {
        self.lock(volume).try_lock_owned().ok()
    }

    /// Returns the lock of `volume`, which exists for as long as a call holds it or waits for it.
    fn lock(&self, volume: &str) -> Arc<tokio::sync::Mutex<()>> {
        let mut locks = self.locks.lock();
        if let Some(lock) = locks.get(volume).and_then(Weak::upgrade) {
            return lock;
        }
        locks.retain(|_, lock| lock.strong_count() > 0);
        let lock = Arc::default();
        locks.insert(volume.to_owned(), Arc::downgrade(&lock));
        lock
    }
}

/// Longest wait for the other calls of a volume.
const TURN_TIMEOUT: Duration = Duration::from_secs(10);
