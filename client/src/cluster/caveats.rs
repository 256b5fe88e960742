//! Guarantees that the stores of a client do not give.

use std::sync::Arc;
use std::time::Duration;

use millpond_ufs::Ufs;

use crate::cluster::ClusterService;
use crate::cluster::target::Target;

/// Longest time for which a client that ends waits for the tests of its stores.
const LAST_TRIALS: Duration = Duration::from_secs(5);

impl ClusterService {
    /// Tests in the background whether the store of a standalone client honours conditional writes. The stores of a
    /// cluster are tested when they are mounted, and by each client that relies on it.
    pub fn find_conditions(self: &Arc<Self>) {
        if self.peers.is_some() || self.config.read_only {
            return;
        }
        let service = Arc::clone(self);
        self.start_trial(async move {
            let snapshot = service.snapshot();
            for mount in snapshot.view().mounts.iter() {
                // Calls that use the store report why it cannot be opened.
                if let Ok(ufs) = service.open_store(&snapshot, mount.id).await {
                    find_conditions(&*ufs).await;
                }
            }
        });
    }

    /// Returns what programs cannot rely on, as far as is known: for each mount whose store lacks something, the path
    /// of the mount and a sentence.
    pub fn caveats(&self) -> Vec<(String, String)> {
        let snapshot = self.snapshot();
        let mounts = snapshot.view().mounts.iter();
        let caveats = mounts.filter_map(|mount| {
            let store = snapshot.store(mount.id)?;
            Some((mount.path.to_string(), store.opened()?.caveat()?))
        });
        caveats.collect()
    }

    /// Waits until the store of `target` is tested, before a write that relies on its condition.
    /// Some stores ignore conditions without an error. Write-back checks them itself.
    pub(crate) async fn test_conditions(&self, target: &Target) {
        if !self.writes_back(target.mount) {
            find_conditions(&*target.ufs).await;
        }
    }

    fn start_trial(&self, trial: impl Future<Output = ()> + Send + 'static) {
        self.tasks.start(self.trials.track_future(trial));
    }

    /// Waits for the tests that are under way. One that is cancelled can leave its object in the store.
    pub(crate) async fn finish_trials(&self) {
        self.trials.close();
        let _ = tokio::time::timeout(LAST_TRIALS, self.trials.wait()).await;
    }
}

/// Tests whether `ufs` honours conditional writes. A failure is only logged.
async fn find_conditions(ufs: &dyn Ufs) {
    if !ufs.abilities().write {
        return;
    }
    if let Err(error) = ufs.find_conditions().await {
        tracing::debug!(%error, "cannot find out whether the store honours conditional writes");
    }
}
