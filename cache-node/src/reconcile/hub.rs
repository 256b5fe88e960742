//! Gives the cached files of the model hub the policy of their pins, and releases those that a
//! branch has left behind and no pin covers.

use std::time::Duration;

use millpond_proto::wire::frame::BlockSource;
use millpond_proto::{FileId, FileVersion, Mount};
use millpond_store::{Policy, Quota};
use millpond_ufs::hub::HubMount;
use millpond_ufs::{Ufs, UfsError};

use super::Reconciler;
use crate::catalog::{CatalogEntry, Depth};
use crate::server::NodeService;

/// Longest time for which the first read of a file waits to learn whether a pin covers it.
const PIN_SEARCH_TIMEOUT: Duration = Duration::from_secs(2);

/// Pause before a second search. A pinned branch may have moved without this node knowing yet.
const SECOND_SEARCH_DELAY: Duration = Duration::from_secs(65);

/// Pause before a file is checked again while no coordinator has named the pins.
const UNKNOWN_PINS_DELAY: Duration = Duration::from_secs(1);

impl NodeService {
    /// Takes `file` back if its branch has left it behind, and `source` reads it in a commit.
    pub(crate) fn revive_at_commit(&self, file: FileId, mount: &Mount, source: &BlockSource) {
        let Some(gone) = self.quotas.catalog.get(file).filter(|entry| entry.is_gone) else {
            return;
        };
        let place = HubMount::of(&mount.ufs).and_then(|hub| hub.in_revision(&source.path));
        if place.is_some_and(|place| place.always_has(&source.version)) {
            let rule = Some(self.pins.policy(mount, &source.path));
            let entry = CatalogEntry {
                version: Some(source.version.clone()),
                ..CatalogEntry::new(mount.id, &source.path, gone.size, rule)
            };
            self.quotas.catalog.replace(file, entry);
        }
    }

    /// Returns `entry` of the new `file` in `mount`, with a pinned path if the file has one.
    pub(crate) async fn at_pinned_path(
        &self,
        file: FileId,
        mount: &Mount,
        entry: CatalogEntry,
    ) -> CatalogEntry {
        let pins = self.pins.of_hubs(&self.view.load().view().mounts);
        let pins = pins.filter(|pins| pins.may_cover(mount, &entry.below));
        let (Some(pins), Some(version)) = (pins, &entry.version) else {
            return entry;
        };
        let search = pins.find(&self.ufs, mount, &entry.below, file, version);
        match tokio::time::timeout(PIN_SEARCH_TIMEOUT, search).await {
            Ok(Ok(Some(place))) => CatalogEntry {
                version: Some(place.version),
                ..CatalogEntry::new(place.mount.id, &place.below, entry.size, Some(Policy::Pin))
            },
            searched => {
                let delay = match searched {
                    Ok(Ok(_)) => SECOND_SEARCH_DELAY,
                    _ => PIN_SEARCH_TIMEOUT,
                };
                self.suspects
                    .add(mount.id, &entry.below, Depth::File, delay);
                entry
            }
        }
    }
}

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
        let (service, below) = (&self.service, &*entry.below);
        let Some(pins) = service.pins.of_hubs(&service.view.load().view().mounts) else {
            (service.suspects).add(mount.id, below, Depth::File, UNKNOWN_PINS_DELAY);
            return Ok(());
        };
        let Some(version) = &entry.version else {
            return Ok(());
        };
        if let Some(place) = pins.find(&service.ufs, mount, below, file, version).await? {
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
        let (service, catalog) = (&self.service, &self.service.quotas.catalog);
        let Some(before) = catalog.get(file) else {
            return;
        };
        let rule = service.pins.policy(mount, below);
        let entry = CatalogEntry {
            read_ms: before.read_ms,
            version: Some(version),
            ..CatalogEntry::new(mount.id, below, before.size, Some(rule))
        };
        if entry != before {
            catalog.replace(file, entry);
            service.suspect_other_versions(file, mount.id, below);
        }
        // A job that ends the pin of another path unpins the blocks without changing the rule.
        if rule == Policy::Pin || before.is_gone || before.rule != Some(rule) {
            let blocks = service.blocks_here(file, before.size);
            service.set_policy(&blocks, rule).await;
            service.quotas.update(&blocks, Quota::renew);
        }
    }
}
