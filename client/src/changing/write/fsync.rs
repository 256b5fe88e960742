//! Makes stored files survive a power failure.

use std::sync::Arc;

use futures::future::join_all;
use millpond_proto::change::is_below;
use millpond_proto::{ErrorKind, StoreKind};

use crate::changing::ChangeService;
use crate::cluster::namespace;
use crate::error::ClientError;

impl ChangeService {
    /// Syncs the stored content of `path`, a file or the names in a directory. Drafts are not sent.
    pub(crate) async fn sync(self: &Arc<Self>, path: &str) -> Result<(), ClientError> {
        // `close` does not do this. Syncing each file took 10 ms, which made unpacking a tree of small files seven
        // times as slow.
        // Other stores are separate machines, and acknowledge only what will last.
        let target = self
            .cluster
            .writable_target("sync", namespace::normalize(path)?)
            .await?;
        if !target.is_file_system() {
            return Ok(());
        }
        let call = target.ufs.sync(&target.below);
        match tokio::time::timeout(self.cluster.config.deadline, call).await {
            Ok(Err(error)) if error.kind() == ErrorKind::NotFound => Ok(()),
            Ok(synced) => Ok(synced?),
            Err(_) => Err(self.cluster.timeout_error("syncing", path)),
        }
    }

    /// Waits for the uploads of closed files, and syncs the stores that have files in `dir`.
    pub(crate) async fn sync_all(&self, dir: &str) -> Result<(), ClientError> {
        let mut drafts = self.drafts.all();
        drafts.retain(|draft| draft.life().handles() == 0);
        join_all(drafts.iter().map(|draft| draft.settle())).await;
        let view = Arc::clone(self.cluster.snapshot().view());
        let holder = view.mounts.resolve(dir).map(|(mount, _)| mount.id);
        for mount in view.mounts.iter() {
            let path = mount.path.as_str();
            // Other stores are not opened, so that their outage fails no sync.
            if (Some(mount.id) == holder || is_below(path, dir))
                && matches!(
                    StoreKind::of(&mount.ufs),
                    StoreKind::OwnDisks | StoreKind::Volume
                )
                && let Some(target) = self.cluster.find_target(path).await?
                && target.abilities.write
            {
                target.ufs.sync_all().await?;
            }
        }
        Ok(())
    }
}
