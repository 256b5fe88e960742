//! Gives the cached files of the model hub the policy of their pins, and releases those that a
//! branch has left behind and no pin covers.

use std::time::Duration;

use millpond_proto::{FileId, FileVersion, Mount};
use millpond_store::{Policy, Quota};
use millpond_ufs::hub::HubMount;
use millpond_ufs::{Ufs, UfsError};

use super::Reconciler;
use crate::catalog::{CatalogEntry, Depth};

/// Pause before a file is checked again while no coordinator has named the pins.
const UNKNOWN_PINS_DELAY: Duration = Duration::from_secs(1);

impl Reconciler {
    /// Checks `file`, whose `entry` has a path in `mount` of the hub.
    pub(super) async fn check_hub_file(
        &self,
        hub: &HubMount,
        mount: &Mount,
        ufs: &dyn Ufs,
        file: FileId,
        entry: &CatalogEntry,
    ) -> Result<(), UfsError> {
        let (cached, below) = (&self.blocks, &*entry.below);
        let Some(pins) = self.pins.of_hubs(&cached.view.load().view().mounts) else {
            (cached.suspects).add(mount.id, below, Depth::File, UNKNOWN_PINS_DELAY);
            return Ok(());
        };
        let Some(version) = &entry.version else {
            return Ok(());
        };
        if let Some(place) = pins.find(&self.ufs, mount, below, file, version).await? {
            self.settle(file, place.mount, &place.below, place.version)
                .await;
            return Ok(());
        }
        let found = match hub
            .in_revision(below)
            .is_some_and(|it| it.always_has(version))
        {
            true => Ok(Some(version.clone())),
            false => hub.find(ufs, below, file, version).await,
        };
        match &found {
            Ok(Some(present)) => self.settle(file, mount, below, present.clone()).await,
            Ok(None) => self.release(file, entry).await,
            // Its pin may have ended, whatever the hub says.
            Err(_) if !entry.is_gone => self.settle(file, mount, below, version.clone()).await,
            Err(_) => {}
        }
        found.map(drop)
    }

    /// Records that `file` is at `below` in `mount` with `version`, and gives it the policy there.
    async fn settle(&self, file: FileId, mount: &Mount, below: &str, version: FileVersion) {
        let (cached, catalog) = (&self.blocks, &self.blocks.quotas.catalog);
        let Some(before) = catalog.get(file) else {
            return;
        };
        let rule = self.pins.policy(mount, below);
        let entry = CatalogEntry {
            read_ms: before.read_ms,
            version: Some(version),
            ..CatalogEntry::new(mount.id, below, before.size, Some(rule))
        };
        if entry != before {
            catalog.replace(file, entry);
            cached
                .suspects
                .add_other_versions(catalog, file, mount.id, below);
        }
        // A job that ends the pin of another path unpins the blocks without changing the rule.
        if rule == Policy::Pin || before.is_gone || before.rule != Some(rule) {
            let blocks = cached.blocks_here(file, before.size);
            cached.set_policy(&blocks, rule).await;
            cached.quotas.update(&blocks, Quota::renew);
        }
    }
}
