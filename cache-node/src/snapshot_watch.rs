//! Notices mounted snapshots that their stores no longer have. Nodes keep their objects, so only a
//! new process would fail on them. The node with the lowest number asks for all.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::{FutureExt as _, StreamExt as _, stream};
use millpond_proto::error::error_chain;
use millpond_proto::{ErrorKind, MetadataOptions, Mount, MountId, NodeId, compiled_once};
use millpond_snapshot::MountedSnapshot;
use millpond_ufs::UfsError;
use parking_lot::Mutex;
use tokio_util::sync::CancellationToken;

use crate::ufs_table::{UfsTable, is_snapshot};
use crate::view::{CurrentView, Placement};

/// Pause between two checks of all snapshots. Each costs one HEAD.
const CHECK_PAUSE: Duration = Duration::from_secs(15);
/// Number of snapshots that are checked at a time.
const PARALLEL_CHECKS: usize = 8;

/// The mounts whose snapshots were found to be gone, each with the error.
pub(crate) type GoneSnapshots = Arc<Mutex<BTreeMap<MountId, String>>>;

/// Checks the mounted snapshots in the background.
pub(crate) struct SnapshotWatch {
    pub(crate) me: NodeId,
    pub(crate) view: Arc<CurrentView>,
    pub(crate) ufs: Arc<UfsTable>,
    pub(crate) gone: GoneSnapshots,
}

impl SnapshotWatch {
    /// Works until `stop` is cancelled.
    #[compiled_once]
    pub(crate) async fn run(self, stop: CancellationToken) {
        stop.run_until_cancelled(self.watch()).await;
    }

    /// Checks all snapshots now and then, and at once when they change. Never returns.
    async fn watch(&self) {
        let mut opened: Vec<(Mount, Option<MountedSnapshot>)> = Vec::new();
        loop {
            let mounts = self.own_mounts(&self.view.load());
            opened.retain(|(mount, _)| mounts.contains(mount));
            (self.gone.lock()).retain(|id, _| mounts.iter().any(|it| it.id == *id));
            for mount in &mounts {
                if opened.iter().all(|(known, _)| known != mount) {
                    opened.push((mount.clone(), None));
                }
            }
            let checks = opened
                .iter_mut()
                .map(|(mount, it)| self.check(mount, it).boxed());
            let checks = stream::iter(Vec::from_iter(checks)).buffer_unordered(PARALLEL_CHECKS);
            checks.collect::<()>().boxed().await;
            let has_changed = |now: &Placement| (self.own_mounts(now) != mounts).then_some(());
            self.view.wait_for(CHECK_PAUSE, has_changed).await;
        }
    }

    /// Returns the mounts that this node has to check.
    fn own_mounts(&self, placement: &Placement) -> Vec<Mount> {
        let view = placement.view();
        let is_first = view.serving().map(|it| it.id).min() == Some(self.me);
        let snapshots = view.mounts.iter().filter(|it| is_first && is_snapshot(it));
        snapshots.cloned().collect()
    }

    /// Notes whether the snapshot of `mount` is gone. A store that does not answer changes nothing.
    async fn check(&self, mount: &Mount, opened: &mut Option<MountedSnapshot>) {
        match self.ask_store(mount, opened).await {
            Ok(()) => drop(self.gone.lock().remove(&mount.id)),
            Err(error) if error.kind() == ErrorKind::Corrupt => {
                self.gone.lock().insert(mount.id, error_chain(&error));
            }
            Err(_) => {}
        }
    }

    async fn ask_store(
        &self,
        mount: &Mount,
        opened: &mut Option<MountedSnapshot>,
    ) -> Result<(), UfsError> {
        if let Some(snapshot) = opened {
            return snapshot.check().await;
        }
        let options = MetadataOptions::store_options(&mount.ufs, &mount.options);
        let snapshot = MountedSnapshot::open(&mount.ufs, &options, self.ufs.context_of(mount.id));
        opened.insert(snapshot.await?).check().await
    }
}
