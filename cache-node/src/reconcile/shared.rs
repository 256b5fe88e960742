//! Looks for cached files at the pinned paths where they may also be: when a file is new here, and
//! when a pin is. A job names the paths that it pins, but only to the nodes that have its files then.

use std::sync::Arc;

use millpond_proto::{FileId, Mount};
use tokio::time::sleep;

use super::{CachedFile, ROUND_PAUSES, Reconciler};
use crate::catalog::{CatalogEntry, Depth};
use crate::other_paths::OtherPaths;

/// Number of paths that are checked together, and can share the listings of their directories.
const BATCH: usize = 8192;

impl Reconciler {
    /// Looks for all files at the paths of new pins, and at first of all pins. Never returns.
    pub(super) async fn follow_pins(&self) {
        let mut pins = self.blocks.pins.other_paths.subscribe();
        let mut searched = Arc::default();
        loop {
            let now = Arc::clone(&pins.borrow_and_update());
            self.search_all(&now.since(&searched)).await;
            searched = now;
            // The sender is a part of `self`.
            let _ = pins.changed().await;
        }
    }

    async fn search_all(&self, pins: &OtherPaths) {
        let catalog = &self.blocks.quotas.catalog;
        let mut guesses = Vec::new();
        for mount in Vec::from_iter(pins.mounts_with_shared_files()) {
            for (file, entry) in catalog.files_at(mount.id, "", Depth::Tree) {
                guesses.extend(self.guesses(pins, mount, file, &entry));
                if guesses.len() >= BATCH {
                    self.check(std::mem::take(&mut guesses)).await;
                }
                tokio::task::coop::consume_budget().await;
            }
        }
        self.check(guesses).await;
    }

    /// Looks for single files at the paths of all pins. Never returns.
    pub(super) async fn follow_searches(&self) {
        let cached = &self.blocks;
        loop {
            let files = cached.suspects.next_searches(BATCH).await;
            let pins = Arc::clone(&cached.pins.other_paths.borrow());
            let placement = cached.view.load();
            let mut guesses = Vec::new();
            for file in files {
                if let Some(entry) = cached.quotas.catalog.get(file)
                    && let Some(mount) = placement.view().mounts.by_id(entry.mount)
                {
                    guesses.extend(self.guesses(&pins, mount, file, &entry));
                }
            }
            self.check(guesses).await;
            sleep(ROUND_PAUSES.0).await;
        }
    }

    /// Returns the entries that `file`, which has `entry` in `mount`, may lack at the paths of `pins`.
    fn guesses(
        &self,
        pins: &OtherPaths,
        mount: &Mount,
        file: FileId,
        entry: &CatalogEntry,
    ) -> Vec<CachedFile> {
        let catalog = &self.blocks.quotas.catalog;
        let mut paths = pins.of(mount, &entry.below);
        paths.retain(|it| {
            entry.version.is_some() && catalog.at(file, it.mount.id, &it.below).is_none()
        });
        let guesses = paths.into_iter().map(|path| CatalogEntry {
            mount: path.mount.id,
            below: path.below.into(),
            is_gone: false,
            ..entry.clone()
        });
        guesses.map(|guess| (file, guess)).collect()
    }
}
