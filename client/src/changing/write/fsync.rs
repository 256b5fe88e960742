//! Makes stored files survive a power failure.

use std::sync::Arc;

use millpond_proto::ErrorKind;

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
}
