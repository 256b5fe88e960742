//! Applies pins, profiles and idle times to the blocks that are already cached, and keeps the catalog small and saved.

use std::collections::BTreeSet;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use futures::future::BoxFuture;
use millpond_proto::clock::unix_ms;
use millpond_proto::profile::cache_idle;
use millpond_proto::wire::frame::Tier;
use millpond_proto::wire::manage::BlockChange;
use millpond_proto::{BlockId, BlockSize, FileId, FileVersion, MountId, MountPath, MountTable};
use millpond_store::{BlockStore, Policy, Quota};
use millpond_ufs::hub::{HubMount, HubVersion};
use tokio::task::spawn_blocking;
use tokio::time::{Instant, sleep, timeout_at};
use tokio_util::sync::CancellationToken;
use tracing::{info, warn};

use crate::catalog::{CatalogEntry, Depth, FileCatalog, blocks_of};
use crate::hub_pins::is_hub;
use crate::pins::{PinSet, mount_policy};
use crate::server::NodeService;

/// Shortest and longest pause between two searches for idle files. It is a tenth of the shortest idle time.
const IDLE_CHECKS: (Duration, Duration) = (Duration::from_millis(500), Duration::from_secs(30));
/// Pause between two saves of the catalog, for each started 100,000 files.
const SAVE_EVERY: Duration = Duration::from_secs(30);
/// Pause between two appends of new entries to the saved catalog.
const APPEND_PAUSE: Duration = Duration::from_millis(20);
/// Number of files above nine eighths of their number after the last pruning at which the next one is due.
const PRUNE_SLACK: usize = 4096;
/// Time after a read for which a file stays in the catalog without a block. Its first block may still be on its way.
const FILL_TIME: Duration = Duration::from_secs(60);
/// Number of blocks that are changed at a time.
const BATCH: usize = 1024;
/// Most cached commits of a model hub that one answer names.
const MAX_LISTED_COMMITS: usize = 10_000;

/// A cached block with its length.
type SizedBlock = (BlockId, u32);

/// Keeps the cached blocks in line with the pins and the mount table, in the background.
pub(crate) struct RetentionKeeper {
    pub(crate) service: Arc<NodeService>,
    /// The data directory.
    pub(crate) dir: PathBuf,
}

impl RetentionKeeper {
    /// Works until `stop` is cancelled, and then saves the catalog.
    pub(crate) fn run(self, stop: CancellationToken) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            stop.run_until_cancelled(futures::future::join(self.keep(), self.keep_saved()))
                .await;
            self.save(FileCatalog::save).await;
        })
    }

    /// Applies each change of pins and mounts at once, and does the periodic work. Never returns.
    async fn keep(&self) {
        let (service, catalog) = (&self.service, &self.service.quotas.catalog);
        service.warmed_up().await;
        let mut pins = service.pins.subscribe();
        let (mut applied, mut pruned_to) = (None, 0);
        loop {
            let mounts = service.view.load().view().mounts.clone();
            let known = pins.borrow_and_update().clone();
            // While the pins are not known, pinned files would look like ordinary ones.
            if let Some(known) = known {
                let rules = (mounts.clone(), known);
                if applied.as_ref() != Some(&rules) {
                    service
                        .apply_rules(rules.0.clone(), Arc::clone(&rules.1))
                        .await;
                    applied = Some(rules);
                }
            }
            let idle_times = idle_times(&mounts);
            let shortest = idle_times.iter().map(|(_, idle)| *idle / 10).min();
            if shortest.is_some() {
                service.evict_idle(idle_times).await;
            }
            if catalog.file_count() > pruned_to + pruned_to / 8 + PRUNE_SLACK {
                service.prune_catalog().await;
                pruned_to = catalog.file_count();
            }

            let pause = shortest
                .unwrap_or(Duration::MAX)
                .clamp(IDLE_CHECKS.0, IDLE_CHECKS.1);
            tokio::select! {
                _ = service.view.wait_for(pause, |now| (now.view().mounts != mounts).then_some(())) => {}
                _ = pins.changed() => {}
            }
        }
    }

    /// Saves new entries of the catalog at once, and all of it now and then. Never returns.
    async fn keep_saved(&self) {
        let catalog = &self.service.quotas.catalog;
        catalog.wait_until_loaded().await;
        loop {
            self.save(FileCatalog::save).await;
            let due = Instant::now() + SAVE_EVERY * (1 + catalog.file_count() / 100_000) as u32;
            while Instant::now() < due && timeout_at(due, catalog.wait_for_new()).await.is_ok() {
                let is_saved = self.save(FileCatalog::save_new).await;
                sleep(if is_saved { APPEND_PAUSE } else { SAVE_EVERY }).await;
            }
        }
    }

    /// Saves the catalog by `write`, and reports whether that worked.
    async fn save(&self, write: fn(&FileCatalog, &Path) -> io::Result<()>) -> bool {
        let (service, dir) = (Arc::clone(&self.service), self.dir.clone());
        let saved = spawn_blocking(move || write(&service.quotas.catalog, &dir)).await;
        let Ok(Err(error)) = saved else { return true };
        warn!(dir = %self.dir.display(), %error, "cannot save the catalog of cached files");
        false
    }
}

/// Returns the mounts that have an idle time, with that time.
fn idle_times(mounts: &MountTable) -> Vec<(MountId, Duration)> {
    let limited = mounts
        .iter()
        .filter_map(|mount| Some((mount.id, cache_idle(&mount.options).ok()??)));
    limited.collect()
}

impl NodeService {
    /// Changes these blocks of `mount`, as far as they are cached. Returns for each block whether it was.
    pub(crate) async fn change_blocks(
        &self,
        mount: MountId,
        blocks: &[BlockId],
        change: BlockChange,
    ) -> Vec<bool> {
        if matches!(change, BlockChange::Pin | BlockChange::Renew) {
            for block in blocks {
                self.quotas.catalog.touch(block.file);
            }
            self.view.misplaced.keep(blocks);
        }
        match change {
            BlockChange::Renew => {
                self.quotas.update(blocks, Quota::renew);
                for block in blocks {
                    self.store.keep_loaded(block).await;
                }
                self.are_cached(blocks)
            }
            BlockChange::Free => {
                self.quotas.remove(blocks);
                self.store.remove_all(blocks).await
            }
            BlockChange::Pin => self.set_policy(blocks, Policy::Pin).await,
            BlockChange::Unpin => {
                let mount = self.view.load().view().mounts.by_id(mount).cloned();
                let policy = mount.as_ref().map(mount_policy).unwrap_or_default();
                let cached = self.set_policy(blocks, policy).await;
                if mount.as_ref().is_some_and(is_hub) {
                    self.suspect_pinned(blocks);
                }
                cached
            }
        }
    }

    /// Has the files of `blocks` checked that still count as pinned, as by another revision.
    fn suspect_pinned(&self, blocks: &[BlockId]) {
        let files = blocks.chunk_by(|a, b| a.file == b.file);
        let entries = files.filter_map(|blocks| self.quotas.catalog.get(blocks[0].file));
        for entry in entries.filter(|entry| entry.rule == Some(Policy::Pin)) {
            (self.suspects).add(entry.mount, &entry.below, Depth::File, Duration::ZERO);
        }
    }

    /// Returns the directories of the commits below `dir` of `hub` of which this node has a block.
    pub(crate) async fn cached_commits(
        &self,
        mount: MountId,
        hub: HubMount,
        dir: String,
    ) -> Vec<String> {
        let (quotas, store) = (Arc::clone(&self.quotas), self.store.clone());
        let block_size = self.view.load().view().block_size;
        let found = spawn_blocking(move || {
            let mut commits = BTreeSet::new();
            for (file, entry) in quotas.catalog.files_at(mount, &dir, Depth::Tree) {
                // A tree alone counts only if it is pinned. All its files may be those of another commit.
                let counts = |it: &&FileVersion| {
                    entry.rule == Some(Policy::Pin) || HubVersion::parse(it).is_some()
                };
                let version = entry
                    .version
                    .as_ref()
                    .filter(|it| !entry.is_gone && counts(it));
                if let Some(commit) = version.and_then(|it| hub.commit_directory(&entry.below, it))
                    && !commits.contains(&commit)
                    && cached_blocks(&store, file, entry.size, block_size)
                        .next()
                        .is_some()
                {
                    commits.insert(commit);
                }
            }
            commits.into_iter().take(MAX_LISTED_COMMITS).collect()
        });
        // Fails only if the task panics.
        found.await.unwrap_or_default()
    }

    /// Changes the cached blocks of all files in the catalog at and below `path`. Returns the number of bytes that changed.
    pub(crate) async fn sweep(&self, path: MountPath, change: BlockChange) -> u64 {
        let mounts = self.view.load().view().mounts.clone();
        let found = self.batch_blocks(move |catalog| {
            let reached = mounts.iter().filter(|mount| mount.path.overlaps(&path));
            let files = reached.flat_map(|mount| {
                let pick = |file, entry: &CatalogEntry| {
                    (entry.mount == mount.id && (!entry.is_gone || change == BlockChange::Free))
                        .then_some((mount.id, file, entry.size))
                };
                match mount.path.strip(path.as_str()) {
                    // Only a scan finds the files whose paths are not known.
                    None | Some("") => Vec::from_iter(
                        catalog
                            .files()
                            .filter_map(|(file, entry)| pick(file, &entry)),
                    ),
                    // A job may sweep a thousand paths, so these take the index.
                    Some(below) => catalog
                        .files_at(mount.id, below, Depth::Tree)
                        .filter_map(|(file, entry)| pick(file, &entry))
                        .collect(),
                }
            });
            files.collect()
        });
        let mut bytes = 0;
        for (mount, blocks) in found.await {
            let ids: Vec<BlockId> = blocks.iter().map(|(id, _)| *id).collect();
            let changed = self
                .change_blocks(mount, &ids, change)
                .await
                .into_iter()
                .zip(blocks);
            bytes += changed
                .filter(|(changed, _)| *changed)
                .map(|(_, (_, len))| u64::from(len))
                .sum::<u64>();
        }
        bytes
    }

    /// Gives the blocks of each file the policy that `mounts` and `pins` prescribe, if that has changed.
    async fn apply_rules(self: &Arc<Self>, mounts: MountTable, pins: Arc<PinSet>) {
        let (hub_pins, service) = (pins.of_hubs(&mounts), Arc::clone(self));
        let found = self.find_blocks(move |entry| {
            // The blocks of a removed mount must not stay pinned for ever.
            let mount = mounts.by_id(entry.mount);
            let rule = mount.map_or_else(Policy::default, |mount| pins.policy(mount, &entry.below));
            // Only the hub's trees tell whether a pinned revision has the same file.
            if (rule != Policy::Pin || entry.is_gone)
                && mount.is_some_and(|mount| hub_pins.may_cover(mount, &entry.below))
            {
                (service.suspects).add(entry.mount, &entry.below, Depth::File, Duration::ZERO);
                return None;
            }
            if entry.is_gone {
                return None;
            }
            let before = entry.rule.replace(rule);
            // A job may have pinned the file by a list. Only the end of a pin or of the mount undoes that.
            let keeps_pins = mount.is_some() && before != Some(Policy::Pin) && rule != Policy::Pin;
            (before != Some(rule) || mount.is_none()).then_some((rule, keeps_pins))
        });
        for ((rule, keeps_pins), blocks) in found.await {
            let ids = blocks.into_iter().map(|(id, _)| id);
            let ids: Vec<BlockId> = ids
                .filter(|id| !(keeps_pins && self.store.is_pinned(id)))
                .collect();
            self.set_policy(&ids, rule).await;
        }
    }

    /// Removes the unpinned blocks of the files that nobody has read for the idle time of their mount.
    async fn evict_idle(&self, idle_times: Vec<(MountId, Duration)>) {
        let now_ms = unix_ms(SystemTime::now());
        let found = self.find_blocks(move |entry| {
            let (mount, idle) = idle_times.iter().find(|(mount, _)| *mount == entry.mount)?;
            let is_idle = Duration::from_millis(now_ms.saturating_sub(entry.read_ms)) >= *idle;
            (is_idle && entry.rule != Some(Policy::Pin)).then_some(*mount)
        });
        let mut evicted = 0;
        for (mount, blocks) in found.await {
            let ids = blocks.into_iter().map(|(id, _)| id);
            let ids: Vec<BlockId> = ids.filter(|id| !self.store.is_pinned(id)).collect();
            self.change_blocks(mount, &ids, BlockChange::Free).await;
            evicted += ids.len();
        }
        if evicted > 0 {
            info!(
                blocks = evicted,
                "evicted files that nobody has read for the cache_idle of their mount"
            );
            self.prune_catalog().await;
        }
    }

    /// Forgets the files that have no cached block.
    async fn prune_catalog(&self) {
        let (quotas, store) = (Arc::clone(&self.quotas), self.store.clone());
        let block_size = self.view.load().view().block_size;
        let before_ms = unix_ms(SystemTime::now() - FILL_TIME);
        let pruned = spawn_blocking(move || {
            for (file, entry) in quotas.catalog.files() {
                if cached_blocks(&store, file, entry.size, block_size)
                    .next()
                    .is_none()
                {
                    quotas.catalog.forget(file, before_ms);
                }
            }
        });
        // Fails only if the task panics.
        let _ = pruned.await;
    }

    /// Ends the pins and holds of blocks, and makes them the first to go from tiers and quotas.
    pub(crate) async fn release(&self, blocks: &[BlockId]) {
        self.store.release(blocks).await;
        self.quotas.update(blocks, Quota::release);
    }

    /// Returns the cached blocks of `file`, which has `size` bytes.
    pub(crate) fn blocks_here(&self, file: FileId, size: u64) -> Vec<BlockId> {
        let block_size = self.view.load().view().block_size;
        cached_blocks(&self.store, file, size, block_size)
            .map(|(id, _)| id)
            .collect()
    }

    /// Gives blocks a policy in their fills, the tiers and the quota accounts. Returns for each
    /// block whether it is cached or being filled.
    pub(crate) async fn set_policy(&self, blocks: &[BlockId], policy: Policy) -> Vec<bool> {
        self.fills.set_policy(blocks, policy).await;
        self.quotas.set_pinned(blocks, policy == Policy::Pin);
        self.store.set_policy(blocks, policy).await;
        // Not whether the policy has changed: a new pin reaches the blocks before its job does.
        blocks
            .iter()
            .map(|block| self.fills.is_filling_or_cached(block))
            .collect()
    }

    /// Returns for each block whether it is cached.
    fn are_cached(&self, blocks: &[BlockId]) -> Vec<bool> {
        blocks
            .iter()
            .map(|block| self.store.locate(block) != Tier::None)
            .collect()
    }

    /// Returns the cached and arriving blocks of the files for which `pick` returns a value, in
    /// batches with the same value.
    async fn find_blocks<T: Copy + PartialEq + Send + 'static>(
        &self,
        mut pick: impl FnMut(&mut CatalogEntry) -> Option<T> + Send + 'static,
    ) -> Vec<(T, Vec<SizedBlock>)> {
        self.batch_blocks(move |catalog| {
            catalog.select(|file, entry| Some((pick(entry)?, file, entry.size)))
        })
        .await
    }

    /// Does the same for the files that `select` returns, each with its value and size.
    async fn batch_blocks<T: Copy + PartialEq + Send + 'static>(
        &self,
        select: impl FnOnce(&FileCatalog) -> Vec<(T, FileId, u64)> + Send + 'static,
    ) -> Vec<(T, Vec<SizedBlock>)> {
        let quotas = Arc::clone(&self.quotas);
        let fills = self.fills.clone();
        let block_size = self.view.load().view().block_size;
        let found = spawn_blocking(move || {
            let (mut full, mut open) = (Vec::new(), Vec::<(T, Vec<SizedBlock>)>::new());
            for (value, file, size) in select(&quotas.catalog) {
                let blocks = blocks_of(file, size, block_size);
                for block in blocks.filter(|block| fills.is_filling_or_cached(block)) {
                    let at = open
                        .iter()
                        .position(|(of, _)| *of == value)
                        .unwrap_or_else(|| {
                            open.push((value, Vec::new()));
                            open.len() - 1
                        });
                    open[at]
                        .1
                        .push((block, block_size.block_len(block.index, size)));
                    if open[at].1.len() == BATCH {
                        full.push(open.swap_remove(at));
                    }
                }
            }
            full.extend(open);
            full
        });
        // Fails only if the task panics.
        found.await.unwrap_or_default()
    }
}

/// Returns the blocks of `file` that `store` has.
fn cached_blocks(
    store: &BlockStore,
    file: FileId,
    size: u64,
    block_size: BlockSize,
) -> impl Iterator<Item = SizedBlock> {
    let cached =
        blocks_of(file, size, block_size).filter(|block| store.locate(block) != Tier::None);
    cached.map(move |block| (block, block_size.block_len(block.index, size)))
}
