//! Asks the model hub whether a revision has a cached file.

use millpond_proto::{FileId, Mount};
use millpond_ufs::hub::HubMount;
use millpond_ufs::{Ufs, UfsError};

use super::Reconciler;
use crate::catalog::CatalogEntry;

impl Reconciler {
    /// Checks whether `file` is at the path of `entry`, which lies in `mount` of the hub.
    pub(super) async fn check_hub_file(
        &self,
        hub: &HubMount,
        mount: &Mount,
        ufs: &dyn Ufs,
        file: FileId,
        entry: &CatalogEntry,
    ) -> Result<(), UfsError> {
        let Some(version) = &entry.version else {
            return Ok(());
        };
        let place = hub.in_revision(&entry.below);
        let version = match place.is_some_and(|it| it.always_has(version)) {
            true => Some(version.clone()),
            false => hub.find(ufs, &entry.below, file, version).await?,
        };
        if version.is_none() {
            self.release(file, entry).await;
            return Ok(());
        }
        let found = CatalogEntry {
            version,
            ..entry.clone()
        };
        self.keep(mount, file, found).await;
        Ok(())
    }
}
