//! Records the files that requests name in the catalog, and chooses the policy of their blocks.

use std::time::Duration;

use millpond_proto::wire::frame::{BlockSource, NodeRequest};
use millpond_proto::{FileId, Mount};
use millpond_store::Policy;
use millpond_ufs::hub::HubMount;

use super::NodeService;
use crate::catalog::{CatalogEntry, Depth};
use crate::ufs_table::{is_hub, is_snapshot};

/// Pause between two checks of a file that is gone and still being fetched.
const RECHECK_PAUSE: Duration = Duration::from_secs(1);

/// Longest time for which the first read of a file waits to learn whether a pin covers it.
const PIN_SEARCH_TIMEOUT: Duration = Duration::from_secs(2);

/// Pause before a second search. A pinned branch may have moved without this node knowing yet.
const SECOND_SEARCH_DELAY: Duration = Duration::from_secs(65);

impl NodeService {
    /// Adds `file` of `size` bytes to the catalog.
    pub(super) async fn record_file(
        &self,
        file: FileId,
        mount: &Mount,
        source: &BlockSource,
        size: u64,
    ) {
        let catalog = &self.quotas.catalog;
        let rule = Some(self.pins.policy(mount, &source.path));
        let mut entry = CatalogEntry {
            version: Some(source.version.clone()),
            ..CatalogEntry::new(mount.id, &source.path, size, rule)
        };
        if is_hub(mount) && rule != Some(Policy::Pin) {
            entry = Box::pin(self.at_pinned_path(file, mount, entry)).await;
        }
        // The versions of a volume's file share blocks, so a second one is no news.
        if source.version.inode().is_none() {
            self.suspects
                .add_other_versions(catalog, file, entry.mount, &entry.below);
        }
        let has_rank = entry.rule != Some(Policy::default());
        catalog.record(file, || entry);
        // Its blocks may be here already, if the catalog had lost the file.
        if has_rank {
            Box::pin(self.blocks().restore_rank(file)).await;
        }
    }

    /// Returns the policy for a new block of `file`. A file that is gone gets no pin or hold, and
    /// is checked again: it may be back.
    pub(super) fn policy_of(&self, file: FileId, mount: &Mount, below: &str) -> Policy {
        match self.quotas.catalog.get(file) {
            Some(gone) if gone.is_gone => {
                self.suspects
                    .add(gone.mount, &gone.below, Depth::File, RECHECK_PAUSE);
                Policy::default()
            }
            // Another path of it may be the pinned one.
            Some(known) if known.rule == Some(Policy::Pin) && is_hub(mount) => Policy::Pin,
            _ => self.pins.policy(mount, below),
        }
    }

    /// Takes `file` back if it is gone from its path, and `source` reads it in a snapshot or in a
    /// commit of the hub.
    pub(super) async fn take_back(&self, file: FileId, mount: &Mount, source: &BlockSource) {
        let Some(gone) = self.quotas.catalog.get(file).filter(|entry| entry.is_gone) else {
            return;
        };
        let place = HubMount::of(&mount.ufs).and_then(|hub| hub.in_revision(&source.path));
        if is_snapshot(mount) || place.is_some_and(|place| place.always_has(&source.version)) {
            self.give_to(mount, file, source, gone.size).await;
        }
    }

    /// Gives the file of `request` to its mount, if a pinned load there takes it.
    pub(super) async fn take_for_pin(&self, request: &NodeRequest) {
        let file = request.block.file;
        if let Some(source) = &request.source
            && self.blocks().pin_takes(file, source.mount)
            && let Ok(mount) = self.known_mount(source.mount).await
        {
            self.give_to(&mount, file, source, request.file_size).await;
        }
    }

    /// Makes the known `file` of `size` bytes belong to `mount`, at the path of `source`.
    async fn give_to(&self, mount: &Mount, file: FileId, source: &BlockSource, size: u64) {
        let rule = Some(self.pins.policy(mount, &source.path));
        let entry = CatalogEntry {
            version: Some(source.version.clone()),
            ..CatalogEntry::new(mount.id, &source.path, size, rule)
        };
        self.quotas.catalog.replace(file, entry);
        self.blocks().restore_rank(file).await;
    }

    /// Returns `entry` of the new `file` in `mount`, with a pinned path if the file has one.
    async fn at_pinned_path(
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
