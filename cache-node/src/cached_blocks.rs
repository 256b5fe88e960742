//! Finds and changes cached blocks, in the tiers, the running fills and the quota accounts together.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use millpond_proto::clock::unix_ms;
use millpond_proto::wire::frame::Tier;
use millpond_proto::wire::manage::BlockChange;
use millpond_proto::{
    BlockId, BlockSize, FileId, FileVersion, Mount, MountId, MountPath, MountTable,
};
use millpond_store::{BlockStore, Policy, Quota, is_name_page};
use millpond_ufs::hub::{HubMount, HubVersion};
use tokio::task::spawn_blocking;
use tracing::warn;

use crate::catalog::{CatalogEntry, Depth, FileCatalog, blocks_of};
use crate::fill::Fills;
use crate::pins::{Pins, mount_policy};
use crate::quotas::{Quotas, account_of, main_path};
use crate::suspects::Suspects;
use crate::view::CurrentView;

/// Time after a read for which a file stays in the catalog without a block. Its first block may still be on its way.
const FILL_TIME: Duration = Duration::from_secs(60);
/// Number of blocks that are changed at a time.
const BATCH: usize = 1024;
/// Most cached commits of a model hub that one answer names.
const MAX_LISTED_COMMITS: usize = 10_000;

/// A cached block with its length.
type SizedBlock = (BlockId, u32);

/// The treatment of a file's blocks that follows from all its paths.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Treatment {
    /// `None` if it is not known, or the file is gone.
    pub(crate) policy: Option<Policy>,
    /// The mount whose quota the file takes, if it is pinned.
    payer: Option<MountId>,
}

impl Treatment {
    pub(crate) fn of(paths: &[CatalogEntry], mounts: &MountTable) -> Self {
        let main = main_path(paths, mounts).filter(|it| !it.is_gone);
        let policy = main.and_then(|it| it.rule);
        let pinned = main.filter(|_| policy == Some(Policy::Pin));
        Self {
            policy,
            payer: pinned.map(|it| account_of(it.mount, mounts)),
        }
    }
}

/// The parts of a node that a change of its blocks concerns. Clones share them.
#[derive(Debug, Clone)]
pub(crate) struct CachedBlocks {
    pub(crate) view: Arc<CurrentView>,
    pub(crate) store: BlockStore,
    pub(crate) fills: Fills,
    pub(crate) quotas: Arc<Quotas>,
    pub(crate) suspects: Suspects,
    pub(crate) pins: Pins,
}

impl CachedBlocks {
    /// Changes these blocks of `mount`, as far as they are cached. Returns for each block whether that had an effect.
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
                // A load then names the source of the file. That gives an unknown file back its rank.
                let is_kept = |block: &BlockId| self.is_cached(block) && self.is_known(block);
                blocks.iter().map(is_kept).collect()
            }
            BlockChange::Free => {
                self.quotas.remove(blocks);
                self.store.remove_all(blocks).await
            }
            BlockChange::Pin => self.set_policy(blocks, Policy::Pin).await,
            BlockChange::Unpin => self.unpin(mount, blocks).await,
        }
    }

    /// Unpins these blocks of `mount`, unless another pin covers them. Returns for each block whether it has lost a pin.
    async fn unpin(&self, mount: MountId, blocks: &[BlockId]) -> Vec<bool> {
        let placement = self.view.load();
        let known = placement.view().mounts.by_id(mount);
        let policy = known.map(mount_policy).unwrap_or_default();
        let mut unpinned = Vec::new();
        let mut were_pinned = Vec::new();
        for of_file in blocks.chunk_by(|a, b| a.file == b.file) {
            let file = of_file[0].file;
            if policy == Policy::Pin || self.is_pinned_elsewhere(file, mount) {
                were_pinned.extend(of_file.iter().map(|_| false));
                continue;
            }
            let has_just_ended = self.quotas.catalog.paths(file).iter().any(|path| {
                path.mount == mount
                    && known.is_some_and(|it| self.pins.has_just_ended(it, &path.below))
            });
            were_pinned.extend(of_file.iter().map(|block| {
                self.store.is_pinned(block)
                    || (has_just_ended && self.fills.is_filling_or_cached(block))
            }));
            unpinned.extend(of_file);
        }
        self.set_policy(&unpinned, policy).await;
        were_pinned
    }

    /// Reports whether a pin covers `file` at a path that a job in `mount` may not mean. A job can
    /// come before the news that its own pin has ended.
    fn is_pinned_elsewhere(&self, file: FileId, mount: MountId) -> bool {
        let placement = self.view.load();
        let paths = self.quotas.catalog.paths(file);
        let is_pinned = |path: &CatalogEntry| {
            let mount = placement.view().mounts.by_id(path.mount);
            !path.is_gone
                && mount.is_some_and(|it| self.pins.policy(it, &path.below) == Policy::Pin)
        };
        !matches!(&*paths, [only] if only.mount == mount) && paths.iter().any(is_pinned)
    }

    /// Records that `file` is at the path of `entry` in `mount`, and treats its blocks accordingly.
    pub(crate) async fn add_path(&self, file: FileId, mount: &Mount, mut entry: CatalogEntry) {
        let catalog = &self.quotas.catalog;
        let known = catalog.at(file, mount.id, &entry.below);
        let known = known.filter(|it| !it.is_gone);
        if known.as_ref().is_some_and(|it| it.version == entry.version) {
            return;
        }
        // The pins may not be known yet, so a saved rule stays.
        let saved = known.and_then(|it| it.rule);
        entry.rule = saved.or_else(|| Some(self.pins.policy(mount, &entry.below)));
        entry.is_gone = false;
        let mut before = self.treatment_of(file);
        if !catalog.contains(file) {
            // Blocks of unknown files have that, so most new files need no search for theirs.
            before.policy = Some(Policy::default());
        }
        catalog.add_path(file, &entry);
        // The versions of a volume's file share blocks, so a second one is no news.
        if entry
            .version
            .as_ref()
            .and_then(FileVersion::inode)
            .is_none()
        {
            (self.suspects).add_other_versions(catalog, file, mount.id, &entry.below);
        }
        self.follow_paths(file, entry.size, before).await;
    }

    /// Records that `file` is not at the path of `entry`. Returns true if it has no other path.
    /// Otherwise treats its blocks as those prescribe.
    pub(crate) async fn lose_path(&self, file: FileId, entry: &CatalogEntry) -> bool {
        let before = self.treatment_of(file);
        let is_gone = (self.quotas.catalog).lose_path(file, entry.mount, &entry.below);
        if !is_gone {
            self.follow_paths(file, entry.size, before).await;
        }
        is_gone
    }

    fn treatment_of(&self, file: FileId) -> Treatment {
        let paths = self.quotas.catalog.paths(file);
        Treatment::of(&paths, &self.view.load().view().mounts)
    }

    /// Treats the blocks of `file`, which has `size` bytes, as its paths prescribe now.
    async fn follow_paths(&self, file: FileId, size: u64, before: Treatment) {
        let after = self.treatment_of(file);
        if before == after {
            return;
        }
        let block_size = self.view.load().view().block_size;
        let blocks = blocks_of(file, size, block_size);
        let blocks = blocks.filter(|block| self.fills.is_filling_or_cached(block));
        let blocks = Vec::from_iter(blocks.map(|it| (it, block_size.block_len(it.index, size))));
        self.treat(&blocks, before, after).await;
    }

    /// Changes the treatment of `blocks`.
    pub(crate) async fn treat(&self, blocks: &[SizedBlock], before: Treatment, after: Treatment) {
        if let Some(payer) = after.payer {
            self.quotas.charge(payer, blocks, &self.store);
        }
        let Some(policy) = after.policy.filter(|_| after.policy != before.policy) else {
            return;
        };
        // A job may have pinned the file by a list. Only the end of a pin or of the mount undoes that.
        let keeps_pins = before.policy != Some(Policy::Pin) && policy != Policy::Pin;
        let ids = blocks.iter().map(|(id, _)| *id);
        let ids = Vec::from_iter(ids.filter(|id| !(keeps_pins && self.store.is_pinned(id))));
        if !ids.is_empty() {
            self.set_policy(&ids, policy).await;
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

    /// Changes the cached blocks of all files in the catalog at and below `path`, unless they are pinned at
    /// another. Returns the number of bytes that changed.
    pub(crate) async fn sweep(&self, path: MountPath, change: BlockChange) -> u64 {
        self.pins.forget_ended(&path);
        let mounts = self.view.load().view().mounts.clone();
        let found = self.batch_blocks(move |catalog| {
            let is_outside = |other: &CatalogEntry| {
                let mount = mounts.by_id(other.mount);
                mount.is_some_and(|it| !path.covers(&it.path.join(&other.below)))
            };
            let is_kept = |file| {
                let mut paths = catalog.paths(file).into_iter();
                paths.any(|it| it.rule == Some(Policy::Pin) && is_outside(&it))
            };
            let reached = mounts.iter().filter(|mount| mount.path.overlaps(&path));
            let files = reached.flat_map(|mount| {
                let pick = |file, entry: &CatalogEntry| {
                    (entry.mount == mount.id
                        && (!entry.is_gone || change == BlockChange::Free)
                        && !is_kept(file))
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

    fn is_cached(&self, block: &BlockId) -> bool {
        self.store.locate(block) != Tier::None
    }

    fn is_known(&self, block: &BlockId) -> bool {
        self.quotas.catalog.contains(block.file)
    }

    /// Ends the pins and holds of the blocks whose files the catalog lacks, as after it was damaged.
    /// Nothing else could ever end them.
    pub(crate) async fn demote_unknown(&self) {
        let mut unknown = self.store.list().await;
        let blocks = self.clone();
        let found = spawn_blocking(move || {
            unknown.retain(|block| !is_name_page(block) && !blocks.is_known(block));
            unknown
        });
        let mut demoted = 0;
        // Fails only if the task panics.
        for batch in found.await.unwrap_or_default().chunks(BATCH) {
            let mut batch = batch.to_vec();
            batch.retain(|block| !self.is_known(block));
            let changed = self.store.set_policy(&batch, Policy::default()).await;
            demoted += changed.into_iter().filter(|changed| *changed).count();
            // A reader may have named a file just now.
            for file in batch.chunk_by(|a, b| a.file == b.file) {
                self.restore_rank(file[0].file).await;
            }
        }
        if demoted > 0 {
            warn!(
                blocks = demoted,
                "the catalog lacks the files of pinned or held blocks: these can be evicted until they are read or loaded again"
            );
        }
    }

    /// Gives the cached blocks of `file` the policy of its entry in the catalog. Pinned ones stay so.
    async fn restore_rank(&self, file: FileId) {
        let Some(entry) = self.quotas.catalog.get(file) else {
            return;
        };
        let mut blocks = self.blocks_here(file, entry.size);
        blocks.retain(|block| !self.store.is_pinned(block));
        if let Some(rule) = entry.rule.filter(|_| !blocks.is_empty()) {
            self.set_policy(&blocks, rule).await;
        }
    }

    /// Waits until the catalog is loaded and the disks are scanned.
    pub(crate) async fn warmed_up(&self) {
        self.quotas.catalog.wait_until_loaded().await;
        self.store.wait_for_scan().await;
    }

    /// Forgets the files that have no cached block.
    pub(crate) async fn prune_catalog(&self) {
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

    /// Returns the cached and arriving blocks of the files for whose paths `pick` returns a value, in
    /// batches with the same value.
    pub(crate) async fn find_blocks<T: Copy + PartialEq + Send + 'static>(
        &self,
        mut pick: impl FnMut(&mut Vec<CatalogEntry>) -> Option<T> + Send + 'static,
    ) -> Vec<(T, Vec<SizedBlock>)> {
        self.batch_blocks(move |catalog| {
            catalog.select(|file, paths| Some((pick(paths)?, file, paths.first()?.size)))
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

#[cfg(test)]
mod tests {
    use millpond_store::{Block, name_page_block};

    use super::*;
    use crate::fixture::{MOUNT, PendingChange};

    #[tokio::test]
    async fn a_block_keeps_its_pin_only_while_the_catalog_has_its_file() {
        let node = PendingChange::begin().await;
        let blocks = node.service.blocks();
        let catalog = &blocks.quotas.catalog;
        let page = name_page_block(7, 0);
        let names = Block::new("names".into()).with_policy(Policy::Pin);
        blocks.store.insert(page, names).await;
        let are_pinned = || [node.block, page].map(|block| blocks.store.is_pinned(&block));
        let renew = async || {
            blocks
                .change_blocks(MOUNT, &[node.block], BlockChange::Renew)
                .await
        };
        blocks.demote_unknown().await;
        assert_eq!(are_pinned(), [true, true]);
        assert_eq!(renew().await, [true]);

        let entry = catalog.get(node.block.file).unwrap();
        catalog.forget(node.block.file, u64::MAX);
        blocks.demote_unknown().await;
        assert_eq!(are_pinned(), [false, true]);
        assert_eq!(renew().await, [false], "a load has to name the file");

        catalog.add_path(node.block.file, &entry);
        blocks.restore_rank(node.block.file).await;
        assert_eq!(are_pinned(), [true, true]);
    }
}
