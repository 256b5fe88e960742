//! Records the files that requests name in the catalog, and chooses the policy and the quota of
//! their blocks.

use std::time::Duration;

use millpond_proto::wire::frame::BlockSource;
use millpond_proto::wire::manage::FileAtPath;
use millpond_proto::{FileId, Mount};
use millpond_store::Policy;
use millpond_ufs::hub::HubMount;

use super::NodeService;
use crate::catalog::{CatalogEntry, Depth};
use crate::quotas::Allowance;
use crate::ufs_table::{is_hub, is_snapshot};

/// Pause between two checks of a file that is gone and still being fetched.
const RECHECK_PAUSE: Duration = Duration::from_secs(1);

/// Pause before a second search. A pinned branch may have moved without this node knowing yet.
const SECOND_SEARCH_DELAY: Duration = Duration::from_secs(65);

impl NodeService {
    /// Records that `file` of `size` bytes is read at `source`. A known file gets that path if it is
    /// pinned there. One that is gone gets it if it cannot leave it.
    pub(super) async fn record_read(
        &self,
        file: FileId,
        mount: &Mount,
        source: &BlockSource,
        size: u64,
    ) {
        let catalog = &self.quotas.catalog;
        let is_worth_it = match catalog.touch(file).then(|| catalog.get(file)).flatten() {
            None => true,
            Some(known) if known.is_gone => never_leaves(mount, source),
            Some(_) => self.pins.policy(mount, &source.path) == Policy::Pin,
        };
        if is_worth_it {
            self.record_path(file, mount, source, size).await;
        }
    }

    /// Records the paths at which a job pins `files`.
    pub(super) async fn record_pinned(&self, files: Vec<FileAtPath>) {
        for FileAtPath { file, source, size } in files {
            if let Ok(mount) = self.known_mount(source.mount).await {
                self.record_path(file, &mount, &source, size).await;
            }
        }
    }

    /// Adds the path of `source` to those of `file`, which has `size` bytes.
    async fn record_path(&self, file: FileId, mount: &Mount, source: &BlockSource, size: u64) {
        let (catalog, below) = (&self.quotas.catalog, &source.path);
        if (catalog.at(file, mount.id, below)).is_some_and(|it| !it.is_gone && it.version.is_some())
        {
            return;
        }
        let was_known = catalog.get(file).is_some_and(|it| it.version.is_some());
        let entry = CatalogEntry {
            version: Some(source.version.clone()),
            ..CatalogEntry::new(mount.id, below, size, None)
        };
        self.blocks().add_path(file, mount, entry).await;
        if was_known {
            // The caller may go by an outdated name, which would count as present.
            if !never_leaves(mount, source) {
                (self.suspects).add(mount.id, below, Depth::File, Duration::ZERO);
            }
        } else if !self.pins.other_paths.borrow().of(mount, below).is_empty() {
            self.suspects.add_search(file, Duration::ZERO);
            if is_hub(mount) {
                self.suspects.add_search(file, SECOND_SEARCH_DELAY);
            }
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
            // It is pinned at another path.
            Some(known)
                if known.rule == Some(Policy::Pin)
                    && (known.mount != mount.id || *known.below != *below) =>
            {
                Policy::Pin
            }
            _ => self.pins.policy(mount, below),
        }
    }

    /// Returns the quota for a new block of `file` that is read through `mount`.
    pub(super) fn allowance_of(&self, file: FileId, mount: &Mount) -> Option<Allowance> {
        let placement = self.view.load();
        let view = placement.view();
        let main = self.quotas.main_entry(file, &view.mounts);
        let pinned = main.filter(|it| it.rule == Some(Policy::Pin) && !it.is_gone);
        let pinning = pinned.and_then(|it| view.mounts.by_id(it.mount));
        (self.quotas).allowance(pinning.unwrap_or(mount), view, self.me)
    }
}

/// Reports whether `source` is in a snapshot, or in a commit of the hub.
fn never_leaves(mount: &Mount, source: &BlockSource) -> bool {
    let place = HubMount::of(&mount.ufs).and_then(|hub| hub.in_revision(&source.path));
    is_snapshot(mount) || place.is_some_and(|place| place.always_has(&source.version))
}
