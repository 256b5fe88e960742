//! Sends the blocks of renamed files to the owners of their new ids.

use std::sync::Arc;
use std::time::{Duration, SystemTime};

use futures::{FutureExt as _, StreamExt as _, stream};
use millpond_net::block_client::BlockClient;
use millpond_proto::change::is_below;
use millpond_proto::lease::WRITER_PATIENCE;
use millpond_proto::wire::frame::BlockSource;
use millpond_proto::wire::manage::{BlockChange, Rename};
use millpond_proto::{BlockId, FileId, compiled_once};
use millpond_store::Policy;
use millpond_ufs::Ufs;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

use super::{KnownRename, Renames};
use crate::cached_blocks::CachedBlocks;
use crate::catalog::{CatalogEntry, Depth};
use crate::metadata::NodeMetadata;
use crate::metrics::PutOutcome;
use crate::transfer::{PUT_TIMEOUT, send_block};
use crate::ufs_table::{UfsTable, is_snapshot};

/// Number of files that move at a time, each with one block in memory.
const PARALLEL_FILES: usize = 2;
/// Longest wait for the end of a rename. By then, its client has told all nodes that answer.
const RENAME_TIMEOUT: Duration = WRITER_PATIENCE.saturating_add(Duration::from_secs(1));
/// Pause between two looks whether a rename has ended.
const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// Moves blocks in the background.
pub(crate) struct BlockMover {
    pub(crate) blocks: CachedBlocks,
    pub(crate) renames: Renames,
    pub(crate) metadata: Arc<NodeMetadata>,
    pub(crate) ufs: Arc<UfsTable>,
    pub(crate) peers: BlockClient,
}

impl BlockMover {
    /// Works until `stop` is cancelled.
    #[compiled_once]
    pub(crate) async fn run(self, stop: CancellationToken) {
        stop.run_until_cancelled(self.move_all()).await;
    }

    async fn move_all(&self) {
        self.blocks.warmed_up().await;
        let renames = &self.renames.0;
        loop {
            renames.on_moving.notified().await;
            let files = renames.moving.lock().clone();
            let moves = stream::iter(files)
                .for_each_concurrent(PARALLEL_FILES, |(file, rename)| {
                    self.make_move(file, rename)
                });
            moves.boxed().await;
        }
    }

    /// Makes the move of `file` that `rename` has started. Ends it unless further blocks have arrived.
    async fn make_move(&self, file: FileId, rename: Arc<KnownRename>) {
        let CachedBlocks {
            quotas, suspects, ..
        } = &self.blocks;
        let renames = &self.renames.0;
        let paths = quotas.catalog.paths(file);
        let is_renamed = |path: &&CatalogEntry| {
            let from = &rename.rename.from;
            path.mount == rename.mount && (*path.below == **from || is_below(&path.below, from))
        };
        let Some(entry) = paths.iter().find(is_renamed) else {
            renames.moving.lock().remove(&file);
            return;
        };
        // A snapshot that pins the file goes on needing its old id.
        let stays = paths.iter().any(|path| {
            let placement = self.blocks.view.load();
            let mount = placement.view().mounts.by_id(path.mount);
            path.rule == Some(Policy::Pin) && mount.is_some_and(is_snapshot)
        });
        let has_moved = !stays && self.move_blocks(file, entry, &rename).await.is_some();
        // Locked during the last look: a block that arrives starts no move while its file is moving.
        let mut moving = renames.moving.lock();
        if has_moved && !self.blocks.blocks_here(file, entry.size).is_empty() {
            renames.on_moving.notify_one();
        } else {
            moving.remove(&file);
            // Blocks that could not move must not keep their pins.
            for path in &paths {
                suspects.add(path.mount, &path.below, Depth::File, Duration::ZERO);
            }
        }
    }

    /// Moves the blocks of `file` that are here now. Returns `None` if some stay.
    async fn move_blocks(
        &self,
        file: FileId,
        entry: &CatalogEntry,
        rename: &Arc<KnownRename>,
    ) -> Option<()> {
        let cached = &self.blocks;
        let mount = cached.view.mount(entry.mount, Duration::ZERO).await?;
        let ufs = self.ufs.get(&mount).await.ok()?;
        let blocks = cached.blocks_here(file, entry.size);
        if blocks.is_empty() {
            return Some(());
        }
        let target = self.find_target(&*ufs, entry, rename).await?;
        let renamed = ufs.file_id(&ufs.object_uri(&target.path), &target.version, entry.size);
        if renamed == file {
            return None;
        }
        let block_size = cached.view.load().view().block_size;
        let rule = cached.quotas.catalog.get(file).and_then(|it| it.rule);
        for id in blocks {
            let len = block_size.block_len(id.index, entry.size);
            let _memory = cached.fills.reserve_memory(len, PUT_TIMEOUT).await?;
            let mut outcome = PutOutcome::Kept;
            if let Some(mut block) = cached.store.read_whole(&id).await {
                // The pin of a path stays behind. That of a job's list belongs to the file.
                if rule == Some(Policy::Pin) {
                    block.policy = Policy::default();
                }
                // In a full cache, the new block takes the room of the old one.
                cached.release(&[id]).await;
                outcome = send_block(
                    &cached.view,
                    &self.peers,
                    None,
                    BlockId::new(renamed, id.index),
                    &block,
                    Some((&target, entry.size)),
                )
                .await;
            }
            if matches!(outcome, PutOutcome::Refused(_)) {
                return None;
            }
            cached
                .change_blocks(entry.mount, &[id], BlockChange::Free)
                .await;
        }
        Some(())
    }

    /// Returns the [destination](Self::destination) of the file of `entry`, in up to two attempts.
    async fn find_target(
        &self,
        ufs: &dyn Ufs,
        entry: &CatalogEntry,
        rename: &Arc<KnownRename>,
    ) -> Option<BlockSource> {
        match self.destination(ufs, entry, rename, rename.heard_at).await {
            Some(target) => Some(target),
            // The store may have made another rename, which is still to be reported.
            None => {
                self.destination(ufs, entry, rename, SystemTime::now())
                    .await
            }
        }
    }

    /// Returns the path and version that the file of `entry` has after `first` and all later
    /// renames; `None` unless that is sure to be the same content. A pending change may be another
    /// rename, so it is waited for. That time counts from the last rename, or `since` if it is later.
    async fn destination(
        &self,
        ufs: &dyn Ufs,
        entry: &CatalogEntry,
        first: &Arc<KnownRename>,
        since: SystemTime,
    ) -> Option<BlockSource> {
        let (mut at, mut next) = (entry.source()?, Some(Arc::clone(first)));
        // The last rename of the file itself, if it did not name the new version.
        let mut unnamed: Option<Arc<KnownRename>> = None;
        while let Some(known) = next {
            let Rename { from, to, file } = &known.rename;
            if let Some(file) = file {
                let is_same = match &unnamed {
                    Some(earlier) => earlier.made(&file.old, file.size),
                    None => (&file.old, file.size) == (&at.version, entry.size),
                };
                if !is_same {
                    return None;
                }
                at.version = file.new.as_ref().unwrap_or(&file.old).clone();
                unnamed = file.new.is_none().then(|| Arc::clone(&known));
            }
            at.path = format!("{to}{}", at.path.strip_prefix(from)?);
            while self
                .metadata
                .is_changing(&self.blocks.view, at.mount, &at.path)
                && (known.heard_at.max(since))
                    .elapsed()
                    .is_ok_and(|age| age < self.blocks.view.timeouts().scale(RENAME_TIMEOUT))
            {
                sleep(POLL_INTERVAL).await;
            }
            next = self.renames.next_from(at.mount, &at.path, known.number);
        }
        if let Some(known) = unnamed {
            let found = ufs.stat(&at.path).await.ok()?;
            at.version = found
                .version
                .filter(|version| known.made(version, found.size))?;
        }
        Some(at)
    }
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::sync::atomic::Ordering;

    use millpond_proto::wire::manage::RenamedFile;

    use super::*;
    use crate::fixture::{MOUNT, PendingChange};

    #[tokio::test]
    async fn a_late_move_waits_for_the_report_of_the_next_rename() {
        let pending = PendingChange::begin().await;
        let (service, dir) = (&pending.service, pending.store_dir.path());
        let entry = service.quotas.catalog.get(pending.block.file).unwrap();
        let rename = |from: &str, to: &str, file| Rename {
            from: from.to_owned(),
            to: to.to_owned(),
            file,
        };
        // An earlier rename has brought the file to `tmp/a`, and its move was held up since.
        let file = RenamedFile {
            size: entry.size,
            old: entry.version.clone().unwrap(),
            new: None,
        };
        let earlier = Arc::new(KnownRename {
            mount: MOUNT,
            rename: rename("tmp/a.part", "tmp/a", Some(file)),
            number: service.renames.0.count.fetch_add(1, Ordering::Relaxed),
            heard_at: SystemTime::now(),
        });
        let entry = CatalogEntry {
            below: "tmp/a.part".into(),
            ..entry
        };
        sleep(RENAME_TIMEOUT).await;

        fs::rename(dir.join("tmp"), dir.join("kept")).unwrap();
        let mount = service.view.mount(MOUNT, Duration::ZERO).await.unwrap();
        let ufs = service.ufs.get(&mount).await.unwrap();
        let mover = BlockMover {
            blocks: service.blocks(),
            renames: service.renames.clone(),
            metadata: Arc::clone(&service.metadata),
            ufs: Arc::clone(&service.ufs),
            peers: pending.peers.clone(),
        };
        // From here on, timers wait until the store has answered.
        tokio::time::pause();
        let report = async {
            sleep(10 * POLL_INTERVAL).await;
            pending.follow_rename(rename("tmp", "kept", None));
            pending.end();
        };
        let (target, ()) = tokio::join!(mover.find_target(&*ufs, &entry, &earlier), report);
        assert_eq!(target.unwrap().path, "kept/a");
    }
}
