//! Finds the cached files that no longer exist, and takes their blocks out of the way.
//!
//! A change, a listing, a load or a restart only makes files suspect. The store decides, so a
//! message that is late or wrong costs a request and no data.
//!
//! | module | content |
//! |---|---|
//! | `after_start` | checks all pinned and held files, with few listings |
//! | `listings` | compares cached files with the listings that nodes have made anyway |
//! | `check` | asks the store, and releases or restores blocks |
//! | `hub` | the same for the model hub, whose files have a path in each revision |
//! | `shared` | looks for files at the pinned paths where they may also be |

mod after_start;
mod check;
mod hub;
mod listings;
mod shared;

use std::collections::HashSet;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use futures::future::BoxFuture;
use millpond_net::clock::{self, Age as _};
use millpond_proto::clock::unix_ms;
use millpond_proto::wire::manage::BlockChange;
use millpond_proto::{FileId, MountId, compiled_once};
use parking_lot::Mutex;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

use crate::cached_blocks::CachedBlocks;
use crate::catalog::CatalogEntry;
use crate::jobs::JobNodes;
use crate::metadata::NodeMetadata;
use crate::renames::Renames;
use crate::ufs_table::UfsTable;

/// Time after its last read for which a file that is gone stays, unless its room is needed. A
/// program that has it open can read it nowhere else.
const GONE_FILE_TIMEOUT: Duration = Duration::from_secs(30);
/// Pause between two searches for such files.
const REMOVAL_INTERVAL: Duration = Duration::from_secs(1);
/// Shortest and longest pause between two rounds of checks. Changes share the requests of a round.
const ROUND_PAUSES: (Duration, Duration) = (Duration::from_millis(50), Duration::from_secs(1));

/// A cached version of a file.
type CachedFile = (FileId, CatalogEntry);

/// Keeps the cached files in line with their stores, in the background.
pub(crate) struct Reconciler {
    pub(crate) blocks: CachedBlocks,
    pub(crate) renames: Renames,
    pub(crate) metadata: Arc<NodeMetadata>,
    pub(crate) ufs: Arc<UfsTable>,
    pub(crate) nodes: JobNodes,
    /// The files that are gone, and may still have blocks here. Empty at first.
    pub(crate) released: Mutex<HashSet<FileId>>,
}

impl Reconciler {
    /// Works until `stop` is cancelled.
    #[compiled_once]
    pub(crate) async fn run(self, stop: CancellationToken) {
        let tasks: [BoxFuture<'_, ()>; 8] = [
            Box::pin(self.check_after_start()),
            Box::pin(self.follow_changes()),
            Box::pin(self.announce_listings()),
            Box::pin(self.follow_listings()),
            Box::pin(self.follow_loads()),
            Box::pin(self.follow_pins()),
            Box::pin(self.follow_searches()),
            Box::pin(self.remove_when_unread()),
        ];
        let work = async {
            self.blocks.warmed_up().await;
            // First, or their files would look deleted.
            self.renames.follow_early(&self.blocks.quotas.catalog);
            futures::future::join_all(tasks).await
        };
        stop.run_until_cancelled(work).await;
        // The next process would take them for ordinary files.
        self.remove_released(Duration::ZERO).await;
    }

    /// Checks suspect paths when their changes have ended. Never returns.
    async fn follow_changes(&self) {
        loop {
            self.blocks.suspects.wait_for_paths().await;
            let began = clock::now();
            self.check_changed().await;
            sleep((4 * began.age()).clamp(ROUND_PAUSES.0, ROUND_PAUSES.1)).await;
        }
    }

    /// Checks the suspect paths that are due.
    async fn check_changed(&self) {
        let CachedBlocks {
            suspects, quotas, ..
        } = &self.blocks;
        let due = suspects.take_due(|at| self.is_changing(at.mount, &at.below));
        let mut files = Vec::new();
        for (at, depth) in &due {
            files.extend(quotas.catalog.files_at(at.mount, &at.below, *depth));
        }
        self.check(files).await;
    }

    /// Reports whether a client is changing the path `below` right now.
    fn is_changing(&self, mount: MountId, below: &str) -> bool {
        self.metadata.is_changing(&self.blocks.view, mount, below)
    }

    /// Removes files that are gone once nobody reads them. Never returns.
    async fn remove_when_unread(&self) {
        loop {
            sleep(REMOVAL_INTERVAL).await;
            self.remove_released(GONE_FILE_TIMEOUT).await;
        }
    }

    /// Removes the blocks of the files that are gone, and have not been read for `unread`.
    async fn remove_released(&self, unread: Duration) {
        let (cached, before_ms) = (&self.blocks, unix_ms(SystemTime::now() - unread));
        let files = self.released.lock().clone();
        for file in files {
            let entry = cached
                .quotas
                .catalog
                .get(file)
                .filter(|entry| entry.is_gone);
            if entry
                .as_ref()
                .is_some_and(|entry| entry.read_ms > before_ms)
            {
                continue;
            }
            self.released.lock().remove(&file);
            if let Some(entry) = entry {
                let blocks = cached.blocks_here(file, entry.size);
                cached
                    .change_blocks(entry.mount, &blocks, BlockChange::Free)
                    .await;
            }
        }
    }
}

#[cfg(test)]
mod tests;
